package commit

import (
	"errors"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// pruneSegments is the number of segments whose bodies PruneErased marks at a time, which bounds its memory.
const pruneSegments = 512

// PruneErased does at once what the Reaper has yet to do: it deletes the data of purged and deleted queues, and the erased
// shared bodies. No engine may be using the store. Reads need not see the edits that were passed to write.
//
// It reports whether it has kept bodies that may be erased, because a damaged message could refer to them.
func PruneErased(store change.Store, write func(change.Edit) error) (incomplete bool, _ error) {
	p := pruner{store: store, write: write, released: map[change.QID]int64{}}
	if err := p.reapQueues(); err != nil {
		return false, err
	}
	segments, err := p.erasedSegments()
	if err != nil {
		return false, err
	}
	for some := range slices.Chunk(segments, pruneSegments) {
		if err := p.sweep(some); err != nil {
			return false, err
		}
	}
	return p.incomplete, nil
}

type pruner struct {
	store      change.Store
	write      func(change.Edit) error
	released   map[change.QID]int64 // by segment, the references that reapQueues has removed
	incomplete bool                 // a segment has kept its erased bodies because of damage
}

// prunedSegment is a segment that may hold erased bodies.
type prunedSegment struct {
	id   change.QID
	live int64 // reference count
}

// reapQueues deletes the data of purged and deleted queues. Their markers remain for the Reaper.
func (p *pruner) reapQueues() error {
	var queues []change.QID
	err := p.store.Reaps(func(qid change.QID) bool {
		queues = append(queues, qid)
		return true
	})
	if err != nil {
		return err
	}
	for _, qid := range queues {
		if err := p.walkReferences(qid, func(ref *message.BodyRef) { p.released[ref.Segment()]++ }); err != nil {
			return err
		}
		if err := p.write(change.Edit{Kind: change.EditReapQueue, Ref: change.Ref{QID: qid}}); err != nil {
			return err
		}
	}
	return nil
}

func (p *pruner) walkReferences(qid change.QID, visit func(*message.BodyRef)) error {
	return record.WalkMessages(p.store, qid, func(_ change.Ref, rec []byte) bool {
		if ref := message.RecordRef(rec); ref != nil {
			visit(ref)
		}
		return true
	})
}

// erasedSegments stores the reference counts that reapQueues has changed, and deletes the segments that have no references.
// It returns the others that may hold erased bodies.
func (p *pruner) erasedSegments() (segments []prunedSegment, _ error) {
	from, err := readEraseFrom(p.store)
	if err != nil {
		return nil, err
	}
	var failure error
	err = p.store.Segments(func(id change.QID, value []byte) bool {
		var live int64
		if live, failure = record.DecodeSegment(value); failure != nil {
			return false
		}
		live -= p.released[id]
		switch {
		case live == 0:
			failure = p.write(change.Edit{Kind: change.EditReapSegments, Ref: change.Ref{QID: id, Seq: change.Seq(id)}})
		case live < 0: // the count is wrong, so any body may be in use
			p.incomplete = true
		case p.released[id] > 0:
			count := record.AppendSegment(nil, live)
			failure = p.write(change.Edit{Kind: change.EditPutSegment, Ref: change.Ref{QID: id}, Value: count})
			segments = append(segments, prunedSegment{id, live})
		case from != 0 && id >= from:
			segments = append(segments, prunedSegment{id, live})
		}
		return failure == nil
	})
	return segments, errors.Join(err, failure)
}

// sweep deletes the segments' bodies that no message refers to.
func (p *pruner) sweep(segments []prunedSegment) error {
	references := map[change.QID]int64{}
	for _, seg := range segments {
		references[seg.id] = 0
	}
	used := map[change.Seq]struct{}{}
	mark := func(ref *message.BodyRef) {
		if _, wanted := references[ref.Segment()]; wanted {
			references[ref.Segment()]++
			used[ref.Seq()] = struct{}{}
		}
	}
	err := record.WalkQueues(p.store, func(qid change.QID) error {
		if st, err := record.ReadQueueState(p.store, qid); err == nil && st.Shared == 0 {
			return nil
		}
		return p.walkReferences(qid, mark)
	})
	if err != nil {
		return err
	}
	for _, seg := range segments {
		if references[seg.id] < seg.live {
			p.incomplete = true // a damaged message may refer to any of the bodies
			continue
		}
		var failure error
		err := p.store.SegmentBodies(seg.id, func(s change.Seq) bool {
			if _, found := used[s]; !found {
				failure = p.write(change.Edit{Kind: change.EditDropBody, Ref: change.Ref{QID: seg.id, Seq: s}})
			}
			return failure == nil
		})
		if err := errors.Join(err, failure); err != nil {
			return err
		}
	}
	return nil
}
