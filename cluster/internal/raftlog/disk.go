package raftlog

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fsync"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// maintenanceInterval is how often a replica checks the free space and removes trimmed segments.
	maintenanceInterval = 2 * tickInterval
	// resumeDelay limits how often a replica restarts on a disk that works only briefly.
	resumeDelay = 2 * time.Second
	// maxRebuilds limits how often one process moves a damaged log aside. A failing disk would otherwise fill up with them.
	maxRebuilds = 3
)

var errStopping = errors.New("this node is stopping")

// Disk describes where a Replica stores its log. All fields are required.
type Disk struct {
	Dir   string
	Owner string // see wal.Options
	// HasRoom reports whether the disk has room for the log. The replica stops while it has none. The argument is true if
	// the replica has stopped.
	HasRoom func(resuming bool) bool
	// Quarantine moves Dir aside, and returns its new path.
	Quarantine func() (path string, err error)
}

// diskLoop is the state of the goroutine that opens and writes the log.
type diskLoop struct {
	r        *Replica
	log      *wal.Log // nil while closed
	damage   error    // set until the damaged log has been moved aside
	rebuilds int
}

// runDisk starts the replica, saves its writes, and starts it again whenever its disk has failed. It returns when ctx ends.
func (r *Replica) runDisk(ctx context.Context) {
	d := &diskLoop{r: r}
	defer d.closeLog()
	logged := ""
	for resuming := false; ; resuming = true {
		err := d.prepare(ctx, resuming)
		if err == nil {
			if resuming {
				r.o.Logger.Info("log replica has resumed")
			}
			logged = ""
			err = d.runNode(ctx)
		}
		r.mu.Lock()
		r.node = nil
		r.problem = describe(err)
		r.flushLocked()
		r.mu.Unlock()
		if ctx.Err() != nil {
			return
		}
		if problem := describe(err); problem != logged {
			r.o.Logger.Error("log replica has stopped", "problem", problem, "dir", r.disk.Dir)
			logged = problem
		}
		if errors.Is(err, wal.ErrDamaged) && d.damage == nil {
			d.damage = err
			d.closeLog() // it no longer counts as a copy of the data
		}
		if !errors.Is(err, consensus.ErrStalled) && !wait.For(ctx.Done(), resumeDelay) {
			return
		}
	}
}

// prepare makes the log ready for a new node. It also removes trimmed segments, which may be what fills the disk.
func (d *diskLoop) prepare(ctx context.Context, resuming bool) error {
	if d.r.reads.stalled() {
		return errReadStalled
	}
	hasRoom := d.r.disk.HasRoom(resuming) // releases the reserve if necessary, so that the log can open
	if d.log == nil && d.damage == nil {
		if err := d.openLog(ctx); errors.Is(err, wal.ErrDamaged) {
			d.damage = err
		} else if err != nil {
			return err
		}
	}
	if d.log != nil {
		if committed := d.r.committed.Load(); committed != nil {
			d.log.Forget(*committed)
		}
		if err := d.log.Prune(); errors.Is(err, wal.ErrDamaged) { // maintain reports other failures
			return err
		}
	}
	switch {
	case !hasRoom:
		return syscall.ENOSPC
	case d.damage != nil:
		return d.rebuildLog(ctx)
	}
	return d.log.Save(nil) // recovers from a failed write
}

// rebuildLog moves the damaged log aside, and opens an empty one.
func (d *diskLoop) rebuildLog(ctx context.Context) error {
	if d.rebuilds == maxRebuilds {
		return fmt.Errorf("%w; it was already rebuilt %d times: replace the disk and restart the node",
			d.damage, maxRebuilds)
	}
	path, err := d.r.disk.Quarantine()
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w; it cannot be moved aside: %w", d.damage, err)
	}
	d.r.o.Logger.Error("log is damaged; moving it aside", "damage", d.damage, "path", path)
	d.damage = nil
	d.rebuilds++
	return d.openLog(ctx) // after a crash at this point, the log is missing, which fences the replica too
}

func (d *diskLoop) openLog(ctx context.Context) (err error) {
	disk := d.r.disk
	if err := fsync.MkdirAll(disk.Dir); err != nil {
		return err
	}
	reads := &d.r.reads
	reads.opening.Store(true)
	defer reads.opening.Store(false)
	d.log, err = wal.Open(wal.Options{
		Dir: disk.Dir, Owner: disk.Owner, Rebuilt: d.rebuilds > 0,
		GuardRead: func(read func()) error { return reads.guard(ctx, read) },
	})
	if err == nil && d.log.State().Fence != 0 {
		d.r.o.Logger.Info("log replica cannot vote until it has caught up", "reason", "it "+d.log.State().Fence.String())
	}
	return err
}

func (d *diskLoop) closeLog() {
	if d.log == nil {
		return
	}
	r := d.r
	r.mu.Lock()
	r.log = nil
	r.flushLocked()
	r.mu.Unlock()
	if err := d.log.Close(); err != nil {
		r.o.Logger.Warn("closing the log failed", "error", err)
	}
	d.log = nil
}

// runNode starts a node and saves its writes, until it stops or ctx ends.
func (d *diskLoop) runNode(ctx context.Context) error {
	r := d.r
	r.mu.Lock()
	r.log = d.log
	r.startNodeLocked()
	r.mu.Unlock()

	maintaining, stop := context.WithCancel(ctx)
	var maintenance sync.WaitGroup
	defer crash.Wait(&maintenance)
	defer stop()
	maintenance.Go(func() { r.maintain(maintaining, d.log) })
	for {
		var writes []wal.Write
		var err error
		r.update(func(n *consensus.Node) {
			if ctx.Err() != nil {
				n.Stop(errStopping)
			}
			writes = n.TakeWrites()
			err = n.Err()
		})
		switch {
		case err != nil:
			return err
		case writes != nil:
			began := r.writes.Begin()
			err = d.log.Save(writes)
			r.writes.End(began)
			r.update(func(n *consensus.Node) { n.Saved(err) })
		default:
			select {
			case <-r.wakeDisk:
			case <-ctx.Done():
			}
		}
	}
}

// maintain removes trimmed segments, and stops the node before the disk is full. Both can take long, so they must not delay
// the writes.
func (r *Replica) maintain(ctx context.Context, log *wal.Log) {
	logger := loglimit.New(r.o.Logger)
	for wait.Tick(ctx.Done(), maintenanceInterval) {
		if err := log.Prune(); errors.Is(err, wal.ErrDamaged) {
			r.update(func(n *consensus.Node) { n.Stop(err) })
		} else if err != nil {
			logger.Warn("cannot free the space of trimmed log records", "error", err)
		}
		if !r.disk.HasRoom(false) {
			r.update(func(n *consensus.Node) { n.Stop(syscall.ENOSPC) })
		}
	}
}
