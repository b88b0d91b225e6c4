package clustertest

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// batchOf returns the body of a batch record that contains only c.
func batchOf(c *change.Change) []byte {
	form, err := c.AppendBinary(nil)
	if err != nil {
		panic(err)
	}
	return append(binary.AppendUvarint([]byte{3}, uint64(len(form))), form...)
}

// oracle computes the state that the log should produce. It is implemented independently of cluster.Chain, so that a
// bug in Chain shows up as a mismatch.
type oracle struct {
	state    State
	sums     []uint64                // state checksum after each sequence number
	changes  map[uint64]loggedChange // keyed by the sequence number of the change's last record
	stale    []uint64                // sequence numbers of skipped records
	broken   string                  // describes a record that does not link to its predecessor, if any
	firstOf  map[uint32]uint64       // sequence number of each epoch's first record
	ownerAt  map[uint64]string       // the value that each change overwrote or deleted, by sequence number
	hasOwner map[uint64]bool
}

type loggedChange struct {
	epoch  uint32
	change *change.Change
}

// replay builds the oracle from all records.
func replay(records [][]byte) *oracle {
	o := &oracle{
		state: newState(), changes: map[uint64]loggedChange{}, firstOf: map[uint32]uint64{},
		ownerAt: map[uint64]string{}, hasOwner: map[uint64]bool{},
		sums: make([]uint64, len(records)+1),
	}
	var epoch uint32
	var last cluster.Hash
	var parts []byte
	skipping := false
	for i, data := range records {
		seq := uint64(i + 1)
		r, err := cluster.DecodeRecord(data)
		switch {
		case err != nil:
			o.broken = fmt.Sprint(seq, ": ", err)
		case r.Epoch < epoch:
			o.stale = append(o.stale, seq)
			skipping = true
		case skipping && r.Epoch == epoch && r.Prev != last:
			// Skip this record, because it links to a predecessor that was never stored. A late write from a former
			// primary took the predecessor's sequence number.
		case r.Prev != last || (r.Kind == cluster.KindEpoch) != (r.Epoch > epoch):
			o.broken = fmt.Sprint(seq, ": record does not continue the chain")
		case r.Kind == cluster.KindEpoch:
			epoch = r.Epoch
			last = cluster.HashOf(data)
			parts = nil
			skipping = false
			o.firstOf[epoch] = seq
		case r.Kind == cluster.KindBatch:
			last = cluster.HashOf(data)
			skipping = false
			parts = append(parts, r.Body[1:]...)
			if r.Body[0]&2 != 0 {
				o.change(seq, epoch, parts)
				parts = nil
			}
		default:
			skipping = false
		}
		o.sums[seq] = o.state.Sum
	}
	return o
}

func (o *oracle) change(seq uint64, epoch uint32, batch []byte) {
	n, w := binary.Uvarint(batch)
	if w <= 0 || int(n) != len(batch)-w {
		o.broken = fmt.Sprint(seq, ": wrong batch length")
		return
	}
	c, err := change.DecodeChange(batch[w:])
	if err != nil {
		o.broken = fmt.Sprint(seq, ": ", err)
		return
	}
	if len(c.Edits) == 0 { // precedes a checkpoint
		return
	}
	o.ownerAt[seq] = o.state.Records[string(c.Edits[0].Key)]
	o.hasOwner[seq] = false
	if _, ok := o.state.Records[string(c.Edits[0].Key)]; ok {
		o.hasOwner[seq] = true
	}
	o.changes[seq] = loggedChange{epoch, c}
	o.state.apply(c)
}

