package mqtt

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/eclipse/paho.golang/packets"
	packets311 "github.com/eclipse/paho.mqtt.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

const (
	// maxHeadBytes has room for a PUBLISH up to the length of its properties. It also limits the size of other packets.
	maxHeadBytes = 65 << 10
	// maxPropertyBytes limits the encoded properties of a message.
	maxPropertyBytes = 2 * core.MaxAttributeBytes
	// A property of 5 bytes takes over 100 once it is decoded.
	propertyCopies = 24
)

// reader decodes the packets of either version into those of MQTT 5. It enforces their size limits, and reserves the
// memory for a PUBLISH before the codec allocates it.
type reader struct {
	buffer       *bufio.Reader
	version5     bool
	maxBodyBytes int
	account      *budget.Account
	timeout      time.Duration // how long the remote may be silent; 0 means indefinitely

	reserved int
	unread   io.LimitedReader // the rest of a packet that is too large to be held in memory
	raw      rawPublish       // of the latest packet, if that is a PUBLISH
}

// rawPublish is a PUBLISH packet as the remote sent it.
type rawPublish struct {
	content            io.Reader // valid until the next packet is read
	size, payloadBytes int
	// err says why the decoded packet has no properties and no payload. It is nil for a whole packet.
	err          error
	payloadStart []byte // valid until content is read
}

func newReader(socket net.Conn, version5 bool, maxBodyBytes int, account *budget.Account) *reader {
	r := &reader{version5: version5, maxBodyBytes: maxBodyBytes, account: account}
	r.buffer = bufio.NewReaderSize(timedSocket{socket, &r.timeout}, maxHeadBytes)
	return r
}

// timedSocket limits each read, so that neither a large packet nor a pause of the reader counts as silence.
type timedSocket struct {
	net.Conn
	timeout *time.Duration
}

// Read implements [io.Reader].
func (s timedSocket) Read(p []byte) (int, error) {
	if *s.timeout > 0 {
		_ = s.SetReadDeadline(time.Now().Add(*s.timeout)) // fails only if the read does too
	}
	n, err := s.Conn.Read(p)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = fmt.Errorf("the remote has sent nothing for %v", *s.timeout)
	case errors.Is(err, io.EOF):
		err = errClosed
	case err != nil:
		err = fmt.Errorf("%w: %w", errClosed, err)
	}
	return n, err
}

// next returns the next packet. Call release once it has been handled.
func (r *reader) next(ctx context.Context) (*packets.ControlPacket, error) {
	const maxHeaderBytes, oldConnackBytes = 5, 4
	if r.unread.N > 0 {
		if _, err := io.Copy(io.Discard, &r.unread); err != nil {
			return nil, err
		}
	}
	for n := 2; n <= maxHeaderBytes; n++ {
		header, err := r.buffer.Peek(n)
		if err != nil {
			return nil, err
		}
		remaining, width := binary.Uvarint(header[1:])
		kind := header[0] >> 4
		size := n + int(remaining)
		switch {
		case width == 0:
		case kind == packets.PUBLISH:
			return r.publish(ctx, n, size)
		case size > maxHeadBytes:
		case !r.version5, kind == packets.CONNACK && size == oldConnackBytes:
			// An older remote refuses MQTT 5 with a CONNACK in its own format.
			return decode311(r.buffer)
		case kind == packets.DISCONNECT && remaining == 0:
			return nil, errClosed
		default:
			return packets.ReadPacket(r.buffer)
		}
		if width > 0 {
			break
		}
	}
	return nil, errors.New("the remote sent a packet that exceeds the size limit")
}

// publish reads a PUBLISH of the given size, whose topic starts at offset. A message that is too large or has invalid
// properties only sets r.raw.err, because any publisher at the remote can cause those.
func (r *reader) publish(ctx context.Context, offset, size int) (*packets.ControlPacket, error) {
	head, err := r.buffer.Peek(min(size, maxHeadBytes))
	if err != nil {
		return nil, err
	}
	p, properties, body, err := r.parseHead(head, offset, size)
	if err != nil {
		return nil, err
	}
	r.raw = rawPublish{size: size, payloadBytes: body}
	switch {
	case body > r.maxBodyBytes:
		r.raw.err = fmt.Errorf("%w: it has %d bytes, but the size limit is %d", core.ErrTooLarge, body, r.maxBodyBytes)
	case properties > maxPropertyBytes:
		r.raw.err = fmt.Errorf("%w: its properties have %d bytes, but the size limit is %d",
			core.ErrTooLarge, properties, maxPropertyBytes)
	default:
		return p.ToControlPacket(), r.readContent(ctx, p, properties)
	}
	r.unread = io.LimitedReader{R: r.buffer, N: int64(size)}
	r.raw.content = &r.unread
	r.raw.payloadStart = head[min(size-body, len(head)):]
	return p.ToControlPacket(), nil
}

// readContent reads the current PUBLISH into memory, and sets the payload and properties of p.
func (r *reader) readContent(ctx context.Context, p *packets.Publish, propertyBytes int) error {
	memory := r.raw.size + propertyCopies*propertyBytes
	if err := r.account.Reserve(ctx, memory); err != nil {
		return err
	}
	r.reserved = memory
	packet := make([]byte, r.raw.size)
	if _, err := io.ReadFull(r.buffer, packet); err != nil {
		return err
	}
	r.raw.content = bytes.NewReader(packet)
	start := len(packet) - r.raw.payloadBytes
	r.raw.payloadStart = packet[start:]
	if r.version5 {
		if err := p.Properties.Unpack(bytes.NewBuffer(packet[start-propertyBytes:start]), packets.PUBLISH); err != nil {
			p.Properties = &packets.Properties{}
			r.raw.err = fmt.Errorf("it is malformed: %w", err)
			return nil
		}
	}
	p.Payload = packet[start:]
	return nil
}

