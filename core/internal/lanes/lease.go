package lanes

import (
	"cmp"
	"iter"
	"maps"
	"slices"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
)

// leaseStatus is the state of a message that has been received.
type leaseStatus uint8

const (
	LeaseFree     leaseStatus = iota // the entry in LeaseTable.Slab is unused
	leaseTaken                       // chosen by an operation that has yet to set the status
	LeaseInFlight                    // held by a consumer
	LeaseHidden                      // released by its consumer, but invisible until a delay ends
	LeaseReturned                    // ready for redelivery
	LeaseDead                        // reserved for a move to the dead-letter queue
	LeaseDeleting                    // deleted, but not yet durably
)

// Lease tracks a message from its first receive until its deletion is durable. It does not hold the body.
type Lease struct {
	Seq      change.Seq
	Place    change.Place
	Lane     *Lane          // nil if the message is in the delayed lane
	Session  *SessionLeases // nil if the lease has a visibility timeout
	Deadline int64          // Unix milliseconds; 0 if none
	Batch    uint64         // batch that last changed the delivery record

	FirstReceived int64
	ReceivedAt    int64 // time of the latest receive; 0 if the lease was restored from storage
	// Receiver made the latest receive. It is nil if the lease was restored from storage.
	Receiver *inspect.Client
	Receives uint32
	Failures uint32
	Nonce    uint32
	// Size is the message's size. It is -1 until the message has been read from storage; see Described.
	Size    int32
	Segment change.QID // segment of the shared body; 0 if the body is inline
	Times   Times

	// group and rank are the message's tag. They are valid only if tagged is set, because a delivery record lacks them.
	group  uint64
	rank   uint8
	tagged bool

	SharedBytes int32 // length of the shared body; valid if Segment is set

	// DeadLetter says why the message was dead-lettered into this queue, if it was.
	DeadLetter message.DeadLetterReason

	Status leaseStatus
	// Sets counts how often the delivery record has been written. It is SetsMany if the record was written more than
	// once, or if the count is unknown.
	Sets uint8
	// ZeroTimeouts counts the latest receives in a row that had a visibility timeout of 0. It is not stored.
	ZeroTimeouts uint8
	releases     uint8 // see change.StateFlags.Releases
	Recorded     bool  // a delivery record is stored or being committed
	restored     bool  // see LeaseTable.Restored
	// Decided is true while a settlement of this lease has been validated but not yet added to the commit batch. It
	// lets Settle detect that one call settles the same message twice.
	Decided bool

	// prev and next are the slab indexes of this entry's neighbors in a linked list. A lease with a deadline is in the
	// list of its deadline bucket. An unused entry is in the free list.
	prev, next int32
	Bucket     *bucket
}

// SessionLeases lists the leases that one session holds in a queue, and charges them to the session's memory account.
// It is guarded by the queue's lock.
type SessionLeases struct {
	account *budget.Account
	seqs    map[change.Seq]struct{}
	gate    budget.LeaseGate
}

// NewSessionLeases returns an empty list. The account may be nil.
func NewSessionLeases(account *budget.Account) *SessionLeases {
	return &SessionLeases{account: account, seqs: make(map[change.Seq]struct{})}
}

// JoinSession gives le to session s.
func (t *LeaseTable) JoinSession(le *Lease, s *SessionLeases) {
	t.InSessions++
	le.Session = s
	s.seqs[le.Seq] = struct{}{}
	s.account.Charge(budget.Leased, leaseBytes)
}

// Len returns the number of leases. The list may be nil.
func (s *SessionLeases) Len() int {
	if s == nil {
		return 0
	}
	return len(s.seqs)
}

// Admit reports whether the session's account has memory for another lease. The list may be nil.
func (s *SessionLeases) Admit() bool { return s == nil || s.gate.Admit(s.account, len(s.seqs)) }

// Sorted returns the sequence numbers of the leased messages in ascending order.
func (s *SessionLeases) Sorted() []change.Seq { return slices.Sorted(maps.Keys(s.seqs)) }

