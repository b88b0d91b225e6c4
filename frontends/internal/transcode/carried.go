package transcode

import (
	"cmp"
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// amqpFields is the number of fields in the properties section of an AMQP message.
const amqpFields = 13

// Unpack calls [core.UnpackCarried] and [CheckEncoded].
func Unpack(c *core.Client, data []byte) (message.Carried, error) {
	m, err := core.UnpackCarried(c, data)
	if err != nil {
		return m, err
	}
	if err := CheckEncoded(&m.Message, &m.Envelope); err != nil {
		return message.Carried{}, fmt.Errorf("%w: %w: %w", core.ErrInvalidArgument, message.ErrInvalidCarried, err)
	}
	return m, nil
}

// CheckEncoded checks the parts of a message with the envelope e that the OpenWire and AMQP frontends deliver as they are
// stored. The core cannot read those, and an invalid one could break a consumer's parser.
func CheckEncoded(m *core.Message, e *message.Envelope) error {
	switch m.Origin {
	case core.OriginAMQP:
		return checkAMQP(m, e)
	case core.OriginOpenWire:
		return checkOpenWire(m, e)
	}
	return nil
}

func checkAMQP(m *core.Message, e *message.Envelope) error {
	r := change.Reader{Rest: e.Private}
	form := Form(r.Byte())
	r.Byte() // the priority
	annotations, _, _ := amqp.Cut(r.Bytes())
	properties, _, _ := amqp.Cut(r.Bytes())
	footer, _, _ := amqp.Cut(r.Bytes())
	if form == FormString && !utf8.Valid(m.Body) {
		return errors.New("the string in the body is not UTF-8")
	}
	entries := annotations.Elements(amqp.CodeMap)
	fields := properties.Elements(amqp.CodeList)
	err := footer.Check()
	for entries.Left > 0 && err == nil {
		err = entries.Next().Check()
	}
	for range amqpFields {
		field := fields.Next()
		err = cmp.Or(err, field.Check())
	}
	for _, a := range m.Attributes {
		if a.Kind == core.AttributeSystem && a.Type == TypeAMQPProperty {
			_, rest, _ := amqp.Cut(a.Value)
			v, _, _ := amqp.Cut(rest) // a malformed property is not delivered
			err = cmp.Or(err, v.Check())
		}
	}
	return cmp.Or(err, entries.Err, fields.Err, footer.Elements(amqp.CodeMap).Err)
}

func checkOpenWire(m *core.Message, e *message.Envelope) error {
	if len(e.Private) == 0 {
		return nil // the frontend converts the message like one from another protocol
	}
	r := change.Reader{Rest: e.Private}
	kind := openwire.Type(r.Byte())
	r.Byte()    // whether the body is null
	r.Uvarint() // the expiry time
	replyKind := openwire.DestinationKind(r.Byte())
	known := false
	for k := Message; k <= Text; k++ {
		known = known || k.OpenWire() == kind
	}
	isDestination := replyKind >= openwire.Queue && replyKind <= openwire.TempTopic
	knownReply := replyKind == 0 || isDestination
	if !known || !knownReply {
		return fmt.Errorf("unknown message type %d or destination type %d", kind, replyKind)
	}
	err := cmp.Or(checkString(string(r.Bytes())), checkString(string(e.MessageID)))
	for _, a := range m.Attributes {
		err = cmp.Or(err, checkString(a.Name))
		if a.Kind == core.AttributeUser && a.Type == "" { // a header
			err = cmp.Or(err, checkString(string(a.Value)))
		}
	}
	return err
}

// checkString fails if a text is too long for a string field of OpenWire.
func checkString(s string) (err error) {
	if len(s) > openwire.MaxStringBytes/3 { // encoding can triple the length
		_, err = openwire.AppendName(nil, s)
	}
	return err
}