// parseHead returns the topic, flags and packet ID of a PUBLISH, and the encoded sizes of its properties and body.
func (r *reader) parseHead(head []byte, offset, size int) (p *packets.Publish, properties, body int, _ error) {
	malformed := errors.New("the remote sent a malformed message")
	if offset+2 > len(head) {
		return nil, 0, 0, malformed
	}
	end := offset + 2 + int(binary.BigEndian.Uint16(head[offset:]))
	if end > len(head) {
		return nil, 0, 0, malformed
	}
	p = &packets.Publish{
		Topic:      string(head[offset+2 : end]),
		QoS:        head[0] >> 1 & 3,
		Retain:     head[0]&1 != 0,
		Properties: &packets.Properties{},
	}
	if p.QoS > 0 {
		if p.QoS > 1 || end+2 > len(head) || binary.BigEndian.Uint16(head[end:]) == 0 {
			return nil, 0, 0, errors.New("the remote sent a message with a QoS above 1, or without a packet ID")
		}
		p.PacketID = binary.BigEndian.Uint16(head[end:])
		end += 2
	}
	if r.version5 {
		length, width := binary.Uvarint(head[end:])
		if width <= 0 || length > uint64(size-end-width) {
			return nil, 0, 0, malformed
		}
		properties = width + int(length)
		end += properties
	}
	return p, properties, size - end, nil
}

// release frees the memory that was reserved for the latest packet.
func (r *reader) release() {
	r.account.Add(-r.reserved)
	r.reserved = 0
	r.raw = rawPublish{}
}

// decode311 reads a packet of MQTT 3.1.1 other than PUBLISH, and returns its equivalent in MQTT 5.
func decode311(input io.Reader) (*packets.ControlPacket, error) {
	old, err := packets311.ReadPacket(input)
	if err != nil {
		return nil, err
	}
	none := &packets.Properties{}
	packet := func(kind byte, content packets.Packet) (*packets.ControlPacket, error) {
		return &packets.ControlPacket{FixedHeader: packets.FixedHeader{Type: kind}, Content: content}, nil
	}
	switch p := old.(type) {
	case *packets311.ConnackPacket:
		return packet(packets.CONNACK, &packets.Connack{
			ReasonCode:     connackReason(p.ReturnCode),
			SessionPresent: p.SessionPresent,
			Properties:     none,
		})
	case *packets311.PubackPacket:
		return packet(packets.PUBACK, &packets.Puback{PacketID: p.MessageID, Properties: none})
	case *packets311.SubackPacket:
		return packet(packets.SUBACK, &packets.Suback{PacketID: p.MessageID, Reasons: p.ReturnCodes, Properties: none})
	case *packets311.UnsubackPacket:
		return packet(packets.UNSUBACK, &packets.Unsuback{PacketID: p.MessageID, Properties: none})
	case *packets311.PingrespPacket:
		return packet(packets.PINGRESP, &packets.Pingresp{})
	}
	return nil, fmt.Errorf("the remote sent an unexpected packet (%T)", old)
}

// encode writes a CONNECT, PUBLISH, SUBSCRIBE or UNSUBSCRIBE packet. For MQTT 3.1.1, it leaves out the properties and the
// subscription options.
func encode(w io.Writer, level byte, packet packets.Packet) error {
	if level == level5 {
		_, err := packet.WriteTo(w)
		return err
	}
	switch p := packet.(type) {
	case *packets.Connect:
		old := &packets311.ConnectPacket{
			FixedHeader:      packets311.FixedHeader{MessageType: packets311.Connect},
			ProtocolName:     p.ProtocolName,
			ProtocolVersion:  level,
			ClientIdentifier: p.ClientID,
			CleanSession:     p.CleanStart,
			Keepalive:        p.KeepAlive,
			UsernameFlag:     p.UsernameFlag,
			Username:         p.Username,
			PasswordFlag:     p.PasswordFlag,
			Password:         p.Password,
			WillFlag:         p.WillFlag,
			WillQos:          p.WillQOS,
			WillRetain:       p.WillRetain,
			WillTopic:        p.WillTopic,
			WillMessage:      p.WillMessage,
		}
		return old.Write(w)
	case *packets.Publish:
		header := packets311.FixedHeader{MessageType: packets311.Publish, Qos: p.QoS, Retain: p.Retain}
		old := &packets311.PublishPacket{
			FixedHeader: header,
			TopicName:   p.Topic,
			MessageID:   p.PacketID,
			Payload:     p.Payload,
		}
		return old.Write(w)
	case *packets.Subscribe:
		old := &packets311.SubscribePacket{
			FixedHeader: packets311.FixedHeader{MessageType: packets311.Subscribe, Qos: 1},
			MessageID:   p.PacketID,
		}
		for _, s := range p.Subscriptions {
			old.Topics = append(old.Topics, s.Topic)
			old.Qoss = append(old.Qoss, s.QoS)
		}
		return old.Write(w)
	case *packets.Unsubscribe:
		header := packets311.FixedHeader{MessageType: packets311.Unsubscribe, Qos: 1}
		old := &packets311.UnsubscribePacket{FixedHeader: header, MessageID: p.PacketID, Topics: p.Topics}
		return old.Write(w)
	}
	return fmt.Errorf("cannot encode a %T", packet)
}
