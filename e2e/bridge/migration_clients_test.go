package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/go-stomp/stomp/v3"
	"github.com/go-stomp/stomp/v3/frame"
)

// migrationPrefetch is the consumers' prefetch. It is less than the 16 messages that go-stomp buffers, so a consumer that
// has stopped reading can still disconnect.
const migrationPrefetch = 10

// sampleBody returns the content type and the body of message n.
func sampleBody(n int) (contentType string, body []byte) {
	switch n % 5 {
	case 0:
		return "text/plain;charset=utf-8", fmt.Appendf(nil, "é 😀 %d\n", n)
	case 1:
		return "application/octet-stream", []byte{0, 255, byte(n), 0}
	case 2:
		return "application/json", fmt.Appendf(nil, `{"n":%d}`, n)
	case 3:
		return "", []byte("no content type")
	}
	return "text/plain", nil
}

// stompClients describes an application that uses go-stomp.
type stompClients struct {
	targets, replyTo []string // used in turn
	source           string
	subscribe        map[string]string // headers of the SUBSCRIBE frame
}

// headers returns the headers of message n, except for its content type.
func (c stompClients) headers(n int) map[string]string {
	return map[string]string{
		"n": strconv.Itoa(n), "color": "é: red", "x-tenant": "north", "empty": "", "persistent": "true", "priority": "7", "type": "invoice",
		"correlation-id": []string{"request-1", "123", "6ba7b810-9dad-11d1-80b4-00c04fd430c8"}[n%3],
		"reply-to":       c.replyTo[n/2%len(c.replyTo)],
	}
}

func (c stompClients) application(l *ledger) application {
	t := l.t
	connect := func(name, address string) *stomp.Conn {
		conn, err := stomp.Dial("tcp", address, stomp.ConnOpt.Login("guest", "guest"), stomp.ConnOpt.Host("/"), stomp.ConnOpt.HeartBeat(0, 0),
			stomp.ConnOpt.Header("client-id", name+c.source))
		must(t, err)
		return conn
	}
	produce := func(name, address string) func() {
		conn := connect(name, address)
		stop := l.produce(name, func(n int) error {
			options := []func(*frame.Frame) error{stomp.SendOpt.Receipt}
			for name, value := range c.headers(n) {
				options = append(options, stomp.SendOpt.Header(name, value))
			}
			contentType, body := sampleBody(n)
			if strings.HasPrefix(contentType, "text/") { // ActiveMQ then creates a TextMessage
				options = append(options, stomp.SendOpt.NoContentLength)
			}
			return conn.Send(c.targets[n%len(c.targets)], contentType, body, options...)
		})
		return func() {
			stop()
			must(t, conn.Disconnect())
		}
	}
	consume := func(name, address string) func() {
		conn := connect(name, address)
		options := []func(*frame.Frame) error{stomp.SubscribeOpt.Id("s")}
		for name, value := range c.subscribe {
			options = append(options, stomp.SubscribeOpt.Header(name, value))
		}
		sub, err := conn.Subscribe(c.source, stomp.AckClientIndividual, options...)
		must(t, err)
		must(t, conn.Send("/topic/unused", "", nil, stomp.SendOpt.Receipt)) // go-stomp cannot wait for the receipt of SUBSCRIBE
		stop := keepRunning(t, name, func(ctx context.Context) error {
			select {
			case <-ctx.Done():
				return nil
			case m := <-sub.C:
				if m.Err != nil {
					return m.Err
				}
				c.record(l, name, m)
				return conn.Ack(m)
			}
		})
		return func() {
			stop()
			must(t, conn.Disconnect())
		}
	}
	return application{produce: produce, consume: consume}
}

func (c stompClients) record(l *ledger, consumer string, m *stomp.Message) {
	brokerHeaders := []string{
		"destination", "subscription", "message-id", "ack", "redelivered", "content-length", "content-type", "expires", "timestamp",
		"JMSXDeliveryCount", "x-delivery-count", "original-destination", // added by LeaseMQ
		"receipt", "amqp-message-id", // added by RabbitMQ
	}
	got := map[string]string{}
	for i := range m.Header.Len() {
		if name, _ := m.Header.GetAt(i); !slices.Contains(brokerHeaders, name) && !strings.HasPrefix(name, "JMS_AMQP_") {
			got[name] = m.Header.Get(name)
		}
	}
	n, _ := strconv.Atoi(got["n"]) // a damaged number shows in the comparison
	contentType, body := sampleBody(n)
	want, aliases := c.headers(n), strings.NewReplacer("/amq/queue/", "/queue/", "/exchange/amq.topic/", "/topic/")
	got["reply-to"], want["reply-to"] = aliases.Replace(got["reply-to"]), aliases.Replace(want["reply-to"])
	const format = "%q of type %q with %q"
	l.record(consumer, n, fmt.Sprintf(format, m.Body, m.ContentType, got), fmt.Sprintf(format, body, contentType, want))
}

// mqttApplication uses a topic through Paho, with MQTT 3.1.1, QoS 1 and persistent sessions.
func mqttApplication(l *ledger, topic string) application {
	t := l.t
	payload := func(n int) string {
		_, body := sampleBody(n)
		return fmt.Sprintf("%d %s", n, body)
	}
	wait := func(token paho.Token) error {
		if !token.WaitTimeout(waitTimeout) {
			return errors.New("the broker does not respond")
		}
		return token.Error()
	}
	connect := func(name, address string) (client paho.Client, disconnect func()) {
		client = paho.NewClient(paho.NewClientOptions().AddBroker("tcp://" + address).SetClientID(name).SetCleanSession(false).
			SetUsername("guest").SetPassword("guest").SetAutoReconnect(false))
		must(t, wait(client.Connect()))
		disconnect = func() { client.Disconnect(uint(waitTimeout.Milliseconds())) }
		t.Cleanup(disconnect)
		return client, disconnect
	}
	produce := func(name, address string) func() {
		client, _ := connect(name, address)
		return l.produce(name, func(n int) error { return wait(client.Publish(topic, 1, false, payload(n))) })
	}
	consume := func(name, address string) func() {
		client, disconnect := connect(name, address)
		must(t, wait(client.Subscribe(topic, 1, func(_ paho.Client, m paho.Message) {
			number, _, _ := strings.Cut(string(m.Payload()), " ")
			n, _ := strconv.Atoi(number) // a damaged number shows in the comparison
			const format = "%q to %s with QoS %d"
			l.record(name, n, fmt.Sprintf(format, m.Payload(), m.Topic(), m.Qos()), fmt.Sprintf(format, payload(n), topic, 1))
		})))
		return disconnect
	}
	return application{produce: produce, consume: consume}
}
