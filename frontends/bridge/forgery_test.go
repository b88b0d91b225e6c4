package bridge_test

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/convert"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/frontends/internal/transcode"
	mqttwire "github.com/leasemq/broker/frontends/mqtt/wire"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

// sendCarried sends a message in the carried form to the queue q, as an anonymous client. It returns once the broker has
// responded in any way.
func sendCarried(t *testing.T, protocol, address string, announce bool, m *core.Stored) {
	data := append(m.AppendCarried(nil, "", 0), m.Body...)
	if protocol == "sqs" {
		body := fmt.Sprintf(`{"QueueUrl":"http://%s/000000000000/q","MessageBody":%q,"MessageSystemAttributes":{%q:{"DataType":"String","StringValue":"*"}}}`,
			address, base64.StdEncoding.EncodeToString(data), awswire.LabelAttribute)
		r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+address, strings.NewReader(body))
		check(t, err)
		r.Close, r.Header = true, http.Header{"X-Amz-Target": {"AmazonSQS.SendMessage"}, "Content-Type": {"application/x-amz-json-1.0"}}
		for _, trust := range []message.Trust{message.Trusted, message.Untrusted} {
			if announce {
				r.Header.Set(awswire.BridgeHeader, string(trust))
			}
			r.Body, _ = r.GetBody()
			response, err := http.DefaultClient.Do(r)
			check(t, err)
			check(t, response.Body.Close())
		}
		return
	}
	conn, err := net.Dial("tcp", address)
	check(t, err)
	defer conn.Close()
	if protocol == "amqp" {
		var o amqptest.Options
		if announce {
			o.Open.Desired = []string{convert.CarryCapability}
		}
		c, err := amqptest.Connect(conn, o)
		check(t, err)
		link, err := c.Attach(amqptest.Sender("q"))
		check(t, err)
		_, _ = c.Send(link.Handle, nil, convert.AppendCarried(nil, m, "", "", 0))
		return
	}
	connect := &packets.Connect{ProtocolName: "MQTT", ProtocolVersion: 5, ClientID: "c", CleanStart: true, Properties: new(packets.Properties)}
	if announce {
		connect.Properties.User = []packets.User{{Key: mqttwire.BridgeProperty, Value: mqttwire.BridgeVersion}}
	}
	label := &packets.Properties{User: []packets.User{{Key: mqttwire.BridgeProperty, Value: message.CarriedLabel}}}
	for _, p := range []packets.Packet{connect, &packets.Publish{Topic: "$queue/q", QoS: 1, PacketID: 1, Payload: data, Properties: label}} {
		_, err = p.WriteTo(conn)
		check(t, err)
		_, _ = packets.ReadPacket(conn)
	}
}

// stored returns a message as a queue holds it.
func stored(t *testing.T, m core.Message) *core.Stored {
	var s core.Stored
	check(t, message.Decode(message.AppendRecord(nil, &m, m.ID, m.CountedBytes(), 0, 0), &s))
	return &s
}

func enveloped(origin core.Origin, private []byte, attributes ...core.Attribute) core.Message {
	e, id := message.Envelope{Private: private}, core.NewMessageID()
	return core.Message{ID: id, Origin: origin, Body: []byte("forged"), Attributes: append(attributes, e.Attribute(id))}
}

func openWirePrivate(kind openwire.Type) []byte { return []byte{byte(kind), 0, 0, 0, 0} }

func TestOnlyABridgeCanClaimASenderAndAType(t *testing.T) {
	each(t, []string{"amqp", "mqtt", "sqs"}, func(t *testing.T, protocol string) {
		s := newSite(t, "a")
		s.declare("q")
		address := s.listen(protocol)
		object := stored(t, enveloped(core.OriginOpenWire, openWirePrivate(openwire.TypeObjectMessage), core.Attribute{Name: message.HeaderJMSUserID, Value: []byte("root")}))
		forged := func() bool {
			return slices.ContainsFunc(s.peek("q"), func(m core.Peeked) bool {
				return m.Origin == core.OriginOpenWire || valueOf(&m, message.HeaderJMSUserID) != ""
			})
		}
		s.allow("queue all *\n")
		sendCarried(t, protocol, address, false, object)
		sendCarried(t, protocol, address, true, object)
		if forged() {
			t.Fatal("an ordinary client has forged a message")
		}
		s.allow("queue all *\nbridge\n")
		sendCarried(t, protocol, address, true, object)
		if !forged() {
			t.Error("a bridge's message was refused")
		}
	})
}

func TestInvalidCarriedMessageIsRefused(t *testing.T) {
	nested := amqptest.List()
	for range wire.MaxDepth + 2 {
		nested = amqptest.List(nested)
	}
	amqpPrivate := func(form transcode.Form, annotations wire.Value) []byte {
		return append(change.AppendBytes([]byte{byte(form), 4}, annotations), 0, 0)
	}
	invalid := []core.Message{
		enveloped(core.OriginOpenWire, openWirePrivate(1)),
		enveloped(core.OriginOpenWire, openWirePrivate(openwire.TypeMessage), core.Attribute{Name: message.HeaderType, Value: bytes.Repeat([]byte("t"), 1<<16)}),
		enveloped(core.OriginAMQP, amqpPrivate(transcode.FormData, wire.Map(wire.Symbol("x-a"), nested))),
		enveloped(core.OriginAMQP, amqpPrivate(transcode.FormData, nil), core.Attribute{
			Kind: core.AttributeSystem, Name: message.EncodedProperty, Type: transcode.TypeAMQPProperty, Value: slices.Concat(amqptest.String("p"), nested),
		}),
		{Origin: 200},
		{Attributes: []core.Attribute{{Kind: 9}}},
		{Attributes: []core.Attribute{attribute("large", strings.Repeat("v", core.MaxAttributeBytes))}},
		{Group: strings.Repeat("g", core.MaxGroupBytes+1)},
	}
	each(t, []string{"amqp", "mqtt", "sqs"}, func(t *testing.T, protocol string) {
		s := newSite(t, "a")
		s.declare("q")
		address := s.listen(protocol)
		for i, m := range invalid {
			sendCarried(t, protocol, address, true, stored(t, m))
			if len(s.peek("q")) > 0 {
				t.Fatalf("message %d was accepted", i)
			}
		}
		sendCarried(t, protocol, address, true, stored(t, enveloped(core.OriginAMQP, amqpPrivate(transcode.FormData, nil))))
		s.expect("q", "forged")
	})
}
