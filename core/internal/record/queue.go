package record

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// Format versions.
const (
	queueRecordVersion = 1
	queueStateVersion  = 2
	dedupVersion       = 1
)

// Queue is a queue's stored configuration. It uses JSON because it is rarely written and often
// extended.
type Queue struct {
	Name       string     `json:"name"`
	ID         change.QID `json:"id"`
	CreatedAt  int64      `json:"created_at"`
	ModifiedAt int64      `json:"modified_at"`
	// Config may be shared with other records, even those of other queues. Modify only a copy.
	Config  *settings.QueueConfig `json:"config"`
	Creator *string               `json:"creator,omitzero"` // see core.Queue
	// KeepDefaults marks a record whose defaults DecodeQueue must not change. An unmarked record that looks the same
	// was written when some defaults discarded messages; see HasDiscardingDefaults.
	KeepDefaults bool `json:"keep_defaults,omitzero"`
	// Grants lists the destinations in Config that a client chose. It is never modified.
	Grants []*Grant `json:"grants,omitzero"`
	// Adopted lists the destinations that an operator chose for a queue that an anonymous client created. Such a queue's
	// destination with neither a grant nor this mark has an unknown author. It is never modified.
	Adopted []settings.Destination `json:"adopted,omitzero"`
	// UsedUntil is a time at or after the queue's last use. Idle expiry counts the idle period from this time. It is 0
	// if no idle period has started.
	UsedUntil int64 `json:"used_until,omitzero"`
	// LastDeadLetterQueue is the dead-letter queue that a policy has last supplied to a queue with a MaxReceives of its
	// own. The queue keeps it if the policy ends, even while the broker is stopped.
	LastDeadLetterQueue string `json:"last_dead_letter_queue,omitzero"`
	// Placement is nil if the queue is only on the home shard. It is never modified.
	Placement *settings.Placement `json:"placement,omitzero"`
	HomeID    change.QID          `json:"home_id,omitzero"` // in a copy from another shard, the queue's UID; see core.CatalogEntry
	Copied    [2]uint64           `json:"copied,omitzero"`  // see core.CatalogEntry
	// Coverage is nil unless the queue is a history, and also for one that an earlier release has stored. It is never modified.
	Coverage *Coverage `json:"coverage,omitzero"`

	// Own is the record as it was before policies were applied to Config, or nil if no policy changed Config. It is
	// kept because settings from policies must never be written to storage.
	Own *Queue `json:"-"`
}

// Grant records who made a queue forward messages or dead letters to a destination. The queue does so only while that
// user has the permissions for it.
type Grant struct {
	To settings.Destination `json:"to"`
	By access.User          `json:"by"`
	// Allowed caches the version of the ACL under which the user was last found to have the permissions.
	Allowed atomic.Value `json:"-"`
}

// GrantFor returns the grant for a destination, or nil if no client chose it.
func (r *Queue) GrantFor(to settings.Destination) *Grant {
	for _, g := range r.Grants {
		if g.To == to {
			return g
		}
	}
	return nil
}

// Anonymous reports whether an anonymous client created the queue.
func (r *Queue) Anonymous() bool { return r.Creator != nil && *r.Creator == "" }

// ReadIfGranted returns a queue's record if it is readable and may have grants, and otherwise nil. It saves decoding the
// other records. With orAnonymous, it also returns the record of a queue that an anonymous client created.
func ReadIfGranted(store change.Index, qid change.QID, orAnonymous bool) *Queue {
	b, err := store.QueueRecord(qid)
	anonymous := orAnonymous && bytes.Contains(b, []byte(`"creator":""`))
	wanted := anonymous || bytes.Contains(b, []byte(`"grants"`))
	if err != nil || !wanted {
		return nil
	}
	rec, _ := DecodeQueue(b)
	return rec
}

// LoadedQueueBytes is the part of [Queue.MemoryBytes] that does not depend on the settings.
const LoadedQueueBytes = 4 << 10

// MemoryBytes estimates the memory that the queue uses while it is loaded and empty.
func (r *Queue) MemoryBytes() int {
	const entryBytes, grantBytes = 64, 512
	c := r.Config
	return LoadedQueueBytes + c.MetadataBytes() + entryBytes*(len(c.Attributes)+len(c.Tags)) + grantBytes*len(r.Grants)
}

// WithoutPolicies returns the record as it is stored.
func (r *Queue) WithoutPolicies() *Queue { return cmp.Or(r.Own, r) }

// SetPlacement records p. Nothing is stored for a queue that is only on the home shard.
func (r *Queue) SetPlacement(p settings.Placement) {
	r.Placement = nil
	if !p.HomeOnly() {
		r.Placement = &p
	}
}

// PartitionLimit returns one partition's share of a limit that applies to the whole queue.
func (r *Queue) PartitionLimit(limit int64) int64 {
	if r.Placement == nil || limit == 0 {
		return limit
	}
	return (limit-1)/int64(len(r.Placement.Sends)) + 1
}

// Charged reports whether the queue counts toward a quota of its creator.
func (r *Queue) Charged() bool {
	return r.Creator != nil && r.Config.Charge != settings.ChargeNone
}

