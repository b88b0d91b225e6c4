package mqtt

import (
	"encoding/binary"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/testing/tier"
)

// An idle connection with subscriptions has one goroutine: its reader.
func TestIdleConnectionsHaveOneGoroutine(t *testing.T) {
	const connections, slack = 200, push.MaxIdleWorkers + 10
	address, _ := listenAndServe(t, "mqtt")
	before := runtime.NumGoroutine()
	connectSubscribers(t, address, connections)
	deadline := time.Now().Add(testTimeout)
	for n := 0; ; time.Sleep(time.Millisecond) {
		if n = runtime.NumGoroutine() - before; n <= connections+slack {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d idle connections use %d goroutines, want about one each", connections, n)
		}
	}
}

// connectSubscribers connects the given number of clients. Each subscribes to a topic of its own and to the common
// topic "u".
func connectSubscribers(t *testing.T, address string, connections int) (peers []*peer) {
	t.Helper()
	for i := range connections {
		p := dialPeer(t, address)
		if err := p.connect("v=5 expiry=60 id=idle" + strconv.Itoa(i)); err != nil {
			t.Fatal(err)
		}
		if err := p.write("SUBSCRIBE 1 t" + strconv.Itoa(i) + ":qos=1 u:qos=0"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Suback, testTimeout); err != nil {
			t.Fatal(err)
		}
		peers = append(peers, p)
	}
	return peers
}

// Handling a large message enlarges a connection's buffers. The broker must free those buffers afterward, on the
// connections of both publishers and subscribers.
func TestLargeMessageBuffersAreFreed(t *testing.T) {
	tier.NoRace(t)
	const connections, maxGrowth = 40, 10 << 20
	address, _ := listenAndServe(t, "mqtt")
	peers := connectSubscribers(t, address, connections)
	before := heapBytes()
	large := largePublish("nobody", 1_000_000, 0)
	for _, p := range peers {
		if _, err := p.conn.Write(large); err != nil {
			t.Fatal(err)
		}
		if err := p.write("PINGREQ"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Pingresp, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	if grown := heapBytes() - before; grown > maxGrowth {
		t.Errorf("%d publishers still hold %d bytes after sending a large payload", connections, grown)
	}
	if _, err := peers[0].conn.Write(largePublish("u", 1, 240)); err != nil {
		t.Fatal(err)
	}
	for _, p := range peers {
		if _, err := p.await(packets.Publish, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	if grown := heapBytes() - before; grown > maxGrowth {
		t.Errorf("%d subscribers still hold %d bytes after receiving large properties", connections, grown)
	}
}

func heapBytes() int64 {
	runtime.GC()
	runtime.GC() // a sync.Pool is emptied after two collections
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// largePublish returns an MQTT 5 PUBLISH. The payload argument is the payload size in bytes, and users is the number of
// user properties, which have 4,000 bytes each.
func largePublish(topic string, payload, users int) []byte {
	var properties []byte
	for range users {
		properties = append(append(properties, 0x26, 0, 1, 'a', 4000>>8, 4000&0xff), strings.Repeat("x", 4000)...)
	}
	body := append(binary.BigEndian.AppendUint16(nil, uint16(len(topic))), topic...)
	body = append(binary.AppendUvarint(body, uint64(len(properties))), properties...)
	body = append(body, make([]byte, payload)...)
	return append(binary.AppendUvarint([]byte{packets.Publish << 4}, uint64(len(body))), body...)
}

// A client stops acknowledging, so the broker cannot finish sending it retained messages. The client then subscribes
// many more times. The broker must not start another goroutine for each SUBSCRIBE.
func TestReplaysShareOneGoroutine(t *testing.T) {
	const retained, subscriptions, slack = 4 * replayBatchMessages, 300, push.MaxIdleWorkers + 10
	address, _ := listenAndServe(t, "mqtt")
	p := dialPeer(t, address)
	if err := p.connect("v=5 clean rm=1"); err != nil {
		t.Fatal(err)
	}
	for i := range retained {
		if err := p.write("PUBLISH r/" + strconv.Itoa(i) + " qos=1 id=1 retain p=x"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Puback, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	before := runtime.NumGoroutine()
	for range subscriptions {
		if err := p.write("SUBSCRIBE 1 r/#:qos=1"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Suback, testTimeout); err != nil {
			t.Fatal(err)
		}
	}
	if n := runtime.NumGoroutine() - before; n > slack {
		t.Errorf("%d SUBSCRIBE packets added %d goroutines, want their retained message replays to share one", subscriptions, n)
	}
}
