package node_test

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// subscribeEveryWay opens each kind of subscription to the topic "t". It returns the clients that stay connected.
func subscribeEveryWay(t *testing.T, n *broker.Node) (raw []*wireClient, jms *openwiretest.Client) {
	mqtt := func(id, flags, filter string) *wireClient {
		c := dialWire(t, n.Addr("mqtt")).exchange("\x10\x0f\x00\x04MQTT\x04"+flags+"\x00\x00\x00\x03"+id, "\x20\x02\x00\x00")
		return c.exchange(fmt.Sprintf("\x82%c\x00\x01\x00%c%s\x01", len(filter)+5, len(filter), filter), mqttGrantedQoS1)
	}
	stomp := func(id, headers string) *wireClient {
		c := dialWire(t, n.Addr("stomp")).exchange("CONNECT\naccept-version:1.2\nclient-id:"+id+"\n\n\x00", "CONNECTED")
		return c.exchange("SUBSCRIBE\nid:1\ndestination:/topic/t\nreceipt:r\n"+headers+"\n\x00", "RECEIPT")
	}
	_ = mqtt("off", "\x00", "t").Close()
	raw = []*wireClient{
		mqtt("dev", "\x00", "t"), mqtt("tmp", "\x02", "t"), mqtt("grp", "\x00", "$share/g/t"),
		stomp("plain", ""), stomp("app", "durable-subscription-name:s\n"), stomp("bound", "x-queue-name:named\n"),
	}
	jms, err := openwiretest.Connect(dialWire(t, n.Addr("openwire")).Conn, wire.ConnectionInfo{ConnectionID: "c", ClientID: "jms"})
	if err == nil {
		err = jms.Request(&wire.DestinationInfo{ConnectionID: "c", Destination: wire.Destination{Kind: wire.TempQueue, Name: "c:1"}})
	}
	for _, durable := range []string{"", "s"} {
		if err == nil {
			_, err = jms.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Topic("t"), SubscriptionName: durable, PrefetchSize: 10})
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	return raw, jms
}

// publishToAll publishes a message, and waits until the clients from subscribeEveryWay have received it.
func publishToAll(t *testing.T, n *broker.Node, raw []*wireClient, jms *openwiretest.Client, body string) {
	t.Helper()
	callAdmin(t, n, "POST", "/api/v1/topics/messages", `{"topic":"t","messages":[{"body":"`+body+`"}]}`)
	for _, c := range raw {
		c.exchange("", body)
	}
	for range 2 {
		if d, err := jms.Receive(time.Minute); d == nil {
			t.Fatalf("a JMS subscriber got no message: %v", err)
		}
	}
}

func TestOperatorCannotChangeASessionUnseen(t *testing.T) {
	n := run(t, broker.WithFrontends("stomp", "mqtt", "openwire"))
	callAdmin(t, n, "POST", "/api/v1/queues", `{"name":"orders"}`)
	raw, jms := subscribeEveryWay(t, n)
	const session, shared, memory = "broker session rm", "broker queue purge", "broker connection close"
	advice := map[string]string{
		"mqtt/dev": session, "mqtt/off": session, "dsub/app/s": session, "dsub/jms/s": session, "share/g/t": shared, "temp/jms/c:1": memory,
	}
	for _, c := range getAdmin[adminapi.ConnectionList](t, n, "connections").Connections {
		for _, s := range c.Consumers {
			if advice[s.Queue] == "" && s.Queue != "named" {
				advice[s.Queue] = memory
			}
		}
	}
	if len(advice) != 9 {
		t.Fatalf("found the queues %v, want also those of three plain subscriptions", advice)
	}
	publishToAll(t, n, raw, jms, "before") // each connected client holds this message while the operator acts
	for _, op := range []struct {
		method, path, body string
		allowed            []string // the kinds of queue that accept the operation
	}{
		{"DELETE", "topics/bindings?filter=t&queue=NAME", "", nil},
		{"POST", "topics/bindings", `{"filter":"u","queue":"NAME"}`, nil},
		{"PATCH", "queues/NAME", `{"forward_to":"orders"}`, nil},
		{"PATCH", "queues/NAME", `{"delay":"1m"}`, nil},
		{"PATCH", "queues/NAME", `{"idle_expiry":"1m"}`, nil},
		{"PATCH", "queues/NAME", `{"max_messages":5,"overflow":"reject"}`, []string{session, shared}},
		{"POST", "queues/NAME/purge", "", []string{session, shared}},
		{"POST", "queues/NAME/receive", `{}`, []string{shared}},
		{"POST", "queues/NAME/settle", `{"settlements":[{"receipt":"x","action":"delete"}]}`, []string{shared}},
		{"POST", "queues/NAME/tasks", `{"destination":"orders"}`, []string{session, shared}},
	} {
		for queue, kind := range advice {
			path, body := strings.Replace(op.path, "NAME", url.QueryEscape(queue), 1), strings.Replace(op.body, "NAME", queue, 1)
			status, response := callAdmin(t, n, op.method, "/api/v1/"+path, body)
			if allowed := slices.Contains(op.allowed, kind); allowed && status >= 300 || !allowed && (status != 403 || !strings.Contains(response, kind)) {
				t.Errorf("%s %s %s = %d %s, want allowed=%v or else a mention of %q", op.method, path, body, status, response, allowed, kind)
			}
		}
	}
	for queue, kind := range advice {
		if status, body := callAdmin(t, n, "POST", adminapi.Spec(adminapi.SendMessages).At(queue).URL(), `{"messages":[{}]}`); status != 403 || !strings.Contains(body, "broker topic pub") {
			t.Errorf("sending to %s = %d %s, want a refusal that names the command", queue, status, body)
		}
		if kind != session {
			deleteAdmin(t, n, "queues/"+url.PathEscape(queue), 403)
		}
	}
	deleteAdmin(t, n, "topics/bindings?filter=t&queue=named", 403)

	// Every subscription still works.
	for queue, kind := range advice {
		if kind != memory {
			awaitAdmin(t, n, adminapi.Spec(adminapi.ListTasks).At(queue).URL(), 200, `"state":"completed"`)
		}
	}
	publishToAll(t, n, raw, jms, "after")

	// The named commands end a session in a way that its client sees.
	for _, queue := range []string{"mqtt/dev", "mqtt/off", "dsub/app/s", "dsub/jms/s"} {
		deleteAdmin(t, n, "queues/"+url.PathEscape(queue), 204)
	}
	raw[0].awaitClose()
	raw[4].exchange("", "Queue was deleted")
	for _, id := range []string{"dev", "off"} {
		dialWire(t, n.Addr("mqtt")).exchange("\x10\x0f\x00\x04MQTT\x04\x00\x00\x00\x00\x03"+id, "\x20\x02\x00\x00") // no session is present
	}
	if _, err := jms.Receive(time.Minute); err == nil {
		t.Error("the JMS connection outlived its durable subscription")
	}
	deleteAdmin(t, n, "connections?queue=named", 200)
	raw[5].exchange("", "disconnected by an operator")
}
