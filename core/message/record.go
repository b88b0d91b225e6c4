package message

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"math/rand/v2"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/bulk"
)

// A message record has the same format in storage and in memory. Integers are big-endian, times are Unix
// milliseconds, and strings have a uvarint length prefix. Sizes in bytes are in parentheses.
//
//	0  version
//	1  flags that select the optional fields
//	2  priority (4 bits), origin (4 bits)
//	3  enqueue time (6)
//	9  message ID (16)
//	25 CountedBytes (4); omitted, and equal to the body length, if no flag except recordExpires is set
//	   recordExpires: expiry time (6)
//	   recordShared: BodyRef
//	   recordNames: group, deduplication ID, content type
//	   recordTopic: topic
//	   recordDeadLetter: reason (1), first time (8), prior receives (uvarint), source
//	   recordFinished: the result of Finished.Append, as a string
//	   recordAttributes: count (uvarint), then kind (1), name, type and value of each
//	   recordInsertion: offset in the shared body (uvarint), text
//	   body; with recordShared it is absent, but in memory the stored shared body may follow
const (
	recordVersion     = 6
	recordHeaderBytes = 25
	recordSizeBytes   = 4
	recordTimeBytes   = 6
)

// Flags of a record.
const (
	recordDeadLetter = 1 << iota
	recordExpires
	recordNames
	recordAttributes
	recordTopic
	recordShared
	recordInsertion
	recordFinished
)

// recordHeadBytes returns the offset of the optional fields.
func recordHeadBytes(flags byte) int {
	if flags&^recordExpires == 0 {
		return recordHeaderBytes
	}
	return recordHeaderBytes + recordSizeBytes
}

// NewID returns a random (version 4) UUID.
func NewID() ID {
	var id ID
	binary.BigEndian.PutUint64(id[:8], rand.Uint64())
	binary.BigEndian.PutUint64(id[8:], rand.Uint64())
	id[6] = id[6]&0x0f | 0x40
	id[8] = id[8]&0x3f | 0x80
	return id
}

// AppendText appends the ID to b as a 36-character UUID string. The error is always nil.
func (id ID) AppendText(b []byte) ([]byte, error) {
	b = hex.AppendEncode(b, id[0:4])
	b = hex.AppendEncode(append(b, '-'), id[4:6])
	b = hex.AppendEncode(append(b, '-'), id[6:8])
	b = hex.AppendEncode(append(b, '-'), id[8:10])
	return hex.AppendEncode(append(b, '-'), id[10:16]), nil
}

// String returns the ID as a 36-character UUID string.
func (id ID) String() string {
	b, _ := id.AppendText(make([]byte, 0, 36))
	return string(b)
}

// CountedBytes returns the size that m adds to its queue: the body plus attribute names, types and values.
func (m *Message) CountedBytes() int {
	n := len(m.Body)
	for i := range m.Attributes {
		a := &m.Attributes[i]
		n += len(a.Name) + len(a.Type) + len(a.Value)
	}
	return n
}

// SizeBytes returns the size that is compared with message size limits. It is m.CountedBytes() minus the size of the
// attributes that the broker adds: the system attributes, the due time, and the properties that record how and by whom
// the message was published. An EncodedProperty attribute does count, because it holds application data.
func (m *Message) SizeBytes() int {
	n := m.CountedBytes()
	for i := range m.Attributes {
		switch a := &m.Attributes[i]; {
		case a.Kind == AttributeSystem && a.Name != EncodedProperty,
			a.isDueTime(),
			a.Kind == AttributeProperty &&
				(a.Name == PropertyQoS || a.Name == PropertyRetain || a.Name == PropertyClientID):
			n -= len(a.Name) + len(a.Type) + len(a.Value)
		}
	}
	return n
}

// CountedAttributes returns the number of attributes that the application has named, which MaxAttributes limits.
func (m *Message) CountedAttributes() (n int) {
	for i := range m.Attributes {
		switch a := &m.Attributes[i]; a.Name {
		case HeaderCorrelationID, HeaderReplyTo, HeaderType, HeaderGroupSeq, HeaderJMSUserID:
		default:
			if a.Kind == AttributeUser || a.Name == EncodedProperty {
				n++
			}
		}
	}
	return n
}

