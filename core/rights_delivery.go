package core

import (
	"strings"
	"unsafe"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/selector"
)

// aclVersion is the period during which cached ACL decisions are valid. Each call of Engine.Reauthorize starts a new
// period. Access epochs are unrelated to the cluster's epochs.
type aclVersion struct {
	ended     chan struct{}
	unlimited bindingAccess // the "allow every topic" decision, shared by all unrestricted bindings
}

func newACLVersion() *aclVersion {
	epoch := &aclVersion{ended: make(chan struct{})}
	epoch.unlimited.version = epoch
	return epoch
}

// Reauthorize applies the current ACL and users to existing bindings and waiting receives. Call it whenever the result
// of Options.Access or Options.HasUser may have changed.
func (e *Engine) Reauthorize() {
	close(e.aclVersion.Swap(newACLVersion()).ended)
	if e.acl() == nil {
		return
	}
	for _, q := range e.queues.all() {
		q.mu.Lock()
		// Wake the waiting receives, so that they check their permissions again. Skip queues that belong to a single
		// session: there can be very many, and their messages are checked against the ACL on delivery anyway.
		if q.memory == nil && !q.rec.Config.InOrder {
			q.wakeAllLocked()
		}
		q.mu.Unlock()
	}
}

// acl returns the current ACL, or nil if there is none.
func (e *Engine) acl() *access.Policy {
	if e.access == nil {
		return nil
	}
	return e.access()
}

// AccessChanged returns a channel that is closed at the next call of [Engine.Reauthorize].
func (c *Client) AccessChanged() <-chan struct{} { return c.engine.aclVersion.Load().ended }

// AuthorizeSubscribe allows a subscription if c may read at least one topic that the filter matches. Otherwise it
// returns ErrForbidden. If the filter also matches forbidden topics, the client receives neither live nor retained
// messages from those topics.
func (c *Client) AuthorizeSubscribe(filter string) error {
	return c.auditDenial(c.checkSubscribe(filter))
}

func (c *Client) checkSubscribe(filter string) error {
	if r := c.rights(); r == nil || r.Topic(access.Read, filter) || r.Subscription(filter) != nil {
		return nil
	}
	return c.CheckTopic(access.Read, filter)
}

// mayRead reports whether c may read a topic. A message without a topic is not subject to topic rules.
func (c *Client) mayRead(topic string) bool {
	r := c.rights()
	return r == nil || topic == "" || r.Topic(access.Read, topic)
}

// AdmitDelivery checks, just before a subscription delivers d, that the subscriber c may still read the message's
// topic. The ACL may have changed since the message was queued. If the result is false, the message has been counted as
// discarded, and the caller must delete it.
//
// AdmitDelivery takes no engine locks.
func (c *Client) AdmitDelivery(d *Delivery) bool {
	if c.mayRead(unsafe.String(unsafe.SliceData(d.Topic), len(d.Topic))) {
		return true
	}
	c.engine.refused[refusedDenied].Add(1)
	c.engine.discards.Add(discard.Denied, string(d.Topic), 1)
	// The client may not read the topic. Call AuthorizeTopic anyway, because it records the denial in the audit log.
	return c.AuthorizeTopic(access.Read, string(d.Topic)) == nil
}

// ReadableSelector returns a selector that matches only messages whose topics c may read. It returns nil if c may read
// every topic that the filter matches.
//
// Use the selector when users with different permissions share a subscription. Messages that c may not read then stay
// in the queue for the other users.
//
// The result is valid until the channel from [Client.AccessChanged] is closed.
func (c *Client) ReadableSelector(filter string) *selector.Selector {
	r := c.rights()
	if r == nil || r.Topic(access.Read, filter) {
		return nil
	}
	if r = r.Subscription(filter); r == nil {
		r = new(access.Rights)
	}
	return selector.ByTopic(r.Key(), func(topic string) bool { return r.Topic(access.Read, topic) })
}

// replyTopicPrefix starts the name of a temporary reply topic.
const replyTopicPrefix = "$temp/"

// authorizePublish checks that c may publish p.
//
// A client needs no permission to publish to a temporary reply topic that is still in use. Knowing the topic's name is
// enough. Such a publish has two restrictions if the ACL would have denied it: it cannot set Retain, and it reaches
// only the client that owns the topic.
func (c *Client) authorizePublish(p *TopicPublish) error {
	if c.principal.Broker && countExternal(p.Messages) == 0 {
		return nil // the broker's own messages may use reserved topics
	}
	if strings.HasPrefix(p.Topic, replyTopicPrefix) && !p.Retain {
		if r := c.rights(); r != nil && !r.Topic(access.Write, p.Topic) && (p.Reply || c.isLiveReplyTopic(p.Topic)) {
			p.ownerOnly = true
			return nil
		}
	}
	return c.AuthorizeTopic(access.Write, p.Topic)
}

func (c *Client) isLiveReplyTopic(topic string) bool {
	var buf [4]*binding
	for _, b := range c.engine.bindings.tree.Append(buf[:0], topic) {
		if b.ownsReplyTopic(topic) && c.ReservedQueue(b.Queue) {
			return true
		}
	}
	return false
}

// ownsReplyTopic reports whether b is the binding that delivers replies to the owner of the given reply topic. That
// binding is recognized by two properties: its filter is exactly the topic, and it lists no users because the broker
// created it.
func (b *binding) ownsReplyTopic(topic string) bool { return b.users == nil && b.Filter == topic }
