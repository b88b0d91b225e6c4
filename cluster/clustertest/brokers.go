package clustertest

import (
	"context"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// broadcast returns the function with which node i sends progress reports to the other nodes. The simulated network
// delays the reports, loses some of them, and delivers none during a partition.
func (w *simulation) broadcast(i int, gate *Gate, conn *Conn) func(cluster.Report) {
	return func(r cluster.Report) {
		if gate.Pass() != nil || conn.isPartitioned() || w.intN(20) == 0 {
			return
		}
		for j, other := range w.nodes {
			if j == i {
				continue
			}
			time.AfterFunc(w.between(time.Millisecond/2, 5*time.Millisecond), func() {
				p := w.processOf(other)
				if m := other.member.Load(); m != nil && !p.conn.isPartitioned() && p.gate.Pass() == nil {
					m.HandleReport(r)
				}
			})
		}
	}
}

func (c *Conn) isPartitioned() bool {
	c.server.mu.Lock()
	defer c.server.mu.Unlock()
	return c.partitionedUntil.After(time.Now())
}

// restoreSnapshot replaces n's state with a copy from another node that has applied more of the log, or else with a
// checkpoint. It returns false if n's process p ends before the copy is made.
// It returns cluster.ErrDiverged if n has changes that the other node lacks.
func (w *simulation) restoreSnapshot(ctx context.Context, n *node, p process) (bool, error) {
	for wait.Sleep(ctx, w.between(lease/20, lease/2)) == nil && p.gate.Pass() == nil {
		for _, other := range w.nodes {
			from := w.processOf(other)
			at := from.store.Applied().Seq
			if other == n || from.gate.killed() || at <= p.store.Applied().Seq {
				continue
			}
			if !w.isPrefix(p.store, from.store) {
				return false, cluster.ErrDiverged
			}
			other.pinned.Store(&at)
			time.AfterFunc(lease, func() { other.pinned.CompareAndSwap(&at, nil) })
			p.store.Replace(from.store)
			return true, nil
		}
		if w.sim.Checkpoints && w.restoreCheckpoint(ctx, p) {
			return true, nil
		}
	}
	return false, nil
}

// isPrefix reports whether the local store's history is a prefix of the other store's. That is the case if the other
// store has, or once had, exactly the state that the local store has now.
//
// isPrefix also tests cluster.CompareHistories, by checking that it gives the same answer for the two stores. The test
// is repeated with entries missing from the histories. CompareHistories may then return Undecided, but never the
// opposite answer.
func (w *simulation) isPrefix(local, other *Store) bool {
	ours, _ := local.lineage()
	theirs, passed := other.lineage()
	want := cluster.NotPrefix
	if passed[ours.At.Hash] {
		want = cluster.Prefix
	}
	if cluster.Forked(ours, theirs) {
		w.count("forked histories")
	}
	for _, complete := range []bool{true, false} {
		if got := cluster.CompareHistories(ours, theirs); got != want && (complete || got != cluster.Undecided) {
			w.report("history: comparing %v with %v gave %d, want %d", ours, theirs, got, want)
		}
		forget := func(change.Transition) bool { return w.intN(2) == 0 }
		ours.Transitions = slices.DeleteFunc(ours.Transitions, forget)
		theirs.Transitions = slices.DeleteFunc(theirs.Transitions, forget)
	}
	return want == cluster.Prefix
}

// checkTrim runs when the primary trims the log. It verifies that no broker in the trim set still needs the deleted
// records.
func (w *simulation) checkTrim(by *Conn, to uint64) {
	for _, n := range w.nodes {
		p := w.processOf(n)
		if m := n.member.Load(); p.conn != by || m == nil || !m.LeaseValid() {
			continue
		}
		w.count("trims")
		set := w.trimSet(p.store)
		for _, other := range w.nodes {
			if at := w.processOf(other).store.Durable().Seq; slices.Contains(set, other.name) && at < to {
				w.report("trim safety: %s trims up to %d, but trim set member %s is at %d", n.name, to, other.name, at)
			}
		}
	}
}

// trimSet returns the trim set stored in s.
func (w *simulation) trimSet(s *Store) []string {
	record, _ := s.Record(cluster.TrimSetRecord)
	set, err := cluster.DecodeTrimSet(record)
	if err != nil {
		w.report("trim safety: %v", err)
	}
	return set
}

// checkSyncAll verifies that every broker in the trim set has applied the record at seq. Call it with the primary's
// store when the primary acknowledges the record.
//
// checkSyncAll does nothing unless the run uses SyncAll and the nodes have had time to recover from the last fault.
func (w *simulation) checkSyncAll(by *Store, seq uint64) {
	if !w.stable.Load() {
		return
	}
	w.count("SyncAll acknowledgements")
	set := w.trimSet(by)
	if !w.sim.SmallLog && len(set) < nodes {
		// Every broker should be back in the trim set by now. Runs with a small log are exempt: in those runs, a single
		// lost progress report can remove a broker from the set.
		w.report("SyncAll: trim set %q is incomplete long after the last fault", set)
	}
	for _, n := range w.nodes {
		if at := n.store.Applied().Seq; at < seq && slices.Contains(set, n.name) {
			w.report("SyncAll: record %d was acknowledged, but %s is at %d", seq, n.name, at)
		}
	}
}