// Forget drops all leases at once, after the queue has been purged or closed.
func (s *SessionLeases) Forget() {
	s.account.Charge(budget.Leased, -len(s.seqs)*leaseBytes)
	s.gate.Settled(0)
	clear(s.seqs)
}

// SetsMany is the value of Lease.Sets for a delivery record that may have been written more than once. Such a record
// needs a regular delete, because Pebble's cheaper SingleDelete is safe only for a key written exactly once.
const SetsMany = 2

func (l *Lease) setTag(t tag) {
	l.group = t.group
	l.rank = t.rank
	l.tagged = true
}

// Described reports whether Size, Segment, Times and DeadLetter are valid. A delivery record lacks them, so a restored
// lease gets them only from Pager.Read.
func (l *Lease) Described() bool { return l.Size >= 0 }

// describe copies the properties of the message e into its lease.
func (t *LeaseTable) describe(le *Lease, e *entry) {
	if le.Status == LeaseDead {
		t.countDead(le, -1)
		defer t.countDead(le, 1)
	}
	le.setTag(tagOf(e.Record))
	le.Size = int32(e.size())
	le.Segment = 0
	le.Times = TimesOf(e.Record, le.Place)
	le.DeadLetter = message.RecordDeadLetterReason(e.Record)
	if ref := message.RecordRef(e.Record); ref != nil {
		le.Segment = ref.Segment()
		le.SharedBytes = int32(ref.Length())
	}
}

// StateAt returns the lease's delivery record, for a message that is ready again at the given time.
func (l *Lease) StateAt(visibleAt int64) change.MessageState {
	st := change.MessageState{
		VisibleAt: visibleAt, FirstReceived: l.FirstReceived,
		Receives: l.Receives, Failures: l.Failures, Nonce: l.Nonce,
	}
	if l.Session != nil {
		st.Flags = change.StateSession
	}
	st.Flags = st.Flags.WithReleases(l.releases)
	return st
}

// UndoReceive restores the counters that the latest receive changed. Call it before removing the lease from its
// session.
func (l *Lease) UndoReceive() {
	if l.Session == nil && l.Failures > 0 {
		l.Failures-- // a receive with a visibility timeout counts its failure in advance
	}
	if l.Receives > 0 {
		l.Receives--
	}
	if l.Receives == 0 {
		l.FirstReceived = 0
	}
}

// leaveSession takes l away from its session, if it has one.
func (t *LeaseTable) leaveSession(l *Lease) {
	if s := l.Session; s != nil {
		t.InSessions--
		delete(s.seqs, l.Seq)
		s.account.Charge(budget.Leased, -leaseBytes)
		s.gate.Settled(len(s.seqs))
		l.Session = nil
	}
}

// State returns the delivery record of a lease that ends at its deadline.
func (l *Lease) State() change.MessageState { return l.StateAt(l.Deadline) }

// Ref returns the location of the leased message, given the queue's current QID.
func (l *Lease) Ref(qid change.QID) change.Ref {
	return change.Ref{QID: qid, Place: l.Place, Seq: l.Seq}
}

// Held reports whether a consumer still holds the lease at the given time. The status alone is not enough, because it
// may still be LeaseInFlight for up to one timer tick after the deadline.
func (l *Lease) Held(now int64) bool {
	return l.Status == LeaseInFlight && (l.Deadline == 0 || now < l.Deadline)
}

// LeaseTable stores a queue's leases in a single slice (the slab) and reuses its free slots. It can look leases up by
// sequence number or by deadline. Adding, finding and removing a lease take constant time.
type LeaseTable struct {
	Slab    []Lease
	free    int32 // head of the free list; -1 if empty
	BySeq   leaseIndex
	Buckets map[int64]*bucket
	ticks   minHeap[int64] // keys of the Buckets map, earliest deadline first; some of those buckets may be empty
	last    *bucket        // caches the most recently used deadline bucket

	InFlight, Hidden, Dead int   // number of leases with each status
	DeadBytes              int64 // total size of the described messages with the status LeaseDead
	DeadUndescribed        int   // number of the other messages with that status
	InSessions             int   // number of leases that sessions hold
	// Restored is the part of InFlight that was read from storage and has not changed since. A delivery record does not
	// tell whether a consumer holds the message or has released it with a delay.
	Restored int
}

