package message

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// bodyVersion is the first byte of a stored shared body.
const bodyVersion = 1

// BodyRef is the reference of a record to a body: epoch (8), sequence (8) and
// length of the body (4), big endian.
type BodyRef [BodyRefBytes]byte

const BodyRefBytes = 20

func (r *BodyRef) Segment() change.QID { return change.QID(binary.BigEndian.Uint64(r[:])) }

func (r *BodyRef) Seq() change.Seq { return change.Seq(binary.BigEndian.Uint64(r[8:])) }

func (r *BodyRef) length() int { return int(binary.BigEndian.Uint32(r[16:])) }

func (r *BodyRef) Set(segment change.QID, s change.Seq) {
	binary.BigEndian.PutUint64(r[:], uint64(segment))
	binary.BigEndian.PutUint64(r[8:], uint64(s))
}

// Body returns the body in a stored value.
func (r *BodyRef) Body(value []byte) ([]byte, error) {
	if len(value) != 1+r.length() || value[0] != bodyVersion {
		return nil, fmt.Errorf("body %d in epoch %d, of %d bytes: %w", r.Seq(), r.Segment(), len(value), change.ErrCorrupt)
	}
	return value[1:], nil
}

// BodyRef returns the reference to the message's shared body, or nil if the body is stored inline.
func (s *Stored) BodyRef() *BodyRef { return s.ref }
