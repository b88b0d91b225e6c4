package push

import (
	"net"
	"slices"
	"time"
	"weak"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/bulk"
)

// HighWater is the number of unsent bytes at which message deliveries pause.
//
// Responses to the client's requests do not pause. To keep responses from piling up, the frontend must stop reading
// requests when too much output is waiting.
const HighWater = 256 << 10

// LargeBody is the size from which a connection refers to a message's body instead of copying it.
const LargeBody = 32 << 10

const (
	minReferenced   = 4 << 10  // smaller parts of a large body are copied, because each can cost a system call
	maxPooledBuffer = 64 << 10 // larger buffers are pooled by size, in Server.largeBuffers
	// writeChunk is the size of the pieces in which output is written. Once writes have a deadline, each further piece
	// gets a new one.
	writeChunk     = 64 << 10
	chunksPerWrite = 16                     // without a deadline; enough for a typical batch
	abortTimeout   = 20 * time.Millisecond  // write timeout after AbortLocked
	hurryTimeout   = 500 * time.Millisecond // see HurryLocked
)

// writeBuffer holds a connection's unsent output. An idle connection has no buffer memory and no writer goroutine.
type writeBuffer struct {
	buf      *[]byte     // borrowed from Server.buffers, or nil
	bodies   []bodyRef   // the output that is interleaved with buf, in order
	stall    *stallWatch // nil while there is little output
	pacer    *pacer      // nil unless a consumer has the option DeletesOnWrite
	withheld int64       // the part of HighWater for which the pacer has found no room at the client
	queued   int64       // total bytes accepted by WriteLocked
	flushed  int64       // total bytes written to the socket
	reserved int64       // space set aside for messages that consumers are about to write
	// confirm is true if buf holds output that must not be sent until core.Client.ConfirmPrimary has succeeded.
	confirm     bool
	writing     bool // a goroutine is writing the buffer to the socket
	closed      bool // further writes are discarded
	aborted     bool // a write failed, or AbortLocked was called
	wakeOnFlush bool // a consumer waits for memory, which it may get once the output is written
}

// bodyRef is a part of a message's body that is sent without being copied.
type bodyRef struct {
	offset int // the part follows this many bytes of the buffer
	part   []byte
	body   []byte // the whole body, which the account holds; nil if the preceding bodyRef holds it
}

// maxBatchBytes returns how many bytes a consumer may receive at once.
func (w *writeBuffer) maxBatchBytes() int64 {
	if w.pacer != nil {
		return w.free()
	}
	return HighWater
}

func (w *writeBuffer) free() int64 {
	return HighWater - w.withheld - (w.queued - w.flushed) - w.reserved
}

// BufferLocked returns the write buffer. Append to it and pass the result to WriteLocked before unlocking.
func (c *Conn) BufferLocked() []byte {
	if c.out.buf == nil {
		c.out.buf = borrow[byte](&c.server.buffers)
	}
	return *c.out.buf
}

// GrowLocked is like BufferLocked, for a caller that is about to append about n bytes. If the output is large, it moves
// to a pooled buffer that has enough room. Slices from earlier calls to BufferLocked become invalid.
func (c *Conn) GrowLocked(n int) []byte {
	b := c.BufferLocked()
	if size := len(b) + n; size > max(cap(b), maxPooledBuffer) {
		grown := bulk.Append(c.server.largeBuffers.Get(max(size, 2*len(b))), b)
		c.server.recycle(c.out.buf)
		c.out.buf = &grown
	}
	return *c.out.buf
}

// CopiedBytes returns how many bytes AppendBodyLocked appends for a body.
func CopiedBytes(body []byte) int {
	if len(body) >= LargeBody {
		return 0
	}
	return len(body)
}

// AppendBodyLocked adds a message's body to the output. b must be the slice from BufferLocked, with the message's header
// appended. A large body is not copied, so that all of its subscribers share its memory. It must never change afterward.
func (c *Conn) AppendBodyLocked(b, body []byte) []byte {
	return c.AppendPartLocked(b, body, 0, len(body))
}

// AppendPartLocked is like AppendBodyLocked for body[from:to].
func (c *Conn) AppendPartLocked(b, body []byte, from, to int) []byte {
	if len(body) < LargeBody || to-from < minReferenced {
		return append(b, body[from:to]...)
	}
	c.referLocked(len(b), body, body[from:to])
	return b
}

// InsertBodyLocked is like AppendBodyLocked for a body of at least LargeBody bytes that belongs before b[offset]. No later
// body may have been added yet.
func (c *Conn) InsertBodyLocked(offset int, body []byte) { c.referLocked(offset, body, body) }

