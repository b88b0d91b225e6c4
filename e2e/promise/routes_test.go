package promise

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	amqpwire "github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	openwire "github.com/leasemq/broker/frontends/openwire/wire"
)

const (
	prefetch = 2           // small, so that the backlog stays in the broker
	patience = time.Minute // only guards against hangs
	group    = "g"         // of every message for a FIFO queue
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func timedOut(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }

func groupFor(destination string) string {
	if strings.HasSuffix(destination, ".fifo") {
		return group
	}
	return ""
}

func startBroker(t *testing.T, args ...string) *harness.Node {
	return harness.StartNode(t, harness.WithAllProtocols(append(args, "--data", t.TempDir())...)...)
}

func dial(t *testing.T, address string) net.Conn {
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func newRoute(n *harness.Node, send func(string) error, attach func() receiver) route {
	return route{nodes: []*harness.Node{n}, send: send, attach: attach}
}

func sqsQueue(name string) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		c := createSQSQueue(t, n, name)
		send := func(body string) error {
			m := harness.SQSSend{QueueUrl: name, MessageBody: body, MessageGroupId: groupFor(name)}
			if m.MessageGroupId != "" {
				m.MessageDeduplicationId = rand.Text()
			}
			_, err := c.Send(m)
			return err
		}
		return newRoute(n, send, func() receiver { return sqsReceiver(c, name) })
	}
}

func createSQSQueue(t *testing.T, n *harness.Node, name string) *harness.SQSClient {
	c := harness.DialSQS(t, n)
	var attributes map[string]string
	if groupFor(name) != "" {
		attributes = map[string]string{"FifoQueue": "true"}
	}
	c.CreateQueue(t, name, attributes)
	return c
}

func sqsReceiver(c *harness.SQSClient, queue string) receiver {
	next := func() (string, error) {
		got, err := c.Receive(queue, 1, 20)
		if err != nil {
			return "", err
		}
		if len(got) == 0 {
			return "", os.ErrDeadlineExceeded
		}
		return got[0].Body, c.Delete(queue, got[0].ReceiptHandle)
	}
	return receiver{next: next, leave: func() {}}
}

func snsQueue(suffix string) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		topic, queue := "t"+suffix, "q"+suffix
		c := createSQSQueue(t, n, queue)
		must(t, c.SNS().CreateTopic(topic))
		_, err := c.SNS().Subscribe(topic, queue, "RawMessageDelivery", "true")
		must(t, err)
		return newRoute(n, snsSender(c.SNS(), topic), func() receiver { return sqsReceiver(c, queue) })
	}
}

func snsSender(c harness.SNSClient, topic string) func(string) error {
	return func(body string) error {
		var params []string
		if groupFor(topic) != "" {
			params = []string{"MessageGroupId", group, "MessageDeduplicationId", rand.Text()}
		}
		_, err := c.Publish(topic, body, params...)
		return err
	}
}

// snsEndpoint subscribes an HTTP server, which responds to a notification only when the receiver takes it.
func snsEndpoint(t *testing.T) route {
	bodies := make(chan string)
	tokens := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // a partial body fails the test
		to := bodies
		if r.Header.Get("X-Amz-Sns-Message-Type") != "Notification" {
			to = tokens
		}
		select {
		case to <- string(body):
		case <-r.Context().Done():
		}
	}))
	t.Cleanup(server.Close) // after the broker has stopped
	n := startBroker(t, "--set", "sns.allowed_endpoints=127.0.0.1")
	c := harness.DialSQS(t, n).SNS()
	must(t, c.CreateTopic("t"))
	_, err := c.Subscribe("t", server.URL, "RawMessageDelivery", "true")
	must(t, err)
	await := func(from chan string) (string, error) {
		select {
		case body := <-from:
			return body, nil
		case <-time.After(patience):
			return "", os.ErrDeadlineExceeded
		}
	}
	body, err := await(tokens)
	must(t, err)
	var confirmation harness.SNSMessage
	must(t, json.Unmarshal([]byte(body), &confirmation))
	_, err = c.Call("ConfirmSubscription", "TopicArn", harness.TopicARN+"t", "Token", confirmation.Token)
	must(t, err)
	return newRoute(n, snsSender(c, "t"), func() receiver {
		return receiver{next: func() (string, error) { return await(bodies) }, leave: func() {}}
	})
}

// stomp subscribes with the given further headers.
func stomp(destination string, headers ...string) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		return newRoute(n, stompSender(t, n, destination), func() receiver {
			return stompReceiver(t, stompLogin(t, n), destination, headers...)
		})
	}
}

func stompTemporary(t *testing.T) route {
	n := startBroker(t)
	requester := stompLogin(t, n)
	r := stompReceiver(t, requester, "/temp-queue/replies")
	requester.Must(t, "SEND", "request", "destination", "/queue/requests", "reply-to", "/temp-queue/replies")
	responder := harness.DialSTOMP(t, n.STOMP)
	responder.Subscribe(t, "requests", "auto")
	return newRoute(n, stompSender(t, n, responder.Next(t).Headers["reply-to"]), func() receiver { return r })
}

