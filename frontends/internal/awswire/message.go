package awswire

import (
	"encoding/binary"
	"slices"
	"strings"
	"unicode"

	"github.com/leasemq/broker/core/message"
)

// Limits of an SQS message.
const (
	MaxAttributes    = 10
	MaxAttributeName = 256 // in bytes
)

// MaxReturnedAttributes is the number of attributes that a send may have if one of them is message.AttributePropertyList.
// It lets a consumer send back a message from a protocol that allows more than MaxAttributes.
const MaxReturnedAttributes = 64

// maxSeparate is the number of headers that become separate attributes. It leaves room for those that the broker adds.
const maxSeparate = 50

// TopicPrefix starts the name of the core topic of every SNS topic.
const TopicPrefix = "sns/"

// Body returns a message's body as an SQS consumer gets it, and whether that is in base64. It is if the body is empty or
// not valid text, if an SQS client sent it in base64, or if the message is from MQTT and encodeMQTT is set.
func Body(m *message.Stored, encodeMQTT bool) (body []byte, encoded bool) {
	alwaysEncoded := encodeMQTT && m.Style() == message.StyleProperties
	if len(m.Body) == 0 || !ValidText(m.Body) || m.SentEncoded() || alwaysEncoded {
		return message.EncodeBody(m.Body, m.AttributeViews), true
	}
	return m.Body, false
}

// AppendAttributes appends a message's attributes as an SQS consumer gets them. Each has a valid type and value. If a name
// is repeated, the last one counts. The argument encoded is the result of [Body]. The names and types may point into m.
//
// [message.Message.ApplyAttributes] is the inverse of both functions.
func AppendAttributes(dst []message.Attribute, m *message.Stored, encoded bool) []message.Attribute {
	l := attributeList{all: dst, start: len(dst)}
	switch m.Style() {
	case message.StyleProperties:
		l.addProperties(m, encoded)
		return l.all
	case message.StyleHeaders:
		l.addHeaders(m)
	default:
		l.addAsSent(m)
	}
	if len(m.ContentType) > 0 {
		listed := l.has(message.HeaderContentType) || l.has(message.AttributeContentType)
		if m.Style() == message.StyleHeaders || !listed {
			l.add(message.HeaderContentType, "", m.ContentType)
		}
	}
	if encoded && !m.SentEncoded() {
		l.add(message.AttributeBodyEncoding, "", []byte(message.EncodingBase64))
	}
	// SNS delivers as AWS does, and the name of a temporary topic is a secret.
	topic := m.Topic
	if len(topic) > 0 && !strings.HasPrefix(string(topic), TopicPrefix) && !strings.HasPrefix(string(topic), "$temp/") {
		l.add(message.AttributeTopic, "", topic)
	}
	if l.exceedsLimit() && !l.has(message.AttributePropertyList) {
		l.add(message.AttributePropertyList, "", []byte("[]")) // see MaxReturnedAttributes
	}
	return l.all
}

// AppendSummed appends the form of an attribute that goes into the MD5 digest of a message's attributes. The attributes
// must be appended in the order of their names.
func AppendSummed(b []byte, a *message.Attribute) []byte {
	transport := byte(1) // a string or number
	if a.IsBinary() {
		transport = 2
	}
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Name))), a.Name...)
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(a.Type))), a.Type...)
	b = append(b, transport)
	return append(binary.BigEndian.AppendUint32(b, uint32(len(a.Value))), a.Value...)
}

// attributeList collects the attributes of one message.
type attributeList struct {
	all   []message.Attribute
	start int // index of the message's first attribute
}

// add adds an attribute, unless its value is empty.
func (l *attributeList) add(name, typ string, value []byte) {
	if a := withValidType(message.Attribute{Name: name, Type: typ, Value: value}); len(value) > 0 {
		l.all = append(l.all, a)
	}
}

func (l *attributeList) has(name string) bool {
	return slices.ContainsFunc(l.all[l.start:], func(a message.Attribute) bool { return a.Name == name })
}

// exceedsLimit reports whether more than MaxAttributes attributes count toward that limit.
func (l *attributeList) exceedsLimit() bool {
	n := len(l.all) - l.start
	for i := l.start; i < len(l.all) && n > MaxAttributes; i++ {
		if message.ReservedName(l.all[i].Name) {
			n--
		}
	}
	return n > MaxAttributes
}

