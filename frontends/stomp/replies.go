package stomp

import (
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// reply is a RECEIPT or ERROR that is waiting to be sent. A reply is queued only for a client frame that asks for a
// receipt, or that starts an operation that may fail later.
type reply struct {
	receipt string
	fault   *fault
	size    int           // size of the client frame's body and receipt ID, for the push.PendingRequests
	starts  *subscription // subscription to start once this reply is sent
	last    bool          // the connection closes after this reply
	clean   bool          // the reply confirms a DISCONNECT
}

func (c *conn) reserveReplyLocked(r reply) (ticket uint64) {
	r.size += len(r.receipt)
	c.Requests.Begin(r.size)
	return c.replies.Reserve(r)
}

// reserveReply reserves a position in the reply queue for a frame whose result is not known yet. This keeps the replies
// in the order of the client's frames. Pass the returned position to completeReply.
func (c *conn) reserveReply(r reply) uint64 {
	c.Lock()
	defer c.Unlock()
	return c.reserveReplyLocked(r)
}

// completeReply records the result of a client frame: f is the error, or nil on success. The ticket is the position
// that reserveReply returned. It is safe to call completeReply from a core callback.
func (c *conn) completeReply(ticket uint64, f *fault) {
	c.Lock()
	defer c.Unlock()
	c.replies.Complete(ticket).fault = f
	if f != nil {
		c.failed.Store(true)
	}
	c.flushRepliesLocked()
}

// replyLocked queues a completed reply, which is sent as soon as all earlier replies have been sent.
func (c *conn) replyLocked(r reply) {
	c.replies.Complete(c.reserveReplyLocked(r))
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
		c.Requests.End(r.size)
		c.NotifyLocked()
		if r.receipt != "" && r.fault == nil {
			before := c.BufferedLocked()
			b := frame.AppendCommand(c.BufferLocked(), frame.Receipt)
			c.WriteLocked(frame.AppendEnd(frame.AppendHeader(b, c.version, "receipt-id", r.receipt)))
			c.Requests.Responded(c.BufferedLocked() - before)
		}
		if r.starts != nil {
			r.starts.consumer.StartLocked()
		}
		if r.last || r.fault != nil {
			if r.clean {
				c.Activity().SetCause(activity.ErrClientLeft)
			}
			c.clean = c.clean || r.clean
			c.endLocked(r.fault, r.receipt)
		}
	}
}

// endLocked stops the connection without waiting for pending replies. If f is not nil, it is the reason.
func (c *conn) endLocked(f *fault, receipt string) {
	if f != nil && !c.StoppedLocked() {
		c.clean = c.clean || f.blameless
		reason := f.withoutContent()
		c.ReportError(reason)
		c.Activity().SetCause(reason)
		if f.hidden != nil {
			c.server.LogError("request failed", f.hidden)
		}
		if f.tooLarge {
			c.LogTooLarge(f)
		}
		if !f.silent {
			c.WriteLocked(appendError(c.BufferLocked(), c.version, f, receipt))
		}
	}
	c.StopLocked()
}
