package mqtt

import (
	"encoding/binary"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"
)

// An idle connection with subscriptions has one goroutine: its reader.
func TestIdleConnectionsHaveOneGoroutine(t *testing.T) {
	const connections, slack = 200, maxCrewIdle + 10
	address, _ := listenAndServe(t, Options{}, (*Server).Serve)
	before := runtime.NumGoroutine()
	subscribed(t, address, connections)
	deadline := time.Now().Add(patience)
	for n := 0; ; runtime.Gosched() {
		if n = runtime.NumGoroutine() - before; n <= connections+slack {
			break
		}
		if time.Now().After(deadline) {
			t.Fatalf("%d connections have %d goroutines", connections, n)
		}
	}
}

// subscribed connects many clients that subscribe to a topic of their own, and to u.
func subscribed(t *testing.T, address string, connections int) (peers []*peer) {
	t.Helper()
	for i := range connections {
		p := dialPeer(t, address)
		if err := p.connect("v=5 expiry=60 id=idle" + strconv.Itoa(i)); err != nil {
			t.Fatal(err)
		}
		if err := p.write("SUBSCRIBE 1 t" + strconv.Itoa(i) + ":qos=1 u:qos=0"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Suback, patience); err != nil {
			t.Fatal(err)
		}
		peers = append(peers, p)
	}
	return peers
}

// What a large message has taken is given back by who sent it, and by who got it.
func TestLargeMessagesLeaveNothingBehind(t *testing.T) {
	const connections, most = 40, 10 << 20
	address, _ := listenAndServe(t, Options{}, (*Server).Serve)
	peers := subscribed(t, address, connections)
	before := heapBytes()
	large := largePublish("nobody", 1_000_000, 0)
	for _, p := range peers {
		if _, err := p.conn.Write(large); err != nil {
			t.Fatal(err)
		}
		if err := p.write("PINGREQ"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Pingresp, patience); err != nil {
			t.Fatal(err)
		}
	}
	if grown := heapBytes() - before; grown > most {
		t.Errorf("%d publishers of a large payload keep %d bytes", connections, grown)
	}
	if _, err := peers[0].conn.Write(largePublish("u", 1, 240)); err != nil {
		t.Fatal(err)
	}
	for _, p := range peers {
		if _, err := p.await(packets.Publish, patience); err != nil {
			t.Fatal(err)
		}
	}
	if grown := heapBytes() - before; grown > most {
		t.Errorf("%d subscribers keep %d bytes of large properties", connections, grown)
	}
}

func heapBytes() int64 {
	runtime.GC()
	runtime.GC() // what was in a pool is gone after two
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.HeapAlloc)
}

// largePublish returns a PUBLISH of MQTT 5 with so many user properties of 4,000 bytes.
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

// A client that subscribes again and again, and takes nothing of what is retained, has
// that sent by one goroutine.
func TestReplaysOfAConnectionTakeTurns(t *testing.T) {
	const kept, subscriptions, slack = 4 * replayStep, 300, maxCrewIdle + 10
	address, _ := listenAndServe(t, Options{}, (*Server).Serve)
	p := dialPeer(t, address)
	if err := p.connect("v=5 clean rm=1"); err != nil {
		t.Fatal(err)
	}
	for i := range kept {
		if err := p.write("PUBLISH r/" + strconv.Itoa(i) + " qos=1 id=1 retain p=x"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Puback, patience); err != nil {
			t.Fatal(err)
		}
	}
	before := runtime.NumGoroutine()
	for range subscriptions {
		if err := p.write("SUBSCRIBE 1 r/#:qos=1"); err != nil {
			t.Fatal(err)
		}
		if _, err := p.await(packets.Suback, patience); err != nil {
			t.Fatal(err)
		}
	}
	if n := runtime.NumGoroutine() - before; n > slack {
		t.Errorf("%d subscriptions have %d goroutines", subscriptions, n)
	}
}
