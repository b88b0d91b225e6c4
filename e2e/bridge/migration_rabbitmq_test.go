package bridge

import (
	"context"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/bridge"
)

// TestMigrationFromRabbitMQ follows "Switch traffic" in the guide.
func TestMigrationFromRabbitMQ(t *testing.T) {
	conformanceOnly(t)
	addrs := startRabbitMQWithMQTT(t)
	config := guideConfig(t, "migrate/rabbitmq.md", "Switch traffic",
		"rabbitmq.example.org:5672", addrs["amqp"], "user: bridge", "user: guest", "/run/secrets/rabbitmq", passwordFile(t, "guest"))
	replyTo := []string{"/queue/replies", "/amq/queue/replies", "/topic/replies.eu", "/exchange/amq.topic/replies.eu"}
	prefetch := strconv.Itoa(migrationPrefetch)

	// The queue is bound to amq.topic, and the producers send to both in turn.
	binder := dialGuest(t, addrs["stomp"])
	binder.Must(t, "SUBSCRIBE", "", "destination", "/topic/orders.*", "id", "1", "x-queue-name", "billing", "durable", "true", "auto-delete", "false")
	binder.Must(t, "DISCONNECT", "")
	for protocol, newApplication := range map[string]func(*ledger) application{
		"amqp": amqpApplication,
		"stomp": stompClients{
			targets: []string{"/amq/queue/billing", "/exchange/amq.topic/orders.eu"}, source: "/amq/queue/billing", replyTo: replyTo,
			subscribe: map[string]string{"prefetch-count": prefetch},
		}.application,
	} {
		t.Run("queue/"+protocol, func(t *testing.T) {
			var local *site
			l := newLedger(t)
			queueMigration{
				app: newApplication(l), ledger: l, queue: "billing", listener: protocol, oldAddress: addrs[protocol], config: config,
				prepare: func(s *site) {
					local = s
					runCommand(s, "queue", "create", "billing")
					runCommand(s, "topic", "bind", "orders/+", "billing")
				},
				oldIsEmpty: func() error {
					local.awaitLinks(bridge.StateIdle) // RabbitMQ's count leaves out unacknowledged messages
					return amqpRemote{addr: addrs["amqp"], prefix: "/queues/"}.isEmpty(t, "billing")
				},
			}.run(t)
		})
	}

	for protocol, newApplication := range map[string]func(*ledger) application{
		"mqtt": func(l *ledger) application { return mqttApplication(l, "prices/mqtt") },
		"stomp": stompClients{
			targets: []string{"/topic/prices.stomp"}, source: "/topic/prices.stomp", replyTo: replyTo,
			subscribe: map[string]string{"prefetch-count": prefetch, "durable": "true", "auto-delete": "false"},
		}.application,
	} {
		t.Run("topic/"+protocol, func(t *testing.T) {
			l := newLedger(t)
			m := startTopicMigration(newApplication(l), l, addrs[protocol])
			local := newSite(t).start("%s", config)
			local.awaitLinks(bridge.StateIdle)
			m.finish(local.addrs[protocol])
		})
	}
}

// startRabbitMQWithMQTT returns the addresses of RabbitMQ's listeners, by protocol.
func startRabbitMQWithMQTT(t *testing.T) map[string]string {
	address := clustertest.FreeAddresses(t, 1)[0]
	_, port, _ := strings.Cut(address, ":")
	t.Setenv("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_stomp,rabbitmq_mqtt")
	server, err := servers.RabbitMQ(t.Context(), t.TempDir(), installed(t, "rabbitmq/bin/rabbitmq-server"), 1,
		"+S 1 +sbwt none +sbwtdcpu none +sbwtdio none -rabbitmq_mqtt tcp_listeners [{{127,0,0,1},"+port+"}]")
	keepServer(t, server, err)
	server.Addresses["mqtt"] = address
	must(t, server.AwaitListener(t.Context(), "mqtt"))
	return server.Addresses
}

// runCommand runs the command line interface against a site.
func runCommand(s *site, args ...string) {
	s.t.Helper()
	cmd := exec.CommandContext(s.t.Context(), os.Getenv(harness.BrokerVariable), append(args, "--admin", "http://"+s.addr)...)
	if output, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("broker %q: %v: %s", args, err, output)
	}
}

