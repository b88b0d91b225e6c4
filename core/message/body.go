package message

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// bodyVersion is the first byte of a stored shared body.
const bodyVersion = 1

// BodyRef locates a shared body, which is a message body stored once for several queues. It holds the segment ID (8
// bytes), sequence number (8) and body length (4), all big-endian.
//
// Unstable: for use by the broker's own packages.
type BodyRef [BodyRefBytes]byte

// BodyRefBytes is the size of a BodyRef.
const BodyRefBytes = 20

// Segment returns the ID of the segment that holds the body.
func (r *BodyRef) Segment() change.QID { return change.QID(binary.BigEndian.Uint64(r[:])) }

// Seq returns the sequence number of the body.
func (r *BodyRef) Seq() change.Seq { return change.Seq(binary.BigEndian.Uint64(r[8:])) }

func (r *BodyRef) length() int { return int(binary.BigEndian.Uint32(r[16:])) }

// Set sets the location of the body.
func (r *BodyRef) Set(segment change.QID, s change.Seq) {
	binary.BigEndian.PutUint64(r[:], uint64(segment))
	binary.BigEndian.PutUint64(r[8:], uint64(s))
}

// Body extracts the body from a value that was read from storage. It fails if the version or length is wrong.
func (r *BodyRef) Body(value []byte) ([]byte, error) {
	if len(value) != 1+r.length() || value[0] != bodyVersion {
		return nil, fmt.Errorf("invalid body %d in segment %d (%d bytes): %w", r.Seq(), r.Segment(), len(value), change.ErrCorrupt)
	}
	return value[1:], nil
}

// BodyRef returns the reference to the message's shared body, or nil if the body is stored inline.
//
// Unstable: for use by the broker's own packages.
func (s *Stored) BodyRef() *BodyRef { return s.ref }
