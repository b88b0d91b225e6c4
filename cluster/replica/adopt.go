package replica

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/leasemq/broker/cluster/internal/peers"
	"github.com/leasemq/broker/internal/fsync"
)

// Adopt turns a standalone broker's data into the data directory of a cluster node. The directory dir must be empty or
// absent. The callback copies the data: it must create a replicated store at the path that it receives.
//
// The node serves no clients until [Replica.Reseed] has started the log from that store.
func Adopt(dir string, write func(path string) error) error {
	if entries, err := os.ReadDir(dir); len(entries) > 0 || err != nil && !errors.Is(err, os.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s is not an empty directory", dir))
	}
	if err := fsync.MkdirAll(dir); err != nil {
		return err
	}
	store := storePath(dir)
	if err := write(store + stagingSuffix); err != nil {
		return errors.Join(err, os.RemoveAll(store+stagingSuffix))
	}
	return peers.Replace(store, store+stagingSuffix)
}

// Paths returns the locations of the store and of the embedded log server's data in a node's data directory.
func Paths(dir string) (store, log string) { return storePath(dir), filepath.Join(dir, logDir) }

// adoptedError reports that a node has imported a standalone broker's data. The cluster cannot serve that data until an
// operator reseeds the log on the importing node.
type adoptedError struct{ node string }

func (e adoptedError) Error() string {
	return fmt.Sprintf("waiting for 'broker cluster reseed --confirm %s' on node %[1]s, which has data adopted from a standalone broker", e.node)
}

// awaitAdoption waits for an operator to reseed the log from the standalone data imported on the given node.
func (r *Replica) awaitAdoption(ctx context.Context, node string) error {
	r.logger.Info("reseed required", "reason", adoptedError{node})
	return r.awaitReseed(ctx, adoptedError{node})
}
