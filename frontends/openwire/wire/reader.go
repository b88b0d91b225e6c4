package wire

import (
	"encoding/binary"
	"fmt"
	"io"

	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/bulk"
)

// A Reader's buffer starts at minBuffer bytes and grows to busyBuffer under load. It grows further only to fit a single
// frame.
const (
	minBuffer  = 4 << 10
	busyBuffer = 64 << 10
	// shrinkAfter is the number of consecutive small reads after which the buffer shrinks.
	shrinkAfter = 16
	// headBytes is how much of an oversized frame is buffered. It has room for the longest destination name.
	headBytes = MaxStringBytes + 8<<10
	// maxSkipBytes is the size above which a frame's length is taken to be garbage, and ends the stream.
	maxSkipBytes = 1 << 30
)

// Limits bounds the frames that a Reader accepts.
type Limits struct {
	// FrameBytes is the largest size of a frame, without its length prefix. It must be set.
	FrameBytes int
	// BeforeLogin admits only WireFormatInfo, ConnectionInfo, KeepAliveInfo, ShutdownInfo and ConnectionControl. Any
	// other command is malformed and is not decoded.
	BeforeLogin bool
	// SkipMessages lets the stream continue after a message that is too large or malformed; see [Reader.Read].
	SkipMessages bool
}

// Reader reads commands from a stream.
type Reader struct {
	source  io.Reader
	limits  Limits
	version int
	resize  func(size int) error
	pool    *bufpool.Pool // source of buf; may be nil
	cache   stringCache

	buf        []byte
	start, end int // buf[start:end] is unconsumed input
	smallReads int // number of consecutive reads that filled at most 1/16 of the buffer
	frameBytes int // size of the last frame, with its length prefix
	skip       int // bytes of an oversized frame that remain to be discarded
}

// NewReader returns a Reader for MaxVersion. WireFormatInfo has the same encoding in every version.
func NewReader(source io.Reader, l Limits) *Reader {
	return &Reader{source: source, limits: l, version: MaxVersion, resize: func(int) error { return nil }}
}

// OnResize registers f to be called with the new size before each resize of the buffer. If f fails, Read returns the
// error. Close calls f with size 0.
func (r *Reader) OnResize(f func(size int) error) { r.resize = f }

// SetPool makes the Reader take its buffers from p and return them there.
func (r *Reader) SetPool(p *bufpool.Pool) { r.pool = p }

// SetVersion sets the protocol version for subsequent frames.
func (r *Reader) SetVersion(version int) { r.version = version }

// SetLimits sets the limits for subsequent frames.
func (r *Reader) SetLimits(l Limits) { r.limits = l }

// Close frees the buffer. The Reader must not be used afterwards.
func (r *Reader) Close() {
	_ = r.resize(0) // shrinking never fails
	r.buf = nil
	r.start = 0
	r.end = 0
}

// buffered returns the number of unconsumed bytes.
func (r *Reader) buffered() int { return r.end - r.start }

// FrameBytes returns the encoded size of the command that Read returned last.
func (r *Reader) FrameBytes() int { return r.frameBytes }

// Read returns the next command. The caller owns the command and its strings, but the byte slices of a Message are
// valid only until the next Read. The possible errors are:
//   - io.EOF, if the stream ends between frames
//   - io.ErrUnexpectedEOF, if it ends within a frame
//   - an error that wraps ErrMalformed or ErrTooLarge
//   - an error from the underlying reader, after which Read may be called again
//
// With Limits.SkipMessages, an ErrMalformed or ErrTooLarge can come with a *Message that has only the fields up to its
// MessageID. The next Read then discards the rest of that frame without buffering it.
func (r *Reader) Read() (Command, error) {
	for {
		if r.skip > 0 {
			n := min(r.skip, r.buffered())
			r.start = r.start + n
			r.skip = r.skip - n
		}
		size, err := r.nextSize()
		needed := size
		if err != nil {
			needed = min(size, headBytes)
			if size == 0 || size > maxSkipBytes || !r.limits.SkipMessages {
				return nil, err
			}
		}
		if needed > 0 && needed <= r.buffered() {
			frame := r.buf[r.start+prefixBytes : r.start+needed]
			r.start = r.start + needed
			r.skip = size - needed
			r.frameBytes = size
			var cmd Command
			if err == nil {
				cmd, err = decode(frame, r.version, &r.cache)
			}
			if err != nil && r.limits.SkipMessages {
				cmd = decodeHead(frame, r.version)
			}
			return cmd, err
		}
		if err := r.fill(needed); err != nil {
			return nil, err
		}
	}
}

// nextSize checks the start of the next frame against the limits. It returns the size of the frame with its length
// prefix, or 0 if the prefix is incomplete. ErrTooLarge comes with the size.
func (r *Reader) nextSize() (int, error) {
	b := r.buf[r.start:r.end]
	if len(b) < prefixBytes {
		return 0, nil
	}
	n := int(int32(binary.BigEndian.Uint32(b)))
	switch {
	case n <= 0:
		return 0, fmt.Errorf("%w: a frame has length %d", ErrMalformed, n)
	case n > r.limits.FrameBytes:
		size := prefixBytes + min(n, maxSkipBytes) // the sum must fit a 32-bit int
		return size, fmt.Errorf("%w: a frame has %d bytes; the limit is %d", ErrTooLarge, n, r.limits.FrameBytes)
	case r.limits.BeforeLogin && len(b) > prefixBytes:
		switch t := Type(b[prefixBytes]); t {
		case TypeWireFormatInfo, TypeConnectionInfo, TypeKeepAliveInfo, TypeShutdownInfo, TypeConnectionControl:
		default:
			return 0, fmt.Errorf("%w: command type %d is not allowed before login", ErrMalformed, t)
		}
	}
	return prefixBytes + n, nil
}

// fill reads more of a frame of the given size. The size is 0 if it is not known yet.
func (r *Reader) fill(frameSize int) error {
	if err := r.ensureSpace(frameSize); err != nil {
		return err
	}
	limit := len(r.buf)
	if frameSize > busyBuffer/2 {
		// Read only a little past a large frame, because the excess may have to be moved to the front of the buffer.
		limit = min(limit, r.start+frameSize+minBuffer)
	}
	n, err := r.source.Read(r.buf[r.end:limit])
	r.end += n
	r.smallReads++
	if n > len(r.buf)/16 {
		r.smallReads = 0
	}
	switch {
	case n > 0:
		return nil // if the source has failed, the next read returns the error again
	case err == io.EOF && r.buffered() > 0:
		return io.ErrUnexpectedEOF
	}
	return err
}

// ensureSpace makes space at the end of the buffer. The buffer grows only when full, so a peer cannot claim memory by
// announcing a large frame.
func (r *Reader) ensureSpace(frameSize int) error {
	used := r.buffered()
	size := len(r.buf)
	switch {
	case size == 0:
		size = minBuffer
	case used == size:
		size = min(bufpool.NextSize(size), bufpool.Size(frameSize))
	case used == 0 && (size > busyBuffer || r.smallReads >= shrinkAfter):
		size = minBuffer
		r.smallReads = 0
	case r.end == size && size < busyBuffer:
		size = min(2*size, busyBuffer)
	}
	switch {
	case size != len(r.buf):
		if err := r.resize(size); err != nil {
			return err
		}
		buf := bulk.Append(r.pool.Get(size), r.buf[r.start:r.end])[:size]
		r.pool.Put(r.buf)
		r.buf = buf
	case r.start > 0:
		copy(r.buf, r.buf[r.start:r.end])
	}
	r.start = 0
	r.end = used
	return nil
}
