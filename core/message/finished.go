package message

import (
	"encoding/binary"
	"slices"

	"github.com/leasemq/broker/core/change"
)

// Outcome says how a message left its queue. The values are the names that the REST API and the command line use.
type Outcome string

// Outcomes of a message.
const (
	Acknowledged Outcome = "acknowledged"
	DeadLettered Outcome = "dead_lettered"
	Expired      Outcome = "expired"
	Discarded    Outcome = "discarded"
)

// outcomes is indexed by the stored form of an outcome.
var outcomes = [...]Outcome{Acknowledged, DeadLettered, Expired, Discarded}

// Outcomes returns every Outcome.
func Outcomes() []Outcome { return slices.Clone(outcomes[:]) }

// contentDropped is set in the byte of the outcome; see Finished.ContentDropped.
const contentDropped = 0x80

// Finished is what an entry of a history adds to its message. The entry's EnqueuedAt is when the message was finished.
type Finished struct {
	Outcome  Outcome
	Attempts uint32     // deliveries from this queue
	SentAt   int64      // the message's enqueue time, in Unix milliseconds
	Seq      change.Seq // the message's sequence number in its queue
	By       string     // describes the last consumer; empty if there was none, or it is unknown
	// ContentDropped means that only the message's ID has been kept.
	ContentDropped bool
}

// Append encodes the outcome (1 byte), Seq (8), SentAt and Attempts (uvarints), and By.
func (f *Finished) Append(b []byte) []byte {
	b = append(b, byte(slices.Index(outcomes[:], f.Outcome))|flagIf(f.ContentDropped, contentDropped))
	b = binary.BigEndian.AppendUint64(b, uint64(f.Seq))
	b = binary.AppendUvarint(b, uint64(f.SentAt))
	b = binary.AppendUvarint(b, uint64(f.Attempts))
	return append(b, f.By...)
}

// SetFinished makes s an entry of a history. It takes the result of Finished.Append, or nil to undo that.
func (s *Stored) SetFinished(encoded []byte) { s.finished = encoded }

// Outcome returns Finished.Outcome, or "" if s is not an entry of a history.
func (s *Stored) Outcome() Outcome {
	if len(s.finished) == 0 {
		return ""
	}
	if i := int(s.finished[0] &^ contentDropped); i < len(outcomes) {
		return outcomes[i]
	}
	return ""
}

// Finished describes an entry of a history. It returns false for any other message.
func (s *Stored) Finished() (Finished, bool) {
	r := change.Reader{Rest: s.finished}
	f := Finished{Outcome: s.Outcome(), ContentDropped: r.Byte()&contentDropped != 0}
	f.Seq = change.Seq(r.Uint64())
	f.SentAt = int64(r.Uvarint())
	f.Attempts = r.Uvarint32()
	if r.Failed || f.Outcome == "" {
		return Finished{}, false
	}
	f.By = string(r.Rest)
	return f, true
}

// WithoutContent returns the record of a history's entry with Finished.ContentDropped set. The record must be valid.
func WithoutContent(rec []byte) []byte {
	var s Stored
	_ = Decode(rec, &s)
	f, _ := s.Finished()
	f.ContentDropped = true
	return Reencode(&Stored{ID: s.ID, EnqueuedAt: s.EnqueuedAt, Priority: s.Priority, finished: f.Append(nil)}, 0)
}
