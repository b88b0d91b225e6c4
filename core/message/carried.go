package message

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
)

// The carried form is how a message travels between two LeaseMQ brokers, as the body of a message of any protocol.
// Numbers are uvarints, and strings have a uvarint length prefix. Fixed sizes in bytes are in parentheses.
//
//	version (1), origin (1), priority (1), message ID (16), sequence number
//	remaining time to live in nanoseconds; 0 if there is none
//	group, content type, topic, path
//	dead-letter reason (1); unless it is 0: first time (8), prior receives, source
//	number of attributes, then kind (1), name, type and value of each
//	body
const carriedVersion = 1

// ErrInvalidCarried reports data that is not a valid carried form.
var ErrInvalidCarried = errors.New("invalid message from a bridge")

// Trust is what a broker tells a client that has announced itself as a bridge. The values are sent as they are.
type Trust string

// Degrees of trust.
const (
	// Foreign means that the two ends have not recognized each other. They exchange ordinary messages.
	Foreign Trust = ""
	// Untrusted means that the client is not authorized as a bridge. Each ordinary message has its path as a label.
	Untrusted Trust = "untrusted"
	// Trusted means that messages travel in the carried form, and have the label CarriedLabel.
	Trusted Trust = "trusted"
)

// ParseTrust returns the Trust that a remote has sent. Any unknown text means Foreign.
func ParseTrust(text string) Trust {
	if t := Trust(text); t == Untrusted || t == Trusted {
		return t
	}
	return Foreign
}

// CarriedLabel is the label of a message whose body is the carried form. Any other label is a path. Each protocol has one
// place for the label, which the message's own properties cannot reach.
const CarriedLabel = "*"

// PathLabel returns the label of an ordinary message with the given path.
func PathLabel(path string) string {
	if path == CarriedLabel || CheckPath(path) != nil { // only an import can store such a path
		return ""
	}
	return path
}

// RenamedAttribute names the system attribute of a message that a bridge has published to a different topic. Frontends
// must then not deliver the address that the sender gave.
const RenamedAttribute = "bridge.renamed"

// Properties that tell the MQTT frontend why a message is in a session's queue. Each value is a subscription's filter.
const (
	PropertyRetainedFor = "mqtt.retained" // a retained message that was queued for a new subscription
	PropertySharedFor   = "mqtt.shared"   // a message that was moved from the queue of a $share group
)

// SNSHeaderPrefix starts the names of the system attributes that hold the HTTP headers of an SNS notification.
const SNSHeaderPrefix = "x-amz-sns-"

// AlternativeBodyPrefix, followed by a protocol, names a system attribute that SNS subscribers of that protocol get as the body.
const AlternativeBodyPrefix = "AWS.SNS.Message."

// IsAlternativeBody reports whether some subscribers get the attribute's value in place of the message's body.
func (a *Attribute) IsAlternativeBody() bool {
	return a.Kind == AttributeSystem && strings.HasPrefix(a.Name, AlternativeBodyPrefix)
}

// propertyDestination holds the destination header of a STOMP message that was sent to a topic.
const propertyDestination = "destination"

// carries reports whether an attribute belongs in the carried form of a message with the origin o. It excludes the path,
// which has its own field, and whatever has a meaning only within one broker.
func (o Origin) carries(a *Attribute) bool {
	switch {
	case a.Kind == AttributeProperty:
		return a.Name != PropertyRetainedFor && a.Name != PropertySharedFor
	case a.Kind != AttributeSystem:
		return true
	case a.Name == envelopeAttribute, a.Name == EncodedProperty:
		return o.encoding().jms
	}
	return a.Name != PathAttribute && a.Name != SubjectAttribute && !strings.HasPrefix(a.Name, SNSHeaderPrefix)
}

// BridgeKey returns a text that is the same in every delivery of a stored message, and differs for every other one. A message
// that leaves its queue and returns has a new key.
func (s *Stored) BridgeKey() string {
	return s.ID.String() + "-" + strconv.FormatUint(uint64(s.Seq), 10)
}

