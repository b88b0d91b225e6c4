package sns

import (
	"context"
	"sync"

	"github.com/leasemq/broker/core/budget"
)

// A subscription's limit on requests in progress varies between these values.
const (
	minWindow = 8
	maxWindow = 128
)

// window decides whether a subscription may start another request. It always allows one. Its limit grows while the
// endpoint keeps up with a backlog, and halves after a failure. A window is safe for concurrent use.
type window struct {
	memory *requestMemory
	freed  chan struct{} // signaled when a request ends

	mu       sync.Mutex
	limit    int
	requests int
	hasFirst bool // a reservation with first set is in progress
	healthy  bool // the last notification was delivered
}

// reservation is the memory of one request.
type reservation struct {
	memory *requestMemory
	payer  budget.Payer
	size   int  // of the largest message that it covers
	first  bool // the one request that is charged with the subscription

	request, buffers, message charge
}

func newWindow(m *requestMemory) *window {
	return &window{memory: m, freed: make(chan struct{}, 1), limit: minWindow}
}

// reserve admits a request for a message of the given size, or returns nil. If block is set and the window allows the
// request, reserve waits for the memory that a large message needs.
func (w *window) reserve(ctx context.Context, payer budget.Payer, size int, block bool) *reservation {
	r := &reservation{memory: w.memory, payer: payer, size: size}
	if !w.admit(ctx, r) {
		return nil
	}
	if size <= smallMessageBytes {
		return r
	}
	var ok bool
	if r.first {
		r.buffers, ok = w.memory.buffers.take(ctx, payer, bufferBytes, block)
	} else {
		r.buffers, ok = w.memory.further.take(ctx, payer, bufferBytes, false)
	}
	if ok {
		r.message, ok = w.memory.messages.take(ctx, payer, size, block)
	}
	if !ok {
		w.release(r)
		return nil
	}
	return r
}

// admit counts r as a request in progress, or returns false.
func (w *window) admit(ctx context.Context, r *reservation) (ok bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r.first = !w.hasFirst
	if w.requests >= w.limit {
		return false
	}
	if !r.first {
		further := &w.memory.further
		keepFree := (w.requests + 1) * requestBytes // busy subscriptions converge on equal parts, and leave one free
		if !w.healthy {
			keepFree += further.counter.CurrentCapacity() / 3
		}
		if further.counter.Room(r.payer) <= keepFree {
			return false
		}
		if r.request, ok = further.take(ctx, r.payer, requestBytes, false); !ok {
			return false
		}
	}
	w.requests = w.requests + 1
	w.hasFirst = true
	return true
}

// release undoes reserve. It does nothing if r is nil.
func (w *window) release(r *reservation) {
	if r == nil {
		return
	}
	r.message.release()
	r.buffers.release()
	r.request.release()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests = w.requests - 1
	w.hasFirst = w.hasFirst && !r.first
}

// observe adapts the window to the outcome of a notification whose request has not been released yet.
func (w *window) observe(delivered bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.healthy = delivered
	if !delivered {
		w.limit = max(w.limit/2, minWindow)
	} else if 2*w.requests >= w.limit {
		w.limit = min(w.limit+1, maxWindow)
	}
}