// referLocked queues a part of body, without copying it, to follow offset bytes of the buffer. The part keeps the whole
// body in memory, so the account is charged for that, once for consecutive parts.
func (c *Conn) referLocked(offset int, body, part []byte) {
	w := &c.out
	if w.closed {
		return
	}
	ref := bodyRef{offset: offset, part: part}
	if !w.holds(body) {
		ref.body = body
		c.Account.Hold(budget.Output, body, 0)
	}
	w.bodies = append(w.bodies, ref)
	w.queued += int64(len(part))
}

// dropUnwrittenBodiesLocked releases the bodies whose headers a panic has kept from reaching WriteLocked.
func (c *Conn) dropUnwrittenBodiesLocked() {
	w := &c.out
	w.bodies = slices.DeleteFunc(w.bodies, func(ref bodyRef) bool {
		unwritten := w.buf == nil || ref.offset > len(*w.buf)
		if unwritten {
			w.queued -= int64(len(ref.part))
			c.Account.Release(budget.Output, ref.body, 0)
		}
		return unwritten
	})
}

// holds reports whether body is the one that was referred to last.
func (w *writeBuffer) holds(body []byte) bool {
	for _, ref := range slices.Backward(w.bodies) {
		if ref.body != nil {
			return &ref.body[0] == &body[0]
		}
	}
	return false
}

// OffsetLocked returns the position in the connection's whole output that follows b, which is the slice from BufferLocked
// with more bytes appended.
func (c *Conn) OffsetLocked(b []byte) int64 { return c.out.queued + int64(len(b)-len(*c.out.buf)) }

// WriteLocked queues output for sending. b must be the slice from BufferLocked with the new bytes appended.
//
// Output to a logged-in client is not sent until [core.Client.ConfirmPrimary] has confirmed that this node is still the
// primary. This keeps a deposed primary from responding. If the confirmation fails, the connection is closed.
func (c *Conn) WriteLocked(b []byte) {
	if len(b) > len(*c.out.buf) && c.Client != nil && !c.out.closed {
		c.out.confirm = true
	}
	c.WriteStatelessLocked(b)
}

// WriteStatelessLocked queues output that says nothing about queues or sessions, such as a keep-alive or a refused
// login. b must be the slice from BufferLocked with the new bytes appended.
//
// Output from WriteLocked waits until the node confirms that it is still the primary, which can cost a write to the
// replication log. WriteStatelessLocked skips that confirmation.
func (c *Conn) WriteStatelessLocked(b []byte) {
	w := &c.out
	if !w.closed {
		w.queued += int64(len(b) - len(*w.buf))
		c.Account.Charge(budget.Output, len(b)-len(*w.buf))
		*w.buf = b
		c.watchStallLocked()
	}
	if len(*w.buf) == 0 { // an idle connection keeps no buffer
		c.server.recycle(w.buf)
		w.buf = nil
	} else if !w.writing {
		w.writing = true
		c.server.workers.submit((*writer)(c), c.workerBucket)
	}
}

// BufferedLocked returns the number of queued bytes not yet written to the socket.
func (c *Conn) BufferedLocked() int64 { return c.out.queued - c.out.flushed }

// FlushedLocked returns the total number of bytes written to the socket.
func (c *Conn) FlushedLocked() int64 { return c.out.flushed }

// WaitFlushedLocked blocks until all output is written and OnFlush has returned, or until the socket fails. It releases
// the lock while it waits.
func (c *Conn) WaitFlushedLocked() { c.WaitLocked(func() bool { return !c.out.writing }) }

// AbortLocked gives up on a slow client. Current and later writes time out almost at once, and closing the socket will
// not wait for the client.
//
// The caller may still write a final response, and must then call StopLocked.
func (c *Conn) AbortLocked() {
	c.out.aborted = true
	_ = c.Socket.SetWriteDeadline(time.Now().Add(abortTimeout))
}

// HurryLocked gives the client a short time to read the remaining output, then aborts the connection. Call it when
// disconnecting a client. Without this limit, a client that has stopped reading could hold on to its unacknowledged
// messages.
func (c *Conn) HurryLocked() {
	conn := weak.Make(c) // the timer must not keep a finished connection in memory; see Server.closeSocket
	time.AfterFunc(hurryTimeout, func() {
		c := conn.Value()
		if c == nil {
			return
		}
		c.Lock()
		defer c.Unlock()
		if c.out.writing {
			c.AbortLocked()
		}
	})
}

