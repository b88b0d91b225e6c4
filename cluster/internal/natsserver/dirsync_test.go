package natsserver

import (
	"crypto/rand"
	"errors"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/internal/testing/tier"
)

// startSyncCluster starts a cluster in which syncDir replaces the directory syncs of server i.
func startSyncCluster(t *testing.T, syncDir func(i int, dir string) error) *damageCluster {
	skipIfShort(t)
	t.Parallel()
	c := &damageCluster{servers: startServers(t, func(i int, o *Options) {
		o.syncDir = func(dir string) error { return syncDir(i, dir) }
	})}
	c.append(5)
	return c
}

func TestNewBlocksAreSyncedWithTheirFirstRecord(t *testing.T) {
	tier.Integration(t)
	var mu sync.Mutex
	listed, syncs := map[string]bool{}, 0 // listed holds the blocks that existed when their directory was synced
	c := startSyncCluster(t, func(i int, dir string) error {
		mu.Lock()
		defer mu.Unlock()
		if i == 0 {
			syncs++
		}
		blocks, err := filepath.Glob(filepath.Join(dir, "*.blk"))
		for _, path := range blocks {
			if name := filepath.Base(path); name == "1.blk" && !listed[path] {
				if b, _ := readOptional(dir, name); len(b) > 0 {
					t.Errorf("%s was written before its store was watched", path)
				}
			}
			listed[path] = true
		}
		return err
	})
	mu.Lock()
	syncs = 0
	mu.Unlock()
	s := c.running[0]
	const records = 20
	l := c.open(2)
	for range records {
		c.appendRecord(l, 512<<10)
		c.await("the record to be stored", func() bool { // a server that lags would get a snapshot instead of entries
			info, err := s.nats().Jsz(nil)
			return err == nil && info.Messages == c.last
		})
	}
	mu.Lock()
	defer mu.Unlock()
	for _, pattern := range []string{raftBlock, streamBlock} {
		second, _ := filepath.Glob(filepath.Join(s.o.Dir, filepath.Dir(pattern)))
		if len(second) != 1 || !listed[filepath.Join(second[0], "2.blk")] {
			t.Errorf("the second block in %v was not synced; synced blocks: %v", second, listed)
		}
	}
	if syncs >= records {
		t.Errorf("%d directory syncs for %d records, want them only for new blocks", syncs, records)
	}
}

// Only two servers run, so every acknowledgement needs the one whose sync fails.
func TestFailedDirectorySyncStopsAcknowledgements(t *testing.T) {
	tier.Integration(t)
	for name, test := range map[string]struct {
		leader bool
		blocks string
	}{"leader": {true, raftBlock}, "follower": {false, raftBlock}, "stream": {true, streamBlock}} {
		t.Run(name, func(t *testing.T) {
			var broken atomic.Pointer[string] // pattern of the directory that cannot be synced
			var failed atomic.Bool
			c := startSyncCluster(t, func(_ int, dir string) error {
				if pattern := broken.Load(); pattern != nil {
					if match, _ := filepath.Match(*pattern, dir); match {
						failed.Store(true)
						return syscall.EIO
					}
				}
				return nil
			})
			leader := 0
			c.await("a leader", func() bool {
				leader = (leader + 1) % replicas
				return c.running[leader].groups()[c.group(leader)].State == server.Leader.String()
			})
			victim, healthy, spare := leader, (leader+1)%replicas, (leader+2)%replicas
			if !test.leader {
				victim, healthy = healthy, victim
			}
			l := c.open(healthy)
			c.stop(spare)
			broken.Store(new(filepath.Join(c.options[victim].Dir, filepath.Dir(test.blocks))))
			data := make([]byte, 512<<10)
			_, _ = rand.Read(data)
			c.await("the sync to fail", func() bool {
				got := make(chan error, 1)
				l.Append(c.last, data, func(_ uint64, err error) { got <- err })
				select {
				case err := <-got:
					if err == nil && failed.Load() && test.blocks == raftBlock {
						t.Fatal("a record was acknowledged although its block is not durable")
					}
					if wrong, ok := errors.AsType[*cluster.WrongLastError](err); ok {
						c.last = wrong.Last
					} else if err == nil {
						c.last++
					}
				case <-time.After(5 * time.Second):
				}
				return failed.Load()
			})
			_ = l.Close() // an append may still be pending
			c.await("the restart to be refused", func() bool { return strings.Contains(c.running[victim].Problem(), "cannot restart") })
			if test.leader {
				return // the server must also shut down in this state
			}
			broken.Store(nil)
			c.await("the replica to resume", func() bool {
				g := c.running[victim].groups()[c.group(victim)]
				return c.running[victim].Problem() == "" && g.Leader != "" && g.Applied == g.PIndex
			})
		})
	}
}