func virtualTopic(t *testing.T) route {
	n := startBroker(t)
	return newRoute(n, stompSender(t, n, "/topic/VirtualTopic.t"), func() receiver {
		return stompReceiver(t, stompLogin(t, n), "/queue/Consumer.a.VirtualTopic.t")
	})
}

func stompLogin(t *testing.T, n *harness.Node) *harness.STOMPClient {
	return harness.DialSTOMP(t, n.STOMP, "client-id", "receiver")
}

func stompSender(t *testing.T, n *harness.Node, destination string) func(string) error {
	c := harness.DialSTOMP(t, n.STOMP)
	headers := []string{"destination", destination}
	if groupFor(destination) != "" {
		headers = append(headers, "JMSXGroupID", group)
	}
	return func(body string) error { return c.Do("SEND", body, headers...) }
}

func stompReceiver(t *testing.T, c *harness.STOMPClient, destination string, headers ...string) receiver {
	c.Must(t, "SUBSCRIBE", "", append([]string{
		"id", "s", "destination", destination, "ack", "client-individual", "prefetch-count", fmt.Sprint(prefetch),
	}, headers...)...)
	next := func() (string, error) {
		if len(c.Buffered) == 0 {
			f, err := c.Read()
			if err != nil {
				return "", err
			}
			c.Buffered = append(c.Buffered, f)
		}
		f := c.Next(t)
		return f.Body, c.Do("ACK", "", "id", f.Headers["ack"])
	}
	leave := func() {
		c.Must(t, "DISCONNECT", "")
		_, _ = c.Read() // until the broker has closed the connection
	}
	return receiver{next: next, leave: leave}
}

// Session expiry intervals.
const clean, persistent = 0, 3600

func mqtt(filter string, expiry uint32) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		return newRoute(n, mqttSender(t, n, "t"), func() receiver { return mqttReceiver(t, n, filter, expiry) })
	}
}

func mqttQueue(name string) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		harness.CLI(t, n, "queue", "create", name)
		return newRoute(n, mqttSender(t, n, "$queue/"+name), func() receiver {
			return mqttReceiver(t, n, "$queue/"+name, clean)
		})
	}
}

func mqttSender(t *testing.T, n *harness.Node, topic string) func(string) error {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sender", NoKeepAlive: true})
	return func(body string) error { return c.Publish(harness.Publication{Topic: topic, Body: body}) }
}

func mqttReceiver(t *testing.T, n *harness.Node, filter string, expiry uint32) receiver {
	c := harness.DialMQTT(t, n.MQTT,
		harness.MQTTSession{ID: "receiver", Expiry: expiry, ReceiveMax: prefetch, NoKeepAlive: true})
	if !c.SessionPresent {
		c.Subscribe(t, filter, 1)
	}
	next := func() (string, error) {
		if len(c.Buffered) == 0 {
			p, err := c.Await(packets.PUBLISH)
			if err != nil {
				return "", err
			}
			c.Buffered = append(c.Buffered, p.Content.(*packets.Publish))
		}
		m := c.NextUnacked(t)
		return string(m.Payload), c.Write(harness.MQTTAck(packets.PUBACK, m.PacketID))
	}
	leave := func() {
		must(t, c.Write(packets.NewControlPacket(packets.DISCONNECT)))
		_, _ = c.Read() // until the broker has closed the connection
	}
	return receiver{next: next, leave: leave}
}

func openWireQueue(name string) func(*testing.T) route {
	return openWire(openwire.ConsumerInfo{Destination: openwiretest.Queue(name)})
}

// openWireTopic makes a durable subscription, unless its name is empty.
func openWireTopic(subscription string) func(*testing.T) route {
	return openWire(openwire.ConsumerInfo{Destination: openwiretest.Topic("t"), SubscriptionName: subscription})
}

func openWire(info openwire.ConsumerInfo) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		return newRoute(n, openWireSender(t, n, info.Destination), func() receiver {
			return openWireReceiver(t, openWireLogin(t, n, "receiver"), info)
		})
	}
}

func openWireTemporary(t *testing.T) route {
	n := startBroker(t)
	c := openWireLogin(t, n, "receiver")
	id := c.Producer.ConnectionID
	queue := openwire.Destination{Kind: openwire.TempQueue, Name: string(id) + ":1"}
	must(t, c.Request(&openwire.DestinationInfo{ConnectionID: id, Destination: queue, Operation: openwire.DestinationAdd}))
	return newRoute(n, openWireSender(t, n, queue), func() receiver {
		return openWireReceiver(t, c, openwire.ConsumerInfo{Destination: queue})
	})
}

func openWireLogin(t *testing.T, n *harness.Node, clientID string) *openwiretest.Client {
	c, err := openwiretest.Connect(dial(t, n.OpenWire), openwire.ConnectionInfo{ClientID: clientID})
	must(t, err)
	return c
}

