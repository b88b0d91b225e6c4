package convert

import (
	"cmp"
	"fmt"
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/bulk"
)

// annotationSource names the queue from which a dead letter came, as in Artemis.
const annotationSource = "x-opt-ORIG-QUEUE"

// Encoder encodes deliveries. The zero value is ready to use. It is not safe for concurrent use.
type Encoder struct {
	private
	fields [numFields]wire.Value
	// The added annotations and the application properties are the encoded elements of maps.
	added, application       []byte
	numAdded, numApplication int
	values                   []byte          // holds the fields that are not taken from the envelope
	names                    map[string]bool // of the application properties
	body                     []byte          // the stored body, or its translation
	peer                     Peer            // LeaseMQ for a consumer
	err                      error           // the first reason why the encoded message lacks something
	topicSet                 bool            // setTopic has replaced the sender's address
	jms                      bool            // the consumer is a JMS client
	view                     JMSView         // valid if jms is set
	split                    *Tail           // see SplitNext
}

// Tail is the end of an encoded message that has a large body.
type Tail struct{ Body, Footer []byte }

// SplitNext avoids copying the next message's body if it has at least push.LargeBody bytes. The encoder then appends only
// what precedes the body, and stores the rest in t.
func (e *Encoder) SplitNext(t *Tail) { e.split = t }

// Append appends the encoded message of a delivery. The time now and the result expiresAt are in Unix milliseconds. The
// latter is the time from which a client may consider the message expired, or 0.
func (e *Encoder) Append(b []byte, d *core.Delivery, now int64) (_ []byte, expiresAt int64) {
	b, expiresAt, _ = e.append(b, d, now, nil) // a consumer gets as much of the message as can be converted
	return b, expiresAt
}

// AppendForJMS is like Append, and adds the properties that describe the delivery to a JMS application.
func (e *Encoder) AppendForJMS(b []byte, d *core.Delivery, now int64, view JMSView) (_ []byte, expiresAt int64) {
	e.jms = true
	e.view = view
	return e.Append(b, d, now)
}

// JMSView is what a JMS client is told about a delivery.
type JMSView struct {
	Count   uint32 // of earlier deliveries
	Retry   bool   // see destination.Retries
	DelayMS int64  // of a retry
}

const groupFirstProperty = "JMSXGroupFirstForConsumer"

// describeForJMS adds the properties of AppendForJMS.
func (e *Encoder) describeForJMS(d *core.Delivery, view JMSView) {
	if view.Retry && e.addName(destination.RedeliveryDelayProperty) {
		e.application = wire.AppendNumber(e.application, wire.CodeLong, uint64(view.DelayMS))
	}
	if d.FirstOfGroup && e.addName(groupFirstProperty) {
		e.application = wire.AppendBool(e.application, true)
	}
	e.reserveName(groupFirstProperty) // a message that an application has forwarded can have a stale value
}

// DeliveryCount returns the number of a message's earlier deliveries that count; see core.MessageState.Redeliveries.
func DeliveryCount(d *core.Delivery) uint32 {
	earlier := d.State.Redeliveries()
	if d.Redelivered {
		return max(earlier, 1) // clients derive JMSRedelivered from the count
	}
	return earlier
}

// append implements Append and, if hop is not nil, Forward.
func (e *Encoder) append(b []byte, d *core.Delivery, now int64, hop *Hop) (_ []byte, expiresAt int64, err error) {
	defer e.reset()
	count := DeliveryCount(d)
	jms := e.jms // saved because the reset below clears it
	view := e.view
	split := e.split

	// A message is native if it was sent over AMQP and its envelope can be decoded.
	envelope, enveloped := d.Envelope()
	native := enveloped && d.Origin == core.OriginAMQP
	if native {
		e.private, native = decodePrivate(envelope.Private)
	}
	native = native && fields(e.properties, e.fields[:]) == nil
	if !native {
		e.reset()
	}

	e.body = d.Body
	if hop != nil {
		e.peer = hop.Peer
	}
	if !native {
		e.describeForeign(d, envelope, d.IsText())
	} else if e.form == formSections && (hop == nil || e.peer != LeaseMQ) {
		e.checkSections()
	}
	if hop != nil {
		e.describeHop(hop)
	} else if !native && len(d.Topic) > 0 && d.Topic[0] != '$' { // the name of a temporary topic is secret
		e.setTopic(destination.TopicName(string(d.Topic)).Text)
	}
	expiresAt = e.setExpiry(d, native)
	if len(d.Group) > 0 && utf8.Valid(d.Group) {
		e.fill(fieldGroup, wire.AppendBytes(e.values, wire.CodeString, d.Group))
	}
	if d.DeadLetter.Source != "" {
		e.annotate(annotationSource, wire.AppendBytes(nil, wire.CodeString, d.DeadLetter.Source))
	}
	if jms {
		count = view.Count
		e.describeForJMS(d, view)
	}
	d.Headers(core.OriginAMQP, func(a core.Attribute) bool {
		e.addAttribute(d, &a, native)
		return true
	})
	if e.peer != LeaseMQ {
		e.adapt(d, &envelope, native)
	}
	e.addDuplicateID(hop)

	b = e.appendHeader(b, d, count, expiresAt, now)
	if hop != nil {
		b = hop.appendKey(b)
		e.fields[fieldUserID] = nil // the next broker would compare it with the bridge's user
	}
	b = e.appendAnnotations(b, hop, jms)
	b = appendList(b, wire.TypeProperties, e.fields[:])
	if e.numApplication > 0 {
		var start int
		b, start = wire.BeginCompound(wire.AppendDescriptor(b, wire.TypeApplicationProperties), wire.CodeMap)
		b = wire.EndCompound(append(b, e.application...), start, 2*e.numApplication)
	}
	b = appendBodyHeader(b, e.form, len(e.body))
	if split != nil && len(e.body) >= push.LargeBody {
		split.Body = e.body
		split.Footer = e.appendFooter(nil)
		return b, expiresAt, e.err
	}
	return e.appendFooter(bulk.Append(b, e.body)), expiresAt, e.err
}

