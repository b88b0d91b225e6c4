package cluster

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/bulk"
)

// maxBatchBytes is the size limit of a batch that spans several records.
const maxBatchBytes = change.MaxBytes

// maxReusedBytes is the size of the largest buffer that is kept for the next batch. It fits the core's usual batches.
const maxReusedBytes = 8 << 20

// ErrDiverged means that the log does not continue from this node's state. Either the log lost or changed acknowledged
// records, or this node applied records that are not in the log. A Member stops on this error.
var ErrDiverged = errors.New("log and state have diverged")

// Chain decides, one record at a time, which log records to apply. The primary, standbys and restarting nodes all use
// it. It depends only on its starting position and the records' bytes, so nodes that have read the same records have
// the same state.
//
// Writers follow two rules:
//   - A node applies all earlier records before it begins an epoch (its period as the primary).
//   - Each record links to the last valid epoch or batch record by including that record's hash.
//
// A record with an outdated epoch is a late write from a former primary, and is skipped. A late write can also break
// the links of later records:
//  1. The current primary sends records 10 and 11.
//  2. A late write takes number 10 first, so the log rejects the primary's record 10.
//  3. The log accepts record 11. That record links to a missing one, so it is skipped too.
//
// Any other broken link means that the log and this node's state have diverged.
type Chain struct {
	at        change.LogPosition
	lastValid uint64 // sequence number of the latest record that was not skipped
	parts     []byte // parts of the current batch received so far; the buffer is reused for the next batch
	// ownParts holds the parts that this process wrote. They are copied only if the lease ends in the middle of a batch.
	ownParts  [][]byte
	partial   bool // the last part of a batch is still missing
	skipped   bool // a record was skipped since the last valid one
	acceptAll bool // tests only: accept every record
}

// Step is a Chain's decision about one log record.
type Step struct {
	Kind  Kind
	Valid bool   // false if the record is skipped
	Epoch *Epoch // set for a valid epoch record
	// Batch holds the encoded changes to apply, if the record completes a batch. It is valid until the next step.
	Batch []byte
	Time  int64
}

// NewChain returns a chain that continues after the given log position. The position must not be in the middle of a
// batch that spans several records.
func NewChain(at change.LogPosition) *Chain { return &Chain{at: at, lastValid: at.Seq} }

// At returns the current position.
func (c *Chain) At() change.LogPosition { return c.at }

// Resumable reports whether c.At() is a safe position to restart from, that is, whether NewChain(c.At()) would have the
// same state as c. It returns false in the middle of a batch that spans several records, and directly after a skipped
// record.
func (c *Chain) Resumable() bool { return !c.partial && !c.skipped }

// endsWith reports whether an encoded record completes the same history as the chain's last valid record.
func (c *Chain) endsWith(data []byte) bool {
	r, err := DecodeRecord(data)
	if err == nil && r.Kind != KindEpoch && r.Kind != KindBatch {
		return r.Prev == c.at.Hash
	}
	return HashOf(data) == c.at.Hash
}

// Step evaluates the record at seq, which must be the next sequence number. After an error the chain must not
// be used again.
func (c *Chain) Step(seq uint64, data []byte) (Step, error) {
	if seq != c.at.Seq+1 {
		return Step{}, fmt.Errorf("record %d is out of sequence after record %d: %w", seq, c.at.Seq, ErrDiverged)
	}
	r, err := DecodeRecord(data)
	if err != nil {
		return Step{}, fmt.Errorf("record %d: %w", seq, err)
	}
	s, err := c.evaluate(seq, &r, func() Hash { return HashOf(data) })
	if err != nil || !s.Valid {
		return s, err
	}
	if r.Kind == KindBatch {
		for _, part := range c.ownParts {
			c.parts = append(c.parts, part...)
		}
		c.ownParts = nil
		if s.Batch, err = c.addPart(r.Body); err != nil {
			return Step{}, fmt.Errorf("record %d: %w", seq, err)
		}
	} else if !c.partial {
		c.parts = nil // keep the buffer only while the primary is busy
	}
	return s, nil
}

