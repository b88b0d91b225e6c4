package change

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/internal/bulk"
)

// The replication log carries a Change in this format:
//
//	version (1 byte), time (varint), number of edits (uvarint), edits
//
// Each edit starts with its kind. The fields that the kind uses follow, in the order of the editFields constants. To
// keep numbers small, QID and Seq are stored as differences from the previous edit, and times as differences from
// Change.Time.
//
// Adding an edit kind or a field requires a new format version. The number of an edit kind is never reused.
const (
	changeVersion = 3
	// raisingVersion is the version of a Change that contains EditRaiseFormat. A node that is too old for the new storage
	// format stops there, before it applies anything that it would misread.
	raisingVersion = 4
)

// editFields is the set of fields encoded for an edit kind.
type editFields uint16

const (
	fieldQID editFields = 1 << iota // QID, delta-encoded as a varint
	// fieldPlace is Place.Kind as one byte, followed by Place.N. The number is omitted for PlaceTail, takes 8 bytes for
	// PlaceGroup, and is otherwise a uvarint.
	fieldPlace
	fieldSeq    // Seq, delta-encoded as a varint
	fieldSingle // Single, as one byte: 0 or 1
	fieldMinute // Minute, as a uvarint
	fieldHash   // Key, as exactly 16 bytes
	fieldKey    // Key, preceded by its length as a uvarint
	fieldValue  // Value, preceded by its length as a uvarint
	fieldState  // State: flags, times, receive count, failure count and nonce
)

// hashBytes is the length of a hashed deduplication ID, which an EditPutDedup edit carries in its Key field.
const hashBytes = 16

// minEditBytes is the minimum size of an encoded edit.
const minEditBytes = 2

// fields returns the fields that k uses, or 0 for an unknown kind.
func (k EditKind) fields() editFields {
	const ref = fieldQID | fieldPlace | fieldSeq
	switch k {
	case EditPutMessage:
		return ref | fieldValue
	case EditDropMessage:
		return ref
	case EditPutState:
		return ref | fieldState
	case EditDropState:
		return ref | fieldSingle
	case EditPutQueue, EditPutQueueState:
		return fieldQID | fieldValue
	case EditDropQueue, EditPutReap, EditDropReap, EditReapQueue:
		return fieldQID
	case EditPutLaneEntry:
		return fieldQID | fieldKey | fieldValue
	case EditPutName, EditDropLaneEntry:
		return fieldQID | fieldKey
	case EditDropName, EditDropRecord:
		return fieldKey
	case EditPutLane:
		return fieldQID | fieldPlace | fieldValue
	case EditDropLane:
		return fieldQID | fieldPlace
	case EditPutDedup:
		return fieldQID | fieldMinute | fieldHash | fieldValue
	case EditDropDedup:
		return fieldMinute
	case EditPutRecord:
		return fieldKey | fieldValue
	case EditPutBody:
		return fieldQID | fieldSeq | fieldValue
	case EditPutSegment:
		return fieldQID | fieldValue
	case EditReapSegments, EditDropBody:
		return fieldQID | fieldSeq
	case EditRaiseFormat:
		return fieldSeq
	}
	return 0
}

// valid reports whether p can be encoded in a storage key.
func (p Place) valid() bool {
	switch p.Kind {
	case PlaceTail:
		return p.N == 0
	case PlacePriority:
		return p.N <= 1<<8-1
	case PlaceGroup:
		return true
	case PlaceDelayed:
		return p.N <= 1<<48-1
	}
	return false
}

// AppendBinary appends the encoding of c to b. It fails if an edit is invalid for its kind.
func (c *Change) AppendBinary(b []byte) ([]byte, error) {
	b = bulk.Grow(b, c.estimateBytes())
	versionAt := len(b)
	b = append(b, changeVersion)
	b = binary.AppendVarint(b, c.Time)
	b = binary.AppendUvarint(b, uint64(len(c.Edits)))
	var last Ref
	for i := range c.Edits {
		if c.Edits[i].Kind == EditRaiseFormat {
			b[versionAt] = raisingVersion
		}
		var err error
		if b, err = c.Edits[i].appendBinary(b, &last, c.Time); err != nil {
			return nil, fmt.Errorf("encode edit %d (kind %d): %w", i, c.Edits[i].Kind, err)
		}
	}
	return b, nil
}

// estimateBytes estimates the encoded size of c, for preallocation. The estimate is usually slightly too high.
func (c *Change) estimateBytes() int {
	const head, edit = 64, 20
	n := head + edit*len(c.Edits)
	for i := range c.Edits {
		n += len(c.Edits[i].Key) + len(c.Edits[i].Value)
	}
	return n
}

