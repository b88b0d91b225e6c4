package core

import (
	"cmp"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// leaseStatus says where a message stands that has been received.
type leaseStatus uint8

const (
	leaseFree     leaseStatus = iota // an unused entry of the slab
	leaseInFlight                    // held by a consumer
	leaseHidden                      // handed back, ready after a delay
	leaseReturned                    // ready again, at its old place
	leaseDead                        // set aside for the dead-letter queue, not yet decided
	leaseDeleting                    // its deletion is decided but not yet durable
)

// lease is the memory's entry for a message that has been received and is not
// yet durably gone. The body is not kept: a redelivery reads it again.
type lease struct {
	seq      Seq
	place    Place
	lane     *lane  // nil for a delayed message
	owner    *Owner // session leases
	deadline int64  // milliseconds; 0: none
	batch    uint64 // of the newest edit to its state record

	firstReceived int64
	receivedAt    int64 // of the newest receive; 0: by an earlier process
	receives      uint32
	failures      uint32
	nonce         uint32
	size          int32 // counted bytes; -1: unknown, loaded from storage, as epoch is
	segment       QID   // that its body is shared in; 0: its record has it

	status   leaseStatus
	sets     uint8 // of the state record by this process; setsMany: one may be older than the process
	recorded bool  // there is a state record, or will be with this group
	// decided says that the settlement in hand has decided on it, and has not
	// written that yet.
	decided bool

	prev, next int32 // in its deadline bucket, or the free list
	bucket     *bucket
}

// setsMany makes a delete of the state record use DEL, not SINGLEDEL.
const setsMany = 2

// setRecordInfo notes what the record of its message says.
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
	if l.owner != nil {
		st.Flags = change.StateSession
	}
	return st
}

func (l *lease) state() MessageState { return l.stateAt(l.deadline) }

func (l *lease) ref(qid QID) Ref { return Ref{QID: qid, Place: l.place, Seq: l.seq} }

// held tells whether a consumer holds the message; the table may end a lease a
// little after its deadline.
func (l *lease) held(now int64) bool {
	return l.status == leaseInFlight && (l.deadline == 0 || now < l.deadline)
}

// leaseTable holds a queue's leases: a slab, an index by sequence, and buckets
// of deadlines. Adding, finding and removing are O(1); a bucket is leaseTickMS
// wide.
type leaseTable struct {
	slab    []lease
	free    int32 // head of the free list, -1: none
	bySeq   leaseIndex
	buckets map[int64]*bucket
	ticks   minHeap[int64] // may hold ticks of buckets that have become empty
	last    *bucket        // most recently used

	inFlight, hidden int // number of leases with each status
}

// leaseTickMS is the grain of deadlines: a lease ends at most this late.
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

// add returns a new entry for s. Pointers into the slab end with the next add.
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

// remove forgets entry i. An empty table gives its memory back.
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

// schedule sets the deadline of entry i and puts it into its bucket.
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

// unschedule takes entry i out of its bucket. An empty bucket stays until its
// tick comes or it is the first.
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

// due returns the time at which the first bucket ends, 0 if there is none.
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

// expire takes an entry out whose bucket has ended, -1 if there is none.
func (t *leaseTable) expire(now int64) int32 {
	if d := t.due(); d == 0 || d > now {
		return -1
	}
	i := t.buckets[t.ticks[0]].head
	t.unschedule(i)
	return i
}

// restore adds an entry for a stored delivery record. The caller sets its status.
func (t *leaseTable) restore(r Ref, l *lane, st MessageState) (int32, *lease) {
	i, le := t.add(r.Seq)
	le.place, le.lane, le.size, le.sets, le.recorded = r.Place, l, -1, setsMany, true
	le.firstReceived, le.receives, le.failures, le.nonce = st.FirstReceived, st.Receives, st.Failures, st.Nonce
	return i, le
}

// held returns the number of in-flight and hidden messages.
func (t *leaseTable) held() int64 { return int64(t.inFlight + t.hidden) }

// hold sets the status of le to leaseInFlight or leaseHidden and counts it.
func (t *leaseTable) hold(le *lease, status leaseStatus) {
	if le.status = status; status == leaseHidden {
		t.hidden++
	} else {
		t.inFlight++
	}
}

// unhold stops counting le as held and reports whether it was. The caller sets the new status.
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

// firstReturned returns the oldest returned lease of l, nil if there is none.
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

// pushReturned pushes a message onto a heap of which n entries count. Others have
// been taken by selectors, or settled: they go when they are most of it.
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

// releaseCursor lets the stored cursor of le's lane go on once le has a state record
// or is gone.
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

// candidateBytes is what a candidate counts towards ReceiveOptions.MaxBytes: 0
// for one that was received before the process began, whose size storage knows.
func (t *leaseTable) candidateBytes(c *candidate) int64 {
	if c.index >= 0 {
		return int64(max(t.slab[c.index].size, 0))
	}
	return message.CountedBytes(c.e.rec)
}
