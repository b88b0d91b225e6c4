package amqp

import (
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
)

// decode sets the message, ID and label of in. Only a LeaseMQ remote labels messages; any other may pass on the annotations
// that its clients have sent.
func (c *conn) decode(s *convert.Sections, in *driver.Incoming) (err error) {
	if c.trust != message.Foreign {
		in.Label = s.Label()
	}
	if in.Label == message.CarriedLabel {
		in.Message.Body = s.Carried()
		return driver.CheckCarriedSize(s.Carried(), c.o.MaxBodyBytes)
	}
	s.RemoveUserID() // only the remote has verified it
	s.AdaptFrom(c.peer)
	in.ID = string(s.MessageID())
	in.Message, err = s.ToCore(convert.Options{MaxBodyBytes: c.o.MaxBodyBytes, Now: c.o.Now()})
	in.Message.ExpiresAt = c.o.ExpiryFromSender(in.Message.ExpiresAt)
	return err
}
