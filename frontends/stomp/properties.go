package stomp

import (
	"encoding/base64"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// appendProperties appends a header for each standard message property. Call it before appending the user attributes,
// so that an attribute cannot override a property: STOMP clients use the first of two headers with the same name.
func appendProperties(b []byte, v frame.Version, m *core.Stored) []byte {
	m.Attributes(func(a core.Attribute) bool {
		if a.Kind != core.AttributeProperty {
			return true
		}
		switch a.Name {
		case message.PropertyQoS:
			if string(a.Value) == "0" {
				b = append(b, "persistent:false\n"...)
			} else {
				b = append(b, "persistent:true\n"...)
			}
			b = frame.AppendHeader(b, v, a.Name, a.Value)
		case message.PropertyRetain:
			b = frame.AppendHeader(b, v, "retain", a.Value)
		case message.PropertyReplyTo:
			b = frame.AppendHeader(b, v, "reply-to", topicPrefix+string(match.AppendDotted(nil, string(a.Value))))
		case message.PropertyCorrelationID:
			b = frame.AppendHeader(b, v, "correlation-id", correlationID(a.Value))
		case message.PropertyClientID, message.PropertyOriginalExpiration:
			b = frame.AppendHeader(b, v, a.Name, a.Value)
		}
		return true
	})
	if m.ExpiresAt > 0 {
		b = appendNumber(b, "expires", m.ExpiresAt)
	}
	return b
}

// correlationID returns correlation data unchanged if it is valid header text, and in base64 otherwise.
func correlationID(data []byte) string {
	text := string(data)
	if utf8.ValidString(text) && strings.IndexByte(text, 0) < 0 {
		return text
	}
	return base64.StdEncoding.EncodeToString(data)
}
