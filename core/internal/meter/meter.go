// Package meter counts the traffic and backlog of queues, so that monitoring needs neither queue locks nor storage reads.
package meter

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Counters counts operations on messages since the engine was opened. Operations are counted before they are committed.
type Counters struct {
	Published    uint64 // messages that entered a queue, including topic copies, dead letters and moved messages
	Delivered    uint64 // deliveries to consumers, including redeliveries
	Redelivered  uint64 // deliveries that were flagged as redelivered
	Acknowledged uint64 // messages that consumers deleted
	DeadLettered uint64 // messages that were moved to a dead-letter queue
	Expired      uint64 // messages that were discarded or dead-lettered because their TTL or retention period ended
}

// Add adds the counts of d.
func (c *Counters) Add(d Counters) {
	c.Published += d.Published
	c.Delivered += d.Delivered
	c.Redelivered += d.Redelivered
	c.Acknowledged += d.Acknowledged
	c.DeadLettered += d.DeadLettered
	c.Expired += d.Expired
}

// Rates holds the messages per second that were published (In) and acknowledged (Out) between two recent surveys, which
// were at least five seconds apart.
type Rates struct {
	In, Out float64
	// A rate is unknown if it is 0 only because its traffic began after the latest of those surveys.
	InUnknown, OutUnknown bool
}

// Activity describes the backlog and traffic of one queue.
type Activity struct {
	Name     string
	ID       change.QID // see core.Queue.ID
	Messages int64
	Enqueued uint64 // see Backlog.Enqueued
	OldestAt int64  // see Backlog.OldestAt
	Received bool   // see Backlog.Received
	Delayed  bool   // see Backlog.Delayed
	Rates    Rates
	// Recent approximates the number of publishes and deliveries in the five minutes before the latest survey.
	// Older operations fade out gradually, so the value of an idle queue reaches 0 after 15 minutes or more.
	Recent float64
	Counters
}

// Totals summarizes all queues. Memory queues contribute only to Counters, which also includes deleted queues.
type Totals struct {
	Queues   int
	Internal int // how many of Queues are internal queues
	Messages int64
	Enqueued uint64
	// MaxSkipped is an upper bound on the messages in any one queue that the survey did not visit.
	MaxSkipped int64
	Counters
}

// addQueue adds a stored queue to the totals if sign is 1, and subtracts the queue if sign is -1. It ignores Counters.
func (t *Totals) addQueue(sign int, internal bool, messages int64, arrived uint64) {
	t.Queues += sign
	if internal {
		t.Internal += sign
	}
	t.Messages += int64(sign) * messages
	t.Enqueued += uint64(sign) * arrived
}

// Meter holds the counts of one queue. It stays in memory when the queue is unloaded. The counts are atomic, so that
// monitoring needs no queue lock.
type Meter struct {
	Published, Acknowledged, DeadLettered, Expired atomic.Uint64 // see Counters
	delivered, redelivered                         atomic.Uint64

	messages atomic.Int64  // see Backlog.Messages
	arrived  atomic.Uint64 // see Backlog.Enqueued
	oldestAt atomic.Int64  // see Backlog.OldestAt
	received atomic.Bool   // see Backlog.Received
	delayed  atomic.Bool   // see Backlog.Delayed

	// The remaining fields are guarded by Table.mu.
	id       change.QID
	surveyed uint64  // sum of the publishes and deliveries at the previous survey
	recent   float32 // see Activity.Recent
	memory   bool    // the meter belongs to a memory queue
	in, out  rate

	oldest        int64  // see Table.SetOldest
	oldestVersion uint64 // version of the backlog for which oldest is valid
}

// rate measures how fast a counter grows.
type rate struct {
	count     uint32 // low bits of the counter at the previous update
	perSecond float32
}

func (r *rate) update(count uint64, millis int64) {
	r.perSecond = float32(uint32(count)-r.count) * 1000 / float32(millis)
	r.count = uint32(count)
}

func (r *rate) unknown(count uint64) bool { return r.perSecond == 0 && uint32(count) != r.count }

func (m *Meter) rates() Rates {
	return Rates{
		In: float64(m.in.perSecond), InUnknown: m.in.unknown(m.Published.Load()),
		Out: float64(m.out.perSecond), OutUnknown: m.out.unknown(m.Acknowledged.Load()),
	}
}

// Backlog describes the messages of a queue.
type Backlog struct {
	Messages int64  // messages in any state
	Enqueued uint64 // messages that have ever entered the queue
	OldestAt int64  // lower bound on the enqueue times in Unix milliseconds; 0 if the queue is empty
	Received bool   // some messages have a delivery record
	Delayed  bool   // some messages are stored with a due time
}

// version grows whenever a message enters or leaves the queue.
func (b Backlog) version() uint64 { return 2*b.Enqueued - uint64(b.Messages) }