// LeaseTickMS is the resolution of lease deadlines. Leases whose deadlines fall in the same tick share a bucket, and
// all expire at the end of that tick.
const LeaseTickMS = 16

type bucket struct {
	tick int64
	head int32
	Len  int
}

// NewLeaseTable returns an empty table.
func NewLeaseTable() LeaseTable {
	return LeaseTable{free: -1}
}

// Len returns the number of leases, whatever their status.
func (t *LeaseTable) Len() int { return t.BySeq.n }

// Find returns the index of the lease on message s and a pointer to it, or -1 and nil.
func (t *LeaseTable) Find(s change.Seq) (int32, *Lease) {
	if i := t.BySeq.get(s); i >= 0 {
		return i, &t.Slab[i]
	}
	return -1, nil
}

// Add creates a lease for message s and returns its index and a pointer to it. It may reallocate t.Slab, which
// invalidates all earlier pointers to leases.
func (t *LeaseTable) Add(s change.Seq) (int32, *Lease) {
	i := t.free
	if i >= 0 {
		t.free = t.Slab[i].next
	} else {
		i = int32(len(t.Slab))
		t.Slab = append(t.Slab, Lease{})
	}
	t.Slab[i] = Lease{Seq: s, prev: -1, next: -1}
	t.BySeq.put(s, i)
	return i, &t.Slab[i]
}

// Remove deletes lease i and makes its slot available for reuse. If that was the last lease and the slab has grown
// large, Remove also frees the slab.
func (t *LeaseTable) Remove(i int32) {
	t.Unschedule(i)
	l := &t.Slab[i]
	t.BySeq.remove(l.Seq)
	if l.Lane != nil {
		l.Lane.users--
	}
	*l = Lease{next: t.free, prev: -1}
	t.free = i
	const slabKept = 4096
	if t.Len() == 0 && cap(t.Slab) > slabKept {
		*t = NewLeaseTable()
	}
}

// Schedule sets the deadline of lease i and moves the lease to the bucket for that deadline.
func (t *LeaseTable) Schedule(i int32, deadline int64) {
	t.Unschedule(i)
	t.Slab[i].Deadline = deadline
	tick := deadline / LeaseTickMS
	b := t.last
	if b == nil || b.tick != tick || b.Len == 0 {
		b = t.Buckets[tick]
		if b == nil {
			b = &bucket{tick: tick, head: -1}
			if t.Buckets == nil {
				t.Buckets = make(map[int64]*bucket)
			}
			t.Buckets[tick] = b
			t.ticks.push(tick, cmp.Less)
		}
		t.last = b
	}
	l := &t.Slab[i]
	l.Bucket = b
	l.prev = -1
	l.next = b.head
	if b.head >= 0 {
		t.Slab[b.head].prev = i
	}
	b.head = i
	b.Len++
}

// Unschedule removes lease i from its deadline bucket. Empty buckets are deleted later, by LeaseTable.Due.
func (t *LeaseTable) Unschedule(i int32) {
	l := &t.Slab[i]
	b := l.Bucket
	if b == nil {
		return
	}
	if l.prev >= 0 {
		t.Slab[l.prev].next = l.next
	} else {
		b.head = l.next
	}
	if l.next >= 0 {
		t.Slab[l.next].prev = l.prev
	}
	b.Len--
	l.Bucket = nil
	l.prev = -1
	l.next = -1
	l.Deadline = 0
}

// Due returns the time at which the next bucket of leases expires, or 0 if no lease has a deadline.
func (t *LeaseTable) Due() int64 {
	for len(t.ticks) > 0 {
		if b := t.Buckets[t.ticks[0]]; b.Len > 0 {
			return (b.tick + 1) * LeaseTickMS
		}
		t.dropFirst()
	}
	return 0
}

