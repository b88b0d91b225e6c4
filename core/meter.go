package core

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// Counters counts operations on messages since the engine was opened. Operations are counted before they are committed.
type Counters struct {
	Published    uint64 // messages that entered a queue, including topic copies, dead letters and moved messages
	Delivered    uint64 // deliveries to consumers, including redeliveries
	Redelivered  uint64 // deliveries that were flagged as Delivery.Redelivered
	Acknowledged uint64 // messages that consumers deleted
	DeadLettered uint64 // messages that were moved to a dead-letter queue
	Expired      uint64 // messages that were discarded or dead-lettered because their TTL or retention period ended
}

func (c *Counters) add(d Counters) {
	c.Published += d.Published
	c.Delivered += d.Delivered
	c.Redelivered += d.Redelivered
	c.Acknowledged += d.Acknowledged
	c.DeadLettered += d.DeadLettered
	c.Expired += d.Expired
}

// Activity describes the backlog and traffic of one queue.
type Activity struct {
	Name     string
	ID       QID // see Queue.ID
	Messages int64
	Arrived  uint64 // see QueueStats.Arrived
	// Recent approximates the number of publishes and deliveries in the five minutes before the latest Engine.Survey.
	// Older operations fade out gradually, so the value of an idle queue reaches 0 after 15 minutes or more.
	Recent float64
	Counters
}

// Totals summarizes all queues. Memory queues contribute only to Counters, which also includes deleted queues.
type Totals struct {
	Queues   int
	Messages int64
	Arrived  uint64
	Counters
}

// addQueue adds a stored queue to the totals if sign is 1, and subtracts the queue if sign is -1. It ignores Counters.
func (t *Totals) addQueue(sign int, messages int64, arrived uint64) {
	t.Queues += sign
	t.Messages += int64(sign) * messages
	t.Arrived += uint64(sign) * arrived
}

// meter holds the counts of one queue. It stays in memory when the queue is unloaded. The counts are atomic, so that
// monitoring needs no queue lock.
type meter struct {
	published, delivered, redelivered, acknowledged, deadLettered, expired atomic.Uint64

	messages atomic.Int64  // copy of record.QueueState.Messages
	arrived  atomic.Uint64 // copy of record.QueueState.Ordinal

	// The remaining fields are guarded by meterTable.mu.
	id       QID
	surveyed uint64  // sum of the publishes and deliveries at the previous survey
	recent   float32 // see Activity.Recent
	memory   bool    // the meter belongs to a memory queue
}

func (m *meter) setBacklog(st *record.QueueState) {
	m.messages.Store(st.Messages)
	m.arrived.Store(st.Ordinal)
}

func (m *meter) countDeliveries(deliveries []Delivery) {
	var again uint64
	for i := range deliveries {
		if deliveries[i].Redelivered {
			again++
		}
	}
	m.delivered.Add(uint64(len(deliveries)))
	if again > 0 {
		m.redelivered.Add(again)
	}
}

func (m *meter) counters() Counters {
	return Counters{
		Published: m.published.Load(), Delivered: m.delivered.Load(), Redelivered: m.redelivered.Load(),
		Acknowledged: m.acknowledged.Load(), DeadLettered: m.deadLettered.Load(), Expired: m.expired.Load(),
	}
}

func (m *meter) activity(name string) Activity {
	return Activity{
		Name: name, ID: m.id, Messages: m.messages.Load(), Arrived: m.arrived.Load(), Recent: float64(m.recent), Counters: m.counters(),
	}
}

// These limits bound the number of meters that are kept for unloaded queues. When a queue is unloaded, its meter is
// discarded if that number has reached the limit for the queue. Busier queues have higher limits, so that idle queues
// cannot use up all the room.
const (
	maxBlankMeters = 10_000  // applies to an empty queue whose counters are all zero
	maxMeters      = 100_000 // applies to most other queues
	maxLargeMeters = 110_000 // applies to a queue that holds or has handled at least largeQueue messages
	largeQueue     = 1000
)

