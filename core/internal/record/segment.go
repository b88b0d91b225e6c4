package record

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

const segmentVersion = 1

// AppendSegment encodes the record of a segment of shared bodies: the version, and the reference count as a uvarint.
func AppendSegment(b []byte, references int64) []byte {
	return binary.AppendUvarint(append(b, segmentVersion), uint64(references))
}

// DecodeSegment returns the reference count in a segment's record. The error wraps change.ErrCorrupt.
func DecodeSegment(b []byte) (live int64, err error) {
	r := change.Reader{Rest: b}
	version := r.Byte()
	live = int64(r.Uvarint())
	if r.Failed || version != segmentVersion || len(r.Rest) != 0 || live < 0 {
		return 0, fmt.Errorf("invalid reference count: %w", change.ErrCorrupt)
	}
	return live, nil
}
