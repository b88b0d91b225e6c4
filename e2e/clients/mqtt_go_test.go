package clients

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
	mqtt3 "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker/e2e/harness"
)

// TestMQTTClientGo3 publishes and receives with paho.mqtt.golang while the broker is killed and restarted.
func TestMQTTClientGo3(t *testing.T) {
	t.Parallel()
	for _, version := range []uint{3, 4} {
		t.Run(fmt.Sprint(version), func(t *testing.T) {
			t.Parallel()
			w := newCrashingBroker(t)
			var all harness.Collector
			dial := func(id string, received func(topic, body string)) mqtt3.Client {
				o := mqtt3.NewClientOptions().AddBroker("tcp://" + w.relay.address()).SetClientID(id).SetCleanSession(false).
					SetProtocolVersion(version).SetMaxReconnectInterval(100 * time.Millisecond).SetConnectRetryInterval(50 * time.Millisecond).
					SetStore(mqtt3.NewMemoryStore()).SetDefaultPublishHandler(func(_ mqtt3.Client, m mqtt3.Message) {
					// Paho can pass a redelivered QoS 2 message to the handler twice, so drop such duplicates here.
					if m.Qos() < 2 || !m.Duplicate() || !all.Has(m.Topic(), string(m.Payload())) {
						received(m.Topic(), string(m.Payload()))
					}
				})
				c := mqtt3.NewClient(o)
				if token := c.Connect(); !token.WaitTimeout(harness.MQTTTimeout) || token.Error() != nil {
					t.Fatalf("connect: %v", token.Error())
				}
				return c
			}
			sub := dial("go-sub", all.Add)
			if token := sub.Subscribe("go/+", 2, nil); !token.WaitTimeout(harness.MQTTTimeout) || token.Error() != nil {
				t.Fatalf("subscribe: %v", token.Error())
			}
			pub := dial("go-pub", func(string, string) {})
			for i := range w.messages {
				killed := w.maybeKill(i)
				var tokens []mqtt3.Token
				for qos := byte(1); qos <= 2; qos++ {
					tokens = append(tokens, pub.Publish(fmt.Sprintf("go/%d", qos), qos, false, strconv.Itoa(i)))
				}
				for _, token := range tokens {
					if !token.WaitTimeout(harness.MQTTTimeout) || token.Error() != nil {
						t.Fatalf("publish %d: %v", i, token.Error())
					}
				}
				if killed {
					// A publish was in flight when the broker was killed. After reconnecting, Paho reports that publish
					// as complete before it has resent the message, so the next message could overtake it.
					//
					// To keep the order, wait until the subscriber has the message.
					for qos := 1; qos <= 2; qos++ {
						all.AwaitOne(t, fmt.Sprintf("go/%d", qos), strconv.Itoa(i))
					}
				}
			}
			all.Check(t, []string{"go/1", "go/2"}, w.messages)
			pub.Disconnect(100)
			sub.Disconnect(100)
			w.n.RequireAlive()
		})
	}
}

// TestMQTTClientGo5 repeats TestMQTTClientGo3 with autopaho, an MQTT 5 client.
func TestMQTTClientGo5(t *testing.T) {
	t.Parallel()
	w := newCrashingBroker(t)
	ctx, cancel := context.WithTimeout(t.Context(), 2*harness.MQTTTimeout)
	defer cancel()
	var all harness.Collector
	sub := harness.DialPaho(ctx, t, "go5-sub", []string{w.relay.address()}, all.Add)
	if _, err := sub.Subscribe(ctx, &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "go5/+", QoS: 2}}}); err != nil {
		t.Fatal(err)
	}
	pub := harness.DialPaho(ctx, t, "go5-pub", []string{w.relay.address()}, func(string, string) {})
	for i := range w.messages {
		w.maybeKill(i)
		for qos := byte(1); qos <= 2; qos++ {
			if err := pub.PublishViaQueue(ctx, &autopaho.QueuePublish{Publish: &paho.Publish{
				Topic: fmt.Sprintf("go5/%d", qos), QoS: qos, Payload: []byte(strconv.Itoa(i)),
			}}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Millisecond) // publish slowly so that the broker is killed while messages are in flight
	}
	all.Check(t, []string{"go5/1", "go5/2"}, w.messages)
	for _, cm := range []*autopaho.ConnectionManager{pub, sub} {
		if err := cm.Disconnect(ctx); err != nil {
			t.Error(err)
		}
	}
	w.n.RequireAlive()
}

// crashingBroker is a broker that the test kills and restarts. Clients reach it through a TCP proxy, so that they can
// use the same address after a restart.
type crashingBroker struct {
	t        *testing.T
	data     string
	n        *harness.Node
	relay    *relay
	messages int // number of messages to publish
}

func newCrashingBroker(t *testing.T) *crashingBroker {
	k := &crashingBroker{t: t, data: t.TempDir(), messages: 300}
	k.n = harness.StartNode(t, "--data", k.data)
	k.relay = newRelay(t, k.n.MQTT)
	return k
}

// maybeKill kills and restarts the broker when the message number i is 50, 150 or 250. It reports whether it did so.
func (k *crashingBroker) maybeKill(i int) bool {
	if i%100 != 50 {
		return false
	}
	k.n.Kill()
	k.n = harness.StartNode(k.t, "--data", k.data)
	k.relay.target.Store(k.n.MQTT)
	return true
}
