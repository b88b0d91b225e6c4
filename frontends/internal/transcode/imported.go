package transcode

import (
	"bytes"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
)

// IsObject reports whether a JMS consumer might deserialize the body of a message whose envelope no frontend has written.
func IsObject(s *message.Stored) bool {
	e, _ := s.Envelope()
	body, typed := Describe(s, &e)
	if typed && body.Kind == Object {
		return true
	}
	// An AMQP consumer gets the content type from the envelope, which need not agree with the message's.
	return s.Origin == core.OriginAMQP && bytes.Contains(e.Private, []byte(ObjectContentType))
}

// EncodesSender reports whether the parts that the OpenWire and AMQP frontends deliver as they are stored might name a sender.
func EncodesSender(s *message.Stored) bool {
	for a := range s.AttributeViews {
		encoded := a.Kind == core.AttributeSystem && (a.Type == TypeOpenWireProperty || a.Type == TypeAMQPProperty)
		if encoded && bytes.Contains(a.Value, []byte(message.HeaderJMSUserID)) {
			return true
		}
	}
	if s.Origin != core.OriginAMQP {
		return false
	}
	e, _ := s.Envelope()
	r := change.Reader{Rest: e.Private}
	r.Take(2) // the form and the priority
	r.Bytes() // the annotations
	properties, _, _ := amqp.Cut(r.Bytes())
	fields := properties.Elements(amqp.CodeList)
	fields.Next() // the message ID
	user := fields.Next()
	content, isBytes := user.Bytes()
	wrongType := !isBytes && !user.IsNull()
	return len(content) > 0 || wrongType
}