func (s *Server) recycle(buf *[]byte) {
	if cap(*buf) <= maxPooledBuffer {
		*buf = (*buf)[:0]
		s.buffers.Put(buf)
	} else {
		s.largeBuffers.Put(*buf)
	}
}

// writer is the task that empties a connection's write buffer.
type writer Conn

func (w *writer) run() {
	c := (*Conn)(w)
	c.Lock()
	var err error // after an error, the remaining output is only released
	for c.out.buf != nil {
		buf := c.out.buf
		bodies := c.out.bodies
		c.out.buf = nil
		c.out.bodies = nil
		if err == nil {
			err = c.flushLocked(*buf, bodies)
		}

		for _, ref := range bodies {
			c.Account.Release(budget.Output, ref.body, 0)
		}
		c.Account.Charge(budget.Output, -len(*buf))
		c.server.recycle(buf)
		if c.out.wakeOnFlush {
			c.out.wakeOnFlush = false
			c.WakeLocked()
		}
		c.changed.Broadcast()
	}
	c.out.writing = false
	c.Unlock()
}

// flushLocked sends the queued output, which consists of b and the bodies, and stops the connection if that fails. It
// releases the lock meanwhile.
func (c *Conn) flushLocked(b []byte, bodies []bodyRef) error {
	end := c.out.queued
	if err := c.sendLocked(b, bodies); err != nil {
		c.Activity().SetCause(err)
		c.out.aborted = true
		c.StopLocked()
		c.Unlock()
		c.server.options.Host.Logger.Debug("connection lost",
			"frontend", c.server.options.Name, "peer", c.Socket.RemoteAddr(), "error", err)
		c.Lock()
		return err
	}
	if wasFull := c.out.free() <= 0; wasFull {
		c.WakeLocked() // paused consumers need the lock, so they will see the space that is freed below
	}
	c.out.flushed = end
	c.paceLocked()
	c.Requests.flushed(c.BufferedLocked())
	if c.OnFlush != nil {
		c.Unlock()
		c.OnFlush()
		c.Lock()
	}
	return nil
}

// sendLocked writes b and the bodies to the socket, releasing the lock during each write.
func (c *Conn) sendLocked(b []byte, bodies []bodyRef) error {
	if c.out.confirm {
		c.out.confirm = false
		client := c.Client // another login can replace it once the lock is released
		c.Unlock()
		err := client.ConfirmPrimary()
		c.Lock()
		if err != nil {
			return err
		}
	}
	if len(bodies) == 0 && len(b) <= writeChunk {
		return c.writeLocked(func() error {
			_, err := c.Socket.Write(b)
			return err
		})
	}

	parts := interleave(b, bodies)
	write := c.accepted.WriteBuffers
	if ws, ok := c.Socket.(*webSocket); ok {
		write = ws.chunkWriter(parts)
	}
	var chunks net.Buffers
	for _, part := range parts {
		chunks = slices.AppendSeq(chunks, slices.Chunk(part, writeChunk))
	}
	for len(chunks) > 0 {
		n := 1
		if c.writeDeadlineLocked().IsZero() { // otherwise each chunk gets its own deadline
			n = min(chunksPerWrite, len(chunks))
		}
		if err := c.writeLocked(func() error { return write(chunks[:n]) }); err != nil {
			return err
		}
		chunks = chunks[n:]
	}
	return nil
}

// interleave returns the pieces of b and the bodies, in the order in which they are sent.
func interleave(b []byte, bodies []bodyRef) [][]byte {
	parts := make([][]byte, 0, 2*len(bodies)+1)
	start := 0
	for _, ref := range bodies {
		parts = append(parts, b[start:ref.offset], ref.part)
		start = ref.offset
	}
	return append(parts, b[start:])
}

// writeLocked calls write with a new deadline, and without the lock.
func (c *Conn) writeLocked(write func() error) error {
	// Hold the lock while setting the deadline. Otherwise this call could overwrite a deadline set by AbortLocked.
	if err := c.Socket.SetWriteDeadline(c.writeDeadlineLocked()); err != nil {
		return err
	}
	c.Unlock()
	defer c.Lock()
	return write()
}

// writeDeadlineLocked returns the deadline for a write that starts now. There is none between the login and the end of the
// connection, because a healthy client can spend any time on a message.
func (c *Conn) writeDeadlineLocked() time.Time {
	switch {
	case c.out.aborted:
		return time.Now().Add(abortTimeout)
	case c.out.closed || c.Client == nil:
		return time.Now().Add(StallTimeout)
	}
	return time.Time{}
}
