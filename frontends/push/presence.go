package push

import "github.com/leasemq/broker/core"

// Announce reports the connection and its current subscriptions to observers. Call it after a successful login and
// after each change of subscriptions, from the handler's goroutine and without the lock. The end of the connection is
// reported automatically.
func (c *Conn) Announce() {
	if !c.Client.PresenceObserved() {
		return
	}
	info := c.Handler.Info()
	if c.presence == nil {
		c.presence = c.Client.Connected(core.Peer{Protocol: c.server.options.Name, ClientID: info.ClientID, Remote: info.Remote})
	}
	targets := make([]core.Target, len(info.Subscriptions))
	for i, s := range info.Subscriptions {
		if targets[i].Topic = s.Topic; s.Topic == "" {
			targets[i].Queue = s.Queue
		}
	}
	c.presence.SetSubscriptions(targets)
}
