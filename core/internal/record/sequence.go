package record

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Names of the records that hold one sequence number.
const (
	// SeqLimit is greater than every sequence number and QID in the store.
	SeqLimit = "sequence-limit"
	// JobsIndexedBelow equals SeqLimit if every delayed job has its record. An earlier release raises only SeqLimit.
	JobsIndexedBelow = "jobs-indexed-below"
	// UncleanBelow is the first sequence number assigned after the latest crash.
	UncleanBelow = "unclean-below"
	// EraseFrom is the ID of the oldest segment that may still hold a shared body which someone has erased.
	EraseFrom = "erase-from"
)

const seqVersion = 1

// maxSeqJump bounds the random distance from the stored limit at which FirstSeq starts without a usable clock.
const maxSeqJump = 1 << 40

// FirstSeq returns the first sequence number for an engine that starts at the given time. The limit is the value of
// the store's SeqLimit record.
//
// The store may be an old copy, and then knows nothing of the numbers that were assigned after the copy was made. The
// result is therefore the time in Unix nanoseconds: an engine assigns far less than one number per nanosecond, so all
// earlier numbers are lower. If the clock is behind the limit, the result is a random number above the limit. See
// ADR 22.
func FirstSeq(now time.Time, limit change.Seq) (change.Seq, error) {
	// Ignore a clock beyond the year 2116, which would leave too few numbers.
	if now.After(time.Unix(0, 0)) && now.Before(time.Unix(0, 1<<62)) && change.Seq(now.UnixNano()) > limit {
		return change.Seq(now.UnixNano()), nil
	}
	if limit >= 1<<63-2*maxSeqJump { // OpenWire and the admin API use signed numbers
		return 0, errors.New("sequence numbers are exhausted: move the messages to a new data directory")
	}
	return limit + 1 + rand.N[change.Seq](maxSeqJump), nil
}

// PutSeq returns the edit that stores a sequence number in the named record.
func PutSeq(name string, s change.Seq) change.Edit {
	return change.Edit{
		Kind:  change.EditPutRecord,
		Key:   []byte(name),
		Value: binary.BigEndian.AppendUint64([]byte{seqVersion}, uint64(s)),
	}
}

// ReadSeq returns the number that PutSeq stored, or 0 if the record does not exist.
func ReadSeq(store change.Index, name string) (change.Seq, error) {
	b, err := store.Record(name)
	if err != nil || b == nil {
		return 0, err
	}
	if len(b) != 9 || b[0] != seqVersion {
		return 0, fmt.Errorf("decode record %s: %w", name, change.ErrCorrupt)
	}
	return change.Seq(binary.BigEndian.Uint64(b[1:])), nil
}
