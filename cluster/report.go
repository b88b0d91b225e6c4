package cluster

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Report is what a broker says of itself to all others, again and again. By it the
// primary knows from where on the log is needed, and what is applied elsewhere.
type Report struct {
	Node       string
	Generation uint32 // of the log that it follows
	Epoch      uint32 // of what is applied
	Applied    uint64 // sequence of the newest record that it has looked at
	Durable    uint64 // sequence up to which a loss of power takes nothing
	// Held is the lowest position of a copy of its state that it has given out, from
	// which another node may start; nil: none.
	Held     *uint64
	Ends     bool // it stops, and says no more
	Degraded bool // it could not serve as others can: see Options.Hindered
}

// heard is a report, and when it came.
type heard struct {
	Report
	at    time.Duration // by the member's clock; of one that ends, when it first said so
	last  time.Duration // when the newest came
	due   uint64        // what was committed then: who has that by its next report keeps up
	keeps bool          // it keeps up, so that SyncAll waits for it
}

const (
	reportsLease = 4       // a broker reports so many times in a lease
	maxNodes     = 64      // more are not heard
	maxUnsynced  = 1 << 20 // bytes that are applied before they are made durable
)

// HandleReport takes the report of another node. It may be called from any goroutine.
func (m *Member) HandleReport(r Report) {
	if r.Node == m.o.Node || r.Node == "" || len(r.Node) > maxNodeNameBytes || r.Durable > r.Applied {
		return
	}
	l := m.lease.Load()
	now := m.clock()
	h := heard{Report: r, at: now, last: now}
	if l != nil {
		h.due = l.committed.Load()
	}
	m.hearing.Lock()
	before, known := m.reports[r.Node]
	if known && before.Ends && r.Ends {
		h.at = before.at // a node that has stopped may say so again, and is silent all the same
	}
	if known || len(m.reports) < maxNodes {
		steady := known && h.at-before.at <= m.o.Lease
		h.keeps = !r.Ends && r.Generation == m.o.Log.Generation() &&
			(steady && (before.keeps || r.Applied >= before.due) || !steady && l == nil)
		m.reports[r.Node] = h
	}
	m.hearing.Unlock()
	if r.Ends {
		select {
		case m.ending <- struct{}{}:
		default:
		}
	}
	switch {
	case l == nil:
	case !r.Ends && !slices.Contains(*l.set.Load(), r.Node):
		l.lookAtLog()
	case m.o.Sync == SyncAll:
		l.poke()
	}
}

// endsNow tells whether a node has just said that it stops.
func (m *Member) endsNow(node string) bool {
	m.hearing.Lock()
	defer m.hearing.Unlock()
	h := m.reports[node]
	return h.Ends && m.clock()-h.last <= m.o.Lease
}

// others returns what was heard of the other nodes.
func (m *Member) others() map[string]heard {
	m.hearing.Lock()
	defer m.hearing.Unlock()
	return maps.Clone(m.reports)
}

// ahead returns the node that has applied more of the log than this one, as far as it
// has been heard, and up to which record; "": there is none.
func (m *Member) ahead() (node string, seq uint64) {
	at := m.chain.At()
	seq = at.Seq
	for name, h := range m.others() {
		if h.Generation == at.Generation && h.Epoch >= at.Epoch && h.Applied > seq {
			node, seq = name, h.Applied
		}
	}
	return node, seq
}

// report tells the others how far this node is.
func (m *Member) report(ends bool) {
	if m.o.Broadcast == nil {
		return
	}
	r := Report{Node: m.o.Node, Generation: m.o.Log.Generation(), Epoch: m.o.Store.Applied().Epoch, Durable: m.durable.Load(), Ends: ends}
	// A copy that is given out later is of a state above what is durable now.
	r.Applied = max(m.applied.Load(), r.Durable)
	if m.o.Held != nil {
		r.Held = m.o.Held()
	}
	r.Degraded = m.degraded()
	m.o.Broadcast(r)
}

// degraded tells whether this node says so of itself.
func (m *Member) degraded() bool { return m.o.Degraded != nil && m.o.Degraded() }

// keepDurable makes what is applied durable from time to time, so that the log can
// be trimmed, and tells the others.
func (m *Member) keepDurable(ctx context.Context) error {
	every := m.o.Lease / reportsLease
	t := time.NewTimer(0)
	defer t.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-t.C:
		case <-m.unsynced:
		}
		if m.stored.Load() > m.durable.Load() {
			if _, err := m.syncApplied(); err != nil {
				return err
			}
		}
		m.report(false)
		t.Reset(every)
	}
}

// syncApplied makes what is applied durable, and returns how far that is.
func (m *Member) syncApplied() (change.LogPosition, error) {
	at, err := m.o.Store.SyncApplied()
	for err == nil {
		old := m.durable.Load()
		if at.Seq <= old || m.durable.CompareAndSwap(old, at.Seq) {
			break
		}
	}
	return at, err
}
