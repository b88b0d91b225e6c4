// Package repair makes a store consistent again after the salvage of a damaged one. It runs offline, without an engine.
package repair

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// batchEdits is the number of edits that Repair commits at a time.
const batchEdits = 1024

// Store holds the records that could be read from a damaged store. Any record may be missing or outdated. The
// records for lanes and body segments are always missing; Repair rebuilds them.
type Store interface {
	change.Index
	change.Bodies
	// QueueState and State are those of [change.Store].
	QueueState(q change.QID) ([]byte, error)
	State(r change.Ref) (change.MessageState, bool, error)
	// Scan visits every record of one type in key order. The type is identified by the kind of edit that writes it.
	Scan(kind change.EditKind, visit func(r change.Ref, value []byte) error) error
	Commit(edits []change.Edit) error
}

// Queue describes a queue after Repair.
type Queue struct {
	Name         string `json:"name"`
	Messages     int64  `json:"messages"`
	Expected     *int64 `json:"expected"` // message count stored before the repair; nil if it was lost
	SettingsLost bool   `json:"settings_lost"`
}

// repairer holds the progress of Repair.
type repairer struct {
	store    Store
	queues   map[change.QID]*queueRepair
	current  map[string]change.QID     // newest QID found for each queue name
	segments map[change.QID]int64      // reference counts of the body segments
	newIDs   map[change.QID]change.QID // the ID of each bound queue, by its ID before the repair
	highest  change.Seq                // the highest sequence number or QID found
	edits    []change.Edit
	err      error // the first commit error
}

// queueRepair collects the data that survives under one QID in a damaged store.
type queueRepair struct {
	name string
	rec  *record.Queue // the queue's configuration record; nil if it was lost
	// kind is the queue's kind as inferred from its messages. It is used if the configuration record was lost.
	kind    settings.QueueKind
	removed bool // this QID belongs to a deleted queue or was replaced by a purge
	state   record.QueueState
	lanes   map[change.Place]record.Lane
	// stopped holds the lanes in which the repair has found a message that was never received. The rebuilt cursor of
	// such a lane must not advance any further.
	stopped map[change.Place]bool
}

// Repair makes a salvaged store consistent:
//   - It recomputes all counts, cursors and indexes from the messages.
//   - It removes records that refer to lost data.
//   - It recreates lost queues with default settings and unlimited retention.
//
// It returns the queues sorted by name. The store must not be in use by an engine.
func Repair(store Store) ([]Queue, error) {
	rp := &repairer{
		store:    store,
		queues:   map[change.QID]*queueRepair{},
		current:  map[string]change.QID{},
		segments: map[change.QID]int64{},
		newIDs:   map[change.QID]change.QID{},
	}
	err := errors.Join(
		rp.loadQueues(),
		store.Scan(change.EditPutBody, func(r change.Ref, _ []byte) error {
			// Start each body segment's reference count at zero. The reaper later removes any segment whose count stays
			// zero.
			rp.segments[r.QID] = 0
			rp.highest = max(rp.highest, r.Seq)
			return nil
		}),
		store.Scan(change.EditPutMessage, rp.countMessage),
		store.Scan(change.EditPutState, func(r change.Ref, _ []byte) error {
			rec, err := store.Message(r)
			if rec == nil {
				rp.put(change.Edit{Kind: change.EditDropState, Ref: r})
			}
			return err
		}),
		// Delete the records that link queues to their dead-letter queues. writeQueue creates them again.
		store.Records(record.SourceRecords, "", func(name string, _ []byte) bool {
			rp.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(name)})
			return true
		}),
	)
	for id, references := range rp.segments {
		rp.put(change.Edit{
			Kind:  change.EditPutSegment,
			Ref:   change.Ref{QID: id},
			Value: record.AppendSegment(nil, references),
		})
	}
	if len(rp.segments) > 0 { // a request to erase bodies may have been lost, or belong to a queue that is removed below
		rp.put(record.PutSeq(record.EraseFrom, 1))
	}
	var all []Queue
	for _, qid := range slices.Sorted(maps.Keys(rp.queues)) {
		if q := rp.queues[qid]; !q.removed {
			all = append(all, rp.writeQueue(qid, q))
			continue
		}
		for _, kind := range []change.EditKind{change.EditDropQueue, change.EditReapQueue, change.EditDropReap} {
			rp.put(change.Edit{Kind: kind, Ref: change.Ref{QID: qid}})
		}
	}
	slices.SortFunc(all, func(a, b Queue) int { return cmp.Compare(a.Name, b.Name) })
	err = errors.Join(err, store.Records(record.BindingPrefix, "", rp.repairBinding), rp.repairBroadcasts())
	// The stored limit may be lost or older than the messages. New messages must sort after all of them.
	limit, limitErr := record.ReadSeq(store, record.SeqLimit)
	rp.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(record.JobsIndexedBelow)}) // jobs may have lost their records
	rp.put(record.PutSeq(record.SeqLimit, max(limit, rp.highest+1)))
	return all, errors.Join(err, limitErr, rp.err, store.Commit(rp.edits))
}

