package jms

import (
	"hash/crc32"
	"math"
	"slices"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
)

// maxForeignBytes is the longest message ID that is taken from another protocol. Encoding can triple
// the length of a string, and OpenWire cannot send one that is longer than wire.MaxStringBytes.
const maxForeignBytes = wire.MaxStringBytes / 3

// FromCore fills m with a delivery. It keeps m.Destination and m.MessageID.BrokerSequenceID, which the caller sets, and
// overwrites every other field. The result may point into d. The added properties replace those of the same names.
func FromCore(d *core.Delivery, m *wire.Message, added ...wire.Property) {
	e, enveloped := d.Envelope()
	native := enveloped && d.Origin == core.OriginOpenWire
	shownID := ""
	var p private
	if native {
		p, native = decodePrivate(e.Private)
	} else if len(e.MessageID) <= maxForeignBytes {
		// Clients would take IDs that are not in ActiveMQ's form for duplicates, so only the application sees this one.
		shownID = string(e.MessageID)
	}
	if e.MessageID == nil || !native {
		e.MessageID = d.ID.AppendJMS(nil)
		e.Transaction = 0
	}
	id := parseMessageID(string(e.MessageID))
	id.BrokerSequenceID = m.MessageID.BrokerSequenceID
	id.TextView = shownID

	*m = wire.Message{
		Kind:                  p.kind,
		Destination:           m.Destination,
		MessageID:             id,
		ProducerID:            id.ProducerID,
		ReplyTo:               p.replyTo,
		Timestamp:             e.Timestamp,
		Expiration:            destination.Expiration(d, p.expiration),
		BrokerInTime:          d.EnqueuedAt,
		Persistent:            d.QoS() > 0,
		Priority:              int8(d.Priority),
		GroupID:               string(d.Group),
		GroupFirstForConsumer: d.FirstOfGroup,
		RedeliveryCounter:     int32(min(d.State.Redeliveries(), math.MaxInt32)),
	}
	if e.Transaction != 0 { // clients derive JMSXProducerTXID from it
		m.TransactionID = wire.TransactionID{ConnectionID: id.ProducerID.ConnectionID, Value: e.Transaction}
	}
	dead := d.DeadLetter.Reason != core.DeadLetterNone
	if dead {
		distinguishCopy(d, &m.MessageID)
	}
	if d.Redelivered {
		m.RedeliveryCounter = max(m.RedeliveryCounter, 1) // clients derive JMSRedelivered from the counter
	}
	switch {
	case len(d.Topic) > 0 && (dead || m.Destination.Kind == wire.Queue):
		if topic := topicDestination(string(d.Topic)); wire.Fits(topic.Name) {
			m.OriginalDestination = topic
		}
	case dead:
		m.OriginalDestination = wire.Destination{Kind: wire.Queue, Name: d.DeadLetter.Source}
	}

	if !native {
		m.Kind = wire.TypeBytesMessage
		if d.IsText() {
			m.Kind = wire.TypeTextMessage
		}
	}
	translated := !native && translateBody(d, &e, m)
	if !translated {
		setContent(m, d.Body, p.nullBody)
	}

	setAttributes(d, m, native, added)
	if isAdvisory(d) {
		setAdvisory(d, m)
	}
}

// setContent sets the content of m to a body that needs no translation. If null is set, an empty body has no content.
func setContent(m *wire.Message, body []byte, null bool) {
	if null && len(body) == 0 {
		return
	}
	switch {
	case m.Kind == wire.TypeTextMessage && len(body) >= push.LargeBody && !wire.NeedsConversion(body):
		m.Content = body // so that the message's subscribers can share it
		m.BareText = true
	case m.Kind == wire.TypeTextMessage:
		m.Content = wire.AppendText(make([]byte, 0, lengthBytes+len(body)), body)
	case len(body) == 0:
		m.Content = []byte{}
	default:
		m.Content = body
	}
}

