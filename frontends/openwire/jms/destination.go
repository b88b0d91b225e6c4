package jms

import (
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// formatReplyTo returns d in the syntax of STOMP's reply-to header. It returns "" for the zero value.
func formatReplyTo(d wire.Destination) string {
	if d.IsZero() {
		return ""
	}
	return destination.Name{Kind: destination.Kind(d.Kind - wire.Queue), Text: d.Name}.ReplyTo()
}

// parseReplyTo is the inverse of formatReplyTo. It returns the zero value if JMS has no name for the destination.
func parseReplyTo(header string) wire.Destination {
	n, ok := destination.ParseReplyTo(header)
	if !ok {
		return wire.Destination{}
	}
	return wire.Destination{Kind: wire.Queue + wire.DestinationKind(n.Kind), Name: n.Text}
}

// topicDestination returns the JMS name of a core topic, such as "a.b" for "a/b".
func topicDestination(topic string) wire.Destination {
	return wire.Destination{Kind: wire.Topic, Name: destination.TopicName(topic).Text}
}
