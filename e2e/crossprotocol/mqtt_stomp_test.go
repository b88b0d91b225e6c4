package crossprotocol

import (
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
)

// TestFromMQTTToSTOMPAndBack sends a request over MQTT and the response over STOMP.
func TestFromMQTTToSTOMPAndBack(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	stomp, device := harness.DialSTOMP(t, n.STOMP), harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev"})
	device.Subscribe(t, "devices/v1.2/down/#", 2)
	stomp.Must(t, "SUBSCRIBE", "", "id", "s", "destination", "/topic/devices.*.up", "ack", "auto")
	device.MustPublish(t, harness.Publication{Topic: "devices/v1.2/up", Body: "ask", Edit: func(p *packets.Properties) {
		p.ContentType, p.ResponseTopic, p.CorrelationData = "text/plain", "devices/v1.2/down", []byte("c-1")
		p.User = []packets.User{{Key: "k", Value: "1"}, {Key: "k", Value: "2"}}
	}})
	m := stomp.Next(t)
	wantHeaders(t, m, map[string]string{
		"destination": "/topic/devices.v1%2E2.up", "content-type": "text/plain", "reply-to": "/topic/devices.v1%2E2.down",
		"correlation-id": "c-1", "k": "1", "persistent": "true", "mqtt.clientId": "dev",
	})
	stomp.Must(t, "SEND", "answer", "destination", m.Headers["reply-to"], "correlation-id", m.Headers["correlation-id"],
		"content-type", "text/plain", "reply-to", "/topic/devices.v1%2E2.up", "own", "a:b", "expiration", "60000")
	got := device.Next(t)
	p := got.Properties
	if got.Topic != "devices/v1.2/down" || string(got.Payload) != "answer" || got.QoS != 1 || p.ContentType != "text/plain" ||
		string(p.CorrelationData) != "c-1" || p.ResponseTopic != "devices/v1.2/up" || p.MessageExpiry == nil || *p.MessageExpiry > 60 {
		t.Errorf("MQTT client received %v, want the body and properties of the STOMP response", got)
	}
	own := false
	for _, u := range p.User {
		own = own || u == packets.User{Key: "own", Value: "a:b"}
	}
	if !own {
		t.Errorf("MQTT user properties %v lack the custom STOMP header named \"own\"", p.User)
	}
	// The STOMP header "persistent:false" maps to QoS 0, and "retain:true" makes this an MQTT retained message.
	stomp.Must(t, "SEND", "loose", "destination", "/topic/devices.v1%2E2.down.state", "persistent", "false", "retain", "true")
	if got = device.Next(t); got.QoS != 0 || string(got.Payload) != "loose" {
		t.Errorf("got %v, want QoS 0", got)
	}
	late := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "late"})
	late.Subscribe(t, "devices/+/down/state", 1)
	if got = late.Next(t); !got.Retain || string(got.Payload) != "loose" {
		t.Errorf("a new subscriber got %v, want the retained message \"loose\"", got)
	}
	n.RequireAlive()
}
