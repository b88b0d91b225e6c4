package node

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/storage"
)

const (
	// maxDiskStall is how long the disk may hang before the liveness check fails.
	maxDiskStall = 30 * time.Second
	// metricsWait is how long a scrape waits for the store's metrics before it repeats the previous ones.
	metricsWait = 200 * time.Millisecond
)

// diskStall returns how long the node has been waiting for its disk. Waiting for free space does not count, because a
// restart would not help.
func (n *Node) diskStall() time.Duration {
	if n.config.Storage.InMemory {
		return 0
	}
	stall := n.store.DiskStall()
	if db := n.store.db.Load(); db != nil && !n.store.DiskFull() {
		stall = max(stall, db.Stalled())
	}
	if n.replica != nil {
		stall = max(stall, n.replica.DiskStall())
	}
	return stall
}

// checkStall is a liveness check.
func (n *Node) checkStall() (string, error) {
	if stall := n.diskStall(); stall > maxDiskStall {
		return "", fmt.Errorf("the disk has not completed a read, write or fsync for %v", stall.Round(time.Second))
	}
	return "the disk responds", nil
}

// watchHealth logs new warnings, and the beginning and the end of each disk stall, until the returned function is called.
func (n *Node) watchHealth() (stop func()) {
	interval := maxCommitWait
	if n.config.Storage.InMemory {
		interval = time.Minute // no disk can stall
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { n.watchWarnings(ctx, interval) })
	running.Go(func() { n.watchDisk(ctx, interval) })
	return func() {
		cancel()
		running.Wait()
	}
}

// watchDisk checks the disk for stalls and for free space until ctx ends.
func (n *Node) watchDisk(ctx context.Context, interval time.Duration) {
	wasStalled := false
	for wait.Tick(ctx.Done(), interval) {
		stall := n.diskStall()
		stalled := stall > maxCommitWait
		if stalled && !wasStalled {
			n.log.Error("disk is stalled", "waiting", stall.Round(time.Second), "dir", n.config.Storage.Dir)
		} else if wasStalled && !stalled {
			n.log.Info("disk responds again")
		}
		wasStalled = stalled

		if db := n.store.db.Load(); db != nil && !n.config.Storage.InMemory {
			db.CheckSpace() // another process can fill the disk of an idle broker
		}
	}
}

// readMetrics reads the metrics of db without hanging with the disk, so that a scrape can show the stall. Pebble holds a
// lock that they need while it syncs its manifest.
func (s *store) readMetrics(db *storage.DB) storage.Metrics {
	ctx, cancel := context.WithTimeout(context.Background(), metricsWait)
	defer cancel()
	return s.metrics.Get(ctx, db.Metrics) // closing db waits for the read
}
