package cluster

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/wait"
)

// CheckpointRecord is the store's key for the position of the newest complete checkpoint. The value is big-endian: the
// log's generation (4 bytes) and the last sequence number that the checkpoint includes (8).
const CheckpointRecord = "checkpoint"

const (
	// A checkpoint is due once the log is dueFactor times as large as the store, plus some slack. It then frees at least
	// as many bytes as it writes.
	dueFactor     = 2
	maxSlackBytes = 64 << 20 // takes a few seconds to replay
	// uploadFactor is the room, in stores, that a checkpoint gets. The checkpoint and the changes that share the log with
	// it take two, which stays below rejectPercent.
	uploadFactor = 3
	// maxTurnBytes limits the part of a checkpoint that a batch must wait for. It matches the core's usual batches.
	maxTurnBytes = 4 << 20
)

var errStoreShrank = errors.New("the store has shrunk since the checkpoint began")

// Checkpoints makes a log hold all data: the log either starts with the cluster's first record, or has a complete copy of
// the store and every record after that copy's position. The primary writes such copies as records of KindCheckpoint, and
// trims only what the newest one includes. [ReadCheckpoint] reads them. See ADR 47.
type Checkpoints struct {
	// MaxOverdueBytes limits how far the log may grow while a checkpoint is overdue. It takes the place of
	// LogInfo.MaxBytes, because the size of the log must follow that of the store.
	MaxOverdueBytes uint64
	// Size estimates the bytes of a checkpoint. It must not block.
	Size func() uint64
	// Rotate asks the log to keep later records apart from the existing ones, so that it can free the latter as a whole.
	Rotate func(ctx context.Context) error
	// Copy makes a copy of the store. It must return soon after ctx ends.
	Copy func(ctx context.Context) (StoreCopy, error)
}

// StoreCopy supplies the contents of one checkpoint.
type StoreCopy struct {
	At    change.LogPosition
	Size  uint64 // about how many bytes Write writes
	Write func(io.Writer) error
	Close func() error // deletes the copy
}

// CheckpointStatus describes the checkpoints of a Member.
type CheckpointStatus struct {
	Completed, Failed uint64 // attempts since the member was created

	// The remaining fields are zero unless the member is the primary and has measured the log.
	Known        bool
	HoldsAllData bool
	Err          error // why the latest attempt failed, if a checkpoint is still due
}

// checkpointCounts counts the attempts of all leases.
type checkpointCounts struct{ completed, failed atomic.Uint64 }

// CheckpointStatus returns the current state of the checkpoints. It does not block.
func (m *Member) CheckpointStatus() CheckpointStatus {
	s := CheckpointStatus{Completed: m.checkpoints.completed.Load(), Failed: m.checkpoints.failed.Load()}
	if l := m.lease.Load(); l != nil && l.checkpointer != nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		s.Known = l.checkpointer.first > 0
		s.HoldsAllData = l.checkpointer.holdsAllDataLocked()
		s.Err = l.checkpointer.err
	}
	return s
}

// LatestCheckpoint returns the position of the newest complete checkpoint that the store knows of in the given generation
// of the log. It returns 0 if there is none.
func LatestCheckpoint(store Store, generation uint32) (seq uint64, err error) {
	b, err := store.Record(CheckpointRecord)
	switch {
	case err != nil || b == nil:
		return 0, err
	case len(b) != 4+8:
		return 0, fmt.Errorf("decode checkpoint record: %w", ErrMalformed)
	case binary.BigEndian.Uint32(b) != generation:
		return 0, nil
	}
	return binary.BigEndian.Uint64(b[4:]), nil
}

// checkpointer writes the checkpoints of one lease. The trimmer decides when.
type checkpointer struct {
	lease  *Lease
	o      *Checkpoints
	wakeup chan struct{} // wakes run; capacity 1

	// Lease.mu guards the remaining fields.
	seq     uint64        // position of the newest complete checkpoint, or 0
	first   uint64        // the log's oldest record; 0 until the log has been measured
	due     bool          // a checkpoint should be written
	writing bool          // run has been woken, and has not finished
	retryAt time.Duration // earliest start of the next attempt, on the member's clock
	err     error         // see CheckpointStatus.Err

	base, allowance uint64 // size of the log when the checkpoint became due, and how much it may grow from there
}

