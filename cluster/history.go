package cluster

import (
	"cmp"

	"github.com/leasemq/broker/core/change"
)

// Relation is the result of comparing one store's history with another's.
type Relation uint8

// Results of CompareHistories.
const (
	Undecided Relation = iota // unknown: one of the stores has recorded too little of its history
	Prefix                    // the other store has applied every change that the local store has applied
	NotPrefix                 // the local store has applied a record that the other store has not
)

// CompareHistories determines whether the local history is a prefix of the other one. It does not need the log.
//
// Epoch and sequence numbers prove nothing on their own, because both are reused after the log loses records. The
// comparison relies on other facts:
//   - The hash of an epoch's first record covers all earlier history and the ID of the primary's process.
//   - Only that process writes in the epoch, and it never reuses a sequence number.
//
// Suppose two stores both began an epoch with the same record. By these facts, they share all history before that epoch
// and apply the same records within it. The store that got further in the epoch therefore has all the changes that the
// other store applied up to that point.
func CompareHistories(local, other change.History) Relation {
	at := local.At
	if t, ok := transitionInto(local, at); ok && at.Seq == 0 {
		// The store was just reseeded, which changed its position but not its data. Compare the position from before
		// the reseed.
		at = t.From
	}
	if at == (change.LogPosition{}) {
		return Prefix
	}
	end := other.At
	skipped := compareEpochs(other.At, at) < 0
	for _, t := range other.Transitions {
		if compareEpochs(t.From, at) == 0 {
			end = t.From
		}
		if compareEpochs(t.From, at) < 0 && compareEpochs(at, t.To) < 0 {
			skipped = true
		}
	}
	ours, oursKnown := transitionInto(local, at)
	theirs, theirsKnown := transitionInto(other, at)
	switch endKnown := compareEpochs(end, at) == 0; {
	case endKnown && end.Hash == at.Hash:
		// The other store's part in this epoch ends with the same data as the local store's. Hashes show this better
		// than sequence numbers, because a heartbeat raises the sequence number without changing the data.
		return Prefix
	case endKnown && end.Seq <= at.Seq, !endKnown && skipped:
		return NotPrefix
	case oursKnown && theirsKnown && ours.To.Hash != theirs.To.Hash:
		return NotPrefix
	case oursKnown && theirsKnown && endKnown:
		return Prefix
	}
	return Undecided
}

// Forked reports whether two histories are known to conflict. They conflict if each contains a record that the other
// lacks.
func Forked(a, b change.History) bool {
	return CompareHistories(a, b) == NotPrefix && CompareHistories(b, a) == NotPrefix
}

// transitionInto searches h.Transitions for the transition into the epoch that contains the given log position.
func transitionInto(h change.History, at change.LogPosition) (change.Transition, bool) {
	for _, t := range h.Transitions {
		if compareEpochs(t.To, at) == 0 {
			return t, true
		}
	}
	return change.Transition{}, false
}

func compareEpochs(a, b change.LogPosition) int {
	return cmp.Or(cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Epoch, b.Epoch))
}
