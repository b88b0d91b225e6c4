package cluster

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/history"
)

// loss is a part of a shard's history that an operator gave up, by restoring a backup or by confirming an empty shard.
// Its times are on the recorder's clock.
type loss struct {
	from    int64 // everything that was acknowledged before this time is kept
	saved   int64 // the backup was complete, so nothing that began later is kept
	stopped int64 // the last node of the lost history had stopped
	resumed int64 // the operator had confirmed the loss
	// empty means that there was no backup. Every message that was acknowledged before "from" had been deleted, and
	// the epochs begin again.
	empty bool
}

// operatorHistory is the history of one shard, in which operators have confirmed some losses.
type operatorHistory struct {
	ops    []history.Op
	losses []loss
}

// violations checks a history that ends with a drain.
func (h operatorHistory) violations() []string {
	return slices.Concat(h.conflicts(), h.missing(math.MaxInt64), history.Violations(h.unaffected()))
}

// conflicts runs the checks that need no drain.
func (h operatorHistory) conflicts() []string {
	return slices.Concat(h.checkPrimaries(), h.checkReuse())
}

// epoch returns the epoch of a claim as a number that keeps increasing when a shard is emptied.
func (h operatorHistory) epoch(claim *history.Op) uint64 {
	epoch := claim.Epoch
	for _, l := range h.losses {
		if l.empty && claim.Call > l.stopped {
			epoch += 1 << 32
		}
	}
	return epoch
}

// checkPrimaries reports two nodes that claim the same epoch, and a node that acknowledges a send that began after the
// primary of a later epoch had acknowledged one.
//
// A response does not name its epoch. A send belongs to an epoch if its node claimed that epoch both before and after it.
func (h operatorHistory) checkPrimaries() (found []string) {
	type reign struct {
		node        string
		epoch       uint64
		from, until int64
		first, last *history.Op // the send that returned first, and the send that began last
	}
	var reigns []*reign
	for i := range h.ops {
		o := &h.ops[i]
		if o.Kind != history.Claim {
			continue
		}
		epoch := h.epoch(o)
		if at := slices.IndexFunc(reigns, func(r *reign) bool { return r.epoch == epoch && r.node == o.Node }); at >= 0 {
			reigns[at].from, reigns[at].until = min(reigns[at].from, o.Return), max(reigns[at].until, o.Call)
		} else {
			reigns = append(reigns, &reign{node: o.Node, epoch: epoch, from: o.Return, until: o.Call})
		}
	}
	for i := range h.ops {
		o := &h.ops[i]
		if o.Kind != history.Send || o.Outcome != history.OK {
			continue
		}
		for _, r := range reigns {
			if o.Call < r.from || o.Return > r.until || o.Node != r.node {
				continue
			}
			if r.first == nil || o.Return < r.first.Return {
				r.first = o
			}
			if r.last == nil || o.Call > r.last.Call {
				r.last = o
			}
		}
	}
	for _, a := range reigns {
		for _, b := range reigns {
			switch {
			case a.epoch == b.epoch && a.node < b.node:
				found = append(found, fmt.Sprintf("two primaries: %s and %s both claim epoch %d", a.node, b.node, uint32(a.epoch)))
			case a.epoch < b.epoch && a.last != nil && b.first != nil && a.last.Call > b.first.Return:
				found = append(found, fmt.Sprintf("two primaries: epoch %d acknowledged %v, then epoch %d acknowledged %v",
					uint32(b.epoch), b.first, uint32(a.epoch), a.last))
			}
		}
	}
	return found
}

// checkReuse reports a FIFO sequence number or a receipt handle that was issued for two messages, in any history.
func (h operatorHistory) checkReuse() (found []string) {
	sequences, handles := map[uint64]*history.Op{}, map[string]*history.Op{}
	for i := range h.ops {
		o := &h.ops[i]
		if o.Outcome != history.OK {
			continue
		}
		if other := sequences[o.Sequence]; other != nil && other.ID != o.ID {
			found = append(found, fmt.Sprintf("reused sequence number: %v and %v", other, o))
		}
		if o.Sequence != 0 {
			sequences[o.Sequence] = o
		}
		if o.Kind == history.Receive {
			if other := handles[o.Receipt]; other != nil && other.ID != o.ID {
				found = append(found, fmt.Sprintf("reused receipt handle: %v and %v", other, o))
			}
			handles[o.Receipt] = o
		}
	}
	return found
}

