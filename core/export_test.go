package core

import (
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
)

// This file exports internals to package core_test.

// DecodeQueueState decodes a stored queue state.
func DecodeQueueState(b []byte) (record.QueueState, error) { return record.DecodeQueueState(b) }

// DecodeLaneState decodes a stored lane state.
func DecodeLaneState(b []byte) (cursor Seq, count int64, err error) {
	s, err := record.DecodeLane(b)
	return s.Cursor, s.Count, err
}

// DecodeRecord reads a message record.
func DecodeRecord(rec []byte) (Stored, error) {
	var s Stored
	err := message.Decode(rec, &s)
	return s, err
}

// CountedBytes returns a message record's contribution to its queue's byte count.
func CountedBytes(rec []byte) int64 { return message.CountedBytes(rec) }

// DecodeMoveTask decodes a stored move task.
func DecodeMoveTask(b []byte) (MoveTask, error) {
	t, err := decodeMoveTask(b)
	if err != nil {
		return MoveTask{}, err
	}
	return t.MoveTask, nil
}

// RecordRef returns where a message's body is stored if several queues share that body. For a message record that
// contains its own body, ok is false.
func RecordRef(rec []byte) (segment QID, body Seq, ok bool) {
	ref := message.RecordRef(rec)
	if ref == nil {
		return 0, 0, false
	}
	return ref.Segment(), ref.Seq(), true
}

// DecodeSegment decodes the reference count of a body segment.
func DecodeSegment(b []byte) (uint64, error) {
	n, err := record.DecodeSegment(b)
	return uint64(n), err
}

// SetSegmentBytes sets the size limit of a body segment.
func SetSegmentBytes(o *Options, n int) { o.segmentBytes = n }

// ScanIdle scans the stored queues and schedules the checks that delete them once they have been idle for too long.
func ScanIdle(e *Engine) error { return e.idle.scan() }

// IsLoaded reports whether the named queue is in memory.
func IsLoaded(e *Engine, name string) bool { return e.queues.get(name) != nil }

// FirstSeq returns the first sequence number that e assigns.
func FirstSeq(e *Engine) Seq { return e.firstSeq }

// EngineOf returns the engine of a client.
func EngineOf(c *Client) *Engine { return c.engine }

// CollectBodies does what each sweep does to delete unused shared bodies.
func CollectBodies(e *Engine) { e.reaper.CollectBodies() }

// MaxIdleMeters returns how many unloaded queues keep their meters, given Options.BindingBytes.
func MaxIdleMeters(bindingBytes int64) int { return maxIdleMeters(bindingBytes) }

// SetReplayWindow sets how many entries a replay sorts at a time.
func SetReplayWindow(o *Options, n int) { o.replayWindow = n }
