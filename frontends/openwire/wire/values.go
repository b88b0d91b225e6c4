package wire

import "encoding/binary"

// MapStart stands for a nested map with that many entries, whose names and values follow.
type MapStart int

// ListStart stands for a list with that many values, which follow.
type ListStart int

// ValueReader reads a primitive map, or the content of a stream message, one value at a time. Unlike [DecodeMap], it
// keeps nothing in memory, and so has no limits. After an error, its methods return zero values.
type ValueReader struct {
	c codec
}

// NewValueReader returns a reader of b. Values of type []byte point into b.
func NewValueReader(b []byte) *ValueReader {
	return &ValueReader{c: codec{decoding: true, buf: b}}
}

// Count reads the number of entries with which the outermost map starts. It is at most the number of remaining bytes.
func (r *ValueReader) Count() int { return r.c.readSize() }

// Name reads the name of a map's entry.
func (r *ValueReader) Name() string { return r.c.readString(int(r.c.readUint16())) }

// Value reads a value as in [Property], except that it returns a MapStart for a map and a ListStart for a list.
func (r *ValueReader) Value() any {
	switch tag := r.c.readByte(); tag {
	case tagMap:
		return MapStart(r.c.readSize())
	case tagList:
		return ListStart(r.c.readSize())
	default:
		return r.c.readScalar(tag)
	}
}

// More reports whether input remains, and no error has occurred.
func (r *ValueReader) More() bool { return len(r.c.buf) > 0 && r.c.err == nil }

// Err returns the first error.
func (r *ValueReader) Err() error { return r.c.err }

// Finish is like Err, but also fails if input remains.
func (r *ValueReader) Finish() error { return r.c.finish() }

// AppendCount appends the number of entries with which the outermost map starts.
func AppendCount(dst []byte, n int) []byte { return binary.BigEndian.AppendUint32(dst, uint32(n)) }

// AppendName appends the name of a map's entry. It fails if the name is longer than MaxStringBytes.
func AppendName(dst []byte, name string) ([]byte, error) {
	c := codec{buf: dst}
	c.writeString(name)
	return c.buf, c.err
}

// AppendValue appends a value, which must have one of the types that [ValueReader.Value] returns.
func AppendValue(dst []byte, value any) []byte {
	switch v := value.(type) {
	case MapStart:
		return AppendCount(append(dst, tagMap), int(v))
	case ListStart:
		return AppendCount(append(dst, tagList), int(v))
	}
	c := codec{buf: dst}
	c.writeValue(value, 0)
	return c.buf
}
