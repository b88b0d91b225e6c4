package stomp

import (
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// Limits on the RECEIPT and ERROR frames that are waiting to be sent to one client. While any limit is reached, the
// broker stops reading that client's frames.
const (
	maxPendingReplies = 1024
	maxPendingBytes   = 8 << 20 // total size of the client frames that await a reply; see reply.size
	// maxReceiptBytes limits the total size of unsent RECEIPT frames.
	//
	// Unsent MESSAGE frames do not count toward this limit, because that could cause a deadlock. Some clients finish
	// writing before they read any messages. If the broker stopped reading from such a client, each side would wait for
	// the other forever.
	maxReceiptBytes = 1 << 20
)

// reply is a RECEIPT or ERROR that is waiting to be sent. A reply is queued only for a client frame that asks for a
// receipt, or that starts an operation that may fail later.
type reply struct {
	receipt string
	fault   *fault
	size    int           // size of the client frame's body and receipt ID; counts toward maxPendingBytes
	starts  *subscription // subscription to start once this reply is sent
	last    bool          // the connection closes after this reply
	clean   bool          // the reply confirms a DISCONNECT
}

// replyQueue keeps a connection's replies in request order and tracks how much memory they use.
type replyQueue struct {
	push.Replies[reply]
	pendingBytes int
	// These two fields together count the bytes of RECEIPT frames that have not been sent yet.
	//   - oldReceiptBytes covers the frames queued before the latest socket write ended. The next write sends them.
	//   - newReceiptBytes covers the frames queued since then.
	oldReceiptBytes, newReceiptBytes int64
}

func (q *replyQueue) hasCapacity() bool {
	return q.Len() < maxPendingReplies && q.pendingBytes <= maxPendingBytes && q.oldReceiptBytes+q.newReceiptBytes < maxReceiptBytes
}

func (q *replyQueue) add(r reply) (ticket uint64) {
	r.size += len(r.receipt)
	q.pendingBytes += r.size
	return q.Reserve(r)
}

// flushed updates the count of unsent RECEIPT bytes after a socket write. That write has sent the old receipts, so the
// new receipts now become the old ones. Their size cannot exceed buffered, the number of bytes still in the write
// buffer.
func (q *replyQueue) flushed(buffered int64) {
	q.oldReceiptBytes, q.newReceiptBytes = min(q.newReceiptBytes, buffered), 0
}

// reserveReply reserves a position in the reply queue for a frame whose result is not known yet. This keeps the replies
// in the order of the client's frames. Pass the returned position to completeReply.
func (c *conn) reserveReply(r reply) uint64 {
	c.Lock()
	defer c.Unlock()
	return c.replies.add(r)
}

// completeReply records the result of a client frame: f is the error, or nil on success. The ticket is the position
// that reserveReply returned. It is safe to call completeReply from a core callback.
func (c *conn) completeReply(ticket uint64, f *fault) {
	c.Lock()
	defer c.Unlock()
	if c.replies.Complete(ticket).fault = f; f != nil {
		c.failed.Store(true)
	}
	c.flushRepliesLocked()
}

// replyLocked queues a completed reply, which is sent as soon as all earlier replies have been sent.
func (c *conn) replyLocked(r reply) {
	c.replies.Complete(c.replies.add(r))
	c.flushRepliesLocked()
}

// flushRepliesLocked moves completed replies to the connection's write buffer. It stops at the first reply whose result
// is not known yet, so that replies stay in order.
func (c *conn) flushRepliesLocked() {
	for !c.StoppedLocked() {
		r, ok := c.replies.Pop()
		if !ok {
			return
		}
		c.replies.pendingBytes -= r.size
		c.NotifyLocked()
		if r.receipt != "" && r.fault == nil {
			before := c.BufferedLocked()
			b := frame.AppendCommand(c.BufferLocked(), frame.Receipt)
			c.WriteLocked(frame.AppendEnd(frame.AppendHeader(b, c.version, "receipt-id", r.receipt)))
			c.replies.newReceiptBytes += c.BufferedLocked() - before
			c.server.counters.receipts.Add(1)
		}
		if r.starts != nil {
			r.starts.consumer.StartLocked()
		}
		if r.last || r.fault != nil {
			c.clean = c.clean || r.clean
			c.endLocked(r.fault, r.receipt)
		}
	}
}

// end stops the connection without waiting for pending replies. If f is not nil, it is sent as an ERROR frame.
func (c *conn) end(f *fault) {
	c.Lock()
	defer c.Unlock()
	c.endLocked(f, "")
}

func (c *conn) endLocked(f *fault, receipt string) {
	if f != nil && !c.StoppedLocked() {
		c.clean = c.clean || f.blameless
		c.server.counters.faults.Add(1)
		if b := appendError(c.BufferLocked(), c.version, f, receipt); f.stateless {
			c.WriteStatelessLocked(b)
		} else {
			c.WriteLocked(b)
		}
	}
	c.StopLocked()
}
