package bridge

import (
	"fmt"
	"maps"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
	"github.com/leasemq/broker/frontends/bridge"
)

// awaitRetained waits until a new subscriber to a filter gets exactly the given retained messages.
func awaitRetained(t *testing.T, addr, filter string, want map[string]string) {
	t.Helper()
	client := connectPaho(t, addr, paho.NewClientOptions())
	defer client.Disconnect(0)
	await(t, "the retained messages", func() error {
		var mu sync.Mutex
		got := map[string]string{}
		must(t, pahoResult(client.Subscribe(filter, 0, func(_ paho.Client, m paho.Message) {
			mu.Lock()
			defer mu.Unlock()
			if m.Retained() {
				got[m.Topic()] = string(m.Payload())
			}
		})))
		for last, n := -1, 0; n != last; { // MQTT does not mark their end
			time.Sleep(4 * pollInterval)
			mu.Lock()
			last, n = n, len(got)
			mu.Unlock()
		}
		must(t, pahoResult(client.Unsubscribe(filter)))
		mu.Lock()
		defer mu.Unlock()
		if !maps.Equal(got, want) {
			return fmt.Errorf("got %d, want %d: %.300s", len(got), len(want), fmt.Sprint(got))
		}
		return nil
	})
}

// retainAll publishes retained messages in the given order, as pairs of a topic and a payload, and applies them to state.
func retainAll(t *testing.T, addr string, qos byte, state map[string]string, pairs ...string) {
	t.Helper()
	client := connectPaho(t, addr, paho.NewClientOptions())
	defer client.Disconnect(0)
	for i := 0; i < len(pairs); i += 2 {
		must(t, pahoResult(client.Publish(pairs[i], qos, true, pairs[i+1])))
		state[pairs[i]] = pairs[i+1]
		if pairs[i+1] == "" {
			delete(state, pairs[i])
		}
	}
	must(t, pahoResult(client.Publish("elsewhere", 1, false, ""))) // confirms those with QoS 0
}

func numberedTopics(prefix string, n int) (pairs []string) {
	for i := range n {
		pairs = append(pairs, prefix+strconv.Itoa(i), strconv.Itoa(i))
	}
	return pairs
}

// twoWay starts a broker with links for t/# in both directions. Its queue "seen" gets all of those messages.
func twoWay(t *testing.T, s *site, addr, settings string) *site {
	return s.start(`{queues: {seen: {}}, topics: {bindings: [{filter: "t/#", queue: seen}]}, bridge: {site: eu, remotes: [{name: far, urls: [%q], %s
		links: [{name: in, direction: in, topic: "t/#"}, {name: out, direction: out, topic: "t/#"}]}]}}`, remoteURL("mqtt", addr), settings)
}

// TestRetainedMessagesConvergeWithMosquitto uses LEASEMQ_RETAINED topics, 5,000 by default.
func TestRetainedMessagesConvergeWithMosquitto(t *testing.T) {
	conformanceOnly(t)
	n, err := strconv.Atoi(os.Getenv("LEASEMQ_RETAINED"))
	if err != nil {
		n = 5000
	}
	for _, version := range []string{"5", "3.1.1"} {
		t.Run(version, func(t *testing.T) {
			settings, far := "mqtt_version: "+version+",", startMosquitto(t)
			state := map[string]string{}
			retainAll(t, far, 0, state, numberedTopics("t/far/", n)...)
			local := newSite(t).start("{}")
			retainAll(t, local.addrs["mqtt"], 1, state, numberedTopics("t/local/", 100)...)
			local.node.Stop()
			agree := func(step string) {
				t.Helper()
				began := time.Now()
				awaitRetained(t, local.addrs["mqtt"], "t/#", state)
				awaitRetained(t, far, "t/#", state)
				t.Logf("%s: both sides agreed after %v", step, time.Since(began))
			}
			proxy := clustertest.StartProxy(t, startCutter(t, far), "")
			twoWay(t, local, proxy.Addr, settings)
			agree("interrupted first copy")

			local.awaitMessages("bridge.far.out", 0)
			proxy.Cut()
			local.awaitLinks(bridge.StateDisconnected)
			before := local.stats("seen").Messages
			retainAll(t, far, 1, state, "t/far/1", "Offline", "t/local/0", "", "t/far/2", "")
			retainAll(t, far, 0, state, "t/far/0", "open", "t/far/1", "Online")
			retainAll(t, local.addrs["mqtt"], 0, state, "t/far/3", "changed", "t/far/4", "", "t/local/1", "changed")
			proxy.Heal()
			agree("cut")
			local.awaitMessages("seen", int(before)+8)

			local.node.Stop()
			far = startMosquitto(t)
			twoWay(t, local, far, settings)
			own := maps.Clone(state)
			maps.DeleteFunc(own, func(topic, _ string) bool { return strings.HasPrefix(topic, "t/far/") && topic != "t/far/3" })
			awaitRetained(t, far, "t/#", own)
			awaitRetained(t, local.addrs["mqtt"], "t/#", state)
			local.awaitMessages("seen", int(before)+8)
			if links, _ := local.links(); !strings.Contains(links[0].LastGap, "session") {
				t.Errorf("links = %+v, want a report of the lost session", links)
			}
		})
	}
}

