package amqp

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/push"
)

// label returns the label of a message. Only a client that has announced itself as a bridge can send one.
func (c *conn) label(s *convert.Sections) string {
	if c.Trust == message.Foreign {
		return ""
	}
	return s.Label()
}

// unpack fills in the message to publish from its carried form.
func (c *conn) unpack(o *destination.Outgoing, to destination.Name, data []byte) error {
	m, err := transcode.Unpack(c.Client, data)
	if errors.Is(err, core.ErrNotBridge) {
		c.Close(push.ErrTrustChanged) // a rejection would blame the message or its destination
	}
	if err != nil {
		return err
	}
	if limit := c.Client.MaxBodyBytes(); len(m.Body) > limit {
		return fmt.Errorf("%w: the body has %d bytes; the limit is %d", core.ErrTooLarge, len(m.Body), limit)
	}
	return c.destinations.PrepareCarried(o, to, &m)
}

// completeForwarded applies what a bridge has sent along with an ordinary message.
func completeForwarded(m *core.Message, s *convert.Sections, path string) error {
	if len(s.Key()) > 0 {
		m.DedupID = "" // _AMQ_DUPL_ID has had its effect where the message was first sent
	}
	if err := m.SetPath(path); err != nil {
		return fmt.Errorf("%w: %w", core.ErrInvalidArgument, err)
	}
	return nil
}
