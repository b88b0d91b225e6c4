package storage

import (
	"encoding/binary"
	"fmt"

	"github.com/leasemq/broker/core/change"
)

// Every value starts with a version byte. The core defines the versions of message, queue, lane and
// deduplication records.
const (
	stateVersion        = 1
	stateVersionCompact = 2 // version of a shorter delivery record that implies Receives = Failures = 1
	nameVersion         = 1
	reapVersion         = 1
	formatVersion       = 1
	positionVersion     = 1
	// positionVersionLog is the version byte of the position record in a replicated database.
	positionVersionLog = 2
	cleanVersion       = 1
)

// appendState appends an encoded delivery record, typically 15 bytes long.
func appendState(b []byte, s *change.MessageState) []byte {
	version := byte(stateVersion)
	if s.Receives == 1 && s.Failures == 1 {
		version = stateVersionCompact
	}
	b = append(b, version, byte(s.Flags))
	b = binary.AppendVarint(b, s.VisibleAt)
	b = binary.AppendVarint(b, s.VisibleAt-s.FirstReceived)
	if version == stateVersion {
		b = binary.AppendUvarint(b, uint64(s.Receives))
		b = binary.AppendUvarint(b, uint64(s.Failures))
	}
	return binary.BigEndian.AppendUint32(b, s.Nonce)
}

func decodeState(v []byte) (change.MessageState, error) {
	f := fieldReader{b: v}
	version := f.byte()
	s := change.MessageState{Flags: change.StateFlags(f.byte())}
	s.VisibleAt = f.varint()
	s.FirstReceived = s.VisibleAt - f.varint()
	if version == stateVersionCompact {
		s.Receives = 1
		s.Failures = 1
		version = stateVersion
	} else {
		s.Receives = f.uvarint32()
		s.Failures = f.uvarint32()
	}
	s.Nonce = f.uint32()
	if err := f.end("state record", version, stateVersion); err != nil {
		return change.MessageState{}, err
	}
	return s, nil
}

func appendName(b []byte, q change.QID) []byte {
	return binary.BigEndian.AppendUint64(append(b, nameVersion), uint64(q))
}

func decodeName(v []byte) (change.QID, error) {
	f := fieldReader{b: v}
	version := f.byte()
	q := change.QID(f.uint64())
	return q, f.end("name record", version, nameVersion)
}

// position identifies the last applied change. It is written with every batch.
type position struct {
	pos  change.Pos
	time int64 // time of the change, in Unix milliseconds
	// log is the position in the replication log, or nil for a standalone database. If it is set, the pos and time
	// fields equal log.Seq and log.Time.
	log *change.LogPosition
}

func (p position) append(b []byte) []byte {
	version := byte(positionVersion)
	if p.log != nil {
		version = positionVersionLog
	}
	b = binary.BigEndian.AppendUint64(append(b, version), uint64(p.pos))
	b = binary.BigEndian.AppendUint64(b, uint64(p.time))
	if p.log != nil {
		b = binary.BigEndian.AppendUint32(b, p.log.Generation)
		b = binary.BigEndian.AppendUint32(b, p.log.Epoch)
		b = append(b, p.log.Hash[:]...)
	}
	return b
}

func decodePosition(v []byte) (position, error) {
	f := fieldReader{b: v}
	version := f.byte()
	p := position{pos: change.Pos(f.uint64()), time: int64(f.uint64())}
	if version != positionVersionLog {
		return p, f.end("position record", version, positionVersion)
	}
	p.log = &change.LogPosition{Seq: uint64(p.pos), Time: p.time, Generation: f.uint32(), Epoch: f.uint32()}
	copy(p.log.Hash[:], f.take(len(p.log.Hash)))
	return p, f.end("position record", version, positionVersionLog)
}

func appendNumber(b []byte, version byte, n uint32) []byte {
	return binary.BigEndian.AppendUint32(append(b, version), n)
}

// fieldReader decodes the fields of a stored value one by one. If a field is missing or invalid, fieldReader.bad is
// set, and all later results are meaningless.
type fieldReader struct {
	b   []byte
	bad bool
}

// end finishes decoding. It returns an error if the value was truncated or has extra bytes, or if its version byte
// (got) differs from want. The "what" argument names the value in the error.
func (f *fieldReader) end(what string, got, want byte) error {
	switch {
	case f.bad:
		return fmt.Errorf("%s: truncated: %w", what, change.ErrCorrupt)
	case got != want:
		return fmt.Errorf("%s: unsupported version %d, want %d: %w", what, got, want, change.ErrCorrupt)
	case len(f.b) != 0:
		return fmt.Errorf("%s: %d trailing bytes: %w", what, len(f.b), change.ErrCorrupt)
	}
	return nil
}

func (f *fieldReader) take(n int) []byte {
	if f.bad || len(f.b) < n {
		f.bad = true
		return nil
	}
	b := f.b[:n]
	f.b = f.b[n:]
	return b
}

func (f *fieldReader) byte() byte {
	if b := f.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (f *fieldReader) uint32() uint32 {
	if b := f.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (f *fieldReader) uint64() uint64 {
	if b := f.take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}

func (f *fieldReader) varint() int64 {
	v, n := binary.Varint(f.b)
	f.skip(n)
	return v
}

func (f *fieldReader) uvarint32() uint32 {
	v, n := binary.Uvarint(f.b)
	if v>>32 != 0 {
		f.bad = true
		return 0
	}
	f.skip(n)
	return uint32(v)
}

// skip consumes a varint of n bytes. If n <= 0, the varint was invalid.
func (f *fieldReader) skip(n int) {
	if n <= 0 {
		f.bad = true
		return
	}
	f.take(n)
}
