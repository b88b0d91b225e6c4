package advisory

import (
	"encoding/json"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/printable"
)

const (
	// TopicPrefix starts the advisory topics.
	TopicPrefix = "ActiveMQ/Advisory/"
	// BrokerName is the same on every node, because clients see a cluster as one broker.
	BrokerName = "leasemq"

	presencePrefix = "$SYS/brokers/"
)

type fields map[string]any

// notice is an advisory or a presence message, before it is encoded.
type notice struct {
	name    string // the value in Config.Events that enables this notice
	topic   string
	command string      // optional ActiveMQ command name; the JSON body nests the fields under this key
	fields  fields      // the data that is encoded in the JSON body
	about   core.Target // only the readers of this destination, if any, get the notice
	subject []byte      // see event.Event.Headers
}

// Existing returns the advisory that tells a new subscriber of the topic filter about an existing queue, topic or consumer.
// The event is a QueueCreated, which may name a topic instead, or a ConsumerStarted. The result is false if the filter
// does not match that advisory.
func Existing(client *core.Client, e *event.Event, filter string) (core.TopicPublish, bool) {
	all := noticesFor(client, e)
	if len(all) == 0 || !match.Matches(filter, all[len(all)-1].topic) {
		return core.TopicPublish{}, false
	}
	p, err := all[len(all)-1].encode()
	return p, err == nil
}

// noticesFor returns the messages that describe an event.
func noticesFor(client *core.Client, e *event.Event) []notice {
	if e.Kind == event.Connected || e.Kind == event.Disconnected {
		return connectionNotices(e)
	}
	d, public := destinationOf(client, e)
	if !public {
		return nil
	}
	about := func(name, level string) []notice {
		f := fields{"orignalDestination": d.uri()} // ActiveMQ misspells "original" in its field names
		if e.ID != (core.MessageID{}) {
			f["orignalMessageId"] = e.ID.String()
		}
		return []notice{{name: name, topic: d.topic(level), fields: f, about: d.target, subject: e.Headers}}
	}
	switch e.Kind {
	case event.ConsumerStarted, event.ConsumerStopped:
		return consumerNotices(e, d)
	case event.QueueCreated, event.QueueDeleted:
		return []notice{d.notice(e.Kind == event.QueueCreated)}
	case event.SlowConsumer:
		return about("slow-consumer", "SlowConsumer")
	case event.NoConsumer:
		return about("no-consumer", "NoConsumer")
	case event.QueueFull:
		return about("queue-full", "FULL")
	case event.Expired:
		return about("expired", "Expired")
	case event.DeadLettered:
		return about("dead-letter", "MessageDLQd")
	}
	return nil
}

func peerFields(e *event.Event) fields {
	p := e.Peer
	return fields{
		"connectionId": p.ID,
		"clientId":     p.ClientID,
		"userName":     e.User,
		"clientIp":     p.Remote,
		"protocol":     p.Protocol,
	}
}

func connectionNotices(e *event.Event) []notice {
	n := notice{name: "connection", topic: TopicPrefix + "Connection", command: "ConnectionInfo", fields: peerFields(e)}
	if e.Kind == event.Disconnected {
		n.command = "RemoveInfo"
	}
	if e.Peer.Protocol != "mqtt" {
		return []notice{n}
	}
	// Presence messages use the same topic and field names as the EMQX broker.
	address, _, _ := net.SplitHostPort(e.Peer.Remote) // empty if the client's address is not an IP address and port
	return []notice{n, {
		name:  "presence",
		topic: presencePrefix + BrokerName + "/clients/" + escape(e.Peer.ClientID) + "/" + e.Kind,
		fields: fields{
			"clientid":     e.Peer.ClientID,
			"username":     e.User,
			"ipaddress":    address,
			"ts":           e.At,
			e.Kind + "_at": e.At,
		},
	}}
}

func consumerNotices(e *event.Event, d destination) []notice {
	n := notice{
		name:    "consumer",
		topic:   d.topic("Consumer"),
		command: "RemoveInfo",
		fields:  peerFields(e),
		about:   d.target,
	}
	maps.Copy(n.fields, fields{
		"consumerId":         e.Consumer.ID,
		"consumerCount":      e.Consumers,
		"orignalDestination": d.uri(),
	})
	started := e.Kind == event.ConsumerStarted
	if k := e.Consumer; started {
		n.command = "ConsumerInfo"
		options := fields{
			"selector":                   k.Selector,
			"subscriptionName":           k.Durable,
			"prefetchSize":               k.Prefetch,
			"maximumPendingMessageLimit": k.PendingLimit,
			"consumerPriority":           k.Priority,
			"exclusive":                  k.Exclusive,
			"noLocal":                    k.NoLocal,
			"isBrowser":                  k.Browser,
		}
		maps.DeleteFunc(options, func(_ string, v any) bool { return v == "" || v == 0 || v == false })
		maps.Copy(n.fields, options)
	}
	// ActiveMQ reports when a topic is created or deleted. This broker never creates or deletes topics, so it
	// approximates those events. It reports a topic as created when the topic gets its first subscriber, and as deleted
	// when the last subscriber leaves.
	first := started && e.Consumers == 1
	firstOrLast := first || e.Consumers == 0
	if e.Topic != "" && firstOrLast {
		return []notice{d.notice(started), n}
	}
	return []notice{n}
}

