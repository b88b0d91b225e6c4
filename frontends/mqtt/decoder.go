package mqtt

import (
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// Limits on the memory that a publishDecoder keeps between packets.
const (
	maxCachedTopics     = 64
	maxCachedTopicBytes = 256
	cachedTopicOverhead = 64
	maxIdleAttributes   = 16
)

// publishDecoder converts a client's PUBLISH packets to core messages, reusing its buffers. Only the
// connection's reader uses it.
type publishDecoder struct {
	clientID   string
	idType     string // see clientIDType
	from       string // the client's name as a publisher; see publisherName
	version    wire.Version
	attrs      []core.Attribute
	msgs       *[1]core.Message        // nil until the client publishes
	topics     map[string]string       // cache of topic names, which avoids allocating a string for each PUBLISH
	aliases    *[maxAliases + 1]string // topic names, indexed by the aliases that the client has defined
	cacheBytes int                     // estimated memory of topics
	memory     int                     // estimated memory of topics and aliases
}

func newPublishDecoder(user, clientID string, v wire.Version) publishDecoder {
	return publishDecoder{
		clientID: clientID,
		idType:   clientIDType(user),
		from:     publisherName(state.SessionKey(user, clientID)),
		version:  v,
	}
}

// publisherName returns the name that identifies a client as a publisher. The core uses it for No Local subscriptions,
// which must not receive the client's own messages.
func publisherName(sessionKey string) string { return "mqtt:" + sessionKey }

// topic returns the topic name of a PUBLISH.
//   - If the packet has only a topic alias, the name is looked up.
//   - If it has both a name and an alias, the alias is remembered for later packets.
func (d *publishDecoder) topic(p *wire.Publish) (string, error) {
	if p.Alias > maxAliases {
		return "", wire.Errorf(packets.ErrTopicAliasInvalid, "topic alias %d exceeds the maximum of %d",
			p.Alias, maxAliases)
	}
	if p.Alias > 0 && d.aliases == nil {
		d.aliases = new([maxAliases + 1]string)
	}
	if len(p.Topic) == 0 { // ParsePublish accepts an empty topic only together with an alias
		if d.aliases[p.Alias] == "" {
			return "", wire.Errorf(packets.ErrProtocolViolation, "unknown topic alias %d", p.Alias)
		}
		return d.aliases[p.Alias], nil
	}
	topic, ok := d.topics[string(p.Topic)]
	if !ok {
		if d.topics == nil {
			d.topics = make(map[string]string)
		} else if len(d.topics) >= maxCachedTopics {
			clear(d.topics)
			d.memory = d.memory - d.cacheBytes
			d.cacheBytes = 0
		}
		if topic = string(p.Topic); len(topic) <= maxCachedTopicBytes {
			size := cachedTopicOverhead + len(topic)
			d.topics[topic] = topic
			d.memory = d.memory + size
			d.cacheBytes = d.cacheBytes + size
		}
	}
	if p.Alias > 0 {
		d.memory += len(topic) - len(d.aliases[p.Alias])
		d.aliases[p.Alias] = topic
	}
	return topic, nil
}

// message converts a PUBLISH to a publish request for the core. The request points into the packet and the decoder's
// buffers, so it is valid only until the next call.
func (d *publishDecoder) message(topic string, p *wire.Publish) core.TopicPublish {
	a := append(d.attrs[:0], property(propQoS, []byte{'0' + p.QoS}))
	if p.Retain {
		a = append(a, property(propRetain, []byte("true")))
	}
	a = append(a,
		core.Attribute{Kind: core.AttributeProperty, Name: propClientID, Type: d.idType, Value: []byte(d.clientID)})
	if len(p.ResponseTopic) > 0 {
		a = append(a, property(propResponseTopic, p.ResponseTopic))
	}
	if p.Correlation != nil {
		a = append(a, property(propCorrelation, p.Correlation))
	}
	if p.Format {
		a = append(a, property(propFormat, []byte("1")))
	}
	if p.Zeros != 0 {
		a = append(a, property(propZeros, []byte{'0' + p.Zeros}))
	}
	if p.Users > 0 {
		p.EachUser(func(name, value []byte) {
			if len(a) <= message.MaxStoredAttributes { // one too many is enough for the core to refuse the message
				a = append(a, userProperty(string(name), value))
			}
		})
		if len(a) <= message.MaxStoredAttributes {
			a = message.RestoreBase64(a)
		}
	}
	d.attrs = a
	if d.msgs == nil {
		d.msgs = new([1]core.Message)
	}
	d.msgs[0] = core.Message{
		Body:        p.Payload,
		Attributes:  a,
		ContentType: string(p.ContentType),
		Origin:      core.OriginMQTT,
	}
	if p.HasExpiry {
		d.msgs[0].TTL = max(time.Duration(p.Expiry)*time.Second, core.TTLImmediate)
	}
	return core.TopicPublish{
		Topic: topic, Messages: d.msgs[:], Retain: p.Retain, From: d.from, Unreliable: p.QoS == 0,
		SkipFull: p.QoS == 0,
	}
}

// release drops the references to the last packet, so that its read buffer can be garbage collected.
func (d *publishDecoder) release() {
	if d.msgs != nil {
		d.msgs[0] = core.Message{}
	}
	if cap(d.attrs) > maxIdleAttributes {
		d.attrs = nil
	}
	clear(d.attrs[:cap(d.attrs)])
}

// willPublish converts a session's will to a core publish request, as if an MQTT 5 client had published it.
func willPublish(rec *state.Session) core.TopicPublish {
	w := rec.Will
	d := newPublishDecoder(rec.Principal, rec.ClientID, wire.V5)
	p := d.message(w.Topic, &wire.Publish{
		Payload: w.Payload, QoS: w.QoS, Retain: w.Retain, Format: w.Format, Zeros: w.Zeros,
		HasExpiry: w.Expiry > 0 || w.Zeros&wire.ZeroExpiry != 0, Expiry: w.Expiry,
		ContentType: []byte(w.ContentType), ResponseTopic: []byte(w.ResponseTopic), Correlation: w.Correlation,
	})
	for _, u := range w.Users {
		p.Messages[0].Attributes = append(p.Messages[0].Attributes, userProperty(u[0], []byte(u[1])))
	}
	p.Messages[0].Attributes = message.RestoreBase64(p.Messages[0].Attributes)
	return p
}
