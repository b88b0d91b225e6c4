package message

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/bulk"
)

// bodyVersion is the first byte of a stored shared body.
const bodyVersion = 1

// BodyRef locates a shared body, which is a message body stored once for several queues. It holds the segment ID (8
// bytes), sequence number (8) and body length (4), all big-endian.
type BodyRef [BodyRefBytes]byte

// BodyRefBytes is the size of a BodyRef.
const BodyRefBytes = 20

// Segment returns the ID of the segment that holds the body.
func (r *BodyRef) Segment() change.QID { return change.QID(binary.BigEndian.Uint64(r[:])) }

// Seq returns the sequence number of the body.
func (r *BodyRef) Seq() change.Seq { return change.Seq(binary.BigEndian.Uint64(r[8:])) }

// Length returns the size of the body in bytes.
func (r *BodyRef) Length() int { return int(binary.BigEndian.Uint32(r[16:])) }

// Set sets the location of the body.
func (r *BodyRef) Set(segment change.QID, s change.Seq) {
	binary.BigEndian.PutUint64(r[:], uint64(segment))
	binary.BigEndian.PutUint64(r[8:], uint64(s))
}

// LoadBody sets s.Body from the stored value that s.BodyRef locates. It fails if the version or length is wrong.
func (s *Stored) LoadBody(value []byte) error {
	if r := s.ref; len(value) != 1+r.Length() || value[0] != bodyVersion {
		return fmt.Errorf("invalid body %d in segment %d (%d bytes): %w",
			r.Seq(), r.Segment(), len(value), change.ErrCorrupt)
	}
	s.Body = value[1:]
	if s.insertion != nil {
		s.Body = s.insertion.Apply(s.Body)
	}
	return nil
}

// BodyValue returns the stored form of a shared body that consists of the given parts. The body is at its end.
func BodyValue(parts ...[]byte) []byte {
	size := 1
	for _, part := range parts {
		size += len(part)
	}
	b := append(make([]byte, 0, size), bodyVersion)
	for _, part := range parts {
		b = bulk.Append(b, part)
	}
	return b
}

// Insertion is the text by which one copy of a message differs from a body that it has in common with other copies.
type Insertion struct {
	At   int // offset in the common body, from 0 to its length
	Text []byte
}

// Apply returns the body with the text inserted. It returns body itself if there is no text, and never modifies it.
func (in Insertion) Apply(body []byte) []byte {
	if len(in.Text) == 0 {
		return body
	}
	return slices.Concat(body[:in.At], in.Text, body[in.At:])
}

func (in Insertion) append(b []byte) []byte {
	return change.AppendBytes(binary.AppendUvarint(b, uint64(in.At)), in.Text)
}

// BodyRef returns the reference to the message's shared body, or nil if the body is stored inline.
func (s *Stored) BodyRef() *BodyRef { return s.ref }
