package core

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
)

// Every stored value starts with a version byte.
const (
	queueRecordVersion = 1
	queueStateVersion  = 2
	laneStateVersion   = 1
	dedupVersion       = 1
)

// queueRecord is a queue's stored configuration. It uses JSON because it is rarely written and often
// extended.
type queueRecord struct {
	Name       string `json:"name"`
	ID         QID    `json:"id"`
	CreatedAt  int64  `json:"created_at"`
	ModifiedAt int64  `json:"modified_at"`
	// Config may be shared with other records, even those of other queues. Modify only a copy.
	Config  *settings.QueueConfig `json:"config"`
	Creator *string               `json:"creator,omitzero"` // see Queue.Creator
	// UsedUntil is a time at or after the queue's last use. Idle expiry counts the idle period from this time. It is 0
	// if no idle period has started.
	UsedUntil int64 `json:"used_until,omitzero"`
	// Placement is nil if the queue is only on the home shard. It is never modified.
	Placement *settings.Placement `json:"placement,omitzero"`
	HomeID    QID                 `json:"home_id,omitzero"` // on any other shard, the queue's ID on the home shard

	// own is the record as it was before policies were applied to Config, or nil if no policy changed Config. It is
	// kept because settings from policies must never be written to storage.
	own *queueRecord
}

func (r *queueRecord) withoutPolicies() *queueRecord { return cmp.Or(r.own, r) }

func encodeQueueRecord(r *queueRecord) []byte {
	b, err := json.Marshal(r.withoutPolicies())
	if err != nil {
		// Marshal can fail only if a floating-point setting is NaN, which validation has already rejected.
		panic(fmt.Sprintf("encode queue record %+v: %v", r, err))
	}
	return append([]byte{queueRecordVersion}, b...)
}

func decodeQueueRecord(b []byte) (*queueRecord, error) {
	if len(b) == 0 || b[0] != queueRecordVersion {
		return nil, fmt.Errorf("decode queue record: %w", ErrCorrupt)
	}
	r := new(queueRecord)
	if err := json.Unmarshal(b[1:], r); err != nil {
		return nil, fmt.Errorf("decode queue record: %w: %w", ErrCorrupt, err)
	}
	if r.Config == nil {
		return nil, fmt.Errorf("decode queue record: %w: no configuration", ErrCorrupt)
	}
	return r, nil
}

// QueueState holds a queue's counters and cursors. Every Change that modifies the queue also stores its up-to-date
// QueueState.
type QueueState struct {
	Messages int64 // live messages in any state
	Bytes    int64
	Received int64 // messages with a delivery record
	Delayed  int64 // messages in the delayed lane without a delivery record
	Cursor   Seq   // all earlier messages in the tail lane have a delivery record or are deleted
	// DueCursor and DueSeq are the cursor of the delayed lane: the due time and sequence number at which reading
	// resumes.
	DueCursor uint64
	DueSeq    Seq
	// OldState is a lower bound on the sequence numbers of the tail lane's delivery records. Loading the queue starts
	// reading those records here.
	OldState Seq
	Ordinal  uint64 // total number of messages ever enqueued
	// Watermark is greater than the Seq of every message that was delivered but has no delivery record yet. After a
	// crash, the messages below it are flagged as redelivered.
	Watermark Seq
	// OldestAt is a lower bound on the enqueue times of the queue's messages, in Unix milliseconds. It is 0 if the
	// queue is empty.
	OldestAt int64
	Shared   int64 // messages whose body is stored once for several queues
}

// fields returns the numbers that make up the stored form of s. To keep those numbers small, OldState, Watermark and
// DueSeq are given as differences from Cursor.
func (s *QueueState) fields() [queueStateFields]uint64 {
	return [...]uint64{
		uint64(s.Messages), uint64(s.Bytes), uint64(s.Received), uint64(s.Delayed), uint64(s.Cursor), s.DueCursor,
		s.Ordinal, uint64(s.OldestAt),
		encodeSeqDelta(s.OldState, s.Cursor), encodeSeqDelta(s.Watermark, s.Cursor), encodeSeqDelta(s.DueSeq, s.Cursor),
		uint64(s.Shared),
	}
}

const queueStateFields = 12

