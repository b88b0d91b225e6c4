package stomp

import (
	"bytes"
	"strings"

	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// handle executes one frame. If it fails, the client gets an ERROR frame and is disconnected.
func (c *conn) handle(f *frame.Frame) *fault {
	if f.Command != frame.Send && hasBody(f) {
		return fail("Malformed frame", "%.32s must not have a body.", f.Command)
	}
	switch f.Command {
	case frame.Send:
		c.Traffic().Add(traffic.Received, 1)
		return c.countRefusal(c.send(f))
	case frame.Ack, frame.Nack:
		return c.acknowledge(f)
	case frame.Subscribe:
		return c.subscribe(f)
	case frame.Unsubscribe:
		return c.unsubscribe(f)
	case frame.Begin, frame.Commit, frame.Abort:
		return c.transact(f)
	case frame.Disconnect:
		c.disconnect(f)
		return nil
	case frame.Connect, frame.Stomp:
		return fail("Already connected", "%s is allowed only as the first frame.", f.Command)
	}
	return fail("Bad command", "Could not interpret command %q", strings.ToValidUTF8(f.Command, "?"))
}

// hasBody reports whether a frame has a body. Among client frames, only SEND may have a body. Line endings alone do not
// count as a body, because many clients write extra line endings before the final NUL.
func hasBody(f *frame.Frame) bool { return len(bytes.TrimLeft(f.Body, "\r\n")) > 0 }

// sendReceipt queues a RECEIPT if the frame f requested a receipt. Call it after handling f.
func (c *conn) sendReceipt(f *frame.Frame) {
	c.Lock()
	defer c.Unlock()
	c.sendReceiptLocked(f)
}

func (c *conn) sendReceiptLocked(f *frame.Frame) {
	if r := f.Get("receipt"); r != "" {
		c.replyLocked(reply{receipt: r})
	}
}

// disconnect ends the session once all earlier replies have been sent. Later frames are ignored.
func (c *conn) disconnect(f *frame.Frame) {
	c.Lock()
	defer c.Unlock()
	for _, s := range c.subs {
		s.consumer.StopLocked()
	}
	c.replyLocked(reply{receipt: f.Get("receipt"), last: true, clean: true})
	c.WaitLocked(c.StoppedLocked)
}
