package mqtt

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/mqtttest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins/plugintest"
)

// textClient is a client of any MQTT version that speaks the text form of package mqtttest.
type textClient struct {
	t       *testing.T
	conn    net.Conn
	version byte
	input   []byte
}

// arrival is a PUBLISH that a textClient has received.
type arrival struct {
	topic, id, payload string
	retained           bool
}

func dialText(t *testing.T, address, options string) *textClient {
	conn, err := net.Dial("tcp", address)
	must(t, err)
	t.Cleanup(func() { conn.Close() })
	c := &textClient{t: t, conn: conn, version: 4}
	c.send("CONNECT " + options)
	c.await("CONNACK")
	return c
}

// send writes packets in one piece.
func (c *textClient) send(packets ...string) {
	b, err := mqtttest.Encode(strings.Join(packets, "; "), &c.version)
	if err == nil {
		_, err = c.conn.Write(b)
	}
	if err != nil {
		c.t.Error(err)
	}
}

// await returns the words of the next packet of a type. Meanwhile, it continues the handshakes of QoS 2.
func (c *textClient) await(kind string) []string {
	c.t.Helper()
	for {
		text, size := mqtttest.Format(c.input, c.version)
		if size == 0 {
			must(c.t, c.conn.SetReadDeadline(time.Now().Add(testTimeout)))
			c.input = slices.Grow(c.input, 4096)
			n, err := c.conn.Read(c.input[len(c.input):cap(c.input)])
			must(c.t, err)
			c.input = c.input[:len(c.input)+n]
			continue
		}
		c.input = c.input[size:]
		switch words := strings.Fields(text); words[0] {
		case kind:
			return words
		case "PUBREC":
			c.send("PUBREL " + words[1])
		case "PUBREL":
			c.send("PUBCOMP " + words[1])
		}
	}
}

// receive acknowledges and returns the next message.
func (c *textClient) receive() arrival {
	c.t.Helper()
	words := c.await("PUBLISH")
	fields := map[string]string{}
	for _, word := range words[2:] {
		name, value, _ := strings.Cut(word, "=")
		fields[name] = value
	}
	if ack := map[string]string{"1": "PUBACK ", "2": "PUBREC "}[fields["qos"]]; ack != "" {
		c.send(ack + fields["id"])
	}
	return arrival{topic: words[1], id: fields["id"], payload: fields["p"], retained: slices.Contains(words[2:], "retain")}
}

// publishAll sends n messages, and waits until the broker has stored them. The client must use MQTT 3.
func (c *textClient) publishAll(n int, message func(i int) string) {
	c.t.Helper()
	packets := make([]string, n)
	for i := range packets {
		packets[i] = message(i)
	}
	c.send(append(packets, "PUBLISH end qos=1 id=65535")...)
	for c.await("PUBACK")[1] != "65535" {
	}
}

// publishText returns a PUBLISH with the number n as its payload.
func publishText(topic string, qos, n int) string {
	if qos == 0 {
		return fmt.Sprintf("PUBLISH %s p=%d", topic, n)
	}
	return fmt.Sprintf("PUBLISH %s qos=%d id=%d p=%d", topic, qos, 1+n%60000, n)
}

// eachSession runs a test with the CONNECT options of each kind of session, and each QoS of a subscription.
func eachSession(t *testing.T, test func(t *testing.T, options string, qos int)) {
	for i, options := range []string{"clean", "", "v=5 clean", "v=5 expiry=60"} {
		for qos := range 3 {
			options := fmt.Sprintf("id=s%d%d %s", i, qos, options)
			t.Run(options, func(t *testing.T) { test(t, options, qos) })
		}
	}
}

func TestRetainedMessagesPrecedeLiveOnes(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	t.Parallel()
	address, _ := listenAndServe(t, "mqtt")
	testRetainedFirst(t, address)
}

func TestRetainedMessagesPrecedeLiveOnesOnAnotherShard(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	t.Parallel()
	plugin := New()
	plugintest.Init(t, plugin)
	shards := routertest.New(t, 2, frontendtest.WithPlugins(plugin))
	addresses, _ := frontendtest.Serve(t, plugin, shards.Shard(1).Engine)
	testRetainedFirst(t, addresses[plugin.Listeners()[0].Name])
}

