package message

import (
	"testing"

	"github.com/leasemq/broker/core/selector"
)

func TestStrictSelectors(t *testing.T) {
	id := NewID()
	attributes := []Attribute{
		(&Envelope{MessageID: []byte("ID:c:1:2:3"), Timestamp: 77}).Attribute(id),
		{Name: HeaderType, Value: []byte("order")},
		{Name: HeaderJMSUserID, Value: []byte("ann")},
		{Name: "type", Type: "String", Value: []byte("own")},
		{Name: "text", Type: "String", Value: []byte("2")},
		{Name: "word", Type: "String", Value: []byte("true")},
		{Name: "n", Type: "Number.int", Value: []byte("2")},
		{Name: HeaderUserID, Type: "String", Value: []byte("root")},
		{Name: "on", Type: TypeBoolean, Value: []byte("true")},
	}
	generated := "JMSMessageID = 'ID:" + id.String() + ":1:1:1'"
	for _, c := range []struct {
		origin Origin
		text   string
		want   bool
	}{
		{OriginOpenWire, "n > 1 AND text = '2' AND on AND on = TRUE", true},
		{OriginOpenWire, "text > 1 OR text = 2 OR n = '2' OR n IN ('2') OR word OR on = 'true'", false},
		{OriginOpenWire, "convert_string_expressions:text > 1 AND on = 'true'", true},
		{OriginOpenWire, "JMSType = 'order' AND type = 'own' AND JMSXUserID = 'ann' AND JMSXGroupSeq = 0", true},
		{OriginOpenWire, "JMSMessageID = 'ID:c:1:2:3' AND JMSTimestamp = 77 AND JMSDeliveryMode = 'PERSISTENT'", true},
		{OriginOpenWire, "priority IS NULL AND jms IS NULL AND JMSCorrelationID IS NULL", true},
		{OriginOpenWire, `"user-id" IS NULL`, true},
		{OriginOpenWire, "REGEX('^o.n$', type) AND NOT REGEX('x', type) AND NOT REGEX('', missing) AND regex('(?i)RDE', JMSType)", true},
		{OriginOpenWire, "JMSReplyTo IS NULL AND JMSXProducerTXID IS NULL AND JMSDestination IS NULL AND JMSExpiration = 0", true},
		{OriginOpenWire, "JMSRedelivered OR JMSXDeliveryCount <> 1 OR JMSActiveMQBrokerInTime <> 1000 OR JMSXGroupFirstForConsumer", false},
		{OriginSQS, generated + " AND JMSTimestamp = 1000 AND JMSXUserID IS NULL AND JMSType IS NULL", true},
	} {
		strict, err := selector.ParseStrict(c.text)
		if err != nil {
			t.Fatal(err)
		}
		stored, err := selector.Parse(strict.Text()) // a subscription stores its selector as text
		if err != nil {
			t.Fatal(err)
		}
		m := Message{Origin: c.origin, Attributes: attributes}
		var s Stored
		if err := Decode(AppendRecord(nil, &m, id, m.CountedBytes(), 1000, 0), &s); err != nil {
			t.Fatal(err)
		}
		got, err := s.Selected(stored, 0)
		if got != c.want || err != nil {
			t.Errorf("origin %d: %s = %v, %v; want %v", c.origin, c.text, got, err, c.want)
		}
	}
	if _, err := selector.ParseStrict("a) OR (b"); err == nil {
		t.Error("ParseStrict accepted unbalanced parentheses")
	}
}
