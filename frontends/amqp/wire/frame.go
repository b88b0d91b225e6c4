package wire

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// The protocol headers with which a connection and its SASL exchange start (part 2, section 2.2; part 5, section 5.3.1).
const (
	Header     = "AMQP\x00\x01\x00\x00"
	SASLHeader = "AMQP\x03\x01\x00\x00"
)

// Limits on the size of a frame, in bytes.
const (
	MinFrameLimit = 512      // every peer must accept frames of this size
	MaxFrameBytes = 64 << 10 // a Reader accepts no larger frame
)

// EmptyFrame keeps an idle connection open (part 2, section 2.4.5).
const EmptyFrame = "\x00\x00\x00\x08\x02\x00\x00\x00"

const frameHeaderBytes = len(EmptyFrame)

// ErrFraming means that a frame's header is invalid. It wraps ErrMalformed.
var ErrFraming = fmt.Errorf("%w: invalid frame header", ErrMalformed)

// Frame is an AMQP or SASL frame (part 2, section 2.3).
type Frame struct {
	Channel uint16
	Body    Body   // nil in an empty frame
	Payload []byte // follows a Transfer
}

// Encoder encodes frames. The zero value is ready to use. It is not safe for concurrent use.
type Encoder struct{ coder coder }

// Append appends a frame that has a body.
func (e *Encoder) Append(b []byte, f Frame) []byte {
	start := len(b)
	b = binary.BigEndian.AppendUint16(append(b, 0, 0, 0, 0, 2, frameType(f.Body.Type())), f.Channel)
	e.coder = encoder(b, f.Body.Type())
	f.Body.fields(&e.coder)
	b = append(e.coder.finish(), f.Payload...)
	e.coder = coder{}
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start))
	return b
}

// maxTransferBytes bounds the size of a transfer frame without its payload, if the tag has at most 32 bytes and the state
// is null.
const maxTransferBytes = 80

// AppendTransfer appends one frame with as much of a message as fits in frameLimit bytes, and returns the rest of the
// message. It sets t.More, and then clears the fields of t that only a message's first frame needs. The state must be null.
func (e *Encoder) AppendTransfer(
	b []byte, channel uint16, t *Transfer, message []byte, frameLimit int,
) (_, rest []byte) {
	b, n := e.AppendTransferHeader(b, channel, t, len(message), frameLimit)
	return append(b, message[:n]...), message[n:]
}

// AppendTransferHeader is like AppendTransfer for a message of which size bytes are left. It leaves out the frame's
// payload, and returns the number of bytes that must follow.
func (e *Encoder) AppendTransferHeader(b []byte, channel uint16, t *Transfer, size, frameLimit int) (_ []byte, n int) {
	n = min(size, frameLimit-maxTransferBytes)
	t.More = n < size
	start := len(b)
	b = e.Append(b, Frame{Channel: channel, Body: t})
	binary.BigEndian.PutUint32(b[start:], uint32(len(b)-start+n))
	t.ID = Optional{}
	t.Tag = nil
	t.Format = Optional{}
	return b, n
}

func frameType(d Descriptor) byte {
	if d >= TypeSASLMechanisms {
		return 1
	}
	return 0
}

// A Reader's buffer starts at minBuffer bytes, and doubles whenever a read fills it. It shrinks again after shrinkAfter
// consecutive small reads.
const (
	minBuffer   = 2 << 10
	shrinkAfter = 16
)

// Reader reads frames from a stream. It is not safe for concurrent use.
type Reader struct {
	source io.Reader
	resize func(size int) error

	buf        []byte
	start, end int // buf[start:end] is unconsumed input
	smallReads int

	// Reusing these saves allocations for each message.
	coder       coder
	transfer    Transfer
	disposition Disposition
}

// NewReader returns a Reader. If resize is not nil, it is called with the new size before each resize of the buffer, and
// its error fails the read.
func NewReader(source io.Reader, resize func(size int) error) *Reader {
	return &Reader{source: source, resize: resize}
}

// Buffered returns the number of bytes that have been read from the stream but not consumed.
func (r *Reader) Buffered() int { return r.end - r.start }

