package jms

import (
	"bytes"
	"compress/zlib"
	"errors"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

const now = 1_700_000_000_000

// store returns m as a queue would deliver it.
func store(t *testing.T, m core.Message) *core.Delivery {
	t.Helper()
	if m.TTL > 0 {
		m.ExpiresAt = now + m.TTL.Milliseconds()
	}
	var d core.Delivery
	if err := message.Decode(message.AppendRecord(nil, &m, m.ID, m.CountedBytes(), now, m.ExpiresAt), &d.Stored); err != nil {
		t.Fatal(err)
	}
	return &d
}

func send(t *testing.T, m wire.Message, o Options) *core.Delivery {
	t.Helper()
	converted, err := ToCore(&m, o)
	if err != nil {
		t.Fatal(err)
	}
	return store(t, converted)
}

func receive(d *core.Delivery) (m wire.Message) {
	FromCore(d, &m)
	return m
}

func encode(m wire.Map) []byte {
	b, _ := wire.AppendMap(nil, m)
	return b
}

func one(name string, value any) []byte { return encode(wire.Map{{Name: name, Value: value}}) }

func deflate(prefix, content []byte) []byte {
	b := bytes.NewBuffer(prefix)
	w := zlib.NewWriter(b)
	_, _ = w.Write(content)
	_ = w.Close()
	return b.Bytes()
}

func TestHeadersAndPropertiesRoundTrip(t *testing.T) {
	producer := wire.ProducerID{ConnectionID: "ID:host-1-2:3", SessionID: -1, Value: 5}
	var properties wire.Map
	for i, value := range []any{
		"", "Zürich\x00😀", true, false, int8(-8), int16(16), int32(32), int64(64), int64(math.MinInt64), float32(1.1), 2.0,
		math.SmallestNonzeroFloat64, math.Copysign(0, -1), math.NaN(), float32(math.Inf(-1)), wire.Char('c'), nil,
		[]byte{0, 255},
		[]any{int32(1), "a"},
		wire.Map{{Name: "k", Value: true}},
	} {
		properties = append(properties, wire.Property{Name: string(rune('a' + i)), Value: value})
	}
	for _, name := range []string{"type", "reply-to", "correlation-id", "persistent", "jms"} { // names that the broker also uses
		properties = append(properties, wire.Property{Name: name, Value: "false"})
	}
	want := wire.Message{
		Kind: wire.TypeMessage, ProducerID: producer, MessageID: wire.MessageID{ProducerID: producer, ProducerSequenceID: 6},
		GroupID: "g", GroupSequence: -1, CorrelationID: "c", Persistent: true, Priority: 7, JMSType: "order",
		Timestamp: now - 20, Expiration: now + 60_000, ReplyTo: wire.Destination{Kind: wire.TempQueue, Name: "ID:host:1"},
		Properties: encode(properties), UserID: "ann", BrokerInTime: now,
	}
	if got := receive(send(t, want, Options{UserID: "ann"})); !reflect.DeepEqual(got, want) {
		t.Errorf("got  %+v\nwant %+v", got, want)
	}
}

func TestBodiesRoundTrip(t *testing.T) {
	kinds := []wire.Type{wire.TypeTextMessage, wire.TypeBytesMessage, wire.TypeMapMessage, wire.TypeStreamMessage, wire.TypeObjectMessage}
	for _, kind := range kinds {
		for _, content := range [][]byte{nil, wire.AppendText(nil, ""), wire.AppendText(nil, "a\x00€😀")} {
			sent := []wire.Message{{Kind: kind, Content: content}}
			if content != nil {
				compressed := deflate(nil, content)
				if kind == wire.TypeBytesMessage { // Java clients also compress the unused end of their buffer
					compressed = deflate([]byte{0, 0, 0, byte(len(content))}, append(bytes.Clone(content), 0, 0, 0))
				}
				sent = append(sent, wire.Message{Kind: kind, Content: compressed, Compressed: true})
			}
			for _, m := range sent {
				got := receive(send(t, m, Options{}))
				if got.Kind != kind || !reflect.DeepEqual(got.Content, content) || got.Compressed || got.Properties != nil {
					t.Errorf("sent %+v\ngot  %+v", m, got)
				}
			}
		}
	}
}

func TestInvalidMessagesAreRefused(t *testing.T) {
	bomb := deflate(nil, make([]byte, 1<<20))
	for name, c := range map[string]struct {
		m    wire.Message
		want error
	}{
		"blob":           {wire.Message{Kind: wire.TypeBlobMessage}, destination.ErrUnsupported},
		"cron":           {wire.Message{Properties: one("AMQ_SCHEDULED_CRON", int32(5))}, core.ErrInvalidArgument},
		"unknown action": {wire.Message{Properties: one("AMQ_SCHEDULER_ACTION", "PAUSE")}, destination.ErrUnsupported},
		"huge delay":     {wire.Message{Properties: one("AMQ_SCHEDULED_DELAY", int64(math.MaxInt64))}, core.ErrInvalidArgument},
		"bad properties": {wire.Message{Properties: []byte{0, 0, 0, 9}}, core.ErrInvalidArgument},
		"map bomb":       {wire.Message{Kind: wire.TypeMapMessage, Compressed: true, Content: bomb}, core.ErrTooLarge},
		"text bomb":      {wire.Message{Kind: wire.TypeTextMessage, Compressed: true, Content: bomb}, core.ErrTooLarge},
		"bytes bomb":     {wire.Message{Kind: wire.TypeBytesMessage, Compressed: true, Content: []byte{255, 0, 0, 0}}, core.ErrTooLarge},
		"short bytes":    {wire.Message{Kind: wire.TypeBytesMessage, Compressed: true, Content: deflate([]byte{0, 0, 0, 9}, nil)}, core.ErrInvalidArgument},
	} {
		if _, err := ToCore(&c.m, Options{MaxBodyBytes: 1000}); !errors.Is(err, c.want) {
			t.Errorf("%s: got error %v, want %v", name, err, c.want)
		}
	}
}

func TestDelayAndExpiryUseTheBrokerClock(t *testing.T) {
	const hour = 3_600_000
	for ttl, properties := range map[int64][]byte{
		10_500: one("AMQ_SCHEDULED_DELAY", "1500"), 9000: one("AMQ_SCHEDULED_TIME", int64(now+1500)),
	} {
		m, err := ToCore(&wire.Message{Timestamp: now - hour, Expiration: now - hour + 9000, Properties: properties}, Options{Now: now})
		if err != nil || m.Delay != 1500*time.Millisecond {
			t.Fatalf("got delay %v and error %v, want 1.5s", m.Delay, err)
		}
		if got := receive(store(t, m)); got.Expiration != now+ttl || got.Properties != nil {
			t.Errorf("got %+v, want expiry in %d ms and no scheduling property", got, ttl)
		}
	}
}

func TestRedriveChangesTheMessageID(t *testing.T) {
	d := send(t, wire.Message{Kind: wire.TypeMapMessage, MessageID: parseMessageID("ID:c:1:2:3")}, Options{})
	d.ID = core.NewMessageID()
	if got := receive(d); got.MessageID.String() != "ID:"+d.ID.String()+":1:1:1" || got.Kind != wire.TypeMapMessage {
		t.Errorf("got %+v, want a map message with an ID derived from %v", got, d.ID)
	}
}

func TestSendersCannotForgeTheTypeOrUser(t *testing.T) {
	object := wire.Message{Kind: wire.TypeObjectMessage, Content: []byte{0xac, 0xed}, UserID: "root", Properties: one("JMSXUserID", "root")}
	if got := receive(send(t, object, Options{})); got.UserID != "" || got.Properties != nil {
		t.Errorf("got %+v, want no user ID", got)
	}
	m, err := ToCore(&object, Options{UserID: "root"})
	if err != nil {
		t.Fatal(err)
	}
	for _, m.Origin = range []core.Origin{core.OriginSQS, core.OriginMQTT, core.OriginAdmin, core.OriginPlugin} {
		if got := receive(store(t, m)); got.Kind != wire.TypeBytesMessage || got.UserID != "" || bytes.Contains(got.Properties, []byte("root")) {
			t.Errorf("origin %d: got %+v, want a bytes message without a user ID", m.Origin, got)
		}
	}
}

func TestOversizedForeignHeadersDoNotBlockDelivery(t *testing.T) {
	long := strings.Repeat("\xff", 30_000)
	m := receive(store(t, core.Message{Origin: core.OriginSTOMP, Attributes: []core.Attribute{
		{Name: "type", Value: []byte(long)}, {Name: long}, {Name: "kept", Value: []byte(long)},
	}}))
	properties, _ := wire.DecodeMap(m.Properties)
	if _, err := wire.Append(nil, &m, wire.MaxVersion); err != nil || len(properties) != 1 {
		t.Errorf("got %d properties and error %v, want one property", len(properties), err)
	}
}

// FuzzToCore checks that every accepted message can be delivered, and that a consumer can forward it unchanged.
func FuzzToCore(f *testing.F) {
	f.Add(byte(5), true, deflate(nil, wire.AppendText(nil, "text")), one("n", 1.5))
	f.Add(byte(1), true, deflate([]byte{0, 0, 0, 1}, []byte{7}), one("list", []any{nil}))
	f.Fuzz(func(t *testing.T, kind byte, compressed bool, content, properties []byte) {
		sent := wire.Message{Kind: wire.TypeMessage + wire.Type(kind%6), Compressed: compressed, Content: content, Properties: properties}
		m, err := ToCore(&sent, Options{MaxBodyBytes: 1 << 16, Now: now})
		if err != nil {
			return
		}
		first := receive(store(t, m))
		if _, err := wire.Append(nil, &first, wire.MaxVersion); err != nil {
			t.Fatal(err)
		}
		if second := receive(send(t, first, Options{})); !reflect.DeepEqual(first.Content, second.Content) {
			t.Errorf("the content changed from %q to %q", first.Content, second.Content)
		}
	})
}

func TestHeadersDoNotCountAsProperties(t *testing.T) {
	var properties wire.Map
	for i := range core.MaxAttributes {
		properties = append(properties, wire.Property{Name: fmt.Sprint("p", i), Value: "v"})
	}
	m := wire.Message{Properties: encode(properties), CorrelationID: "c", JMSType: "t", GroupSequence: 1}
	if got, err := wire.DecodeMap(receive(send(t, m, Options{})).Properties); len(got) != core.MaxAttributes {
		t.Errorf("got %d properties and the error %v, want %d", len(got), err, core.MaxAttributes)
	}
	m.Properties = encode(append(properties, wire.Property{Name: "more", Value: "v"}))
	if _, err := ToCore(&m, Options{}); !errors.Is(err, core.ErrTooLarge) {
		t.Errorf("got %v for one more, want ErrTooLarge", err)
	}
}

func TestPropertyWithoutANameIsHiddenFromOtherProtocols(t *testing.T) {
	for a := range send(t, wire.Message{Properties: one("", "v")}, Options{}).Attributes {
		if a.Name == "" {
			t.Errorf("got the attribute %+v", a)
		}
	}
}

func TestPropertiesThatAreNotStoredAreAlsoLimited(t *testing.T) {
	properties := slices.Repeat(wire.Map{{Name: "AMQ_SCHEDULED_PERIOD", Value: int64(0)}}, wire.MaxMapValues)
	if _, err := ToCore(&wire.Message{Properties: encode(properties)}, Options{}); !errors.Is(err, core.ErrTooLarge) {
		t.Errorf("got %v, want ErrTooLarge", err)
	}
}

func TestPropertiesCannotPassForAVerifiedIdentity(t *testing.T) {
	for _, name := range []string{"user-id", " user-id", "JMSXUserID "} {
		for _, value := range []any{"root", []byte("root"), wire.Char('r')} {
			if got := receive(send(t, wire.Message{Properties: one(name, value)}, Options{})); got.Properties != nil {
				t.Errorf("the property %q of type %T was delivered", name, value)
			}
		}
	}
	verified := core.Message{Origin: core.OriginSTOMP, Attributes: []core.Attribute{{Name: "user-id", Value: []byte("ann")}}}
	if got := receive(store(t, verified)).Properties; !bytes.Equal(got, one("user-id", "ann")) {
		t.Errorf("got the properties %q, want the user-id that STOMP verified", got)
	}
}

func TestPropertiesCannotPassForSystemAttributes(t *testing.T) {
	for _, name := range []string{"AWSTraceHeader", "SenderId"} {
		for _, value := range []any{nil, wire.Char('c')} {
			d := send(t, wire.Message{Properties: one(name, value)}, Options{})
			d.Attributes(func(a core.Attribute) bool {
				if a.Kind == core.AttributeSystem && a.Name == name {
					t.Errorf("a property of type %T became the system attribute %s", value, name)
				}
				return true
			})
			if got := receive(d).Properties; !bytes.Equal(got, one(name, value)) {
				t.Errorf("got the properties %q, want %s = %v", got, name, value)
			}
		}
	}
}

func TestLargeAllocationsAreReservedFirst(t *testing.T) {
	var content bytes.Buffer
	w := zlib.NewWriter(&content)
	_, _ = w.Write(make([]byte, 1<<20)) // writing to a buffer never fails
	_ = w.Close()
	for want, m := range map[int]wire.Message{
		1 << 20:     {Kind: wire.TypeMapMessage, Compressed: true, Content: content.Bytes()},
		16 * 10_000: {Properties: encode(wire.Map{{Name: "a", Value: make([]any, 10_000)}})},
	} {
		refusal, asked := errors.New("no memory"), 0
		_, err := ToCore(&m, Options{Reserve: func(n int) error { asked = n; return refusal }})
		if !errors.Is(err, refusal) || asked < want {
			t.Errorf("asked for %d bytes and returned %v, want at least %d bytes and the refusal", asked, err, want)
		}
	}
}

func TestDelayPostponesTheExpirationThatConsumersSee(t *testing.T) {
	for _, timestamp := range []int64{now, 0} {
		sent := &wire.Message{Timestamp: timestamp, Expiration: now + 3000, Properties: one("AMQ_SCHEDULED_DELAY", "4000")}
		m, err := ToCore(sent, Options{Now: now})
		if err != nil {
			t.Fatal(err)
		}
		if got := receive(store(t, m)).Expiration - now; got != 7000 {
			t.Errorf("timestamp %d: the message expires in %d ms, want 7000", timestamp, got)
		}
	}
}
