package stomp

import (
	"bytes"
	"cmp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// MESSAGE headers that describe the delivery history.
const (
	deliveryCountName = "x-delivery-count" // number of earlier deliveries, as in RabbitMQ
	jmsCountName      = "JMSXDeliveryCount"
	originalName      = "original-destination"
	deathQueueName    = "x-first-death-queue"
	deathReasonName   = "x-first-death-reason"
	groupFirstName    = "JMSXGroupFirstForConsumer"
)

// Message group headers.
const (
	groupName    = "JMSXGroupID"
	groupSeqName = "JMSXGroupSeq"
)

// appendMessageLocked appends the MESSAGE frame for a delivery.
func (s *subscription) appendMessageLocked(b []byte, d *core.Delivery, seq uint64) []byte {
	v := s.conn.version
	b = frame.AppendCommand(b, frame.Message)
	if s.id != "" {
		b = frame.AppendHeader(b, v, "subscription", s.id)
	}
	b = s.appendDestination(b, v, d)
	b = appendMessageID(b, d.ID)
	if v == frame.V12 && s.mode != ackAuto {
		b = append(b, "ack:"...)
		b = s.appendAckID(b, seq)
		b = append(b, '\n')
	}
	b = append(b, "redelivered:"...)
	b = append(strconv.AppendBool(b, d.Redelivered), '\n')
	b = appendNumber(b, jmsCountName, int64(d.State.Receives))
	b = appendNumber(b, deliveryCountName, max(int64(d.State.Receives)-1, 0))
	if d.FirstOfGroup {
		b = append(b, groupFirstName+":true\n"...)
	}
	b = appendStored(b, v, &d.Stored)
	b = frame.AppendContentLength(b, len(d.Body))
	return append(s.conn.AppendBodyLocked(b, d.Body), frame.Terminator...)
}

// appendMessageID appends the message-id header.
func appendMessageID(b []byte, id core.MessageID) []byte {
	b, _ = id.AppendText(append(b, "message-id:"...)) // never fails
	return append(b, '\n')
}

// appendNumber appends a header whose value is a number.
func appendNumber(b []byte, name string, n int64) []byte {
	b = append(append(b, name...), ':')
	return append(strconv.AppendInt(b, n, 10), '\n')
}

// appendDestination appends the destination header of a MESSAGE.
//
// The header must name the queue or topic that the client subscribed to, because some clients use it to find the
// subscription. If the producer sent the message elsewhere, the producer's destination goes in the original-destination
// header.
func (s *subscription) appendDestination(b []byte, v frame.Version, d *core.Delivery) []byte {
	if s.destination != "" {
		return frame.AppendHeader(b, v, "destination", s.destination)
	}
	dead := d.DeadLetter.Reason != core.DeadLetterNone
	switch {
	case s.Type == dest.QueueSubscription && !strings.HasPrefix(s.Queue, dest.DurablePrefix):
		b = frame.AppendHeader(b, v, "destination", s.subscribed)
	case dead || d.Topic == nil:
		b = appendQueue(append(b, "destination:"...), v, s.Queue)
	case string(d.Topic) == s.Filter && !strings.HasPrefix(s.Filter, exchangeTopic):
		return frame.AppendHeader(b, v, "destination", s.subscribed)
	default:
		return appendSentTopic(b, v, "destination", d)
	}
	switch {
	case d.Topic != nil && (!dead || s.conn.Client.ReservedQueue(d.DeadLetter.Source)):
		b = appendSentTopic(b, v, originalName, d)
	case dead:
		b = appendQueue(append(b, originalName+":"...), v, d.DeadLetter.Source)
	}
	if dead {
		b = frame.AppendHeader(b, v, deathQueueName, d.DeadLetter.Source)
		b = frame.AppendHeader(b, v, deathReasonName, deathReason(d.DeadLetter.Reason))
	}
	return b
}

// appendSentTopic appends a header that names the message's topic. It uses the sender's destination header if that was
// stored with the message.
func appendSentTopic(b []byte, v frame.Version, name string, d *core.Delivery) []byte {
	sent := ""
	if d.Style() == message.StyleHeaders {
		d.Attributes(func(a core.Attribute) bool {
			if a.Kind == core.AttributeProperty && a.Name == destinationName {
				sent = messageDestination(string(a.Value))
			}
			return false // stop after the first attribute: a stored destination always comes first
		})
	}
	if sent != "" {
		return frame.AppendHeader(b, v, name, sent)
	}
	b = append(append(b, name...), ":"+topicPrefix...)
	return append(frame.AppendValue(b, v, match.AppendDotted(nil, string(d.Topic))), '\n')
}

// appendQueue appends the STOMP destination for a queue name, such as "/queue/orders", followed by a newline.
func appendQueue(b []byte, v frame.Version, name string) []byte {
	if strings.HasPrefix(name, dest.DurablePrefix) {
		b = append(b, '/')
	} else {
		b = append(b, queuePrefix...)
	}
	return append(frame.AppendValue(b, v, name), '\n')
}

// deathReason returns RabbitMQ's name for a dead-letter reason.
func deathReason(r core.DeadLetterReason) string {
	switch r {
	case core.DeadLetterExpired:
		return "expired"
	case core.DeadLetterRejected:
		return "rejected"
	}
	return "delivery_limit"
}

// appendStored appends the headers stored with a message.
func appendStored(b []byte, v frame.Version, m *core.Stored) []byte {
	if len(m.ContentType) > 0 {
		b = frame.AppendHeader(b, v, "content-type", validUTF8(m.ContentType))
	}

	// The broker adds these four headers at the end, unless the message has its own.
	hasTimestamp := false
	hasGroup := false
	hasPriority := false
	hasExpiry := false

	hasRetain := false // the sender's own header, such as retain:set, comes before the standard property
	m.Headers(core.OriginSTOMP, func(a core.Attribute) bool {
		repeatsRetain := hasRetain && a.Kind == core.AttributeProperty && a.Name == message.PropertyRetain
		if m.Internal(&a) || repeatsRetain || isInstruction(m, &a) {
			return true
		}
		if a.Kind == core.AttributeProperty && strings.HasPrefix(a.Name, "mqtt.") {
			b = appendStandardProperty(b, v, &a)
			return true
		}
		switch a.Name {
		case "retain", "ActiveMQ.Retain":
			hasRetain = true
		case "priority":
			hasPriority = true
		case "expires":
			if a.Kind == core.AttributeUser && m.ExpiresAt > 0 {
				return true // clients would take another protocol's property for the expiry time
			}
			hasExpiry = true
		case "expiration", "ttl":
			hasExpiry = hasExpiry || a.Kind == core.AttributeProperty
		case "timestamp":
			hasTimestamp = true
		case groupName, "message_group":
			hasGroup = true
		case "content-type":
			if len(m.ContentType) > 0 {
				return true
			}
		case "destination", frame.ContentLength, "message-id", "ack", "subscription", "redelivered",
			deliveryCountName, jmsCountName, groupFirstName:
			// The broker sets these headers itself. Skip any attribute of the same name that an SQS or MQTT producer
			// has sent.
			return true
		case "":
			return true // other protocols allow an empty name, but STOMP does not
		}
		b = appendAttribute(b, v, &a)
		return true
	})

	if !hasGroup && len(m.Group) > 0 {
		b = frame.AppendHeader(b, v, groupName, validUTF8(m.Group))
	}
	if !hasTimestamp {
		e, _ := m.Envelope()
		b = appendNumber(b, "timestamp", cmp.Or(e.Timestamp, m.EnqueuedAt))
	}
	if !hasExpiry {
		b = appendNumber(b, "expires", m.ExpiresAt)
	}
	if !hasPriority {
		b = appendNumber(b, "priority", int64(m.Priority))
	}
	return b
}

// isInstruction reports whether a stored attribute would instruct the broker if a consumer forwarded it as a header.
// Such attributes have three sources: a SEND stores the scheduler's delay headers, version 0.2.0 stored every instruction,
// and other protocols treat x-delay as an ordinary property.
func isInstruction(m *core.Stored, a *core.Attribute) bool {
	switch {
	case a.Name == "x-delay":
		return true
	case a.Kind == core.AttributeProperty:
		return message.IsSchedulerHeader(a.Name)
	case m.Origin == core.OriginSTOMP:
		return isArgument(a.Name) || a.Name == routingTypeName
	}
	return false
}

// appendStandardProperty appends the headers for a standard property, and nothing for a property that only MQTT has.
func appendStandardProperty(b []byte, v frame.Version, a *core.Attribute) []byte {
	switch a.Name {
	case message.PropertyQoS:
		b = frame.AppendHeader(b, v, message.HeaderPersistent, strconv.FormatBool(string(a.Value) != "0"))
		return frame.AppendHeader(b, v, a.Name, a.Value)
	case message.PropertyRetain:
		return frame.AppendHeader(b, v, "retain", a.Value)
	case message.PropertyClientID:
		return frame.AppendHeader(b, v, a.Name, a.Value)
	}
	return b
}

// appendAttribute appends the header for an attribute, in base64 if the version cannot hold its value.
func appendAttribute(b []byte, v frame.Version, a *core.Attribute) []byte {
	if v != frame.V10 || a.Type != "" {
		a.Name = strings.ToValidUTF8(a.Name, "\uFFFD")
	}
	if fitsHeader(v, a) {
		return frame.AppendHeader(b, v, a.Name, a.Value)
	}
	encoded, marker := a.AsBase64()
	b = frame.AppendHeader(b, v, encoded.Name, encoded.Value)
	return frame.AppendHeader(b, v, marker.Name, marker.Value)
}

// fitsHeader reports whether an attribute's value can be sent as text. An attribute without a type was sent as a header.
func fitsHeader(v frame.Version, a *core.Attribute) bool {
	if a.Type == "" {
		return v == frame.V10 || utf8.Valid(a.Value) // STOMP 1.0 has no character set
	}
	unescapable := "\x00"
	switch v {
	case frame.V10:
		unescapable = "\x00\r\n"
	case frame.V11:
		unescapable = "\x00\r"
	}
	return !a.IsBinary() && utf8.Valid(a.Value) && !bytes.ContainsAny(a.Value, unescapable)
}

// validUTF8 replaces invalid bytes with U+FFFD. It returns b itself if there are none.
func validUTF8(b []byte) []byte {
	if utf8.Valid(b) {
		return b
	}
	return bytes.ToValidUTF8(b, []byte("\uFFFD"))
}
