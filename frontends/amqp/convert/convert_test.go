package convert_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestAddresses(t *testing.T) {
	for address, want := range map[string]destination.Name{
		"a.b":                        {Kind: destination.Queue, Text: "a.b"},
		"queue://a?consumer.x=1":     {Kind: destination.Queue, Text: "a"},
		"queue:///queue/a":           {Kind: destination.Queue, Text: "/queue/a"},
		"topic://a.>":                {Kind: destination.Topic, Text: "a.>"},
		"temp-queue://ID:a:1":        {Kind: destination.TempQueue, Text: "ID:a:1"},
		"temp-topic://ID:a:1":        {Kind: destination.TempTopic, Text: "ID:a:1"},
		"/queue/a%20b":               {Kind: destination.Queue, Text: "a%20b"},
		"/queues/a%2Fb":              {Kind: destination.Queue, Text: "a/b", Literal: true},
		"/queues/a%2Cb%3F":           {Kind: destination.Queue, Text: "a,b?", Literal: true},
		"/topic/a":                   {Kind: destination.Topic, Text: "a"},
		"/exchanges/amq.topic/a.%2A": {Kind: destination.Topic, Text: "a.*", Literal: true},
	} {
		got, _, err := convert.ParseAddress(address, false)
		back, _, _ := convert.ParseAddress(convert.Address(got), false)
		if err != nil || got != want || back != want {
			t.Errorf("%s names %v (%v), and its own address names %v; want %v", address, got, err, back, want)
		}
		// The capability "topic" applies only to an address without a prefix.
		if got, _, _ = convert.ParseAddress(address, true); (got != want) != (address == "a.b") {
			t.Errorf("%s names %v with the capability", address, got)
		}
	}
	for address, want := range map[string]error{
		"/exchanges/amq.fanout/a": destination.ErrUnsupported, "/queues/%": destination.ErrInvalid, "/exchanges/amq.topic/a%3Fb": destination.ErrInvalid,
	} {
		if _, _, err := convert.ParseAddress(address, false); !errors.Is(err, want) {
			t.Errorf("%s returned %v, want %v", address, err, want)
		}
	}
}

func toCore(payload []byte) (core.Message, error) {
	var s convert.Sections
	if err := s.Parse(payload); err != nil {
		return core.Message{}, err
	}
	return s.ToCore(convert.Options{MaxBodyBytes: 1 << 10, Now: time.Now().UnixMilli()})
}

// deliverer returns a function that stores a message and encodes it for an AMQP client. Its result is nil if the core
// refuses the message or does not deliver it at once.
func deliverer(t testing.TB) func(core.Message) *amqptest.Delivery {
	client, ctx := frontendtest.NewEngine(t).Client(core.Principal{}), context.Background()
	if _, _, err := client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	var encoder convert.Encoder
	return func(m core.Message) *amqptest.Delivery {
		m.Delay = core.Exactly(0)
		_, err := client.Publish(ctx, "q", []core.Message{m}, nil)
		got, _ := client.Receive(ctx, "q", core.ReceiveOptions{}, nil)
		if err != nil || len(got) == 0 {
			return nil
		}
		payload, _ := encoder.Append(nil, &got[0], time.Now().UnixMilli())
		_, _ = client.Settle(ctx, "q", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDelete}}, nil)
		return &amqptest.Delivery{Payload: payload}
	}
}

func data(s string) wire.Value {
	return amqptest.Described(wire.TypeData, wire.AppendBytes(nil, wire.CodeBinary, s))
}

