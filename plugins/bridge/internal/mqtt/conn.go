// Package mqtt is the bridge's MQTT 5 client. It uses QoS 1 and a persistent session.
//
// All links to a remote share one connection, so that the No Local option keeps their messages from coming back.
package mqtt

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"time"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	"github.com/eclipse/paho.golang/paho/session/state"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// ackInterval is how often the client sends the acknowledgements of the messages that have been stored.
const ackInterval = 5 * time.Millisecond

// conn implements [driver.Conn].
type conn struct {
	o       driver.Options
	socket  net.Conn // safe for concurrent writes
	client  *paho.Client
	session *state.State
	limits  *paho.ConnackProperties
	input   *limitedConn
	closed  context.Context
	stop    context.CancelFunc

	mu        sync.Mutex
	changed   sync.Cond
	receivers map[string]*receiver // by topic filter
}

// Dial implements [driver.Dial].
func Dial(ctx context.Context, o driver.Options) (driver.Conn, error) {
	socket, keep, err := o.Connect(ctx, "1883", "8883")
	if err != nil {
		return nil, err
	}
	maxPacket := uint32(o.MaxBodyBytes + core.MaxAttributeBytes)
	c := &conn{o: o, session: state.NewInMemory(), receivers: map[string]*receiver{}}
	c.closed, c.stop = context.WithCancel(context.Background())
	c.changed.L, c.input = &c.mu, &limitedConn{Conn: socket, owner: c, reader: bufio.NewReaderSize(socket, maxHeadBytes), maxPacket: int(maxPacket)}
	c.socket = packets.NewThreadSafeConn(c.input)
	c.client = paho.NewClient(paho.ClientConfig{
		Conn: c.socket, Session: c.session, EnableManualAcknowledgment: true, SendAcksInterval: ackInterval, PacketTimeout: 2 * driver.KeepAlive,
		OnPublishReceived: []func(paho.PublishReceived) (bool, error){c.received},
		OnClientError:     c.fail, AuthHandler: noAuth{c},
		OnServerDisconnect: func(d *paho.Disconnect) {
			c.fail(fmt.Errorf("the remote closed the connection: %s", reason(d.ReasonCode, d.Properties.ReasonString)))
		},
	})
	ack, err := c.client.Connect(ctx, &paho.Connect{
		ClientID: o.ClientID, KeepAlive: uint16(driver.KeepAlive / time.Second),
		Username: o.User, UsernameFlag: o.User != "", Password: []byte(o.Password), PasswordFlag: o.Password != "",
		Properties: &paho.ConnectProperties{
			SessionExpiryInterval: new(uint32(math.MaxUint32)), ReceiveMaximum: new(uint16(o.Window)), MaximumPacketSize: &maxPacket, RequestProblemInfo: true,
		},
	})
	if ack != nil && ack.ReasonCode >= firstFailure {
		err = fmt.Errorf("the remote refused the login of user %q: %s", o.User, reason(ack.ReasonCode, ack.Properties.ReasonString))
	}
	if !keep() || err != nil {
		c.stop()
		_, _ = socket.Close(), c.session.Close()
		return nil, cmp.Or(ctx.Err(), err)
	}
	c.limits = ack.Properties
	return c, nil
}

// noAuth refuses enhanced authentication. Without a handler, the client would panic if a remote used it unasked.
type noAuth struct{ conn *conn }

// Authenticate implements [paho.Auther].
func (a noAuth) Authenticate(*paho.Auth) *paho.Auth {
	a.Authenticated()
	return &paho.Auth{Properties: &paho.AuthProperties{}}
}

// Authenticated implements [paho.Auther].
func (a noAuth) Authenticated() {
	a.conn.fail(errors.New("the remote uses enhanced authentication, which the bridge did not ask for"))
}

// firstFailure is the lowest reason code that reports an error (MQTT 5, section 2.4).
const firstFailure = 0x80

func reason(code byte, text string) string { return fmt.Sprintf("reason code %#x %.500q", code, text) }

