package sqs

import (
	"encoding/base64"
	"strings"
	"unicode"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/internal/awswire"
)

// Message attribute limits.
const (
	maxAttributeName = awswire.MaxAttributeName
	maxAttributeType = 256
	// maxTraceHeader is the size limit of a trace header in bytes. The header does not count toward the message size.
	maxTraceHeader = 1024
)

// addAttributes validates the message attributes of the entry e and appends them to req.attributes. It returns their
// MD5 digest.
func (req *request) addAttributes(e *entry) (d digest, err error) {
	if e.attributeCount > maxMessageAttributes && e.attributeCount > e.attributeLimit() {
		return d, fail(faultInvalidParameter, "Number of message attributes [%d] exceeds the allowed maximum [%d].",
			e.attributeCount, maxMessageAttributes)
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

// attributeLimit returns the number of attributes that the entry may have. Those that stand for other parts of a message,
// such as its topic, raise the limit, so that a consumer can send back what it has received.
func (e *entry) attributeLimit() int {
	limit := maxMessageAttributes
	for i := range e.attributes {
		switch name := e.attributes[i].name.view(); {
		case name == message.AttributePropertyList:
			return maxSentAttributes
		case message.ReservedName(name):
			limit++
		}
	}
	return min(limit, maxSentAttributes)
}

// marksEncoding reports whether an attribute says that the body is in base64, in which case the body may be empty.
func (e *entry) marksEncoding() bool {
	for i := range e.attributes {
		a := &e.attributes[i]
		if name := a.name.view(); name == message.AttributeEncoding || name == message.AttributeBodyEncoding {
			return a.str.view() == message.EncodingBase64
		}
	}
	return false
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
			return d, fail(faultInvalidParameter,
				"Message system attribute '%s' must contain a non-empty value of type 'String'.", a.name)
		case len(a.str) > maxTraceHeader:
			return d, fail(faultInvalidParameter, "Message system attribute '%s' must be shorter than %d bytes.",
				a.name, maxTraceHeader)
		case !awswire.ValidText(a.str):
			return d, fail(faultInvalidParameter, textCharacter, firstInvalidChar(a.str),
				"message system attribute '"+traceHeader+"'")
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
		return fail(faultInvalidParameter, "You can't use message attribute names beginning with 'AWS.' or 'Amazon'. "+
			"These strings are reserved for internal use.")
	}
	for _, r := range name.view() {
		// Any Unicode letter is allowed, although the error message below suggests that only ASCII letters are.
		if !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '.' && r != '-' && r != '_' {
			return wrong("contains invalid non-alphanumeric character '#x%X'. "+
				"You can use only alphanumeric characters, hyphens (-), underscores (_), or periods (.).", r)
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
		return nil, fail(faultInvalidParameter,
			"Message (user) attribute '%s' must contain a non-empty attribute type.", a.name)
	}
	base, _, _ := strings.Cut(a.dataType.view(), ".")
	if base != "String" && base != "Number" && base != "Binary" {
		return nil, fail(faultInvalidParameter, "The type of message (user) attribute '%s' is invalid. "+
			"You must use only the following supported type prefixes: Binary, Number, String.", a.name)
	}
	if len(a.dataType) > maxAttributeType || !awswire.ValidText(a.dataType) {
		return nil, fail(faultInvalidParameter, "Message (user) attribute type must be shorter than 256 bytes.")
	}
	value := a.str
	other := a.binary
	field := "String"
	if base == "Binary" {
		value = a.binary
		other = a.str
		field = base
	}
	switch {
	case len(other) > 0:
		return nil, fail(faultInvalidParameter, "Message (user) attribute '%s' with type '%s' must use field '%s'.",
			a.name, base, field)
	case len(value) == 0:
		return nil, fail(faultInvalidParameter,
			"Message (user) attribute '%s' must contain a non-empty value of type '%s'.", a.name, a.dataType)
	case base == "Binary":
		return req.decodeBinary(a)
	case !awswire.ValidText(value):
		return nil, fail(faultInvalidParameter, textCharacter, firstInvalidChar(value),
			"message (user) attribute '"+a.name.view()+"'")
	case base == "Number" && !awswire.ValidNumber(value):
		return nil, fail(faultInvalidParameter,
			"Can't cast the value of message (user) attribute '%s' to a number.", a.name)
	}
	return value, nil
}

func (req *request) decodeBinary(a *attribute) ([]byte, error) {
	buf := req.arena.reserve(base64.StdEncoding.DecodedLen(len(a.binary)))
	value, err := base64.StdEncoding.AppendDecode(buf, a.binary)
	if err != nil && req.response.query() {
		return nil, fail(faultInvalidParameter,
			"The value of message (user) attribute '%s' is not valid base64.", a.name)
	}
	if err != nil {
		return nil, fail(faultMalformed, "The value of message attribute '%s' is not valid base64.", a.name)
	}
	return req.arena.keep(value), nil
}
