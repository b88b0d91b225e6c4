package core

import (
	"crypto/sha256"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/bloom"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// dedupKey is the hash of a deduplication ID within its scope.
type dedupKey = [16]byte

// pendingDedup is a deduplication entry and the batch that will store it.
type pendingDedup struct {
	record.Dedup
	batch uint64
}

const (
	minuteMS = 60_000
	// dedupMinutes is the number of minutes that a lookup must check. Deduplication entries are grouped by minute, and
	// dedupWindow usually starts partway through a minute.
	dedupMinutes = int64(dedupWindow/time.Minute) + 1
)

// dedupKeys holds a message's two possible deduplication keys: one for queue-wide deduplication and one for
// deduplication within its group.
//
// The message is recorded under only one of the keys, chosen by the queue's current DedupScope. Lookups try both keys,
// because that setting may have changed since the original message was sent.
type dedupKeys struct {
	byScope [2]dedupKey
	scope   settings.DedupScope
}

// newDedupKeys computes two hashes of the message's deduplication ID: one that includes the message group and one that
// does not. Neither includes the queue, because the queue's ID is already part of the storage key.
func newDedupKeys(scope settings.DedupScope, m *Message) dedupKeys {
	b := append(make([]byte, 0, 260), m.Group...) // the constant capacity keeps the buffer on the stack
	b = append(append(b, 0), m.DedupID...)
	inQueue := sha256.Sum256(b[len(m.Group):])
	inGroup := sha256.Sum256(b)
	byScope := [2]dedupKey{settings.DedupQueue: dedupKey(inQueue[:16]), settings.DedupGroup: dedupKey(inGroup[:16])}
	return dedupKeys{byScope, scope}
}

func (k *dedupKeys) current() dedupKey { return k.byScope[k.scope] }

// dedupOverlay holds the deduplication entries of one queue that are not durable yet.
type dedupOverlay map[dedupKey]pendingDedup

// durable is called once batch n is durable. It removes that batch's entries from the overlay, because lookups now find
// them in storage.
func (o dedupOverlay) durable(n uint64, keys []dedupKey) {
	for _, k := range keys {
		if o[k].batch == n {
			delete(o, k)
		}
	}
}

// findDuplicates marks each pending message that duplicates an earlier publish or another pending message.
//
// It returns waitFor, the number of a commit batch. The caller must wait for that batch, so that no duplicate is
// acknowledged before its original is durable.
func (o dedupOverlay) findDuplicates(x *dedupIndex, qid QID, pending []pendingMessage) (waitFor uint64, err error) {
	var batch map[dedupKey]*pendingMessage
	// Search for duplicates up to the current time, not just up to each message's timestamp. A concurrent publish may
	// have stored the same deduplication ID after that timestamp was assigned.
	now := x.clock.Now()
	for i := range pending {
		d := &pending[i]
		d.original = nil
		d.sameAs = nil
		if d.skip == skipDuplicate {
			continue
		}
		original, n, err := o.findOriginal(x, qid, d, max(d.at, now))
		if err != nil {
			return 0, err
		}
		if original != nil {
			d.original = original
			waitFor = max(waitFor, n)
			continue
		}
		if len(pending) > 1 {
			if first := batch[d.dedup.current()]; first != nil {
				d.sameAs = first
				continue
			}
			if batch == nil {
				batch = make(map[dedupKey]*pendingMessage)
			}
			batch[d.dedup.current()] = d
		}
	}
	return waitFor, nil
}

// countDuplicates counts and traces the messages that findDuplicates has marked. The copies of a duplicate do not
// count again.
func (q *queue) countDuplicates(pending []pendingMessage, by *inspect.Client) {
	for i := range pending {
		d := &pending[i]
		if !d.isDuplicate() && d.skip != skipDuplicate {
			continue
		}
		q.traceSkipped(d, by, reasonDuplicate)
		if d.skip != skipDuplicate {
			q.engine.duplicates.Add(1)
		}
	}
}

// Duplicates returns how many messages were dropped as duplicates since the engine was opened.
func (e *Engine) Duplicates() int64 { return e.duplicates.Load() }

// findOriginal returns the deduplication entry of the original message if d is a duplicate, and nil otherwise. For an
// entry that is not durable yet, the second result is the number of the commit batch that will store the entry.
func (o dedupOverlay) findOriginal(
	x *dedupIndex, qid QID, d *pendingMessage, now int64,
) (e *record.Dedup, batch uint64, err error) {
	for _, scope := range [...]settings.DedupScope{settings.DedupGroup, settings.DedupQueue} {
		key := d.dedup.byScope[scope]
		p, ok := o[key]
		if ok && d.at-p.SentAt < dedupWindow.Milliseconds() {
			e = new(p.Dedup)
		} else if e, err = x.find(qid, scope, key, now); err != nil {
			return nil, 0, err
		}
		// An entry from storage format 5 may have the group 0, which is unknown.
		if e != nil && (d.dedup.scope == settings.DedupQueue || e.Group == d.lane.N || e.Group == 0) {
			return e, p.batch, nil
		}
	}
	return nil, 0, nil
}

// add stores a message's deduplication entry in the same batch as the message.
func (o *dedupOverlay) add(x *dedupIndex, batch *commit.Batch, j *commit.Journal, d *pendingMessage) {
	entry := record.Dedup{Seq: d.seq, ID: d.id, SentAt: d.at, Group: d.lane.N}
	key := d.dedup.current()
	if *o == nil {
		*o = make(dedupOverlay)
	}
	(*o)[key] = pendingDedup{Dedup: entry, batch: batch.Number()}
	minute := uint32(d.at / minuteMS)
	x.filter.add(minute, j.QID(), d.dedup.scope, key)
	j.PutDedup(batch, minute, key, entry)
	x.arm()
}

// dedupFilter tells when a deduplication ID is certainly new, which saves a storage read. It keeps one Bloom filter for
// each minute and scope, at about 1.5 bytes per ID.
//
// There are no filters for the minutes before the engine started. To find an ID that was sent in those minutes, a
// lookup must read storage.
type dedupFilter struct {
	mu      sync.Mutex
	from    uint32 // first minute covered by the filters
	minutes map[uint32]*[2]bloom.Filter
}

func (f *dedupFilter) add(minute uint32, q QID, scope settings.DedupScope, k dedupKey) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.minutes[minute] == nil {
		f.minutes[minute] = new([2]bloom.Filter)
	}
	f.minutes[minute][scope].Add(uint64(q), k)
}

