package sqs

import (
	"bytes"
	"encoding/base64"
	"slices"
	"strings"
	"unicode"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/awswire"
)

// Message attribute limits.
const (
	maxAttributeName = 256
	maxAttributeType = 256
	// maxTraceHeader is the size limit of a trace header in bytes. The header does not count toward the message size.
	maxTraceHeader = 1024
)

// addAttributes validates the message attributes of the entry e and appends them to req.attributes. It returns their
// MD5 digest.
func (req *request) addAttributes(e *entry) (d digest, err error) {
	if e.attributeCount > maxMessageAttributes {
		return d, fail(faultInvalidParameter, "Number of message attributes [%d] exceeds the allowed maximum [%d].", e.attributeCount, maxMessageAttributes)
	}
	req.order = req.order[:0]
	for i := range e.attributes {
		a := &e.attributes[i]
		if err := checkAttributeName(a.name); err != nil && !req.lenientName(a.name) {
			return d, err
		}
		for j := range e.attributes[:i] { // reject duplicate names
			if e.attributes[j].name.view() == a.name.view() {
				return d, fail(faultInvalidParameter, "Message (user) attribute name '%s' is repeated.", a.name)
			}
		}
		value, err := req.attributeValue(a)
		if err != nil {
			return d, err
		}
		req.order = append(req.order, len(req.attributes))
		req.attributes = append(req.attributes, core.Attribute{
			Kind: core.AttributeUser, Name: a.name.view(), Type: a.dataType.view(), Value: value,
		})
	}
	return req.digestAttributes(req.attributes, req.order), nil
}

// addSystemAttributes validates the MessageSystemAttributes of the entry e and appends them to req.attributes. It
// returns their MD5 digest, which the client verifies.
//
// If e has none, the HTTP header X-Amzn-Trace-Id is stored as the AWSTraceHeader attribute. The returned digest is then
// empty, because the client sent no attributes and has nothing to verify.
func (req *request) addSystemAttributes(e *entry) (d digest, err error) {
	req.order = req.order[:0]
	for i := range e.system {
		a := &e.system[i]
		switch {
		case a.name.view() != traceHeader || len(req.order) > 0:
			return d, fail(faultInvalidParameter, "Message system attribute name '%s' is invalid.", a.name)
		case a.dataType.view() != "String":
			return d, nil // like AWS, accept the message but ignore a trace header whose type is not String
		case len(a.str) == 0:
			return d, fail(faultInvalidParameter, "Message system attribute '%s' must contain a non-empty value of type 'String'.", a.name)
		case len(a.str) > maxTraceHeader:
			return d, fail(faultInvalidParameter, "Message system attribute '%s' must be shorter than %d bytes.", a.name, maxTraceHeader)
		case !awswire.ValidText(a.str):
			return d, fail(faultInvalidParameter, textCharacter, firstInvalidChar(a.str), "message system attribute '"+traceHeader+"'")
		}
		req.order = append(req.order, len(req.attributes))
		req.attributes = append(req.attributes, core.Attribute{
			Kind: core.AttributeSystem, Name: traceHeader, Type: "String", Value: a.str,
		})
	}
	if len(req.order) > 0 {
		return req.digestAttributes(req.attributes, req.order), nil
	}
	if trace := req.traceHeader(); trace != nil {
		req.attributes = append(req.attributes, core.Attribute{
			Kind: core.AttributeSystem, Name: traceHeader, Type: "String", Value: trace,
		})
	}
	return d, nil
}

func checkAttributeName(name text) error {
	wrong := func(what string, args ...any) error {
		return fail(faultInvalidParameter, "Message (user) attribute name "+what, args...)
	}
	switch {
	case len(name) == 0:
		return fail(faultInvalidParameter, "The request must contain non-empty message (user) attribute names.")
	case len(name) > maxAttributeName:
		return wrong("must be shorter than 256 bytes.")
	case name[0] == '.':
		return wrong("must not begin with character '.'.")
	case name[len(name)-1] == '.':
		return wrong("must not end with character '.'.")
	case strings.Contains(name.view(), ".."):
		return wrong("must not have successive '.' characters.")
	case hasPrefixFold(name, "aws.") || hasPrefixFold(name, "amazon."):
		return fail(faultInvalidParameter, "You can't use message attribute names beginning with 'AWS.' or 'Amazon'. These strings are reserved for internal use.")
	}
	for _, r := range name.view() {
		// Any Unicode letter is allowed, although the error message below suggests that only ASCII letters are.
		if !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '.' && r != '-' && r != '_' {
			return wrong("contains invalid non-alphanumeric character '#x%X'. You can use only alphanumeric characters, hyphens (-), underscores (_), or periods (.).", r)
		}
	}
	return nil
}

