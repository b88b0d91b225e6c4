package message

import (
	"bytes"
	"strconv"
	"strings"
	"unsafe"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
)

// extension looks up one of the headers that only ActiveMQ allows in selectors. It returns false for any other name.
func (x *SelectorEnv) extension(name string) (selector.Value, bool) {
	switch name {
	case "JMSReplyTo":
		return x.replyTo(), true
	case "JMSExpiration":
		if x.s.Immediate() {
			return selector.Int(0), true
		}
		return selector.Int(x.s.ExpiresAt), true
	case "JMSRedelivered":
		return selector.Bool(x.receives > 0), true
	case "JMSXDeliveryCount":
		return selector.Int(int64(x.receives) + 1), true
	case "JMSXProducerTXID":
		return x.transactionID(), true
	case "JMSActiveMQBrokerInTime":
		return selector.Int(x.s.EnqueuedAt), true
	// ActiveMQ evaluates a selector before it sets the following headers.
	case "JMSActiveMQBrokerOutTime":
		return selector.Int(0), true
	case "JMSActiveMQBrokerPath":
		return selector.String("null"), true
	case "JMSXGroupFirstForConsumer":
		return selector.Bool(false), true
	}
	return selector.Value{}, false
}

// destination returns the URI of the destination to which the message was first sent. The argument is the URI of the
// destination that the selector belongs to, or "".
func (x *SelectorEnv) destination(current string) (selector.Value, bool) {
	switch topic := x.s.Topic; {
	case len(topic) > 0 && (topic[0] != '$' || current == ""): // a temporary topic's internal name starts with $
		x.uris[0] = x.appendTopic(x.uris[0][:0], topic)
	case x.s.DeadLetter.Reason != DeadLetterNone:
		x.uris[0] = append(append(x.uris[0][:0], "queue://"...), x.s.DeadLetter.Source...)
	default:
		return selector.String(current), current != ""
	}
	return selector.Bytes(x.uris[0]), true
}

func (x *SelectorEnv) appendTopic(b, topic []byte) []byte {
	x.Steps -= len(topic) / 4
	return match.AppendDotted(append(b, "topic://"...), unsafe.String(unsafe.SliceData(topic), len(topic)))
}

// maxReplyToBytes bounds the buffer for JMSReplyTo. A selector sees no value if the header is longer.
const maxReplyToBytes = 1 << 10

// replyTo returns the URI of the message's reply destination, such as "queue://replies".
func (x *SelectorEnv) replyTo() selector.Value {
	for a := range x.s.AttributeViews {
		if x.jmsRole(&a) != JMSReplyTo || len(a.Value) > maxReplyToBytes {
			continue
		}
		x.Steps -= len(a.Value) / 4
		scheme := "queue://"
		name := unsafe.String(unsafe.SliceData(a.Value), len(a.Value))
		for _, form := range [...][2]string{
			{"/queue/", "queue://"},
			{"/topic/", "topic://"},
			{"/remote-temp-queue/", "temp-queue://"},
			{"/remote-temp-topic/", "temp-topic://"},
			{"/reply-queue/", "queue://temp/"},
		} {
			if rest, ok := strings.CutPrefix(name, form[0]); ok {
				scheme = form[1]
				name = rest
				break
			}
		}
		if scheme == "queue://" {
			name = match.Unescape(name)
		}
		x.uris[1] = append(append(x.uris[1][:0], scheme...), name...)
		return selector.Bytes(x.uris[1])
	}
	return selector.Value{}
}

// transactionID returns the ID of the JMS transaction in which the message was sent, as TX:CONNECTION:NUMBER.
func (x *SelectorEnv) transactionID() selector.Value {
	e, _ := x.s.Envelope()
	if e.Transaction == 0 || e.MessageID == nil {
		return selector.Value{}
	}
	connection := e.MessageID
	for range 3 { // the session, producer and sequence number
		connection = connection[:max(bytes.LastIndexByte(connection, ':'), 0)]
	}
	x.Steps -= len(connection) / 64
	x.id = strconv.AppendInt(append(append(append(x.id[:0], "TX:"...), connection...), ':'), e.Transaction, 10)
	return selector.Bytes(x.id)
}
