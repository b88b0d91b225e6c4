package jms

import (
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// isAdvisory reports whether d comes from the advisory plugin, whose topics no client can publish to.
func isAdvisory(d *core.Delivery) bool {
	return d.Origin == core.OriginPlugin && strings.HasPrefix(string(d.Topic), "ActiveMQ/Advisory/")
}

// setAdvisory replaces the JSON body of an advisory with the data structure that ActiveMQ's Java classes expect. It
// builds the structure from the properties of m.
func setAdvisory(d *core.Delivery, m *wire.Message) {
	properties, _ := wire.DecodeMap(m.Properties) // setAttributes has just encoded them
	text := func(name string) string { v, _ := properties.Get(name).(string); return v }
	number := func(name string) int32 { v, _ := properties.Get(name).(int32); return v }
	flag := func(name string) bool { return properties.Get(name) == true }
	about := wire.Destination{Kind: wire.Queue}
	if scheme, name, _ := strings.Cut(text("orignalDestination"), "://"); scheme == "topic" {
		about = wire.Destination{Kind: wire.Topic, Name: name}
	} else {
		about.Name = name
	}
	connection := wire.ConnectionID(text("connectionId"))
	consumer := wire.ConsumerID(parseMessageID(text("consumerId") + ":0").ProducerID)
	switch command := text("command"); {
	case command == "ConnectionInfo":
		m.DataStructure = &wire.ConnectionInfo{
			ConnectionID: connection,
			ClientID:     text("clientId"),
			UserName:     text("userName"),
			ClientIP:     "tcp://" + text("clientIp"),
		}
	case command == "ConsumerInfo":
		m.DataStructure = &wire.ConsumerInfo{
			ConsumerID:                 consumer,
			Destination:                about,
			ClientID:                   text("clientId"),
			Selector:                   text("selector"),
			SubscriptionName:           text("subscriptionName"),
			PrefetchSize:               number("prefetchSize"),
			MaximumPendingMessageLimit: number("maximumPendingMessageLimit"),
			Priority:                   int8(number("consumerPriority")),
			Exclusive:                  flag("exclusive"),
			NoLocal:                    flag("noLocal"),
			Browser:                    flag("isBrowser"),
		}
	case command == "DestinationInfo":
		m.DataStructure = &wire.DestinationInfo{
			Destination: about,
			Operation:   wire.DestinationOperation(number("operationType")),
		}
	case command == "RemoveInfo" && text("consumerId") != "":
		m.DataStructure = &wire.RemoveInfo{ObjectID: consumer}
	case command == "RemoveInfo":
		m.DataStructure = &wire.RemoveInfo{ObjectID: connection}
	}
	properties = slices.DeleteFunc(properties, func(p wire.Property) bool {
		return p.Name == message.HeaderContentType
	})
	for a := range d.Attributes {
		var subject core.Delivery
		if a.Kind != core.AttributeSystem || a.Name != message.SubjectAttribute ||
			message.Decode(a.Value, &subject.Stored) != nil {
			continue
		}
		original := &wire.Message{Destination: about}
		FromCore(&subject, original)
		original.Content = nil
		m.DataStructure = original
		i := slices.IndexFunc(properties, func(p wire.Property) bool { return p.Name == "orignalMessageId" })
		if i >= 0 {
			properties[i].Value = original.MessageID.String()
		}
	}
	m.Kind = wire.TypeMessage
	m.Content = nil
	m.Properties, _ = wire.AppendMap(nil, properties)
}
