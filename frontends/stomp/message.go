package stomp

import (
	"encoding/base64"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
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

// appendMessage appends the MESSAGE frame for a delivery.
func (s *subscription) appendMessage(b []byte, d *core.Delivery, seq uint64) []byte {
	v := s.conn.version
	b = frame.AppendCommand(b, frame.Message)
	if s.id != "" {
		b = frame.AppendHeader(b, v, "subscription", s.id)
	}
	b = s.appendDestination(b, v, d)
	b = s.appendMessageID(b, d.ID, seq)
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
	return frame.AppendBody(b, d.Body)
}

// appendMessageID appends the message-id header.
//
// STOMP 1.0 and 1.1 clients identify a message in ACK by this header. For those versions, the value therefore ends with
// the delivery's [ackID]. This applies even in ack:auto mode, because some clients send ACK anyway.
func (s *subscription) appendMessageID(b []byte, id core.MessageID, seq uint64) []byte {
	b, _ = id.AppendText(append(b, "message-id:"...)) // never fails
	if s.conn.version < frame.V12 {
		b = s.appendAckID(append(b, '-'), seq)
	}
	return append(b, '\n')
}

// appendNumber appends a header whose value is a number.
func appendNumber(b []byte, name string, n int64) []byte {
	b = append(append(b, name...), ':')
	return append(strconv.AppendInt(b, n, 10), '\n')
}

// appendDestination appends the destination header of a MESSAGE.
//   - Normally, the value is what the sender wrote in SEND.
//   - For a dead-lettered message, the value is the dead-letter queue. Extra headers name the original queue.
func (s *subscription) appendDestination(b []byte, v frame.Version, d *core.Delivery) []byte {
	if s.destination != "" {
		return frame.AppendHeader(b, v, "destination", s.destination)
	}
	dead := d.DeadLetter.Reason != core.DeadLetterNone
	sent := []byte(nil)
	if !dead && d.Style() == message.StyleHeaders {
		d.Attributes(func(a core.Attribute) bool {
			if a.Kind == core.AttributeProperty && a.Name == destinationName {
				sent = a.Value
			}
			return false // stop after the first attribute, because a stored destination always comes first
		})
	}
	if sent != nil {
		return frame.AppendHeader(b, v, "destination", sent)
	}
	b = append(b, "destination:"...)
	if !dead && d.Topic != nil {
		b = append(b, topicPrefix...)
		b = append(frame.AppendValue(b, v, appendTopic(nil, string(d.Topic))), '\n')
		return b
	}
	b = appendQueue(b, v, s.queue)
	if dead {
		b = append(b, originalName+":"...)
		b = appendQueue(b, v, d.DeadLetter.Source)
		b = frame.AppendHeader(b, v, deathQueueName, d.DeadLetter.Source)
		b = frame.AppendHeader(b, v, deathReasonName, deathReason(d.DeadLetter.Reason))
	}
	return b
}

// appendQueue appends the STOMP destination for a queue name, such as "/queue/orders", followed by a newline.
func appendQueue(b []byte, v frame.Version, name string) []byte {
	if strings.HasPrefix(name, durablePrefix) {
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
		b = frame.AppendHeader(b, v, "content-type", m.ContentType)
	}
	if len(m.TraceParent) > 0 {
		b = frame.AppendHeader(b, v, "traceparent", m.TraceParent)
	}
	if m.Style() == message.StyleProperties {
		b = appendProperties(b, v, m)
	}
	stamped, grouped := false, len(m.Group) == 0
	m.Attributes(func(a core.Attribute) bool {
		if a.Kind == core.AttributeProperty && m.Style() == message.StyleProperties {
			return true // already written by appendProperties
		}
		switch a.Name {
		case "timestamp":
			stamped = true
		case groupName, "message_group":
			grouped = true
		case "content-type":
			if len(m.ContentType) > 0 {
				return true
			}
		case "destination", frame.ContentLength, "message-id", "ack", "subscription", "redelivered", deliveryCountName, jmsCountName, groupFirstName:
			return true // the broker sets this header, so skip an SQS or MQTT attribute of the same name
		case "":
			return true // other protocols allow an empty name, but STOMP does not
		}
		if strings.HasPrefix(a.Type, "Binary") { // headers are text, so encode a binary attribute as base64
			b = frame.AppendHeader(b, v, a.Name, base64.StdEncoding.EncodeToString(a.Value))
			return true
		}
		b = frame.AppendHeader(b, v, a.Name, a.Value)
		return true
	})
	if !grouped {
		b = frame.AppendHeader(b, v, groupName, m.Group)
	}
	if !stamped {
		b = appendNumber(b, "timestamp", m.EnqueuedAt)
	}
	return b
}
