package message

import (
	"bytes"
	"strings"
	"unicode"

	"github.com/leasemq/broker/internal/printable"
)

// HeaderFailureCause names the user attribute in which a dead letter carries its consumer's explanation of the failure.
// ActiveMQ uses the same name.
const HeaderFailureCause = "dlqDeliveryFailureCause"

// MaxCauseBytes limits the value of HeaderFailureCause.
const MaxCauseBytes = 1 << 10

// FailureCause returns the value of the attribute HeaderFailureCause without surrounding spaces, or nil. The result has
// at most 1 KiB, even if a publisher set the attribute.
func (s *Stored) FailureCause() []byte {
	for a := range s.AttributeViews {
		if a.Name == HeaderFailureCause {
			return bytes.TrimSpace(a.Value[:min(len(a.Value), MaxCauseBytes)])
		}
	}
	return nil
}

// SetFailureCause sets the attribute HeaderFailureCause, replacing any earlier value. It shortens the text to 1 KiB and
// replaces unprintable characters with spaces, so that every protocol can deliver the value. A message that already
// has MaxAttributes other attributes does not get the attribute. An empty cause removes it.
func (s *Stored) SetFailureCause(cause string) {
	cause = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return ' '
		}
		return r
	}, printable.Truncate(cause, MaxCauseBytes, ""))
	var encoded []byte
	count := 0
	s.Attributes(func(a Attribute) bool {
		if a.Name != HeaderFailureCause {
			encoded = appendAttribute(encoded, &a)
			count++
		}
		return true
	})
	if count < MaxAttributes && cause != "" {
		a := Attribute{Kind: AttributeUser, Name: HeaderFailureCause, Value: []byte(cause)}
		if s.Style() == StyleAttributes {
			a.Type = "String"
		}
		encoded = appendAttribute(encoded, &a)
		count++
	}
	s.attributes = encoded
	s.attributeCount = count
}
