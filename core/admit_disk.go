package core

import (
	"slices"

	"github.com/leasemq/broker/core/discard"
)

// storesMessages reports whether the operation adds a message to a stored queue, or retains one. A full disk refuses
// such an operation as a whole. Settlements and records do not count, because consumers need them.
func (l *queueOpsList) storesMessages() bool {
	stores := func(p queueOps) bool { return p.q.memory == nil && len(p.pending) > 0 }
	return slices.ContainsFunc(l.parts, stores) || slices.ContainsFunc(l.retain, (*fanout).storesRetained)
}

// storesRetained reports whether the publish writes a retained message now. Clearing one takes no space.
func (f *fanout) storesRetained() bool {
	return f.retainsNow() && len(f.msgs) > 0 && f.retainedRecord() != nil
}

// skipsStored reports whether the disk is full, and the publish goes ahead without its stored copies. A deferred
// publish does not, because it can wait in its copy queue.
func (f *fanout) skipsStored(l *queueOpsList) bool {
	p := f.publish
	return l.noSpace != nil && p.Unreliable && p.SkipFull && p.deferred == nil
}

// skipRetainedIfFull makes a publish that goes ahead without its stored copies leave the retained message as it is.
func (f *fanout) skipRetainedIfFull(l *queueOpsList) {
	if f.skipsStored(l) && f.storesRetained() {
		f.skipsRetained = true
		f.publish.Retain = false
	}
}

// discardStoredCopies removes the stored queues from parts, and counts their copies as discarded.
func (l *queueOpsList) discardStoredCopies(parts []queueOps) []queueOps {
	kept := parts[:0]
	for _, p := range parts {
		if p.q.memory != nil {
			kept = append(kept, p)
			continue
		}
		for range p.pending {
			l.noteDiscard(discard.Refused, p.q.name)
		}
	}
	return kept
}

// refuseOffline takes the place of a broadcast while the disk is full. A copy for one of the queues either fails the
// publish or counts as discarded. The targets of one queue must be adjacent.
func (f *fanout) refuseOffline(l *queueOpsList, targets []target) error {
	for n := 0; len(targets) > 0; targets = targets[n:] {
		n = targetsOfFirstQueue(targets)
		for i := range f.msgs {
			if f.isScheduled(i) {
				continue
			}
			switch b, err := f.selectedBy(l, targets[:n], i); {
			case err != nil:
				return err
			case b == nil: // no binding of this queue selects the message
			case f.skipsStored(l):
				l.noteDiscard(discard.Refused, b.Queue)
				f.outcomes.discarded(i, b, discard.Refused)
			default:
				return l.noSpace
			}
		}
	}
	return nil
}
