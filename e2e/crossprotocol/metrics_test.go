package crossprotocol

import (
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/go-amqp"
	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// meteredClient sends to one queue and consumes from it, over one connection.
type meteredClient struct {
	send func(body string) error
	// next waits for a message, and returns the function that acknowledges or rejects it.
	next func() (settle func(acknowledge bool) error)
}

func meteredSQS(t *testing.T, n *harness.Node, queue string) meteredClient {
	c := harness.DialSQS(t, n)
	return meteredClient{
		send: func(body string) error {
			_, err := c.Send(harness.SQSSend{QueueUrl: queue, MessageBody: body})
			return err
		},
		next: func() func(bool) error {
			got, err := c.Receive(queue, 1, 20)
			check(t, err)
			return func(acknowledge bool) error {
				if acknowledge {
					return c.Delete(queue, got[0].ReceiptHandle)
				}
				return c.SetVisibility(queue, got[0].ReceiptHandle, 0)
			}
		},
	}
}

func meteredSTOMP(t *testing.T, n *harness.Node, queue string) meteredClient {
	c := harness.DialSTOMP(t, n.STOMP)
	c.Subscribe(t, queue, "client-individual")
	return meteredClient{
		send: func(body string) error { return c.Do("SEND", body, "destination", "/queue/"+queue) },
		next: func() func(bool) error {
			id := c.Next(t).Headers["ack"]
			return func(acknowledge bool) error {
				if acknowledge {
					return c.Do("ACK", "", "id", id)
				}
				return c.Do("NACK", "", "id", id)
			}
		},
	}
}

func meteredMQTT(t *testing.T, n *harness.Node, queue string) meteredClient {
	c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: queue})
	c.Subscribe(t, "$queue/"+queue, 1)
	return meteredClient{
		send: func(body string) error {
			check(t, c.Write(harness.Publication{Topic: "$queue/" + queue, Body: body, QoS: 1, ID: c.NextPacketID()}.Packet()))
			ack, err := c.Await(packets.PUBACK)
			check(t, err)
			if code := ack.Content.(*packets.Puback).ReasonCode; code != 0 {
				return fmt.Errorf("reason code %#x", code)
			}
			return nil
		},
		next: func() func(bool) error {
			ack := harness.MQTTAck(packets.PUBACK, c.NextUnacked(t).PacketID)
			return func(acknowledge bool) error {
				if !acknowledge {
					ack.Content.(*packets.Puback).ReasonCode = packets.PubackUnspecifiedError
				}
				return c.Write(ack)
			}
		},
	}
}

func meteredOpenWire(t *testing.T, n *harness.Node, queue string) meteredClient {
	c := dialJMS(t, n)
	c.subscribe(openwiretest.Queue(queue), "")
	return meteredClient{
		send: func(body string) error { return c.Send(openwiretest.Queue(queue), body) },
		next: func() func(bool) error {
			d, err := c.Receive(time.Minute)
			check(t, err)
			return func(acknowledge bool) error {
				if acknowledge {
					return c.Ack(d)
				}
				return c.Request(openwiretest.NewAck(d, wire.AckPoison))
			}
		},
	}
}

func meteredAMQP(t *testing.T, n *harness.Node, queue string) meteredClient {
	c := newAMQPPeer(t, n, queue).(amqpPeer)
	return meteredClient{
		send: func(body string) error {
			return c.sender.Send(t.Context(), &amqp.Message{Value: body, Properties: &amqp.MessageProperties{To: &queue}}, nil)
		},
		next: func() func(bool) error {
			m, err := c.receiver.Receive(t.Context(), nil)
			check(t, err)
			return func(acknowledge bool) error {
				if acknowledge {
					return c.receiver.AcceptMessage(t.Context(), m)
				}
				return c.receiver.RejectMessage(t.Context(), m, nil)
			}
		},
	}
}

// counts holds the values of one protocol's metrics, by name without the prefix broker_client_.
type counts map[string]float64