func openWireSender(t *testing.T, n *harness.Node, to openwire.Destination) func(string) error {
	c := openWireLogin(t, n, "sender")
	return func(body string) error {
		m := c.Text(to, body)
		m.GroupID = groupFor(to.Name)
		return c.Request(m)
	}
}

func openWireReceiver(t *testing.T, c *openwiretest.Client, info openwire.ConsumerInfo) receiver {
	info.PrefetchSize = prefetch
	_, err := c.Subscribe(info)
	must(t, err)
	next := func() (string, error) {
		d, err := c.Receive(patience)
		if err != nil {
			return "", err
		}
		if d == nil {
			return "", os.ErrDeadlineExceeded
		}
		body, err := openwire.DecodeText(d.Message.Content)
		must(t, err)
		return string(body), c.Ack(d)
	}
	leave := func() { must(t, c.Request(&openwire.RemoveInfo{ObjectID: c.Producer.ConnectionID})) }
	return receiver{next: next, leave: leave}
}

// amqp receives from a source with the given terminus durability.
func amqp(address string, durable uint32) func(*testing.T) route {
	return func(t *testing.T) route {
		n := startBroker(t)
		link := amqptest.Receiver(address)
		link.Name = "s"
		link.Source.Durable = durable
		return newRoute(n, amqpSender(t, n, address), func() receiver {
			r, _ := amqpReceiver(t, n, link)
			return r
		})
	}
}

func amqpTemporary(t *testing.T) route {
	n := startBroker(t)
	link := amqptest.Receiver("")
	link.Source.Dynamic = true
	r, address := amqpReceiver(t, n, link)
	return newRoute(n, amqpSender(t, n, address), func() receiver { return r })
}

func amqpAttach(t *testing.T, n *harness.Node, container string, a amqpwire.Attach) (*amqptest.Client, *amqpwire.Attach) {
	c, err := amqptest.Connect(dial(t, n.AMQP), amqptest.Options{Open: amqpwire.Open{ContainerID: container}})
	must(t, err)
	link, err := c.Attach(a)
	must(t, err)
	return c, link
}

func amqpSender(t *testing.T, n *harness.Node, address string) func(string) error {
	c, link := amqpAttach(t, n, "sender", amqptest.Sender(address))
	const groupID = 10 // the position in the properties section
	fields := make([]amqpwire.Value, groupID+1)
	if groupFor(address) != "" {
		fields[groupID] = amqptest.String(group)
	}
	properties := amqptest.Described(amqpwire.TypeProperties, amqptest.List(fields...))
	return func(body string) error {
		_, err := c.Send(link.Handle, nil, amqptest.Text(body, properties))
		return err
	}
}

func amqpReceiver(t *testing.T, n *harness.Node, a amqpwire.Attach) (r receiver, address string) {
	c, link := amqpAttach(t, n, "receiver", a)
	r.next = func() (string, error) {
		if err := c.Flow(link.Handle, 1, false); err != nil {
			return "", err
		}
		d, err := c.Receive(link.Handle, patience)
		if err != nil {
			return "", err
		}
		if d == nil {
			return "", os.ErrDeadlineExceeded
		}
		accepted := amqpwire.State{Outcome: amqpwire.TypeAccepted}
		return d.Body(), c.Write(&amqpwire.Disposition{Receiver: true, First: d.ID, Settled: true, State: accepted})
	}
	r.leave = func() {
		must(t, c.Write(&amqpwire.Close{}))
		_, err := amqptest.Await[*amqpwire.Close](c, nil)
		must(t, err)
	}
	return r, link.Source.Address
}

// bridge links two brokers. The receiver is the target broker, which is suspended while it is absent.
func bridge(protocol, direction, moves string) func(*testing.T) route {
	return func(t *testing.T) route {
		remote := startBroker(t)
		harness.CLI(t, remote, "queue", "create", "d")
		url := protocol + "://" + remote.Listeners[protocol]
		if protocol == "sqs" {
			url = "sqs://us-east-1?endpoint=" + remote.URL()
		}
		config := filepath.Join(t.TempDir(), "broker.yaml")
		must(t, os.WriteFile(config, fmt.Appendf(nil, `
queues: {d: {}}
bridge:
  site: local
  remotes:
    - {name: remote, urls: [%q], links: [{name: link, direction: %s, %s: d}]}
`, url, direction, moves), 0o600))
		local := startBroker(t, "--config", config)
		source, target := local, remote
		if direction == "in" {
			source, target = remote, local
		}
		destination := "/" + moves + "/d"
		r := stompReceiver(t, stompLogin(t, target), destination, "durable", "true", "auto-delete", "false")
		r.leave = func() { must(t, target.Cmd.Process.Signal(syscall.SIGSTOP)) }
		must(t, harness.Eventually(patience, func() (bool, error) {
			return strings.Contains(harness.CLI(t, local, "bridge", "ls"), " idle "), nil
		}))
		attach := func() receiver {
			must(t, target.Cmd.Process.Signal(syscall.SIGCONT))
			return r
		}
		return route{nodes: []*harness.Node{source, target}, send: stompSender(t, source, destination), attach: attach}
	}
}
