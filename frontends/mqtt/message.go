package mqtt

import (
	"crypto/sha256"
	"encoding/base64"
	"slices"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/mqtt/convert"
	"github.com/leasemq/broker/internal/bulk"
)

// Names of the message properties that carry MQTT metadata.
const (
	propQoS           = message.PropertyQoS
	propRetain        = message.PropertyRetain
	propClientID      = message.PropertyClientID
	propResponseTopic = message.PropertyReplyTo
	propCorrelation   = message.PropertyCorrelationID
	propFormat        = convert.PropertyFormat
	// propZeros records which MQTT properties the publisher sent with a zero value instead of omitting them. Its value
	// is the bit set wire.Publish.Zeros, written as a single digit.
	propZeros = "mqtt.zeroProperties"
	// propRetained marks a retained message that was queued for a new subscription. Its value is that subscription's
	// topic filter.
	propRetained = message.PropertyRetainedFor
	// propShared marks a message that was moved from a $share group's queue to a session's queue. Its value is the
	// topic filter of the shared subscription.
	propShared = message.PropertySharedFor
)

func property(name string, value []byte) core.Attribute {
	return core.Attribute{Kind: core.AttributeProperty, Name: name, Value: value}
}

// clientIDType returns the type of the property propClientID for one user's messages. It tells the user's client IDs
// apart from those of other users, without adding the user's name to every message.
func clientIDType(user string) string {
	if user == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(user))
	return "." + base64.RawURLEncoding.EncodeToString(sum[:6])
}

func userProperty(name string, value []byte) core.Attribute {
	return core.Attribute{Kind: core.AttributeUser, Name: name, Type: "String", Value: value}
}

// findProperty returns the value of a property, or nil.
func findProperty(m *core.Stored, name string) (value []byte) {
	m.AttributeViews(func(a core.Attribute) bool {
		if a.Kind == core.AttributeProperty && a.Name == name {
			value = a.Value
		}
		return value == nil
	})
	return value
}

// copyMessage returns a deep copy of m, with optional extra attributes, for publishing to a session's queue.
func copyMessage(m *core.Stored, topic string, extra ...core.Attribute) core.Message {
	out := core.Message{
		ID:          m.ID,
		Body:        bulk.Clone(m.Body),
		Topic:       topic,
		Priority:    message.PriorityOf(m.Priority),
		Origin:      m.Origin,
		Internal:    true,
		ContentType: string(m.ContentType),
		ExpiresAt:   m.ExpiresAt,
	}
	if m.Immediate() {
		out.ExpiresAt = 0
		out.TTL = core.TTLImmediate
	}
	m.Attributes(func(a core.Attribute) bool {
		a.Value = slices.Clone(a.Value)
		out.Attributes = append(out.Attributes, a)
		return true
	})
	out.Attributes = append(out.Attributes, extra...)
	return out
}
