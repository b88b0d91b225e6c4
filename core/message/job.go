package message

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core/change"
)

// BareIDPrefix precedes the ID of an AMQP message that does not start with "ID:", as JMS requires.
const BareIDPrefix = "ID:AMQP_NO_PREFIX:"

// maxJobIDBytes is the length above which a job ID is hashed.
const maxJobIDBytes = 256

// JobID returns the ID of the job that a message with the given ID and attributes starts. As in ActiveMQ, that is the
// JMSMessageID. The copies of a repeated message keep the one that their sender assigned.
func JobID(id ID, attributes []Attribute) string {
	for i := range attributes {
		a := &attributes[i]
		if a.Kind != AttributeSystem || a.Name != envelopeAttribute {
			continue
		}
		r := change.Reader{Rest: a.Value}
		r.Take(envelopeIDBytes)
		r.Uint64() // the timestamp
		if sent := r.Bytes(); len(sent) > 0 {
			return NormalizeJobID(sent)
		}
	}
	return string(id.AppendJMS(make([]byte, 0, 48)))
}

// NewOrderedID is like NewID, but the ID starts with the time. The job IDs of consecutive messages are then neighbors in
// the index, which makes them much cheaper to store.
func NewOrderedID() ID {
	id := NewID()
	ticks := uint64(time.Now().UnixNano()) >> 8 // shorter than a send, and 48 bits of them last for two years
	binary.BigEndian.PutUint32(id[:], uint32(ticks>>16))
	binary.BigEndian.PutUint16(id[4:], uint16(ticks))
	return id
}

// NormalizeJobID returns the job ID that a client means by a message ID or a job ID.
func NormalizeJobID(id []byte) string {
	id = bytes.TrimPrefix(id, []byte(BareIDPrefix))
	if len(id) == 0 || len(id) > maxJobIDBytes || bytes.IndexByte(id, 0) >= 0 {
		return fmt.Sprintf("ID:%x", sha256.Sum256(id))
	}
	return string(id)
}

// InferJob sets m.Job for a message from an earlier release, which lacks that field. It follows the rules of
// [Stored.SentAsJob].
func (m *Message) InferJob() {
	marksJob := func(a Attribute) bool {
		isJMS := a.Kind == AttributeSystem && a.Name == envelopeAttribute
		isHeader := a.Kind == AttributeProperty && IsSchedulerHeader(a.Name)
		return isJMS || isHeader
	}
	m.Job = m.Delay > 0 && slices.ContainsFunc(m.Attributes, marksJob)
}

// SentAsJob reports whether a message that is due at the given time was sent with [Message.Job], which is not stored. It
// infers that from the attributes of the message and the default delay of its queue.
func (s *Stored) SentAsJob(due int64, queueDelay time.Duration) bool {
	if s.DeadLetter.Reason != DeadLetterNone {
		return false
	}
	if e, ok := s.Envelope(); ok {
		if e.Reissued { // a repetition, or a moved message, which has about the queue's delay
			return queueDelay == 0
		}
		return due-s.EnqueuedAt != queueDelay.Milliseconds()
	}
	for a := range s.AttributeViews {
		if a.Kind == AttributeProperty && IsSchedulerHeader(a.Name) { // STOMP stores the header
			return true
		}
	}
	return false
}