// missing reports the messages that were acknowledged before the given time and have not been deleted, unless an operator
// confirmed their loss. A message that is in a restored backup must be deleted again.
func (h operatorHistory) missing(before int64) (found []string) {
	type deletes struct{ firstCall, lastEffect int64 }
	deleted, received := map[string]deletes{}, map[string]*history.Op{}
	var stale []*history.Op // accepted deletes with handles of a lost history
	for i := range h.ops {
		switch o := &h.ops[i]; {
		case o.Kind == history.Receive && o.Outcome == history.OK:
			received[o.ID], received[o.Receipt] = o, o
		case o.Kind == history.Delete && o.Outcome != history.Failed:
			d := cmp.Or(deleted[o.ID], deletes{firstCall: o.Call})
			deleted[o.ID] = deletes{min(d.firstCall, o.Call), max(d.lastEffect, o.Return)}
			if r := received[o.Receipt]; r != nil && slices.ContainsFunc(h.losses, func(l loss) bool {
				return r.Call > l.saved && r.Return < l.stopped && o.Call > l.resumed
			}) {
				stale = append(stale, o)
			}
		}
	}
	for i := range h.ops {
		o := &h.ops[i]
		if o.Kind != history.Send || o.Outcome != history.OK || o.Return >= before {
			continue
		}
		d, gone := deleted[o.ID]
		excused := false
		for _, l := range h.losses {
			excused = excused || o.Return > l.from && o.Return < l.resumed && o.Call < l.stopped
			if !l.empty && o.Return <= l.from && d.firstCall > l.saved && d.lastEffect < l.stopped {
				gone = false
			}
		}
		if gone || excused {
			continue
		}
		culprit := slices.IndexFunc(stale, func(d *history.Op) bool { return d.Queue == o.Queue && d.Return > o.Call })
		if culprit >= 0 && received[o.ID] == nil {
			found = append(found, fmt.Sprintf("a handle of a lost history deleted another message: %v vanished after requests such as %v", o, stale[culprit]))
		} else {
			found = append(found, fmt.Sprintf("lost without confirmation: %v", o))
		}
	}
	return found
}

// unaffected returns the operations that must satisfy all of the usual checks. It omits the messages that a client used
// during a lost part of the history, and exempts their FIFO groups from the check of the order. It also omits the claims.
func (h operatorHistory) unaffected() (ops []history.Op) {
	messages, groups := map[string]bool{}, map[string]bool{}
	for _, o := range h.ops {
		if o.ID != "" && slices.ContainsFunc(h.losses, func(l loss) bool { return o.Call < l.resumed && o.Return > l.from }) {
			messages[o.ID], groups[o.Group] = true, true
		}
	}
	for _, o := range h.ops {
		if groups[o.Group] {
			o.Group = ""
		}
		if !messages[o.ID] && o.Kind != history.Claim {
			ops = append(ops, o)
		}
	}
	for _, l := range h.losses {
		ops = append(ops, history.Op{Kind: history.Fault, Outcome: history.OK, Node: "confirmed loss", Call: l.from, Return: l.resumed})
	}
	return ops
}

