package change

import "fmt"

// Seq is a node-wide sequence number that orders messages. An engine counts up from the time of its start in Unix
// nanoseconds, so a Seq is never reused, even if an older copy of the store is restored (ADR 22).
type Seq uint64

// AppendPadded appends s as 20 decimal digits, so that sequence numbers sort as strings.
func (s Seq) AppendPadded(b []byte) []byte {
	var digits [20]byte
	for i := len(digits) - 1; i >= 0; i, s = i-1, s/10 {
		digits[i] = '0' + byte(s%10)
	}
	return append(b, digits[:]...)
}

// MaxSeq is greater than the sequence number of any message.
const MaxSeq = Seq(1<<64 - 1)

// QID identifies an incarnation of a queue. An incarnation starts when the queue is created or purged, and ends with
// the next purge or deletion. A QID is never reused.
type QID uint64

// PlaceKind identifies a type of lane. A lane is an ordered list of messages within a queue, such as the messages of
// one priority or one message group.
type PlaceKind uint8

// Lane types. The values are persisted.
const (
	PlaceTail     PlaceKind = 0 // the default lane; N is 0
	PlacePriority PlaceKind = 1 // N = 9 - priority, so that higher priorities sort first
	PlaceGroup    PlaceKind = 2 // N = 64-bit hash of the message group
	PlaceDelayed  PlaceKind = 3 // N = due time in Unix milliseconds, below 1<<48
)

// Place says where a message is stored within its queue: in which lane or, for a delayed message, at which due time. A
// message keeps its Place even when it is redelivered.
type Place struct {
	Kind PlaceKind
	N    uint64
}

// Ref identifies a stored message.
type Ref struct {
	QID   QID
	Place Place
	Seq   Seq
}

// String formats the reference for logs and tests.
func (r Ref) String() string {
	return fmt.Sprintf("q%d/%d.%x/%d", r.QID, r.Place.Kind, r.Place.N, r.Seq)
}
