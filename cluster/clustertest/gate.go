package clustertest

import (
	"errors"
	"sync"
)

// errKilled is returned for all I/O of a killed process.
var errKilled = errors.New("process was killed")

// Gate simulates a process that can be paused and killed. The process calls [Gate.Pass] before each I/O operation.
type Gate struct {
	mu     sync.Mutex
	paused chan struct{} // nil while running; closed on resume
	dead   bool
}

// Pass waits while the process is paused, and returns an error once it is killed.
func (g *Gate) Pass() error {
	for {
		g.mu.Lock()
		paused := g.paused
		dead := g.dead
		g.mu.Unlock()
		switch {
		case dead:
			return errKilled
		case paused == nil:
			return nil
		}
		<-paused
	}
}

// Pause suspends the process until Resume is called.
func (g *Gate) Pause() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.paused == nil && !g.dead {
		g.paused = make(chan struct{})
	}
}

// Resume continues a paused process.
func (g *Gate) Resume() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.paused != nil {
		close(g.paused)
		g.paused = nil
	}
}

// Kill ends the process.
func (g *Gate) Kill() {
	g.mu.Lock()
	g.dead = true
	g.mu.Unlock()
	g.Resume()
}

// killed reports whether Kill was called.
func (g *Gate) killed() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.dead
}
