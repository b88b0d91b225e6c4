package bridge_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/openwire/jms"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

func property(name, value string) core.Attribute {
	return core.Attribute{Kind: core.AttributeProperty, Name: name, Value: []byte(value)}
}

// reading returns a message from an MQTT device.
func reading() core.Message {
	return core.Message{Origin: core.OriginMQTT, Body: []byte("\x08\x96\x01\xff"), ContentType: "application/protobuf", Attributes: []core.Attribute{
		property(message.PropertyQoS, "2"), property(message.PropertyClientID, "device-7"), property(message.PropertyReplyTo, "devices/7/down"),
		property(message.PropertyCorrelationID, "\x01\xfe"), attribute("tag", "a"), attribute("tag", ""),
	}}
}

// samples returns messages that an ordinary conversion would change or refuse on at least one route.
func samples(t *testing.T) []core.Message {
	encode := func(m openwire.Map) []byte {
		b, err := openwire.AppendMap(nil, m)
		check(t, err)
		return b
	}
	crowded := core.Message{Origin: core.OriginSTOMP, ContentType: "text/plain\x01", Priority: 9, Group: "g"}
	for i := range 12 {
		crowded.Attributes = append(crowded.Attributes, core.Attribute{Name: fmt.Sprint("h\x01", i), Value: []byte("v")})
	}
	all := []core.Message{reading(), crowded, {Origin: core.OriginSQS, Body: []byte("text"), Attributes: []core.Attribute{
		{Name: "price", Type: "Number.cents", Value: []byte("1e3")},
	}}}
	for kind, content := range map[openwire.Type][]byte{
		openwire.TypeMessage: nil, openwire.TypeTextMessage: nil, openwire.TypeBytesMessage: []byte("text"),
		openwire.TypeObjectMessage: []byte("\xac\xed\x00\x05t\x00\x01a"), openwire.TypeMapMessage: encode(openwire.Map{{Name: "n", Value: int16(1)}}),
	} {
		m, err := jms.ToCore(&openwire.Message{
			Kind: kind, Content: content, Persistent: true, Priority: 7, Timestamp: 1, CorrelationID: "c", JMSType: "order", GroupID: "g",
			ReplyTo:    openwire.Destination{Kind: openwire.Queue, Name: "replies"},
			Properties: encode(openwire.Map{{Name: "null"}, {Name: "list", Value: []any{"a", int32(1)}}, {Name: "long", Value: int64(2)}}),
		}, jms.Options{UserID: "bob"})
		check(t, err)
		all = append(all, m)
	}
	var s convert.Sections
	text := amqptest.String("a")
	check(t, s.Parse(slices.Concat(
		amqptest.Described(wire.TypeHeader, amqptest.List(wire.AppendBool(nil, true))), amqptest.Described(wire.TypeMessageAnnotations, wire.Map(wire.Symbol("x-a"), text)),
		amqptest.Described(wire.TypeApplicationProperties, wire.Map(text, amqptest.List(text))), amqptest.Described(wire.TypeSequence, amqptest.List(text)),
	)))
	m, err := s.ToCore(convert.Options{UserID: "bob", MaxBodyBytes: 100})
	check(t, err)
	return append(all, m)
}

// contents describes all that consumers can learn about a queue's n messages, in a fixed order.
func (s *site) contents(queue string, n int) (all []string) {
	s.t.Helper()
	for _, m := range s.holds(queue, n) {
		text := fmt.Sprintf("%s origin=%d priority=%d group=%q type=%q topic=%q body=%q", m.ID, m.Origin, m.Priority, m.Group, m.ContentType, m.Topic, m.Body)
		for a := range m.Attributes {
			if a.Name != message.PathAttribute {
				text += fmt.Sprintf(" %d:%q(%s)=%q", a.Kind, a.Name, a.Type, a.Value)
			}
		}
		all = append(all, text)
	}
	slices.Sort(all)
	return all
}

func compare(t *testing.T, got, want []string) {
	t.Helper()
	for i := range want {
		if got[i] != want[i] {
			t.Errorf("got  %s\nwant %s", got[i], want[i])
		}
	}
}

func TestAuthorizedBridgeChangesNothing(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.far.allow(bridgeRules)
		p.start()
		p.source.subscribe("original", "t/#")
		if !r.topic { // in a queue, a message keeps the topic to which it was published
			p.source.subscribe("q", "t/#")
		}
		sent := samples(t)
		p.source.send("t/a", sent...)
		compare(t, p.target.contents("q", len(sent)), p.source.contents("original", len(sent)))
		if s := p.local.links()[0]; s.Warning != "" || s.LastError != "" {
			t.Errorf("status = %+v", s)
		}
	})
}