func newCheckpointer(l *Lease) (*checkpointer, error) {
	o := &l.member.o
	seq, err := LatestCheckpoint(o.Store, o.Log.Generation())
	return &checkpointer{lease: l, o: o.Checkpoints, wakeup: make(chan struct{}, 1), seq: seq}, err
}

func (c *checkpointer) holdsAllDataLocked() bool {
	fromStart := c.first == 1 && c.lease.member.o.Log.Generation() == 1
	fromCheckpoint := c.first > 0 && c.seq > 0 && c.first <= c.seq+1
	return fromStart || fromCheckpoint
}

// dueBytes returns the size of the log from which a checkpoint of the current store is worth writing.
func (c *checkpointer) dueBytes() uint64 {
	return dueFactor*c.o.Size() + min(maxSlackBytes, c.o.MaxOverdueBytes/4)
}

// observeLocked takes a measurement of the log. It returns how overdue a checkpoint is and may be, in bytes. Backpressure
// applies to these two numbers as it does to the size and the capacity of other logs.
func (c *checkpointer) observeLocked(info LogInfo) (overdue, allowance uint64) {
	c.first = info.First
	if !c.due || info.Bytes < c.base {
		c.base = info.Bytes
		c.allowance = c.o.MaxOverdueBytes + uploadFactor*c.o.Size()
	}
	// Until the log has freed the space of the previous trim, another checkpoint would only add to it.
	oversized := !info.Reclaiming && info.Bytes+info.TrimmedBytes >= c.dueBytes()
	c.due = oversized || !c.holdsAllDataLocked()
	if !c.due {
		c.err = nil
	}
	return info.Bytes - c.base, c.allowance
}

// trimLimit returns the last record that may be trimmed. The result also holds for a checkpoint that starts later, as far as
// the store has applied the log now.
func (c *checkpointer) trimLimit() uint64 {
	c.lease.mu.Lock()
	defer c.lease.mu.Unlock()
	if c.first > 1 && !c.holdsAllDataLocked() && !c.writing {
		// A version without checkpoints has trimmed the log. Until the first checkpoint, the records are useful only to
		// the brokers in the trim set.
		return math.MaxUint64
	}
	return c.seq
}

// startIfDue starts a checkpoint if one is due, unless the log still has records that the previous one includes.
func (c *checkpointer) startIfDue() {
	l := c.lease
	l.mu.Lock()
	defer l.mu.Unlock()
	previousTrimmed := c.seq == 0 || c.first > c.seq
	if c.due && !c.writing && previousTrimmed && l.member.clock() >= c.retryAt {
		c.writing = true
		wait.Signal(c.wakeup)
	}
}

// run writes a checkpoint each time that startIfDue asks for one, until ctx ends.
func (c *checkpointer) run(ctx context.Context) {
	l := c.lease
	m := l.member
	for {
		select {
		case <-ctx.Done():
			return
		case <-c.wakeup:
		}
		began := m.clock()
		w := &checkpointWriter{ctx: ctx, checkpointer: c, flags: partFirst}
		seq, err := c.write(ctx, w)
		if ctx.Err() != nil || l.failure() != nil {
			return
		}
		took := m.clock() - began

		l.mu.Lock()
		c.writing = false
		switch {
		case err == nil:
			c.seq = seq
			c.err = nil
		case !errors.Is(err, errStoreShrank):
			c.err = err
			c.retryAt = m.clock() + max(took, m.o.Lease)
		}
		l.mu.Unlock()

		switch {
		case err == nil:
			m.checkpoints.completed.Add(1)
			m.log.Info("checkpoint written", "seq", seq, "bytes", w.written, "took", took.Round(time.Millisecond))
		case errors.Is(err, errStoreShrank):
			m.log.Info("checkpoint abandoned for a smaller one", "bytes", w.written)
		default:
			m.checkpoints.failed.Add(1)
			m.retryLog.Warn("cannot write a checkpoint, retrying", "error", err)
		}
	}
}