func (e *Encoder) appendFooter(b []byte) []byte {
	if !e.footer.IsNull() {
		b = append(wire.AppendDescriptor(b, wire.TypeFooter), e.footer...)
	}
	return b
}

// setExpiry updates the expiry field, and returns the delivery's expiry time in Unix milliseconds, or 0.
func (e *Encoder) setExpiry(d *core.Delivery, native bool) int64 {
	sent, _ := e.fields[fieldExpiry].Int()
	expiresAt := destination.Expiration(d, sent)
	omittedBySender := native && sent <= 0
	if expiresAt == sent || omittedBySender {
		return expiresAt
	}

	// A client would discard a dead letter that still had its old expiry time.
	e.fields[fieldExpiry] = nil
	if expiresAt != 0 {
		e.fill(fieldExpiry, wire.AppendNumber(e.values, wire.CodeTimestamp, uint64(expiresAt)))
	}
	return expiresAt
}

// fail notes that a part of the message cannot be converted.
func (e *Encoder) fail(err error) {
	if e.err == nil {
		e.err = err
	}
}

// reset drops the references to a message. It keeps only small buffers.
func (e *Encoder) reset() {
	if cap(e.added)+cap(e.application)+cap(e.values) > 1<<10 {
		*e = Encoder{}
	}
	clear(e.names)
	*e = Encoder{added: e.added[:0], application: e.application[:0], values: e.values[:0], names: e.names}
}

// fill sets a field unless it has a value. The argument is e.values with the value appended.
func (e *Encoder) fill(field int, values []byte) {
	if e.fields[field].IsNull() {
		e.fields[field] = values[len(e.values):]
		e.values = values
	}
}

func (e *Encoder) annotate(name string, v wire.Value) {
	e.added = append(wire.AppendBytes(e.added, wire.CodeSymbol, name), v...)
	e.numAdded = e.numAdded + 1
}

// annotateJMS adds one of the annotations of the AMQP JMS Mapping, which are bytes.
func (e *Encoder) annotateJMS(name string, n uint8) {
	e.annotate(name, wire.Value{byte(wire.CodeByte), n})
}

// describeForeign sets the fields of a message that was not sent over AMQP.
func (e *Encoder) describeForeign(d *core.Delivery, envelope message.Envelope, text bool) {
	kind := e.translateBody(d, &envelope, text)
	// Without this annotation, Qpid JMS chooses the type by the content type, and may deserialize the body.
	e.annotateJMS(transcode.KindAnnotation, uint8(kind))
	if !utf8.Valid(envelope.MessageID) || envelope.MessageID == nil {
		envelope.MessageID = d.ID.AppendJMS(nil)
	}
	e.fill(fieldMessageID, wire.AppendBytes(e.values, wire.CodeString, envelope.MessageID))
	e.fill(fieldCreated, wire.AppendNumber(e.values, wire.CodeTimestamp, uint64(envelope.Timestamp)))
	if kind == transcode.Map || kind == transcode.Stream {
		return // the stored content type names OpenWire's encoding
	}
	if len(d.ContentType) > 0 && wire.ValidSymbol(d.ContentType) {
		e.fill(fieldContentType, wire.AppendBytes(e.values, wire.CodeSymbol, d.ContentType))
	}
}

