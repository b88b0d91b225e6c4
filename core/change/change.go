// Package change is the contract between the core, storage and the cluster. Its main type is Change, a list of edits
// that is committed atomically. It also defines the binary encoding of a Change, and the interfaces for committing
// changes and reading stored state.
package change

// EditKind is the operation that an Edit performs. The values are persisted and never reused.
type EditKind uint8

// Edit kinds. Each comment lists the fields of Edit that the kind uses. Storage does not interpret Value.
//
// A shared body is a message body that is stored once for several queues. Shared bodies are grouped into segments, and
// a segment is normally deleted as a whole. Edits for shared bodies carry the segment ID in QID.
const (
	EditPutMessage    EditKind = 1  // stores the message record Value at Ref
	EditDropMessage   EditKind = 2  // deletes the message at Ref
	EditPutState      EditKind = 3  // stores State as the delivery record of the message at Ref
	EditDropState     EditKind = 4  // deletes the delivery record of the message at Ref; see Edit.Single
	EditPutQueue      EditKind = 5  // stores Value as the configuration of queue QID
	EditDropQueue     EditKind = 6  // deletes the configuration and state of queue QID
	EditPutName       EditKind = 7  // maps the queue name Key to QID
	EditDropName      EditKind = 8  // deletes the queue name Key
	EditPutQueueState EditKind = 9  // stores Value as the counters and cursors of queue QID
	EditPutLane       EditKind = 10 // stores Value as the cursor and message count of lane Place in queue QID
	EditDropLane      EditKind = 11 // deletes the record of lane Place in queue QID
	EditPutDedup      EditKind = 12 // stores the deduplication entry Value under Minute, QID and the 16-byte hash Key
	EditDropDedup     EditKind = 13 // deletes all deduplication entries from before Minute
	EditPutReap       EditKind = 14 // marks the data of the deleted or purged queue QID for removal
	EditDropReap      EditKind = 15 // removes the marker that EditPutReap wrote for QID
	EditReapQueue     EditKind = 16 // deletes all messages, delivery records and lanes of queue QID
	EditPutRecord     EditKind = 17 // stores Value as the node-wide record named Key
	EditDropRecord    EditKind = 18 // deletes the node-wide record named Key
	EditPutBody       EditKind = 19 // stores Value as shared body number Seq in body segment QID
	EditPutSegment    EditKind = 20 // stores Value as the reference count of body segment QID
	EditReapSegments  EditKind = 21 // deletes a range of body segments; QID holds the first ID and Seq the last
	EditPutLaneEntry  EditKind = 22 // stores Value under Key in the lane index of queue QID
	EditDropLaneEntry EditKind = 23 // deletes Key from the lane index of queue QID
	EditDropBody      EditKind = 24 // deletes shared body number Seq from body segment QID
	EditRaiseFormat   EditKind = 25 // raises the store's format version to Seq
)

// Edit is one write to storage. It has the same effect on every node, because applying it does not involve reading
// stored data, the clock or random numbers.
type Edit struct {
	Kind EditKind
	// Single applies only to EditDropState. It is true if the delivery record being deleted was written exactly once,
	// and by this process. Storage may then use Pebble's SingleDelete, a cheaper deletion that is safe only for a key
	// that was written once.
	Single bool
	Ref
	Minute uint32 // minutes since the Unix epoch
	Key    []byte
	Value  []byte
	State  MessageState
}

// MaxBytes is the maximum size of an encoded Change, with the highest limit on message bodies.
const MaxBytes = 820 << 20

// Change is a list of edits that storage applies atomically and in order. It may hold the edits of many operations,
// such as publishes and settlements, but one operation is never split between two Changes.
//
// Keys and values must not be modified until the commit completes.
type Change struct {
	Time  int64 // when the Change stopped accepting edits, in Unix milliseconds
	Edits []Edit
}

// MessageState is a delivery record: the stored lease and counters of a message that has been received. The broker may
// postpone writing the record, so a received message can lack one, especially after a crash.
type MessageState struct {
	VisibleAt     int64  // when the message is ready again, in Unix milliseconds
	FirstReceived int64  // Unix milliseconds
	Receives      uint32 // receive count reported to consumers
	// Failures counts the failed deliveries. It determines the redelivery delay and when the message is dead-lettered.
	Failures uint32
	Nonce    uint32 // identifies the latest delivery; a receipt with another nonce is stale
	Flags    StateFlags
}

// Redeliveries returns the number of deliveries before the latest one, for clients that give up on a message at some
// count. A delivery counts if it failed or if its consumer released it. All those that merely ended with a session or
// with the broker count as one, because the message was probably only prefetched.
func (s *MessageState) Redeliveries() uint32 {
	earlier := max(s.Receives, 1) - 1
	releases := s.Flags.Releases()
	if releases == MaxReleases { // the true number is unknown, and a client must still reach its limit
		return earlier
	}
	return min(earlier, s.Failures+uint32(releases)+1)
}

// StateFlags holds StateSession in its lowest bit, and the number of releases in the others.
type StateFlags uint8

// MaxReleases is the highest number of releases that fits in StateFlags.
const MaxReleases = 127

// Releases returns how often a session has requeued the message on purpose and without a failure, up to MaxReleases.
func (f StateFlags) Releases() uint8 { return uint8(f >> 1) }

// WithReleases returns f with n releases. The number must not exceed MaxReleases.
func (f StateFlags) WithReleases(n uint8) StateFlags { return f&StateSession | StateFlags(n<<1) }

// StateSession marks a lease that lasts as long as a client's session. A broker restart ends the session, so the
// message is then ready for redelivery at once.
const StateSession StateFlags = 1 << 0

// Pos is the position of a committed Change in the order of commits.
type Pos uint64

// LogPosition is how far a node has applied the replication log. The zero value precedes the first record.
//
// A node skips stale records, such as those written by a deposed primary. All other records are called valid.
type LogPosition struct {
	Generation uint32   // log generation
	Epoch      uint32   // current epoch; it increases each time a node becomes primary
	Seq        uint64   // sequence number of the last log record processed, even if it was skipped as stale
	Hash       [16]byte // hash of the newest valid record; the next one must carry it to be valid
	Time       int64    // timestamp of the newest valid record, in Unix milliseconds
}

// Transition records the point at which a store entered a new epoch or log generation.
type Transition struct {
	From LogPosition // the last position stored in the previous epoch
	To   LogPosition // the first position in the new one
}

// History describes how a replicated store reached its position.
type History struct {
	At LogPosition
	// Transitions lists the recent changes of epoch or generation, in no particular order.
	Transitions []Transition
}

// Committer makes changes durable. A standalone node writes them to storage, and a cluster writes them to the
// replication log.
type Committer interface {
	// Submit starts to commit c. It may block to apply backpressure. It takes no context, because a commit cannot be
	// canceled.
	//
	// The done callback runs exactly once, on another goroutine, and in submission order. A nil error means that c is
	// durable. Any other result means that the outcome is unknown and the node must stop.
	Submit(c *Change, done func(pos Pos, err error))
}
