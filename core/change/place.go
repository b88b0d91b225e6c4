package change

import "fmt"

// Seq is a node-wide sequence number that orders messages. It consists of a 24-bit term number followed by a 40-bit
// counter. The term number increases each time the engine starts, so a Seq is never reused.
type Seq uint64

// seqCounterBits is the number of low bits of a Seq that hold the counter. The high bits hold the term.
const seqCounterBits = 40

// MaxSeq is greater than the sequence number of any message.
const MaxSeq = Seq(1<<64 - 1)

// MakeSeq returns the first sequence number of the given term. Terms run from 1 to 1<<24-1.
func MakeSeq(term uint32) Seq { return Seq(uint64(term) << seqCounterBits) }

// Term returns the number of the term (run of the engine) in which s was assigned.
func (s Seq) Term() uint32 { return uint32(s >> seqCounterBits) }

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
	return fmt.Sprintf("q%d/%d.%x/%d.%d", r.QID, r.Place.Kind, r.Place.N, r.Seq.Term(), uint64(r.Seq)&(1<<seqCounterBits-1))
}