// candidates reports which one-minute buckets may have a deduplication entry for key k. It starts at the minute given
// by the "last" argument and goes back in time: found[0] is for that minute, found[1] for the minute before, and so on.
func (f *dedupFilter) candidates(last uint32, q QID, scope settings.DedupScope, k dedupKey) (found [dedupMinutes]bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for i := range min(last, uint32(dedupMinutes)) {
		found[i] = f.maybeLocked(last-i, q, scope, k)
	}
	return found
}

func (f *dedupFilter) maybeLocked(minute uint32, q QID, scope settings.DedupScope, k dedupKey) bool {
	if minute < f.from {
		return true
	}
	b := f.minutes[minute]
	return b != nil && b[scope].MayContain(uint64(q), k)
}

// dedupIndex looks up and expires the stored deduplication entries of all queues.
type dedupIndex struct {
	store change.Index
	seq   *commit.Sequencer
	clock *clock.Clock
	life  *lifecycle.State

	filter dedupFilter
	timer  *time.Timer
	armed  atomic.Bool
}

// start initializes the Bloom filters. If storage holds deduplication entries, it schedules their expiry.
func (x *dedupIndex) start() error {
	// The Bloom filters start empty, but storage may hold IDs from earlier in this minute. The filters are therefore
	// reliable only from the next minute on.
	x.filter.from = uint32(x.clock.Now()/minuteMS) + 1
	x.filter.minutes = make(map[uint32]*[2]bloom.Filter)
	x.timer = time.AfterFunc(time.Hour, x.expire)
	x.timer.Stop()
	_, ok, err := x.store.DedupFrom()
	if err != nil {
		return err
	}
	if ok {
		x.armed.Store(true)
		x.timer.Reset(time.Minute)
	} else {
		x.filter.from = 0
	}
	return nil
}

// find returns the stored deduplication entry for k, or nil if it is missing or expired. It checks a Bloom filter
// first, so looking up a new key rarely reads storage.
func (x *dedupIndex) find(qid QID, scope settings.DedupScope, k dedupKey, now int64) (*record.Dedup, error) {
	last := uint32(now / minuteMS)
	for age, maybe := range x.filter.candidates(last, qid, scope, k) {
		if !maybe {
			continue
		}
		b, err := x.store.Dedup(last-uint32(age), qid, k)
		if err != nil {
			return nil, err
		}
		if b == nil {
			continue
		}
		d, err := record.DecodeDedup(b)
		if err != nil {
			return nil, err
		}
		if now-d.SentAt < dedupWindow.Milliseconds() {
			return &d, nil
		}
	}
	return nil, nil
}

// arm starts the timer that deletes expired deduplication entries, unless that timer is already running.
func (x *dedupIndex) arm() {
	if x.armed.CompareAndSwap(false, true) {
		x.timer.Reset(dedupWindow + time.Minute)
	}
}

// expire deletes the filters and stored entries of all minutes that are older than the deduplication window.
func (x *dedupIndex) expire() {
	if x.life.Stopped() {
		return
	}
	below := uint32(x.clock.Now()/minuteMS - dedupMinutes + 1)
	x.filter.mu.Lock()
	maps.DeleteFunc(x.filter.minutes, func(m uint32, _ *[2]bloom.Filter) bool { return m < below })
	live := len(x.filter.minutes) > 0
	x.filter.mu.Unlock()
	from, ok, err := x.store.DedupFrom()
	if err != nil {
		x.life.LogError("failed to expire deduplication IDs", err)
	}
	if ok && from < below {
		// The error can be ignored, because the write fails only if the engine is shutting down.
		_, _ = x.seq.Write(change.Edit{Kind: change.EditDropDedup, Minute: below})
	}
	x.armed.Store(live || ok)
	if live || ok {
		x.timer.Reset(time.Minute)
	}
}