func TestWhatOtherProtocolsSee(t *testing.T) {
	text, list := amqptest.String, amqptest.Described(wire.TypeValue, amqptest.List())
	m, err := toCore(amqptest.Text("body",
		amqptest.Described(wire.TypeProperties, amqptest.List(nil, nil, nil, text("subject"), text("topic://replies"),
			wire.AppendNumber(nil, wire.CodeUlong, 7), wire.Symbol("text/csv"), nil, nil, nil, text("group"))),
		amqptest.Described(wire.TypeApplicationProperties, wire.Map(text("n"), wire.AppendNumber(nil, wire.CodeUint, 5),
			text("JMSXUserID"), text("root"), text("user-id"), text("root"), text("_AMQ_DUPL_ID"), text("once")))))
	var got []string
	for _, a := range m.Attributes {
		if a.Kind != core.AttributeSystem {
			got = append(got, fmt.Sprintf("%s(%s)=%s", a.Name, a.Type, a.Value))
		}
	}
	want := "persistent()=true correlation-id()=ID:AMQP_ULONG:7 reply-to()=/topic/replies type()=subject n(Number.uint)=5 _AMQ_DUPL_ID(String)=once"
	if err != nil || strings.Join(got, " ") != want || string(m.Body) != "body" || m.Group != "group" || m.ContentType != "text/csv" || m.DedupID != "once" {
		t.Errorf("got %+v with the attributes %q and the error %v", m, got, err)
	}
	if m, err := toCore(list); err != nil || m.ContentType != "application/x-amqp-sections" || !bytes.Equal(m.Body, list) {
		t.Errorf("a list became %+v, %v", m, err)
	}
}

func TestHeadersDoNotCountAsProperties(t *testing.T) {
	text := amqptest.String
	headers := amqptest.Described(wire.TypeProperties, amqptest.List(nil, nil, nil, text("subject"), text("replies"), text("id")))
	var pairs []wire.Value
	for i := range core.MaxAttributes + 1 {
		pairs = append(pairs, text(fmt.Sprint("p", i+1)), text("v"))
	}
	withProperties := func(n int) (core.Message, error) {
		return toCore(amqptest.Text("body", headers, amqptest.Described(wire.TypeApplicationProperties, wire.Map(pairs[:2*n]...))))
	}
	m, err := withProperties(core.MaxAttributes)
	if err != nil {
		t.Fatal(err)
	}
	if got := deliverer(t)(m); got == nil || !bytes.Contains(got.Payload, []byte("p256")) {
		t.Error("the last property was not delivered")
	}
	if _, err := withProperties(core.MaxAttributes + 1); !errors.Is(err, core.ErrTooLarge) {
		t.Errorf("got %v for one more, want ErrTooLarge", err)
	}
}

func TestInvalidMessages(t *testing.T) {
	section, value := amqptest.Described, amqptest.Described(wire.TypeValue, amqptest.String("a"))
	for name, tc := range map[string]struct {
		payload []byte
		want    error
	}{
		"not a section":     {amqptest.String("a"), wire.ErrMalformed},
		"truncated":         {value[:len(value)-1], wire.ErrMalformed},
		"two values":        {slices.Concat(value, value), wire.ErrMalformed},
		"mixed bodies":      {slices.Concat(data("a"), value), wire.ErrMalformed},
		"out of order":      {slices.Concat(value, section(wire.TypeHeader, amqptest.List())), wire.ErrMalformed},
		"list for a map":    {section(wire.TypeMessageAnnotations, amqptest.List()), wire.ErrMalformed},
		"name not a string": {section(wire.TypeApplicationProperties, wire.Map(amqptest.List(), amqptest.List())), wire.ErrMalformed},
		"huge count":        {section(wire.TypeApplicationProperties, wire.Value("\xd1\x00\x00\x00\x04\xff\xff\xff\xfe")), wire.ErrMalformed},
		"invalid string":    {section(wire.TypeProperties, amqptest.List(amqptest.String("\xff"))), wire.ErrMalformed},
		"invalid symbol":    {section(wire.TypeMessageAnnotations, wire.Map(wire.Symbol("é"), amqptest.String("a"))), wire.ErrMalformed},
		"large body":        {data(strings.Repeat("x", 1025)), core.ErrTooLarge},
		"large footer":      {section(wire.TypeFooter, wire.Map(wire.Symbol("k"), data(strings.Repeat("x", core.MaxAttributeBytes)))), core.ErrTooLarge},
		"invalid delay":     {section(wire.TypeMessageAnnotations, wire.Map(wire.Symbol("x-opt-delivery-delay"), amqptest.String("soon"))), core.ErrInvalidArgument},
	} {
		if _, err := toCore(tc.payload); !errors.Is(err, tc.want) {
			t.Errorf("%s: got %v, want %v", name, err, tc.want)
		}
	}
}

