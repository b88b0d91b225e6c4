package event

import (
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fairshare"
	"github.com/leasemq/broker/internal/loglimit"
)

const (
	maxBuffered  = (16 << 10) * 4 / 3 // events buffered per observer; one user can fill 16,384 of them
	flushTimeout = time.Second        // how long Close waits for observers to catch up
)

// Bus delivers events to observers. Without observers it starts no goroutines.
type Bus struct {
	log    *slog.Logger
	queues []*observerQueue // one per observer
	byKind map[string][]*observerQueue
	// The closing channel tells the observers' goroutines to stop. Each one then sends a value on the exited channel.
	closing, exited   chan struct{}
	abandoned         atomic.Bool // set when Close gives up waiting for the observers
	dropped, panics   atomic.Int64
	dropLog, panicLog loglimit.Limiter
}

// observerQueue holds the events that one observer has yet to see.
type observerQueue struct {
	events chan Event
	shares fairshare.Gate
}

// offer queues the event unless the queue, or the share of the event's user, is full.
func (q *observerQueue) offer(event *Event) bool {
	if q.shares.Allow(event.User, len(q.events), maxBuffered) {
		select {
		case q.events <- *event:
			return true
		default:
		}
	}
	return false
}

// Start starts one goroutine per observer. Call it once, before any other method, and end the bus with Close.
func (b *Bus) Start(observers []Observer, log *slog.Logger) {
	b.log = log
	b.closing = make(chan struct{})
	b.exited = make(chan struct{}, len(observers))
	b.byKind = make(map[string][]*observerQueue)
	for _, o := range observers {
		queue := &observerQueue{events: make(chan Event, maxBuffered)}
		b.queues = append(b.queues, queue)
		for _, kind := range kindsOf(o) {
			if !slices.Contains(b.byKind[kind], queue) {
				b.byKind[kind] = append(b.byKind[kind], queue)
			}
		}
		go b.run(o, queue.events)
	}
}

// kindsOf returns the kinds of events that o receives.
func kindsOf(o Observer) []string {
	if s, ok := o.(SelectiveObserver); ok {
		return s.EventKinds()
	}
	return []string{
		Published, Delivered, Deleted, DeadLettered, Expired, Discarded,
		QueueCreated, QueuePurged, QueueDeleted,
	}
}

// Wants reports whether any observer receives events of the given kind.
func (b *Bus) Wants(kind string) bool { return len(b.queues) > 0 && b.byKind[kind] != nil }

// Emit queues events for the observers that want them, without blocking.
func (b *Bus) Emit(events ...Event) {
	for _, event := range events {
		for _, queue := range b.byKind[event.Kind] {
			if !queue.offer(&event) {
				if dropped := b.dropped.Add(1); b.dropLog.Allow() {
					b.log.Warn("observer is too slow, dropping events", "dropped", dropped)
				}
			}
		}
	}
}

func (b *Bus) run(o Observer, queue chan Event) {
	defer func() { b.exited <- struct{}{} }()
	for !b.abandoned.Load() {
		select {
		case event := <-queue:
			b.notify(o, event)
		case <-b.closing:
			if len(queue) == 0 {
				return
			}
		}
	}
	b.dropped.Add(int64(len(queue)))
}

func (b *Bus) notify(o Observer, event Event) {
	if p := crash.Contain(func() { o.Observe(event) }); p != nil {
		b.ReportPanic("observer panicked", p)
	}
}

// ReportPanic counts and logs the recovered panic of an observer or a tracer.
func (b *Bus) ReportPanic(message string, p *crash.Panic) {
	b.panics.Add(1)
	if b.panicLog.Allow() {
		b.log.Error(message, "panic", p.Value, "stack", p.Stack)
	}
}

// Close waits for the observers to process the queued events. It gives up after flushTimeout, so that a stuck
// observer cannot block a handover.
func (b *Bus) Close() {
	close(b.closing)
	timeout := time.After(flushTimeout)
	for range b.queues {
		select {
		case <-b.exited:
		case <-timeout:
			b.abandoned.Store(true)
			b.log.Warn("observer did not finish before shutdown")
			return
		}
	}
}

// Failures returns how many events were dropped, and how many panics were reported.
func (b *Bus) Failures() (dropped, panics int64) { return b.dropped.Load(), b.panics.Load() }