// By default, Mosquitto sends a subscription only about 1,000 retained messages with QoS 1.
func TestRetainedMessagesBeyondMosquittosQueueLimit(t *testing.T) {
	conformanceOnly(t)
	const n = 3000
	far, state := startMosquitto(t), map[string]string{}
	retainAll(t, far, 1, state, numberedTopics("t/", n)...)
	local := twoWay(t, newSite(t), far, "")
	awaitRetained(t, local.addrs["mqtt"], "t/#", state)
	local.awaitMessages("seen", n)
}

func TestOversizedMessageFromMosquittoIsDeadLettered(t *testing.T) {
	conformanceOnly(t)
	far := startMosquitto(t)
	state := map[string]string{}
	retainAll(t, far, 1, state, "t/start", "start")
	local := twoWay(t, newSite(t), far, "")
	local.awaitMessages("seen", 1)
	client := connectPaho(t, far, paho.NewClientOptions())
	for _, size := range []int{16<<20 + 1, 20 << 20, 1} {
		must(t, pahoResult(client.Publish("t/a", 1, false, make([]byte, size))))
	}
	local.awaitMessages("seen", 2)
	if links, _ := local.links(); links[0].Poison != 2 || !strings.Contains(links[0].LastError, "20971520 bytes") || links[1].LastError != "" {
		t.Errorf("links = %+v, want two poison messages on one connection", links)
	}
}

// nats-server supports only MQTT 3.1.1, without the bridge bit.
func TestRemoteNATS(t *testing.T) {
	conformanceOnly(t)
	const n = 200
	server, err := servers.NATS(t.Context(), t.TempDir(), installed(t, "nats-server"))
	keepServer(t, server, err)
	far, state := server.Addresses["mqtt"], map[string]string{}
	retainAll(t, far, 1, state, "t/start", "start")
	local := twoWay(t, newSite(t), far, "")
	local.awaitMessages("seen", 1)
	arrived := newLedger(t)
	subscriber := &movingSubscriber{t: t, ledger: arrived, id: "subscriber", filter: "t/numbers"}
	subscriber.start("far", far)
	stops := []func(){pahoProduce(t, arrived, "far", far, "t/numbers"), pahoProduce(t, arrived, "local", local.addrs["mqtt"], "t/numbers")}
	for range n / stepMessages {
		arrived.awaitTraffic("far", "local")
	}
	for _, stop := range stops {
		stop()
	}
	total := len(arrived.verify(0))
	retainAll(t, far, 1, map[string]string{}, "t/end", "") // follows any echo
	local.awaitMessages("seen", total+2)

	local.publish("t/with space", numbered(0, 1))
	local.awaitMessages("bridge.DLQ", 1)
	if links, _ := local.links(); links[0].LastError != "" {
		t.Errorf("links = %+v, want no interruption of the incoming link", links)
	}

	pinned := twoWay(t, newSite(t), far, "mqtt_version: 5,")
	awaitLinkError(t, pinned, bridge.StateDisconnected, "does not support this version")
}

func TestMQTTRemoteOfTheBridgeGuide(t *testing.T) {
	conformanceOnly(t)
	far := startMosquitto(t)
	retainAll(t, far, 1, map[string]string{}, "$aws/things/hall/set", "on", "house/front", "open")
	local := newSite(t).start("%s", guideConfig(t, "advanced/bridges.md", "MQTT remotes", "cloud.example.org:1883", far))
	mqttClient(t, local.addrs["mqtt"]).MustPublish(t, harness.Publication{Topic: "sensors/a", Body: "21", Retain: true})
	awaitRetained(t, local.addrs["mqtt"], "#", map[string]string{"lights/hall/set": "on", "door": "open", "sensors/a": "21", "gateways/7/state": "1"})
	want := map[string]string{"house/front": "open", "site/7/a": "21", "gateways/7/state": "1"}
	awaitRetained(t, far, "#", want)
	local.node.Stop()
	want["gateways/7/state"] = "0"
	awaitRetained(t, far, "#", want)
}
