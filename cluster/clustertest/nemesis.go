package clustertest

import (
	"context"
	"time"

	"github.com/leasemq/broker/cluster"
)

// injectFaults injects a sequence of random faults.
func (w *simulation) injectFaults() {
	time.Sleep(w.between(lease/4, lease))
	for range w.sim.FaultCount {
		i := w.victim()
		if w.intN(2) == 0 {
			w.suspect()
		}
		switch {
		case w.sim.Checkpoints && w.intN(2) == 0:
			w.databaseFault(i)
		case w.sim.Stale:
			w.stale(i)
		case w.sim.Regress && w.intN(3) == 0:
			w.log.Info("fault: the log loses records")
			w.server.Regress(1 + w.intN(12))
		case w.sim.Regress && w.intN(3) == 0:
			w.fork(i)
		default:
			w.fault(i)
		}
		time.Sleep(w.between(lease/20, lease))
	}
}

// fork makes node i's history conflict with that of the others:
//  1. Node i gets ahead of the others and is disconnected.
//  2. The log loses the records that only node i has applied.
//  3. The other nodes continue from their older state.
func (w *simulation) fork(i int) {
	w.log.Info("fault: a node with outdated data becomes the primary", "target", w.nodes[i].name)
	for j, n := range w.nodes {
		if j != i {
			n.conn.Partition(lease)
		}
	}
	time.Sleep(lease / 8)
	shared := len(w.server.Records())
	time.Sleep(lease / 2)
	w.nodes[i].conn.Partition(w.between(2*lease, 8*lease))
	w.server.Regress(len(w.server.Records()) - shared)
	time.Sleep(3 * lease)
}

// victim picks a node for the next fault, usually the primary.
func (w *simulation) victim() int {
	if w.intN(4) > 0 {
		for i, n := range w.nodes {
			if m := n.member.Load(); m != nil && m.LeaseValid() {
				return i
			}
		}
	}
	return w.intN(nodes)
}

// fault injects one random fault on node i.
func (w *simulation) fault(i int) {
	n := w.nodes[i]
	long := w.between(lease/10, 2*lease)
	switch w.intN(10) {
	case 0, 1:
		w.log.Info("fault: pause", "target", n.name, "duration", long)
		n.gate.Pause()
		gate := n.gate
		time.AfterFunc(long, gate.Resume)
	case 2:
		w.log.Info("fault: kill", "target", n.name)
		w.kill(i)
	case 3:
		w.log.Info("fault: partition", "target", n.name, "duration", long)
		n.conn.Partition(long)
	case 4:
		w.log.Info("fault: leader change", "duration", long)
		w.server.Elect(long)
	case 5:
		to := w.nodes[w.intN(nodes)].name
		w.log.Info("handover", "target", n.name, "to", to)
		ctx, cancel := context.WithTimeout(context.Background(), lease)
		if m := n.member.Load(); m != nil {
			_ = m.Handover(ctx, to) // the node may not be the primary
		}
		cancel()
	case 6:
		long *= 3
		w.log.Info("fault: frozen", "target", n.name, "duration", long)
		n.gate.Pause()
		time.AfterFunc(long, n.gate.Resume)
		time.Sleep(long)
	case 7:
		w.stale(i)
	case 8, 9:
		w.log.Info("fault: slow responses", "target", n.name, "duration", long)
		n.conn.DelayResponses(w.between(lease/10, 3*lease/4))
		time.Sleep(long)
		n.conn.DelayResponses(0)
	}
}

// suspect injects a false alarm: it calls SuspectPrimary on every node although the primary has not crashed. The
// suspicion can still come true, because the next fault may kill the primary.
func (w *simulation) suspect() {
	w.log.Info("fault: false crash hint")
	w.count("false hints")
	for _, n := range w.nodes {
		if m := n.member.Load(); m != nil {
			m.SuspectPrimary(n.store.Applied().Epoch)
		}
	}
}

// kill crashes node i and restarts it with the data that survived on its disk.
func (w *simulation) kill(i int) {
	n := w.nodes[i]
	n.gate.Kill()
	n.stop()
	<-n.exited // ignore the exit error of a killed process
	w.server.Disconnect(n.conn)
	time.Sleep(w.between(time.Millisecond, lease))
	old := n.store
	w.start(i, func(g *Gate) *Store {
		return old.Crash(g, func(unsynced int) int { return w.intN(unsynced + 1) })
	})
}

// stale injects a fault in which an old primary's records reach the log after a new primary has taken over. It either
// delays node i's real requests until a failover, or forges a record from an old primary.
func (w *simulation) stale(i int) {
	n := w.nodes[i]
	if w.intN(3) == 0 {
		w.forge()
		return
	}
	w.log.Info("fault: requests are held", "target", n.name)
	n.conn.Hold()
	time.Sleep(2 * lease)
}

// forge simulates a late write from a former primary, by appending a record that carries the previous epoch number. A
// real node's append must name the log's last sequence number, but forge bypasses that check.
func (w *simulation) forge() {
	records := w.server.Records()
	if len(records) == 0 {
		return
	}
	r, err := cluster.DecodeRecord(records[len(records)-1])
	if err != nil || r.Epoch < 2 {
		return
	}
	forged := op{id: 1 << 40, key: "k0", claim: true}
	r = cluster.Record{
		Kind:  cluster.KindBatch,
		Epoch: r.Epoch - 1,
		Time:  r.Time,
		Prev:  r.Prev,
		Body:  batchOf(forged.change(w.began, 0)),
	}
	seq := w.server.Forge(r.Append(nil))
	w.log.Info("fault: a stale record is forged", "seq", seq)
	w.mu.Lock()
	w.forged[seq] = true
	w.mu.Unlock()
}
