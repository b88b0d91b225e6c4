package sqs

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/valyala/fasthttp"

	"github.com/leasemq/broker/internal/wait"
)

// maxPauseWait is how long a reset waits for running requests, such as a stalled upload. They fail afterward.
const maxPauseWait = time.Second

// gate passes requests to the current server, and holds them back while a reset replaces it. Connections therefore stay open,
// and the first request of the next test does not find a closed socket in its pool.
type gate struct {
	ctx     context.Context // of Serve
	current atomic.Pointer[generation]
}

// generation is a server with its running requests.
type generation struct {
	server   *server
	ctx      context.Context
	cancel   context.CancelFunc
	running  atomic.Int64  // the number of requests, plus pausedFlag
	idle     chan struct{} // signaled when the last request ends during a pause
	replaced chan struct{} // closed when the next generation is current
}

// pausedFlag is set in generation.running once a reset has begun. New requests then wait for the next server.
const pausedFlag = 1 << 32

// leave ends a request.
func (g *generation) leave() {
	if g.running.Add(-1) == pausedFlag {
		wait.Signal(g.idle)
	}
}

func newGate(ctx context.Context, s *server) *gate {
	g := &gate{ctx: ctx}
	g.open(s)
	return g
}

// open lets requests through to s.
func (g *gate) open(s *server) {
	next := &generation{server: s, idle: make(chan struct{}, 1), replaced: make(chan struct{})}
	next.ctx, next.cancel = context.WithCancel(g.ctx)
	if old := g.current.Swap(next); old != nil {
		close(old.replaced)
	}
}

// pause holds back new requests, ends long polls and waits for the running requests.
func (g *gate) pause() {
	old := g.current.Load()
	running := old.running.Or(pausedFlag)
	old.cancel()
	if running > 0 {
		wait.For(old.idle, maxPauseWait)
	}
}

// enter waits until the gate is open, and registers a request. It returns nil if the frontend stops first.
func (g *gate) enter() *generation {
	for {
		current := g.current.Load()
		if current.running.Add(1) < pausedFlag {
			return current
		}
		current.leave()
		select {
		case <-current.replaced:
		case <-g.ctx.Done():
			return nil
		}
	}
}

func (g *gate) handle(rc *fasthttp.RequestCtx) {
	current := g.enter()
	if current == nil {
		g.current.Load().server.refuse(rc, asFailure(context.Canceled))
		return
	}
	if c, ok := rc.Conn().(*conn); ok && c.server != current.server {
		c.untrack()
		c.server = current.server
		c.shared = nil
		c.own = nil
	}
	current.server.handle(current.ctx, rc)
	current.leave()
	if call, ok := rc.UserValue(stateCallKey{}).(stateCall); ok {
		call.run(g.ctx, rc)
	}
}