// translateBody sets the body of a message that was not sent over AMQP, and its form. It returns the JMS type.
func (e *Encoder) translateBody(d *core.Delivery, envelope *message.Envelope, text bool) transcode.Kind {
	body, typed := transcode.Describe(&d.Stored, envelope)
	e.form = formData
	switch {
	case !typed && text:
		e.form = formString
		return transcode.Text
	case !typed:
		return transcode.Bytes
	case body.Kind == transcode.Map, body.Kind == transcode.Stream:
		section, err := e.translator().Body(body.Kind, d.Body)
		if err != nil {
			e.fail(fmt.Errorf("convert the body: %w", err))
			return transcode.Bytes
		}
		e.form = formSections
		e.body = section
	case body.Kind != transcode.Object:
		e.form = formNull
	case body.Null:
		e.body = []byte(transcode.NullObject)
	}
	return body.Kind
}

// checkSections turns an encoded body into bytes if it is malformed, has invalid text, or is so deeply nested that it could
// overflow a client's stack.
func (e *Encoder) checkSections() {
	var err error
	for rest := e.body; len(rest) > 0 && err == nil; {
		var section wire.Value
		if section, rest, err = wire.Cut(rest); err == nil {
			err = section.CheckText()
		}
	}
	if err != nil {
		e.fail(fmt.Errorf("the body: %w", err))
		e.form = formData
		e.fields[fieldContentType] = wire.Symbol(sectionsType)
		e.annotations = withKind(e.annotations, transcode.Bytes)
	}
}

func (e *Encoder) translator() transcode.ToAMQP {
	return transcode.ToAMQP{ByteArrays: e.peer.servesJMS(), Flat: e.peer == Artemis}
}

func (e *Encoder) setTopic(address string) {
	e.fields[fieldTo] = nil
	e.topicSet = true
	e.fill(fieldTo, wire.AppendBytes(e.values, wire.CodeString, address))
	e.annotateJMS(annotationTo, uint8(destination.Topic))
}

// addAttribute adds a field or an application property. The first value of a name wins, as in selectors.
func (e *Encoder) addAttribute(d *core.Delivery, a *core.Attribute, native bool) {
	switch role := d.JMSRole(a); {
	case native && a.Kind == core.AttributeSystem && a.Type == transcode.TypeAMQPProperty:
		key, rest, _ := wire.Cut(a.Value)
		v, _, err := wire.Cut(rest)
		err = cmp.Or(err, v.CheckText())
		if err != nil {
			e.fail(fmt.Errorf("the property %.100q: %w", key.Content(), err))
		} else if e.addName(string(key.Content())) {
			e.application = append(e.application, v...)
			e.checkProperty(string(key.Content()), v, native)
		}
	case d.Origin == core.OriginOpenWire && a.Kind == core.AttributeSystem && a.Type == transcode.TypeOpenWireProperty:
		name, v, err := e.translator().Property(a.Value)
		if err != nil {
			e.fail(fmt.Errorf("convert the property %.100q: %w", name, err))
		} else if !d.UnverifiedIdentity(name) && e.addName(name) {
			e.application = append(e.application, v...)
			e.checkProperty(name, v, native)
		}
	case native && a.Kind == core.AttributeSystem && a.Name == message.RenamedAttribute:
		if !e.topicSet && len(d.Topic) > 0 && d.Topic[0] != '$' {
			e.setTopic(destination.TopicName(string(d.Topic)).Text)
		}
	case role == message.JMSProperty:
		if e.addName(a.Name) {
			start := len(e.application)
			e.application = appendValue(e.application, a)
			e.checkProperty(a.Name, e.application[start:], native)
		}
	case role == message.JMSUserID:
		e.fields[fieldUserID] = nil // the sender may have left it empty
		e.fill(fieldUserID, wire.AppendBytes(e.values, wire.CodeBinary, a.Value))
	case native: // the envelope has the other fields
	case role == message.JMSCorrelationID:
		e.fill(fieldCorrelationID, appendID(e.values, string(a.Value)))
	case role == message.JMSGroupSeq:
		n, _ := strconv.ParseInt(string(a.Value), 10, 32) // 0 if invalid, and clamped if out of range
		e.fill(fieldGroupSequence, wire.AppendNumber(e.values, wire.CodeUint, uint64(uint32(n))))
	case role == message.JMSHidden:
	case !utf8.Valid(a.Value):
		e.fail(fmt.Errorf("the header %s is not UTF-8", a.Name))
	case role == message.JMSType:
		e.fill(fieldSubject, wire.AppendBytes(e.values, wire.CodeString, a.Value))
	case role == message.JMSReplyTo && e.fields[fieldReplyTo].IsNull():
		if n, ok := destination.ParseReplyTo(string(a.Value)); ok {
			e.fill(fieldReplyTo, wire.AppendBytes(e.values, wire.CodeString, Address(n)))
			e.annotateJMS(annotationReplyTo, uint8(n.Kind))
		}
	}
}

