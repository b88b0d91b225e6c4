package bench

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Bounds of a GroupFsync.
const (
	fsyncFileBytes  = 16 << 20 // written ahead, so that an fsync writes data alone
	fsyncEntryBytes = 300      // what one operation leaves in the log of a broker, about
	fsyncStill      = 4        // yields that bring nobody end the gathering
)

// GroupFsync has callers wait for an fsync that they share, and does nothing else:
// what is the least that any server does that answers when a message is on disk.
type GroupFsync struct {
	path string
	file vfs.File // as the storage has them: it fsyncs in the same way
	ran  sync.WaitGroup

	mu     sync.Mutex
	asked  sync.Cond // signalled when somebody waits, and on Close
	next   *fsyncGroup
	closed bool
}

type fsyncGroup struct {
	callers int
	done    chan struct{}
	err     error // set before done is closed
}

// NewGroupFsync makes a file in dir, which Close removes.
func NewGroupFsync(dir string) (*GroupFsync, error) {
	path := filepath.Join(dir, "fsync")
	f, err := vfs.Default.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	if _, err = f.Write(make([]byte, fsyncFileBytes)); err == nil {
		err = f.Sync()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close(), os.Remove(path))
	}
	g := &GroupFsync{path: path, file: f, next: &fsyncGroup{done: make(chan struct{})}}
	g.asked.L = &g.mu
	g.ran.Go(g.run)
	return g, nil
}

// Wait returns when an fsync that began after the call has ended.
func (g *GroupFsync) Wait() error {
	g.mu.Lock()
	if g.closed {
		g.mu.Unlock()
		return os.ErrClosed
	}
	group := g.next
	group.callers++
	g.asked.Signal()
	g.mu.Unlock()
	<-group.done
	return group.err
}

// Close ends it when all who wait have been answered.
func (g *GroupFsync) Close() error {
	g.mu.Lock()
	g.closed = true
	g.asked.Signal()
	g.mu.Unlock()
	g.ran.Wait()
	return errors.Join(g.file.Close(), os.Remove(g.path))
}

func (g *GroupFsync) run() {
	var at int64
	for {
		group := g.take()
		if group == nil {
			return
		}
		entries := make([]byte, min(group.callers*fsyncEntryBytes, fsyncFileBytes))
		if at+int64(len(entries)) > fsyncFileBytes {
			at = 0
		}
		_, group.err = g.file.WriteAt(entries, at)
		at += int64(len(entries))
		if group.err == nil {
			group.err = g.file.SyncData()
		}
		close(group.done)
	}
}

// take waits for callers, and lets all join who can run, as the broker does. It
// returns nil after Close.
func (g *GroupFsync) take() *fsyncGroup {
	g.mu.Lock()
	defer g.mu.Unlock()
	for g.next.callers == 0 {
		if g.closed {
			return nil
		}
		g.asked.Wait()
	}
	for still := 0; still < fsyncStill; still++ {
		n := g.next.callers
		g.mu.Unlock()
		runtime.Gosched()
		g.mu.Lock()
		if g.next.callers != n {
			still = 0
		}
	}
	group := g.next
	g.next = &fsyncGroup{done: make(chan struct{})}
	return group
}