// limit returns the limit on the meters of unloaded queues that applies to m.
func (m *meter) limit() int {
	c := m.counters()
	switch n := uint64(m.messages.Load()) + c.Published + c.Delivered + c.Acknowledged + c.DeadLettered + c.Expired; {
	case n == 0:
		return maxBlankMeters
	case n < largeQueue:
		return maxMeters
	}
	return maxLargeMeters
}

const (
	recentWindow = 5 * time.Minute // time in which Activity.Recent decays by a factor of e
	minRecent    = 0.05            // lower values of Activity.Recent are rounded to 0
)

// meterTable holds the meters of all loaded queues and of a bounded number of unloaded queues. It lets monitoring
// summarize all queues without reading storage.
//
// The table learns about the queues that have never been loaded from a scan of storage, which the first survey runs.
// Once the scan has passed a stored queue's name, the queue is counted exactly once: in byName or in rest.
type meterTable struct {
	scanner chan struct{} // semaphore that is held during the scan

	mu       sync.Mutex // no other lock is taken while mu is held
	byName   map[string]*meter
	unloaded int    // number of meters in byName whose queues are not loaded
	rest     Totals // stored queues that have no meter, and the counters of all removed meters

	scanning, scanned bool
	scannedTo         string // last name that the scan has handled
	surveyedAt        int64  // time of the previous survey in Unix milliseconds
}

// coversLocked reports whether the scan has passed the given name.
func (t *meterTable) coversLocked(name string) bool { return t.scanned || name <= t.scannedTo }

// load returns the meter for a queue that is entering the catalog. The queue is either new, or was read from storage
// with the state st. The caller holds Engine.loadMu.
func (t *meterTable) load(rec *record.Queue, st *record.QueueState, isNew bool) *meter {
	t.mu.Lock()
	defer t.mu.Unlock()
	m := t.byName[rec.Name]
	if m != nil {
		t.unloaded--
	} else {
		m = new(meter)
		t.byName[rec.Name] = m
		if !isNew && t.coversLocked(rec.Name) {
			t.rest.addQueue(-1, st.Messages, st.Ordinal)
		}
	}
	m.id, m.memory = rec.ID, rec.Config.Kind == settings.KindMemory
	m.setBacklog(st)
	return m
}

// unload keeps the meter of an evicted queue if the table has room.
func (t *meterTable) unload(name string, m *meter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Keep every meter during the scan. The scan could miss a queue that was created after its page of names was read.
	if t.scanning || t.unloaded < m.limit() {
		t.unloaded++
		return
	}
	delete(t.byName, name)
	t.rest.add(m.counters())
	if t.coversLocked(name) {
		t.rest.addQueue(1, m.messages.Load(), m.arrived.Load())
	}
}

// remove discards the meter of a deleted queue. The queue's counters remain part of the totals.
func (t *meterTable) remove(name string, m *meter) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byName, name)
	t.rest.add(m.counters())
}

// locked calls f with t.mu held.
func (t *meterTable) locked(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	f()
}

// scanMeters adds the stored queues to the meter table. After a complete scan, further calls do nothing. After a
// failure, the next call resumes the scan.
func (e *Engine) scanMeters(ctx context.Context) error {
	const pageNames = 1000
	t := &e.meters
	select {
	case t.scanner <- struct{}{}:
		defer func() { <-t.scanner }()
	case <-ctx.Done():
		return ctx.Err()
	}
	// Only the holder of t.scanner writes t.Scanned and t.scannedTo, so this function can read them without t.mu.
	t.locked(func() { t.scanning = !t.scanned })
	defer t.locked(func() { t.scanning = false })
	for !t.scanned {
		var page []string
		err := e.store.Names("", t.scannedTo, func(name string, _ QID) bool {
			page = append(page, name)
			return len(page) < pageNames
		})
		for i := 0; i < len(page) && err == nil; i++ {
			if err = ctx.Err(); err == nil {
				err = e.scanMeter(page[i])
			}
		}
		if err != nil {
			return err
		}
		t.locked(func() { t.scanned = len(page) < pageNames })
	}
	return nil
}

