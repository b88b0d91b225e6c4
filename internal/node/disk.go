package node

import (
	"fmt"
	"sync"

	"github.com/leasemq/broker/core"
)

// diskGuard holds producers while the disk is nearly full, or the log of the cluster.
// Storage may report before there is an engine to hold.
type diskGuard struct {
	mu      sync.Mutex
	engine  *core.Engine
	full    bool
	logFull error // why the log takes no producers; nil: it does
}

// reportLog takes the word of the log: it is cluster.Options.OnFull.
func (g *diskGuard) reportLog(reason error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.logFull = reason
	g.applyLocked()
}

// reasonLocked says why producers are refused; nil: they are not.
func (g *diskGuard) reasonLocked() error {
	if g.full {
		return core.ErrDiskFull
	}
	return g.logFull
}

// report takes the word of storage, which logs it.
func (g *diskGuard) report(full bool, _ uint64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.full = full
	g.applyLocked()
}

// isFull tells whether the disk is nearly full: it is cluster.Options.Hindered.
func (g *diskGuard) isFull() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.full
}

// guard says which engine to hold from now on; nil: none.
func (g *diskGuard) guard(engine *core.Engine) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.engine = engine
	if g.reasonLocked() != nil {
		g.applyLocked()
	}
}

func (g *diskGuard) applyLocked() {
	if g.engine != nil {
		g.engine.BlockProducers(g.reasonLocked())
	}
}

// remark is for the verbose form of /readyz. A full disk does not make the node
// unready: consumers can be served, and must be, for there to be room again.
func (g *diskGuard) remark() (string, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if reason := g.reasonLocked(); reason != nil {
		return fmt.Sprintf("producers are refused: %v", reason), nil
	}
	return "room enough", nil
}
