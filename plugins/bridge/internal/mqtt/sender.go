package mqtt

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"unicode"
	"unicode/utf8"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// sender implements [driver.Sender].
//
// It adds packets to the client's session itself. The client's Publish method either waits for the acknowledgement, which
// allows only one message at a time in order, or does not report it.
type sender struct {
	conn    *conn
	ctx     context.Context
	waiting sync.WaitGroup
}

// Sender implements [driver.Conn].
func (c *conn) Sender(ctx context.Context, _ string, _ func(error)) (driver.Sender, error) {
	if qos := c.limits.MaximumQoS; qos != nil && *qos == 0 {
		return nil, errors.New("the remote does not support QoS 1, so it cannot confirm messages")
	}
	return &sender{conn: c, ctx: ctx}, nil
}

// Send implements [driver.Sender].
func (s *sender) Send(batch []*driver.Outgoing) error {
	c := s.conn
	for _, m := range batch {
		p, err := c.packet(m)
		if err != nil {
			m.Done(err)
			continue
		}
		response, err := c.session.AddToSession(s.ctx, p)
		if err != nil {
			return err
		}
		if _, err := p.WriteTo(c.socket); err != nil {
			c.fail(err)
			return err
		}
		s.waiting.Go(func() {
			select {
			case ack := <-response:
				m.Done(result(ack))
			case <-s.ctx.Done():
			}
		})
	}
	return nil
}

func result(response packets.ControlPacket) error {
	const tooLarge = 0x95 // Mosquitto sends it for message_size_limit
	ack, ok := response.Content.(*packets.Puback)
	if !ok {
		return errors.New("the connection ended before the remote confirmed the message")
	}
	code, text := ack.ReasonCode, reason(ack.ReasonCode, ack.Properties.ReasonString)
	if code == packets.PubackQuotaExceeded && strings.Contains(text, core.ErrTooLarge.Error()) { // LeaseMQ has one code for both
		code = tooLarge
	}
	switch code {
	case packets.PubackSuccess, packets.PubackNoMatchingSubscribers:
		return nil
	case packets.PubackNotAuthorized, packets.PubackTopicNameInvalid, packets.PubackPayloadFormatInvalid, tooLarge,
		packets.PubackImplementationSpecificError: // the packet is valid, but the remote declines it
		return driver.Poison("%s", text)
	default:
		return fmt.Errorf("the remote refused the message: %s", text)
	}
}

// validText reports whether every broker accepts s as a string (MQTT 5, section 1.5.4).
func validText(s string) bool {
	return len(s) <= math.MaxUint16 && utf8.ValidString(s) &&
		!strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r) })
}

// packet converts a message. Like the MQTT frontend, it encodes a property that is not text as base64, and leaves out what
// MQTT cannot represent.
func (c *conn) packet(m *driver.Outgoing) (*packets.Publish, error) {
	if !validText(m.To) || match.CheckTopic(m.To) != nil {
		return nil, driver.Poison("%.200q is not a valid MQTT topic", m.To)
	}
	if !validText(m.Path) {
		return nil, driver.Poison("the attribute %s is not valid text", driver.PathAttribute)
	}
	properties := &packets.Properties{User: []packets.User{{Key: driver.PathAttribute, Value: m.Path}}}
	p := &packets.Publish{Topic: m.To, Payload: m.Body, QoS: 1, Retain: m.Retain() && c.limits.RetainAvailable, Properties: properties}
	if text := string(m.ContentType); validText(text) {
		properties.ContentType = text
	}
	if m.ExpiresAt > 0 {
		properties.MessageExpiry = new(uint32(min(max(m.ExpiresAt-c.o.Now()+999, 1000)/1000, math.MaxUint32)))
	}
	m.Attributes(func(a core.Attribute) bool {
		m.Normalize(&a)
		switch value := string(a.Value); {
		case a.Kind == core.AttributeUser && a.Name != driver.PathAttribute:
			if !validText(value) {
				value = base64.StdEncoding.EncodeToString(a.Value)
			}
			if validText(a.Name) && validText(value) {
				properties.User = append(properties.User, packets.User{Key: a.Name, Value: value})
			}
		case a.Kind != core.AttributeProperty:
		case a.Name == message.PropertyReplyTo && validText(value) && match.CheckTopic(value) == nil:
			properties.ResponseTopic = value
		case a.Name == message.PropertyCorrelationID && len(value) <= math.MaxUint16:
			properties.CorrelationData = a.Value
		case a.Name == propertyFormat:
			properties.PayloadFormat = new(byte(1))
		}
		return true
	})
	if limit := c.limits.MaximumPacketSize; limit != nil {
		if size, _ := p.WriteTo(io.Discard); size > int64(*limit) {
			return nil, driver.Poison("the packet has %d bytes, but the remote accepts only %d", size, *limit)
		}
	}
	return p, nil
}

// Close implements [driver.Sender].
func (s *sender) Close() { s.waiting.Wait() }
