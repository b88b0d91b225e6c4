package message

import (
	"bytes"
	"fmt"
	"strings"
	"unsafe"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/selector"
)

// SelectorEnv resolves selector identifiers for one message:
//
//   - JMSPriority, JMSTimestamp, JMSMessageID, JMSXGroupID, priority and content-type are message fields.
//   - JMSCorrelationID, JMSType and JMSDeliveryMode use the attribute of that name, falling back to the STOMP
//     headers correlation-id, type and persistent.
//   - JMSDestination, JMSReplyTo and the other headers that ActiveMQ adds to the language have ActiveMQ's values.
//   - Any other identifier is the first attribute of that name: a number for the SQS type Number, unknown for
//     Binary, and a string otherwise.
//
// A selector from [selector.ParseStrict] instead sees the headers and properties that a JMS consumer receives.
//
// The value of an identifier never changes while the message is in its queue. A SelectorEnv is not safe for concurrent
// use.
type SelectorEnv struct {
	// Steps is the work that Match may still do, in the unit of [selector.Selector.Cost]. It is negative after Match has
	// run out of steps.
	Steps int

	s Stored
	// receives is the number of earlier deliveries. It stays 0 for a consumer's selector, which tests a message only once.
	receives uint32
	id       []byte
	uris     [2][]byte // buffers for JMSDestination and JMSReplyTo, which one condition can compare
	get      func(name string) (selector.Value, bool)

	// lookups holds the first results for the current message, because a topic's selectors mostly test the same few names.
	lookups     [4]lookup
	lookupCount int
	fromRecord  bool // the latest value is an attribute's, so it does not point into one of the buffers
}

// lookup is a result of SelectorEnv.Value.
type lookup struct {
	name  string
	value selector.Value
	found bool
	steps int
}

// NewSelectorEnv returns an environment with no message loaded.
func NewSelectorEnv() *SelectorEnv {
	x := &SelectorEnv{id: make([]byte, 0, 36)}
	x.get = x.cachedValue
	return x
}

// ErrSelectorWork reports that [Stored.Selected] needed too much work for one message.
var ErrSelectorWork = fmt.Errorf("%w: the selector needs too much work for the headers of a message; "+
	"use fewer LIKE conditions", quota.ErrQuota)

// attributesPerStep is how many attributes a lookup can pass in one step.
const attributesPerStep = 4

// ExtraSteps returns the work that one user's selectors together may do for the current message while other users
// wait, in addition to their cost.
// It grows with the attributes, so that no message can exceed the limit of a few ordinary selectors.
func (x *SelectorEnv) ExtraSteps() int { return ExtraSteps(len(x.s.attributes) + len(x.s.Topic)) }

// ExtraSteps is like [SelectorEnv.ExtraSteps] for filters that can test the given number of bytes.
func ExtraSteps(bytes int) int { return 100_000 + 2*bytes }

// Load makes rec the current message and retains it until Reset.
func (x *SelectorEnv) Load(rec []byte) error {
	x.forgetLookups()
	return Decode(rec, &x.s)
}

// Reset drops the reference to the loaded record.
func (x *SelectorEnv) Reset() {
	x.forgetLookups()
	x.s = Stored{}
}

func (x *SelectorEnv) forgetLookups() {
	clear(x.lookups[:x.lookupCount])
	x.lookupCount = 0
}

// Match reports whether sel matches the current message, and subtracts the work from x.Steps. If x.Steps becomes
// negative, Match returns false without knowing the result.
func (x *SelectorEnv) Match(sel *selector.Selector) bool { return sel.Match(x.get, &x.Steps) }

// Screen returns a screen for the current message. Match reuses the results of its lookups.
func (x *SelectorEnv) Screen() selector.Screen { return selector.Screen{Get: x.get} }

// cachedValue is like Value, but does not search the attributes again for a name. It charges the same steps each time, so
// that whether a selector finishes does not depend on the selectors before it.
func (x *SelectorEnv) cachedValue(name string) (selector.Value, bool) {
	for i := range x.lookupCount {
		if l := &x.lookups[i]; l.name == name {
			x.Steps -= l.steps
			return l.value, l.found
		}
	}
	before := x.Steps
	x.fromRecord = false
	value, found := x.Value(name)
	if x.fromRecord && x.lookupCount < len(x.lookups) {
		x.lookups[x.lookupCount] = lookup{name, value, found, before - x.Steps}
		x.lookupCount++
	}
	return value, found
}

// Value looks up a name used in a selector, such as JMSPriority, in the current message. It returns false if the
// message has no value for that name.
func (x *SelectorEnv) Value(name string) (selector.Value, bool) {
	x.Steps -= int(x.s.attributeCount) / attributesPerStep
	switch name {
	case selector.TopicName:
		return selector.Bytes(x.s.Topic), true
	case "JMSPriority":
		return selector.Int(int64(x.s.Priority)), true
	case "JMSTimestamp":
		return selector.Int(x.s.EnqueuedAt), true
	case "JMSMessageID":
		x.id, _ = x.s.ID.AppendText(x.id[:0])
		return selector.Bytes(x.id), true
	case "JMSXGroupID":
		return selector.Bytes(x.s.Group), len(x.s.Group) > 0
	case "JMSDeliveryMode":
		return x.deliveryMode(), true
	}
	if name, ok := strings.CutPrefix(name, selector.JMSName); ok {
		return x.jmsValue(name)
	}
	if uri, ok := strings.CutPrefix(name, selector.Destination); ok {
		return x.destination(uri)
	}
	if pattern, ok := strings.CutPrefix(name, selector.TopicOutside); ok {
		topic := unsafe.String(unsafe.SliceData(x.s.Topic), len(x.s.Topic)) // avoids a copy for each message
		// Matching can read the topic once for each level of the pattern.
		x.Steps -= (len(pattern) + len(topic)*(1+strings.Count(pattern, "/"))) / 32
		return selector.Bool(true), x.Steps >= 0 && !match.MatchesRoutingPattern(pattern, topic)
	}
	if v, ok := x.extension(name); ok {
		return v, v != selector.Value{}
	}
	if v, ok := x.attribute(name); ok {
		return v, true
	}
	switch name {
	case "JMSCorrelationID":
		return x.jmsValue(name)
	case "JMSType":
		return x.attribute("type")
	case "content-type":
		return selector.Bytes(x.s.ContentType), len(x.s.ContentType) > 0
	case "priority":
		return selector.Int(int64(x.s.Priority)), true
	}
	return selector.Value{}, false
}

