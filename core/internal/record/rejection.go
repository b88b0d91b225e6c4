package record

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
)

// RejectionRecords starts the name of every stored Rejection.
const RejectionRecords = "rejection/"

const rejectionVersion = 1

// Rejection lists messages that a consumer has settled, and that have yet to move to the dead-letter queue.
type Rejection struct {
	Queue    string
	Reason   message.DeadLetterReason
	Fallback string // the destination if the queue has no dead-letter queue
	Cause    string
	Seqs     []change.Seq
}

// RejectionPrefix returns the start of the names of a queue's rejections.
func RejectionPrefix(qid change.QID) string {
	return fmt.Sprintf("%s%016x/", RejectionRecords, uint64(qid))
}

// RejectionName returns the name of a rejection. The names of one queue sort by id.
func RejectionName(qid change.QID, id change.Seq) string {
	return fmt.Sprintf("%s%016x", RejectionPrefix(qid), uint64(id))
}

// Append encodes r as storage/FORMAT.md describes.
func (r *Rejection) Append(b []byte) []byte {
	b = append(b, rejectionVersion, byte(r.Reason))
	for _, s := range [...]string{r.Queue, r.Fallback, r.Cause} {
		b = change.AppendString(b, s)
	}
	for _, s := range r.Seqs {
		b = binary.BigEndian.AppendUint64(b, uint64(s))
	}
	return b
}

// DecodeRejection is the inverse of [Rejection.Append]. The error wraps change.ErrCorrupt.
func DecodeRejection(b []byte) (Rejection, error) {
	in := change.Reader{Rest: b}
	version := in.Byte()
	r := Rejection{
		Reason:   message.DeadLetterReason(in.Byte()),
		Queue:    string(in.Bytes()),
		Fallback: string(in.Bytes()),
		Cause:    string(in.Bytes()),
	}
	for len(in.Rest) > 0 && !in.Failed {
		r.Seqs = append(r.Seqs, change.Seq(in.Uint64()))
	}
	knownReason := r.Reason != message.DeadLetterNone && r.Reason <= message.DeadLetterRejected
	if in.Failed || version != rejectionVersion || !knownReason {
		return Rejection{}, fmt.Errorf("invalid rejection record: %w", change.ErrCorrupt)
	}
	return r, nil
}