// AppendCarried appends the carried form of the message without its body, which the caller must append. The path replaces
// the message's own. The time now is in Unix milliseconds.
func (s *Stored) AppendCarried(b []byte, path string, now int64) []byte {
	b = append(b, carriedVersion, byte(s.Origin), s.Priority)
	b = append(b, s.ID[:]...)
	b = binary.AppendUvarint(b, uint64(s.Seq))
	b = binary.AppendUvarint(b, uint64(s.remainingTTL(now)))
	b = change.AppendBytes(b, s.Group)
	b = change.AppendBytes(b, s.ContentType)
	b = change.AppendBytes(b, s.Topic)
	b = change.AppendString(b, PathLabel(path))
	if s.DeadLetter.Reason == DeadLetterNone {
		b = append(b, byte(DeadLetterNone))
	} else {
		b = appendDeadLetter(b, &s.DeadLetter, s.PriorReceives)
	}
	count := uint64(0)
	for a := range s.AttributeViews {
		if s.Origin.carries(&a) {
			count++
		}
	}
	b = binary.AppendUvarint(b, count)
	for a := range s.AttributeViews {
		if s.Origin.carries(&a) {
			b = appendAttribute(b, &a)
		}
	}
	return b
}

// remainingTTL returns the Message.TTL that the message has left. Unlike an expiry time, it does not depend on two
// brokers' clocks agreeing.
func (s *Stored) remainingTTL(now int64) time.Duration {
	const longest = math.MaxInt64 / int64(time.Millisecond)
	switch {
	case s.ExpiresAt == 0:
		return 0
	case s.Immediate():
		return time.Nanosecond // core.TTLImmediate
	}
	return time.Duration(min(max(s.ExpiresAt-now, 1), longest)) * time.Millisecond
}

// Carried is a message that has arrived in the carried form.
type Carried struct {
	Message
	Key string // the result of [Stored.BridgeKey] at the broker that sent the message
	// Persistent and Retain say how the message was published; see [Stored.QoS] and [Stored.Retain].
	Persistent, Retain bool
	Envelope           Envelope // the result of [Stored.Envelope]
}

// DecodeCarried decodes the carried form. The result points into b. Errors wrap ErrInvalidCarried.
//
// The result names its own origin and sender, so frontends must use core.UnpackCarried instead, which authorizes that.
func DecodeCarried(b []byte) (Carried, error) {
	r := change.Reader{Rest: b}
	if version := r.Byte(); version != carriedVersion {
		return Carried{}, fmt.Errorf("%w: unknown version %d", ErrInvalidCarried, version)
	}
	s := Stored{Origin: Origin(r.Byte()), Priority: r.Byte()}
	copy(s.ID[:], r.Take(len(s.ID)))
	s.Seq = change.Seq(r.Uvarint())
	m := Message{ID: s.ID, Origin: s.Origin, Priority: PriorityOf(s.Priority), TTL: time.Duration(r.Uvarint())}
	m.Group = string(r.Bytes())
	m.ContentType = string(r.Bytes())
	m.Topic = string(r.Bytes())
	path := string(r.Bytes())
	if reason := DeadLetterReason(r.Byte()); reason != DeadLetterNone {
		m.Imported = &ImportedDeadLetter{DeadLetter: DeadLetter{Reason: reason, FirstAt: int64(r.Uint64())}}
		m.Imported.PriorReceives = r.Uvarint32()
		m.Imported.Source = string(r.Bytes())
	}
	count := r.Uvarint()
	if count > MaxStoredAttributes {
		return Carried{}, fmt.Errorf("%w: %d attributes exceed the limit of %d",
			ErrInvalidCarried, count, MaxStoredAttributes)
	}
	s.attributes = r.Rest
	s.attributeCount = int(count)
	m.Attributes = make([]Attribute, 0, count)
	for range count {
		m.Attributes = append(m.Attributes, Attribute{
			Kind:  AttributeKind(r.Byte()),
			Name:  string(r.Bytes()),
			Type:  string(r.Bytes()),
			Value: r.Bytes(),
		})
	}
	m.Body = r.Rest
	if r.Failed {
		return Carried{}, fmt.Errorf("%w: truncated data", ErrInvalidCarried)
	}
	if err := errors.Join(checkCarried(&m), m.SetPath(path)); err != nil {
		return Carried{}, fmt.Errorf("%w: %w", ErrInvalidCarried, err)
	}
	envelope, _ := s.Envelope()
	return Carried{Message: m, Key: s.BridgeKey(), Persistent: s.QoS() > 0, Retain: s.Retain(), Envelope: envelope}, nil
}

