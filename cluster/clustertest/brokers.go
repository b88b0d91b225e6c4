package clustertest

import (
	"context"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster"
)

// tell passes what node i says of itself on to the others, if nothing lies between.
func (w *world) tell(i int, gate *Gate, conn *Conn) func(cluster.Report) {
	return func(r cluster.Report) {
		if gate.Pass() != nil || conn.isCut() || w.intN(20) == 0 {
			return
		}
		for j, other := range w.nodes {
			if j == i {
				continue
			}
			time.AfterFunc(w.between(time.Millisecond/2, 5*time.Millisecond), func() {
				p := w.processOf(other)
				if m := other.member.Load(); m != nil && !p.conn.isCut() && p.gate.Pass() == nil {
					m.HandleReport(r)
				}
			})
		}
	}
}

func (c *Conn) isCut() bool {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	return c.cut.After(time.Now())
}

// copy has node n start from a copy of another one's state. It returns false if the
// process has ended before.
func (w *world) copy(ctx context.Context, n *node, p process) bool {
	for sleep(ctx, w.between(lease/20, lease/2)) == nil && p.gate.Pass() == nil {
		for _, other := range w.nodes {
			from := w.processOf(other)
			at := from.store.Applied().Seq
			if other == n || from.gate.dies() || at <= p.store.Applied().Seq {
				continue
			}
			other.held.Store(&at)
			time.AfterFunc(lease, func() { other.held.CompareAndSwap(&at, nil) })
			p.store.Replace(from.store)
			return true
		}
	}
	return false
}

// trims holds what the primary removes from the log against what the brokers have
// that it promises to keep the log for.
func (w *world) trims(by *Conn, to uint64) {
	for _, n := range w.nodes {
		p := w.processOf(n)
		if m := n.member.Load(); p.conn != by || m == nil || !m.LeaseValid() {
			continue
		}
		w.saw("trims")
		set := w.trimSet(p.store)
		for _, other := range w.nodes {
			if at := w.processOf(other).store.Durable().Seq; slices.Contains(set, other.name) && at < to {
				w.report("I11: %s trims up to %d, and %s of the trim set is at %d", n.name, to, other.name, at)
			}
		}
	}
}

// trimSet returns the set that a state has.
func (w *world) trimSet(s *Store) []string {
	record, _ := s.Record(cluster.TrimSetRecord)
	set, err := cluster.DecodeTrimSet(record)
	if err != nil {
		w.report("I11: %v", err)
	}
	return set
}

// everywhere wants all brokers of the trim set to have a record that was answered by
// whose state by is, when answers wait for all and nothing has been wrong for long.
func (w *world) everywhere(by *Store, seq uint64) {
	if !w.calm.Load() {
		return
	}
	w.saw("answers of all")
	set := w.trimSet(by)
	if !w.sim.Small && len(set) < nodes {
		// A small log is full before the next report comes, if one is lost.
		w.report("I12: the trim set is %q, and nothing has been wrong for long", set)
	}
	for _, n := range w.nodes {
		if at := n.store.Applied().Seq; at < seq && slices.Contains(set, n.name) {
			w.report("I12: record %d is answered, and %s is at %d", seq, n.name, at)
		}
	}
}
