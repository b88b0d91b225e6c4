package link

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster/internal/transfer"
)

// stream is one side of a link's two byte streams. It cuts the outgoing bytes into frames, reassembles the incoming
// bytes and applies flow control to both.
//
// One goroutine runs send, and one goroutine calls Read and ReadByte. The other methods are safe for concurrent use.
type stream struct {
	ctx       context.Context // canceled when the link ends; its cause is the reason
	cancel    context.CancelCauseFunc
	maxExempt int64 // see DialOptions.MaxUnsentBytes; set before the first write

	// Only the reading goroutine uses these fields.
	unread      []byte // the rest of the current incoming payload
	payloadSize int    // the full size of that payload

	mu       sync.Mutex
	sendable sync.Cond // a frame may be due
	readable sync.Cond // a payload has arrived
	drained  sync.Cond // the number of unsent bytes has fallen

	unsent     byteQueue
	exempt     int    // upper bound on the unsent bytes of notifications and events
	sent       uint64 // outgoing bytes that have been put into frames
	acked      uint64 // outgoing bytes that the other side has consumed
	sentFrames uint64
	ping       uint64 // value for the header of outgoing frames
	sentPing   uint64
	window     transfer.Window // limits sent-acked
	flight     flight

	payloads       [][]byte // incoming payloads that the reading goroutine has not started
	received       uint64
	consumed       uint64
	reported       uint64 // value of consumed in the last outgoing frame
	receivedFrames uint64
}

// flight measures how long the other side takes to consume the outgoing bytes that were in flight at one moment.
type flight struct {
	began time.Time
	bytes int    // zero if no measurement is running
	end   uint64 // offset after the last byte
}

func newStream(ctx context.Context) *stream {
	s := &stream{window: transfer.Window{Min: minWindowBytes, Max: maxWindowBytes}}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	s.sendable.L = &s.mu
	s.readable.L = &s.mu
	s.drained.L = &s.mu
	return s
}

// end ends the link and frees the buffered bytes. Only the first reason is kept.
func (s *stream) end(reason error) {
	s.cancel(reason)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsent = byteQueue{}
	s.payloads = nil
	s.consumed = s.received
	s.sendable.Broadcast()
	s.readable.Broadcast()
	s.drained.Broadcast()
}

// err returns the reason why the link ended, or nil if it has not ended.
func (s *stream) err() error {
	if s.ctx.Err() == nil {
		return nil
	}
	return context.Cause(s.ctx)
}

// write queues outgoing bytes. It takes ownership of b if b is longer than largeRecordBytes.
func (s *stream) write(b []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err() == nil {
		s.unsent.push(b)
		s.sendable.Signal()
	}
}

// sendPing causes a frame with the given ping value to be sent, unless the value is not new.
func (s *stream) sendPing(ping uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if ping > s.ping {
		s.ping = ping
		s.sendable.Signal()
	}
}

// hasCredit reports whether the outgoing bytes that the other side has not consumed are below the limit.
func (s *stream) hasCredit() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.sent-s.acked+uint64(s.unsent.size) < creditBytes
}

// writeExempt runs a write that needs no credit, and ends the link if too many such bytes are unsent. Large calls and
// responses do not count, so load alone cannot end a link. No other write may run concurrently.
func (s *stream) writeExempt(write func()) {
	s.mu.Lock()
	start := s.sent + uint64(s.unsent.size)
	s.exempt = min(s.exempt, s.unsent.size)
	s.mu.Unlock()
	write()
	s.mu.Lock()
	s.exempt += int(s.sent + uint64(s.unsent.size) - start)
	size := s.exempt
	s.mu.Unlock()
	if int64(size) > cmp.Or(s.maxExempt, defaultMaxUnsentBytes) {
		s.end(fmt.Errorf("remote shard is too slow: %d bytes are waiting to be sent", size))
	}
}

// awaitDrain waits until fewer than creditBytes are unsent, or the link has ended.
func (s *stream) awaitDrain() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.unsent.size >= creditBytes && s.err() == nil {
		s.drained.Wait()
	}
}

// send publishes frames until the link ends. The subject names the link and the direction. It fixes the content of all
// frames that are due, and then calls confirm once for them, because that can take a round trip to the log.
func (s *stream) send(subject string, confirm func() error, publish func(subject string, frame []byte) error) {
	dataSubject := subject + dataContent
	controlSubject := subject + controlContent
	var frames [maxWindowBytes/maxFrameBytes + 1][]byte
	for {
		n := 0
		for ; n < len(frames); n++ {
			if frames[n] = s.nextFrame(frames[n][:0], n == 0); len(frames[n]) == 0 {
				break
			}
		}
		if n == 0 {
			return
		}
		err := confirm()
		for i := 0; i < n && err == nil; i++ {
			subject := dataSubject
			if len(frames[i]) == frameHeaderBytes {
				subject = controlSubject
			}
			err = publish(subject, frames[i])
		}
		if err != nil {
			s.end(err)
		}
	}
}

// nextFrame appends a frame to b if one is due, and optionally waits for that. It returns nil when the link has ended.
func (s *stream) nextFrame(b []byte, wait bool) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.err() == nil {
		window := s.window.Size()
		size := min(s.unsent.size, maxFrameBytes-frameHeaderBytes, window/2, max(window-int(s.sent-s.acked), 0))
		if size == 0 && s.ping == s.sentPing && !s.reportDue() {
			if !wait {
				return b
			}
			s.sendable.Wait()
			// The scheduler runs a woken goroutine ahead of the others, so each call would get a frame of its own.
			// Yielding lets the callers that are already runnable add to this frame.
			s.mu.Unlock()
			runtime.Gosched()
			s.mu.Lock()
			continue
		}
		if size > 0 {
			s.sentFrames++
			s.sent += uint64(size)
			s.drained.Broadcast()
			if s.flight.bytes == 0 && int(s.sent-s.acked) == window {
				s.flight = flight{time.Now(), window, s.sent}
			}
		}
		s.sentPing = s.ping
		s.reported = s.consumed
		b = frame{number: s.sentFrames, consumed: s.consumed, ping: s.ping}.appendTo(b)
		return s.unsent.pop(b, size)
	}
	return nil
}