func testRetainedFirst(t *testing.T, address string) {
	const topics, maxLive = 2400, 2000 // each filter exceeds cutoffMessages, and needs several batches
	dialText(t, address, "id=p clean").publishAll(topics, func(i int) string {
		return publishText(fmt.Sprintf("r%d/%d", i%2, i), i%3, i) + " retain"
	})
	eachSession(t, func(t *testing.T, options string, qos int) {
		live, topic := dialText(t, address, "clean"), fmt.Sprintf("r0/live/%d", rand.Uint64())
		stop := make(chan struct{})
		var running sync.WaitGroup
		running.Go(func() {
			for n := 0; n < maxLive; n++ {
				live.send(publishText(topic, 0, n))
				select {
				case <-stop:
					return
				case <-time.After(time.Millisecond):
				}
			}
		})
		defer running.Wait()
		defer close(stop)

		c := dialText(t, address, options)
		c.send(fmt.Sprintf("SUBSCRIBE 1 r0/#:qos=%d r1/+:qos=%[1]d", qos), publishText("r1/marker", 0, 0), publishText("r1/marker", qos, 1))
		seen := map[string]bool{}
		for range topics {
			m := c.receive()
			if !m.retained || seen[m.topic] {
				t.Fatalf("got %+v after %d of %d retained messages", m, len(seen), topics)
			}
			seen[m.topic] = true
		}
		for markers, last := 0, -1; markers < 2; {
			m := c.receive()
			n, _ := strconv.Atoi(m.payload)
			switch {
			case m.topic == "r1/marker":
				markers++
			case m.topic != topic: // from the previous subtest
			case last >= 0 && n != last+1:
				t.Fatalf("got the live message %d after %d", n, last)
			default:
				last = n
			}
		}
		c.send("UNSUBSCRIBE 2 r0/# r1/+")
		c.await("UNSUBACK")
	})
}

func TestPublisherOrderHoldsAcrossQoSLevels(t *testing.T) {
	t.Parallel()
	const n = 900
	plugin := newTestPlugin()
	plugin.config.ReceiveMaximum = new(n) // an adaptive window keeps the order only as long as this machine is fast enough
	addresses, _ := frontendtest.Serve(t, plugin, frontendtest.NewEngine(t, frontendtest.WithPlugins(plugin)))
	address := addresses["mqtt"]
	eachSession(t, func(t *testing.T, options string, qos int) {
		seed := rand.Uint64()
		rng, topic := rand.New(rand.NewPCG(seed, 0)), fmt.Sprint("t/", seed)
		c := dialText(t, address, options)
		c.send(fmt.Sprintf("SUBSCRIBE 1 %s:qos=%d", topic, qos))
		c.await("SUBACK")
		dialText(t, address, fmt.Sprint("id=p", seed)).publishAll(n, func(i int) string { return publishText(topic, rng.IntN(3), i) + " retain" })
		for i := range n {
			if m := c.receive(); m.payload != strconv.Itoa(i) {
				t.Fatalf("got message %s, want %d (seed %d)", m.payload, i, seed)
			}
		}
		c.send("SUBSCRIBE 2 " + topic)
		equal(t, "retained message", c.receive(), arrival{topic: topic, payload: strconv.Itoa(n - 1), retained: true})
	})
}

func TestLiveMessagesAreNotLostIfTheyCannotWait(t *testing.T) {
	t.Parallel()
	const queue, topics, live = 400, 1000, 600
	plugin := newTestPlugin()
	engine := frontendtest.NewEngine(t, frontendtest.WithPlugins(plugin))
	engine.SetPolicies(sessionPolicies(t, configs.Queue{MaxMessages: new(int64(queue))}, configs.Queue{}))
	addresses, _ := frontendtest.Serve(t, plugin, engine)
	address := addresses["mqtt"]
	p := dialText(t, address, "id=p clean")
	p.publishAll(topics, func(i int) string { return publishText(fmt.Sprint("r/", i), 1, i) + " retain" })
	for qos := range 2 {
		c := dialText(t, address, "v=5 clean rm=1")
		c.send("SUBSCRIBE 1 r/#:qos=1")
		c.await("SUBACK")
		retained, next := 0, 0
		for sent := 0; retained < topics || next < live; {
			// The subscriber takes two messages for each live one, so it keeps up.
			if sent < live && retained+next >= 2*sent {
				p.publishAll(1, func(int) string { return publishText("r/live", qos, sent) })
				sent++
			}
			switch m := c.receive(); {
			case m.retained:
				retained++
			case m.payload == strconv.Itoa(next):
				next++
			default:
				t.Fatalf("got the live message %s, want %d", m.payload, next)
			}
		}
		c.send("DISCONNECT")
	}
}

