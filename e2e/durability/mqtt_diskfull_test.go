package durability

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// mqttDiskBody is the body size in bytes, chosen to fill a small disk quickly.
const mqttDiskBody = 50_000

// TestMQTTFullDisk fills a disk with messages for an offline session. The broker must reject further publishes without
// disconnecting clients.
//
// The test then restarts the broker on the full disk. The session must resume and receive all acknowledged messages in
// order, which frees space for publishers.
func TestMQTTFullDisk(t *testing.T) {
	tier.Integration(t)
	data := smallDisk(t, diskSize)
	n := harness.StartNode(t, "--data", data)
	offline := harness.MQTTSession{ID: "offline", Expiry: 3600, ReceiveMax: 20}
	p := harness.DialMQTT(t, n.MQTT, offline)
	p.Subscribe(t, "disk/#", 1)
	_ = p.Write(packets.NewControlPacket(packets.DISCONNECT))

	publisher := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher", Expiry: 3600})
	padding := harness.RandomText(harness.NewRand(t), mqttDiskBody)
	publish := func(p *harness.MQTTClient, body string, qos byte) byte { return publishForReasonCode(t, p, body, qos) }
	sent := 0
	// Publish until five messages in a row are rejected. One rejection does not prove that the disk stays full, because
	// the store can free space by flushing and deleting its write-ahead log.
	for rejected := 0; sent < maxDiskSends && rejected < 5; {
		at := sent % mqttDiskBody
		switch code := publish(publisher, strconv.Itoa(sent)+" "+padding[at:]+padding[:at], byte(1+sent%2)); code {
		case 0:
			sent, rejected = sent+1, 0
		case 0x97:
			rejected++
			time.Sleep(200 * time.Millisecond)
		default:
			t.Fatalf("message %d: unexpected reason code 0x%02X", sent, code)
		}
	}
	t.Logf("%d messages fit on the disk", sent)
	for qos := range byte(2) {
		if code := publish(publisher, "no", qos+1); code != 0x97 {
			t.Errorf("QoS %d publish on a full disk: reason code 0x%02X, want 0x97 (Quota exceeded)", qos+1, code)
		}
	}
	if err := publisher.Write(harness.Publication{Topic: "disk/x", Body: "lost"}.Packet()); err != nil {
		t.Fatal(err)
	}
	if code := publish(publisher, "no", 1); code != 0x97 {
		t.Errorf("QoS 1 publish on a full disk, after a QoS 0 publish on the same connection: reason code 0x%02X, want 0x97 (Quota exceeded)", code)
	}
	if code := n.Stop(); code != 0 {
		t.Errorf("the broker was stopped while its disk was full and exited with code %d, want 0\n%s", code, n.Log)
	}

	n = harness.StartNode(t, "--data", data)
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "new", Expiry: 60}).Subscribe(t, "other", 1)
	p = harness.DialMQTT(t, n.MQTT, offline)
	if !p.SessionPresent {
		t.Error("the session was lost in the restart")
	}
	for i := range sent {
		m := p.Next(t)
		if got, _, _ := strings.Cut(string(m.Payload), " "); got != strconv.Itoa(i) {
			t.Fatalf("got %.20q, want message %d of %d", m.Payload, i, sent)
		}
	}
	publisher = harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "publisher", Expiry: 3600})
	err := harness.Eventually(diskReclaimTimeout, func() (bool, error) { return publish(publisher, "after", 1) == 0, nil })
	if err != nil {
		t.Fatalf("publishes are still rejected after the session was drained: %v\n%s", err, n.Log)
	}
	if m := p.Next(t); string(m.Payload) != "after" {
		t.Errorf("got %.20q, want the message published after space was freed", m.Payload)
	}
	n.RequireAlive()
}

// publishForReasonCode publishes a message and returns the reason code from PUBACK or PUBREC.
func publishForReasonCode(t *testing.T, p *harness.MQTTClient, body string, qos byte) byte {
	t.Helper()
	if err := p.Write(harness.Publication{Topic: "disk/x", Body: body, QoS: qos, ID: 1}.Packet()); err != nil {
		t.Fatal(err)
	}
	if qos == 1 {
		c, err := p.Await(packets.PUBACK)
		if err != nil {
			t.Fatal(err)
		}
		return c.Content.(*packets.Puback).ReasonCode
	}
	c, err := p.Await(packets.PUBREC)
	if err != nil {
		t.Fatal(err)
	}
	code := c.Content.(*packets.Pubrec).ReasonCode
	if code < 0x80 {
		if err := p.Write(harness.MQTTAck(packets.PUBREL, 1)); err != nil {
			t.Fatal(err)
		}
		if _, err := p.Await(packets.PUBCOMP); err != nil {
			t.Fatal(err)
		}
	}
	return code
}
