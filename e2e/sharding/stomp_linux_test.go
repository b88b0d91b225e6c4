package sharding

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// pipelinedSends is the number of SEND frames that a producer writes before it waits for their receipts.
const pipelinedSends = 2

// stompConn is a STOMP connection that closes itself if the broker is silent for callTimeout.
type stompConn struct {
	*harness.STOMPClient
	idle *time.Timer
}

func (s *stompConn) close() {
	s.idle.Stop()
	_ = s.Conn.Close()
}

// connect reports whether the client has a STOMP connection. If it has none, connect tries once to open one.
func (c *client) connect() bool {
	if c.stomp != nil {
		return true
	}
	conn, err := net.DialTimeout("tcp", c.chooseBroker("stomp"), callTimeout)
	if err != nil {
		return false
	}
	s := &stompConn{idle: time.AfterFunc(callTimeout, func() { _ = conn.Close() })}
	if s.STOMPClient, err = harness.ConnectSTOMP(conn); err != nil {
		s.idle.Stop()
		_ = conn.Close()
		return false
	}
	c.stomp = s
	return true
}

// read returns the next frame. If there is none, it disconnects and returns false.
func (c *client) read() (harness.STOMPFrame, bool) {
	c.stomp.idle.Reset(callTimeout)
	f, err := c.stomp.Read()
	if refusal, ok := errors.AsType[*harness.STOMPError](err); ok {
		c.load.mu.Lock()
		c.load.errors[refusal.Message]++
		c.load.mu.Unlock()
	}
	if err != nil {
		c.disconnect()
	}
	return f, err == nil
}

// write sends a frame. It ignores errors, because the next read then fails too.
func (c *client) write(command, body string, headers ...string) {
	_ = c.stomp.Write(harness.EncodeSTOMP(command, body, headers...))
}

// sendSTOMP pipelines a few sends. It retries only on the FIFO queue. The order of a group then survives only if the
// broker never stores a send without the earlier sends of the same connection.
func (c *client) sendSTOMP(queue string) {
	if !c.connect() {
		return
	}
	sends := c.trySends(c.newSends(queue, pipelinedSends))
	for deadline := time.Now().Add(waitTimeout); isFIFO(queue) && len(sends) > 0 && time.Now().Before(deadline); {
		time.Sleep(stepPause)
		if c.connect() {
			sends = c.trySends(sends)
		}
	}
	for _, o := range sends {
		o.Outcome = history.Unknown
		c.record(o)
	}
}

// trySends writes SEND frames, records those that get a RECEIPT and returns the others.
func (c *client) trySends(sends []history.Op) (unconfirmed []history.Op) {
	for _, o := range sends {
		headers := []string{"destination", "/queue/" + o.Queue, "receipt", o.ID}
		if o.FIFO() {
			headers = append(headers, "JMSXGroupID", o.Group, "_AMQ_DUPL_ID", o.ID)
		}
		c.write("SEND", bodyOf(o), headers...)
	}
	for i, o := range sends {
		f, ok := c.read()
		if !ok {
			return sends[i:]
		}
		o.Outcome = history.OK
		if f.Headers["receipt-id"] != o.ID {
			o.Rejection = fmt.Sprintf("unexpected frame %+v", f)
		}
		c.record(o)
	}
	return nil
}

// subscribe consumes some messages on a new connection, and then drops the connection.
func (c *client) subscribe(queue string) {
	if !c.connect() {
		return
	}
	defer c.disconnect()
	recorder := c.load.recorder
	// The broker can lease a message only after the client has made room for it. That moment starts the receive.
	var credits []int64
	for range batchSize(queue) {
		credits = append(credits, recorder.Now())
	}
	c.write("SUBSCRIBE", "", "id", "s", "destination", "/queue/"+queue, "ack", "client-individual", "prefetch-count", strconv.Itoa(len(credits)))
	pending := map[string]history.Op{} // ACKs without a RECEIPT
	for left := connectionUses; left > 0 || len(pending) > 0; {
		f, ok := c.read()
		if !ok {
			break
		}
		if d, ok := pending[f.Headers["receipt-id"]]; ok {
			delete(pending, d.Receipt)
			d.Outcome = history.OK
			c.record(d)
			continue
		}
		o := history.Op{Queue: queue, MessageID: f.Headers["message-id"], Receipt: strconv.FormatUint(c.r.Uint64(), 36), Session: true}
		if len(credits) == 0 {
			o.Rejection = "delivery beyond the prefetch limit"
		} else {
			o.Call, credits = credits[0], credits[1:]
		}
		d, poison := c.delivered(o, f.Body)
		left--
		if left < 0 {
			continue
		}
		d.Call = recorder.Now()
		credits = append(credits, d.Call)
		if poison {
			c.write("NACK", "", "id", f.Headers["ack"], "requeue", "false")
		} else {
			c.write("ACK", "", "id", f.Headers["ack"], "receipt", d.Receipt)
			pending[d.Receipt] = d
		}
	}
	for _, d := range pending {
		d.Outcome = history.Unknown
		c.record(d)
	}
}