// ReadHeader reads a protocol header. It returns as soon as the input differs from "AMQP", so the result can be short.
func (r *Reader) ReadHeader() (string, error) {
	for n := 1; ; n++ {
		b, err := r.peek(n)
		otherProtocol := err == nil && n <= 4 && b[n-1] != Header[n-1]
		if err != nil || n == len(Header) || otherProtocol {
			r.start += len(b)
			return string(b), err
		}
	}
}

// Read returns the next frame, which is valid until the next call. The error is io.EOF if the stream ends between frames,
// wraps ErrMalformed, or comes from the stream or from the resize function.
func (r *Reader) Read() (f Frame, err error) {
	b, err := r.peek(frameHeaderBytes)
	if err != nil {
		return f, err
	}
	size := binary.BigEndian.Uint32(b)
	offset := 4 * uint32(b[4])
	kind := b[5]
	if size > MaxFrameBytes || offset > size || int(offset) < frameHeaderBytes || kind > 1 {
		return f, fmt.Errorf("%w: size %d (the limit is %d), data offset %d, type %d",
			ErrFraming, size, MaxFrameBytes, offset, kind)
	}
	if b, err = r.peek(int(size)); err != nil {
		return f, err
	}
	r.start += len(b)
	f.Channel = binary.BigEndian.Uint16(b[6:])
	if offset == size && kind == 0 { // a SASL frame must have a body
		return f, nil
	}
	v, payload, err := Cut(b[offset:])
	if err != nil {
		return f, err
	}
	d, list := v.Described()
	body := r.newBody(d)
	if body == nil || frameType(d) != kind {
		return f, malformed("a frame of type %d has a body with the descriptor %#x", kind, uint64(d))
	}
	r.coder = decoder(list)
	body.fields(&r.coder)
	err = r.coder.in.Err
	r.coder = coder{}
	if err != nil {
		return f, fmt.Errorf("frame with the descriptor %#x: %w", uint64(d), err)
	}
	f.Body = body
	f.Payload = payload
	return f, nil
}

func (r *Reader) newBody(d Descriptor) Body {
	switch d {
	case TypeTransfer:
		r.transfer = Transfer{}
		return &r.transfer
	case TypeDisposition:
		r.disposition = Disposition{}
		return &r.disposition
	case TypeOpen:
		return new(Open)
	case TypeBegin:
		return new(Begin)
	case TypeAttach:
		return new(Attach)
	case TypeFlow:
		return new(Flow)
	case TypeDetach:
		return new(Detach)
	case TypeEnd:
		return new(End)
	case TypeClose:
		return new(Close)
	case TypeSASLMechanisms:
		return new(SASLMechanisms)
	case TypeSASLInit:
		return new(SASLInit)
	case TypeSASLChallenge:
		return new(SASLChallenge)
	case TypeSASLResponse:
		return new(SASLResponse)
	case TypeSASLOutcome:
		return new(SASLOutcome)
	}
	return nil
}

// peek returns the next n bytes without consuming them.
func (r *Reader) peek(n int) ([]byte, error) {
	for r.Buffered() < n {
		if err := r.makeSpace(); err != nil {
			return nil, err
		}
		got, err := r.source.Read(r.buf[r.end:])
		r.end += got
		r.smallReads++
		if got > len(r.buf)/16 {
			r.smallReads = 0
		}
		if got == 0 && errors.Is(err, io.EOF) && r.Buffered() > 0 {
			return nil, io.ErrUnexpectedEOF
		} else if got == 0 && err != nil {
			return nil, err
		}
	}
	return r.buf[r.start : r.start+n], nil
}

// makeSpace moves the unconsumed input to the front of the buffer. The buffer grows only when the peer has filled it, so
// a peer cannot claim memory by announcing a large frame.
func (r *Reader) makeSpace() error {
	size := len(r.buf)
	buf := r.buf
	switch {
	case r.end == size:
		size = min(max(2*size, minBuffer), MaxFrameBytes)
	case r.Buffered() == 0 && r.smallReads >= shrinkAfter:
		size = minBuffer
	}
	if size != len(buf) {
		if r.resize != nil {
			if err := r.resize(size); err != nil {
				return err
			}
		}
		buf = make([]byte, size)
	}
	if r.start > 0 || size != len(r.buf) {
		r.end = copy(buf, r.buf[r.start:r.end])
		r.start = 0
		r.buf = buf
	}
	return nil
}