func (rp *repairer) put(e change.Edit) {
	if rp.edits = append(rp.edits, e); len(rp.edits) == batchEdits {
		err := rp.store.Commit(rp.edits)
		rp.err = cmp.Or(rp.err, err)
		rp.edits = nil
	}
}

func (rp *repairer) queue(qid change.QID) *queueRepair {
	rp.highest = max(rp.highest, change.Seq(qid))
	if rp.queues[qid] == nil {
		rp.queues[qid] = &queueRepair{lanes: map[change.Place]record.Lane{}, stopped: map[change.Place]bool{}}
	}
	return rp.queues[qid]
}

// loadQueues finds the queues in the store. Each queue has a configuration record and an entry in the name index.
// Either one is enough if the other was lost.
func (rp *repairer) loadQueues() error {
	setName := func(name string, qid change.QID) {
		if other := rp.current[name]; other != 0 && other != qid {
			// Two QIDs have the same queue name. The lower QID is older, and is left over from before a deletion or
			// purge.
			rp.queue(min(other, qid)).removed = true
		}
		rp.queue(qid).name = name
		rp.current[name] = max(qid, rp.current[name])
	}
	return errors.Join(
		rp.store.Scan(change.EditPutQueue, func(r change.Ref, value []byte) error {
			if rec, err := record.DecodeQueue(value); err == nil {
				rp.queue(r.QID).rec = rec
				setName(rec.Name, r.QID)
			}
			return nil
		}),
		rp.store.Names("", "", func(name string, qid change.QID) bool {
			setName(name, qid)
			rp.put(change.Edit{Kind: change.EditDropName, Key: []byte(name)}) // writeQueue rebuilds this index
			return true
		}),
		rp.store.Reaps(func(qid change.QID) bool {
			rp.queue(qid).removed = true
			return true
		}),
	)
}

// countMessage adds a message to the counts of its queue, or deletes the message if its body is lost.
func (rp *repairer) countMessage(r change.Ref, rec []byte) error {
	q := rp.queue(r.QID)
	rp.highest = max(rp.highest, r.Seq)
	if q.removed {
		return nil
	}
	var m message.Stored
	readable := message.CheckRecord(rec) == nil && message.Decode(rec, &m) == nil
	if ref := m.BodyRef(); readable && ref != nil {
		body, err := rp.store.Body(ref.Segment(), ref.Seq())
		if err != nil {
			return err
		}
		if readable = body != nil; readable {
			q.state.Shared++
			q.state.SharedBytes += int64(ref.Length())
			rp.segments[ref.Segment()]++
		}
	}
	if !readable {
		rp.put(change.Edit{Kind: change.EditDropMessage, Ref: r})
		rp.put(change.Edit{Kind: change.EditDropState, Ref: r})
		return nil
	}
	_, received, err := rp.store.State(r)
	q.add(r, rec, received)
	q.state.Bytes += message.CountedBytes(rec)
	q.state.OldestAt = min(cmp.Or(q.state.OldestAt, m.EnqueuedAt), m.EnqueuedAt)
	if r.Place.Kind == change.PlacePriority {
		q.kind = settings.KindPriority
	} else if r.Place.Kind == change.PlaceGroup && len(m.DedupID) > 0 {
		q.kind = settings.KindFIFO
	}
	return err
}

// add counts the next message of a lane and rebuilds the lane's cursor. The cursor ends up at the first message that
// has never been received.
func (q *queueRepair) add(r change.Ref, rec []byte, received bool) {
	q.state.Messages++
	if received {
		q.state.Received++
	}
	if r.Place.Kind == change.PlaceDelayed {
		if !received {
			q.state.Delayed++
		} else if q.state.Delayed == 0 {
			q.state.DueCursor = r.Place.N
			q.state.DueSeq = r.Seq + 1
		}
		return
	}
	lane := q.lanes[r.Place]
	if !received {
		q.stopped[r.Place] = true
	} else if !q.stopped[r.Place] {
		lane.Cursor = r.Seq + 1
	}
	if lane.Count == 0 {
		lane.Head = record.HeadOf(r.Seq, rec)
	}
	lane.Count++
	q.lanes[r.Place] = lane
}

