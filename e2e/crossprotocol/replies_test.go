package crossprotocol

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestWorkersAnswerADeviceOnItsResponseTopic(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	sqs := harness.DialSQS(t, n)
	sqs.CreateQueue(t, "replies", map[string]string{"PublishTopic": "{mqtt.responseTopic}"})
	device := mqttPeer{t, harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "dev-7"})}
	device.client.Subscribe(t, "devices/7/down", 1)
	request := []part{
		body("", binaryBody), field("content type", "application/x-protobuf"), field("correlation data", "\x01\xfe"), field("response topic", "devices/7/down"),
	}
	fields := len(request)
	for _, name := range strings.Split("abcdefghijz", "") { // an SQS worker gets ten attributes, and adds one
		request = append(request, property(name, "1"))
	}
	for _, p := range protocols() {
		sqs.CreateQueue(t, p.name, nil)
		harness.CLI(t, n, "topic", "bind", "up/"+p.name, p.name)
		worker := p.connect(t, n, p.name)
		device.send(place{topic: "up/" + p.name}, request)
		worker.send(place{queue: "replies"}, append(worker.receive(), part{name: "status", typ: "String", value: "ok"}))
		got := slices.DeleteFunc(device.receive(), func(x part) bool { return x == property("status", "ok") })
		if p.name == "AMQP" { // the client keeps properties in a map
			sortedByName(got[min(len(got), fields):])
		}
		if !reflect.DeepEqual(got, request) {
			t.Errorf("%s: the device got %v, want %v", p.name, got, request)
		}
	}
}

func TestNoClientForgesTheSenderOrTheTopic(t *testing.T) {
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	sqs, to := harness.DialSQS(t, n), place{"in", "real/topic"}
	sqs.CreateQueue(t, topicQueue(to), map[string]string{"PublishTopic": to.topic})
	var peers []peer
	for _, p := range protocols() {
		sqs.CreateQueue(t, p.name, nil)
		harness.CLI(t, n, "topic", "bind", to.topic, p.name)
		peers = append(peers, p.connect(t, n, p.name))
	}
	for i, from := range protocols() {
		m := slices.Clone(from.samples[0].parts)
		for _, name := range []string{"mqtt.clientId", "mqtt.topic", "JMSXUserID", "user-id"} {
			if name != "user-id" || from.name != "STOMP" { // STOMP refuses the frame
				m = append(m, attribute(name, "String", "forged"))
			}
		}
		if from.name == "SQS" {
			m = append(m, attribute("mqtt.userProperties", "String", `[{"name":"mqtt.clientId","value":"listed"}]`))
		}
		peers[i].send(to, m)
		for j, worker := range protocols() {
			for _, p := range peers[j].receive() {
				ordinary := p.name == "user-id" && i == j && from.name != "OpenWire" // SQS, MQTT and AMQP give such a property no meaning
				if p.text() == "forged" && !ordinary || p.text() == "listed" {
					t.Errorf("%s to %s: the consumer got %v", from.name, worker.name, p)
				}
			}
		}
	}
}

func TestSQSConsumersGetEncodedBodiesAsSent(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	sqs := harness.DialSQS(t, n)
	sqs.CreateQueue(t, "bytes", nil)
	sqs.CreateQueue(t, "q", nil)
	worker, other := newSQSPeer(t, n, "q"), newSTOMPPeer(t, n, "bytes")
	for _, text := range []string{"aGk=", "aG\nk=\n", "aGl="} {
		m := []part{body("", text), attribute("mqtt.correlationData", "Binary.id", "\x01"), attribute("mqtt.encoding", "String", "base64")}
		worker.send(place{queue: "q"}, m)
		if got := worker.receive(); !reflect.DeepEqual(got, m) {
			t.Errorf("SQS got %v, want %v", got, m)
		}
		worker.send(place{queue: "bytes"}, m)
		if got, want := other.receive(), []part{body("", "hi"), property("correlation-id", "ID:AMQP_BINARY:01")}; !reflect.DeepEqual(got, want) {
			t.Errorf("STOMP got %v, want %v", got, want)
		}
	}
	marker := map[string]harness.SQSAttribute{"LeaseMQ.BodyEncoding": {DataType: "String", StringValue: "base64"}}
	_, err := sqs.Send(harness.SQSSend{QueueUrl: "q", MessageBody: "not base64", MessageAttributes: marker})
	if err == nil || !strings.Contains(err.Error(), "InvalidMessageContents") || !strings.Contains(err.Error(), "LeaseMQ.BodyEncoding") {
		t.Errorf("an invalid body gave the error %v", err)
	}
}

// Mosquitto's clients disconnect if a string has a control character or a noncharacter.
func TestMQTTSubscribersGetOnlySafeText(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	device, stomp := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "d"}), harness.DialSTOMP(t, n.STOMP)
	device.Subscribe(t, "t/#", 1)
	for _, bad := range []string{"\t", "\n", "\x7f", "\u0085", "\ufdd0", "\uffff"} {
		device.MustPublish(t, harness.Publication{Topic: "t/a", Edit: func(p *packets.Properties) {
			p.ContentType, p.ResponseTopic, p.User = "a"+bad, "a"+bad, []packets.User{{Key: "k", Value: "a" + bad}, {Key: "a" + bad, Value: "v"}}
		}})
		got := device.Next(t).Properties
		if got.ContentType != "a\ufffd" || got.ResponseTopic != "" || len(got.User) != 3 || strings.Contains(got.User[0].Value, bad) ||
			got.User[1] != (packets.User{Key: "LeaseMQ.Base64.k", Value: "String"}) || got.User[2].Key != "a\ufffd" {
			t.Errorf("%q: got %+v", bad, got)
		}
	}
	stomp.Must(t, "SEND", "x", "destination", "/topic/t.\uffff")
	if got := device.Next(t).Topic; got != "t/\ufffd" {
		t.Errorf("got the topic %q", got)
	}
}

