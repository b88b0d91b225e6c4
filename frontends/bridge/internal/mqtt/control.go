package mqtt

import (
	"bytes"
	"context"
	"encoding/binary"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/internal/wait"
)

// receipt tracks a QoS 1 message from the remote that has not been acknowledged.
type receipt struct {
	id      uint16
	settled bool // guarded by conn.mu
}

// control sends acknowledgements and pings until the connection ends. The reader never writes, so that it cannot wait for
// a remote that is itself waiting to write.
func (c *conn) control(keepAlive time.Duration) {
	var tick <-chan time.Time
	if keepAlive > 0 {
		tick = time.Tick(keepAlive)
	}
	for {
		select {
		case <-c.wake:
		case <-tick:
			c.afterRoundTrip(func() {})
		case <-c.closed.Done():
			return
		}
		if err := c.flush(); err != nil {
			c.failWrite(err)
			return
		}
	}
}

// flush sends the acknowledgements that are due, in the order of their messages (MQTT-4.6.0-2), and then a ping if
// something waits for one. Both packets are the same in all versions of MQTT.
func (c *conn) flush() error {
	c.writing.Lock()
	defer c.writing.Unlock()
	var out bytes.Buffer
	c.mu.Lock()
	for len(c.unacked) > 0 && c.unacked[0].settled {
		out.Write(binary.BigEndian.AppendUint16([]byte{packets.PUBACK << 4, 2}, c.unacked[0].id))
		c.unacked = c.unacked[1:]
		c.acked++
	}
	if c.nextPing != nil {
		out.Write([]byte{packets.PINGREQ << 4, 0})
		c.pings = append(c.pings, c.nextPing)
		c.nextPing = nil
	}
	c.mu.Unlock()
	_, err := out.WriteTo(c.socket)
	return err
}

func (c *conn) signal() { wait.Signal(c.wake) }

// settle lets the control goroutine acknowledge messages. It ignores nil receipts.
func (c *conn) settle(receipts ...*receipt) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, r := range receipts {
		if r != nil {
			r.settled = true
			c.signal()
		}
	}
}

// afterRoundTrip makes the reader call done once the remote has read all that has been written so far.
func (c *conn) afterRoundTrip(done func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nextPing = append(c.nextPing, done)
	c.signal()
}

// pong handles a PINGRESP.
func (c *conn) pong() {
	var waiting []func()
	c.mu.Lock()
	if c.level != level5 {
		c.lastPong = time.Now()
	}
	if len(c.pings) > 0 {
		waiting = c.pings[0]
		c.pings = c.pings[1:]
	}
	c.mu.Unlock()
	for _, done := range waiting {
		done()
	}
}

// ping waits until the remote has read all that was sent before.
func (c *conn) ping(ctx context.Context) error {
	responded := make(chan struct{})
	c.afterRoundTrip(func() { close(responded) })
	select {
	case <-responded:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