// EncodeQueue returns the stored form of r, which leaves out the settings from policies.
func EncodeQueue(r *Queue) []byte {
	b, err := json.Marshal(r.WithoutPolicies())
	if err != nil {
		// Marshal can fail only if a floating-point setting is NaN, which validation has already rejected.
		panic(fmt.Sprintf("encode queue record %+v: %v", r, err))
	}
	return append([]byte{queueRecordVersion}, b...)
}

// DecodeQueue decodes the result of EncodeQueue. The error wraps change.ErrCorrupt.
func DecodeQueue(b []byte) (*Queue, error) {
	if len(b) == 0 || b[0] != queueRecordVersion {
		return nil, fmt.Errorf("decode queue record: %w", change.ErrCorrupt)
	}
	r := new(Queue)
	if err := json.Unmarshal(b[1:], r); err != nil {
		return nil, fmt.Errorf("decode queue record: %w: %w", change.ErrCorrupt, err)
	}
	if r.Config == nil {
		return nil, fmt.Errorf("decode queue record: %w: no configuration", change.ErrCorrupt)
	}
	switch c := r.Config; {
	case r.KeepDefaults || !r.HasDiscardingDefaults():
	case c.Defaults == nil:
		removeDefaultRetention(c)
	default:
		removeDefaultLimits(c)
	}
	return r, nil
}

// HasDiscardingDefaults reports whether r looks like one of these records of an earlier format:
//   - an operator's queue, or an internal one that drops its oldest messages, with the retention of SQS
//   - a subscription with a limit of 1,000,000 messages and 1 GiB
func (r *Queue) HasDiscardingDefaults() bool {
	c := r.Config
	if d := c.Defaults; d != nil {
		return d.Overflow == settings.OverflowDropOldest && d.MaxMessages == 1_000_000 && d.MaxBytes == 1<<30
	}
	if c.Charge == settings.ChargeNone {
		return c.Overflow == settings.OverflowDropOldest && c.Retention == settings.DefaultRetention
	}
	return r.Creator == nil && c.Charge == settings.ChargeQueue
}

// removeDefaultLimits removes the size limits of c that nobody has chosen.
func removeDefaultLimits(c *settings.QueueConfig) {
	if c.MaxMessages == c.Defaults.MaxMessages && !slices.Contains(c.Explicit, "max_messages") {
		c.MaxMessages = 0
	}
	if c.MaxBytes == c.Defaults.MaxBytes && !slices.Contains(c.Explicit, "max_size") {
		c.MaxBytes = 0
	}
	c.Defaults.MaxMessages = 0
	c.Defaults.MaxBytes = 0
}

// removeDefaultRetention gives c the defaults of settings.UnlimitedQueueConfig, and keeps what someone has chosen.
func removeDefaultRetention(c *settings.QueueConfig) {
	if !slices.Contains(c.Explicit, "retention") {
		if c.Retention != settings.DefaultRetention {
			return // the value is explicit only because it differs from the present default
		}
		c.Retention = 0
	}
	c.Defaults = settings.UnlimitedQueueConfig(c.Kind).Defaults
	if !slices.Contains(c.Explicit, "retention_from") {
		c.RetentionFrom = settings.RetentionFromArrival
	}
}

// QueueState holds a queue's counters and cursors. Every Change that modifies the queue also stores its up-to-date
// QueueState.
type QueueState struct {
	Messages int64 // live messages in any state
	Bytes    int64
	Received int64      // messages with a delivery record
	Delayed  int64      // messages in the delayed lane without a delivery record
	Cursor   change.Seq // all earlier messages in the tail lane have a delivery record or are deleted
	// DueCursor and DueSeq are the cursor of the delayed lane: the due time and sequence number at which reading
	// resumes.
	DueCursor uint64
	DueSeq    change.Seq
	// OldState is a lower bound on the sequence numbers of the tail lane's delivery records. Loading the queue starts
	// reading those records here.
	OldState change.Seq
	Ordinal  uint64 // total number of messages ever enqueued
	// Watermark is greater than the Seq of every message that was delivered but has no delivery record yet. After a
	// crash, the messages below it are flagged as redelivered.
	Watermark change.Seq
	// OldestAt is a lower bound on the enqueue times of the queue's messages, in Unix milliseconds. It is 0 if the
	// queue is empty.
	OldestAt int64
	Shared   int64 // messages whose body is stored once for several queues
	// SharedBytes is the part of Bytes that is in those bodies. It omits messages that were stored before it was counted.
	SharedBytes int64
	// IndexFrom is 0 unless every message group is in the lane index. It is then a lower bound on their Head.Seq.
	IndexFrom change.Seq
	// Publishers holds the encoded parts of the users who share the queue of a link or an outbox. It is empty for other queues.
	Publishers string
}

// StoredBytes estimates the space that the queue's messages take in the store, without compression or shared bodies.
func (s *QueueState) StoredBytes() int64 { return s.StoredBytesWith(0, 0) }

