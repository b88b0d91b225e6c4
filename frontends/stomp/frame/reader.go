package frame

import (
	"bytes"
	"fmt"
	"io"
	"strings"

	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/internal/bulk"
)

// A Reader's buffer starts at minBuffer bytes and grows to busyBuffer under load. It grows further only to
// fit a single frame.
const (
	minBuffer  = 4 << 10
	busyBuffer = 64 << 10
	// shrinkAfter is the number of consecutive small reads after which the buffer shrinks.
	shrinkAfter = 16
	// largeFrame is the size above which frames are read one at a time; see Reader.fill.
	largeFrame = busyBuffer / 2
)

// Limits bounds the size of a frame. Every field must be set.
type Limits struct {
	CommandBytes int
	HeaderBytes  int // encoded size of the command and all headers
	Headers      int // number of headers
	BodyBytes    int
}

// maxSharedHead is the largest header section that is copied into a single string. The header names and values are then
// substrings of it, which saves allocations.
//
// The limit is low because a substring keeps the whole string in memory. A caller may keep one header value, such as a
// queue name, for a long time.
const maxSharedHead = 1 << 10

// span records where a header's name and value start and end. The offsets count from the first byte of the frame.
type span struct{ name, nameEnd, value, valueEnd int }

// Reader reads frames from a stream.
type Reader struct {
	source  io.Reader
	limits  Limits
	version Version
	resize  func(size int) error
	pool    *bufpool.Pool // source of buf; may be nil

	buf        []byte
	start, end int // buf[start:end] is unconsumed input
	smallReads int // number of consecutive reads that filled at most 1/16 of the buffer

	// State of the frame being parsed. Offsets count from the frame's first byte.
	line      int // start of the current line
	scanned   int // where the search for the next newline or NUL resumes
	bodyStart int // start of the body; 0 while reading headers
	length    int // body length; -1 if the body ends at the first NUL
	lines     int // complete lines so far
	spans     []span
	frame     Frame
}

// NewReader returns a Reader that starts with the rules of STOMP 1.0. Those rules work for the CONNECT frame of every
// version.
func NewReader(source io.Reader, l Limits) *Reader {
	return &Reader{source: source, limits: l, resize: func(int) error { return nil }}
}

// OnResize registers f to be called with the new size before each resize of the buffer. If f fails, Read returns the
// error. Close calls f with size 0.
func (r *Reader) OnResize(f func(size int) error) { r.resize = f }

// SetPool makes the Reader take its buffers from p and return them there.
func (r *Reader) SetPool(p *bufpool.Pool) { r.pool = p }

// Close frees the buffer. The Reader must not be used afterwards.
func (r *Reader) Close() {
	_ = r.resize(0) // shrinking never fails
	r.buf = nil
	r.start = 0
	r.end = 0
	r.frame = Frame{}
}

// SetVersion sets the protocol version for subsequent frames.
func (r *Reader) SetVersion(v Version) { r.version = v }

// SetLimits sets the limits for subsequent frames.
func (r *Reader) SetLimits(l Limits) { r.limits = l }

// Read returns the next frame, skipping heart-beats. The possible errors are:
//   - io.EOF, if the stream ends between frames
//   - io.ErrUnexpectedEOF, if it ends within a frame
//   - an error that wraps ErrMalformed or ErrTooLarge
//   - an error from the underlying reader
func (r *Reader) Read() (*Frame, error) {
	for {
		done, err := r.parse()
		if err != nil {
			return nil, err
		}
		if done {
			return &r.frame, nil
		}
		if err := r.fill(); err != nil {
			return nil, err
		}
	}
}

// parse consumes buffered input and reports whether the current frame is complete.
func (r *Reader) parse() (bool, error) {
	if r.bodyStart == 0 {
		if r.lines == 0 {
			r.skip()
		}
		done, err := r.parseHead()
		if !done || err != nil {
			return false, err
		}
	}
	return r.parseBody()
}

// skip discards line endings between frames, and the extra NULs that some clients send.
func (r *Reader) skip() {
	if r.scanned > 0 {
		return // a frame has already started
	}
	for r.start < r.end {
		if c := r.buf[r.start]; c != '\n' && c != '\r' && c != 0 {
			return
		}
		r.start++
	}
}

// parseHead looks for the empty line that ends the headers.
func (r *Reader) parseHead() (bool, error) {
	b := r.buf[r.start:r.end]
	for {
		at := bytes.IndexByte(b[r.scanned:], '\n')
		if at < 0 {
			r.scanned = len(b)
			return false, r.checkHead(len(b), len(trimCR(b[r.line:])))
		}
		line := trimCR(b[r.line : r.scanned+at])
		r.scanned += at + 1
		if err := r.checkHead(r.scanned, len(line)); err != nil {
			return false, err
		}
		if len(line) == 0 {
			r.bodyStart = r.scanned
			return true, r.endHead(b[:r.bodyStart])
		}
		if err := r.parseLine(b, line); err != nil {
			return false, err
		}
		r.line = r.scanned
		r.lines++
	}
}