func (t *LeaseTable) dropFirst() {
	tick := t.ticks.pop(cmp.Less)
	if t.last == t.Buckets[tick] {
		t.last = nil
	}
	delete(t.Buckets, tick)
}

// Expire finds a lease whose deadline has passed and removes it from its deadline bucket. It returns the lease's index,
// or -1 if no lease has expired.
func (t *LeaseTable) Expire(now int64) int32 {
	if d := t.Due(); d == 0 || d > now {
		return -1
	}
	i := t.Buckets[t.ticks[0]].head
	t.Unschedule(i)
	return i
}

// restore rebuilds a lease from the stored delivery record st, and returns the lease's index and a pointer to it. The
// caller must set the lease's status.
func (t *LeaseTable) restore(r change.Ref, l *Lane, st change.MessageState) (int32, *Lease) {
	i, le := t.Add(r.Seq)
	le.join(r.Place, l)
	le.Size = -1
	le.Sets = SetsMany
	le.Recorded = true
	le.FirstReceived = st.FirstReceived
	le.Receives = st.Receives
	le.Failures = st.Failures
	le.releases = st.Flags.Releases()
	le.Nonce = st.Nonce
	return i, le
}

// join records the place and the lane of a new lease. A nil lane means the delayed lane.
func (l *Lease) join(p change.Place, lane *Lane) {
	l.Place = p
	l.Lane = lane
	if lane != nil {
		lane.users++
		lane.awaitsFirstTake = false
		lane.uncached.forget(l.Seq)
	}
}

// Held returns the number of messages that are in flight, waiting out a redelivery delay, or being dead-lettered.
func (t *LeaseTable) Held() int64 { return int64(t.InFlight + t.Hidden + t.Dead) }

// Hold sets a lease's status to LeaseInFlight or LeaseHidden and increments the matching counter.
func (t *LeaseTable) Hold(le *Lease, status leaseStatus) {
	le.Status = status
	if status == LeaseHidden {
		t.Hidden++
	} else {
		t.InFlight++
	}
}

// holdRestored puts lease i, which was read from storage, in flight until the given time.
func (t *LeaseTable) holdRestored(i int32, until int64) {
	t.Hold(&t.Slab[i], LeaseInFlight)
	t.Slab[i].restored = true
	t.Restored++
	t.Schedule(i, until)
}

// Has reports whether message s has a lease in memory.
func (t *LeaseTable) Has(s change.Seq) bool { return t.BySeq.get(s) >= 0 }

// firstReturned returns the lease of the lane's oldest requeued message, or nil if the lane has no such message. It
// also returns nil if an older lease may have been dropped from memory (spilled). The caller must then restore the
// spilled leases from storage first.
func (t *LeaseTable) firstReturned(l *Lane) *Lease {
	for len(l.Returned) > 0 {
		if _, le := t.Find(l.Returned[0]); le != nil && le.Status == LeaseReturned && le.Lane == l {
			if l.Spill != 0 && l.Spill < le.Seq {
				return nil
			}
			return le
		}
		l.Returned.pop(cmp.Less)
	}
	return nil
}

// pushReturned adds message s to h, a heap of messages that are ready for redelivery.
//
// When a message is leased again or deleted, its entry stays in the heap and becomes stale. Once most entries are
// stale, pushReturned removes the stale ones. The n argument is the number of entries that are still valid.
func (t *LeaseTable) pushReturned(h *minHeap[change.Seq], s change.Seq, n int) {
	h.push(s, cmp.Less)
	const maxStale = 256
	if len(*h) < maxStale+2*n {
		return
	}
	slices.Sort(*h)
	*h = slices.DeleteFunc(slices.Compact(*h), func(s change.Seq) bool {
		_, le := t.Find(s)
		return le == nil || le.Status != LeaseReturned
	})
}