// StoredBytesWith is like StoredBytes with n more messages of the given total size.
func (s *QueueState) StoredBytesWith(n, size int64) int64 {
	const messageOverhead = 64
	return s.Bytes + size + messageOverhead*(s.Messages+n)
}

// fields returns the numbers that make up the stored form of s. To keep those numbers small, OldState, Watermark and
// DueSeq are given as differences from Cursor.
func (s *QueueState) fields() [queueStateFields]uint64 {
	return [...]uint64{
		uint64(s.Messages), uint64(s.Bytes), uint64(s.Received), uint64(s.Delayed), uint64(s.Cursor), s.DueCursor,
		s.Ordinal, uint64(s.OldestAt),
		encodeSeqDelta(s.OldState, s.Cursor), encodeSeqDelta(s.Watermark, s.Cursor), encodeSeqDelta(s.DueSeq, s.Cursor),
		uint64(s.Shared), uint64(s.IndexFrom), uint64(s.SharedBytes), uint64(len(s.Publishers)),
	}
}

const queueStateFields = 15

// encodeSeqDelta encodes s as its difference from base, using zigzag encoding to keep negative differences small. It
// adds 1 to the result, so that an encoded 0 can stand for s == 0.
func encodeSeqDelta(s, base change.Seq) uint64 {
	if s == 0 {
		return 0
	}
	d := int64(s - base)
	return 1 + (uint64(d<<1) ^ uint64(d>>63))
}

func decodeSeqDelta(v uint64, base change.Seq) change.Seq {
	if v == 0 {
		return 0
	}
	v--
	return base + (change.Seq(v>>1) ^ -change.Seq(v&1))
}

// Append encodes the version, a bitmap of the non-zero fields, those fields as uvarints, and Publishers. The format is
// compact because this is the most frequently written record.
func (s *QueueState) Append(b []byte) []byte {
	fields := s.fields()
	nonZero := uint64(0)
	for i, v := range fields {
		if v != 0 {
			nonZero |= 1 << i
		}
	}
	b = binary.AppendUvarint(append(b, queueStateVersion), nonZero)
	for _, v := range fields {
		if v != 0 {
			b = binary.AppendUvarint(b, v)
		}
	}
	return append(b, s.Publishers...)
}

// DecodeQueueState decodes the result of QueueState.Append. The error wraps change.ErrCorrupt.
func DecodeQueueState(b []byte) (QueueState, error) {
	r := change.Reader{Rest: b}
	version := r.Byte()
	nonZero := r.Uvarint()
	var f [queueStateFields]uint64
	for i := range f {
		if nonZero&(1<<i) != 0 {
			f[i] = r.Uvarint()
		}
	}
	if r.Failed || version != queueStateVersion || nonZero>>queueStateFields != 0 || f[14] > uint64(len(r.Rest)) {
		return QueueState{}, fmt.Errorf("decode queue state: %w", change.ErrCorrupt)
	}
	cursor := change.Seq(f[4])
	return QueueState{
		Messages:  int64(f[0]),
		Bytes:     int64(f[1]),
		Received:  int64(f[2]),
		Delayed:   int64(f[3]),
		Cursor:    cursor,
		DueCursor: f[5],
		Ordinal:   f[6], OldestAt: int64(f[7]),
		OldState:    decodeSeqDelta(f[8], cursor),
		Watermark:   decodeSeqDelta(f[9], cursor),
		DueSeq:      decodeSeqDelta(f[10], cursor),
		Shared:      int64(f[11]),
		IndexFrom:   change.Seq(f[12]),
		SharedBytes: int64(f[13]),
		Publishers:  string(r.Rest[:f[14]]),
	}, nil
}

// ReadQueueState returns the stored state of a queue, or the zero state if there is none.
func ReadQueueState(store change.Store, qid change.QID) (QueueState, error) {
	b, err := store.QueueState(qid)
	if err != nil || b == nil {
		return QueueState{}, err
	}
	return DecodeQueueState(b)
}

// Dedup identifies the first message published with a deduplication ID.
type Dedup struct {
	Seq    change.Seq
	ID     message.ID
	SentAt int64  // Unix milliseconds
	Group  uint64 // hash of the message group
}

// Append encodes the version, and the fields as big-endian integers.
func (d Dedup) Append(b []byte) []byte {
	b = append(b, dedupVersion)
	b = binary.BigEndian.AppendUint64(b, uint64(d.Seq))
	b = binary.BigEndian.AppendUint64(b, uint64(d.SentAt))
	return binary.BigEndian.AppendUint64(append(b, d.ID[:]...), d.Group)
}

// DecodeDedup decodes the result of Dedup.Append. The error wraps change.ErrCorrupt.
func DecodeDedup(b []byte) (Dedup, error) {
	r := change.Reader{Rest: b}
	v := r.Byte()
	d := Dedup{Seq: change.Seq(r.Uint64()), SentAt: int64(r.Uint64())}
	copy(d.ID[:], r.Take(16))
	d.Group = r.Uint64()
	if r.Failed || v != dedupVersion {
		return Dedup{}, fmt.Errorf("decode deduplication entry: %w", change.ErrCorrupt)
	}
	return d, nil
}