// translateBody sets the type and the content of an AMQP message that is neither plain text nor plain bytes, and reports
// whether it did. A map or stream that holds a value without a JMS type stays bytes.
func translateBody(d *core.Delivery, e *message.Envelope, m *wire.Message) bool {
	body, typed := transcode.Describe(&d.Stored, e)
	switch {
	case !typed:
		return false
	case body.Null:
	case body.Kind == transcode.Object:
		m.Content = d.Body
	default:
		content, err := transcode.OpenWireBody(d.Body)
		if err != nil {
			return false
		}
		m.Content = content
	}
	m.Kind = body.Kind.OpenWire()
	return true
}

// distinguishCopy gives a dead letter its own producer ID, which is the same in every delivery.
//
// One dead-letter queue can hold several copies of a message, for example one from each subscription of a topic. A
// failover client rejects a message whose producer ID and sequence number it has already seen. The text view is not part
// of that check, so it keeps the original JMSMessageID for the application.
func distinguishCopy(d *core.Delivery, id *wire.MessageID) {
	if original := id.String(); len(original) <= maxForeignBytes {
		id.TextView = original
	}
	id.ProducerSequenceID = 1
	id.ProducerID = wire.ProducerID{
		ConnectionID: wire.ConnectionID("ID:" + d.ID.String()),
		SessionID:    int64(crc32.ChecksumIEEE([]byte(d.DeadLetter.Source))),
		Value:        int64(d.Seq),
	}
}

// setAttributes sets the properties of m, and the headers that are stored as attributes. The native argument says
// whether the message was sent over OpenWire. The message's own properties follow the given ones.
func setAttributes(d *core.Delivery, m *wire.Message, native bool, properties wire.Map) {
	add := func(name string, value any) { // the first value of a name wins, as in selectors
		if !slices.ContainsFunc(properties, func(p wire.Property) bool { return p.Name == name }) {
			properties = append(properties, wire.Property{Name: name, Value: value})
		}
	}
	// The content type of an opaque body only names its encoding.
	if len(d.ContentType) > 0 && opaqueContentType(m.Kind) == "" {
		add(message.HeaderContentType, string(d.ContentType))
	}

	d.Headers(core.OriginOpenWire, func(a core.Attribute) bool {
		switch role := d.JMSRole(&a); {
		case native && a.Kind == core.AttributeSystem && a.Type == transcode.TypeOpenWireProperty:
			decoded, err := wire.DecodeMap(a.Value) // the property is stored as a map with one entry
			if err == nil && len(decoded) == 1 && !d.UnverifiedIdentity(decoded[0].Name) {
				add(decoded[0].Name, decoded[0].Value)
			}
		case d.Origin == core.OriginAMQP && a.Kind == core.AttributeSystem && a.Type == transcode.TypeAMQPProperty:
			p, err := transcode.OpenWireProperty(a.Value)
			if err == nil && p.Name != "" && !d.UnverifiedIdentity(p.Name) {
				add(p.Name, p.Value)
			}
		case role == message.JMSProperty && a.Name == destination.JobDestinationProperty && m.JMSType == "Advisory":
			m.OriginalDestination = parseReplyTo(string(a.Value)) // a reply to BROWSE, whose type comes first
			add(a.Name, string(a.Value))
		case role == message.JMSProperty:
			if wire.Fits(a.Name) {
				add(a.Name, destination.PropertyValue(&a))
			}
		case role != message.JMSHidden && (native || wire.Fits(string(a.Value))):
			setHeader(m, role, &a)
		}
		return true
	})
	if len(properties) > 0 {
		m.Properties, _ = wire.AppendMap(nil, properties) // the names and types are valid
	}
}

// setHeader sets the header that an attribute holds, unless the header is already set.
func setHeader(m *wire.Message, role message.JMSRole, a *core.Attribute) {
	switch {
	case role == message.JMSCorrelationID && m.CorrelationID == "":
		m.CorrelationID = string(a.Value)
	case role == message.JMSReplyTo && m.ReplyTo.IsZero():
		m.ReplyTo = parseReplyTo(string(a.Value))
	case role == message.JMSType && m.JMSType == "":
		m.JMSType = string(a.Value)
	case role == message.JMSUserID:
		m.UserID = string(a.Value)
	case role == message.JMSGroupSeq:
		n, _ := strconv.ParseInt(string(a.Value), 10, 32) // 0 if invalid, and clamped if out of range
		m.GroupSequence = int32(n)
	}
}