// MaxRecordBytes returns an upper bound on the size of m once it is encoded. The argument must be m.CountedBytes().
func (m *Message) MaxRecordBytes(counted int) int {
	if m.Imported != nil {
		counted += 1 + 8 + 5 + 3 + len(m.Imported.Source)
	}
	return recordHeaderBytes + recordSizeBytes + recordTimeBytes + counted +
		len(m.Group) + len(m.DedupID) + len(m.ContentType) +
		5*3 + 5 + 16*len(m.Attributes) + len(m.Topic) + 3
}

// recordHead holds the fixed-size fields of a record.
type recordHead struct {
	flags, priority       byte
	origin                Origin
	enqueuedAt, expiresAt int64
	id                    ID
	counted               int
}

// flagIf returns the given flag if the field exists, and otherwise 0.
func flagIf(exists bool, flag byte) byte {
	if exists {
		return flag
	}
	return 0
}

// append appends the encoded header to b.
func (h *recordHead) append(b []byte) []byte {
	b = append(b, recordVersion, h.flags|flagIf(h.expiresAt != 0, recordExpires), h.priority<<4|byte(h.origin)&0xf)
	b = appendTime(b, h.enqueuedAt)
	b = append(b, h.id[:]...)
	if h.flags != 0 {
		b = binary.BigEndian.AppendUint32(b, uint32(h.counted))
	}
	if h.expiresAt != 0 {
		b = appendTime(b, h.expiresAt)
	}
	return b
}

// AppendRecord encodes m and appends the result to b.
func AppendRecord(b []byte, m *Message, id ID, counted int, enqueuedAt, expiresAt int64) []byte {
	h := recordHead{
		priority:   m.Priority.Level(),
		origin:     m.Origin,
		enqueuedAt: enqueuedAt,
		expiresAt:  expiresAt,
		id:         id,
		counted:    counted,
		flags: flagIf(len(m.Group)+len(m.DedupID)+len(m.ContentType) > 0, recordNames) |
			flagIf(len(m.Attributes) > 0, recordAttributes) | flagIf(m.Topic != "", recordTopic) |
			flagIf(m.Imported != nil, recordDeadLetter),
	}
	b = h.append(b)
	if h.flags&recordNames != 0 {
		b = change.AppendString(b, m.Group)
		b = change.AppendString(b, m.DedupID)
		b = change.AppendString(b, m.ContentType)
	}
	if m.Topic != "" {
		b = change.AppendString(b, m.Topic)
	}
	if m.Imported != nil {
		b = appendDeadLetter(b, &m.Imported.DeadLetter, m.Imported.PriorReceives)
	}
	if h.flags&recordAttributes != 0 {
		b = binary.AppendUvarint(b, uint64(len(m.Attributes)))
	}
	for i := range m.Attributes {
		b = appendAttribute(b, &m.Attributes[i])
	}
	return bulk.Append(b, m.Body)
}

func appendDeadLetter(b []byte, d *DeadLetter, priorReceives uint32) []byte {
	b = append(b, byte(d.Reason))
	b = binary.BigEndian.AppendUint64(b, uint64(d.FirstAt))
	b = binary.AppendUvarint(b, uint64(priorReceives))
	return change.AppendString(b, d.Source)
}

func appendAttribute(b []byte, a *Attribute) []byte {
	b = append(b, byte(a.Kind))
	b = change.AppendString(b, a.Name)
	b = change.AppendString(b, a.Type)
	return change.AppendBytes(b, a.Value)
}

// SharedRecord converts rec into a record whose body is stored separately. The length argument is the size of the body.
// It returns a new buffer that holds, in order:
//   - the record, with a BodyRef in place of the body
//   - the body, in its stored form
//
// The caller must fill in the body's location with BodyRef.Set.
func SharedRecord(rec []byte, length int) []byte {
	head := len(rec) - length
	b := appendWithRef(make([]byte, 0, len(rec)+recordSizeBytes+BodyRefBytes+1), rec[:head], CountedBytes(rec), length)
	return bulk.Append(append(b, bodyVersion), rec[head:])
}