func TestOperatorChecks(t *testing.T) {
	at := func(time int64, o history.Op) []history.Op {
		o.Outcome, o.Call, o.Return = history.OK, time, time+1
		return []history.Op{o}
	}
	claim := func(time int64, node string, epoch uint64) []history.Op {
		return at(time, history.Op{Kind: history.Claim, Node: node, Epoch: epoch})
	}
	send := func(time int64, id string) []history.Op {
		return at(time, history.Op{Kind: history.Send, Queue: loadStandard, ID: id})
	}
	remove := func(time int64, id, handle string) []history.Op {
		return at(time, history.Op{Kind: history.Delete, Queue: loadStandard, ID: id, Receipt: handle})
	}
	consume := func(time int64, id, handle string) []history.Op {
		receive := history.Op{Kind: history.Receive, Queue: loadStandard, ID: id, Receipt: handle, Visibility: loadVisibility}
		return append(at(time, receive), remove(time+2, id, handle)...)
	}
	// serve is a message that passes through a node between two of its claims.
	serve := func(time int64, node string, epoch uint64) []history.Op {
		id := fmt.Sprint(node, time)
		sent := send(time+2, id)
		sent[0].Node = node
		return slices.Concat(claim(time, node, epoch), sent, claim(time+4, node, epoch), consume(time+6, id, "handle of "+id))
	}
	fifo := func(time int64, id string, sequence uint64) []history.Op {
		ops := slices.Concat(send(time, id), consume(time+2, id, "handle of "+id))
		for i := range ops {
			ops[i].Queue, ops[i].Group = loadFIFO, id
			if ops[i].Kind != history.Delete {
				ops[i].Sequence = sequence
			}
		}
		return ops
	}
	restored := []loss{{from: 100, saved: 110, stopped: 200, resumed: 300}}
	emptied := []loss{{from: 100, saved: 100, stopped: 200, resumed: 300, empty: true}}
	type ops = [][]history.Op
	for name, c := range map[string]struct {
		losses []loss
		ops    ops
		want   string // start of the first violation
	}{
		"failover":                    {nil, ops{serve(10, "a", 1), serve(20, "b", 2)}, ""},
		"deposed primary only claims": {nil, ops{serve(10, "a", 1), serve(20, "b", 2), claim(30, "a", 1)}, ""},
		"deposed primary relays":      {nil, ops{serve(10, "a", 1), serve(20, "b", 2), serve(30, "a", 1)[1:2], consume(40, "a30", "h")}, ""},
		"one epoch twice":             {nil, ops{claim(10, "a", 2), claim(20, "b", 2)}, "two primaries: a and b"},
		"deposed primary writes":      {nil, ops{serve(10, "a", 1), serve(20, "b", 2), serve(30, "a", 1)}, "two primaries: epoch 2"},
		"epoch reused by a restore":   {restored, ops{claim(150, "a", 2), claim(310, "b", 2)}, "two primaries: a and b"},
		"epochs of an emptied shard":  {emptied, ops{serve(10, "a", 1), serve(20, "b", 2), serve(310, "b", 1)}, ""},

		"sent after the backup":     {restored, ops{send(150, "x")}, ""},
		"sent before the backup":    {restored, ops{send(50, "x")}, "lost without confirmation"},
		"sent after the restore":    {restored, ops{send(250, "x")}, "lost without confirmation"},
		"sent long before emptying": {emptied, ops{send(50, "x")}, "lost without confirmation"},
		"returns with the backup":   {restored, ops{send(50, "x"), consume(150, "x", "h"), consume(310, "x", "h")}, ""},
		"absent from the backup":    {restored, ops{send(50, "x"), consume(150, "x", "h")}, "lost without confirmation"},
		"deleted during the backup": {restored, ops{send(50, "x"), consume(102, "x", "h")}, ""},
		"deleted before the backup": {restored, ops{send(50, "x"), consume(60, "x", "h"), consume(310, "x", "i")}, "received after its delete"},

		"harmless old handle": {restored, ops{send(150, "x"), consume(160, "x", "h"), send(310, "y"), remove(320, "x", "h"), consume(330, "y", "i")}, ""},
		"harmful old handle":  {restored, ops{send(150, "x"), consume(160, "x", "h"), send(310, "y"), remove(320, "x", "h")}, "a handle of a lost history"},
		"reused handle":       {restored, ops{send(150, "x"), consume(160, "x", "h"), send(310, "y"), consume(330, "y", "h")}, "reused receipt handle"},
		"new sequence number": {restored, ops{fifo(150, "x", 7), fifo(310, "y", 8)}, ""},
		"old sequence number": {restored, ops{fifo(150, "x", 7), fifo(310, "y", 7)}, "reused sequence number"},
	} {
		found := operatorHistory{slices.Concat(c.ops...), c.losses}.violations()
		if (len(found) == 0) != (c.want == "") || len(found) > 0 && !strings.HasPrefix(found[0], c.want) {
			t.Errorf("%s: got violations %q, want %q", name, found, c.want)
		}
	}
}
