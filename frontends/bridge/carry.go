package bridge

import (
	"cmp"
	"fmt"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// recognized implements [driver.Options.Recognized].
func (s *supervisor) recognized(c *connection, trust message.Trust) {
	c.trusted.Store(trust == message.Trusted)
	c.recognized.Store(trust != message.Foreign)
	warning := ""
	if trust == message.Untrusted {
		warning = fmt.Sprintf("the remote does not accept the link's user as a bridge, "+
			"so messages can lose their type, sender and topic; "+
			"in the remote's acl_file, add the line \"bridge\" below \"user %s\"", cmp.Or(s.remote.User, "NAME"))
	}
	for _, l := range s.links {
		l.status.setWarning(warning)
	}
}

// unpack applies the label of an incoming message.
func (l *link) unpack(m *driver.Incoming) error {
	if m.Label != message.CarriedLabel {
		return m.Message.SetPath(m.Label)
	}
	carried, err := transcode.Unpack(l.client, m.Message.Body)
	if err != nil {
		return err
	}
	m.Message = carried.Message
	m.ID = carried.Key
	return nil
}
