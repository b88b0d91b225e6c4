package storage

import (
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/bulk"
)

// Batch is the subset of *pebble.Batch that Encode uses. Implementations must copy their arguments.
type Batch interface {
	Set(key, value []byte, _ *pebble.WriteOptions) error
	SetDeferred(keyLen, valueLen int) *pebble.DeferredBatchOp
	Delete(key []byte, _ *pebble.WriteOptions) error
	SingleDelete(key []byte, _ *pebble.WriteOptions) error
	DeleteRange(start, end []byte, _ *pebble.WriteOptions) error
}

// Encode translates the edits of c to Pebble writes and appends them to b. The same change always produces the same
// writes.
//
// It returns an error if an edit is invalid. The caller must then discard b.
func Encode(c *change.Change, b Batch) error {
	e := encoder{batch: b}
	return e.change(c)
}

// encoder holds scratch buffers that a DB reuses between changes.
type encoder struct {
	batch           Batch
	key, end, value []byte
	ranges          bool // the batch contains range deletions
	// onRaise, if set, learns of a new format version before the batch that records it is written.
	onRaise func(version uint32)
}

// begin directs subsequent writes to b.
func (e *encoder) begin(b Batch) {
	e.batch = b
	e.ranges = false
}

func (e *encoder) change(c *change.Change) error {
	for i := range c.Edits {
		edit := &c.Edits[i]
		if err := e.edit(edit); err != nil {
			return fmt.Errorf("edit %d of kind %d: %w", i, edit.Kind, err)
		}
	}
	return nil
}

// set stores a value of any size under e.key.
func (e *encoder) set(value []byte) error {
	op := e.batch.SetDeferred(len(e.key), len(value))
	copy(op.Key, e.key)
	bulk.Append(op.Value[:0], value) // fills op.Value
	return op.Finish()
}

// edit encodes one edit.
func (e *encoder) edit(edit *change.Edit) error {
	switch edit.Kind {
	case change.EditPutMessage, change.EditDropMessage, change.EditPutState, change.EditDropState:
		return e.messageEdit(edit)
	case change.EditPutQueue, change.EditDropQueue, change.EditPutName, change.EditDropName,
		change.EditPutQueueState, change.EditPutLane, change.EditDropLane,
		change.EditPutLaneEntry, change.EditDropLaneEntry:
		return e.queueEdit(edit)
	case change.EditPutDedup, change.EditDropDedup, change.EditPutReap, change.EditDropReap,
		change.EditReapQueue, change.EditPutRecord, change.EditDropRecord:
		return e.nodeEdit(edit)
	case change.EditPutBody, change.EditDropBody, change.EditPutSegment, change.EditReapSegments:
		return e.bodyEdit(edit)
	case change.EditRaiseFormat:
		return e.raiseFormat(edit.Seq)
	}
	return fmt.Errorf("unknown kind")
}

func (e *encoder) raiseFormat(version change.Seq) error {
	if version != FormatVersion {
		return fmt.Errorf("%w: cannot raise the store to format %d; upgrade this node", ErrFormat, version)
	}
	if e.onRaise != nil {
		e.onRaise(FormatVersion)
	}
	return putFormat(e.batch, FormatVersion)
}

func (e *encoder) messageEdit(edit *change.Edit) error {
	if err := checkPlace(edit.Place); err != nil {
		return err
	}
	switch edit.Kind {
	case change.EditPutMessage:
		e.key = appendMessageKey(e.key[:0], edit.Ref)
		return e.set(edit.Value)
	case change.EditDropMessage:
		e.key = appendMessageKey(e.key[:0], edit.Ref)
		return e.batch.SingleDelete(e.key, nil)
	case change.EditPutState:
		e.key = appendStateKey(e.key[:0], edit.Ref)
		e.value = appendState(e.value[:0], &edit.State)
		return e.batch.Set(e.key, e.value, nil)
	default: // change.EditDropState
		e.key = appendStateKey(e.key[:0], edit.Ref)
		if edit.Single {
			return e.batch.SingleDelete(e.key, nil)
		}
		return e.batch.Delete(e.key, nil)
	}
}

