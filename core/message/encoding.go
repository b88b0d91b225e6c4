package message

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"
)

// Names of the user attributes that stand for parts of a message in protocols that have only attributes, such as SQS. The
// names of the standard properties are used in the same way.
const (
	AttributeTopic        = "mqtt.topic"
	AttributeContentType  = "mqtt.contentType"
	AttributePropertyList = "mqtt.userProperties" // a [PropertyList]
	// AttributeEncoding and AttributeBodyEncoding, with the value EncodingBase64, mark an encoded body. The first is used
	// for messages from MQTT.
	AttributeEncoding     = "mqtt.encoding"
	AttributeBodyEncoding = "LeaseMQ.BodyEncoding"
	EncodingBase64        = "base64"
)

// Attribute types without a custom suffix.
const (
	TypeString = "String"
	TypeBinary = "Binary"
)

// maxContentTypeBytes is the longest Message.ContentType that the core accepts.
const maxContentTypeBytes = 256

// sentBodyAttribute names the system attribute that holds a body's base64 text if encoding the body again would give a
// different text, as when the sender broke it into lines.
const sentBodyAttribute = "sent-body"

// ErrEncoding reports a body that is marked as base64, but is not.
var ErrEncoding = errors.New("the body is not valid base64")

// IsBinary reports whether the attribute's type is Binary, with or without a custom suffix such as ".png".
func (a *Attribute) IsBinary() bool { return strings.HasPrefix(a.Type, TypeBinary) }

// isEncodingMarker reports whether a says that the sender encoded the body. [Message.ApplyAttributes] gives it the kind
// AttributeProperty when it has decoded the body.
func isEncodingMarker(a *Attribute) bool {
	return (a.Name == AttributeEncoding || a.Name == AttributeBodyEncoding) && string(a.Value) == EncodingBase64
}

// ApplyAttributes sets the body and content type of a message with the style StyleAttributes from the attributes that
// describe them. It modifies the elements of m.Attributes. Errors wrap ErrEncoding, and leave m unchanged.
func (m *Message) ApplyAttributes() error {
	if err := m.decodeBody(); err != nil {
		return err
	}
	if m.ContentType != "" {
		return nil
	}
	a := m.userAttribute(AttributeContentType)
	if a == nil {
		a = m.userAttribute(HeaderContentType)
		list := m.userAttribute(AttributePropertyList)
		if a != nil && list != nil && parsePropertyList(list.Value).repeats(a) {
			return nil // it is an MQTT user property
		}
	}
	if a != nil && len(a.Value) <= maxContentTypeBytes {
		m.ContentType = string(a.Value)
	}
	return nil
}

func (m *Message) userAttribute(name string) *Attribute {
	for i := range m.Attributes {
		if a := &m.Attributes[i]; a.Name == name && a.Kind == AttributeUser {
			return a
		}
	}
	return nil
}

func (m *Message) decodeBody() error {
	isMarker := func(a Attribute) bool { return isEncodingMarker(&a) }
	first := slices.IndexFunc(m.Attributes, isMarker)
	if first < 0 {
		return nil
	}
	body, err := base64.StdEncoding.AppendDecode([]byte{}, m.Body)
	if err != nil {
		return fmt.Errorf("%w, although the attribute %s says so: %w", ErrEncoding, m.Attributes[first].Name, err)
	}
	for i := range m.Attributes {
		if isMarker(m.Attributes[i]) {
			m.Attributes[i].Kind = AttributeProperty
		}
	}
	if !bytes.Equal(base64.StdEncoding.AppendEncode(nil, body), m.Body) {
		m.Attributes = append(slices.Clip(m.Attributes), Attribute{
			Kind:  AttributeSystem,
			Name:  sentBodyAttribute,
			Value: m.Body,
		})
	}
	m.Body = body
	return nil
}

// SentEncoded reports whether [Message.ApplyAttributes] has decoded the body.
func (s *Stored) SentEncoded() bool {
	if s.Style() != StyleAttributes {
		return false
	}
	for a := range s.AttributeViews {
		if a.AppliedEncoding() {
			return true
		}
	}
	return false
}

// AppliedEncoding reports whether a is the sender's attribute because of which [Message.ApplyAttributes] decoded the body.
func (a *Attribute) AppliedEncoding() bool { return a.Kind == AttributeProperty && isEncodingMarker(a) }

// EncodeBody returns a message's body in base64. If the sender encoded the body, the result is the sender's text.
func EncodeBody(body []byte, attributes func(visit func(Attribute) bool)) []byte {
	for a := range attributes {
		if a.Kind != AttributeSystem || a.Name != sentBodyAttribute {
			continue
		}
		// A plugin may have changed the body.
		if sent, err := base64.StdEncoding.AppendDecode(nil, a.Value); err == nil && bytes.Equal(sent, body) {
			return a.Value
		}
	}
	return base64.StdEncoding.AppendEncode(nil, body)
}

// PropertyList holds application properties in order. As the value of one attribute, it preserves what separate SQS
// attributes cannot express, such as repeated names and empty values.
type PropertyList []Attribute

// listedProperty is the JSON form of an entry of a PropertyList. The value of a binary entry is in base64.
type listedProperty struct {
	Name  string `json:"name"`
	Value string `json:"value"`
	Type  string `json:"type,omitzero"` // omitted for TypeString
}