// DetachedRecord converts rec, which has no body, into a record that refers to a shared body of the given length. The
// message's own body is that body with the insertion. The caller must fill in the body's location with BodyRef.Set.
func DetachedRecord(rec []byte, length int, in Insertion) []byte {
	b := make([]byte, 0, len(rec)+recordSizeBytes+BodyRefBytes+2*binary.MaxVarintLen32+len(in.Text))
	b = appendWithRef(b, rec, CountedBytes(rec)+int64(length+len(in.Text)), length)
	if len(in.Text) == 0 {
		return b
	}
	b[1] |= recordInsertion
	return in.append(b)
}

// appendWithRef copies the part of a record before its body into the empty buffer b, and adds a BodyRef.
func appendWithRef(b, head []byte, counted int64, length int) []byte {
	at := recordHeadBytes(head[1])
	b = append(b, head[:recordHeaderBytes]...)
	b[1] |= recordShared
	b = binary.BigEndian.AppendUint32(b, uint32(counted))
	if head[1]&recordExpires != 0 {
		b = append(b, head[at:at+recordTimeBytes]...)
		at += recordTimeBytes
	}
	b = append(b, make([]byte, BodyRefBytes-4)...)
	b = binary.BigEndian.AppendUint32(b, uint32(length))
	return append(b, head[at:]...)
}

// RecordRef returns a pointer to the BodyRef within rec, or nil if the body is inline.
func RecordRef(rec []byte) *BodyRef {
	if rec[1]&recordShared == 0 {
		return nil
	}
	at := recordHeadBytes(rec[1])
	if rec[1]&recordExpires != 0 {
		at += recordTimeBytes
	}
	return (*BodyRef)(rec[at:])
}

// Reencode encodes a decoded message again, so that it can be moved to another queue. If the body is shared, the new
// record refers to the same body instead of copying it.
func Reencode(s *Stored, counted int) []byte {
	names := len(s.Group) + len(s.DedupID) + len(s.ContentType)
	h := recordHead{
		priority: s.Priority, origin: s.Origin, enqueuedAt: s.EnqueuedAt, expiresAt: s.ExpiresAt, id: s.ID,
		counted: counted, // carried over from the original record
		flags: flagIf(names > 0, recordNames) | flagIf(s.attributeCount > 0, recordAttributes) |
			flagIf(s.DeadLetter.Reason != DeadLetterNone, recordDeadLetter) | flagIf(len(s.Topic) > 0, recordTopic) |
			flagIf(s.ref != nil, recordShared) | flagIf(s.ref != nil && s.insertion != nil, recordInsertion) |
			flagIf(len(s.finished) > 0, recordFinished),
	}
	body := s.Body
	if s.ref != nil {
		body = s.ref[:]
	}
	contentBytes := len(body) + names + len(s.Topic) + len(s.DeadLetter.Source) + len(s.finished) + len(s.attributes)
	b := h.append(make([]byte, 0, recordHeaderBytes+recordSizeBytes+contentBytes+50))
	if s.ref != nil {
		b = append(b, body...)
	}
	if h.flags&recordNames != 0 {
		b = change.AppendBytes(b, s.Group)
		b = change.AppendBytes(b, s.DedupID)
		b = change.AppendBytes(b, s.ContentType)
	}
	if len(s.Topic) > 0 {
		b = change.AppendBytes(b, s.Topic)
	}
	if h.flags&recordDeadLetter != 0 {
		b = appendDeadLetter(b, &s.DeadLetter, s.PriorReceives)
	}
	if h.flags&recordFinished != 0 {
		b = change.AppendBytes(b, s.finished)
	}
	if h.flags&recordAttributes != 0 {
		b = binary.AppendUvarint(b, uint64(s.attributeCount))
	}
	b = append(b, s.attributes...)
	if h.flags&recordInsertion != 0 {
		b = s.insertion.append(b)
	}
	if s.ref != nil {
		return b
	}
	return bulk.Append(b, body)
}

// EncodeWithBody returns s as a record that contains its body, even if the body is stored once for several queues.
// [Decode] reads the record.
func EncodeWithBody(s Stored) []byte {
	s.ref = nil
	return Reencode(&s, len(s.Body)+len(s.attributes))
}

