package core_test

import (
	"errors"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

// failer is the subset of testing.T and rapid.T that node uses.
type failer interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
}

// node is an engine and its storage, on a file system that persists across restarts.
type node struct {
	t      failer
	fs     vfs.FS
	gate   *gate
	db     *storage.DB
	boot   core.Boot
	engine *core.Engine
	client *core.Client
	tune   func(o *core.Options)
	opened func(e *core.Engine)
}

// open opens the storage and the engine.
func (n *node) open() {
	n.t.Helper()
	quiet := slog.New(slog.NewTextHandler(io.Discard, nil))
	db, boot, err := storage.Open(storage.Options{
		Dir: "data", FS: n.fs, Logger: quiet,
		Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	if err != nil {
		n.t.Fatalf("open storage: %v", err)
	}
	n.db, n.boot = db, boot
	if n.gate == nil {
		n.gate = newGate()
	}
	n.gate.through(db)
	o := core.Options{Store: db, Committer: n.gate, Boot: boot, Logger: quiet}
	if n.tune != nil {
		n.tune(&o)
	}
	if n.engine, err = core.Open(o); err != nil {
		n.t.Fatalf("open engine: %v", err)
	}
	if n.opened != nil {
		n.opened(n.engine)
	}
	n.client = n.engine.Client(core.Principal{OwnedPrefixes: o.ReservedQueuePrefixes})
}

// close closes the engine and then the storage. It tolerates an injected commit failure.
func (n *node) close() {
	n.t.Helper()
	n.gate.release()
	if err := n.engine.Close(); err != nil && !errors.Is(err, errNoDisk) {
		n.t.Errorf("close engine: %v", err)
	}
	if err := n.db.Close(); err != nil {
		n.t.Errorf("close storage: %v", err)
	}
}

// crash simulates a power failure and reopens the node. Unsynced data is lost, and so are commits that n.gate is
// blocking.
func (n *node) crash() {
	n.t.Helper()
	after := n.fs.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{})
	n.gate.fail()
	n.close()
	n.fs, n.gate = after, n.gate.again()
	n.open()
}

// gate wraps a Committer so that tests can observe, block or fail commits.
type gate struct {
	mu      sync.Mutex
	cond    sync.Cond
	to      core.Committer
	held    bool
	allowed int // how many more Changes may commit while the gate is blocking commits
	err     error
	seen    func(c *change.Change)
}

var errNoDisk = errors.New("the disk is gone")

func newGate() *gate {
	g := new(gate)
	g.cond.L = &g.mu
	return g
}

// again returns a new gate for use after a restart. Only the g.seen callback is carried over.
func (g *gate) again() *gate {
	next := newGate()
	next.seen = g.seen
	return next
}

func (g *gate) through(to core.Committer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.to = to
}

// Submit implements core.Committer.
func (g *gate) Submit(c *change.Change, done func(change.Pos, error)) {
	g.mu.Lock()
	for g.held && g.allowed == 0 {
		g.cond.Wait()
	}
	if g.allowed > 0 {
		g.allowed--
	}
	if g.seen != nil {
		g.seen(c)
	}
	to, err := g.to, g.err
	g.mu.Unlock()
	if err != nil {
		done(0, err)
		return
	}
	to.Submit(c, done)
}

func (g *gate) hold() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held = true
}

// slow delays every later Change by the given duration.
func (g *gate) slow(by time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.seen = func(*change.Change) { time.Sleep(by) }
}

// allow lets n more Changes commit while the gate is blocking commits.
func (g *gate) allow(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.allowed = n
	g.cond.Broadcast()
}

func (g *gate) release() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.held, g.allowed = false, 0
	g.cond.Broadcast()
}

// fail makes any blocked commit and all later commits fail.
func (g *gate) fail() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.err = errNoDisk
}

// allFailed returns a "failed" callback for Owner.Release that gives the same result for every message. Pass true to
// count all of the session's deliveries as failed, or false to count none.
func allFailed(is bool) func(core.MessageKey) bool { return func(core.MessageKey) bool { return is } }