func (e *Edit) appendBinary(b []byte, last *Ref, now int64) ([]byte, error) {
	f := e.Kind.fields()
	switch {
	case f == 0:
		return nil, fmt.Errorf("unknown edit kind: %w", ErrInvalidArgument)
	case f&fieldPlace != 0 && !e.Place.valid():
		return nil, fmt.Errorf("invalid lane (kind %d, number %x): %w", e.Place.Kind, e.Place.N, ErrInvalidArgument)
	case f&fieldHash != 0 && len(e.Key) != hashBytes:
		return nil, fmt.Errorf("deduplication hash has %d bytes, want 16: %w", len(e.Key), ErrInvalidArgument)
	}
	b = append(b, byte(e.Kind))
	if f&fieldQID != 0 {
		b = binary.AppendVarint(b, int64(e.QID-last.QID))
		last.QID = e.QID
	}
	if f&fieldPlace != 0 {
		b = e.Place.appendBinary(b)
	}
	if f&fieldSeq != 0 {
		b = binary.AppendVarint(b, int64(e.Seq-last.Seq))
		last.Seq = e.Seq
	}
	if f&fieldSingle != 0 {
		single := byte(0)
		if e.Single {
			single = 1
		}
		b = append(b, single)
	}
	if f&fieldMinute != 0 {
		b = binary.AppendUvarint(b, uint64(e.Minute))
	}
	if f&fieldHash != 0 {
		b = append(b, e.Key...)
	}
	if f&fieldKey != 0 {
		b = AppendBytes(b, e.Key)
	}
	if f&fieldValue != 0 {
		b = bulk.Append(binary.AppendUvarint(b, uint64(len(e.Value))), e.Value)
	}
	if f&fieldState != 0 {
		b = e.State.appendBinary(b, now)
	}
	return b, nil
}

func (p Place) appendBinary(b []byte) []byte {
	b = append(b, byte(p.Kind))
	switch p.Kind {
	case PlaceTail:
		return b
	case PlaceGroup:
		return binary.BigEndian.AppendUint64(b, p.N)
	}
	return binary.AppendUvarint(b, p.N)
}

func (s *MessageState) appendBinary(b []byte, now int64) []byte {
	b = append(b, byte(s.Flags))
	b = binary.AppendVarint(b, s.VisibleAt-now)
	b = binary.AppendVarint(b, now-s.FirstReceived)
	b = binary.AppendUvarint(b, uint64(s.Receives))
	b = binary.AppendUvarint(b, uint64(s.Failures))
	return binary.BigEndian.AppendUint32(b, s.Nonce)
}

// DecodeChange decodes the output of AppendBinary. It allocates memory in proportion to len(b). All errors wrap
// ErrCorrupt.
//
// The keys and values in the result point into b, so do not modify b while the result is in use.
func DecodeChange(b []byte) (*Change, error) {
	r := Reader{Rest: b}
	if version := r.Byte(); version != changeVersion && version != raisingVersion {
		return nil, fmt.Errorf("unsupported change version %d (newest known: %d): %w", version, raisingVersion, ErrCorrupt)
	}
	c := &Change{Time: r.Varint()}
	n := r.Uvarint()
	if r.Failed || n > uint64(len(r.Rest))/minEditBytes {
		return nil, fmt.Errorf("change of %d bytes cannot hold %d edits: %w", len(b), n, ErrCorrupt)
	}
	// Do not simply allocate n edits. The count n comes from untrusted input, and an Edit takes much more memory than
	// its encoding. Limit the initial capacity to the number of typical edits that the input could hold.
	const typicalEditBytes = 16
	c.Edits = make([]Edit, 0, min(n, uint64(len(r.Rest))/typicalEditBytes+1))
	var last Ref
	for i := range n {
		c.Edits = append(c.Edits, Edit{})
		e := &c.Edits[i]
		e.decodeBinary(&r, &last, c.Time)
		if r.Failed {
			return nil, fmt.Errorf("decode edit %d (kind %d): %w", i, e.Kind, ErrCorrupt)
		}
	}
	if len(r.Rest) != 0 {
		return nil, fmt.Errorf("change has %d trailing bytes: %w", len(r.Rest), ErrCorrupt)
	}
	return c, nil
}

// decodeBinary decodes one edit and sets r.Failed on invalid input.
func (e *Edit) decodeBinary(r *Reader, last *Ref, now int64) {
	e.Kind = EditKind(r.Byte())
	f := e.Kind.fields()
	if f == 0 {
		r.Failed = true
	}
	if f&fieldQID != 0 {
		last.QID += QID(r.Varint())
		e.QID = last.QID
	}
	if f&fieldPlace != 0 {
		e.Place.decodeBinary(r)
	}
	if f&fieldSeq != 0 {
		last.Seq += Seq(r.Varint())
		e.Seq = last.Seq
	}
	if f&fieldSingle != 0 {
		single := r.Byte()
		e.Single = single == 1
		r.Failed = r.Failed || single > 1
	}
	if f&fieldMinute != 0 {
		e.Minute = r.Uvarint32()
	}
	if f&fieldHash != 0 {
		e.Key = r.Take(hashBytes)
	}
	if f&fieldKey != 0 {
		e.Key = r.Bytes()
	}
	if f&fieldValue != 0 {
		e.Value = r.Bytes()
	}
	if f&fieldState != 0 {
		e.State.decodeBinary(r, now)
	}
}

func (p *Place) decodeBinary(r *Reader) {
	p.Kind = PlaceKind(r.Byte())
	switch p.Kind {
	case PlaceTail:
	case PlaceGroup:
		p.N = r.Uint64()
	default:
		p.N = r.Uvarint()
	}
	r.Failed = r.Failed || !p.valid()
}

func (s *MessageState) decodeBinary(r *Reader, now int64) {
	s.Flags = StateFlags(r.Byte())
	s.VisibleAt = now + r.Varint()
	s.FirstReceived = now - r.Varint()
	s.Receives = r.Uvarint32()
	s.Failures = r.Uvarint32()
	if b := r.Take(4); b != nil {
		s.Nonce = binary.BigEndian.Uint32(b)
	}
}
