package convert

import (
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// BridgeCapability is the capability that a bridge desires when it opens a connection. The loss of such a connection says
// nothing about its messages, so the broker counts no failed deliveries. It also lets a message use up credit until its
// deletion is durable, so that a crash of the broker repeats at most one window.
const BridgeCapability = "leasemq:bridge"

// annotationKey is the delivery annotation that holds Hop.Key.
const annotationKey = "x-opt-leasemq-key"

// OrderedCapability is the capability that a bridge desires when it attaches a link to send to a queue. If the broker offers
// it, no message overtakes one that may be sent again: after a refusal that is not [Permanent], it refuses all later
// messages of the link.
const OrderedCapability = "leasemq:ordered"

// Permanent reports whether the condition of a rejection blames the message itself, so that repeating it would not help.
func Permanent(condition string) bool {
	switch condition {
	case wire.MessageSizeExceeded, wire.DecodeError, wire.InvalidField, wire.NotAllowed, wire.NotImplemented:
		return true
	}
	return false
}

// Hop describes what changes when a message is forwarded to another broker.
type Hop struct {
	Topic string // if set, replaces the field "to"
	// Key, if set, lets a FIFO queue of another LeaseMQ broker recognize a repeated message. Other queues ignore it.
	Key string
	// Path, if set, is the message's label for another LeaseMQ broker; see [message.PathLabel].
	Path string
	// DuplicateID, if set, becomes the application property _AMQ_DUPL_ID, unless the message has that property.
	DuplicateID string
	Peer        Peer // the broker that gets the message
}

// Forward is like Append, but encodes the message as a producer would send it: without a delivery count, a schedule or a
// user-id. It fails if the peer would not get the whole body and every property.
func (e *Encoder) Forward(b []byte, d *core.Delivery, now int64, hop *Hop) ([]byte, error) {
	b, _, err := e.append(b, &core.Delivery{Stored: d.Stored}, now, hop)
	return b, err
}

func (e *Encoder) describeHop(hop *Hop) {
	if hop.Topic != "" {
		e.setTopic(hop.Topic)
	}
}

// addDuplicateID adds Hop.DuplicateID after the message's own properties. The Hop may be nil.
func (e *Encoder) addDuplicateID(hop *Hop) {
	if hop != nil && hop.DuplicateID != "" && e.addName("_AMQ_DUPL_ID") {
		e.application = appendText(e.application, hop.DuplicateID)
	}
}

func (h *Hop) appendKey(b []byte) []byte {
	return appendDeliveryAnnotations(b, h.Key, message.PathLabel(h.Path))
}

// replaces reports whether the sender's message annotation must be left out. The Hop may be nil.
func (h *Hop) replaces(annotation string) bool {
	if h == nil {
		return false
	}
	switch annotation {
	case "x-cc": // RabbitMQ would also route the message to these queues or topics
		return h.Peer == RabbitMQ
	case "x-opt-routing-type": // Artemis would choose between the address's queue and its topic
		return h.Peer == Artemis
	}
	return false
}

// Key returns the Hop.Key of a forwarded message. It is empty for any other message.
func (s *Sections) Key() []byte { return s.deliveryAnnotations.Lookup(annotationKey).Content() }

// RemoveUserID removes the field "user-id", if the caller cannot verify it.
func (s *Sections) RemoveUserID() {
	if !s.fields[fieldUserID].IsNull() {
		s.setField(fieldUserID, nil)
	}
}
