package core

import (
	"strings"
	"sync"
	"sync/atomic"
)

// A Poller records which queue a connection has last polled, so that [Engine.Consumers] can count a worker, as in SQS,
// while it processes a message. Only one goroutine at a time may call Polled and Forget.
type Poller struct {
	engine   *Engine
	queue    string       // written under pollerTable.mu
	polledAt atomic.Int64 // Unix milliseconds
}

// NewPoller returns a Poller that has not polled a queue yet. Call Forget when the connection ends.
func (c *Client) NewPoller() *Poller { return &Poller{engine: c.engine} }

// Polled records a receive from the named queue, which counts p as a consumer for a minute or until p polls another.
func (p *Poller) Polled(queue string) {
	p.polledAt.Store(p.engine.Now())
	p.engine.pollers.move(p, queue)
}

// Forget stops counting p as a consumer.
func (p *Poller) Forget() { p.engine.pollers.move(p, "") }

// Queue returns the queue that p has last polled, or "" if that was over a minute ago. It is safe for concurrent use.
func (p *Poller) Queue() string {
	p.engine.pollers.mu.Lock()
	defer p.engine.pollers.mu.Unlock()
	if !p.isRecent() {
		return ""
	}
	return p.queue
}

func (p *Poller) isRecent() bool { return p.engine.Now()-p.polledAt.Load() <= pollerPresentMS }

// pollerTable indexes the Pollers by the name of their queue, which need not be loaded or on this shard.
type pollerTable struct {
	mu      sync.Mutex
	byQueue map[string]map[*Poller]struct{}
}

func (t *pollerTable) move(p *Poller, queue string) {
	if p.queue == queue {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byQueue[p.queue], p)
	if len(t.byQueue[p.queue]) == 0 {
		delete(t.byQueue, p.queue)
	}
	p.queue = strings.Clone(queue) // the argument may share memory with a request's buffer
	if queue == "" {
		return
	}
	if t.byQueue == nil {
		t.byQueue = make(map[string]map[*Poller]struct{})
	}
	if t.byQueue[queue] == nil {
		t.byQueue[p.queue] = make(map[*Poller]struct{})
	}
	t.byQueue[queue][p] = struct{}{}
}

// count returns how many Pollers have last polled a queue within the past minute, and how many before that.
func (t *pollerTable) count(queue string) (recent, stale int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for p := range t.byQueue[queue] {
		if p.isRecent() {
			recent++
		} else {
			stale++
		}
	}
	return recent, stale
}
