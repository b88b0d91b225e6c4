package stomp

import (
	"strings"

	"github.com/leasemq/broker/core"
)

// STOMP separates topic levels with dots, and the core with slashes. Special characters within a level are
// percent-encoded, so every core topic has a STOMP name that maps back to it.

// appendTopic appends a core topic or filter in STOMP syntax.
func appendTopic(b []byte, filter string) []byte {
	for level := range strings.SplitSeq(filter, "/") {
		switch level {
		case "+":
			b = append(b, '*')
		case "#":
			b = append(b, '>')
		case "%23": // a literal "#" must stay escaped, or it would be read as a wildcard
			b = append(b, level...)
		default:
			level = strings.ReplaceAll(strings.ReplaceAll(level, "%2B", "+"), "%23", "#")
			for i := range len(level) {
				switch level[i] {
				case '.':
					b = append(b, "%2E"...)
				case '*':
					b = append(b, "%2A"...)
				case '>':
					b = append(b, "%3E"...)
				case '%':
					b = append(b, "%25"...)
				default:
					b = append(b, level[i])
				}
			}
		}
		b = append(b, '.')
	}
	return b[:len(b)-1]
}

// bindVirtual implements ActiveMQ's virtual topics. For example, it binds the queue Consumer.A.VirtualTopic.Orders to
// the topic VirtualTopic.Orders. It ignores queues whose names do not have this form.
func (c *conn) bindVirtual(queue string) error {
	for _, b := range c.Client.VirtualBindings(queue) {
		if err := c.Client.Bind(c.Context(), b); err != nil {
			return err
		}
	}
	return nil
}

// topicPublish builds the request that asks the core to publish the message to its topic.
func (c *conn) topicPublish(o *outgoing) core.TopicPublish {
	token, temporary := strings.CutPrefix(o.to.topic, temporaryTopic)
	return core.TopicPublish{
		Topic: o.to.topic, Messages: []core.Message{o.msg}, Retain: o.retain, From: c.publisher(), Unreliable: o.transient,
		Reply: temporary && isToken(token),
	}
}

// publisher returns the name that identifies this client as a publisher. The core uses it for no-local subscriptions,
// which must not receive the client's own messages.
func (c *conn) publisher() string {
	if c.clientID != "" {
		return "stomp:" + c.clientID
	}
	return "stomp:/" + c.session
}
