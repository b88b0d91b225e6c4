package history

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

// modelTimeout limits the linearizability check of one message or one FIFO message group. A check normally takes far
// less time, so a timeout counts as a violation.
const modelTimeout = time.Minute

// step is the input that the linearizability checker gets for one operation. The checker sees one operation at a time,
// so step also holds facts that were computed in advance from the whole history.
type step struct {
	*Op
	definite bool // the delete definitely took effect
	// faultEnd is the end time of the latest outage that began before this operation returned, or -1 if there was none.
	// The broker may have forgotten deliveries that it made before this time.
	faultEnd int64
	position int // zero-based position of the message in its group
}

// steps prepares input for Porcupine, the linearizability checker. All the given operations must concern the same
// message or message group.
//
// Operations that did not succeed get special treatment:
//   - A failed operation is omitted.
//   - An unacknowledged send is omitted if its message was never received.
//   - Any other operation with an unknown outcome gets an infinite return time. Porcupine may then place it after
//     everything else, which is equivalent to it never happening.
func (s *history) steps(ops []*Op) []porcupine.Operation {
	ops = slices.DeleteFunc(slices.Clone(ops), func(o *Op) bool {
		unobservedSend := o.Kind == Send && o.Outcome == Unknown && len(s.deliveries[o.ID]) == 0
		return o.Outcome == Failed || unobservedSend
	})
	byID := positions(ops)
	var out []porcupine.Operation
	for i, o := range ops {
		in := step{Op: o, definite: s.mustHaveDeleted(o), faultEnd: s.lastFaultEnd(o.Return), position: byID[o.ID]}
		out = append(out, porcupine.Operation{ClientId: i, Input: in, Call: o.Call, Return: o.latestEffect()})
	}
	return out
}

// positions returns each message's index in its FIFO group, according to the sequence numbers that the broker reported.
// This speeds up the linearizability check, which would otherwise try every order of concurrent sends.
func positions(ops []*Op) map[string]int {
	sequences := make(map[string]uint64)
	for _, o := range ops {
		sequences[o.ID] = max(sequences[o.ID], o.Sequence)
	}
	byID := make(map[string]int, len(sequences))
	bySequence := func(a, b string) int { return cmp.Compare(sequences[a], sequences[b]) }
	for i, id := range slices.SortedFunc(maps.Keys(sequences), bySequence) {
		byID[id] = i
	}
	return byID
}

// checkMessages checks linearizability for each message in a standard queue.
func (s *history) checkMessages() []string {
	return s.check(messageModel(), func(o *Op) string {
		if o.FIFO() {
			return ""
		}
		return o.ID
	})
}

// checkGroups checks linearizability for each FIFO message group.
func (s *history) checkGroups() []string {
	return s.check(groupModel(), func(o *Op) string { return o.Group })
}

// check verifies that the history is linearizable. That is, the operations can be put in a sequence that the model
// accepts and that agrees with their start and end times.
//
// The partition function assigns each operation a key, and each key is checked separately. Operations with an empty key
// are ignored.
func (s *history) check(model porcupine.Model, partition func(*Op) string) (found []string) {
	parts := make(map[string][]*Op)
	for i := range s.ops {
		o := &s.ops[i]
		if p := partition(o); p != "" {
			parts[p] = append(parts[p], o)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(parts)) {
		steps := s.steps(parts[name])
		switch porcupine.CheckOperationsTimeout(model, steps, modelTimeout) {
		case porcupine.Illegal:
			found = append(found, fmt.Sprintf("history is not linearizable for %s:\n%s", name, transcript(parts[name])))
		case porcupine.Unknown:
			found = append(found, fmt.Sprintf("linearizability check timed out: %d operations on %s", len(steps), name))
		}
	}
	return found
}

// transcript formats operations one per line, sorted by call time.
func transcript(ops []*Op) string {
	var b strings.Builder
	for _, o := range slices.SortedFunc(slices.Values(ops), func(a, b *Op) int { return cmp.Compare(a.Call, b.Call) }) {
		fmt.Fprintf(&b, "\t%v\n", o)
	}
	return b.String()
}

// messageState is the model state of a message in a standard queue.
type messageState struct {
	stored  bool
	gone    bool
	receipt string // the newest receipt handle
	since   int64  // time at which the newest receive request was sent
	until   int64  // earliest time at which the lease can expire
}

// messageModel defines the valid behavior of one message in a standard queue.
//
// The broker responds to a receive before it has durably recorded the delivery, so a fault can make it forget the
// delivery. The model therefore allows a redelivery after a fault, even if the visibility timeout has not expired.
func messageModel() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any { return []any{messageState{}} },
		Step: func(state, input, _ any) []any {
			at := state.(messageState)
			in := input.(step)
			switch in.Kind {
			case Send:
				at.stored = true
				return []any{at}
			case Receive:
				leased := at.receipt != "" && in.wallReturn() < at.until-int64(harness.LeaseSlack) &&
					in.faultEnd < at.since
				if !at.stored || at.gone || leased {
					return nil
				}
				at.receipt = in.Receipt
				at.since = in.Call
				at.until = in.leaseExpiry()
				return []any{at}
			case Delete:
				after := at
				after.gone = true
				switch {
				case at.gone || at.receipt != in.Receipt:
					// The message is gone or the receipt handle is stale, so the delete changes nothing.
					return []any{at}
				case in.definite:
					return []any{after}
				}
				return []any{at, after}
			}
			return nil
		},
	}
	return m.ToModel()
}

// groupState describes a FIFO message group during the linearizability check.
//
// Messages must be sent, received and deleted in sequence number order, so two counters describe the contents. For
// example, with 5 sent and 3 deleted, the group holds the messages at positions 3 and 4.
type groupState struct {
	sent, deleted int
	receipt       string // receipt handle of the first undeleted message
	until         int64  // earliest time at which that message's lease can expire
}

// groupModel defines the valid behavior of a FIFO message group whose messages are received one at a time. Unlike in a
// standard queue, a received message must stay hidden for its whole visibility timeout, even across a fault.
func groupModel() porcupine.Model {
	return porcupine.Model{
		Init: func() any { return groupState{} },
		Step: func(state, input, _ any) (bool, any) {
			at := state.(groupState)
			in := input.(step)
			switch in.Kind {
			case Send:
				legal := in.position == at.sent
				at.sent++
				return legal, at
			case Receive:
				leased := at.receipt != "" && in.wallReturn() < at.until-int64(harness.LeaseSlack)
				legal := in.position == at.deleted && at.deleted < at.sent && !leased
				at.receipt = in.Receipt
				at.until = in.leaseExpiry()
				return legal, at
			case Delete:
				if in.position == at.deleted && at.receipt == in.Receipt {
					return true, groupState{sent: at.sent, deleted: at.deleted + 1}
				}
				// A delete with a stale receipt handle can succeed only if the message is already deleted.
				//
				// A delete that got no response also reaches this line, although the broker may in fact have rejected
				// it. Treating it as successful causes no false violation. Such a delete has an infinite return time,
				// so the checker can order it after all other operations. By then, the message is already deleted.
				return in.position < at.deleted, at
			}
			return false, at
		},
	}
}