// releaseCursor lets a lane's stored cursor move past a leased message. Call it when the message gets a delivery record
// or is deleted.
//
// Calling it earlier could lose the message. After a restart, a message without a delivery record is found only by
// reading the lane from the stored cursor (see Lane.StoredCursor).
func (t *LeaseTable) releaseCursor(le *Lease) {
	l := le.Lane
	if l == nil {
		return
	}
	n := 0
	for _, s := range l.Unrecorded {
		if _, le := t.Find(s); le != nil && !le.Recorded && le.Status != LeaseDeleting {
			break
		}
		n++
	}
	l.Unrecorded = l.Unrecorded[n:]
	if len(l.Unrecorded) == 0 {
		l.Unrecorded = nil
	}
}

func (t *LeaseTable) seqOf(c *Candidate) change.Seq {
	if c.Index >= 0 {
		return t.Slab[c.Index].Seq
	}
	return c.Entry.Seq
}

// CandidateBytes returns the size of message c, or 0 if the message has not been read from storage yet.
func (t *LeaseTable) CandidateBytes(c *Candidate) int64 {
	if c.Index >= 0 {
		return int64(max(t.Slab[c.Index].Size, 0))
	}
	return c.Entry.size()
}

// leaseRun is the number of consecutive sequence numbers per leaseIndex block.
const leaseRun = 8

// leaseIndex finds a message's slot in LeaseTable.Slab by its sequence number.
//
// It stores its entries in small arrays, called blocks, that each cover a range of sequence numbers. Consecutive
// messages are usually received and deleted together, so their lookups cost one CPU cache miss per block instead of one
// per message.
type leaseIndex struct {
	// runs finds the block for a sequence number. The key is seq/leaseRun, and the value is an index into x.all.
	runs map[change.Seq]int32
	// all holds the blocks. Each entry is a lease's index in LeaseTable.Slab plus one, so that 0 can mean "no lease".
	all  [][leaseRun]int32
	free []int32 // indexes of unused blocks
	n    int

	// last and lastI cache the key and the value of the most recent lookup in x.runs.
	last  change.Seq
	lastI int32
}

// run returns the block that covers sequence number s, or nil.
func (x *leaseIndex) run(s change.Seq) *[leaseRun]int32 {
	if x.n == 0 {
		return nil
	}
	if x.last != s/leaseRun || x.lastI < 0 {
		i, ok := x.runs[s/leaseRun]
		if !ok {
			return nil
		}
		x.last = s / leaseRun
		x.lastI = i
	}
	return &x.all[x.lastI]
}

// get finds the lease on message s and returns the lease's index in LeaseTable.Slab, or -1 if s is not leased.
func (x *leaseIndex) get(s change.Seq) int32 {
	if r := x.run(s); r != nil {
		return r[s%leaseRun] - 1
	}
	return -1
}

// put records that the lease of message s is in slot i. The message must not be in the index yet.
func (x *leaseIndex) put(s change.Seq, i int32) {
	r := x.run(s)
	if r == nil {
		at := int32(len(x.all))
		if k := len(x.free); k > 0 {
			at = x.free[k-1]
			x.free = x.free[:k-1]
		} else {
			x.all = append(x.all, [leaseRun]int32{})
		}
		if x.runs == nil {
			x.runs = make(map[change.Seq]int32)
		}
		x.runs[s/leaseRun] = at
		x.last = s / leaseRun
		x.lastI = at
		r = &x.all[at]
	}
	r[s%leaseRun] = i + 1
	x.n++
}

// remove deletes s, which must be present.
func (x *leaseIndex) remove(s change.Seq) {
	r := x.run(s)
	r[s%leaseRun] = 0
	x.n--
	if *r == [leaseRun]int32{} {
		x.free = append(x.free, x.lastI)
		delete(x.runs, x.last)
		x.lastI = -1
	}
}

// Each yields the sequence number of every leased message and its index in LeaseTable.Slab, in no particular order.
func (x *leaseIndex) Each() iter.Seq2[change.Seq, int32] {
	return func(yield func(change.Seq, int32) bool) {
		for run, at := range x.runs {
			for k, i := range x.all[at] {
				if i != 0 && !yield(run*leaseRun+change.Seq(k), i-1) {
					return
				}
			}
		}
	}
}