func TestChosenTopicNeedsTheSendersPermission(t *testing.T) { synctest.Test(t, testChosenTopic) }

func testChosenTopic(t *testing.T) {
	var policy atomic.Pointer[access.Policy]
	engine := frontendtest.NewEngine(t, func(o *core.Options) { usertest.Of(o).Access = policy.Load })
	allow := func(workerTopics string) {
		p, err := access.Parse(strings.NewReader("user owner\nqueue all *\ntopic readwrite devices/#\nuser worker\nqueue write replies\ntopic write " + workerTopics))
		check(t, err)
		policy.Store(p)
		engine.Reauthorize()
	}
	allow("+/7/down")
	owner, worker := engine.Client(core.Principal{Name: "owner"}), engine.Client(core.Principal{Name: "worker"})
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	_, _, err := owner.Declare(t.Context(), "seen", cfg)
	check(t, errors.Join(err, owner.Bind(t.Context(), core.Binding{Filter: "devices/#", Queue: "seen"})))
	cfg.Forwarding.PublishTopic = "{to}"
	_, _, err = owner.Declare(t.Context(), "replies", cfg)
	check(t, err)
	send := func(by *core.Client, to string, delay time.Duration) error {
		_, err := by.Publish(t.Context(), "replies", []core.Message{{Delay: delay, Attributes: []core.Attribute{{Name: "to", Value: []byte(to)}}}}, nil)
		return err
	}
	for to, want := range map[string]error{
		"devices/8/down": core.ErrForbidden, // to the worker
		"other/7/down":   core.ErrForbidden, // to the user who set the rule
		"devices/+/down": core.ErrForward,
		"$SYS/7/down":    core.ErrForward,
	} {
		if err := send(worker, to, 0); !errors.Is(err, want) {
			t.Errorf("%s: got %v, want %v", to, err, want)
		}
	}
	expect := func(topic string) {
		t.Helper()
		got, err := owner.Receive(t.Context(), "seen", core.ReceiveOptions{Wait: time.Minute, Visibility: time.Hour}, nil)
		if err != nil || len(got) != 1 || string(got[0].Topic) != topic {
			t.Fatalf("got %+v, %v; want a message for %s", got, err, topic)
		}
	}
	check(t, send(worker, "devices/7/down", 0))
	expect("devices/7/down")

	check(t, errors.Join(send(worker, "devices/7/down", time.Second), send(owner, "devices/9/down", 2*time.Second)))
	allow("nothing")
	expect("devices/9/down") // the worker's message was due first, but has been discarded
}

// The remote's ACL does not authorize the link's user as a bridge, so the link converts messages as for any SQS server.
func TestSQSWorkerAnswersADeviceAcrossAnOrdinaryLink(t *testing.T) {
	dir := t.TempDir()
	acl, config := filepath.Join(dir, "acl"), filepath.Join(dir, "broker.yaml")
	check(t, os.WriteFile(acl, []byte("queue all *\n"), 0o600))
	far := harness.StartNode(t, "--memory", "--acl-file", acl)
	for _, name := range []string{"readings", "replies"} {
		harness.DialSQS(t, far).CreateQueue(t, name, nil)
	}
	check(t, os.WriteFile(config, fmt.Appendf(nil, `
queues: {readings: {}, replies: {publish_topic: "{mqtt.responseTopic}"}}
topics: {bindings: [{filter: devices/+/up, queue: readings}]}
bridge:
  site: near
  remotes:
    - {name: far, urls: ["sqs://us-east-1?endpoint=%s"], user: u, password: p,
       links: [{name: up, direction: out, queue: readings}, {name: down, direction: in, queue: replies}]}
`, far.URL()), 0o600))
	near := harness.StartNode(t, "--memory", "--config", config)
	device, worker := mqttPeer{t, harness.DialMQTT(t, near.MQTT, harness.MQTTSession{ID: "dev-7"})}, newSQSPeer(t, far, "readings")
	device.client.Subscribe(t, "devices/7/down", 1)
	for _, payload := range []string{binaryBody, ""} {
		request := []part{body("", payload), field("correlation data", "\x01\xfe"), field("response topic", "devices/7/down"), property("p", "1")}
		device.send(place{topic: "devices/7/up"}, request)
		received := worker.receive()
		if !hasPart(received, attribute("mqtt.topic", "String", "devices/7/up")) {
			t.Errorf("the worker got %v, want the topic", received)
		}
		worker.send(place{queue: "replies"}, received)
		if got := device.receive(); !reflect.DeepEqual(got, request) {
			t.Errorf("the device got %v, want %v", got, request)
		}
	}
}
