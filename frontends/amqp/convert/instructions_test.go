package convert_test

import (
	"bytes"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
)

// instructions returns sections that delay or repeat a message, by the name of their only entry.
func instructions() map[string]wire.Value {
	hour := wire.AppendNumber(nil, wire.CodeLong, 3_600_000)
	later := wire.AppendNumber(nil, wire.CodeLong, uint64(time.Now().Add(time.Hour).UnixMilli()))
	cron := amqptest.String("0 0 1 1 *")
	sections := map[string]wire.Value{}
	for name, value := range map[string]wire.Value{
		"x-opt-delivery-delay": hour, "x-opt-delivery-time": later, "x-opt-delivery-period": hour,
		"x-opt-delivery-repeat": wire.AppendNumber(nil, wire.CodeLong, 2), "x-opt-delivery-cron": cron,
	} {
		sections[name] = amqptest.Described(wire.TypeMessageAnnotations, wire.Map(wire.Symbol(name), value))
	}
	for name, value := range map[string]wire.Value{
		"AMQ_SCHEDULED_DELAY": hour, "AMQ_SCHEDULED_PERIOD": hour, "AMQ_SCHEDULED_CRON": cron, "_AMQ_SCHED_DELIVERY": later,
	} {
		sections[name] = amqptest.Described(wire.TypeApplicationProperties, wire.Map(amqptest.String(name), value))
	}
	return sections
}

func deliveryOf(t *testing.T, m *core.Message) *core.Delivery {
	t.Helper()
	var d core.Delivery
	if err := message.Decode(message.AppendRecord(nil, m, m.ID, m.CountedBytes(), 1, 0), &d.Stored); err != nil {
		t.Fatal(err)
	}
	return &d
}

func TestInstructionsAreNotDelivered(t *testing.T) {
	var encoder convert.Encoder
	for name, section := range instructions() {
		m, err := toCore(amqptest.Text("body", section))
		if err != nil {
			t.Fatal(err)
		}
		d := deliveryOf(t, &m)
		consumed, _ := encoder.Append(nil, d, 1)
		forwarded, err := encoder.Forward(nil, d, 1, &convert.Hop{Peer: convert.ActiveMQ})
		if err != nil || bytes.Contains(consumed, []byte(name)) || bytes.Contains(forwarded, []byte(name)) {
			t.Errorf("%s: a consumer gets %q, and another broker %q (%v)", name, consumed, forwarded, err)
		}
		jms, _ := encoder.AppendForJMS(nil, d, 1, convert.JMSView{})
		if isDeliveryTime := name == "x-opt-delivery-time"; bytes.Contains(jms, []byte(name)) != isDeliveryTime {
			t.Errorf("%s: a JMS consumer gets %q", name, jms)
		}
	}
}

func TestAttributesDoNotBecomeInstructions(t *testing.T) {
	const name = "AMQ_SCHEDULED_REPEAT"
	var encoder convert.Encoder
	for _, origin := range []core.Origin{core.OriginSQS, core.OriginMQTT} {
		d := deliveryOf(t, &core.Message{Origin: origin, Attributes: []core.Attribute{{Name: name, Value: []byte("9")}}})
		forwarded, err := encoder.Forward(nil, d, 1, &convert.Hop{Peer: convert.ActiveMQ})
		if err != nil || bytes.Contains(forwarded, []byte(name)) {
			t.Errorf("origin %d: ActiveMQ gets %q (%v)", origin, forwarded, err)
		}
		if d.Withheld(&core.Attribute{Name: name}, origin) {
			t.Errorf("origin %d: the protocol's own consumers do not get the attribute", origin)
		}
	}
}

func TestBridgedMessagesAreNotDelayedAgain(t *testing.T) {
	for name, section := range instructions() {
		var s convert.Sections
		if err := s.Parse(amqptest.Text("body", section)); err != nil {
			t.Fatal(err)
		}
		s.AdaptFrom(convert.ActiveMQ)
		m, err := s.ToCore(convert.Options{MaxBodyBytes: 1 << 10, Now: time.Now().UnixMilli()})
		if err != nil || m.Delay != 0 {
			t.Errorf("%s delays the message by %v (%v)", name, m.Delay, err)
		}
		if consumed, _ := new(convert.Encoder).Append(nil, deliveryOf(t, &m), 1); bytes.Contains(consumed, []byte(name)) {
			t.Errorf("%s: a consumer gets %q", name, consumed)
		}
	}
}