// write adds one checkpoint to the log and returns its position.
func (c *checkpointer) write(ctx context.Context, w *checkpointWriter) (seq uint64, err error) {
	if err := c.o.Rotate(ctx); err != nil {
		return 0, err
	}
	// The checkpoint must include every record from before the rotation, or their space could not be freed. Heartbeats do
	// not advance the store's position, but an empty change does.
	if err := c.commit(); err != nil {
		return 0, err
	}
	rotated := c.lease.member.o.Store.Applied()
	copied, err := c.o.Copy(ctx)
	if err != nil {
		return 0, err
	}
	at := copied.At
	if comparePositions(at, rotated) < 0 {
		err = errors.New("the store is too busy to flush its latest changes")
	} else {
		err = w.writeAll(copied)
	}
	if err := errors.Join(err, copied.Close()); err != nil {
		return 0, err
	}
	value := binary.BigEndian.AppendUint32(nil, at.Generation)
	value = binary.BigEndian.AppendUint64(value, at.Seq)
	return at.Seq, c.commit(change.Edit{Kind: change.EditPutRecord, Key: []byte(CheckpointRecord), Value: value})
}

// commit commits a change. Its success proves that the log has every earlier record of the lease.
func (c *checkpointer) commit(edits ...change.Edit) error {
	done := make(chan error, 1)
	c.lease.submit(&pending{
		change:   &change.Change{Time: c.lease.member.time.now(), Edits: edits},
		internal: true,
		done:     func(_ change.Pos, err error) { done <- err },
	})
	return <-done
}

// checkpointWriter splits one checkpoint into records, and takes turns with the batches. In each turn, it sends as many
// bytes as the batches have since its last turn, and at least one record. A checkpoint therefore gets half of a busy log.
type checkpointWriter struct {
	ctx          context.Context
	checkpointer *checkpointer
	size         uint64 // see StoreCopy.Size
	written      uint64
	flags        byte   // of the next record
	sentAtTurn   uint64 // logUsage.sent at the end of the last turn
}

// Write implements io.Writer. It gives up once the rest of this checkpoint alone would make another one due, as it does
// when consumers have drained a backlog.
func (w *checkpointWriter) Write(b []byte) (n int, err error) {
	for n < len(b) {
		if err := w.ctx.Err(); err != nil {
			return n, err
		}
		if w.size > w.written+w.checkpointer.dueBytes() {
			return n, errStoreShrank
		}
		sent, err := w.turn(b[n:])
		n += sent
		w.written += uint64(sent)
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

// writeAll sends a copy of the store, followed by a last record without contents.
func (w *checkpointWriter) writeAll(copied StoreCopy) error {
	w.size = copied.Size
	buffered := bufio.NewWriterSize(w, maxTurnBytes)
	if err := copied.Write(buffered); err != nil {
		return err
	}
	if err := buffered.Flush(); err != nil {
		return err
	}
	w.flags |= partLast
	_, err := w.turn(nil)
	return err
}

// turn sends a prefix of b, and waits until the log has stored it.
func (w *checkpointWriter) turn(b []byte) (n int, err error) {
	l := w.checkpointer.lease
	stored := make(chan error, 1)
	l.sendMu.lock()
	share := min(l.sentBytes()-w.sentAtTurn, uint64(len(b)))
	for last := false; !last; {
		part := b[n:min(n+l.partBytes(), len(b))]
		n += len(part)
		last = uint64(n) >= share
		p := &pending{internal: true}
		if last {
			p.done = func(_ change.Pos, err error) { stored <- err }
		}
		body := append(newBody(len(part)), part...)
		body[recordHeaderBytes] = w.flags
		w.flags = 0
		if !l.send(KindCheckpoint, body, p) {
			stored <- change.ErrNotPrimary
			break
		}
	}
	w.sentAtTurn = l.sentBytes()
	l.sendMu.unlock()
	return n, <-stored
}

// sentBytes returns the bytes that have been sent to the log in this epoch.
func (l *Lease) sentBytes() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.usage.sent
}
