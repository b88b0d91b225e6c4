package node

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/wait"
)

const (
	addressPollInterval  = 250 * time.Millisecond
	addressRenewInterval = time.Minute
	addressLifetime      = 15 * time.Minute // covers a restart, and differences between the hosts' clocks
)

// addressBook holds the advertised addresses of a broker that is not in a cluster, and of the brokers that share its data
// directory. Each broker renews one file there. These files are only hints, and nothing else is written without the lock.
type addressBook struct {
	own map[string]string // by listener name
	dir string            // empty unless addresses are exchanged
	log *slog.Logger

	mu  sync.Mutex
	all []map[string]string
}

// others returns the other brokers' addresses for a listener.
func (b *addressBook) others(listener string) (addresses []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, entry := range b.all {
		if a := entry[listener]; a != "" && a != b.own[listener] && !slices.Contains(addresses, a) {
			addresses = append(addresses, a)
		}
	}
	return addresses
}

// exchange keeps this broker's file current until ctx is canceled. The primary also reads the other files. Only the primary
// creates the folder, so that a standby adds nothing to a directory that is new or is being restored.
func (b *addressBook) exchange(ctx context.Context, primary bool) {
	for failing := false; b.dir != "" && ctx.Err() == nil; wait.For(ctx.Done(), addressPollInterval) {
		err := b.publish(ctx, primary)
		if errors.Is(err, fs.ErrNotExist) {
			err = nil
			if primary {
				err = os.Mkdir(b.dir, 0o700)
			}
		}
		if err != nil && !failing {
			b.log.Warn("saving the advertised addresses failed", "error", err)
		}
		failing = err != nil
		if primary {
			b.read()
		}
	}
}

// publish renews this broker's file: once on the primary, and until an error occurs on a standby. The folder stays open
// meanwhile, because a standby must not poll through the data directory; see Standby.wait.
func (b *addressBook) publish(ctx context.Context, primary bool) error {
	folder, err := os.OpenRoot(b.dir)
	if err != nil {
		return err
	}
	defer folder.Close()
	for {
		if err := b.renew(folder); err != nil || primary || !wait.For(ctx.Done(), addressPollInterval) {
			return err
		}
	}
}

// renew writes this broker's file if it is missing, incomplete or due. The name follows from the contents, so writing over
// an existing file does not disturb a reader.
func (b *addressBook) renew(folder *os.Root) error {
	data, _ := json.Marshal(b.own) // never fails
	name := fmt.Sprintf("%.8x.json", sha256.Sum256(data))
	info, err := folder.Stat(name)
	if err == nil && info.Size() == int64(len(data)) && time.Since(info.ModTime()).Abs() < addressRenewInterval {
		return nil
	}
	f, err := folder.OpenFile(name, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Close())
}

// read loads the brokers' files and deletes the expired ones. It skips a file that is still being written.
func (b *addressBook) read() {
	files, err := os.ReadDir(b.dir)
	if err != nil {
		return // keep the known addresses
	}
	var all []map[string]string
	for _, file := range files {
		path := filepath.Join(b.dir, file.Name())
		var entry map[string]string
		if info, err := file.Info(); err == nil && time.Since(info.ModTime()) > addressLifetime {
			_ = os.Remove(path) // the next call tries again
		} else if data, err := os.ReadFile(path); err == nil && json.Unmarshal(data, &entry) == nil {
			all = append(all, entry)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.all = all
}
