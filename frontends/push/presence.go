package push

import (
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/plugins"
)

// Announce reports the connection and its current subscriptions to observers. Call it after a successful login, from the
// handler's goroutine and without the lock. When the subscriptions change, call either it or AnnounceSubscription. The end of
// the connection is reported automatically.
func (c *Conn) Announce() {
	if !c.Client.PresenceObserved() {
		return
	}
	info := c.Handler.Info()
	c.presenceMu.Lock()
	defer c.presenceMu.Unlock()
	if c.presence == nil {
		peer := event.Peer{ID: info.ID, Protocol: c.server.options.Name, ClientID: info.ClientID, Remote: info.Remote}
		c.presence = c.Client.Connected(peer)
	}
	consumers := make([]event.Consumer, 0, len(info.Subscriptions))
	for _, s := range info.Subscriptions {
		consumers = c.appendConsumers(consumers, s)
	}
	c.presence.SetSubscriptions(consumers)
}

// AnnounceSubscription reports a new subscription of an announced connection. Unlike Announce, it takes constant time. Call
// withdraw once when the subscription ends, from any goroutine.
func (c *Conn) AnnounceSubscription(s plugins.Subscription) (withdraw func()) {
	c.presenceMu.Lock()
	defer c.presenceMu.Unlock()
	presence := c.presence
	if presence == nil {
		return func() {}
	}
	consumers := c.appendConsumers(nil, s)
	for _, k := range consumers {
		presence.Add(k)
	}
	return func() {
		c.presenceMu.Lock()
		defer c.presenceMu.Unlock()
		for _, k := range consumers {
			presence.Remove(k)
		}
	}
}

// appendConsumers appends the consumers that observers see for s.
func (c *Conn) appendConsumers(consumers []event.Consumer, s plugins.Subscription) []event.Consumer {
	k := s.Description
	k.Queue = ""
	k.Topic = s.Topic
	if s.Topic != "" {
		consumers = append(consumers, k)
	}
	// Report the client as a consumer of the queue if it subscribed to a queue. Do the same for a topic
	// subscription that reads from an ordinary queue rather than an internal one.
	ordinaryQueue := s.Queue != "" && !c.Client.ReservedQueue(s.Queue)
	if s.Topic == "" || ordinaryQueue {
		k.Queue = s.Queue
		k.Topic = ""
		consumers = append(consumers, k)
	}
	return consumers
}
