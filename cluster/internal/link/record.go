package link

import (
	"bytes"
	"encoding/binary"
	"encoding/gob"
	"errors"
	"fmt"
)

// record is the header of one item in a stream. It is encoded as flags (one byte), the operation (one byte) and the
// call ID (a uvarint). If valueFlag is set, a gob value follows.
type record struct {
	op Op
	id uint64 // identifies a call and its response; zero for notifications and events
}

const (
	valueFlag = 1 << iota
	// resetFlag makes both sides start a new gob stream after the record. Gob keeps a buffer as large as the largest
	// value, and replacing the encoder and the decoder is the only way to free it.
	resetFlag
	attachmentsFlag // attachments follow the value; see Splitter
)

// largeRecordBytes is the size above which a record's buffers are not reused.
const largeRecordBytes = 1 << 20

var errDecodedTwice = errors.New("value has already been decoded")

// encoder encodes the records of one stream. It is not safe for concurrent use.
type encoder struct {
	buffer bytes.Buffer
	gob    *gob.Encoder
}

// encode returns the encoded record. A nil value is omitted. The caller owns a result that is longer than
// largeRecordBytes; a shorter result is valid until the next call. After an error, the encoder must not be used again.
func (e *encoder) encode(r record, value any) (b []byte, err error) {
	defer func() {
		if p := recover(); p != nil { // gob panics on a nil pointer, for example
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			err = fmt.Errorf("encode %T for operation %d: %w", value, r.op, err)
		}
	}()
	if e.gob == nil {
		e.gob = gob.NewEncoder(&e.buffer)
	}
	e.buffer.Reset()
	e.buffer.Write(binary.AppendUvarint(append(e.buffer.AvailableBuffer(), 0, byte(r.op)), r.id))
	if value == nil {
		return e.buffer.Bytes(), nil
	}
	rest, attachments := split(value)
	if err := e.gob.Encode(rest); err != nil {
		return nil, err
	}
	b = e.buffer.Bytes()
	b[0] = valueFlag
	if attachments != nil {
		b[0] |= attachmentsFlag
		b = appendAttachments(b, attachments)
	}
	if len(b) > largeRecordBytes {
		b[0] |= resetFlag
		*e = encoder{}
	}
	return b, nil
}

// write encodes a record and queues it on s, unless the link has ended. An encoding error ends the link.
func (e *encoder) write(s *stream, r record, value any) {
	if s.err() != nil {
		return
	}
	b, err := e.encode(r, value)
	if err != nil {
		s.end(err)
		return
	}
	s.write(b)
}

// decoder decodes the records of one stream. Only the stream's reading goroutine uses it. A decoding error ends the
// link.
type decoder struct {
	stream    *stream
	gob       *gob.Decoder
	op        Op
	flags     byte
	undecoded bool // decode has not been called for the current record
	valueSize int  // bytes of the current value that gob has read
}

// next waits for the next record. It discards the previous record's value if that has not been decoded.
func (d *decoder) next() (r record, err error) {
	if d.undecoded {
		_ = d.decode(nil) // an error ends the link, which is checked next
	}
	if err := d.stream.err(); err != nil {
		return r, err
	}
	if d.flags, err = d.stream.ReadByte(); err != nil {
		return r, err
	}
	if d.flags&^(valueFlag|resetFlag|attachmentsFlag) != 0 {
		return r, fmt.Errorf("malformed record: unknown flags %#x", d.flags)
	}
	op, err := d.stream.ReadByte()
	if err != nil {
		return r, err
	}
	id, err := binary.ReadUvarint(d.stream)
	if err != nil {
		return r, fmt.Errorf("read call ID: %w", err)
	}
	d.op = Op(op)
	d.undecoded = true
	d.valueSize = 0
	return record{d.op, id}, nil
}

// decode stores the current record's value in the variable that target points to. A nil target discards the value. If
// the record has no value, the variable is left unchanged.
func (d *decoder) decode(target any) (err error) {
	if !d.undecoded {
		return errDecodedTwice
	}
	d.undecoded = false
	if d.flags&valueFlag == 0 {
		return nil
	}
	defer func() {
		if p := recover(); p != nil { // gob is not hardened against malformed input
			err = fmt.Errorf("%v", p)
		}
		if err != nil {
			err = fmt.Errorf("decode %T for operation %d: %w", target, d.op, err)
			d.stream.end(err)
		}
		if d.flags&resetFlag != 0 {
			d.gob = nil
		}
	}()
	if d.gob == nil {
		d.gob = gob.NewDecoder(d)
	}
	if err := d.gob.Decode(target); err != nil || d.flags&attachmentsFlag == 0 {
		return err
	}
	return d.readAttachments(target)
}

// Read implements io.Reader for gob, and limits the size of a value.
func (d *decoder) Read(b []byte) (int, error) {
	if d.valueSize > maxValueBytes {
		return 0, fmt.Errorf("value is larger than %d bytes", maxValueBytes)
	}
	n, err := d.stream.Read(b)
	d.valueSize += n
	return n, err
}

// ReadByte implements io.ByteReader. Without this method, gob would read beyond the end of a value.
func (d *decoder) ReadByte() (byte, error) { return d.stream.ReadByte() }