func TestConsumersGetNoInvalidText(t *testing.T) {
	deliver, section := deliverer(t), amqptest.Described
	all := []core.Message{{Origin: core.OriginSQS, Attributes: []core.Attribute{{Name: "p", Type: "String.symbol", Value: []byte("é")}}}}
	for _, bad := range []wire.Value{amqptest.String("\xff"), wire.Symbol("é"), amqptest.List(amqptest.String("\xff"))} {
		m, err := toCore(slices.Concat(section(wire.TypeApplicationProperties, wire.Map(amqptest.String("p"), bad)), section(wire.TypeValue, bad)))
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, m)
	}
	for _, m := range all {
		for rest := deliver(m).Payload; len(rest) > 0; {
			v, after, err := wire.Cut(rest)
			if err = errors.Join(err, v.CheckText()); err != nil {
				t.Errorf("%+v: %v", m, err)
			}
			rest = after
		}
	}
}

func TestForeignMessageIsTextOrBytesButNeverObject(t *testing.T) {
	const serialized = "application/x-java-serialized-object"
	deliver := deliverer(t)
	enveloped := func(text bool) core.Message {
		id, e := core.NewMessageID(), message.Envelope{MessageID: []byte("ID:a:1"), Text: text, Private: []byte("not for AMQP")}
		return core.Message{ID: id, Origin: core.OriginOpenWire, Body: []byte("a"), Attributes: []core.Attribute{e.Attribute(id)}}
	}
	for name, tc := range map[string]struct {
		m       core.Message
		section wire.Descriptor
		jmsType int64
	}{
		"STOMP text":     {core.Message{Origin: core.OriginSTOMP, Body: []byte("é"), ContentType: serialized}, wire.TypeValue, 5},
		"STOMP object":   {core.Message{Origin: core.OriginSTOMP, Body: []byte("\xac\xed"), ContentType: serialized}, wire.TypeData, 3},
		"MQTT bytes":     {core.Message{Origin: core.OriginMQTT, Body: []byte("\xff")}, wire.TypeData, 3},
		"SQS text":       {core.Message{Origin: core.OriginSQS, Body: []byte("a")}, wire.TypeValue, 5},
		"OpenWire text":  {enveloped(true), wire.TypeValue, 5},
		"OpenWire bytes": {enveloped(false), wire.TypeData, 3},
	} {
		d := deliver(tc.m)
		jmsType, _ := d.Section(wire.TypeMessageAnnotations).Lookup("x-opt-jms-msg-type").Int()
		if !bytes.Equal(d.Section(tc.section).Content(), tc.m.Body) || jmsType != tc.jmsType || !bytes.HasPrefix(d.Field(wire.TypeProperties, 0).Content(), []byte("ID:")) {
			t.Errorf("%s was delivered as %q", name, d.Payload)
		}
	}
}

