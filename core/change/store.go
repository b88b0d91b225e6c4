package change

import "context"

// Store is the read interface of storage. It is safe for concurrent use. These rules apply to all its methods:
//   - A read may see changes that are not durable yet, so read only data that is known to be committed.
//   - A slice passed to a callback is valid only during that call.
//   - A callback returns false to end the iteration.
//   - Errors for unreadable data wrap ErrCorrupt.
type Store interface {
	Index
	Bodies
	LaneReader
	// QueueState returns the value stored by EditPutQueueState, or nil.
	QueueState(q QID) ([]byte, error)
	// State returns the delivery record at r and whether it exists.
	State(r Ref) (MessageState, bool, error)
	// Messages walks the messages of one lane in order. It visits those with from <= sequence number < to.
	Messages(q QID, lane Place, from, to Seq, visit func(s Seq, record []byte) bool) error
	// Delayed walks the delayed messages of queue q, ordered by due time and then by sequence number. It starts at due
	// time "due" and sequence number "seq". It visits only messages that are due before dueEnd.
	Delayed(q QID, due uint64, seq Seq, dueEnd uint64, visit func(due uint64, s Seq, record []byte) bool) error
	// States walks the delivery records of r.QID starting at r, ordered by place and sequence number.
	States(r Ref, visit func(r Ref, st MessageState) bool) error
	// HoldCache keeps the store's cache from growing until release is called. A walk of a whole queue would otherwise
	// fill the cache with data that is not read again.
	HoldCache() (release func())
}

// LaneReader is the part of a Store that reads the records and the index of a queue's lanes.
type LaneReader interface {
	// Lanes walks the lane records (the values stored by EditPutLane) of queue q in order. It starts with the first
	// lane whose Place is greater than "after". Pass Place{} to start at the beginning.
	Lanes(q QID, after Place, visit func(p Place, value []byte) bool) error
	// Lane returns a copy of the record of one lane, or nil.
	Lane(q QID, p Place) ([]byte, error)
	// LaneEntries walks the entries stored by EditPutLaneEntry in order. It visits those with from <= key < to.
	LaneEntries(q QID, from, to []byte, visit func(key, value []byte) bool) error
	// Newest returns the n messages of queue q, including delayed ones, that have the highest sequence numbers below
	// "before", highest first. It skips the messages of the default lane below tailFrom. It visits every lane and due time,
	// but at most n messages of each.
	Newest(ctx context.Context, q QID, tailFrom, before Seq, n int) ([]Ref, error)
}

// Bodies is the part of a Store that reads individual messages and shared bodies.
type Bodies interface {
	// Message returns a copy of the encoded message at r, or nil if there is none.
	Message(r Ref) ([]byte, error)
	// Body returns a copy of the value stored by EditPutBody, or nil.
	Body(segment QID, s Seq) ([]byte, error)
	// SegmentBodies walks the numbers of the bodies in a segment, in order.
	SegmentBodies(segment QID, visit func(s Seq) bool) error
	// Segments walks the values stored by EditPutSegment in segment order.
	Segments(visit func(segment QID, value []byte) bool) error
}

// Index is the part of a Store that looks up queues and node-wide records.
type Index interface {
	RecordReader
	// QueueID returns the current QID of the named queue, or 0 if there is no such queue.
	QueueID(name string) (QID, error)
	// QueueRecord returns a copy of the stored configuration of queue q, or nil.
	QueueRecord(q QID) ([]byte, error)
	// Names walks the queue names that start with prefix, in order, and passes each name and its QID to visit. It
	// visits only names that sort after the "after" argument.
	Names(prefix, after string, visit func(name string, q QID) bool) error
	// Reaps walks the QIDs of deleted or purged queues whose old data has not been removed yet.
	Reaps(visit func(q QID) bool) error
	// Dedup returns a copy of a deduplication entry, or nil.
	Dedup(minute uint32, q QID, hash [16]byte) ([]byte, error)
	// DedupFrom returns the oldest minute that has deduplication entries, which are stored in one bucket per minute. If
	// there are no entries, ok is false.
	DedupFrom() (minute uint32, ok bool, err error)
}

// RecordReader is the part of an Index that reads node-wide records.
type RecordReader interface {
	// Record returns a copy of a node-wide record, or nil.
	Record(name string) ([]byte, error)
	// Records walks the node-wide records that have the prefix and sort after the given name.
	Records(prefix, after string, visit func(name string, value []byte) bool) error
	// SeekRecords walks the node-wide records that have the prefix, starting at the name "from". After each record, it
	// skips the names that sort before next. It never moves backward, so an empty next skips nothing.
	SeekRecords(prefix, from string, visit func(name string, value []byte) (next string, more bool)) error
}

// Boot describes the state of storage at startup.
type Boot struct {
	LastTime int64 // Time of the last applied Change; in a cluster, plus the time known to have passed since
	Clean    bool  // the previous shutdown was clean
}
