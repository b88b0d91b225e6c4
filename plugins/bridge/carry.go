package bridge

import (
	"cmp"
	"fmt"

	"github.com/leasemq/broker/core/message"
)

// recognized implements [driver.Options.Recognized].
func (s *supervisor) recognized(c *connection, trust message.Trust) {
	c.trusted.Store(trust == message.Trusted)
	warning := ""
	if trust == message.Untrusted {
		warning = fmt.Sprintf("the remote does not accept the link's user as a bridge, so messages can lose their type, sender and topic; "+
			"in the remote's acl_file, add the line \"bridge\" below \"user %s\"", cmp.Or(s.remote.User, "NAME"))
	}
	for _, l := range s.links {
		l.status.setWarning(warning)
	}
}
