package core

import (
	"cmp"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// leaseStatus is the state of a message that has been received.
type leaseStatus uint8

const (
	leaseFree     leaseStatus = iota // the entry in leaseTable.slab is unused
	leaseInFlight                    // held by a consumer
	leaseHidden                      // released by its consumer, but invisible until a delay ends
	leaseReturned                    // ready for redelivery
	leaseDead                        // reserved for a move to the dead-letter queue
	leaseDeleting                    // deleted, but not yet durably
)

// lease tracks a message from its first receive until its deletion is durable. It does not hold the body.
type lease struct {
	seq      Seq
	place    Place
	lane     *lane          // nil if the message is in the delayed lane
	session  *sessionLeases // nil if the lease has a visibility timeout
	deadline int64          // Unix milliseconds; 0 if none
	batch    uint64         // batch that last changed the delivery record

	firstReceived int64
	receivedAt    int64 // time of the latest receive; 0 if the lease was restored from storage
	receives      uint32
	failures      uint32
	nonce         uint32
	// size is the message's size. It is -1 until the size and segment fields have been read from storage.
	size    int32
	segment QID // segment of the shared body; 0 if the body is inline

	status leaseStatus
	// sets counts how often the delivery record has been written. It is setsMany if the record was written more than
	// once, or if the count is unknown.
	sets     uint8
	recorded bool // a delivery record is stored or being committed
	// decided is true while a settlement of this lease has been validated but not yet added to the commit batch. It
	// reveals a second settlement of the same message in one call.
	decided bool

	// prev and next are the slab indexes of this entry's neighbors in a linked list. A lease with a deadline is in the
	// list of its deadline bucket. An unused entry is in the free list.
	prev, next int32
	bucket     *bucket
}

// sessionLeases lists the leases that one session holds in a queue, and charges them to the session's memory account. It
// is guarded by the queue's lock.
type sessionLeases struct {
	account *budget.Account
	seqs    map[Seq]struct{}
}

// newSessionLeases returns an empty list. The account may be nil.
func newSessionLeases(account *budget.Account) *sessionLeases {
	return &sessionLeases{account: account, seqs: make(map[Seq]struct{})}
}

// add gives le to the session.
func (s *sessionLeases) add(le *lease) {
	le.session, s.seqs[le.seq] = s, struct{}{}
	s.account.Add(leaseBytes)
}

// sorted returns the sequence numbers of the leased messages in ascending order.
func (s *sessionLeases) sorted() []Seq { return slices.Sorted(maps.Keys(s.seqs)) }

// forget drops all leases at once, after the queue has been deleted.
func (s *sessionLeases) forget() {
	s.account.Add(-len(s.seqs) * leaseBytes)
	clear(s.seqs)
}

// leaveSession takes the lease away from its session, if it has one.
func (l *lease) leaveSession() {
	if s := l.session; s != nil {
		delete(s.seqs, l.seq)
		s.account.Add(-leaseBytes)
		l.session = nil
	}
}

// setsMany is the value of lease.sets for a delivery record that may have been written more than once. Such a record
// needs a regular delete, because Pebble's cheaper SingleDelete is safe only for a key written exactly once.
const setsMany = 2

// setRecordInfo copies the message's size and body segment ID from the encoded message rec into the lease.
func (l *lease) setRecordInfo(rec []byte) {
	l.size, l.segment = int32(message.CountedBytes(rec)), 0
	if ref := message.RecordRef(rec); ref != nil {
		l.segment = ref.Segment()
	}
}

func (l *lease) stateAt(visibleAt int64) MessageState {
	st := MessageState{
		VisibleAt: visibleAt, FirstReceived: l.firstReceived,
		Receives: l.receives, Failures: l.failures, Nonce: l.nonce,
	}
	if l.session != nil {
		st.Flags = change.StateSession
	}
	return st
}

// undoReceive restores the counters that the latest receive changed. Call it before removing the lease from its session.
func (l *lease) undoReceive() {
	if l.session == nil && l.failures > 0 {
		l.failures-- // a receive with a visibility timeout counts its failure in advance
	}
	if l.receives > 0 {
		l.receives--
	}
	if l.receives == 0 {
		l.firstReceived = 0
	}
}

func (l *lease) state() MessageState { return l.stateAt(l.deadline) }

func (l *lease) ref(qid QID) Ref { return Ref{QID: qid, Place: l.place, Seq: l.seq} }

// held reports whether a consumer still holds the lease at the given time. The status alone is not enough, because it
// may still be leaseInFlight for up to one timer tick after the deadline.
func (l *lease) held(now int64) bool {
	return l.status == leaseInFlight && (l.deadline == 0 || now < l.deadline)
}

// leaseTable stores a queue's leases in a single slice (the slab) and reuses its free slots. It can look leases up by
// sequence number or by deadline. Adding, finding and removing a lease take constant time.
type leaseTable struct {
	slab    []lease
	free    int32 // head of the free list; -1 if empty
	bySeq   leaseIndex
	buckets map[int64]*bucket
	ticks   minHeap[int64] // keys of the buckets map, earliest deadline first; some of those buckets may be empty
	last    *bucket        // caches the most recently used deadline bucket

	inFlight, hidden int // number of leases with each status
}

// leaseTickMS is the resolution of lease deadlines. Leases whose deadlines fall in the same tick share a bucket, and
// all expire at the end of that tick.
const leaseTickMS = 16

type bucket struct {
	tick int64
	head int32
	n    int
}

func newLeaseTable() leaseTable {
	return leaseTable{free: -1}
}

func (t *leaseTable) len() int { return t.bySeq.n }

func (t *leaseTable) find(s Seq) (int32, *lease) {
	if i := t.bySeq.get(s); i >= 0 {
		return i, &t.slab[i]
	}
	return -1, nil
}

// add creates a lease for message s and returns its index and a pointer to it. It may reallocate t.slab, which
// invalidates all earlier pointers to leases.
func (t *leaseTable) add(s Seq) (int32, *lease) {
	i := t.free
	if i >= 0 {
		t.free = t.slab[i].next
	} else {
		i = int32(len(t.slab))
		t.slab = append(t.slab, lease{})
	}
	t.slab[i] = lease{seq: s, prev: -1, next: -1}
	t.bySeq.put(s, i)
	return i, &t.slab[i]
}

// remove deletes lease i and makes its slot available for reuse. If that was the last lease and the slab has grown
// large, remove also frees the slab.
func (t *leaseTable) remove(i int32) {
	t.unschedule(i)
	l := &t.slab[i]
	t.bySeq.remove(l.seq)
	*l = lease{next: t.free, prev: -1}
	t.free = i
	const slabKept = 4096
	if t.len() == 0 && cap(t.slab) > slabKept {
		*t = newLeaseTable()
	}
}

// schedule sets the deadline of lease i and moves the lease to the bucket for that deadline.
func (t *leaseTable) schedule(i int32, deadline int64) {
	t.unschedule(i)
	t.slab[i].deadline = deadline
	tick := deadline / leaseTickMS
	b := t.last
	if b == nil || b.tick != tick || b.n == 0 {
		b = t.buckets[tick]
		if b == nil {
			b = &bucket{tick: tick, head: -1}
			if t.buckets == nil {
				t.buckets = make(map[int64]*bucket)
			}
			t.buckets[tick] = b
			t.ticks.push(tick, cmp.Less)
		}
		t.last = b
	}
	l := &t.slab[i]
	l.bucket, l.prev, l.next = b, -1, b.head
	if b.head >= 0 {
		t.slab[b.head].prev = i
	}
	b.head = i
	b.n++
}

// unschedule removes lease i from its deadline bucket. Empty buckets are deleted later, by leaseTable.due.
func (t *leaseTable) unschedule(i int32) {
	l := &t.slab[i]
	b := l.bucket
	if b == nil {
		return
	}
	if l.prev >= 0 {
		t.slab[l.prev].next = l.next
	} else {
		b.head = l.next
	}
	if l.next >= 0 {
		t.slab[l.next].prev = l.prev
	}
	b.n--
	l.bucket, l.prev, l.next, l.deadline = nil, -1, -1, 0
}

// due returns the time at which the next bucket of leases expires, or 0 if no lease has a deadline.
func (t *leaseTable) due() int64 {
	for len(t.ticks) > 0 {
		if b := t.buckets[t.ticks[0]]; b.n > 0 {
			return (b.tick + 1) * leaseTickMS
		}
		t.dropFirst()
	}
	return 0
}

func (t *leaseTable) dropFirst() {
	tick := t.ticks.pop(cmp.Less)
	if t.last == t.buckets[tick] {
		t.last = nil
	}
	delete(t.buckets, tick)
}

// expire finds a lease whose deadline has passed and removes it from its deadline bucket. It returns the lease's index,
// or -1 if no lease has expired.
func (t *leaseTable) expire(now int64) int32 {
	if d := t.due(); d == 0 || d > now {
		return -1
	}
	i := t.buckets[t.ticks[0]].head
	t.unschedule(i)
	return i
}

// restore rebuilds a lease from the stored delivery record st, and returns the lease's index and a pointer to it. The
// caller must set the lease's status.
func (t *leaseTable) restore(r Ref, l *lane, st MessageState) (int32, *lease) {
	i, le := t.add(r.Seq)
	le.place, le.lane, le.size, le.sets, le.recorded = r.Place, l, -1, setsMany, true
	le.firstReceived, le.receives, le.failures, le.nonce = st.FirstReceived, st.Receives, st.Failures, st.Nonce
	return i, le
}

// held returns the number of messages that are in flight or waiting out a redelivery delay.
func (t *leaseTable) held() int64 { return int64(t.inFlight + t.hidden) }

// hold sets a lease's status to leaseInFlight or leaseHidden and increments the matching counter.
func (t *leaseTable) hold(le *lease, status leaseStatus) {
	if le.status = status; status == leaseHidden {
		t.hidden++
	} else {
		t.inFlight++
	}
}

// unhold decrements the count of in-flight or hidden leases, whichever includes le. The caller must then update
// le.status.
//
// If le is neither in flight nor hidden, unhold does nothing and returns false.
func (t *leaseTable) unhold(le *lease) bool {
	switch le.status {
	case leaseInFlight:
		t.inFlight--
	case leaseHidden:
		t.hidden--
	default:
		return false
	}
	return true
}

func (t *leaseTable) has(s Seq) bool { return t.bySeq.get(s) >= 0 }

// firstReturned returns the lease of the lane's oldest requeued message, or nil if the lane has no such message. It
// also returns nil if an older lease may have been dropped from memory (spilled). The caller must then restore the
// spilled leases from storage first.
func (t *leaseTable) firstReturned(l *lane) *lease {
	for len(l.returned) > 0 {
		if _, le := t.find(l.returned[0]); le != nil && le.status == leaseReturned && le.lane == l {
			if l.spill != 0 && l.spill < le.seq {
				return nil
			}
			return le
		}
		l.returned.pop(cmp.Less)
	}
	return nil
}

// pushReturned adds message s to h, a heap of messages that are ready for redelivery.
//
// When a message is leased again or deleted, its entry stays in the heap and becomes stale. Once most entries are
// stale, pushReturned removes the stale ones. The n argument is the number of entries that are still valid.
func (t *leaseTable) pushReturned(h *minHeap[Seq], s Seq, n int) {
	h.push(s, cmp.Less)
	const maxStale = 256
	if len(*h) < maxStale+2*n {
		return
	}
	slices.Sort(*h)
	*h = slices.DeleteFunc(slices.Compact(*h), func(s Seq) bool {
		_, le := t.find(s)
		return le == nil || le.status != leaseReturned
	})
}

// releaseCursor lets a lane's stored cursor move past a leased message. Call it when the message gets a delivery record
// or is deleted.
//
// Calling it earlier could lose the message. After a restart, a message without a delivery record is found only by
// reading the lane from the stored cursor (see lane.storedCursor).
func (t *leaseTable) releaseCursor(le *lease) {
	l := le.lane
	if l == nil {
		return
	}
	n := 0
	for _, s := range l.unrecorded {
		if _, le := t.find(s); le != nil && !le.recorded && le.status != leaseDeleting {
			break
		}
		n++
	}
	l.unrecorded = l.unrecorded[n:]
	if len(l.unrecorded) == 0 {
		l.unrecorded = nil
	}
}

func (t *leaseTable) seqOf(c *candidate) Seq {
	if c.index >= 0 {
		return t.slab[c.index].seq
	}
	return c.e.seq
}

// candidateBytes returns the size of message c, or 0 if the message has not been read from storage yet.
func (t *leaseTable) candidateBytes(c *candidate) int64 {
	if c.index >= 0 {
		return int64(max(t.slab[c.index].size, 0))
	}
	return message.CountedBytes(c.e.rec)
}
