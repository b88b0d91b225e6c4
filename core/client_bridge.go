package core

import (
	"errors"
	"fmt"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// ErrNotBridge reports that a client has sent a message in the carried form without being authorized as a bridge. The error
// that wraps it also wraps ErrForbidden.
var ErrNotBridge = errors.New("the user is not authorized as a bridge")

// IsBridge reports whether the client may pass on messages from another broker with their origin and sender. The ACL's rule
// "bridge" allows that. On a broker with neither an ACL nor authentication, every client may.
//
// The result can change when the channel from [Client.AccessChanged] is closed.
func (c *Client) IsBridge() bool {
	if r := c.rights(); r != nil {
		return c.allows(r, (*access.Rights).Bridge)
	}
	withoutUsers := c.principal.Name == "" && !c.engine.users.Authenticates()
	return c.principal.Broker || withoutUsers
}

// UnpackCarried decodes a message in the carried form, which c is about to publish. The result points into data. If the
// message is for a topic, the caller must call [message.Message.Readdress]. Frontends use transcode.Unpack, which also checks
// the parts that are specific to a protocol.
//
// The publish is authorized, intercepted and limited like any other. Errors wrap ErrNotBridge or ErrInvalidArgument.
func UnpackCarried(c *Client, data []byte) (message.Carried, error) {
	if !c.IsBridge() {
		c.Audit(audit.Denied, "bridge", "")
		return message.Carried{}, fmt.Errorf("%w: %w", ErrForbidden, ErrNotBridge)
	}
	m, err := message.DecodeCarried(data)
	if err != nil {
		return m, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
	}
	if c.engine.names.reservedTopic(m.Topic) { // consumers would take the message for one of this broker's own
		m.Topic = ""
	}
	if m.Imported != nil && !c.mayReturnTo(m.Imported.Source) {
		m.Imported = nil
	}
	return m, nil
}

// mayReturnTo reports whether the client may name a queue as the source of a dead letter. A redrive moves the message there.
func (c *Client) mayReturnTo(source string) bool {
	internal := c.ReservedQueue(source) || c.Guard(source).Reserved
	return settings.ValidQueueName(source) && !internal && c.checkQueue(access.Write, source) == nil
}