// addName starts an application property, unless its name is invalid or taken. The caller must append the value.
func (e *Encoder) addName(name string) bool {
	if !utf8.ValidString(name) {
		e.fail(fmt.Errorf("the name of the property %.100q is not UTF-8", name))
		return false
	}
	bare := strings.TrimSpace(name)
	if e.names[name] || bare == message.HeaderJMSUserID || bare == message.PropertyClientID {
		return false
	}
	e.reserveName(name)
	e.application = wire.AppendBytes(e.application, wire.CodeString, name)
	e.numApplication = e.numApplication + 1
	return true
}

// reserveName makes addName refuse the name.
func (e *Encoder) reserveName(name string) {
	if e.names == nil {
		e.names = map[string]bool{}
	}
	e.names[name] = true
}

func (e *Encoder) appendHeader(b []byte, d *core.Delivery, count uint32, expiresAt, now int64) []byte {
	b, start := wire.BeginCompound(wire.AppendDescriptor(b, wire.TypeHeader), wire.CodeList)
	priority := d.Priority
	if priority == core.MaxPriority {
		priority = max(priority, e.priority)
	}
	b = wire.AppendNumber(wire.AppendBool(b, d.QoS() > 0), wire.CodeUbyte, uint64(priority))
	if left := d.ExpiresAt - now; expiresAt != 0 && left <= math.MaxUint32 {
		b = wire.AppendNumber(b, wire.CodeUint, uint64(max(left, 1)))
	} else {
		b = wire.AppendNull(b)
	}
	return wire.EndCompound(wire.AppendNumber(wire.AppendNull(b), wire.CodeUint, uint64(count)), start, 5)
}

// appendAnnotations appends the sender's message annotations, followed by those of the broker.
func (e *Encoder) appendAnnotations(b []byte, hop *Hop, jms bool) []byte {
	if e.numAdded == 0 && e.annotations.IsNull() {
		return b
	}
	b, start := wire.BeginCompound(wire.AppendDescriptor(b, wire.TypeMessageAnnotations), wire.CodeMap)
	count := e.numAdded
	for sent := e.annotations.Elements(wire.CodeMap); sent.Left > 0; {
		key := sent.Next()
		v := sent.Next()
		name := string(key.Content())
		newSource := e.numAdded > 0 && name == annotationSource
		newTo := e.topicSet && name == annotationTo
		replaced := newSource || newTo || hop.replaces(name) || isInstruction(name, jms)
		if sent.Err == nil && !replaced {
			b = append(append(b, key...), v...)
			count = count + 1
		}
	}
	return wire.EndCompound(append(b, e.added...), start, 2*count)
}

// isInstruction reports whether a message annotation would delay or repeat the message again if a consumer forwarded it.
func isInstruction(annotation string, jms bool) bool {
	switch annotation {
	case "x-opt-delivery-time":
		return !jms // a JMS client shows it as JMSDeliveryTime, and replaces it in every send
	case "x-opt-delivery-delay", "x-opt-delivery-repeat", "x-opt-delivery-period", "x-opt-delivery-cron":
		return true
	}
	return false
}

// appendList appends a described list without its trailing nulls. It appends nothing if all fields are null.
func appendList(b []byte, d wire.Descriptor, list []wire.Value) []byte {
	for len(list) > 0 && list[len(list)-1].IsNull() {
		list = list[:len(list)-1]
	}
	if len(list) == 0 {
		return b
	}
	b, start := wire.BeginCompound(wire.AppendDescriptor(b, d), wire.CodeList)
	for _, v := range list {
		b = append(b, v...)
		if len(v) == 0 {
			b = wire.AppendNull(b)
		}
	}
	return wire.EndCompound(b, start, len(list))
}

// appendBodyHeader appends what precedes a body of n bytes.
func appendBodyHeader(b []byte, form transcode.Form, n int) []byte {
	switch {
	case form == formSections:
		return b
	case form == formString:
		return wire.AppendLength(wire.AppendDescriptor(b, wire.TypeValue), wire.CodeString, n)
	case form == formBinary:
		return wire.AppendLength(wire.AppendDescriptor(b, wire.TypeValue), wire.CodeBinary, n)
	case form == formNull && n == 0: // an interceptor may have added a body
		return wire.AppendNull(wire.AppendDescriptor(b, wire.TypeValue))
	}
	return wire.AppendLength(wire.AppendDescriptor(b, wire.TypeData), wire.CodeBinary, n)
}
