package jms

import (
	"errors"
	"net"
	"regexp"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestEveryProtocolNamesAndLogsTheSizeLimit(t *testing.T) {
	n, body := startBroker(t), strings.Repeat("x", 2000)
	sqs := harness.DialSQS(t, n)
	url := sqs.CreateQueue(t, "small", map[string]string{"MaximumMessageSize": "1234"})
	for frontend, send := range map[string]func() error{
		"sqs": func() error {
			_, err := sqs.Send(harness.SQSSend{QueueUrl: url, MessageBody: body})
			return err
		},
		"stomp": func() error { return harness.DialSTOMP(t, n.STOMP).Do("SEND", body, "destination", "/queue/small") },
		"mqtt": func() error {
			c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "c", CleanStart: true})
			publish := harness.Publication{Topic: "$queue/small", Body: body, QoS: 1}.Packet()
			publish.Content.(*packets.Publish).PacketID = c.NextPacketID()
			must(t, c.Write(publish))
			ack, err := c.Await(packets.PUBACK)
			must(t, err)
			return errors.New(ack.Content.(*packets.Puback).Properties.ReasonString)
		},
		"openwire": func() error {
			conn, err := net.Dial("tcp", n.Listeners["openwire"])
			must(t, err)
			defer conn.Close()
			c, err := openwiretest.Connect(conn, wire.ConnectionInfo{})
			must(t, err)
			return c.Send(openwiretest.Queue("small"), body)
		},
	} {
		if err := send(); err == nil || !strings.Contains(err.Error(), "1234") {
			t.Errorf("%s: got %v, want an error that names the limit", frontend, err)
		}
		entry := regexp.MustCompile("message refused because it is too large.*" + frontend + ".*1234")
		await(t, "the log entry of "+frontend, func() bool { return entry.MatchString(n.Log.String()) })
	}
}
