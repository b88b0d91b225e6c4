package message

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
)

func TestStandardPropertiesReadStoredNames(t *testing.T) {
	attr := func(kind AttributeKind, name, value string) Attribute {
		return Attribute{Kind: kind, Name: name, Value: []byte(value)}
	}
	headers := []Attribute{
		attr(AttributeUser, "reply-to", "/topic/a.b%2Ec"), attr(AttributeUser, "correlation-id", "7"),
		attr(AttributeProperty, "persistent", "false"), attr(AttributeProperty, "retain", "true"),
	}
	const defaults = `"" "" 1 false`
	for i, c := range []struct {
		origin     Origin
		attributes []Attribute
		want       string
	}{
		{OriginSTOMP, headers, `"a/b.c" "7" 0 true`},
		{OriginPlugin, headers, `"a/b.c" "7" 0 true`},
		{OriginSQS, headers[:2], `"a/b.c" "7" 1 false`},
		{OriginMQTT, headers[:2], defaults},
		{OriginSQS, []Attribute{attr(AttributeUser, "mqtt.qos", "2")}, defaults},
		{OriginSTOMP, []Attribute{attr(AttributeUser, "reply-to", "/queue/a")}, `"$queue/a" "" 1 false`},
		{OriginSTOMP, []Attribute{attr(AttributeUser, "reply-to", "/topic/>")}, defaults},
		{OriginSTOMP, []Attribute{attr(AttributeUser, "reply-to", "/topic/a,b")}, defaults},
		{OriginMQTT, []Attribute{
			attr(AttributeProperty, "mqtt.responseTopic", "a/b"), attr(AttributeProperty, "mqtt.correlationData", "7"),
			attr(AttributeProperty, "mqtt.qos", "2"), attr(AttributeProperty, "mqtt.retain", "true"),
		}, `"a/b" "7" 2 true`},
	} {
		m := Message{Origin: c.origin, Attributes: c.attributes}
		var s Stored
		if err := Decode(AppendRecord(nil, &m, NewID(), m.CountedBytes(), 1, 0), &s); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprintf("%q %q %d %t", s.ReplyTo(), s.CorrelationID(), s.QoS(), s.Retain()); got != c.want {
			t.Errorf("case %d: reply-to, correlation ID, QoS and retain = %s, want %s", i, got, c.want)
		}
	}
}

func storedWith(t testing.TB, m Message) *Stored {
	t.Helper()
	s := new(Stored)
	if err := Decode(AppendRecord(nil, &m, NewID(), m.CountedBytes(), 1, 0), s); err != nil {
		t.Fatal(err)
	}
	return s
}

func TestReturnedPropertyListMergesWithSeparateAttributes(t *testing.T) {
	text := func(name, value string) Attribute {
		return Attribute{Name: name, Type: TypeString, Value: []byte(value)}
	}
	list := PropertyList{text("a", "1"), text("a", "2"), text("b", "old"), text("empty", ""), text("reply-to", "/topic/x"), text(PropertyClientID, "forged")}
	s := storedWith(t, Message{Origin: OriginSQS, Attributes: []Attribute{
		text("a", "1"), text("b", "new"), text("reply-to", "/topic/x"), text(AttributePropertyList, string(list.Text())), text(AttributeTopic, "t"),
	}})
	got := ""
	s.Properties(OriginMQTT, func(a Attribute) bool {
		got += fmt.Sprintf("%s=%s ", a.Name, a.Value)
		return true
	})
	if want := "b=new a=1 a=2 empty= reply-to=/topic/x "; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

// A body that ApplyAttributes has not decoded is stored as it was sent, so its marker must reach the consumer.
func TestMarkerOfUndecodedBodyIsDelivered(t *testing.T) {
	marker := Attribute{Name: AttributeEncoding, Type: TypeString, Value: []byte(EncodingBase64)}
	s, delivered := storedWith(t, Message{Origin: OriginSQS, Body: []byte("AP8="), Attributes: []Attribute{marker}}), false
	s.Headers(OriginSTOMP, func(a Attribute) bool {
		delivered = a.Name == AttributeEncoding
		return true
	})
	if !delivered || s.SentEncoded() {
		t.Errorf("delivered = %t, SentEncoded = %t; want true and false", delivered, s.SentEncoded())
	}
}

func FuzzTextFormsAreReversible(f *testing.F) {
	for _, seed := range []string{"", "a", "\x01\xfe", "a\tb", "\uffff", "ID:AMQP_BINARY:01", "AP8=", "AP\n8=", `[{"name":"a","value":"AP8=","type":"Binary"}]`, "[{}"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if got := correlationData(correlationText(data)); !bytes.Equal(got, data) {
			t.Errorf("correlation data %q became %q", data, got)
		}
		a := Attribute{Name: "n", Value: data}
		encoded, marker := a.AsBase64()
		for _, got := range [][]Attribute{
			RestoreBase64([]Attribute{encoded, marker}), RestoreBase64([]Attribute{marker, encoded}), parsePropertyList(PropertyList{a}.Text()),
		} {
			if len(got) != 1 || got[0].Name != "n" || !bytes.Equal(got[0].Value, data) {
				t.Errorf("the property value %q became %v", data, got)
			}
		}
		m := Message{Origin: OriginSQS, Body: data, Attributes: []Attribute{
			{Name: AttributeEncoding, Value: []byte(EncodingBase64)}, {Name: HeaderContentType, Value: data}, {Name: AttributePropertyList, Value: data},
		}}
		if m.ApplyAttributes() == nil && !bytes.Equal(EncodeBody(m.Body, slices.Values(m.Attributes)), data) {
			t.Errorf("the encoded body %q is not returned as it was sent", data)
		}
	})
}