// encodeSeqDelta encodes s as its difference from base, using zigzag encoding to keep negative differences small. It
// adds 1 to the result, so that an encoded 0 can stand for s == 0.
func encodeSeqDelta(s, base Seq) uint64 {
	if s == 0 {
		return 0
	}
	d := int64(s - base)
	return 1 + (uint64(d<<1) ^ uint64(d>>63))
}

func decodeSeqDelta(v uint64, base Seq) Seq {
	if v == 0 {
		return 0
	}
	v--
	return base + (Seq(v>>1) ^ -Seq(v&1))
}

// append encodes the version, a bitmap of the non-zero fields, and those fields as uvarints. The format is
// compact because this is the most frequently written record.
func (s *QueueState) append(b []byte) []byte {
	fields, exists := s.fields(), uint64(0)
	for i, v := range fields {
		if v != 0 {
			exists |= 1 << i
		}
	}
	b = binary.AppendUvarint(append(b, queueStateVersion), exists)
	for _, v := range fields {
		if v != 0 {
			b = binary.AppendUvarint(b, v)
		}
	}
	return b
}

func decodeQueueState(b []byte) (QueueState, error) {
	r := change.Reader{Rest: b}
	version, exists := r.Byte(), r.Uvarint()
	var f [queueStateFields]uint64
	for i := range f {
		if exists&(1<<i) != 0 {
			f[i] = r.Uvarint()
		}
	}
	if r.Failed || version != queueStateVersion || exists>>queueStateFields != 0 {
		return QueueState{}, fmt.Errorf("decode queue state: %w", ErrCorrupt)
	}
	cursor := Seq(f[4])
	return QueueState{
		Messages: int64(f[0]), Bytes: int64(f[1]), Received: int64(f[2]), Delayed: int64(f[3]), Cursor: cursor, DueCursor: f[5],
		Ordinal: f[6], OldestAt: int64(f[7]),
		OldState: decodeSeqDelta(f[8], cursor), Watermark: decodeSeqDelta(f[9], cursor), DueSeq: decodeSeqDelta(f[10], cursor),
		Shared: int64(f[11]),
	}, nil
}

// readQueueState returns the stored state of a queue, or the zero state if there is none.
func readQueueState(store Store, qid QID) (QueueState, error) {
	b, err := store.QueueState(qid)
	if err != nil || b == nil {
		return QueueState{}, err
	}
	return decodeQueueState(b)
}

// laneState holds the stored cursor and message count of the lane for one message group or priority. Nothing is stored
// for an empty lane.
type laneState struct {
	Cursor Seq
	Count  int64
}

func (s laneState) append(b []byte) []byte {
	b = append(b, laneStateVersion)
	b = binary.AppendUvarint(b, uint64(s.Cursor))
	return binary.AppendUvarint(b, uint64(s.Count))
}

func decodeLaneState(b []byte) (laneState, error) {
	r := change.Reader{Rest: b}
	v := r.Byte()
	s := laneState{Cursor: Seq(r.Uvarint()), Count: int64(r.Uvarint())}
	if r.Failed || v != laneStateVersion {
		return laneState{}, fmt.Errorf("decode lane state: %w", ErrCorrupt)
	}
	return s, nil
}

// dedupEntry identifies the first message published with a deduplication ID.
type dedupEntry struct {
	seq    Seq
	id     MessageID
	sentAt int64  // Unix milliseconds
	group  uint64 // hash of the message group
}

func (d dedupEntry) append(b []byte) []byte {
	b = append(b, dedupVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(d.seq))
	b = binary.BigEndian.AppendUint64(b, uint64(d.sentAt))
	return binary.BigEndian.AppendUint64(append(b, d.id[:]...), d.group)
}

func decodeDedup(b []byte) (dedupEntry, error) {
	r := change.Reader{Rest: b}
	v := r.Byte()
	d := dedupEntry{seq: Seq(r.Uint64()), sentAt: int64(r.Uint64())}
	copy(d.id[:], r.Take(16))
	d.group = r.Uint64()
	if r.Failed || v != dedupVersion {
		return dedupEntry{}, fmt.Errorf("decode deduplication entry: %w", ErrCorrupt)
	}
	return d, nil
}