// deliveryMode returns JMSDeliveryMode, which defaults to PERSISTENT.
func (x *SelectorEnv) deliveryMode() selector.Value {
	if v, ok := x.attribute("JMSDeliveryMode"); ok {
		return v
	}
	if b, _, ok := x.find("persistent"); ok && string(b) == "false" {
		return selector.String("NON_PERSISTENT")
	}
	return selector.String("PERSISTENT")
}

func (x *SelectorEnv) attribute(name string) (selector.Value, bool) {
	b, typ, ok := x.find(name)
	switch {
	case !ok || bytes.HasPrefix(typ, []byte("Binary")):
		return selector.Value{}, false
	case bytes.HasPrefix(typ, []byte("Number")):
		return selector.Number(b), true
	}
	return selector.Bytes(b), true
}

// find returns the value and type of the first non-system attribute with the given name that is not withheld.
func (x *SelectorEnv) find(name string) (value, typ []byte, ok bool) {
	x.fromRecord = true
	r := change.Reader{Rest: x.s.attributes}
	for range x.s.attributeCount {
		kind := AttributeKind(r.Byte())
		n := r.Bytes()
		typ = r.Bytes()
		value = r.Bytes()
		named := kind != AttributeSystem && string(n) == name
		if named && !x.s.Withheld(&Attribute{Kind: kind, Name: name}, OriginCore) {
			return value, typ, !r.Failed
		}
	}
	return nil, nil, false
}

// jmsValue looks up a header or property as a JMS consumer receives it.
func (x *SelectorEnv) jmsValue(name string) (selector.Value, bool) {
	role := JMSProperty
	switch name {
	case "JMSPriority", "JMSXGroupID":
		return x.Value(name)
	case "JMSMessageID":
		e, _ := x.s.Envelope()
		if e.MessageID == nil {
			x.id = x.s.ID.AppendJMS(x.id[:0])
			return selector.Bytes(x.id), true
		}
		return selector.Bytes(e.MessageID), true
	case "JMSTimestamp":
		e, _ := x.s.Envelope()
		return selector.Int(e.Timestamp), true
	case "JMSDeliveryMode":
		if x.s.QoS() == 0 {
			return selector.String("NON_PERSISTENT"), true
		}
		return selector.String("PERSISTENT"), true
	case "JMSCorrelationID":
		role = JMSCorrelationID
	case "JMSType":
		role = JMSType
	case HeaderJMSUserID:
		role = JMSUserID
	case HeaderGroupSeq:
		role = JMSGroupSeq
	case HeaderContentType:
		if len(x.s.ContentType) > 0 {
			return selector.Bytes(x.s.ContentType), true
		}
	}
	if v, ok := x.extension(name); ok {
		return v, v != selector.Value{}
	}
	x.fromRecord = true
	for a := range x.s.AttributeViews {
		if role == JMSProperty && a.Name != name {
			continue
		}
		if x.jmsRole(&a) == role {
			return typedValue(&a, role)
		}
	}
	return selector.Int(0), role == JMSGroupSeq // JMSXGroupSeq defaults to 0
}

// jmsRole converts a stored attribute as [Stored.Headers] does, and returns its role.
func (x *SelectorEnv) jmsRole(a *Attribute) JMSRole {
	x.Steps -= len(a.Name) / 64
	binaryID := a.Name == HeaderCorrelationID && a.IsBinary()
	if a.Name == PropertyCorrelationID || a.Name == PropertyReplyTo || binaryID {
		x.Steps -= len(a.Value) / 16
	}
	if !x.s.resolve(a, OriginCore) {
		return JMSHidden
	}
	toHeader(a)
	return x.s.JMSRole(a)
}

// typedValue returns the value of an attribute with the type that it has in JMS.
func typedValue(a *Attribute, role JMSRole) (selector.Value, bool) {
	switch {
	case role == JMSGroupSeq:
		return selector.Number(a.Value), true
	case role != JMSProperty:
	case a.Type == TypeBoolean:
		return selector.Bool(string(a.Value) == "true"), true
	case strings.HasPrefix(a.Type, "Number"):
		return selector.Number(a.Value), true
	case strings.HasPrefix(a.Type, "Binary"):
		return selector.Value{}, false
	}
	return selector.Bytes(a.Value), true
}

// Selected reports whether sel matches the message, which has been delivered the given number of times. It returns
// ErrSelectorWork if that takes too much work to find out.
func (m *Stored) Selected(sel *selector.Selector, receives uint32) (bool, error) {
	if sel == nil {
		return true, nil
	}
	x := NewSelectorEnv()
	x.s = *m
	x.receives = receives
	x.Steps = sel.Cost() + x.ExtraSteps()
	if ok := x.Match(sel); x.Steps >= 0 {
		return ok, nil
	}
	return false, ErrSelectorWork
}