// destination is a queue, topic or topic filter as ActiveMQ would name it.
type destination struct {
	kind   string // "Queue" or "Topic"
	name   string // with dots between its levels
	target core.Target
}

// destinationOf returns the queue or topic that an event is about. If the event is about the internal queue of a topic
// subscription, it returns the subscribed topic.
//
// It returns false for other internal destinations and for temporary ones. Their names must stay secret, because any
// client that knows the name of a reply destination may send to it.
func destinationOf(client *core.Client, e *event.Event) (d destination, public bool) {
	if e.Queue != "" && !client.ReservedQueue(e.Queue) {
		return destination{"Queue", e.Queue, core.Target{Queue: e.Queue}}, true
	}
	d = destination{"Topic", string(match.AppendDotted(nil, e.Topic)), core.Target{Topic: e.Topic}}
	return d, e.Topic != "" && e.Topic[0] != '$'
}

func (d destination) uri() string { return strings.ToLower(d.kind) + "://" + d.name }

// topic returns the topic on which advisories of the given type are published for this destination. Its dotted
// name ends with the destination's name, which is where an ActiveMQ client subscribes.
func (d destination) topic(advisory string) string {
	levels := []string{TopicPrefix + advisory, d.kind}
	for level := range strings.SplitSeq(d.name, ".") {
		// The leading dot keeps a level that starts with $ from being read as the start of a name.
		if filter, wild, ok := match.ParseDotted("." + level); ok && !wild {
			level = filter[1:]
		}
		levels = append(levels, level)
	}
	return strings.Join(levels, "/")
}

// notice returns the advisory that reports the creation or deletion of this destination.
func (d destination) notice(added bool) notice {
	operation := 1
	if added {
		operation = 0
	}
	return notice{
		name: "destination", topic: TopicPrefix + d.kind, command: "DestinationInfo", about: d.target,
		fields: fields{"orignalDestination": d.uri(), "operationType": operation},
	}
}

// escape percent-encodes a name for use as one topic level. Otherwise a name that contains "/" could produce a topic
// that appears to be about another client or destination.
func escape(name string) string {
	var b []byte
	for _, r := range name {
		if printable.IsControl(r) || strings.ContainsRune("%/+#", r) {
			for _, c := range []byte(string(r)) {
				b = fmt.Appendf(b, "%%%02X", c)
			}
		} else {
			b = append(b, string(r)...)
		}
	}
	return string(b)
}

// encode converts the notice to a publish request. Advisories are non-persistent, as in ActiveMQ. Presence messages use
// QoS 1, so that they are queued for subscribers that are offline.
func (n *notice) encode() (p core.TopicPublish, err error) {
	p = core.TopicPublish{Topic: n.topic, SkipFull: true, Unreliable: n.name != "presence", About: n.about}
	m := core.Message{Origin: core.OriginPlugin, Internal: true, ContentType: "application/json"}
	body := n.fields
	headers := fields{"type": "Advisory", "originBrokerName": BrokerName}
	if n.command != "" {
		body = fields{n.command: n.fields}
		headers["command"] = n.command
	}
	if p.Unreliable {
		m.Attributes = []core.Attribute{{Kind: core.AttributeProperty, Name: "persistent", Value: []byte("false")}}
		maps.Copy(headers, n.fields)
		for _, name := range slices.Sorted(maps.Keys(headers)) {
			if value := fmt.Append(nil, headers[name]); len(value) > 0 {
				m.Attributes = append(m.Attributes, core.Attribute{
					Name:  name,
					Type:  attributeType(headers[name]),
					Value: value,
				})
			}
		}
	}
	if n.subject != nil {
		m.Attributes = append(m.Attributes, core.Attribute{
			Kind:  core.AttributeSystem,
			Name:  message.SubjectAttribute,
			Type:  "Binary",
			Value: n.subject,
		})
	}
	m.Body, err = json.Marshal(body)
	p.Messages = []core.Message{m}
	return p, err
}

// attributeType returns the type that gives JMS consumers a number or a boolean. It is empty for text.
func attributeType(value any) string {
	switch value.(type) {
	case int:
		return "Number.int"
	case bool:
		return message.TypeBoolean
	}
	return ""
}