// check verifies that the nodes' stores and the clients' observations are consistent with the log.
func (w *simulation) check() {
	for i, n := range w.nodes {
		next := w.nodes[(i+1)%nodes]
		behind := w.isPrefix(n.store, next.store)
		ahead := w.isPrefix(next.store, n.store)
		if !behind && !ahead && !w.sim.Regress {
			w.report("convergence: the histories of %s and %s have forked", n.name, next.name)
		}
	}
	records := w.server.Records()
	if w.sim.Regress {
		w.checkRegress(uint64(len(records)))
		return
	}
	o := replay(records)
	if o.broken != "" {
		w.report("log is broken at %s", o.broken)
		return
	}
	for _, n := range w.nodes {
		if at := n.store.Applied(); n.store.state.Sum != o.sums[at.Seq] {
			w.report("convergence: state of %s at %d does not match the log", n.name, at.Seq)
		}
	}
	for range o.firstOf {
		w.count("epochs")
	}
	for _, seq := range o.stale {
		w.count("stale records stored")
		if !w.forged[seq] {
			w.report("fencing: record %d of a deposed primary was stored", seq)
		}
	}
	for seq, sum := range w.sums {
		if sum != o.sums[seq] {
			w.report("fencing: state at %d does not match the log", seq)
		}
	}
	w.checkEvents(o)
}

// checkRegress checks a run in which the log lost records. It compares the running nodes with each other. Comparing
// them with the log would not work, because they may have applied the lost records.
func (w *simulation) checkRegress(last uint64) {
	alive := slices.DeleteFunc(slices.Clone(w.nodes[:]), func(n *node) bool { return n.failed != nil })
	for _, n := range alive {
		at := n.store.Applied()
		if at.Seq > last {
			w.report("convergence: %s is still running at %d, past the end of the log at %d", n.name, at.Seq, last)
		}
		for _, other := range alive {
			theirs := other.store.Applied()
			if at.Seq == theirs.Seq && (at != theirs || n.store.state.Sum != other.store.state.Sum) {
				w.report("convergence: states of %s and %s at %d differ", n.name, other.name, at.Seq)
			}
		}
	}
}

// checkEvents verifies the reads and acknowledgements that clients observed.
func (w *simulation) checkEvents(o *oracle) {
	nodeOf := map[uint32]string{}
	var newest uint64 // highest sequence number acknowledged to a client
	last := map[uint32]uint64{}
	for i := range w.events {
		e := &w.events[i]
		if n, ok := nodeOf[e.epoch]; ok && n != e.node {
			w.report("single writer: %s and %s both responded in epoch %d", n, e.node, e.epoch)
		}
		nodeOf[e.epoch] = e.node
		if e.read {
			w.count("reads")
			if e.leaseValid && e.seq < newest {
				w.report("stale read: %s read the state at record %d in epoch %d after record %d was acknowledged",
					e.node, e.seq, e.epoch, newest)
			}
			continue
		}
		w.count("acknowledgements")
		w.checkAck(o, e)
		if e.seq <= last[e.epoch] {
			w.report("single writer: record %d was acknowledged after record %d in epoch %d",
				e.seq, last[e.epoch], e.epoch)
		}
		last[e.epoch] = e.seq
		if e.leaseValid {
			newest = max(newest, e.seq)
		}
	}
	for epoch, seq := range last {
		for other, first := range o.firstOf {
			if other > epoch && first < seq {
				w.report("single writer: the primary of epoch %d acknowledged record %d after epoch %d "+
					"began at record %d", epoch, seq, other, first)
			}
		}
	}
}

// checkAck verifies that an acknowledged operation is in the log. It also verifies that the client did not act on stale
// data. The client read the key before it submitted the operation, and the value that it read must equal the key's
// value just before the operation's record in the log.
func (w *simulation) checkAck(o *oracle, e *event) {
	v, ok := o.changes[e.seq]
	switch {
	case !ok:
		w.report("durability: op %d was acknowledged at %d, but the log has no change there", e.op.id, e.seq)
		return
	case v.epoch != e.epoch:
		w.report("single writer: op %d of epoch %d is in the log in epoch %d", e.op.id, e.epoch, v.epoch)
	case string(v.change.Edits[0].Key) != e.op.key || (v.change.Edits[0].Kind == change.EditPutRecord) != e.op.claim:
		w.report("durability: op %d was acknowledged at %d, but the log has a different change there", e.op.id, e.seq)
	}
	if e.op.claim == o.hasOwner[e.seq] || o.ownerAt[e.seq] != e.op.previousOwner {
		w.report("serializability: op %d was not based on the state before record %d", e.op.id, e.seq)
	}
}
