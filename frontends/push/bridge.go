package push

import (
	"errors"

	"github.com/leasemq/broker/core/message"
)

// ErrTrustChanged is the reason for closing the connection of a bridge that has gained or lost its authorization. The
// bridge connects again, and learns how to send its messages from then on.
var ErrTrustChanged = errors.New("the user's authorization as a bridge has changed")

// RecognizeBridge sets c.Trust for a client that has announced itself as a bridge. Call it after BeginSession. If the
// result stops being true, Handler.Close is called with ErrTrustChanged.
func (c *Conn) RecognizeBridge() {
	c.Lock()
	defer c.Unlock()
	c.Trust = message.BridgeTrust(c.Client.IsBridge())
}

// reauthorizeBridge closes the connection if c.Trust is outdated.
func (c *Conn) reauthorizeBridge() {
	c.Lock()
	changed := c.Trust != message.Foreign && c.Trust != message.BridgeTrust(c.Client.IsBridge())
	c.Unlock()
	if changed {
		c.Handler.Close(ErrTrustChanged)
	}
}