// writeQueue writes the record, indexes, lanes and counts of a queue.
func (rp *repairer) writeQueue(qid change.QID, q *queueRepair) Queue {
	if q.name == "" {
		q.name = fmt.Sprintf("salvaged-%x", uint64(qid))
		if q.kind == settings.KindFIFO {
			q.name += ".fifo" // SQS requires this suffix
		}
	}
	result := Queue{Name: q.name, Messages: q.state.Messages, SettingsLost: q.rec == nil}
	if q.rec == nil {
		if q.state.Messages == 0 && strings.HasSuffix(q.name, ".fifo") {
			q.kind = settings.KindFIFO
		}
		q.rec = &record.Queue{
			Name:       q.name,
			ID:         qid,
			CreatedAt:  q.state.OldestAt,
			ModifiedAt: q.state.OldestAt,
			Config:     new(settings.UnlimitedQueueConfig(q.kind)),
		}
		q.rec.Config.SetExplicit("retention") // the lost settings may have overridden a policy's retention period
	}
	var old record.QueueState
	stored, err := rp.store.QueueState(qid)
	if err == nil && stored != nil {
		old, err = record.DecodeQueueState(stored)
	}
	if err == nil && old != (record.QueueState{}) {
		result.Expected = &old.Messages
	}
	q.state.Cursor = q.lanes[change.Place{}].Cursor
	q.state.Watermark = old.Watermark
	q.state.Ordinal = max(old.Ordinal, uint64(q.state.Messages))
	delete(q.lanes, change.Place{})
	for place, lane := range q.lanes {
		if len(q.lanes) <= record.MaxUnindexedLanes {
			lane.Head = record.Head{} // the queue needs no lane index
		}
		q.state.IndexFrom = min(cmp.Or(q.state.IndexFrom, lane.Head.Seq), lane.Head.Seq)
		record.MoveHead(change.Ref{QID: qid, Place: place}, record.Head{}, lane.Head, 0, rp.put)
		rp.put(change.Edit{Kind: change.EditPutLane, Ref: change.Ref{QID: qid, Place: place}, Value: lane.Append(nil)})
	}
	rp.put(change.Edit{Kind: change.EditPutQueue, Ref: change.Ref{QID: qid}, Value: record.EncodeQueue(q.rec)})
	rp.put(change.Edit{Kind: change.EditPutName, Ref: change.Ref{QID: qid}, Key: []byte(q.name)})
	rp.put(change.Edit{Kind: change.EditPutQueueState, Ref: change.Ref{QID: qid}, Value: q.state.Append(nil)})
	if deadLetter := settings.DeadLetterName(q.rec.Config.Redelivery.DeadLetterQueue, q.name); deadLetter != "" {
		rp.put(record.PutSource(deadLetter, q.name))
	}
	return result
}

// repairBroadcasts rewrites each broadcast for the present IDs of its remaining targets, and deletes the unreadable ones.
func (rp *repairer) repairBroadcasts() error {
	all, err := record.ReadBroadcasts(rp.store)
	if err != nil && !errors.Is(err, change.ErrCorrupt) {
		return err
	}
	err = rp.store.Records(record.BroadcastPrefix, "", func(name string, _ []byte) bool {
		rp.put(change.Edit{Kind: change.EditDropRecord, Key: []byte(name)})
		return true
	})
	for _, b := range all {
		rp.highest = max(rp.highest, b.Seq) // its targets are older
		var left []change.QID
		for i, id := range b.Targets {
			if !b.Done(i) {
				left = append(left, cmp.Or(rp.newIDs[id], id))
			}
		}
		slices.Sort(left)
		b.Targets = slices.Compact(left)
		if len(left) > 0 && message.CheckRecord(b.Message) == nil &&
			message.Decode(b.Message, new(message.Stored)) == nil {
			rp.put(b.Put(b.Encode()))
		}
	}
	return err
}

// repairBinding updates the queue ID in a stored binding, because the repair may have changed that ID. It finds the
// queue by name, and deletes the binding if the queue no longer exists.
func (rp *repairer) repairBinding(name string, value []byte) bool {
	edit := change.Edit{Kind: change.EditDropRecord, Key: []byte(name)}
	if b, err := record.DecodeBinding(name, value); err == nil {
		if q := rp.queues[rp.current[b.Queue]]; q != nil && !q.removed {
			rp.newIDs[b.QueueID] = q.rec.ID
			b.QueueID = q.rec.ID
			edit.Kind = change.EditPutRecord
			edit.Value = b.Append(nil)
		}
	}
	rp.put(edit)
	return true
}
