package sns

import (
	"math/bits"
	"sync"
	"time"

	"github.com/leasemq/broker/core/budget"
)

const (
	// A subscription's limit on requests in progress varies between these values.
	minWindow = 8
	maxWindow = 128

	requestBytes      = 32 << 10 // memory of a request, apart from its message
	smallMessageBytes = 32 << 10
	privateBytes      = 4 << 20 // the part of each budget that is not borrowed from the node's shared memory

	fastResponse = 250 * time.Millisecond // slower endpoints leave memory for faster ones
)

// requestMemory limits the memory of all HTTP requests in progress. A request can hold its memory until it times out, so
// each kind of request has a budget that the other kinds cannot take. Each user has a share of each budget.
type requestMemory struct {
	small, large budget.Counter // for one request of each subscription, by the size of the message
	further      budget.Counter // for the other requests
	stalled      budget.Counter // for all requests of the subscriptions whose last request timed out
}

// init sizes the budgets in proportion to the node's memory for connections. The pool may be nil.
func (m *requestMemory) init(pool *budget.Pool) {
	n := privateBytes
	if pool != nil {
		n = max(n, int(min(pool.Stats().Capacity/8, 64<<20)))
	}
	for _, c := range []*budget.Counter{&m.small, &m.large, &m.further, &m.stalled} {
		c.Capacity, c.Private, c.Pool = n, privateBytes, pool
	}
}

// window decides whether a subscription may start another request. Its limit grows while the endpoint keeps up with a
// backlog, and halves after a failure. A window is safe for concurrent use.
type window struct {
	memory *requestMemory
	freed  chan struct{} // signaled when a request ends, unless it has timed out

	mu       sync.Mutex
	limit    int
	requests int
	bytes    int
	hasFirst bool          // a reservation with first set is in progress
	latency  time.Duration // of the last request
}

// reservation is the memory of one request. The zero value holds nothing.
type reservation struct {
	from  *budget.Counter
	payer budget.Payer
	bytes int
	first bool // the one request of its subscription that does not compete with further requests
}

func newWindow(m *requestMemory) *window {
	return &window{memory: m, freed: make(chan struct{}, 1), limit: minWindow}
}

// reserve admits a request for a message of the given size, or returns false.
func (w *window) reserve(payer budget.Payer, size int) (reservation, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m := w.memory
	r, keepFree := reservation{payer: payer, bytes: requestBytes + size, first: !w.hasFirst}, 0
	stalled := w.latency >= requestTimeout
	switch {
	case stalled && r.first:
		r.from = &m.stalled
	case stalled:
		r.from, keepFree = &m.stalled, m.stalled.Capacity/2 // for endpoints that may have recovered
	case !r.first:
		r.from, keepFree = &m.further, w.bytes+r.bytes // busy subscriptions converge on equal parts, and leave one free
	case size <= smallMessageBytes:
		r.from, keepFree = &m.small, w.roomForFaster(r.bytes)
	default:
		r.from, keepFree = &m.large, w.roomForFaster(r.bytes)
	}
	if w.requests >= w.limit || r.from.Room(payer) <= keepFree {
		return reservation{}, false
	}
	r.from.Add(payer, r.bytes)
	w.requests, w.bytes, w.hasFirst = w.requests+1, w.bytes+r.bytes, true
	return r, true
}

// roomForFaster returns the memory that a request of the given size must leave for faster endpoints: as much again for
// each doubling of the latency. The caller must hold w.mu.
func (w *window) roomForFaster(bytes int) int {
	return min(bytes*bits.Len64(uint64(w.latency/fastResponse)), privateBytes/2)
}

// release undoes reserve.
func (w *window) release(r reservation) {
	if r.from == nil {
		return
	}
	r.from.Add(r.payer, -r.bytes)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests, w.bytes, w.hasFirst = w.requests-1, w.bytes-r.bytes, w.hasFirst && !r.first
	if w.latency < requestTimeout { // otherwise, give other subscriptions the chance to take the memory
		select {
		case w.freed <- struct{}{}:
		default:
		}
	}
}

// observe adapts the window to the outcome of a request that has not been released yet.
func (w *window) observe(delivered bool, latency time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.latency = latency
	if !delivered {
		w.limit = max(w.limit/2, minWindow)
	} else if 2*w.requests >= w.limit {
		w.limit = min(w.limit+1, maxWindow)
	}
}