// isEmpty returns an error if a queue of RabbitMQ has ready messages.
func (r amqpRemote) isEmpty(t *testing.T, queue string) error {
	response, err := r.putQueue(t, queue, nil)
	if err != nil {
		return err
	}
	if info, _ := response.Value.(map[string]any); fmt.Sprint(info["message_count"]) != "0" {
		return fmt.Errorf("got %v", response.Value)
	}
	return nil
}

// amqpApplication uses the queue "billing" through go-amqp, on which RabbitMQ's client for Go is built.
func amqpApplication(l *ledger) application {
	t := l.t
	produce := func(name, address string) func() {
		s := amqpRemote{addr: address}.dial(t)
		var senders []*amqp.Sender
		for _, target := range []string{"/queues/billing", "/exchanges/amq.topic/orders.eu"} {
			sender, err := s.NewSender(s.ctx, target, nil)
			must(t, err)
			senders = append(senders, sender)
		}
		return l.produce(name, func(n int) error { return senders[n%2].Send(t.Context(), amqpSample(n), nil) })
	}
	consume := func(name, address string) func() {
		s := amqpRemote{addr: address}.dial(t)
		receiver, err := s.NewReceiver(s.ctx, "/queues/billing", &amqp.ReceiverOptions{Credit: migrationPrefetch})
		must(t, err)
		stop := keepRunning(t, name, func(ctx context.Context) error {
			m, err := receiver.Receive(ctx, nil)
			if err != nil {
				return err
			}
			n, _ := m.ApplicationProperties["n"].(int64) // a damaged number shows in the comparison
			l.record(name, int(n), describeAMQP(m), describeAMQP(amqpSample(int(n))))
			return receiver.AcceptMessage(t.Context(), m)
		})
		return func() {
			stop()
			must(t, s.Close(t.Context()))
		}
	}
	return application{produce: produce, consume: consume}
}

// amqpSample returns message n.
func amqpSample(n int) *amqp.Message {
	id := amqp.UUID{1, 2, 3, byte(n)}
	m := &amqp.Message{
		Header: &amqp.MessageHeader{Durable: true, Priority: 7},
		Properties: &amqp.MessageProperties{
			MessageID: fmt.Sprint("m", n), CorrelationID: []any{"request-1", uint64(n), id, []byte{1, 254}}[n/2%4],
			ReplyTo: new([]string{"/queues/replies", "/exchanges/amq.topic/replies.eu", "replies"}[n%3]), Subject: new("invoice"),
		},
		ApplicationProperties: map[string]any{
			"n": int64(n), "text": "é", "empty": "", "flag": true, "byte": int8(-1), "short": int16(-2), "int": int32(-3), "ubyte": uint8(1),
			"ushort": uint16(2), "uint": uint32(3), "ulong": uint64(1 << 63), "float": float32(1.5), "double": 2.5, "binary": []byte{0, 255},
			"uuid": id, "time": time.UnixMilli(1700000000123).UTC(), "null": nil,
		},
	}
	switch n % 11 {
	case 0:
		m.Value = "é"
	case 1:
		m.Value = map[string]any{"total": int32(n), "items": []any{"a", 1.5}}
	case 2:
		m.Sequence = [][]any{{"a", int64(n)}}
	default:
		contentType, body := sampleBody(n)
		m.Data = [][]byte{body}
		if contentType != "" {
			m.Properties.ContentType = &contentType
		}
	}
	return m
}

// describeAMQP returns the parts of a message that its sender has set, with their types.
func describeAMQP(m *amqp.Message) string {
	value := func(v any) string {
		switch v := v.(type) {
		case *string:
			if v != nil {
				return strconv.Quote(*v)
			}
		case time.Time:
			return v.UTC().String()
		}
		return fmt.Sprintf("%T(%#[1]v)", v)
	}
	p := m.Properties
	text := fmt.Sprintf("data %q, value %#v, sequence %#v, durable %t, priority %d", m.Data, m.Value, m.Sequence, m.Header.Durable, m.Header.Priority)
	for _, v := range []any{p.MessageID, p.CorrelationID, p.ReplyTo, p.Subject, p.ContentType} {
		text += ", " + value(v)
	}
	for _, name := range slices.Sorted(maps.Keys(m.ApplicationProperties)) {
		text += fmt.Sprintf(", %s=%s", name, value(m.ApplicationProperties[name]))
	}
	return text
}
