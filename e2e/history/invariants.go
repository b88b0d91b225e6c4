package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

// expiredReceipt is part of the error for a receipt handle that has expired or been replaced by a newer one. It is the
// only rejection that the history checks allow.
const expiredReceipt = "receipt handle has expired"

// Violations runs every check on the recorded operations and returns a description of each problem found.
func Violations(ops []Op) []string {
	s := newHistory(ops)
	return slices.Concat(
		s.checkSends(), s.checkDeletes(), s.checkReceipts(), s.checkIdentity(), s.checkRejections(),
		s.checkEpochs(), s.checkSequences(), s.checkMessages(), s.checkGroups(),
	)
}

// checkSends detects lost messages.
//
// The test drains all queues before it ends. For each acknowledged send, the history must therefore contain:
//   - a receive that returned the message
//   - a delete request that could have removed it
func (s *history) checkSends() (found []string) {
	deleted := make(map[string]bool)
	for i := range s.ops {
		if o := &s.ops[i]; o.Kind == Delete && s.mayHaveDeleted(o) {
			deleted[o.ID] = true
		}
	}
	for i := range s.ops {
		o := &s.ops[i]
		switch {
		case o.Kind != Send || o.Outcome != OK:
		case len(s.deliveries[o.ID]) == 0:
			found = append(found, fmt.Sprintf("lost: never received: %v", o))
		case !deleted[o.ID]:
			found = append(found, fmt.Sprintf("lost: not deleted, but missing from the final drain: %v", o))
		}
	}
	return found
}

// mayHaveDeleted reports whether the delete request d could have removed its message.
//
// A failed request removes nothing. Any other request could have removed the message in two cases:
//   - The message had not been received again, so the receipt handle was still current.
//   - The message had been received again from a standard queue, but a fault may have erased the broker's record
//     of that later receive.
func (s *history) mayHaveDeleted(d *Op) bool {
	r := s.receives[d.Receipt]
	if d.Outcome == Failed || r == nil {
		return false
	}
	if s.supersedes(r, d) == nil {
		return true
	}
	return !d.FIFO() && s.lastFaultEnd(d.latestEffect()) >= r.Call
}

// checkDeletes verifies that no receive returns a message that was definitely deleted before the receive
// began.
func (s *history) checkDeletes() (found []string) {
	gone := make(map[string]*Op)
	for i := range s.ops {
		o := &s.ops[i]
		if o.Kind != Delete || !s.mustHaveDeleted(o) {
			continue
		}
		if first := gone[o.ID]; first == nil || o.Return < first.Return {
			gone[o.ID] = o
		}
	}
	for id, d := range gone {
		for _, r := range s.deliveries[id] {
			if r.Call > d.Return {
				found = append(found, fmt.Sprintf("received after its delete: %v, then %v", d, r))
			}
		}
	}
	return found
}

// checkReceipts verifies three rules for receipt handles:
//   - Each handle is unique.
//   - The broker accepts a handle while its lease is active.
//   - A FIFO queue rejects a handle once the message has been delivered again.
func (s *history) checkReceipts() (found []string) {
	first := make(map[string]*Op)
	for i := range s.ops {
		o := &s.ops[i]
		if o.Kind != Receive || o.Outcome != OK {
			continue
		}
		if other := first[o.Receipt]; other != nil {
			found = append(found, fmt.Sprintf("duplicate receipt: %v and %v", other, o))
		}
		first[o.Receipt] = o
	}
	deletes := make(map[string][]*Op)
	for i := range s.ops {
		if o := &s.ops[i]; o.Kind == Delete {
			deletes[o.ID] = append(deletes[o.ID], o)
		}
	}
	for i := range s.ops {
		d := &s.ops[i]
		r := s.receives[d.Receipt]
		switch {
		case d.Kind != Delete || r == nil:
		case d.Outcome == Failed && d.Rejection != "" && d.wallReturn() < r.leaseExpiry() && s.soleReceiver(r, d):
			found = append(found, fmt.Sprintf("receipt of an active lease was rejected: %v, then %v", r, d))
		case d.Outcome == OK && d.FIFO():
			if newer := s.supersedes(r, d); newer != nil && !deletedBefore(deletes[d.ID], d) {
				found = append(found, fmt.Sprintf("stale receipt was accepted: %v, then %v, then %v", r, newer, d))
			}
		}
	}
	return found
}

// soleReceiver reports whether only one client held a message from the start of receive request r until the end of
// delete request d. It returns false if any other receive of the same message overlaps that period.
func (s *history) soleReceiver(r, d *Op) bool {
	return !slices.ContainsFunc(s.deliveries[d.ID], func(other *Op) bool {
		return other != r && other.Return > r.Call && other.Call < d.Return
	})
}