// maxHeaderBytes limits the attributes in a result of RecordHeaders.
const maxHeaderBytes = 1 << 10

// RecordHeaders returns a small copy of a record, without the body, the topic and the attributes that do not fit into 1
// KiB. It returns nil if rec is not a valid record.
func RecordHeaders(rec []byte) []byte { return shorten(rec, false) }

// RecordSummary is like RecordHeaders, but keeps the topic. It returns rec itself if that is small.
func RecordSummary(rec []byte) []byte {
	if len(rec) <= maxHeaderBytes {
		return rec
	}
	return shorten(rec, true)
}

func shorten(rec []byte, keepTopic bool) []byte {
	var s Stored
	if rec == nil || Decode(rec, &s) != nil {
		return nil
	}
	kept := s
	kept.Body = nil
	kept.ref = nil
	kept.Topic = nil
	kept.attributes = nil
	kept.attributeCount = 0
	if keepTopic {
		kept.Topic = s.Topic
	}
	for a := range s.AttributeViews {
		if len(kept.attributes)+len(a.Name)+len(a.Type)+len(a.Value) <= maxHeaderBytes {
			kept.attributes = appendAttribute(kept.attributes, &a)
			kept.attributeCount = kept.attributeCount + 1
		}
	}
	return Reencode(&kept, len(kept.attributes))
}

// MaxTime is the latest time a record can hold, in the year 10889. Later times are clamped to it.
const MaxTime = 1<<(8*recordTimeBytes) - 1

func appendTime(b []byte, ms int64) []byte {
	ms = min(max(ms, 0), MaxTime)
	return append(b, byte(ms>>40), byte(ms>>32), byte(ms>>24), byte(ms>>16), byte(ms>>8), byte(ms))
}

func recordTime(b []byte) int64 {
	return int64(binary.BigEndian.Uint16(b))<<32 | int64(binary.BigEndian.Uint32(b[2:]))
}

// EnqueuedAt returns the enqueue time of a record that has passed CheckRecord.
func EnqueuedAt(rec []byte) int64 { return recordTime(rec[3:]) }

// CountedBytes returns how many bytes the message in rec counts toward its queue's size limit. This is the size of the
// body and attributes, not the length of rec. The record must have passed CheckRecord.
func CountedBytes(rec []byte) int64 {
	switch rec[1] {
	case 0:
		return int64(len(rec) - recordHeaderBytes)
	case recordExpires:
		return int64(len(rec) - recordHeaderBytes - recordTimeBytes)
	}
	return int64(binary.BigEndian.Uint32(rec[recordHeaderBytes:]))
}

// ExpiresAt returns the expiry time of a valid record, or 0 if the message has no TTL.
func ExpiresAt(rec []byte) int64 {
	if rec[1]&recordExpires == 0 {
		return 0
	}
	return recordTime(rec[recordHeadBytes(rec[1]):])
}

// CheckRecord validates the version and fixed-size fields of a record.
func CheckRecord(rec []byte) error {
	least := recordHeaderBytes
	if len(rec) >= least {
		least = recordHeadBytes(rec[1])
		if rec[1]&recordExpires != 0 {
			least += recordTimeBytes
		}
		if rec[1]&recordShared != 0 {
			least += BodyRefBytes
		}
	}
	if len(rec) < least {
		return fmt.Errorf("truncated message record (%d bytes): %w", len(rec), change.ErrCorrupt)
	}
	if rec[0] != recordVersion {
		return fmt.Errorf("unknown message record version %d: %w", rec[0], change.ErrCorrupt)
	}
	return nil
}

// RecordID returns the ID of the message in a valid record, or zero if rec is nil.
func RecordID(rec []byte) ID {
	if rec == nil {
		return ID{}
	}
	return ID(rec[9:recordHeaderBytes])
}

// RecordPriority returns the priority, 0 to 9, of a record that has passed CheckRecord.
func RecordPriority(rec []byte) uint8 { return min(rec[2]>>4, MaxPriority) }

