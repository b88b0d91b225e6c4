package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/leasemq/broker/e2e/harness"
)

// maxModel bounds the search in one partition. Without a verdict by then, the
// partition counts as wrong. The models leave so little open that it suffices.
const maxModel = 20 * time.Second

// step is an op as the models see it.
type step struct {
	*op
	sure      bool  // of a delete: it must have worked
	disturbed int64 // of a receive: leases from before this time may have been forgotten
	place     int   // of a message in its group, from 0 on
}

// steps returns the ops of a partition as the search wants them. What had no effect
// is left out, and an unanswered send that nobody has received: it left no trace.
// What else may have no effect may take it when all else is over.
func (s *story) steps(ops []*op) []porcupine.Operation {
	ops = slices.DeleteFunc(slices.Clone(ops), func(o *op) bool {
		return o.Outcome == outcomeFailed ||
			o.Kind == opSend && o.Outcome == outcomeUnknown && len(s.takes[o.ID]) == 0
	})
	places := places(ops)
	var out []porcupine.Operation
	for i, o := range ops {
		in := step{op: o, sure: s.sure(o), disturbed: s.disturbed(o.Return), place: places[o.ID]}
		out = append(out, porcupine.Operation{ClientId: i, Input: in, Call: o.Call, Return: o.end()})
	}
	return out
}

// places tells the place of each message of a group: the broker says it, by the
// sequence, in its answers to sends and receives. Without that the search would have
// to try all orders of sends that overlap, before the first receive refutes any.
func places(ops []*op) map[string]int {
	sequences := make(map[string]uint64)
	for _, o := range ops {
		sequences[o.ID] = max(sequences[o.ID], o.Sequence)
	}
	places := make(map[string]int, len(sequences))
	for i, id := range slices.SortedFunc(maps.Keys(sequences), func(a, b string) int { return cmp.Compare(sequences[a], sequences[b]) }) {
		places[id] = i
	}
	return places
}

// checkMessages searches, for each message of a standard queue, an order of its ops
// in which each had the answer that it had.
func (s *story) checkMessages() []string {
	return s.check(messageModel(), func(o *op) string {
		if o.fifo() {
			return ""
		}
		return o.ID
	})
}

// checkGroups does so for each group of a FIFO queue.
func (s *story) checkGroups() []string {
	return s.check(groupModel(), func(o *op) string { return o.Group })
}

// check searches in each partition, but that without a name.
func (s *story) check(model porcupine.Model, partition func(*op) string) (found []string) {
	parts := make(map[string][]*op)
	for i := range s.ops {
		o := &s.ops[i]
		if p := partition(o); p != "" {
			parts[p] = append(parts[p], o)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		steps := s.steps(parts[name])
		switch porcupine.CheckOperationsTimeout(model, steps, maxModel) {
		case porcupine.Illegal:
			found = append(found, fmt.Sprintf("no order explains the ops of %s:\n%s", name, transcript(parts[name])))
		case porcupine.Unknown:
			found = append(found, fmt.Sprintf("inconclusive: %d ops of %s", len(steps), name))
		}
	}
	return found
}

// transcript is ops, one a line, from when each was called.
func transcript(ops []*op) string {
	var b strings.Builder
	for _, o := range slices.SortedFunc(slices.Values(ops), func(a, b *op) int { return cmp.Compare(a.Call, b.Call) }) {
		fmt.Fprintf(&b, "\t%v\n", o)
	}
	return b.String()
}

// messageState is a message of a standard queue.
type messageState struct {
	stored bool
	gone   bool
	held   string // the newest receipt
	since  int64  // when its receive was called
	until  int64  // when its lease may end at the soonest
}

// messageModel is that of one message of a standard queue. A lease may be forgotten
// in a fault, since its mark is not waited for.
func messageModel() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{messageState{}} },
		Step: func(state, input, _ any) []any {
			at, in := state.(messageState), input.(step)
			switch in.Kind {
			case opSend:
				at.stored = true
				return []any{at}
			case opReceive:
				leased := at.held != "" && in.ended() < at.until-int64(harness.LeaseSlack) && in.disturbed < at.since
				if !at.stored || at.gone || leased {
					return nil
				}
				at.held, at.since, at.until = in.Receipt, in.Call, in.lease()
				return []any{at}
			case opDelete:
				after := at
				after.gone = true
				switch {
				case at.gone || at.held != in.Receipt:
					return []any{at} // nothing, or an old receipt: success, and nothing happens
				case in.sure:
					return []any{after}
				}
				return []any{at, after}
			}
			return nil
		},
	}
	return m.ToModel()
}

// groupState is a message group of a FIFO queue. Messages are sent, received and
// deleted in the order of their places.
type groupState struct {
	sent, deleted int
	held          string // receipt of the first one that is not deleted
	until         int64  // when its lease may end at the soonest
}

// groupModel is that of one group, of which one message is received at a time. No
// fault forgets a lease.
func groupModel() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return groupState{} },
		Step: func(state, input, _ any) (bool, any) {
			at, in := state.(groupState), input.(step)
			switch in.Kind {
			case opSend:
				legal := in.place == at.sent
				at.sent++
				return legal, at
			case opReceive:
				leased := at.held != "" && in.ended() < at.until-int64(harness.LeaseSlack)
				legal := in.place == at.deleted && at.deleted < at.sent && !leased
				at.held, at.until = in.Receipt, in.lease()
				return legal, at
			case opDelete:
				if in.place == at.deleted && at.held == in.Receipt {
					return true, groupState{sent: at.sent, deleted: at.deleted + 1}
				}
				// Of what is gone: success, and nothing happens. An old receipt is not
				// taken before, and a delete that was not answered can as well come then.
				return in.place < at.deleted, at
			}
			return false, at
		},
	}
}