// addAsSent adds the attributes of a message whose sender follows the rules of SQS.
func (l *attributeList) addAsSent(m *message.Stored) {
	for a := range m.AttributeViews {
		if a.AppliedEncoding() {
			a.Kind = message.AttributeUser
		}
		switch {
		case a.Kind != message.AttributeUser, m.Withheld(&a, message.OriginSQS):
		case a.Type == "": // a plugin has added it
			l.add(validTextOf(a.Name), "", a.Value)
		default:
			l.all = append(l.all, a)
		}
	}
}

// addHeaders adds the headers and properties of a STOMP, OpenWire or AMQP message. Those that an SQS client could not send
// back as separate attributes go into one list.
func (l *attributeList) addHeaders(m *message.Stored) {
	var list message.PropertyList
	m.Headers(message.OriginSQS, func(a message.Attribute) bool {
		switch {
		case a.Kind != message.AttributeUser:
		case separable(&a) && len(l.all)-l.start < maxSeparate,
			a.Name == message.PropertyQoS, a.Name == message.PropertyRetain: // these mean the same in SQS
			l.add(a.Name, a.Type, a.Value)
		default:
			list = append(list, a)
		}
		return true
	})
	if list != nil {
		l.add(message.AttributePropertyList, "", list.Text())
	}
}

// addProperties adds the attributes of an MQTT message, in this order:
//  1. Standard metadata, such as the topic and QoS.
//  2. The list of all user properties.
//  3. The trace context, even if the message then has more than MaxAttributes.
//  4. The other user properties as separate attributes, up to MaxAttributes.
func (l *attributeList) addProperties(m *message.Stored, encoded bool) {
	l.add(message.AttributeTopic, "", m.Topic)
	l.add(message.AttributeContentType, "", m.ContentType)
	var list message.PropertyList
	for a := range m.AttributeViews {
		switch {
		case a.Kind == message.AttributeUser && !m.UnverifiedIdentity(a.Name):
			list = append(list, a)
		case a.Kind != message.AttributeProperty:
		case a.Name == message.PropertyQoS:
			l.add(a.Name, "Number", a.Value)
		case a.Name == message.PropertyCorrelationID:
			l.add(a.Name, message.TypeBinary, a.Value)
		case a.Name == message.PropertyRetain, a.Name == message.PropertyClientID, a.Name == message.PropertyReplyTo:
			l.add(a.Name, "", a.Value)
		}
	}
	if encoded {
		l.add(message.AttributeEncoding, "", []byte(message.EncodingBase64))
	}
	if list == nil {
		return
	}
	l.add(message.AttributePropertyList, "", list.Text())
	parent, state := m.TraceContext()
	for _, a := range [...]message.Attribute{
		{Name: message.AttributeTraceParent, Value: parent},
		{Name: message.AttributeTraceState, Value: state},
	} {
		if ValidText(a.Value) {
			l.add(a.Name, "", a.Value)
		}
	}
	for _, a := range list {
		if len(l.all)-l.start >= MaxAttributes {
			return
		}
		if separable(&a) &&
			(a.IsBinary() || ValidText(a.Value)) &&
			!strings.HasPrefix(a.Name, "mqtt.") &&
			!l.has(a.Name) {
			l.add(a.Name, a.Type, a.Value)
		}
	}
}

// withValidType returns a with a type that SQS allows for its value.
func withValidType(a message.Attribute) message.Attribute {
	switch {
	case a.IsBinary():
	case !ValidText(a.Value):
		a.Type = message.TypeBinary
	case a.Type == "":
		a.Type = message.TypeString
	}
	return a
}

// separable reports whether SQS accepts an application property as an attribute of its own.
func separable(a *message.Attribute) bool {
	return len(a.Value) > 0 && validAttributeName(a.Name) && !message.ReservedName(a.Name) &&
		(!strings.HasPrefix(a.Type, "Number") || ValidNumber(a.Value))
}

func validAttributeName(name string) bool {
	lower := strings.ToLower(name[:min(len(name), len("amazon."))])
	switch {
	case name == "" || len(name) > MaxAttributeName:
	case name[0] == '.' || name[len(name)-1] == '.' || strings.Contains(name, ".."):
	case strings.HasPrefix(lower, "aws.") || lower == "amazon.":
	default:
		return !strings.ContainsFunc(name, func(r rune) bool {
			return !unicode.IsLetter(r) && !unicode.IsDigit(r) && r != '.' && r != '-' && r != '_'
		})
	}
	return false
}

// validTextOf replaces the characters that SQS forbids with U+FFFD.
func validTextOf(s string) string {
	return strings.Map(func(r rune) rune {
		if r < ' ' || r == 0xFFFE || r == 0xFFFF {
			return unicode.ReplacementChar
		}
		return r
	}, s)
}