func trimCR(line []byte) []byte {
	if n := len(line); n > 0 && line[n-1] == '\r' {
		return line[:n-1]
	}
	return line
}

// checkHead checks the command and headers read so far against r.limits. The head argument is the combined size of the
// command and headers, and the line argument is the length of the current line. Both are in bytes.
func (r *Reader) checkHead(head, line int) error {
	switch {
	case r.lines == 0 && line > r.limits.CommandBytes:
		return fmt.Errorf("%w: the command is longer than %d bytes", ErrTooLarge, r.limits.CommandBytes)
	case head > r.limits.HeaderBytes:
		return fmt.Errorf("%w: the headers are longer than %d bytes", ErrTooLarge, r.limits.HeaderBytes)
	case r.lines > r.limits.Headers+1:
		return fmt.Errorf("%w: more than %d headers", ErrTooLarge, r.limits.Headers)
	}
	return nil
}

// parseLine parses a non-empty command or header line. It decodes escape sequences in place, which is safe because the
// decoded text is never longer.
func (r *Reader) parseLine(b, line []byte) error {
	if bytes.IndexByte(line, 0) >= 0 {
		return fmt.Errorf("%w: NUL byte in the headers", ErrMalformed)
	}
	if r.lines == 0 {
		r.frame.Command = command(line)
		r.spans = r.spans[:0]
		return nil
	}
	if len(r.spans) == r.limits.Headers {
		return fmt.Errorf("%w: more than %d headers", ErrTooLarge, r.limits.Headers)
	}
	colon := bytes.IndexByte(line, ':')
	if colon < 0 {
		return fmt.Errorf("%w: a header without a colon", ErrMalformed)
	}
	s := span{name: r.line, nameEnd: r.line + colon, value: r.line + colon + 1, valueEnd: r.line + len(line)}
	connect := !escaped(V12, r.frame.Command)
	if r.version == V12 && !connect && bytes.IndexByte(line, '\r') >= 0 {
		return fmt.Errorf("%w: a carriage return within a header", ErrMalformed)
	}
	switch {
	case escaped(r.version, r.frame.Command):
		var err error
		if s.nameEnd, err = r.unescape(b, s.name, s.nameEnd); err == nil {
			s.valueEnd, err = r.unescape(b, s.value, s.valueEnd)
		}
		if err != nil {
			return err
		}
	// STOMP 1.0 clients may pad header names and values with spaces. Trim the padding, except in a CONNECT frame.
	case !connect:
		s.name, s.nameEnd = trim(b, s.name, s.nameEnd)
		s.value, s.valueEnd = trim(b, s.value, s.valueEnd)
	}
	if s.name == s.nameEnd {
		return fmt.Errorf("%w: a header without a name", ErrMalformed)
	}
	r.spans = append(r.spans, s)
	return nil
}

func trim(b []byte, from, to int) (int, int) {
	for from < to && (b[from] == ' ' || b[from] == '\t') {
		from++
	}
	for from < to && (b[to-1] == ' ' || b[to-1] == '\t') {
		to--
	}
	return from, to
}

// unescape decodes b[from:to] in place and returns the new end.
func (r *Reader) unescape(b []byte, from, to int) (int, error) {
	at := bytes.IndexByte(b[from:to], '\\')
	if at < 0 {
		return to, nil
	}
	w := from + at
	for i := w; i < to; i++ {
		c := b[i]
		if c == '\\' {
			i++
			var ok bool
			if i < to {
				c, ok = unescaped(b[i], r.version)
			}
			if !ok {
				return to, fmt.Errorf("%w: invalid header escape sequence for STOMP %s", ErrMalformed, r.version)
			}
		}
		b[w] = c
		w++
	}
	return w, nil
}

// unescaped decodes the escape sequence that consists of a backslash and c. For example, 'n' gives a newline.
func unescaped(c byte, v Version) (byte, bool) {
	switch {
	case c == 'n':
		return '\n', true
	case c == 'c':
		return ':', true
	case c == '\\':
		return '\\', true
	case c == 'r' && v == V12:
		return '\r', true
	}
	return 0, false
}

// endHead determines the body length from the headers.
func (r *Reader) endHead(b []byte) error {
	r.length = -1
	switch r.frame.Command {
	case Connect, Stomp, Subscribe, Unsubscribe, Ack, Nack, Begin, Commit, Abort, Disconnect:
		return nil // these frames have no body, but some clients copy all of a message's headers into them
	}
	for i := range r.spans {
		s := &r.spans[i]
		if string(b[s.name:s.nameEnd]) != ContentLength {
			continue
		}
		n, ok := parseLength(strings.TrimSpace(string(b[s.value:s.valueEnd])))
		if !ok {
			return fmt.Errorf("%w: content-length is not a number", ErrMalformed)
		}
		if n > r.limits.BodyBytes {
			return fmt.Errorf("%w: the body is longer than %d bytes", ErrTooLarge, r.limits.BodyBytes)
		}
		r.length = n
		return nil // if content-length is repeated, only its first value is used
	}
	return nil
}