func TestForeignReplyRestoresTheTypeOfCorrelationID(t *testing.T) {
	deliver := deliverer(t)
	for _, id := range []wire.Value{
		amqptest.String("plain"), wire.AppendNumber(nil, wire.CodeUlong, 7), wire.AppendBytes(nil, wire.CodeBinary, "\xff"), wire.Value("\x980123456789abcdef"),
	} {
		var request convert.Sections
		if err := request.Parse(amqptest.Described(wire.TypeProperties, amqptest.List(id))); err != nil {
			t.Fatal(err)
		}
		d := deliver(core.Message{Origin: core.OriginSTOMP, Attributes: []core.Attribute{
			{Name: "correlation-id", Value: request.MessageID()},
			{Name: "reply-to", Value: []byte("/topic/t")},
			{Name: "color", Value: []byte("red")},
			{Name: "color", Value: []byte("blue")},
		}})
		if !bytes.Equal(d.Field(wire.TypeProperties, 5), id) || string(d.Field(wire.TypeProperties, 4).Content()) != "topic://t" ||
			!bytes.Equal(d.Section(wire.TypeApplicationProperties), wire.Map(amqptest.String("color"), amqptest.String("red"))) {
			t.Errorf("the reply to %x is %q", id, d.Payload)
		}
	}
}

// FuzzMessage checks that the broker delivers every message that it accepts in a valid form and with the same body.
func FuzzMessage(f *testing.F) {
	section, text, n := amqptest.Described, amqptest.String("a"), wire.AppendNumber(nil, wire.CodeUint, 900_000)
	f.Add(amqptest.Text("a"))
	f.Add([]byte(slices.Concat(data("a"), data("b"), section(wire.TypeFooter, wire.Map(text, text)))))
	f.Add([]byte(slices.Concat(
		section(wire.TypeHeader, amqptest.List(nil, n, n)), section(wire.TypeMessageAnnotations, wire.Map(wire.Symbol("x-opt-delivery-delay"), n)),
		section(wire.TypeProperties, amqptest.List(n, nil, text, text, text, text, text, nil, n, n, text, n)),
		section(wire.TypeApplicationProperties, wire.Map(text, n, wire.Symbol("b"), amqptest.List())), section(wire.TypeSequence, amqptest.List(n)),
	)))
	deliver := deliverer(f)
	f.Fuzz(func(t *testing.T, payload []byte) {
		sent, err := toCore(payload)
		if err != nil {
			return
		}
		if d := deliver(sent); d != nil {
			if got, err := toCore(d.Payload); err != nil || !bytes.Equal(got.Body, sent.Body) {
				t.Fatalf("the message was delivered as %q, which has the body %q and the error %v", d.Payload, got.Body, err)
			}
		}
	})
}

func TestDelayPostponesTheExpiry(t *testing.T) {
	const expiryField = 8
	deliver, now := deliverer(t), time.Now().UnixMilli()
	expiry := now + time.Hour.Milliseconds()
	fields := make([]wire.Value, expiryField+1)
	fields[expiryField] = wire.AppendNumber(nil, wire.CodeTimestamp, uint64(expiry))
	properties := amqptest.Described(wire.TypeProperties, amqptest.List(fields...))
	entry := func(section wire.Descriptor, key wire.Value, n int64) wire.Value {
		return amqptest.Described(section, wire.Map(key, wire.AppendNumber(nil, wire.CodeLong, uint64(n))))
	}
	for want, sections := range map[int64][]wire.Value{
		0:    {entry(wire.TypeMessageAnnotations, wire.Symbol("x-opt-delivery-time"), now+3000), properties},
		4000: {entry(wire.TypeMessageAnnotations, wire.Symbol("x-opt-delivery-delay"), 4000), properties},
		5000: {properties, entry(wire.TypeApplicationProperties, amqptest.String("AMQ_SCHEDULED_DELAY"), 5000)},
	} {
		m, err := toCore(amqptest.Text("body", sections...))
		if err != nil {
			t.Fatal(err)
		}
		seen, _ := deliver(m).Field(wire.TypeProperties, expiryField).Int()
		if m.ExpiresAt != expiry+want || seen != expiry+want {
			t.Errorf("the expiry moved by %d ms, and by %d for consumers; want %d", m.ExpiresAt-expiry, seen-expiry, want)
		}
	}
}