// RecordGroup returns the message group of a record that has passed CheckRecord. The result points into rec.
func RecordGroup(rec []byte) []byte {
	if rec[1]&recordNames == 0 {
		return nil
	}
	r := change.Reader{Rest: rec[recordHeadBytes(rec[1]):]}
	if rec[1]&recordExpires != 0 {
		r.Take(recordTimeBytes)
	}
	if rec[1]&recordShared != 0 {
		r.Take(BodyRefBytes)
	}
	return r.Bytes()
}

// RecordDeadLetterReason returns why the message was dead-lettered, or DeadLetterNone if it was not or cannot be decoded.
// The record must have passed CheckRecord.
func RecordDeadLetterReason(rec []byte) DeadLetterReason {
	if rec[1]&recordDeadLetter == 0 {
		return DeadLetterNone
	}
	var s Stored
	if Decode(rec, &s) != nil {
		return DeadLetterNone
	}
	return s.DeadLetter.Reason
}

// Decode decodes rec into s. It leaves s.Seq unchanged, because a record does not contain its sequence number. The
// slices in s point into rec instead of holding copies.
func Decode(rec []byte, s *Stored) error {
	if err := CheckRecord(rec); err != nil {
		return err
	}
	*s = Stored{
		Seq: s.Seq, Priority: rec[2] >> 4, Origin: Origin(rec[2] & 0xf),
		EnqueuedAt: EnqueuedAt(rec), ExpiresAt: ExpiresAt(rec), ID: RecordID(rec),
	}
	r := change.Reader{Rest: rec[recordHeadBytes(rec[1]):]}
	if rec[1]&recordExpires != 0 {
		r.Take(recordTimeBytes)
	}
	if rec[1]&recordShared != 0 {
		s.ref = (*BodyRef)(r.Take(BodyRefBytes))
	}
	if rec[1]&recordNames != 0 {
		s.Group = r.Bytes()
		s.DedupID = r.Bytes()
		s.ContentType = r.Bytes()
	}
	if rec[1]&recordTopic != 0 {
		s.Topic = r.Bytes()
	}
	if rec[1]&recordDeadLetter != 0 {
		s.DeadLetter.Reason = DeadLetterReason(r.Byte())
		s.DeadLetter.FirstAt = int64(r.Uint64())
		s.PriorReceives = r.Uvarint32()
		s.DeadLetter.Source = string(r.Bytes())
	}
	if rec[1]&recordFinished != 0 {
		s.finished = r.Bytes()
	}
	count := uint64(0)
	if rec[1]&recordAttributes != 0 {
		count = r.Uvarint()
	}
	if count > MaxStoredAttributes {
		return fmt.Errorf("message record has too many attributes (%d): %w", count, change.ErrCorrupt)
	}
	s.attributeCount = int(count)
	start := r.Rest
	for range s.attributeCount {
		r.Byte()
		r.Bytes()
		r.Bytes()
		r.Bytes()
	}
	if r.Failed {
		return fmt.Errorf("decode message record: %w", change.ErrCorrupt)
	}
	s.attributes = start[:len(start)-len(r.Rest)]
	if rec[1]&recordInsertion != 0 {
		at := r.Uvarint()
		text := r.Bytes()
		if r.Failed || s.ref == nil || at > uint64(s.ref.Length()) {
			return fmt.Errorf("message record has an invalid insertion: %w", change.ErrCorrupt)
		}
		s.insertion = &Insertion{At: int(at), Text: text}
	}
	if s.ref != nil && len(r.Rest) > 0 {
		return s.LoadBody(r.Rest)
	}
	if s.ref == nil {
		s.Body = r.Rest
	}
	return nil
}

// Attributes calls visit with each attribute in order, and stops when visit returns false. The values must not be
// modified.
func (s *Stored) Attributes(visit func(a Attribute) bool) {
	r := change.Reader{Rest: s.attributes}
	for range s.attributeCount {
		a := Attribute{
			Kind:  AttributeKind(r.Byte()),
			Name:  string(r.Bytes()),
			Type:  string(r.Bytes()),
			Value: r.Bytes(),
		}
		if r.Failed || !visit(a) {
			return
		}
	}
}