// SetBacklog records the queue's current backlog.
func (m *Meter) SetBacklog(b Backlog) {
	m.messages.Store(b.Messages)
	m.arrived.Store(b.Enqueued)
	m.oldestAt.Store(b.OldestAt)
	if m.received.Load() != b.Received {
		m.received.Store(b.Received)
	}
	if m.delayed.Load() != b.Delayed {
		m.delayed.Store(b.Delayed)
	}
}

// CountDeliveries counts n deliveries, of which again are redeliveries.
func (m *Meter) CountDeliveries(n, again int) {
	m.delivered.Add(uint64(n))
	if again > 0 {
		m.redelivered.Add(uint64(again))
	}
}

func (m *Meter) counters() Counters {
	return Counters{
		Published: m.Published.Load(), Delivered: m.delivered.Load(), Redelivered: m.redelivered.Load(),
		Acknowledged: m.Acknowledged.Load(), DeadLettered: m.DeadLettered.Load(), Expired: m.Expired.Load(),
	}
}

func (m *Meter) activity(name string) Activity {
	return Activity{
		Name:     name,
		ID:       m.id,
		Messages: m.messages.Load(),
		Enqueued: m.arrived.Load(),
		Recent:   float64(m.recent),
		Counters: m.counters(),
		Received: m.received.Load(),
		Delayed:  m.delayed.Load(),
		OldestAt: m.oldestAt.Load(), Rates: m.rates(),
	}
}

const (
	maxBlankMeters = 10_000 // limit for an empty queue whose counters are all zero
	largeQueue     = 1000   // a queue that holds or has handled this many messages may exceed Table.maxIdle by a tenth
)

// limit returns the number of meters of unloaded queues at which m is discarded when its queue is unloaded. Busier queues
// have higher limits, so that idle queues cannot use up the capacity.
func (t *Table) limit(m *Meter) int {
	c := m.counters()
	switch n := uint64(m.messages.Load()) + c.Published + c.Delivered + c.Acknowledged + c.DeadLettered + c.Expired; {
	case n == 0:
		return min(maxBlankMeters, t.maxIdle)
	case n < largeQueue:
		return t.maxIdle
	}
	return t.maxIdle + t.maxIdle/10
}

const (
	recentWindow = 5 * time.Minute // time in which Activity.Recent decays by a factor of e
	minRateMS    = 5000            // shortest period over which Rates are measured
	minRecent    = 0.05            // lower values of Activity.Recent are rounded to 0
)

// Table holds the meters of all loaded queues and of a bounded number of unloaded queues. It lets monitoring
// summarize all queues without reading storage.
//
// The table learns about the queues that have never been loaded from a scan of storage, which the first survey runs.
// Once the scan has passed a stored queue's name, the queue is counted exactly once: in byName or in rest.
type Table struct {
	scanLock chan struct{} // semaphore that is held during Scan
	internal func(name string) bool
	maxIdle  int // see limit

	mu       sync.Mutex // no other lock is taken while mu is held
	byName   map[string]*Meter
	unloaded int    // number of meters in byName whose queues are not loaded
	rest     Totals // stored queues that have no meter, and the counters of all removed meters
	skips    uint64 // number of times that a queue with messages was added to rest

	scanning, scanned bool
	scannedTo         string // last name that the scan has handled
	surveyedAt        int64  // time of the previous survey in Unix milliseconds
	ratedAt           int64  // time of the latest survey that updated the rates
}

// NewTable returns an empty table that keeps the meters of about maxIdle unloaded queues. The function reports whether a
// name is that of an internal queue. The first rates cover the time from now, in Unix milliseconds.
func NewTable(now int64, maxIdle int, internal func(name string) bool) *Table {
	return &Table{
		scanLock: make(chan struct{}, 1),
		internal: internal,
		maxIdle:  maxIdle,
		ratedAt:  now,
		byName:   make(map[string]*Meter),
	}
}

// coversLocked reports whether the scan has passed the given name.
func (t *Table) coversLocked(name string) bool { return t.scanned || name <= t.scannedTo }

// Load returns the meter for a queue that is being loaded. The queue is either new, or was read from storage
// with the backlog b. Calls of Load and Scanned must not overlap.
func (t *Table) Load(name string, id change.QID, memory bool, b Backlog, isNew bool) *Meter {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.byName[name]
	if m != nil {
		t.unloaded--
	} else {
		m = new(Meter)
		t.byName[name] = m
		if !isNew && t.coversLocked(name) {
			t.rest.addQueue(-1, t.internal(name), b.Messages, b.Enqueued)
			t.rest.MaxSkipped = min(t.rest.MaxSkipped, t.rest.Messages)
		}
	}
	m.id = id
	m.memory = memory
	m.SetBacklog(b)
	return m
}

// Unload keeps the meter of an evicted queue if the table has room.
func (t *Table) Unload(name string, m *Meter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Keep every meter during the scan. The scan could miss a queue that was created after its page of names was read.
	if t.scanning || t.unloaded < t.limit(m) {
		t.unloaded++
		return
	}
	delete(t.byName, name)
	t.rest.Add(m.counters())
	if t.coversLocked(name) {
		t.skipLocked(name, m)
	}
}