// awaitCounts waits until a protocol's metrics have the wanted values, and returns all of them.
func awaitCounts(t *testing.T, n *harness.Node, protocol string, want counts) counts {
	t.Helper()
	sample, got := regexp.MustCompile(`(?m)^broker_client_(\w+)\{protocol="`+protocol+`"\} (.*)$`), counts{}
	err := harness.Eventually(30*time.Second, func() (bool, error) {
		_, page, err := harness.Get(t, "http://"+n.Admin+"/metrics")
		for _, m := range sample.FindAllStringSubmatch(string(page), -1) {
			got[m[1]], _ = strconv.ParseFloat(m[2], 64)
		}
		expected := maps.Clone(got)
		maps.Copy(expected, want)
		return maps.Equal(got, expected), err
	})
	if err != nil {
		t.Fatalf("%s has the metrics %v, want %v: %v", protocol, got, want, err)
	}
	return got
}

func TestSameTrafficGivesSameMetrics(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const size = 20_000
	for protocol, connect := range map[string]func(*testing.T, *harness.Node, string) meteredClient{
		"sqs": meteredSQS, "stomp": meteredSTOMP, "mqtt": meteredMQTT, "openwire": meteredOpenWire, "amqp": meteredAMQP,
	} {
		t.Run(protocol, func(t *testing.T) {
			n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
			harness.CLI(t, n, "queue", "create", "dead")
			harness.CLI(t, n, "queue", "create", "q", "--max-message-size", "30KiB", "--dead-letter-queue", "dead", "--dead-letter-max-receives", "1")
			t.Run("connected", func(t *testing.T) {
				c, held := connect(t, n, "q"), 1.0
				if protocol == "sqs" {
					held = 0 // its deliveries do not belong to a connection
				}
				for _, acknowledge := range []bool{true, true, false} {
					check(t, c.send(strings.Repeat("x", size)))
					settle := c.next()
					awaitCounts(t, n, protocol, counts{"sockets": 1, "connections": 1, "subscriptions": held, "messages_unacknowledged": held})
					check(t, settle(acknowledge))
				}
				if c.send(strings.Repeat("x", 2*size)) == nil {
					t.Error("an oversized message was accepted")
				}
			})
			got := awaitCounts(t, n, protocol, counts{
				"sockets": 0, "connections": 0, "subscriptions": 0, "messages_unacknowledged": 0, "sockets_opened_total": 1,
				"messages_received_total": 4, "messages_refused_total": 1, "errors_total": 1,
				"messages_delivered_total": 3, "messages_acknowledged_total": 2, "messages_rejected_total": 1,
			})
			if in, out := int(got["received_bytes_total"]), int(got["sent_bytes_total"]); in/size != 5 || out/size != 3 {
				t.Errorf("%d bytes were received and %d sent, want a little more than %d and %d", in, out, 5*size, 3*size)
			}
		})
	}
}

func TestMetricsCountBatchEntries(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, "--memory")
	c := createSNSTopic(t, n, "t")
	const entry = "PublishBatchRequestEntries.member."
	c.call(http.StatusOK, "PublishBatch", headers{
		"TopicArn": snsTopicARN + "t", entry + "1.Id": "a", entry + "1.Message": "x", entry + "2.Id": "b", entry + "2.Message": "x",
	})
	c.call(http.StatusBadRequest, "Publish", headers{"TopicArn": snsTopicARN + "t", "Message": ""})
	sqs := harness.DialSQS(t, n)
	check(t, sqs.Call("SendMessageBatch", map[string]any{
		"QueueUrl": sqs.CreateQueue(t, "q", nil),
		"Entries":  []headers{{"Id": "a", "MessageBody": "x"}, {"Id": "b", "MessageBody": "x"}, {"Id": "c", "MessageBody": ""}},
	}, new(any)))
	for _, protocol := range []string{"sns", "sqs"} {
		awaitCounts(t, n, protocol, counts{"messages_received_total": 3, "messages_refused_total": 1, "errors_total": 1})
	}
}

func TestSubscriptionAtPrefetchLimitIsCounted(t *testing.T) {
	t.Parallel()
	n := harness.StartNode(t, harness.WithAllProtocols("--memory")...)
	c := harness.DialSTOMP(t, n.STOMP)
	c.Subscribe(t, "q", "client-individual", "prefetch-count", "1")
	awaitCounts(t, n, "stomp", counts{"subscriptions": 1, "subscriptions_at_prefetch_limit": 0})
	c.Must(t, "SEND", "x", "destination", "/queue/q")
	awaitCounts(t, n, "stomp", counts{"subscriptions_at_prefetch_limit": 1})
}
