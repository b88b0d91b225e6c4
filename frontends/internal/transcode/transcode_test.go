package transcode_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	amqp "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/internal/transcode"
	"github.com/leasemq/broker/frontends/openwire/jms"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

const (
	now              = 1_700_000_000_000
	serialized       = "\xac\xed\x00\x05t\x00\x01x" // the string "x"
	contentTypeField = 6
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// store returns m as a queue would deliver it.
func store(m core.Message) *core.Delivery {
	var d core.Delivery
	if err := message.Decode(message.AppendRecord(nil, &m, m.ID, m.CountedBytes(), now, 0), &d.Stored); err != nil {
		panic(err)
	}
	return &d
}

func sendOpenWire(m openwire.Message) *core.Delivery {
	return store(must(jms.ToCore(&m, jms.Options{Now: now})))
}

func parseAMQP(payload []byte, from convert.Peer) (core.Message, error) {
	var s convert.Sections
	if err := s.Parse(payload); err != nil {
		return core.Message{}, err
	}
	s.AdaptFrom(from)
	return s.ToCore(convert.Options{MaxBodyBytes: core.MaxBodyBytes, Now: now})
}

func sendAMQP(sections ...amqp.Value) *core.Delivery {
	return store(must(parseAMQP(slices.Concat(sections...), convert.LeaseMQ)))
}

func receiveOpenWire(d *core.Delivery) (m openwire.Message) {
	jms.FromCore(d, &m)
	return m
}

func receiveAMQP(d *core.Delivery) *amqptest.Delivery {
	payload, _ := new(convert.Encoder).Append(nil, d, now)
	return &amqptest.Delivery{Payload: payload}
}

func forward(d *core.Delivery, to convert.Peer) (*amqptest.Delivery, error) {
	payload, err := new(convert.Encoder).Forward(nil, d, now, &convert.Hop{Peer: to})
	return &amqptest.Delivery{Payload: payload}, err
}

func kindOf(d *amqptest.Delivery) transcode.Kind {
	n, ok := d.Section(amqp.TypeMessageAnnotations).Lookup(transcode.KindAnnotation).Int()
	if !ok {
		return math.MaxUint8
	}
	return transcode.Kind(n)
}

func value(v amqp.Value) amqp.Value { return amqptest.Described(amqp.TypeValue, v) }

func data(s string) amqp.Value {
	return amqptest.Described(amqp.TypeData, amqp.AppendBytes(nil, amqp.CodeBinary, s))
}

func annotated(kind transcode.Kind) amqp.Value {
	return amqptest.Described(amqp.TypeMessageAnnotations, amqp.Map(amqp.Symbol(transcode.KindAnnotation), amqp.Value{byte(amqp.CodeByte), byte(kind)}))
}

func contentType(name string) amqp.Value {
	return amqptest.Described(amqp.TypeProperties, amqptest.List(nil, nil, nil, nil, nil, nil, amqp.Symbol(name)))
}

func primitiveMap(m ...openwire.Property) []byte { return must(openwire.AppendMap(nil, m)) }

func stream(values ...any) (b []byte) {
	for _, v := range values {
		b = openwire.AppendValue(b, v)
	}
	return b
}

// nested returns an AMQP list with the given number of levels.
func nested(levels int) (v amqp.Value) {
	const header = 9
	for level := levels - 1; level > 0; level-- {
		v = binary.BigEndian.AppendUint32(append(v, byte(amqp.CodeList)), uint32(header*level-4))
		v = binary.BigEndian.AppendUint32(v, 1)
	}
	return append(v, 0x45)
}

func scalars() []any {
	return []any{
		nil, true, int8(-8), int16(-16), int32(-32), int64(math.MinInt64), float32(1.5), math.Inf(-1), openwire.Char('€'),
		"", "\x00é😀", strings.Repeat("é", 40_000),
		[]byte{0, 255},
	}
}

func everyValue() (m openwire.Map) {
	for i, v := range append(scalars(), []any{int32(1), []byte{1}, []any{}}, openwire.Map{{Name: "😀", Value: []byte{2}}}) {
		m = append(m, openwire.Property{Name: string(rune('a' + i)), Value: v})
	}
	return m
}

func TestOpenWireMessagesSurviveAMQP(t *testing.T) {
	properties := primitiveMap(everyValue()...)
	for name, c := range map[string]struct {
		kind    transcode.Kind
		content []byte
	}{
		"no body":      {transcode.Message, nil},
		"null text":    {transcode.Text, nil},
		"empty text":   {transcode.Text, openwire.AppendText(nil, "")},
		"bytes":        {transcode.Bytes, []byte("text")},
		"map":          {transcode.Map, properties},
		"empty map":    {transcode.Map, nil},
		"stream":       {transcode.Stream, stream(scalars()...)},
		"long stream":  {transcode.Stream, bytes.Repeat(stream(int32(1)), 100_000)},
		"empty stream": {transcode.Stream, nil},
		"object":       {transcode.Object, []byte(serialized)},
		"null object":  {transcode.Object, nil},
	} {
		d := receiveAMQP(sendOpenWire(openwire.Message{Kind: c.kind.OpenWire(), Content: c.content, Properties: properties}))
		if kindOf(d) != c.kind {
			t.Errorf("%s: the AMQP message has the type %d, want %d", name, kindOf(d), c.kind)
		}
		got := receiveOpenWire(sendAMQP(d.Payload))
		if got.Kind != c.kind.OpenWire() || !reflect.DeepEqual(got.Content, c.content) {
			t.Errorf("%s: got the type %d and the content %.100q", name, got.Kind, got.Content)
		}
		if !bytes.Equal(got.Properties, properties) {
			t.Errorf("%s: got the properties %.500v", name, must(openwire.DecodeMap(got.Properties)))
		}
	}
}

func TestAMQPEncodingOfMapsAndStreams(t *testing.T) {
	one := openwire.Message{Kind: openwire.TypeMapMessage, Content: primitiveMap(openwire.Property{Name: "k", Value: []any{openwire.Char('c'), []byte{7}}})}
	two := openwire.Message{Kind: openwire.TypeStreamMessage, Content: stream("😀", []byte{7})}
	for _, c := range []struct {
		m    openwire.Message
		peer convert.Peer
		want string
	}{
		{one, convert.LeaseMQ, "\x00\x53\x77\xc1\x0f\x02\xa1\x01k\xc0\x09\x02\x73\x00\x00\x00c\xa0\x01\x07"},
		{two, convert.LeaseMQ, "\x00\x53\x76\xc0\x0a\x02\xa1\x04😀\xa0\x01\x07"},
		{two, convert.ActiveMQ, "\x00\x53\x76\xc0\x12\x02\xa1\x04😀\xf0\x00\x00\x00\x06\x00\x00\x00\x01\x51\x07"},
	} {
		d := must(forward(sendOpenWire(c.m), c.peer))
		if !bytes.HasSuffix(d.Payload, []byte(c.want)) || !d.Field(amqp.TypeProperties, contentTypeField).IsNull() {
			t.Errorf("got %q, want no content type and the body %q", d.Payload, c.want)
		}
	}
}

func TestTypeOfAMQPMessage(t *testing.T) {
	text, object := amqptest.String, contentType(transcode.ObjectContentType)
	unsigned := value(amqp.Map(text("k"), amqp.AppendNumber(nil, amqp.CodeUint, 1)))
	symbolKey := value(amqp.Map(amqp.Symbol("k"), text("v")))
	wideChar := value(amqptest.List(amqp.AppendNumber(nil, amqp.CodeChar, '😀')))
	listInList := value(nested(2))
	for name, c := range map[string]struct {
		sections []amqp.Value
		kind     transcode.Kind
		content  []byte
	}{
		"no body":            {[]amqp.Value{contentType("")}, transcode.Message, nil},
		"null":               {[]amqp.Value{value(amqp.AppendNull(nil))}, transcode.Text, nil},
		"map":                {[]amqp.Value{value(amqp.Map(text("k"), amqp.Value("\x54\xff")))}, transcode.Map, primitiveMap(openwire.Property{Name: "k", Value: int32(-1)})},
		"list":               {[]amqp.Value{value(amqptest.List(text("a"), amqp.Value("\xe0\x03\x01\x51\x07")))}, transcode.Stream, stream("a", []byte{7})},
		"modified UTF-8":     {[]amqp.Value{value(amqptest.List(text("\xc0\x80")))}, transcode.Stream, stream("\x00")},
		"object":             {[]amqp.Value{object, data(serialized)}, transcode.Object, []byte(serialized)},
		"null object":        {[]amqp.Value{object, data("")}, transcode.Object, nil},
		"annotated as bytes": {[]amqp.Value{annotated(transcode.Bytes), object, data(serialized)}, transcode.Bytes, []byte(serialized)},
		"unsigned value":     {[]amqp.Value{unsigned}, transcode.Bytes, unsigned},
		"symbol as a key":    {[]amqp.Value{symbolKey}, transcode.Bytes, symbolKey},
		"wide char":          {[]amqp.Value{wideChar}, transcode.Bytes, wideChar},
		"list in a list":     {[]amqp.Value{listInList}, transcode.Bytes, listInList},
	} {
		if got := receiveOpenWire(sendAMQP(c.sections...)); got.Kind != c.kind.OpenWire() || !reflect.DeepEqual(got.Content, c.content) {
			t.Errorf("%s: got the type %d and the content %q, want %d and %q", name, got.Kind, got.Content, c.kind.OpenWire(), c.content)
		}
	}
}

func peers() []convert.Peer {
	return []convert.Peer{convert.LeaseMQ, convert.ActiveMQ, convert.Artemis, convert.RabbitMQ, convert.OtherPeer}
}

func TestContentTypeNeverChoosesTheMessageType(t *testing.T) {
	for _, origin := range []core.Origin{core.OriginSTOMP, core.OriginMQTT, core.OriginSQS, core.OriginAdmin, core.OriginPlugin} {
		for name, body := range map[string][]byte{
			transcode.ObjectContentType: []byte(serialized), "application/x-openwire-map": primitiveMap(everyValue()...),
			"application/x-openwire-stream": stream(int8(-1)), "application/x-amqp-sections": value(amqp.Map()),
		} {
			d := store(core.Message{Origin: origin, ContentType: name, Body: body})
			for _, peer := range peers() {
				// A second broker may pass the message on.
				for _, d := range []*core.Delivery{d, sendAMQP(must(forward(d, convert.LeaseMQ)).Payload)} {
					sent := must(forward(d, peer))
					if peer != convert.LeaseMQ && string(sent.Field(amqp.TypeProperties, contentTypeField).Content()) == transcode.ObjectContentType {
						t.Errorf("origin %d: peer %d gets the content type of an object", origin, peer)
					}
					back := store(must(parseAMQP(sent.Payload, peer)))
					got := receiveOpenWire(back)
					if got.Kind != openwire.TypeBytesMessage || kindOf(receiveAMQP(back)) != transcode.Bytes || !bytes.Equal(got.Content, body) ||
						must(openwire.DecodeMap(got.Properties)).Get("content-type") != name {
						t.Errorf("origin %d, peer %d: %s came back with the type %d and the properties %q", origin, peer, name, got.Kind, got.Properties)
					}
				}
			}
		}
	}
	// RabbitMQ passes on the content type of its STOMP and MQTT senders.
	d := store(must(parseAMQP(slices.Concat(contentType(transcode.ObjectContentType), data(serialized)), convert.RabbitMQ)))
	if receiveOpenWire(d).Kind != openwire.TypeBytesMessage || kindOf(receiveAMQP(d)) != transcode.Bytes {
		t.Error("a message from RabbitMQ became an object by its content type")
	}
}

func TestForwardFailsInsteadOfDamaging(t *testing.T) {
	attribute := func(name, dataType string) *core.Delivery {
		return store(core.Message{Origin: core.OriginSQS, Attributes: []core.Attribute{{Name: name, Type: dataType, Value: []byte("true")}}})
	}
	deep := append(openwire.AppendCount(nil, 1), "\x00\x00"+strings.Repeat("\x0c\x00\x00\x00\x01", 20_000)+"\x00"...)
	for name, c := range map[string]struct {
		d     *core.Delivery
		peers []convert.Peer
	}{
		"truncated map":     {sendOpenWire(openwire.Message{Kind: openwire.TypeMapMessage, Content: []byte{0, 0, 0, 1, 0}}), peers()},
		"deep map":          {sendOpenWire(openwire.Message{Kind: openwire.TypeMapMessage, Content: deep}), peers()},
		"list property":     {sendOpenWire(openwire.Message{Properties: primitiveMap(openwire.Property{Name: "l", Value: []any{}})}), []convert.Peer{convert.Artemis}},
		"invalid name":      {attribute("\xff", "String"), peers()},
		"binary property":   {attribute("b", "Binary"), []convert.Peer{convert.ActiveMQ}},
		"reserved property": {attribute("JMS_AMQP_NATIVE", message.TypeBoolean), []convert.Peer{convert.ActiveMQ, convert.Artemis}},
	} {
		for _, peer := range peers() {
			if _, err := forward(c.d, peer); (err != nil) != slices.Contains(c.peers, peer) {
				t.Errorf("%s, peer %d: got the error %v", name, peer, err)
			}
		}
		if got := receiveAMQP(c.d); got.Body() != string(c.d.Body) {
			t.Errorf("%s: a consumer did not get the stored bytes", name)
		}
	}
}

func TestActiveMQGetsOnlyTheIDsOfRequests(t *testing.T) {
	const messageIDField = 0
	for name, c := range map[string]struct {
		d    *core.Delivery
		want bool
	}{
		"STOMP":            {store(core.Message{Origin: core.OriginSTOMP}), false},
		"OpenWire":         {sendOpenWire(openwire.Message{}), false},
		"OpenWire request": {sendOpenWire(openwire.Message{ReplyTo: openwire.Destination{Kind: openwire.Queue, Name: "replies"}}), true},
	} {
		for _, peer := range []convert.Peer{convert.ActiveMQ, convert.Artemis} {
			id := must(forward(c.d, peer)).Field(amqp.TypeProperties, messageIDField)
			if want := c.want || peer != convert.ActiveMQ; id.IsNull() == want {
				t.Errorf("%s to peer %d: got the ID %q, want one: %t", name, peer, id, want)
			}
		}
	}
}

func TestSTOMPReplyAddressesCrossRabbitMQ(t *testing.T) {
	const replyToField = 4
	for header, want := range map[string]openwire.Destination{
		"/queue/replies":    {Kind: openwire.Queue, Name: "replies"},
		"/topic/replies.eu": {Kind: openwire.Topic, Name: "replies.eu"},
	} {
		d := store(core.Message{Origin: core.OriginSTOMP, Attributes: []core.Attribute{{Name: message.HeaderReplyTo, Value: []byte(header)}}})
		if got := must(forward(d, convert.RabbitMQ)).Field(amqp.TypeProperties, replyToField).Content(); string(got) != header {
			t.Errorf("RabbitMQ gets the reply address %q, want %q", got, header)
		}
		wrapped := amqp.AppendBytes(nil, amqp.CodeString, "/queues/"+url.PathEscape(header))
		properties := amqptest.Described(amqp.TypeProperties, amqptest.List(nil, nil, nil, nil, wrapped))
		if got := receiveOpenWire(store(must(parseAMQP(slices.Concat(properties, data("")), convert.RabbitMQ)))).ReplyTo; got != want {
			t.Errorf("%s from RabbitMQ: got %+v, want %+v", header, got, want)
		}
	}
}

func TestValuesThatWouldBreakAClientAreRefused(t *testing.T) {
	section, key := amqptest.Described, amqp.Symbol("k")
	for place, wrap := range map[string]func(amqp.Value) amqp.Value{
		"application property": func(v amqp.Value) amqp.Value { return section(amqp.TypeApplicationProperties, amqp.Map(key, v)) },
		"annotation":           func(v amqp.Value) amqp.Value { return section(amqp.TypeMessageAnnotations, amqp.Map(key, v)) },
		"field":                func(v amqp.Value) amqp.Value { return section(amqp.TypeProperties, amqptest.List(v)) },
		"footer":               func(v amqp.Value) amqp.Value { return section(amqp.TypeFooter, amqp.Map(key, v)) },
	} {
		for name, v := range map[string]amqp.Value{
			"deep list":        nested(20_000),
			"deep descriptors": amqptest.List(amqp.Value(strings.Repeat("\x00\x40", 20_000) + "\x40")),
			"hidden elements":  append(amqp.Value("\xc0\x03\x01"), 0x40, 0x40),
			"endless array":    amqp.Value("\xf0\x00\x00\x00\x05\x7f\xff\xff\xff\x40"),
		} {
			if _, err := parseAMQP(wrap(v), convert.LeaseMQ); !errors.Is(err, amqp.ErrMalformed) {
				t.Errorf("%s as a %s: got %v, want ErrMalformed", name, place, err)
			}
		}
		if _, err := parseAMQP(wrap(nested(amqp.MaxDepth)), convert.LeaseMQ); err != nil {
			t.Errorf("a %s with %d levels: %v", place, amqp.MaxDepth, err)
		}
	}
}

func TestDeeplyNestedBodyIsDeliveredAsBytes(t *testing.T) {
	body := value(amqp.Map(amqptest.String("k"), nested(20_000)))
	d := sendAMQP(annotated(transcode.Map), body)
	if got := receiveAMQP(d); kindOf(got) != transcode.Bytes || !bytes.Equal(got.Section(amqp.TypeData).Content(), body) {
		t.Errorf("an AMQP consumer got %.200q", got.Payload)
	}
	if got := receiveOpenWire(d); got.Kind != openwire.TypeBytesMessage || !bytes.Equal(got.Content, body) {
		t.Errorf("an OpenWire consumer got the type %d", got.Kind)
	}
	for _, peer := range peers() {
		if got, err := forward(d, peer); (err == nil) != (peer == convert.LeaseMQ) || !bytes.HasSuffix(got.Payload, body) {
			t.Errorf("peer %d: got the error %v", peer, err)
		}
	}
}

func TestTranslatedPropertiesCannotPassForAnIdentity(t *testing.T) {
	for _, name := range []string{"user-id", "JMSXUserID "} {
		d := receiveAMQP(sendOpenWire(openwire.Message{Properties: primitiveMap(openwire.Property{Name: name, Value: openwire.Char('r')})}))
		m := receiveOpenWire(sendAMQP(amqptest.Described(amqp.TypeApplicationProperties, amqp.Map(amqptest.String(name), amqptest.List()))))
		if !d.Section(amqp.TypeApplicationProperties).IsNull() || m.Properties != nil {
			t.Errorf("the property %q was delivered", name)
		}
	}
}

// FuzzToAMQP checks that every translation is valid, bounded, and can be translated back.
func FuzzToAMQP(f *testing.F) {
	f.Add(true, primitiveMap(everyValue()[:11]...))
	f.Add(true, primitiveMap(everyValue()[12:]...))
	f.Add(false, stream(nil, "a", []byte{1}))
	f.Fuzz(func(t *testing.T, isMap bool, content []byte) {
		kind := transcode.Stream
		if isMap {
			kind = transcode.Map
		}
		_, _, _ = transcode.ToAMQP{}.Property(content)
		section, err := transcode.ToAMQP{ByteArrays: true}.Body(kind, content)
		if err != nil {
			return
		}
		if _, err = transcode.OpenWireBody(section); err != nil || amqp.Value(section).Check() != nil || len(section) > 5*len(content)+16 {
			t.Fatalf("got the section %q, and on the way back the error %v", section, err)
		}
	})
}

// FuzzToOpenWire is like FuzzToAMQP for the other direction.
func FuzzToOpenWire(f *testing.F) {
	f.Add([]byte(value(amqp.Map(amqptest.String("k"), amqptest.List(nested(3), amqp.AppendByteArray(nil, []byte{1}))))))
	f.Add([]byte(value(amqptest.List(nil, amqptest.String("a")))))
	f.Fuzz(func(t *testing.T, sections []byte) {
		_ = amqp.Value(sections).Check()
		_, _ = transcode.OpenWireProperty(sections)
		content, err := transcode.OpenWireBody(sections)
		if err != nil {
			return
		}
		body, _ := transcode.DescribeAMQP(transcode.FormSections, nil, nil, sections)
		if _, err = (transcode.ToAMQP{}).Body(body.Kind, content); err != nil || len(content) > 5*len(sections) {
			t.Fatalf("got the content %q, and on the way back the error %v", content, err)
		}
	})
}

func TestSenderCannotChooseTheDestinationAtTheNextBroker(t *testing.T) {
	for peer, name := range map[convert.Peer]string{convert.RabbitMQ: "x-cc", convert.Artemis: "x-opt-routing-type"} {
		text := amqp.AppendBytes(nil, amqp.CodeString, "payments")
		d := sendAMQP(amqptest.Described(amqp.TypeMessageAnnotations, amqp.Map(amqp.Symbol(name), text, amqp.Symbol("x-other"), text)), data("m"))
		annotations := must(forward(d, peer)).Section(amqp.TypeMessageAnnotations)
		if !annotations.Lookup(name).IsNull() || annotations.Lookup("x-other").IsNull() {
			t.Errorf("annotations = %q, want x-other without %s", annotations, name)
		}
	}
}