// The subscriber keeps restarting replays and taking over its own session, while live and shared messages arrive.
func TestReplaysLoseNothingAcrossTakeovers(t *testing.T) {
	t.Parallel()
	const topics, live = 150, 150
	address, _ := listenAndServe(t, "mqtt")
	p := dialText(t, address, "id=p clean")
	p.publishAll(topics, func(i int) string { return publishText(fmt.Sprint("r/", i), i%3, i) + " retain" })
	for qos := 1; qos <= 2; qos++ {
		seed := rand.Uint64()
		t.Log("seed", seed)
		rng := rand.New(rand.NewPCG(seed, 0))
		connect := func() *textClient {
			return dialText(t, address, fmt.Sprintf("v=5 id=c%d expiry=60 rm=%d", qos, 1+rng.IntN(3)))
		}
		c := connect()
		c.send(fmt.Sprintf("SUBSCRIBE 1 live:qos=%d $share/g%[1]d/shared:qos=%[1]d zero", qos))
		c.await("SUBACK")
		missing := map[string]bool{}
		for n := 0; n < live || len(missing) > 0; n++ {
			if n < live {
				topic := []string{"live", "shared"}[n%2]
				missing[fmt.Sprint(topic, n)] = true
				p.publishAll(2, func(i int) string { return publishText([]string{topic, "zero"}[i], qos*(1-i), n) })
				switch rng.IntN(20) {
				case 0:
					c = connect()
				case 1:
					c.send("UNSUBSCRIBE 2 r/#")
				case 2, 3, 4:
					c.send(fmt.Sprint("SUBSCRIBE 3 r/#:qos=", rng.IntN(3)))
				}
			}
			m := c.receive()
			delete(missing, m.topic+m.payload)
		}
		p.publishAll(1, func(int) string { return "PUBLISH zero p=last" })
		for c.receive().payload != "last" {
		}
		c.send("DISCONNECT")
	}
}

// After a reconnect, a held message could precede an unacknowledged retained one. If both had the same packet ID, the
// client would drop one of them.
func TestRetainedQoS2MessagesAvoidPacketIDsOfHeldMessages(t *testing.T) {
	t.Parallel()
	const topics, live = 2000, 200
	address, _ := listenAndServe(t, "mqtt")
	p := dialText(t, address, "id=p clean")
	p.publishAll(topics, func(i int) string { return publishText(fmt.Sprint("r/", i), 2, i) + " retain" })
	other := dialText(t, address, "id=other clean")
	other.send("SUBSCRIBE 1 other")
	other.await("SUBACK")
	c := dialText(t, address, "v=5 id=c expiry=60 rm=50")
	c.send("SUBSCRIBE 1 r/#:qos=2")
	c.await("SUBACK")
	p.publishAll(live, func(i int) string { return publishText("r/live", 1, i) })
	// Use up sequence numbers, so that the packet IDs wrap around during the rest of the replay.
	p.publishAll(maxDerivedID-topics/2, func(i int) string { return publishText("other", 0, i) })
	ids, seen := map[string]bool{}, map[string]bool{}
	for range topics {
		m := c.receive()
		ids[m.id], seen[m.topic] = true, m.retained
	}
	equal(t, "retained topics", len(seen), topics)
	for i := range live {
		if m := c.receive(); m.payload != strconv.Itoa(i) || m.retained || ids[m.id] {
			t.Fatalf("got %+v, want live message %d with an unused packet ID", m, i)
		}
	}
}
