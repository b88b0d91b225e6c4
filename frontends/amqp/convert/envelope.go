package convert

import (
	"encoding/hex"
	"fmt"
	"strconv"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/internal/transcode"
)

// sectionsType is the content type that other protocols see for a body that stays encoded.
const sectionsType = "application/x-amqp-sections"

// The message annotations of the AMQP JMS Mapping, other than transcode.KindAnnotation.
const (
	annotationTo      = "x-opt-jms-dest"     // a destination.Kind
	annotationReplyTo = "x-opt-jms-reply-to" // a destination.Kind
)

// The fields of the properties section (part 3, section 3.2.4).
const (
	fieldMessageID = iota
	fieldUserID
	fieldTo
	fieldSubject
	fieldReplyTo
	fieldCorrelationID
	fieldContentType
	_ // content-encoding
	fieldExpiry
	fieldCreated
	fieldGroup
	fieldGroupSequence
	_ // reply-to-group-id
	numFields
)

// fields returns the first elements of a list.
func fields(list wire.Value, into []wire.Value) error {
	e := list.Elements(wire.CodeList)
	for i := range into {
		into[i] = e.Next()
	}
	return e.Err
}

// The forms of a stored body.
const (
	formSections = transcode.FormSections
	formData     = transcode.FormData
	formString   = transcode.FormString
	formBinary   = transcode.FormBinary
	formNull     = transcode.FormNull
)

// private holds the fields that are stored in [message.Envelope.Private]. New fields may be appended to the encoding.
// [transcode.Describe] also reads the first three.
type private struct {
	form                            transcode.Form
	priority                        uint8 // as sent, which can exceed core.MaxPriority
	annotations, properties, footer wire.Value
}

func (p *private) append(b []byte) []byte {
	b = append(b, byte(p.form), p.priority)
	return change.AppendBytes(change.AppendBytes(change.AppendBytes(b, p.annotations), p.properties), p.footer)
}

func decodePrivate(b []byte) (p private, ok bool) {
	r := change.Reader{Rest: b}
	p.form = transcode.Form(r.Byte())
	p.priority = r.Byte()
	for _, v := range [...]*wire.Value{&p.annotations, &p.properties, &p.footer} {
		*v, _, _ = wire.Cut(r.Bytes()) // null if the section is missing or, in an imported message, invalid
	}
	return p, !r.Failed && p.form <= formNull
}

// Other protocols have only text for a message ID or a correlation ID. These prefixes, which come from the AMQP JMS
// Mapping, let a reply restore the original type.
const (
	idPrefix     = "ID:"
	uuidPrefix   = "ID:AMQP_UUID:"
	ulongPrefix  = "ID:AMQP_ULONG:"
	binaryPrefix = message.BinaryIDPrefix
	barePrefix   = message.BareIDPrefix // for a message ID that does not start with idPrefix, as JMS requires
)

// idText returns the text form of a message ID or a correlation ID. It is nil for null.
func idText(id wire.Value) []byte {
	switch id.Type() {
	case wire.CodeString, wire.CodeSymbol:
		return id.Content()
	case wire.CodeUUID:
		return []byte(uuidPrefix + core.MessageID(id.Content()).String())
	case wire.CodeBinary:
		return fmt.Appendf(nil, "%s%X", binaryPrefix, id.Content())
	}
	if n, ok := id.Uint(); ok {
		return strconv.AppendUint([]byte(ulongPrefix), n, 10)
	}
	return nil
}

// appendID is the inverse of idText.
func appendID(b []byte, text string) []byte {
	if rest, ok := strings.CutPrefix(text, uuidPrefix); ok {
		if b, ok := appendUUID(b, rest); ok {
			return b
		}
	} else if rest, ok := strings.CutPrefix(text, ulongPrefix); ok {
		if n, err := strconv.ParseUint(rest, 10, 64); err == nil {
			return wire.AppendNumber(b, wire.CodeUlong, n)
		}
	} else if rest, ok := strings.CutPrefix(text, binaryPrefix); ok {
		if content, err := hex.DecodeString(rest); err == nil {
			return wire.AppendBytes(b, wire.CodeBinary, content)
		}
	}
	return appendText(b, strings.TrimPrefix(text, barePrefix))
}

func appendUUID(b []byte, text string) (_ []byte, ok bool) {
	content, err := hex.DecodeString(strings.ReplaceAll(text, "-", ""))
	if err != nil || len(content) != len(core.MessageID{}) {
		return b, false
	}
	return append(append(b, byte(wire.CodeUUID)), content...), true
}