func hasPrefixFold(b text, prefix string) bool {
	return len(b) >= len(prefix) && strings.EqualFold(b[:len(prefix)].view(), prefix)
}

// attributeValue validates the type and value of a message attribute, and returns the bytes to store.
func (req *request) attributeValue(a *attribute) ([]byte, error) {
	if a.isList {
		return nil, fail(faultUnsupported, "Message attribute list values in SendMessage operation are not supported.")
	}
	if len(a.dataType) == 0 {
		return nil, fail(faultInvalidParameter, "Message (user) attribute '%s' must contain a non-empty attribute type.", a.name)
	}
	base, _, _ := strings.Cut(a.dataType.view(), ".")
	if base != "String" && base != "Number" && base != "Binary" {
		return nil, fail(faultInvalidParameter, "The type of message (user) attribute '%s' is invalid. You must use only the following supported type prefixes: Binary, Number, String.", a.name)
	}
	if len(a.dataType) > maxAttributeType || !awswire.ValidText(a.dataType) {
		return nil, fail(faultInvalidParameter, "Message (user) attribute type must be shorter than 256 bytes.")
	}
	value, other, field := a.str, a.binary, "String"
	if base == "Binary" {
		value, other, field = a.binary, a.str, base
	}
	switch {
	case len(other) > 0:
		return nil, fail(faultInvalidParameter, "Message (user) attribute '%s' with type '%s' must use field '%s'.", a.name, base, field)
	case len(value) == 0:
		return nil, fail(faultInvalidParameter, "Message (user) attribute '%s' must contain a non-empty value of type '%s'.", a.name, a.dataType)
	case base == "Binary":
		return req.decodeBinary(a)
	case !awswire.ValidText(value):
		return nil, fail(faultInvalidParameter, textCharacter, firstInvalidChar(value), "message (user) attribute '"+a.name.view()+"'")
	case base == "Number" && !awswire.ValidNumber(value):
		return nil, fail(faultInvalidParameter, "Can't cast the value of message (user) attribute '%s' to a number.", a.name)
	}
	return value, nil
}

func (req *request) decodeBinary(a *attribute) ([]byte, error) {
	buf := req.arena.reserve(base64.StdEncoding.DecodedLen(len(a.binary)))
	value, err := base64.StdEncoding.AppendDecode(buf, a.binary)
	if err != nil && req.response.query() {
		return nil, fail(faultInvalidParameter, "The value of message (user) attribute '%s' is not valid base64.", a.name)
	}
	if err != nil {
		return nil, fail(faultMalformed, "The value of message attribute '%s' is not valid base64.", a.name)
	}
	return req.arena.keep(value), nil
}

// propertyPrefix is the name prefix of the SQS attributes that carry MQTT metadata, such as "mqtt.topic".
//
// An MQTT user property normally becomes an SQS attribute of the same name. This does not happen if the property's name
// starts with the reserved prefix. Such a property appears only in the list in the "mqtt.userProperties" attribute.
const propertyPrefix = "mqtt."

// Names of the SQS attributes that carry the metadata of an MQTT message.
// In the code below, any message with the style [message.StyleProperties] counts as an MQTT message.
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
	if awswire.ValidText(d.Body) && !(propertyStyle && (s.config.MQTTPayload == "base64" || len(d.Body) == 0)) {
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
		if awswire.ValidText(a.Value) {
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
	return !strings.HasPrefix(a.Name, propertyPrefix) && checkAttributeName(bytesOf(a.Name)) == nil && awswire.ValidText(a.Value) &&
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
	dst = awswire.AppendQuoted(dst, b)
	if !awswire.HasNonCharacter(dst[start:]) {
		return dst
	}
	shown := bytes.ReplaceAll(dst[start:], []byte("\uFFFE"), []byte(`\ufffe`))
	shown = bytes.ReplaceAll(shown, []byte("\uFFFF"), []byte(`\uffff`))
	return append(dst[:start], shown...)
}