// supersedes checks whether delete request d used a stale receipt handle. The handle came from receive request r, and
// is stale if another receive of the same message ran entirely between r and d. The result is that other receive, or
// nil.
func (s *history) supersedes(r, d *Op) *Op {
	for _, other := range s.deliveries[d.ID] {
		if other.Call > r.Return && other.Return < d.Call {
			return other
		}
	}
	return nil
}

// deletedBefore reports whether the message may already have been gone when the broker processed delete request d. That
// is possible if another delete, with a different receipt handle, started before d returned and did not fail. In that
// case, d can succeed without removing anything.
func deletedBefore(deletes []*Op, d *Op) bool {
	return slices.ContainsFunc(deletes, func(other *Op) bool {
		return other.Receipt != d.Receipt && other.Outcome != Failed && other.Call < d.Return
	})
}

// checkIdentity verifies two rules:
//   - Every received message was sent. A long poll may start before the send of the message that it returns.
//   - Each message has only one message ID and one sequence number. Otherwise, the broker has stored a retried
//     send instead of deduplicating it.
func (s *history) checkIdentity() (found []string) {
	sends := make(map[string]*Op)
	for i := range s.ops {
		o := &s.ops[i]
		switch {
		case o.Kind != Send || o.Outcome == Failed:
		case sends[o.ID] != nil:
			found = append(found, fmt.Sprintf("test bug: sent twice: %v", o))
		default:
			sends[o.ID] = o
		}
	}
	for id, deliveries := range s.deliveries {
		sent := sends[id]
		for _, r := range deliveries {
			if sent == nil || r.Return < sent.Call {
				found = append(found, fmt.Sprintf("received before it was sent: %v", r))
			} else if want := cmp.Or(sent.MessageID, deliveries[0].MessageID); r.MessageID != want {
				found = append(found, fmt.Sprintf("send was stored twice: %s and %v", want, r))
			} else if want := cmp.Or(sent.Sequence, deliveries[0].Sequence); r.Sequence != want {
				found = append(found, fmt.Sprintf("message has two sequence numbers: %d and %v", want, r))
			}
		}
	}
	return found
}

// checkRejections reports rejected requests. Only one kind is allowed: a delete on a FIFO queue with an expired receipt
// handle.
func (s *history) checkRejections() (found []string) {
	for i := range s.ops {
		o := &s.ops[i]
		if o.Rejection != "" && (o.Kind != Delete || !o.FIFO() || !strings.Contains(o.Rejection, expiredReceipt)) {
			found = append(found, fmt.Sprintf("unexpected rejection: %v", o))
		}
	}
	return found
}

// checkEpochs verifies that each epoch has at most one primary.
func (s *history) checkEpochs() (found []string) {
	primaries := make(map[uint64]string)
	for i := range s.ops {
		o := &s.ops[i]
		if o.Kind != Claim {
			continue
		}
		if other, ok := primaries[o.Epoch]; ok && other != o.Node {
			found = append(found, fmt.Sprintf("two primaries in one epoch: %s and %v", other, o))
		}
		primaries[o.Epoch] = o.Node
	}
	return found
}

// checkSequences verifies the sequence numbers of acknowledged FIFO sends:
//   - Each number is unique.
//   - If one send returns before another starts, the later send has the higher number.
//
// The second rule also catches an old primary that still acknowledges sends after a failover. A new primary starts
// above the stored sequence limit, so the old primary's numbers are lower.
func (s *history) checkSequences() (found []string) {
	var called []*Op
	seen := make(map[uint64]*Op)
	for i := range s.ops {
		o := &s.ops[i]
		if o.Kind != Send || o.Outcome != OK || !o.FIFO() {
			continue
		}
		if other := seen[o.Sequence]; other != nil {
			found = append(found, fmt.Sprintf("duplicate sequence number: %v and %v", other, o))
		}
		seen[o.Sequence] = o
		called = append(called, o)
	}
	returned := slices.Clone(called)
	slices.SortFunc(returned, func(a, b *Op) int { return cmp.Compare(a.Return, b.Return) })
	var highest *Op // of the sends that have already returned, the one with the highest sequence number
	for _, o := range called {
		for len(returned) > 0 && returned[0].Return < o.Call {
			if highest == nil || returned[0].Sequence > highest.Sequence {
				highest = returned[0]
			}
			returned = returned[1:]
		}
		if highest != nil && o.Sequence < highest.Sequence {
			found = append(found, fmt.Sprintf("sequence number decreased: %v, then %v", highest, o))
		}
	}
	return found
}
