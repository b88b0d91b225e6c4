package message

import (
	"fmt"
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
		{OriginSQS, headers[:2], defaults},
		{OriginMQTT, headers[:2], defaults},
		{OriginSQS, []Attribute{attr(AttributeUser, "mqtt.qos", "2")}, defaults},
		{OriginSTOMP, []Attribute{attr(AttributeUser, "reply-to", "/queue/a")}, defaults},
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
