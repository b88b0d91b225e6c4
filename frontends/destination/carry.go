package destination

import (
	"slices"

	"github.com/leasemq/broker/core/message"
)

// PrepareCarried is like [Conn.Prepare] for a message that a bridge has sent in the carried form. It sets o.Message, whose
// properties are no longer instructions.
func (c *Conn) PrepareCarried(o *Outgoing, to Name, m *message.Carried) error {
	if i := slices.IndexFunc(o.Targets, func(t Target) bool { return t.Topic != "" }); i >= 0 {
		m.Readdress(o.Targets[i].Topic)
	}
	o.Message = m.Message
	o.Persistent = m.Persistent
	o.Retain = m.Retain && !slices.ContainsFunc(o.Targets, func(t Target) bool { return t.Topic == "" || t.Temporary })
	return c.complete(o, to, func() string { return m.Key })
}