// fail reports the end of a connection. The errors of a failed attempt to connect are Dial's to report.
func (c *conn) fail(err error) {
	if c.closed.Err() == nil {
		c.o.Fail(err)
	}
}

// Close implements [driver.Conn].
func (c *conn) Close() {
	c.stop()
	c.mu.Lock()
	c.changed.Broadcast()
	c.mu.Unlock()
	time.Sleep(2 * ackInterval) // let the last acknowledgements go out, so that their messages are not repeated
	_ = c.socket.Close()
	<-c.client.Done()
	_ = c.session.Close()
}

// limitedConn enforces the size limit of packets, and reserves the memory for a PUBLISH before the client reads it. The
// client itself allocates whatever size a packet announces.
type limitedConn struct {
	net.Conn
	owner     *conn
	reader    *bufio.Reader
	maxPacket int
	left      int // bytes of the current packet that have not been read

	mu       sync.Mutex
	reserved []int // for each PUBLISH that has been read, but not handled
}

const (
	// maxHeadBytes has room for a PUBLISH up to the length of its properties. It also limits the size of other packets.
	maxHeadBytes = 65 << 10
	// The client copies a packet, and a property of 5 bytes takes over 100 once it is decoded.
	packetCopies, propertyCopies = 3, 24
)

// Close reports the end of the connection at once. The client does so only after its handlers have returned.
func (l *limitedConn) Close() error {
	time.AfterFunc(ackInterval, func() { l.owner.fail(errors.New("the connection was closed")) }) // a better reason may come first
	return l.Conn.Close()
}

// Read reads a part of one packet.
func (l *limitedConn) Read(p []byte) (int, error) {
	if l.left == 0 {
		if err := l.nextPacket(); err != nil {
			return 0, err
		}
	}
	n, err := l.reader.Read(p[:min(len(p), l.left)])
	l.left -= n
	return n, err
}

func (l *limitedConn) nextPacket() error {
	const maxHeaderBytes = 5
	for n := 2; n <= maxHeaderBytes; n++ {
		header, err := l.reader.Peek(n)
		if errors.Is(err, io.EOF) {
			return errors.New("the remote closed the connection")
		} else if err != nil {
			return err
		}
		size, width := binary.Uvarint(header[1:])
		if width == 0 {
			continue
		}
		if l.left = n + int(size); header[0]>>4 == packets.PUBLISH && l.left <= l.maxPacket {
			return l.reserve(n)
		} else if l.left <= maxHeadBytes {
			return nil
		}
	}
	return errors.New("the remote sent a packet that exceeds the size limit")
}

// reserve reserves the memory for a PUBLISH whose topic starts at the given offset.
func (l *limitedConn) reserve(offset int) error {
	head, err := l.reader.Peek(min(l.left, maxHeadBytes))
	if err != nil {
		return err
	}
	var properties uint64
	if offset+2 <= len(head) { // otherwise the client refuses the packet
		offset += 2 + int(binary.BigEndian.Uint16(head[offset:]))
		if qos := head[0] >> 1 & 3; qos > 0 { // a packet ID follows
			// The client would drop some of these packets silently, so that their memory would never be released.
			if qos > 1 || offset+2 > len(head) || binary.BigEndian.Uint16(head[offset:]) == 0 {
				return errors.New("the remote sent a message with a QoS above 1, or without a packet ID")
			}
			offset += 2
		}
		properties, _ = binary.Uvarint(head[min(offset, len(head)):])
	}
	size := packetCopies*l.left + propertyCopies*int(min(properties, uint64(l.left)))
	l.mu.Lock()
	l.reserved = append(l.reserved, size)
	l.mu.Unlock()
	if properties > 2*core.MaxAttributeBytes {
		return errors.New("the remote sent a message whose properties exceed the size limit")
	}
	return l.owner.o.Account.Reserve(l.owner.closed, size)
}

// release frees the reservation of the oldest PUBLISH.
func (l *limitedConn) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owner.o.Account.Add(-l.reserved[0])
	l.reserved = l.reserved[1:]
}
