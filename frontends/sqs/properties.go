package sqs

import (
	"bytes"
	"encoding/base64"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// propertyPrefix is the name prefix of the SQS attributes that carry MQTT metadata, such as "mqtt.topic".
//
// An MQTT user property normally becomes an SQS attribute of the same name. This does not happen if the property's name
// starts with the reserved prefix. Such a property appears only in the list in the "mqtt.userProperties" attribute.
const propertyPrefix = "mqtt."

// Names of the SQS attributes that carry the metadata of an MQTT message.
// In this file, any message with the style [message.StyleProperties] counts as an MQTT message.
const (
	propertyTopic       = "mqtt.topic"
	propertyContentType = "mqtt.contentType"
	propertyEncoding    = "mqtt.encoding"       // "base64" if the body is encoded
	propertyUserList    = "mqtt.userProperties" // all user properties, in order: [{"name":"n","value":"v"}]
)

// encodeBody returns the body to send to an SQS client, and whether that body is base64-encoded. It uses base64 in
// three cases:
//   - The body is not valid SQS text.
//   - The message came from MQTT, and the sqs.mqtt_payload setting is "base64".
//   - The message came from MQTT, and its body is empty. Consumers can then tell an empty body from a missing one.
func (s *server) encodeBody(d *core.Delivery) (body []byte, encoded bool) {
	propertyStyle := d.Style() == message.StyleProperties
	if validText(d.Body) && !(propertyStyle && (s.config.MQTTPayload == "base64" || len(d.Body) == 0)) {
		return d.Body, false
	}
	return base64.StdEncoding.AppendEncode(nil, d.Body), true
}

// loadProperties converts the metadata of an MQTT message to SQS attributes. It appends
// them to req.attributes in this order:
//  1. Standard metadata, such as the topic and QoS.
//  2. One attribute that lists all MQTT user properties as JSON.
//  3. The trace context, even if the message then has more attributes than SQS allows.
//  4. The other user properties as separate attributes, until the SQS limit of ten attributes is reached.
func (req *request) loadProperties(d *core.Delivery, encoded bool) {
	remaining := maxMessageAttributes
	add := func(name, kind string, value []byte) {
		if len(value) > 0 {
			req.attributes = append(req.attributes, core.Attribute{Name: name, Type: kind, Value: value})
			remaining--
		}
	}
	add(propertyTopic, "", d.Topic)
	add(propertyContentType, "", d.ContentType)
	var all []byte
	d.Attributes(func(a core.Attribute) bool {
		switch {
		case a.Kind == core.AttributeSystem:
			req.attributes = append(req.attributes, a)
		case a.Kind == core.AttributeUser:
			all = appendUserProperty(all, &a)
		case a.Name == message.PropertyQoS:
			add(a.Name, "Number", a.Value)
		case a.Name == message.PropertyCorrelationID:
			add(a.Name, "Binary", a.Value)
		case a.Name == message.PropertyRetain || a.Name == message.PropertyClientID || a.Name == message.PropertyReplyTo:
			add(a.Name, "", a.Value)
		}
		return true
	})
	if encoded {
		add(propertyEncoding, "String", []byte("base64"))
	}
	if all == nil {
		return
	}
	add(propertyUserList, "String", append(all, ']'))
	parent, state := d.TraceContext()
	for _, a := range [...]core.Attribute{{Name: message.AttributeTraceParent, Value: parent}, {Name: message.AttributeTraceState, Value: state}} {
		if validText(a.Value) {
			add(a.Name, "String", a.Value)
		}
	}
	d.Attributes(func(a core.Attribute) bool {
		if remaining > 0 && a.Kind == core.AttributeUser && req.canAddAttribute(&a) {
			add(a.Name, "String", a.Value)
		}
		return remaining > 0
	})
}

// canAddAttribute reports whether an MQTT user property can become a separate SQS attribute. Its name and value must be
// valid in SQS, and its name must be neither reserved nor already in use.
func (req *request) canAddAttribute(a *core.Attribute) bool {
	return !strings.HasPrefix(a.Name, propertyPrefix) && checkAttributeName(bytesOf(a.Name)) == nil && validText(a.Value) &&
		!slices.ContainsFunc(req.attributes, func(o core.Attribute) bool { return o.Kind == core.AttributeUser && o.Name == a.Name })
}

// appendUserProperty appends a user property to the JSON array in b. The caller adds the closing bracket.
func appendUserProperty(b []byte, a *core.Attribute) []byte {
	if b == nil {
		b = append(b, '[')
	} else {
		b = append(b, ',')
	}
	b = append(b, `{"name":`...)
	b = appendQuotedText(b, bytesOf(a.Name))
	b = append(b, `,"value":`...)
	b = appendQuotedText(b, a.Value)
	return append(b, '}')
}

// appendQuotedText appends b as a JSON string. It also escapes the characters that SQS forbids in a String attribute.
func appendQuotedText(dst, b []byte) []byte {
	start := len(dst)
	dst = appendQuoted(dst, b)
	if !hasNonCharacter(dst[start:]) {
		return dst
	}
	shown := bytes.ReplaceAll(dst[start:], []byte("\uFFFE"), []byte(`\ufffe`))
	shown = bytes.ReplaceAll(shown, []byte("\uFFFF"), []byte(`\uffff`))
	return append(dst[:start], shown...)
}
