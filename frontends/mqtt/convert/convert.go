// Package convert maps the metadata of a message to what an MQTT 5 PUBLISH can hold. The MQTT frontend and the bridge's
// MQTT driver share it.
package convert

import (
	"bytes"
	"fmt"
	"math"
	"unicode"
	"unicode/utf8"
	"unsafe"

	"github.com/leasemq/broker/core/message"
)

// PropertyFormat names the protocol property whose value is "1" if the publisher declared the payload to be UTF-8.
const PropertyFormat = "mqtt.payloadFormat"

// maxBytes is the length limit of a string and of binary data.
const maxBytes = math.MaxUint16

// SafeText reports whether every receiver accepts b as a string. A receiver may close the connection if a string has a
// control character or a noncharacter (MQTT 5, section 1.5.4), and Mosquitto's clients do so.
func SafeText(b []byte) bool {
	for _, c := range b {
		if c < ' ' || c > '~' { // most text is printable ASCII, and needs no decoding
			return len(b) <= maxBytes && utf8.Valid(b) && !bytes.ContainsFunc(b, unsafeRune)
		}
	}
	return len(b) <= maxBytes
}

func unsafeRune(r rune) bool {
	return unicode.IsControl(r) || unicode.Is(unicode.Noncharacter_Code_Point, r)
}

// Sanitize replaces each character that [SafeText] refuses with U+FFFD. It returns b itself if that is safe. A topic never
// gets longer, because it is UTF-8 without control characters.
func Sanitize(b []byte) []byte {
	if SafeText(b) {
		return b
	}
	return bytes.Map(func(r rune) rune {
		if unsafeRune(r) {
			return utf8.RuneError
		}
		return r
	}, b)
}

// Properties calls visit for each of the message's protocol properties and user properties. The reply topic and the
// correlation data appear at most once, and all text is safe. The names may point into m.
//
// A value that is not safe text is sent as [message.Attribute.AsBase64] describes. Properties sanitizes a name that is not
// safe text, and leaves out whatever else MQTT cannot hold. It then returns an error that describes one such loss.
func Properties(m *message.Stored, visit func(a message.Attribute)) (loss error) {
	hasReply := false
	hasCorrelation := false
	m.Properties(message.OriginMQTT, func(a message.Attribute) bool {
		switch {
		case a.Kind == message.AttributeUser:
			if err := userProperty(a, visit); err != nil {
				loss = err
			}
		case a.Name == message.PropertyReplyTo && hasReply, a.Name == message.PropertyCorrelationID && hasCorrelation:
			loss = fmt.Errorf("the message has more than one value for %s", a.Name)
		case a.Name == message.PropertyReplyTo && (!SafeText(a.Value) || bytes.ContainsAny(a.Value, "+#")):
			loss = fmt.Errorf("MQTT does not allow the response topic %.100q", a.Value)
		case a.Name == message.PropertyCorrelationID && len(a.Value) > maxBytes:
			loss = fmt.Errorf("the correlation data has %d bytes, but MQTT allows only %d", len(a.Value), maxBytes)
		default:
			hasReply = hasReply || a.Name == message.PropertyReplyTo
			hasCorrelation = hasCorrelation || a.Name == message.PropertyCorrelationID
			visit(a)
		}
		return true
	})
	return loss
}

func userProperty(a message.Attribute, visit func(a message.Attribute)) (loss error) {
	if name := unsafe.Slice(unsafe.StringData(a.Name), len(a.Name)); !SafeText(name) {
		loss = fmt.Errorf("MQTT does not allow the property name %.100q", a.Name)
		a.Name = string(Sanitize(name))
	}
	if len(a.Name) <= maxBytes && SafeText(a.Value) {
		visit(a)
		return loss
	}
	encoded, marker := a.AsBase64()
	if max(len(marker.Name), len(encoded.Value)) > maxBytes {
		return fmt.Errorf("the property %.100q is too long for MQTT, which allows %d bytes", a.Name, maxBytes)
	}
	visit(encoded)
	visit(marker)
	return loss
}
