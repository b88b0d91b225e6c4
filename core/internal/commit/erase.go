package commit

import (
	"errors"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
)

// eraseState says whether a segment must lose its unused bodies, however little space that frees. The store keeps only the
// oldest such segment, in record.EraseFrom. After a restart, all segments from that one on are due.
type eraseState uint8

const (
	eraseNone    eraseState = iota
	eraseDue                // the next bodyCollection includes the segment
	eraseBlocked            // a bodyCollection met damage or missed a reference; the next waits until one is removed
)

// Erase makes a bodyCollection delete the segment's unused bodies, even if the broker restarts first. It closes the segment.
// If the caller removes a reference to the segment, it must do so in the same batch.
func (t *BodyStore) Erase(batch *Batch, id change.QID) {
	seg := t.byID[id]
	if seg == nil {
		return
	}
	seg.erase = eraseDue
	if seg == t.open {
		t.closeSegment(batch)
	}
	if t.eraseFrom == 0 || id < t.eraseFrom {
		t.putEraseFrom(batch, id)
	}
}

// EraseUnused calls Erase for every segment that may hold an unused body.
func (t *BodyStore) EraseUnused(batch *Batch) {
	for _, seg := range t.order {
		if seg.mayHaveUnused && !seg.dead {
			t.Erase(batch, seg.id)
		}
	}
}

// advanceEraseFrom moves record.EraseFrom past the segments that need no more erasing. The Reaper removes those that have no
// references, also after a restart.
func (t *BodyStore) advanceEraseFrom(batch *Batch) {
	var from change.QID
	for _, seg := range t.order {
		if seg.erase != eraseNone && seg.live > 0 {
			from = seg.id
			break
		}
	}
	if from != t.eraseFrom {
		t.putEraseFrom(batch, from)
	}
}

func (t *BodyStore) putEraseFrom(batch *Batch, from change.QID) {
	t.eraseFrom = from
	if from == 0 {
		batch.Put(change.Edit{Kind: change.EditDropRecord, Key: []byte(record.EraseFrom)})
	} else {
		batch.Put(record.PutSeq(record.EraseFrom, change.Seq(from)))
	}
}

// readEraseFrom returns the value of record.EraseFrom, or 0.
func readEraseFrom(store change.Index) (change.QID, error) {
	from, err := record.ReadSeq(store, record.EraseFrom)
	if errors.Is(err, change.ErrCorrupt) {
		return 1, nil // erasing more than was asked for costs only time
	}
	return change.QID(from), err
}