func (e *encoder) queueEdit(edit *change.Edit) error {
	switch edit.Kind {
	case change.EditPutQueue:
		e.key = appendQID(e.key[:0], spaceQueue, edit.QID)
		return e.set(edit.Value)
	case change.EditDropQueue:
		e.key = appendQID(e.key[:0], spaceQueue, edit.QID)
		if err := e.batch.Delete(e.key, nil); err != nil {
			return err
		}
		e.key = appendQueueStateKey(e.key[:0], edit.QID)
		return e.batch.Delete(e.key, nil)
	case change.EditPutQueueState:
		e.key = appendQueueStateKey(e.key[:0], edit.QID)
		return e.set(edit.Value)
	case change.EditPutName:
		e.key = append(append(e.key[:0], spaceName), edit.Key...)
		e.value = appendName(e.value[:0], edit.QID)
		return e.batch.Set(e.key, e.value, nil)
	case change.EditPutLaneEntry:
		e.key = appendLaneEntryKey(e.key[:0], edit.QID, edit.Key)
		return e.set(edit.Value)
	case change.EditDropLaneEntry:
		e.key = appendLaneEntryKey(e.key[:0], edit.QID, edit.Key)
		return e.batch.Delete(e.key, nil)
	case change.EditDropName:
		e.key = append(append(e.key[:0], spaceName), edit.Key...)
		return e.batch.Delete(e.key, nil)
	}
	if err := checkPlace(edit.Place); err != nil {
		return err
	}
	e.key = appendLaneKey(e.key[:0], edit.QID, edit.Place)
	if edit.Kind == change.EditPutLane {
		return e.set(edit.Value)
	}
	return e.batch.Delete(e.key, nil)
}

func (e *encoder) nodeEdit(edit *change.Edit) error {
	switch edit.Kind {
	case change.EditPutDedup:
		if len(edit.Key) != dedupHashBytes {
			return fmt.Errorf("deduplication hash of %d bytes, want %d", len(edit.Key), dedupHashBytes)
		}
		e.key = appendDedupKey(e.key[:0], edit.Minute, edit.QID, edit.Key)
		return e.set(edit.Value)
	case change.EditDropDedup:
		e.key = appendDedupMinute(e.key[:0], 0)
		e.end = appendDedupMinute(e.end[:0], edit.Minute)
		return e.dropRange()
	case change.EditPutReap:
		e.key = appendQID(e.key[:0], spaceReap, edit.QID)
		e.value = append(e.value[:0], reapVersion)
		return e.batch.Set(e.key, e.value, nil)
	case change.EditDropReap:
		e.key = appendQID(e.key[:0], spaceReap, edit.QID)
		return e.batch.Delete(e.key, nil)
	case change.EditPutRecord:
		e.key = append(append(e.key[:0], spaceRecord), edit.Key...)
		return e.set(edit.Value)
	case change.EditDropRecord:
		e.key = append(append(e.key[:0], spaceRecord), edit.Key...)
		return e.batch.Delete(e.key, nil)
	}
	for _, space := range [...]byte{spaceMessage, spaceDelayed, spaceState, spaceLane} {
		e.key = appendQID(e.key[:0], space, edit.QID)
		e.end = successor(append(e.end[:0], e.key...))
		if err := e.dropRange(); err != nil {
			return err
		}
	}
	return nil
}

func (e *encoder) bodyEdit(edit *change.Edit) error {
	switch edit.Kind {
	case change.EditPutBody:
		e.key = appendSeq(appendQID(e.key[:0], spaceBody, edit.QID), edit.Seq)
		return e.set(edit.Value)
	case change.EditDropBody:
		e.key = appendSeq(appendQID(e.key[:0], spaceBody, edit.QID), edit.Seq)
		return e.batch.Delete(e.key, nil)
	case change.EditPutSegment:
		e.key = appendQID(e.key[:0], spaceSegment, edit.QID)
		return e.set(edit.Value)
	}
	for _, space := range [...]byte{spaceBody, spaceSegment} {
		e.key = appendQID(e.key[:0], space, edit.QID)
		e.end = successor(appendQID(e.end[:0], space, change.QID(edit.Seq)))
		if err := e.dropRange(); err != nil {
			return err
		}
	}
	return nil
}

// dropRange deletes the keys in [e.key, e.end). An empty range writes nothing.
func (e *encoder) dropRange() error {
	if string(e.key) >= string(e.end) {
		return nil
	}
	e.ranges = true
	return e.batch.DeleteRange(e.key, e.end, nil)
}

// position writes p to the batch, as the position of the last applied change.
func (e *encoder) position(p position) error {
	e.key = append(e.key[:0], keyPosition...)
	e.value = p.append(e.value[:0])
	return e.batch.Set(e.key, e.value, nil)
}
