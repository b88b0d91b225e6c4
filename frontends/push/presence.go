package push

import (
	"github.com/leasemq/broker/core/event"
)

// Announce reports the connection and its current subscriptions to observers. Call it after a successful login and
// after each change of subscriptions, from the handler's goroutine and without the lock. The end of the connection is
// reported automatically.
func (c *Conn) Announce() {
	if !c.Client.PresenceObserved() {
		return
	}
	info := c.Handler.Info()
	if c.presence == nil {
		c.presence = c.Client.Connected(event.Peer{ID: info.ID, Protocol: c.server.options.Name, ClientID: info.ClientID, Remote: info.Remote})
	}
	consumers := make([]event.Consumer, 0, len(info.Subscriptions))
	for _, s := range info.Subscriptions {
		k := s.Description
		k.Queue, k.Topic = "", s.Topic
		if s.Topic != "" {
			consumers = append(consumers, k)
		}
		// Report the client as a consumer of the queue if it subscribed to a queue. Do the same for a topic
		// subscription that reads from an ordinary queue rather than an internal one.
		if s.Topic == "" || s.Queue != "" && !c.Client.ReservedQueue(s.Queue) {
			k.Queue, k.Topic = s.Queue, ""
			consumers = append(consumers, k)
		}
	}
	c.presence.SetSubscriptions(consumers)
}
