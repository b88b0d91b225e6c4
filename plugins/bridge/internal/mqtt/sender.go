package mqtt

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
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

// Close implements [driver.Sender].
func (s *sender) Close() { s.waiting.Wait() }
