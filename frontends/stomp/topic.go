package stomp

import (
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
)

// STOMP separates topic levels with dots, and the core with slashes. Special characters within a level are
// percent-encoded, so every core topic has a STOMP name that maps back to it.

// topicFilter converts a STOMP topic or filter to the core's syntax. '*' matches one level, and a final '>'
// or '#' matches all remaining levels.
func topicFilter(name string) (filter string, wild, ok bool) {
	levels := strings.Split(strings.ReplaceAll(name, ".", "/"), "/")
	for i, level := range levels {
		switch {
		case level == "*":
			levels[i], wild = "+", true
		case level == ">" || level == "#":
			if i < len(levels)-1 {
				return "", false, false
			}
			levels[i], wild = "#", true
		default:
			if levels[i] = unescapePath(level); strings.ContainsAny(levels[i], "+#") {
				return "", false, false
			}
		}
	}
	filter = strings.Join(levels, "/")
	return filter, wild, match.CheckFilter(filter) == nil
}

// appendTopic appends a core topic or filter in STOMP syntax.
func appendTopic(b []byte, filter string) []byte {
	for level := range strings.SplitSeq(filter, "/") {
		switch level {
		case "+":
			b = append(b, '*')
		case "#":
			b = append(b, '>')
		default:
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

// virtualPrefix starts the name of an ActiveMQ virtual topic. A queue subscribes to such a topic by including the
// topic's name in its own. See virtualBindings for an example.
const virtualPrefix = "VirtualTopic."

// virtualBindings returns the binding that a virtual topic's consumer queue needs. For example, the queue
// Consumer.A.VirtualTopic.orders is bound to the topic VirtualTopic.orders. For other queues it returns nil.
func virtualBindings(queue string) []core.Binding {
	rest, ok := strings.CutPrefix(queue, "Consumer.")
	if !ok {
		return nil
	}
	consumer, topic, ok := strings.Cut(rest, ".")
	if !ok || consumer == "" || !strings.HasPrefix(topic, virtualPrefix) || topic == virtualPrefix {
		return nil
	}
	filter, _, ok := topicFilter(topic)
	if !ok {
		return nil
	}
	return []core.Binding{{Filter: filter, Queue: queue, Origin: core.OriginSTOMP}}
}

// bindVirtual implements ActiveMQ's virtual topics. For example, it binds the queue Consumer.A.VirtualTopic.Orders to
// the topic VirtualTopic.Orders. It ignores queues whose names do not have this form.
func (c *conn) bindVirtual(queue string) error {
	for _, b := range virtualBindings(queue) {
		if err := c.Client.Bind(c.Context(), b); err != nil {
			return err
		}
	}
	return nil
}

// topicPublish converts the message to a topic publish request.
func (c *conn) topicPublish(o *outgoing) core.TopicPublish {
	return core.TopicPublish{
		Topic: o.to.topic, Messages: []core.Message{o.msg}, Retain: o.retain, From: c.publisher(), Unreliable: o.transient,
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