// parseLength parses the value of a content-length header. To avoid integer overflow, it caps the result at 1<<30. That
// is larger than any body size limit, so a capped length is still rejected as too large.
func parseLength(s string) (int, bool) {
	const limit = 1 << 30
	var n int64
	for i := range len(s) {
		if s[i] < '0' || s[i] > '9' {
			return 0, false
		}
		n = min(n*10+int64(s[i]-'0'), limit)
	}
	return int(n), s != ""
}

// parseBody reports whether the whole body is in the buffered input. If so, it fills in r.frame.
func (r *Reader) parseBody() (bool, error) {
	b := r.buf[r.start:r.end]
	body := r.bodyStart
	switch {
	case r.length >= 0:
		body += r.length
		if body >= len(b) {
			return false, nil
		}
		if b[body] != 0 {
			return false, fmt.Errorf("%w: no NUL after the %d bytes of content-length", ErrMalformed, r.length)
		}
	default:
		at := bytes.IndexByte(b[r.scanned:], 0)
		if at < 0 {
			r.scanned = len(b)
			if len(b)-r.bodyStart > r.limits.BodyBytes {
				return false, fmt.Errorf("%w: the body is longer than %d bytes", ErrTooLarge, r.limits.BodyBytes)
			}
			return false, nil
		}
		body = r.scanned + at
		if body-r.bodyStart > r.limits.BodyBytes {
			return false, fmt.Errorf("%w: the body is longer than %d bytes", ErrTooLarge, r.limits.BodyBytes)
		}
	}
	r.complete(b, body)
	return true, nil
}

// complete fills in the current frame, given the offset at which its body ends.
func (r *Reader) complete(b []byte, end int) {
	f := &r.frame
	clear(f.Headers)
	f.Headers = f.Headers[:0]
	block := ""
	if len(r.spans) > 0 && r.bodyStart <= maxSharedHead {
		block = string(b[:r.bodyStart]) // the only allocation per frame
	}
	for _, s := range r.spans {
		h := Header{Bytes: b[s.value:s.valueEnd:s.valueEnd]}
		if block != "" {
			h.Name = block[s.name:s.nameEnd]
			h.Value = block[s.value:s.valueEnd]
		} else {
			h.Name = string(b[s.name:s.nameEnd])
			h.Value = string(h.Bytes)
		}
		f.Headers = append(f.Headers, h)
	}
	f.Body = b[r.bodyStart:end:end]
	r.start += end + 1
	r.line = 0
	r.scanned = 0
	r.bodyStart = 0
	r.lines = 0
}

// fill reads more from the source.
func (r *Reader) fill() error {
	if err := r.ensureSpace(); err != nil {
		return err
	}
	limit := len(r.buf)
	if size := r.frameBytes(); size > largeFrame {
		// Read only a little past this frame. The next frame may have to be moved to the front of the buffer, which is
		// cheap if little of it has been read.
		limit = min(limit, r.start+size+minBuffer)
	}
	n, err := r.source.Read(r.buf[r.end:limit])
	if n == 0 && err == nil {
		return nil
	}
	if len(r.buf) > minBuffer {
		r.smallReads++
		if n > len(r.buf)/16 {
			r.smallReads = 0
		}
	}
	r.end += n
	switch {
	case n > 0:
		// Ignore err for now and parse the data that arrived. If the source has failed, the next read returns the error
		// again.
		return nil
	case err == io.EOF && (r.lines > 0 || r.end > r.start):
		return io.ErrUnexpectedEOF
	}
	return err
}

// frameBytes returns the total size of the current frame, or 0 if the size is not known yet.
func (r *Reader) frameBytes() int {
	if r.bodyStart == 0 || r.length < 0 {
		return 0
	}
	return r.bodyStart + r.length + 1
}

// ensureSpace makes space at the end of the buffer. The buffer grows only when full, so a client must send data
// to make it grow; see [bufpool.NextSize].
func (r *Reader) ensureSpace() error {
	used := r.end - r.start
	size := len(r.buf)
	underused := size > minBuffer && r.smallReads >= shrinkAfter
	switch {
	case size == 0:
		size = minBuffer
	case used == size && size >= bufpool.HugeBytes && r.frameBytes() > size:
		size = r.frameBytes()
	case used == size && r.frameBytes() > largeFrame:
		size = bufpool.NextSize(size)
	case used == size, r.end == size && size < busyBuffer:
		size *= 2
	case used == 0 && (size > busyBuffer || underused):
		size = minBuffer
		r.smallReads = 0
	}
	switch {
	case size != len(r.buf):
		if err := r.resize(size); err != nil {
			return err
		}
		buf := bulk.Append(r.pool.Get(size), r.buf[r.start:r.end])[:size]
		r.pool.Put(r.buf)
		r.buf = buf
		// Clear the previous frame, which points into the old buffer.
		r.frame.Headers = nil
		r.frame.Body = nil
	case r.start > 0 && (used == 0 || r.end == size || r.start+r.frameBytes() > size):
		copy(r.buf, r.buf[r.start:r.end])
	default:
		return nil
	}
	r.start = 0
	r.end = used
	return nil
}