// Text returns the list as a JSON array. It has only characters that SQS allows.
func (l PropertyList) Text() []byte {
	entries := make([]listedProperty, len(l))
	for i, a := range l {
		if !a.IsBinary() && !utf8.Valid(a.Value) {
			a.Type = TypeBinary
		}
		entries[i] = listedProperty{Name: a.Name, Value: string(a.Value)}
		if a.IsBinary() {
			entries[i].Value = base64.StdEncoding.EncodeToString(a.Value)
		}
		if a.Type != TypeString {
			entries[i].Type = a.Type
		}
	}
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	_ = encoder.Encode(entries) // cannot fail for strings
	text := bytes.ReplaceAll(bytes.TrimSpace(b.Bytes()), []byte("\uFFFE"), []byte(`\ufffe`))
	return bytes.ReplaceAll(text, []byte("\uFFFF"), []byte(`\uffff`))
}

// parsePropertyList is the inverse of [PropertyList.Text]. It returns nil unless text is a list of at most MaxAttributes
// entries.
func parsePropertyList(text []byte) PropertyList {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if start, err := decoder.Token(); err != nil || start != json.Delim('[') || !json.Valid(text) {
		return nil
	}
	list := PropertyList{}
	for decoder.More() {
		var e listedProperty
		err := decoder.Decode(&e)
		a := Attribute{Name: e.Name, Type: cmp.Or(e.Type, TypeString), Value: []byte(e.Value)}
		if err == nil && a.IsBinary() {
			a.Value, err = base64.StdEncoding.DecodeString(e.Value)
		}
		if err != nil || len(list) == MaxAttributes {
			return nil
		}
		list = append(list, a)
	}
	return list
}

// propertyList returns the list that the sender has returned in AttributePropertyList, or nil.
func (s *Stored) propertyList() PropertyList {
	if s.Style() != StyleAttributes {
		return nil
	}
	for a := range s.AttributeViews {
		if a.Name == AttributePropertyList && a.Kind == AttributeUser {
			return parsePropertyList(a.Value)
		}
	}
	return nil
}

// repeats reports whether a separate attribute is a copy of an entry.
func (l PropertyList) repeats(a *Attribute) bool {
	return !ReservedName(a.Name) && slices.ContainsFunc(l, func(e Attribute) bool {
		return e.Name == a.Name && bytes.Equal(e.Value, a.Value)
	})
}

// without removes the entries that a separate attribute with the given name replaces.
func (l PropertyList) without(name string) PropertyList {
	if ReservedName(name) {
		return l
	}
	return slices.DeleteFunc(l, func(e Attribute) bool { return e.Name == name })
}

// ReservedName reports whether an attribute with the given name stands for a part of the message in protocols that have
// only attributes. An application property with such a name can reach those protocols only in a PropertyList.
func ReservedName(name string) bool {
	switch name {
	case AttributeTopic, AttributeContentType, AttributePropertyList, AttributeEncoding, AttributeBodyEncoding,
		PropertyQoS, PropertyRetain, PropertyClientID, PropertyReplyTo, PropertyCorrelationID:
		return true
	}
	return false
}

// base64Prefix, followed by the name of a property, names the marker that [Attribute.AsBase64] adds.
const base64Prefix = "LeaseMQ.Base64."

// AsBase64 returns the form of an application property for a protocol whose text cannot hold its value. The result is
// the property in base64, and a marker to send after it. The marker's value is the type: TypeBinary or TypeString.
func (a *Attribute) AsBase64() (encoded, marker Attribute) {
	encoded = Attribute{Name: a.Name, Type: TypeString, Value: base64.StdEncoding.AppendEncode(nil, a.Value)}
	marker = Attribute{Name: base64Prefix + a.Name, Type: TypeString, Value: []byte(TypeString)}
	if a.IsBinary() || !utf8.Valid(a.Value) {
		marker.Value = []byte(TypeBinary)
	}
	return encoded, marker
}

// RestoreBase64 is the inverse of [Attribute.AsBase64] for a list of attributes, which it modifies. A marker applies to
// the nearest attribute of its name before it, or else to the first after it. It stays if that is missing or not base64.
func RestoreBase64(attributes []Attribute) []Attribute {
	for i := 0; i < len(attributes) && len(attributes) <= 2*MaxAttributes; i++ {
		name, isMarker := strings.CutPrefix(attributes[i].Name, base64Prefix)
		if !isMarker {
			continue
		}
		a := markedAttribute(attributes, i, name)
		typ := string(attributes[i].Value)
		knownType := typ == TypeString || typ == TypeBinary
		if a == nil || !knownType {
			continue
		}
		if value, err := base64.StdEncoding.AppendDecode([]byte{}, a.Value); err == nil {
			a.Type = typ
			a.Value = value
			attributes = slices.Delete(attributes, i, i+1)
			i--
		}
	}
	return attributes
}

// markedAttribute returns the attribute to which the marker at an index applies, or nil. The sender's name and headers
// with a meaning are never decoded, because their frontend has checked them as they were sent.
func markedAttribute(attributes []Attribute, marker int, name string) (found *Attribute) {
	switch name {
	case HeaderUserID, HeaderJMSUserID, HeaderGroupSeq:
		return nil
	}
	for i := range attributes {
		if a := &attributes[i]; a.Kind == AttributeUser && a.Name == name && (i < marker || found == nil) {
			found = a
		}
	}
	return found
}