// scanMeter adds one stored queue to the meter table, unless the queue has a meter or has been deleted.
func (e *Engine) scanMeter(name string) (err error) {
	if err := e.life.checkServing(); err != nil {
		return err
	}
	t := &e.meters
	e.loadMu.Lock()
	defer e.loadMu.Unlock()
	var known bool
	t.locked(func() { known = t.byName[name] != nil })
	var qid QID
	if q := e.queues.get(name); !known && (q == nil || !q.isDeleted()) {
		// Look up the name again, because the queue may have been deleted since its name was listed.
		if qid, err = e.store.QueueID(name); err != nil {
			return err
		}
	}
	var m *meter
	if qid != 0 {
		st, err := record.ReadQueueState(e.store, qid)
		if err != nil {
			// Count the queue as empty, so that one damaged queue does not disable the monitoring of all others.
			e.life.logError("failed to read queue state", err, "queue", name)
		}
		m = new(meter)
		m.setBacklog(&st)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.scannedTo = name
	switch {
	case m == nil: // the queue already has a meter, or has been deleted
	case t.unloaded < m.limit():
		t.byName[name] = m
		t.unloaded++
	default:
		t.rest.addQueue(1, m.messages.Load(), m.arrived.Load())
	}
	return nil
}

// Survey returns the totals of all queues, and calls visit for the stored queues in no particular order. It loads no
// queue, and only the first call reads storage. The visit function must be fast and must not call the engine.
//
// The totals are always complete, but some unloaded queues are not visited:
//   - With more than 10,000 unloaded queues, empty queues whose counters are all zero may be skipped.
//   - With more than 100,000 unloaded queues, others may be skipped too. Their Counters restart from zero.
//
// Activity.ID is 0 for a queue that has not been loaded since the engine was opened.
func (e *Engine) Survey(ctx context.Context, visit func(Activity)) (Totals, error) {
	if err := e.life.checkServing(); err != nil {
		return Totals{}, err
	}
	if err := e.scanMeters(ctx); err != nil {
		return Totals{}, err
	}
	t, now := &e.meters, e.Now()
	t.mu.Lock()
	defer t.mu.Unlock()
	decay := float32(math.Exp(-float64(max(0, now-t.surveyedAt)) / float64(recentWindow.Milliseconds())))
	t.surveyedAt = max(t.surveyedAt, now)
	totals := t.rest
	for name, m := range t.byName {
		a := m.activity(name)
		totals.add(a.Counters)
		if m.memory {
			continue
		}
		operations := a.Published + a.Delivered
		if m.recent = m.recent*decay + float32(operations-m.surveyed); m.recent < minRecent {
			m.recent = 0
		}
		m.surveyed, a.Recent = operations, float64(m.recent)
		totals.addQueue(1, a.Messages, a.Arrived)
		visit(a)
	}
	return totals, nil
}

// Counters returns the counters of the named queue without loading the queue. They are zero for an unknown queue.
func (e *Engine) Counters(name string) (c Counters) {
	e.meters.locked(func() {
		if m := e.meters.byName[name]; m != nil {
			c = m.counters()
		}
	})
	return c
}

// Consumers returns the number of subscribers (see Attachment) plus the number of long polls on the named queue. It
// does not load the queue.
//
// The results of all shards add up to the queue's total. A consumer counts on the shard that it is connected to, except
// that the subscribers of an internal queue count on the home shard.
func (e *Engine) Consumers(name string) int {
	q := e.queues.get(name)
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.use.consumers + q.longPolls.Load()
	if e.cataloged(q.rec) {
		n -= q.use.forwarded.Load()
	}
	return int(n)
}