// reportDue reports whether enough bytes have been consumed to justify a control frame. Smaller amounts are reported by
// the next frame that is sent for another reason. The caller must hold s.mu.
func (s *stream) reportDue() bool { return s.consumed-s.reported >= reportBytes }

// keepAlive returns a keep-alive frame if the response to the latest ping has not been put into a frame yet, or nil.
func (s *stream) keepAlive() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ping == s.sentPing || s.err() != nil {
		return nil
	}
	return frame{keepAlive: true, ping: s.ping}.appendTo(nil)
}

// goodbye returns the frame that tells the other side why the link has ended.
func (s *stream) goodbye() []byte {
	reason := s.err().Error()
	return frame{goodbye: true, payload: []byte(reason[:min(len(reason), maxReasonBytes)])}.appendTo(nil)
}

// receive processes an incoming data or control frame and takes ownership of its payload. It never blocks. The caller
// must end the link if receive returns an error.
func (s *stream) receive(f frame) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	expected := s.receivedFrames
	if len(f.payload) > 0 {
		expected++
	}
	switch {
	case s.err() != nil:
		return s.err()
	case f.number != expected:
		return fmt.Errorf("frame lost: got frame number %d, expected %d", f.number, expected)
	case f.consumed < s.acked || f.consumed > s.sent:
		return fmt.Errorf("malformed frame: it acknowledges %d bytes, expected %d to %d", f.consumed, s.acked, s.sent)
	case s.received-s.consumed > creditBytes:
		// More lenient than maxWindowBytes, so that later versions can raise the window.
		return errors.New("remote shard ignores flow control")
	}
	if f.consumed > s.acked && s.unsent.size > 0 {
		s.sendable.Signal()
	}
	s.acked = f.consumed
	s.receivedFrames = f.number
	if s.flight.bytes > 0 && s.acked+reportBytes > s.flight.end { // a smaller rest is not reported at once
		s.window.Observe(s.flight.bytes, time.Since(s.flight.began))
		s.flight = flight{}
	}
	if len(f.payload) > 0 {
		s.received += uint64(len(f.payload))
		s.payloads = append(s.payloads, f.payload)
		s.readable.Signal()
	}
	return nil
}

// nextPayload counts the current payload as consumed and waits for the next one.
func (s *stream) nextPayload() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.err(); err != nil {
		return err
	}
	s.consumed += uint64(s.payloadSize)
	s.unread = nil
	s.payloadSize = 0
	if s.reportDue() {
		s.sendable.Signal()
	}
	for len(s.payloads) == 0 {
		s.readable.Wait()
		if err := s.err(); err != nil {
			return err
		}
	}
	s.unread = s.payloads[0]
	s.payloadSize = len(s.payloads[0])
	s.payloads = dropFirst(s.payloads)
	return nil
}

// Read implements io.Reader for the incoming bytes.
func (s *stream) Read(b []byte) (int, error) {
	if len(s.unread) == 0 {
		if err := s.nextPayload(); err != nil {
			return 0, err
		}
	}
	n := copy(b, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

// ReadByte implements io.ByteReader.
func (s *stream) ReadByte() (byte, error) {
	var b [1]byte
	_, err := s.Read(b[:])
	return b[0], err
}

// stats returns the stream's counters. The field Calls is zero.
func (s *stream) stats() Stats {
	s.mu.Lock()
	defer s.mu.Unlock()
	return Stats{
		Frames: s.sentFrames, BytesSent: s.sent, BytesReceived: s.received,
		BufferedBytes: s.unsent.size + int(s.received-s.consumed),
	}
}

// byteQueue is a FIFO queue of bytes. It consists of segments, so that memory is freed as the data
// is sent.
type byteQueue struct {
	segments [][]byte
	offset   int // bytes of the first segment that have been removed
	size     int
}

// push adds b to the queue. It takes ownership of b if b is longer than largeRecordBytes, and copies b otherwise.
func (q *byteQueue) push(b []byte) {
	q.size += len(b)
	switch last := len(q.segments) - 1; {
	case len(b) > largeRecordBytes:
		q.segments = append(q.segments, b)
	case last >= 0 && len(q.segments[last]) < maxFrameBytes:
		q.segments[last] = append(q.segments[last], b...)
	default:
		q.segments = append(q.segments, append([]byte(nil), b...))
	}
}

// pop removes the first n bytes from the queue and appends them to b.
func (q *byteQueue) pop(b []byte, n int) []byte {
	q.size -= n
	for n > 0 {
		first := q.segments[0]
		part := first[q.offset:min(len(first), q.offset+n)]
		b = append(b, part...)
		n = n - len(part)
		q.offset = q.offset + len(part)
		if q.offset < len(first) {
			break
		}
		q.offset = 0
		if len(q.segments) == 1 && cap(first) <= largeRecordBytes {
			q.segments[0] = first[:0] // reused by the next push
		} else {
			q.segments = dropFirst(q.segments)
		}
	}
	return b
}

// dropFirst removes the first buffer from a list. A list that becomes empty keeps its capacity, which saves an
// allocation per frame.
func dropFirst(list [][]byte) [][]byte {
	list[0] = nil
	if len(list) == 1 {
		return list[:0]
	}
	return list[1:]
}