func TestSeveralHopsChangeNothing(t *testing.T) {
	t.Parallel()
	a, b, c, d, e := newSite(t, "a"), newSite(t, "b"), newSite(t, "c"), newSite(t, "d"), newSite(t, "e")
	a.subscribe("original", "t/#")
	c.subscribe("q", "t/#")
	d.declare("q")
	a.connect(b.remote("amqp", bridge.Link{Direction: "out", Topic: "t/#"}))
	c.connect(b.remote("mqtt", bridge.Link{Direction: "in", Topic: "t/#"}), d.remote("sqs", bridge.Link{Direction: "out", Queue: "q"}))
	e.connect(d.remote("amqp", bridge.Link{Direction: "in", Queue: "q"}))
	a.awaitBindings(2)
	b.awaitBindings(1)
	sent := samples(t)
	a.send("t/a", sent...)
	compare(t, e.contents("q", len(sent)), a.contents("original", len(sent)))
}

func TestTrustFollowsTheACL(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		ordinary := strings.Replace(bridgeRules, "bridge\n", "", 1)
		p.far.allow(ordinary)
		p.start()
		for i, rules := range []string{ordinary, bridgeRules, ordinary} {
			trusted := rules == bridgeRules
			warns := func() bool { return strings.Contains(p.local.links()[0].Warning, `"bridge" below "user ann"`) }
			p.far.allow(rules)
			if r.protocol == "sqs" { // a request shows the change, and a long poll that has begun does not
				p.source.send(p.from, texts("first")...)
				p.target.take(t.Context(), "q", core.ReceiveOptions{Wait: patience})
			}
			p.local.await("the warning to change", func() bool { return len(p.local.links()) > 0 && warns() != trusted })
			p.source.send(p.from, reading())
			var m core.Delivery
			p.target.await("the message", func() bool {
				got, err := p.target.client.Receive(t.Context(), "q", core.ReceiveOptions{Visibility: settings.MaxVisibility}, nil)
				check(t, err)
				if len(got) > 0 {
					m = got[0]
				}
				return len(got) > 0
			})
			p.drained()
			sender := false
			for a := range m.Attributes {
				sender = sender || a.Kind == core.AttributeProperty && string(a.Value) == "device-7"
			}
			if string(m.Body) != string(reading().Body) || m.Path() != p.local.name+"/"+p.far.name || sender != trusted {
				t.Errorf("step %d: body = %q, path = %q, has the sender = %v", i, m.Body, m.Path(), sender)
			}
		}
		if n := p.local.links()[0].Poison; n != 0 {
			t.Errorf("%d poison messages", n)
		}
	})
}

func TestCarriedMessagesAreLimitedLikeOthers(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r)
		p.far.allow(bridgeRules)
		p.start()
		p.source.send(p.from, texts("not for target", "next")...)
		p.target.expect("q", "next")
		p.local.expect(dlq, "not for target")
	})
}

// Node-RED, for example, copies a request's properties to its response.
func TestResponseWithTheRequestsPropertiesCrosses(t *testing.T) {
	each(t, []string{"trusted", "untrusted"}, func(t *testing.T, trust string) {
		p := newPair(t, route{"mqtt", "in", true})
		if trust == "trusted" {
			p.far.allow(bridgeRules)
		}
		p.settings.Links = append(p.settings.Links, bridge.Link{Name: "out", Direction: "out", Topic: "t/#"})
		p.start()
		p.local.awaitBindings(2)
		p.far.subscribe("responses", "t/light")
		p.far.send("t/motion", reading())
		request := p.local.holds("q", 1)[0]
		response := core.Message{Body: []byte("on"), Origin: core.OriginMQTT}
		request.Properties(core.OriginMQTT, func(a core.Attribute) bool {
			response.Attributes = append(response.Attributes, a)
			return true
		})
		p.local.send("t/light", response)
		p.far.expect("responses", "on")
	})
}

func TestCarriedFormDoesNotCountTowardTheLargestBody(t *testing.T) {
	each(t, routes(), func(t *testing.T, r route) {
		p := newPair(t, r, smallBodies)
		p.far.allow(bridgeRules)
		p.start()
		body := strings.Repeat("x", p.target.client.MaxBodyBytes())
		p.source.send(p.from, texts(body)...)
		p.target.expect("q", body)
	})
}

func TestParkedMessageDoesNotChange(t *testing.T) {
	t.Parallel()
	p := newPair(t, route{"mqtt", "in", true})
	p.far.allow(bridgeRules)
	p.start()
	p.source.subscribe("original", "t/#")
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 1 })
	sent := samples(t)
	p.source.send(p.from, sent...)
	p.target.holds("bridge.source.l0.in", len(sent)-1)
	p.target.configure("q", func(c *settings.QueueConfig) { c.MaxMessages = 0 })
	compare(t, p.target.contents("q", len(sent)), p.source.contents("original", len(sent)))
}

func TestBodyAboveTheDefaultLimitIsForwarded(t *testing.T) {
	tier.Slow(t)
	tier.NoRace(t)
	each(t, routes(), func(t *testing.T, r route) {
		if r.String() == "sqs_out" {
			t.Skip("SQS limits a send to 1 MiB")
		}
		largeBodies := func(o *core.Options) { o.BodyBytes = core.MaxBodyBytes }
		p := pairOf(r, newSite(t, "source", largeBodies), newSite(t, "target", largeBodies))
		p.start()
		body := strings.Repeat("x", 33<<20)
		p.source.send(p.from, texts(body)...)
		p.target.expect("q", body)
	})
}