// skipLocked adds a queue whose meter is not kept to t.rest.
func (t *Table) skipLocked(name string, m *Meter) {
	n := m.messages.Load()
	t.rest.addQueue(1, t.internal(name), n, m.arrived.Load())
	if n > 0 {
		t.rest.MaxSkipped = max(t.rest.MaxSkipped, n)
		t.skips++
	}
}

// MeasureSkipped is called before reading all queues that have no meter. Passing their largest backlog to the result
// lowers Totals.MaxSkipped, unless another queue with messages has lost its meter meanwhile.
func (t *Table) MeasureSkipped() (set func(largest int64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	skips := t.skips
	return func(largest int64) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.skips == skips {
			t.rest.MaxSkipped = min(t.rest.MaxSkipped, largest)
		}
	}
}

// Activity returns the activity of the named queue, and reports whether the queue has a meter. If it has none, empty
// reports whether the queue is certain to have no messages.
func (t *Table) Activity(name string) (a Activity, known, empty bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.byName[name]; m != nil {
		return m.activity(name), true, false
	}
	return a, false, t.scanned && t.rest.Messages == 0
}

// Remove discards the meter of a deleted queue. The queue's counters remain part of the totals.
func (t *Table) Remove(name string, m *Meter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byName, name)
	t.rest.Add(m.counters())
}

// Scan calls next until the table knows every stored queue. The function must pass some of the queues whose names sort
// after the given one to Scanned, in order, and report whether any remain. After an error, another call resumes the
// scan. A call waits for an earlier one, unless ctx ends first.
func (t *Table) Scan(ctx context.Context, next func(after string) (more bool, err error)) error {
	select {
	case t.scanLock <- struct{}{}:
		defer func() { <-t.scanLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	defer func() { t.scanning = false }()
	for !t.scanned {
		after := t.scannedTo
		t.scanning = true
		t.mu.Unlock()
		more, err := next(after)
		t.mu.Lock()
		if err != nil {
			return err
		}
		t.scanned = !more
	}
	return nil
}

// Scanned records that the scan has reached the named queue. The backlog is nil if the queue already has a meter, or
// has been deleted.
func (t *Table) Scanned(name string, b *Backlog) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.scannedTo = name
	if b == nil {
		return
	}
	m := new(Meter)
	m.SetBacklog(*b)
	if t.unloaded < t.limit(m) {
		t.byName[name] = m
		t.unloaded++
	} else {
		t.skipLocked(name, m)
	}
}

// Counters returns the counters of the named queue, and reports whether the queue has a meter.
func (t *Table) Counters(name string) (Counters, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.byName[name]; m != nil {
		return m.counters(), true
	}
	return Counters{}, false
}

// MayHaveReceived returns Backlog.Received of the named queue, or true if the queue has no meter.
func (t *Table) MayHaveReceived(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.byName[name]
	return m == nil || m.received.Load()
}

// SetOldest remembers the enqueue time of the oldest message in b, a backlog of the named queue.
func (t *Table) SetOldest(name string, b Backlog, at int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.byName[name]; m != nil {
		m.oldest = at
		m.oldestVersion = b.version()
	}
}

// Oldest returns the time that was passed to SetOldest, or 0 if there is none for the queue's current backlog.
func (t *Table) Oldest(name string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.byName[name]
	if m == nil || m.oldestVersion != (Backlog{Messages: m.messages.Load(), Enqueued: m.arrived.Load()}).version() {
		return 0
	}
	return m.oldest
}

// Rates returns the rates of the named queue. They are zero if the queue has no meter.
func (t *Table) Rates(name string) Rates {
	t.mu.Lock()
	defer t.mu.Unlock()
	if m := t.byName[name]; m != nil {
		return m.rates()
	}
	return Rates{}
}

// Survey returns the totals of all queues, and calls visit for each stored queue that has a meter. The time is in Unix
// milliseconds.
func (t *Table) Survey(now int64, visit func(Activity)) Totals {
	t.mu.Lock()
	defer t.mu.Unlock()
	decay := float32(math.Exp(-float64(max(0, now-t.surveyedAt)) / float64(recentWindow.Milliseconds())))
	t.surveyedAt = max(t.surveyedAt, now)
	totals := t.rest
	period := now - t.ratedAt
	if period >= minRateMS {
		t.ratedAt = now
	}
	for name, m := range t.byName {
		a := m.activity(name)
		totals.Add(a.Counters)
		if period >= minRateMS {
			m.in.update(a.Published, period)
			m.out.update(a.Acknowledged, period)
		}
		if m.memory {
			continue
		}
		operations := a.Published + a.Delivered
		if m.recent = m.recent*decay + float32(operations-m.surveyed); m.recent < minRecent {
			m.recent = 0
		}
		m.surveyed = operations
		a.Recent = float64(m.recent)
		a.Rates = m.rates()
		totals.addQueue(1, t.internal(name), a.Messages, a.Enqueued)
		visit(a)
	}
	return totals
}