// stepOwn is Step for a record that this process wrote. It applies the same rules, but takes the decoded record and its
// hash from the caller, who already has both. The caller also has the changes, so Step.Batch is never set.
func (c *Chain) stepOwn(seq uint64, r *Record, hash Hash) (Step, error) {
	if seq != c.at.Seq+1 {
		return Step{}, fmt.Errorf("record %d is out of sequence after record %d: %w", seq, c.at.Seq, ErrDiverged)
	}
	s, err := c.evaluate(seq, r, func() Hash { return hash })
	if !c.partial {
		c.parts = nil
		c.ownParts = nil
	} else if s.Valid && r.Kind == KindBatch {
		c.ownParts = append(c.ownParts, r.Body[1:])
	}
	return s, err
}

func (c *Chain) evaluate(seq uint64, r *Record, hash func() Hash) (Step, error) {
	var err error
	c.at.Seq = seq
	s := Step{Kind: r.Kind, Time: r.Time}
	if c.stale(r) && !c.acceptAll {
		c.skipped = true
		return s, nil
	}
	if err := c.checkLink(r); err != nil && !c.acceptAll {
		return Step{}, fmt.Errorf("record %d, %s of epoch %d: %w", seq, r.Kind, r.Epoch, err)
	}
	s.Valid = true
	c.skipped = false
	c.lastValid = seq
	c.at.Time = r.Time
	switch r.Kind {
	case KindEpoch:
		if s.Epoch, err = decodeEpoch(r.Body); err != nil {
			return Step{}, fmt.Errorf("record %d: %w", seq, err)
		}
		c.at.Epoch = r.Epoch
		// A new epoch discards an incomplete batch.
		c.parts = nil
		c.ownParts = nil
		c.partial = false
	case KindBatch:
		if err = c.checkPart(r.Body); err != nil {
			return Step{}, fmt.Errorf("record %d: %w", seq, err)
		}
	default:
		return s, nil
	}
	c.at.Hash = hash()
	return s, nil
}

// stale reports whether r must be skipped.
func (c *Chain) stale(r *Record) bool {
	followsSkipped := c.skipped && r.Epoch == c.at.Epoch && r.Kind != KindEpoch && r.Prev != c.at.Hash
	return r.Epoch < c.at.Epoch || followsSkipped
}

// checkLink verifies that r follows the last valid record. The caller has already ruled out an outdated epoch.
func (c *Chain) checkLink(r *Record) error {
	switch {
	case r.Prev != c.at.Hash:
		return fmt.Errorf("previous hash does not match the last valid record: %w", ErrDiverged)
	case r.Kind == KindEpoch && r.Epoch == c.at.Epoch:
		return fmt.Errorf("duplicate epoch record: %w", ErrDiverged)
	case r.Kind != KindEpoch && r.Epoch != c.at.Epoch:
		return fmt.Errorf("missing epoch record after epoch %d: %w", c.at.Epoch, ErrDiverged)
	}
	return nil
}

// checkPart verifies that a batch record continues the current batch, or begins one after the last has ended.
func (c *Chain) checkPart(body []byte) error {
	if len(body) < 1 || body[0]&^(partFirst|partLast) != 0 {
		return fmt.Errorf("invalid batch flags: %w", ErrMalformed)
	}
	if first := body[0]&partFirst != 0; first == c.partial && !c.acceptAll {
		return fmt.Errorf("batch part is out of sequence: %w", ErrMalformed)
	}
	c.partial = body[0]&partLast == 0
	return nil
}

// addPart adds a part that checkPart has accepted. It returns the whole batch if this was the last part.
func (c *Chain) addPart(body []byte) ([]byte, error) {
	first := body[0]&partFirst != 0
	last := body[0]&partLast != 0
	body = body[1:]
	if first && last {
		return body, nil
	}
	if len(c.parts)+len(body) > maxBatchBytes {
		return nil, fmt.Errorf("batch exceeds %d bytes: %w", maxBatchBytes, ErrMalformed)
	}
	if first {
		// A batch starts with the length of its first change, which is normally the only one.
		if n, w := binary.Uvarint(body); n > maxReusedBytes && n < maxBatchBytes {
			c.parts = bulk.Grow(c.parts, w+int(n))
		}
	}
	if free := cap(c.parts) - len(c.parts); free < len(body) {
		c.parts = bulk.Grow(c.parts, max(len(c.parts), 2*len(body))) // double the buffer; append would add only 25%
	}
	c.parts = append(c.parts, body...)
	if !last {
		return nil, nil
	}
	whole := c.parts
	c.parts = whole[:0]
	if cap(whole) > maxReusedBytes {
		c.parts = nil
	}
	return whole, nil
}
