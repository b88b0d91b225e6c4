package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/internal/wait"
)

const (
	growthMemoryLimit = 1 << 30
	growthClients     = 32 // The number of concurrent clients that build up a trial's state.
)

// A trial is one measurement of a growthRow, with a broker of its own.
type trial struct {
	growth *growth
	size   int

	broker  *limitedBroker
	figure  float64
	note    string // An observation that the table shows next to the verdict.
	peakRSS int64
	err     error
}

func (t *trial) run(ctx context.Context, row growthRow) error {
	dir, err := os.MkdirTemp("", "broker-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	b := &limitedBroker{
		dir:    dir,
		maxRSS: t.growth.maxRSS,
		o:      &options{Protocol: "mqtt", broker: t.growth.broker},
	}
	if err := b.configure(ctx); err != nil {
		return err
	}
	if err := b.start(ctx); err != nil {
		return err
	}
	ctx, closeConnections := context.WithCancel(ctx)
	defer closeConnections()
	t.broker = b
	t.figure, err = row.measure(t, ctx)
	b.kill()
	t.peakRSS = b.peakRSS
	if err != nil && b.restarted {
		return fmt.Errorf("after a restart: %w", err)
	}
	return err
}

// failure returns one line that says why the trial failed, or "" if it did not.
func (t *trial) failure() string {
	kind := "Failed"
	switch {
	case t.peakRSS > t.growth.maxRSS:
		return "Killed: exceeded the memory limit"
	case t.err == nil:
		return ""
	case errors.As(t.err, new(refusal)):
		kind = "Refused"
	}
	return kind + ": " + strings.Join(strings.Fields(t.err.Error()), " ")
}

// await polls until done returns true or an error, or the deadline passes. Other trials run in the meantime.
func (t *trial) await(
	ctx context.Context, deadline time.Time, interval time.Duration, done func() (bool, error),
) error {
	t.growth.busy.Unlock()
	defer t.growth.busy.Lock()
	for {
		if ok, err := done(); ok || err != nil {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("gave up after %v", t.growth.patience)
		}
		if err := wait.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}

// inBatches divides the indexes from 0 to n-1 into ranges of the given size, and passes each to one of growthClients
// concurrent clients. Its error says how many indexes were completed.
func inBatches(ctx context.Context, n, size int, do func(client, from, to int) error) error {
	group, failed := errgroup.WithContext(ctx)
	var next, done atomic.Int64
	for client := range growthClients {
		group.Go(func() error {
			for failed.Err() == nil {
				from := int(next.Add(1)-1) * size
				if from >= n {
					break
				}
				to := min(n, from+size)
				if err := do(client, from, to); err != nil {
					return err
				}
				done.Add(int64(to - from))
			}
			return ctx.Err()
		})
	}
	if err := group.Wait(); err != nil {
		return fmt.Errorf("at %s of %s: %w", formatCount(int(done.Load())), formatCount(n), err)
	}
	return nil
}

// limitedBroker is a standalone broker with a memory limit, one user and an ACL. Like a container, it is killed if its
// resident set exceeds maxRSS.
type limitedBroker struct {
	dir    string
	maxRSS int64
	o      *options

	args      []string
	password  string // The password and the secret access key of secureUser.
	server    *servers.Server
	kill      func() // Kills the current process and waits for it. It may be called again.
	peakRSS   int64  // The maximum over all processes. It may be read only after kill.
	restarted bool
}

// configure writes the certificate, the password file and the ACL.
func (b *limitedBroker) configure(ctx context.Context) (err error) {
	if b.args, err = secureBroker(b.o, b.dir); err != nil {
		return err
	}
	if b.password, err = b.addUser(ctx, secureUser); err != nil {
		return err
	}
	acl := filepath.Join(b.dir, "acl")
	b.args = append(b.args, "--frontends", "sqs,stomp,mqtt", "--data", filepath.Join(b.dir, "data"), "--acl-file", acl,
		"--memory-limit", fmt.Sprint(growthMemoryLimit>>20, "MiB"), "--log-level", "warn")
	for _, listener := range []string{"sqs", "stomp", "stomp-ws", "mqtt", "mqtt-ws", "admin"} {
		b.args = append(b.args, "--"+listener+"-listen", freePort)
	}
	b.o.brokerEnv = accessKeyEnv(secureUser, b.password)
	return os.WriteFile(acl, []byte("user "+secureUser+"\nqueue all *\ntopic all #\n"), 0o600)
}

// addUser returns the password that the broker's CLI generates for a user.
func (b *limitedBroker) addUser(ctx context.Context, name string) (string, error) {
	password, err := exec.CommandContext(ctx, brokerBinary(b.o), "user", "add", name, "--generate", "--replace",
		"--users-file", filepath.Join(b.dir, "users-file")).Output()
	if err != nil {
		return "", fmt.Errorf("add user %s: %w", name, err)
	}
	return strings.TrimSpace(string(password)), nil
}

func (b *limitedBroker) start(ctx context.Context) error {
	portsFile := filepath.Join(b.dir, "ports.json")
	defer os.Remove(portsFile)
	var ports map[string]any
	args := append([]string{"serve", "--ports-file", portsFile}, b.args...)
	server, err := startBroker(ctx, b.o, args, portsFile, &ports)
	if err != nil {
		return err
	}
	for name, address := range ports {
		server.Addresses[name], _ = address.(string)
	}
	ctx, cancel := context.WithCancel(ctx)
	killed := make(chan struct{})
	b.server = server
	b.kill = func() {
		cancel()
		<-killed
	}
	go func() {
		defer close(killed)
		defer server.Kill()
		for last := false; !last && b.peakRSS <= b.maxRSS; {
			last = wait.Sleep(ctx, 100*time.Millisecond) != nil
			// The kernel records the peak, so none is missed between polls. If the process has exited, its clients fail.
			u, _ := readUsage(server.PIDs...)
			b.peakRSS = max(b.peakRSS, u.Peak)
		}
	}()
	return nil
}

// restart kills the broker, and starts it again on new ports.
func (b *limitedBroker) restart(ctx context.Context) error {
	b.kill()
	b.restarted = true
	return b.start(ctx)
}

// cpu returns the CPU time of the current process in microseconds.
func (b *limitedBroker) cpu() (float64, error) {
	total, err := threadCPU(b.server.PIDs[0], "")
	return float64(total.Microseconds()), err
}

// cost calls work, and returns the broker's CPU time in microseconds for each of its n operations.
func (b *limitedBroker) cost(n int, work func() error) (float64, error) {
	before, beforeErr := b.cpu()
	if err := work(); err != nil {
		return 0, err
	}
	after, err := b.cpu()
	return (after - before) / float64(n), cmp.Or(beforeErr, err)
}

// tableBytes returns the size of the store's tables, which excludes its write-ahead log.
func (b *limitedBroker) tableBytes() (total int64, err error) {
	err = filepath.WalkDir(b.dir, func(path string, entry fs.DirEntry, err error) error {
		if ext := filepath.Ext(path); err == nil && (ext == ".sst" || ext == ".blob") {
			if info, err := entry.Info(); err == nil { // A compaction may have deleted the file.
				total += info.Size()
			}
		}
		return err
	})
	return total, err
}
