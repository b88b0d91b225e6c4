package core

import (
	"slices"
	"sync"
)

// markDeferMS is how long a lease lives in memory alone. Most messages are settled
// before: then no state record is ever written.
const markDeferMS = 100

// watermarkStep is how far ahead of a delivery the watermark is raised.
const watermarkStep = 4096

// Owner owns session leases: a STOMP connection or an MQTT session. They have no
// deadline; they end when they are settled or the owner is released.
type Owner struct {
	mu       sync.Mutex
	leases   map[*queue]map[Seq]struct{}
	queues   []*queue // memory queues
	released bool
}

// deferredMark is a lease whose state record is still to be written.
type deferredMark struct {
	seq   Seq
	nonce uint32 // of the lease
	at    int64  // when it was leased, milliseconds
}

// NewOwner returns an owner for one session.
func (c *Client) NewOwner() *Owner { return &Owner{leases: make(map[*queue]map[Seq]struct{})} }

// lock keeps the owner from being released while it is given leases. It fails
// when it has been.
func (o *Owner) lock() bool {
	o.mu.Lock()
	if o.released {
		o.mu.Unlock()
		return false
	}
	return true
}

// add notes a lease. The owner is locked.
func (o *Owner) add(q *queue, s Seq) {
	m := o.leases[q]
	if m == nil {
		m = make(map[Seq]struct{})
		o.leases[q] = m
	}
	m[s] = struct{}{}
}

func (o *Owner) drop(q *queue, s Seq) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.leases[q], s)
}

// forget drops a memory queue that is gone before its owner.
func (o *Owner) forget(q *queue) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queues = slices.DeleteFunc(o.queues, func(have *queue) bool { return have == q })
	delete(o.leases, q)
}

// ReleaseOwner ends a session: its leases are ready again at their old places,
// and its memory queues are gone. failed tells which of the messages that it held count
// as failed, since it was lost with them; nil: none does.
func (c *Client) ReleaseOwner(o *Owner, failed func(Seq) bool) error {
	o.mu.Lock()
	leases, queues := o.leases, o.queues
	o.leases, o.queues, o.released = nil, nil, true
	o.mu.Unlock()
	for _, q := range queues {
		q.forgetMemory()
	}
	for q, held := range leases {
		if len(held) == 0 {
			continue // settled all; q may have left memory since
		}
		seqs := make([]Seq, 0, len(held))
		for s := range held {
			seqs = append(seqs, s)
		}
		slices.Sort(seqs)
		if err := q.release(o, seqs, failed); err != nil {
			return err
		}
	}
	return nil
}

func (q *queue) release(o *Owner, seqs []Seq, failed func(Seq) bool) error {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.gone || q.out {
		return nil
	}
	return q.handBack(seqs, func(le *lease) bool {
		if le.owner != o {
			return false
		}
		if failed != nil && failed(le.seq) {
			le.failures++
		}
		return true
	})
}

// handBack makes messages ready again at their old places: those whose leases mine takes.
func (q *queue) handBack(seqs []Seq, mine func(*lease) bool) error {
	g, err := q.engine.seq.begin()
	if err != nil {
		return err
	}
	now := q.engine.clock.Now()
	g.slotOf(q)
	n := 0
	for _, s := range seqs {
		i, le := q.leases.find(s)
		if le == nil || !mine(le) {
			continue
		}
		q.putState(g, le, le.stateAt(now)) // which says that a session had it
		q.detach(i)
		q.returnLease(i)
		if le.lane != nil {
			g.touchLane(q, le.lane)
		}
		n++
	}
	q.snapshot(g, &g.slots[q.slotIndex])
	q.engine.seq.end()
	q.wake(n)
	return nil
}

// leaseToSession makes a lease that an owner holds. Its state record is left
// for later, but for messages of the delayed space, whose cursor cannot wait.
func (q *queue) leaseToSession(i int32, o *Owner, now int64, p *pick) {
	le := &q.leases.slab[i]
	le.owner = o
	o.add(q, le.seq)
	p.state = le.stateAt(0)
	if q.memory != nil {
		return
	}
	if le.lane == nil {
		p.setState = true
		return
	}
	q.deferMark(le, now)
}

// deferMark leaves the state record of a lease for later. Until it is written the
// stored cursor does not pass the message.
func (q *queue) deferMark(le *lease, now int64) {
	q.deferred = append(q.deferred, deferredMark{seq: le.seq, nonce: le.nonce, at: now})
	if le.marked {
		return
	}
	// Those that a selector takes do not come in order, and one that was given back
	// unmarked is there already.
	if i, ok := slices.BinarySearch(le.lane.unmarked, le.seq); !ok {
		le.lane.unmarked = slices.Insert(le.lane.unmarked, i, le.seq)
	}
}

// raiseWatermark keeps the stored watermark above what is given away unmarked, so
// that an unclean open knows which messages may have been delivered. It tells
// whether a delivery to a session has to wait for group g: the watermark is raised
// by it, or was by another that is not durable yet.
func (q *queue) raiseWatermark(g *group, picks []pick, o *Owner) bool {
	if q.memory != nil {
		return false
	}
	for i := range picks {
		p := &picks[i]
		if p.ref.Seq >= q.state.Watermark && (o != nil || p.deferred) {
			q.state.Watermark, q.watermarkGroup = p.ref.Seq+watermarkStep, g.n
		}
	}
	return o != nil && q.watermarkGroup > q.engine.seq.durableGroup()
}

// markDeferred writes the state records of leases that have lived long enough.
func (q *queue) markDeferred(now int64) {
	n := 0
	var late []*lease
	for _, m := range q.deferred {
		if m.at+markDeferMS > now {
			break
		}
		n++
		_, le := q.leases.find(m.seq)
		if le != nil && le.nonce == m.nonce && le.status != leaseDeleting && (le.owner != nil || !le.marked) {
			late = append(late, le)
		}
	}
	if len(late) > 0 {
		g, err := q.engine.seq.begin()
		if err != nil {
			return
		}
		g.slotOf(q)
		for _, le := range late {
			q.putState(g, le, le.state())
			g.touchLane(q, le.lane)
		}
		q.snapshot(g, &g.slots[q.slotIndex])
		q.engine.seq.end()
	}
	q.deferred = slices.Delete(q.deferred, 0, n)
}

// unmark lets the stored cursor of le's lane go on once le has a state record
// or is gone.
func (q *queue) unmark(le *lease) {
	l := le.lane
	if l == nil {
		return
	}
	n := 0
	for _, s := range l.unmarked {
		if _, le := q.leases.find(s); le != nil && !le.marked && le.status != leaseDeleting {
			break
		}
		n++
	}
	l.unmarked = l.unmarked[n:]
	if len(l.unmarked) == 0 {
		l.unmarked = nil
	}
}
