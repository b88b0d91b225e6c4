package jms

import (
	"cmp"
	"fmt"
	"strconv"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// Options controls ToCore.
type Options struct {
	// UserID becomes the message's JMSXUserID, unless it is empty. A value that the client supplied is always dropped.
	UserID string
	// MaxBodyBytes limits the body after decompression. If it is 0, the limit is core.DefaultBodyBytes.
	MaxBodyBytes int
	// Now is the result of core.Client.SenderTime. If it is 0, ToCore reads the system clock when necessary.
	Now int64
	// Repeat, if set, receives the repetitions that the message asks for.
	Repeat *destination.Repeat
	// Reserve, if set, is called before ToCore allocates much memory. ToCore returns its error.
	Reserve func(bytes int) error
	// TakeTurn, if set, is called before ToCore inflates a large body. ToCore calls the result when it has finished.
	TakeTurn func() (end func())
}

const (
	// maxPropertyBytes limits the encoded properties. Their encoding is less than three times their stored size.
	maxPropertyBytes = 3 * core.MaxAttributeBytes
	smallProperties  = 1 << 10 // encoded properties up to this size need no reservation
	valueBytes       = 48      // memory of one decoded value, not counting its text
)

// ToCore converts a message that a client sent. The result may point into m.Content and m.Properties. The caller must
// not change the result's ID, because a new ID marks a message as redriven.
//
// Errors wrap destination.ErrUnsupported, core.ErrTooLarge or core.ErrInvalidArgument.
func ToCore(m *wire.Message, o Options) (core.Message, error) {
	if m.Kind == wire.TypeBlobMessage {
		return core.Message{}, fmt.Errorf("BlobMessage is %w: use a BytesMessage", destination.ErrUnsupported)
	}
	if len(m.GroupID) > core.MaxGroupBytes {
		return core.Message{}, fmt.Errorf("%w: JMSXGroupID is longer than %d bytes",
			core.ErrInvalidArgument, core.MaxGroupBytes)
	}
	if o.Reserve == nil {
		o.Reserve = func(int) error { return nil }
	}
	if n := len(m.Properties); n > maxPropertyBytes {
		return core.Message{}, fmt.Errorf("%w: the properties exceed %d bytes",
			core.ErrTooLarge, core.MaxAttributeBytes)
	} else if n > smallProperties {
		// A value can take a single byte on the wire. Text is copied when it is decoded and again when it is converted.
		if err := o.Reserve(valueBytes*min(n, wire.MaxMapValues) + 2*n); err != nil {
			return core.Message{}, err
		}
	}
	body, err := decodeBody(m, min(cmp.Or(o.MaxBodyBytes, core.DefaultBodyBytes), core.MaxBodyBytes), o)
	if err != nil {
		return core.Message{}, err
	}
	properties, err := wire.DecodeMap(m.Properties)
	if err != nil {
		return core.Message{}, fmt.Errorf("%w: properties: %w", core.ErrInvalidArgument, err)
	}
	out := core.Message{
		ID:          core.NewMessageID(),
		Body:        body,
		Origin:      core.OriginOpenWire,
		Group:       m.GroupID,
		StickyGroup: true,
		Priority:    message.PriorityOf(uint8(min(max(m.Priority, 0), core.MaxPriority))),
		ContentType: opaqueContentType(m.Kind),
	}
	if m.Timestamp > 0 && m.Expiration > m.Timestamp {
		// A TTL is independent of the difference between the two clocks.
		out.TTL = destination.Milliseconds(m.Expiration - m.Timestamp)
	} else {
		out.ExpiresAt = max(m.Expiration, 0)
	}
	p := private{
		kind:       cmp.Or(m.Kind, wire.TypeMessage),
		nullBody:   body == nil,
		expiration: m.Expiration,
		replyTo:    m.ReplyTo,
	}
	var idBuffer, privateBuffer [96]byte
	e := message.Envelope{
		MessageID:   appendMessageID(idBuffer[:0], &m.MessageID),
		Timestamp:   m.Timestamp,
		Transaction: m.TransactionID.Value,
		Text:        m.Kind == wire.TypeTextMessage,
		Private:     p.append(privateBuffer[:0]),
	}
	if len(properties) > 2*core.MaxAttributes { // scheduling properties are not stored, so the check below misses them
		return core.Message{}, fmt.Errorf("%w: more than %d properties", core.ErrTooLarge, core.MaxAttributes)
	}
	out.Attributes = append(make([]core.Attribute, 0, 2+len(properties)), e.Attribute(out.ID))
	out.Attributes = appendHeaders(out.Attributes, m, o.UserID)
	sentTTL := out.TTL
	sentExpiry := out.ExpiresAt
	repeat := cmp.Or(o.Repeat, new(destination.Repeat))
	for _, property := range properties {
		if err := addProperty(&out, repeat, property, o.Now); err != nil {
			return core.Message{}, err
		}
	}
	if len(out.Attributes) > message.MaxStoredAttributes || out.CountedAttributes() > core.MaxAttributes {
		return core.Message{}, fmt.Errorf("%w: more than %d properties", core.ErrTooLarge, core.MaxAttributes)
	}
	if err := repeat.Start(&out); err != nil {
		return core.Message{}, err
	}
	if out.Delay > 0 && p.expiration != 0 { // the delay may have postponed the expiry
		p.expiration += (out.TTL - sentTTL).Milliseconds() + out.ExpiresAt - sentExpiry
		e.Private = p.append(privateBuffer[:0])
		out.Attributes[0] = e.Attribute(out.ID)
	}
	return out, nil
}

// appendHeaders appends the JMS headers that other protocols can use.
func appendHeaders(attributes []core.Attribute, m *wire.Message, user string) []core.Attribute {
	add := func(kind core.AttributeKind, name, value string) {
		if value != "" {
			attributes = append(attributes, core.Attribute{Kind: kind, Name: name, Value: []byte(value)})
		}
	}
	add(core.AttributeProperty, message.HeaderPersistent, strconv.FormatBool(m.Persistent))
	add(core.AttributeUser, message.HeaderCorrelationID, m.CorrelationID)
	add(core.AttributeUser, message.HeaderReplyTo, formatReplyTo(m.ReplyTo))
	add(core.AttributeUser, message.HeaderType, m.JMSType)
	add(core.AttributeUser, message.HeaderJMSUserID, user)
	if m.GroupSequence != 0 {
		add(core.AttributeUser, message.HeaderGroupSeq, strconv.Itoa(int(m.GroupSequence)))
	}
	return attributes
}

// addProperty adds p to the message.
func addProperty(out *core.Message, repeat *destination.Repeat, p wire.Property, now int64) error {
	text, _ := p.Value.(string)
	if p.Name == message.HeaderContentType && text != "" && len(text) <= core.MaxGroupBytes && out.ContentType == "" {
		out.ContentType = text
		return nil
	}
	store, err := destination.ApplyProperty(out, repeat, p.Name, p.Value, now)
	if !store {
		return err
	}
	a, ok := destination.PropertyAttribute(p.Name, p.Value)
	if !ok || p.Name == "" {
		// Other protocols get a null, char, map or list value at most through package transcode.
		a = core.Attribute{
			Kind: core.AttributeSystem,
			Name: message.EncodedProperty,
			Type: transcode.TypeOpenWireProperty,
		}
		if a.Value, err = wire.AppendMap(nil, wire.Map{p}); err != nil {
			return fmt.Errorf("%w: property %.100q: %w", core.ErrInvalidArgument, p.Name, err)
		}
	}
	out.Attributes = append(out.Attributes, a)
	return nil
}