// checkCarried checks what frontends otherwise guarantee. The core checks the sizes and the topic of every message.
func checkCarried(m *Message) error {
	switch d := m.Imported; {
	case m.Origin > OriginAMQP && m.Origin != OriginPlugin:
		return fmt.Errorf("unknown origin %d", m.Origin)
	case m.Priority > MaxPriority:
		return fmt.Errorf("the priority exceeds %d", MaxPriority)
	case m.TTL < 0:
		return errors.New("the time to live is out of range")
	case d != nil && (d.Reason > DeadLetterRejected || d.FirstAt < 0 || d.FirstAt > MaxTime):
		return errors.New("the dead-letter reason or time is out of range")
	}
	for i := range m.Attributes {
		switch a := &m.Attributes[i]; {
		case a.Kind > AttributeProperty:
			return fmt.Errorf("the attribute %.100q has the unknown kind %d", a.Name, a.Kind)
		case !m.Origin.carries(a):
			return fmt.Errorf("the attribute %.100q is reserved", a.Name)
		case a.Kind == AttributeProperty && a.Name == PropertyReplyTo &&
			(!utf8.Valid(a.Value) || bytes.IndexByte(a.Value, 0) >= 0):
			return errors.New("the reply topic is not valid text")
		}
	}
	return nil
}

// Readdress prepares a message that has arrived in the carried form for being published to a topic, which need not be the
// one that it had. Without this call, the message keeps its topic as a label in a queue.
func (m *Message) Readdress(topic string) {
	if topic != m.Topic {
		m.Attributes = slices.DeleteFunc(m.Attributes, func(a Attribute) bool {
			if a.Kind == AttributeProperty {
				return a.Name == propertyDestination
			}
			return a.Kind == AttributeSystem && a.Name == RenamedAttribute
		})
		m.Attributes = append(m.Attributes, Attribute{Kind: AttributeSystem, Name: RenamedAttribute})
	}
	m.Topic = ""
	m.Imported = nil
}

// Downgrade makes a bridged message's properties agree with how it is published: with QoS 0 if it is unreliable, and
// without the retained flag unless it is retained.
func (m *Message) Downgrade(unreliable, retained bool) {
	outdated := func(a Attribute) bool {
		if a.Kind != AttributeProperty {
			return false
		}
		if a.Name == PropertyQoS {
			return unreliable && string(a.Value) != "0"
		}
		toDeliveryProperty(&a)
		return !retained && a.Name == PropertyRetain
	}
	if slices.ContainsFunc(m.Attributes, outdated) {
		m.Attributes = slices.DeleteFunc(slices.Clone(m.Attributes), outdated)
	}
	hasQoS := func(a Attribute) bool {
		toDeliveryProperty(&a)
		return a.Kind == AttributeProperty && a.Name == PropertyQoS
	}
	if unreliable && !slices.ContainsFunc(m.Attributes, hasQoS) {
		m.Attributes = append(slices.Clip(m.Attributes), Attribute{
			Kind:  AttributeProperty,
			Name:  PropertyQoS,
			Value: []byte("0"),
		})
	}
}

// SetReplyTo replaces the topic on which the publisher expects a reply, if there is one. It does not change the envelope.
func (m *Message) SetReplyTo(topic string) {
	for i := range m.Attributes {
		m.Origin.redirectReply(&m.Attributes[i], topic)
	}
}

// SetReplyTo replaces the topic on which the publisher expects a reply, as [Message.SetReplyTo] does. It leaves the record
// unchanged.
func (s *Stored) SetReplyTo(topic string) {
	var encoded []byte
	for a := range s.AttributeViews {
		s.Origin.redirectReply(&a, topic)
		encoded = appendAttribute(encoded, &a)
	}
	s.attributes = encoded
}

// SetAttribute adds an attribute, which replaces those of the same kind and name. It leaves the record unchanged.
func (s *Stored) SetAttribute(added Attribute) {
	encoded := []byte(nil)
	count := 1
	for a := range s.AttributeViews {
		if a.Kind != added.Kind || a.Name != added.Name {
			encoded = appendAttribute(encoded, &a)
			count = count + 1
		}
	}
	s.attributes = appendAttribute(encoded, &added)
	s.attributeCount = count
}

// redirectReply gives a a new value if it names the reply topic of a message with the origin o.
func (o Origin) redirectReply(a *Attribute, topic string) {
	const prefix = "/topic/"
	switch e := o.encoding(); {
	case a.Name == PropertyReplyTo && (a.Kind == AttributeProperty || e.style == StyleAttributes):
		a.Value = []byte(topic)
	case e.style == StyleProperties, e.jms && a.Type != "": // the name has no meaning
	case a.Name == HeaderReplyTo && bytes.HasPrefix(a.Value, []byte(prefix)):
		a.Value = match.AppendDotted([]byte(prefix), topic)
	}
}

// BridgeTrust returns the response to a client that has announced itself as a bridge; see core.Client.IsBridge.
func BridgeTrust(authorized bool) Trust {
	if authorized {
		return Trusted
	}
	return Untrusted
}
