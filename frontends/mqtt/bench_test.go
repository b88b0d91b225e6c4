package mqtt

import (
	"bytes"
	"testing"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/internal/testing/mqtttest"
)

// BenchmarkRoundTrip publishes and receives over loopback, with 100 messages in flight and an in-memory
// store.
func BenchmarkRoundTrip(b *testing.B) {
	for _, qos := range []string{"1", "2"} {
		b.Run("qos="+qos, func(b *testing.B) { roundTrip(b, qos) })
	}
}

func roundTrip(b *testing.B, qos string) {
	address, _ := listenAndServe(b, "mqtt")
	sub, pub := dialPeer(b, address), dialPeer(b, address)
	for _, p := range []*peer{sub, pub} {
		if err := p.connect("v=5 clean expiry=60"); err != nil {
			b.Fatal(err)
		}
	}
	if err := sub.write("SUBSCRIBE 1 t:qos=" + qos); err != nil {
		b.Fatal(err)
	}
	if _, err := sub.await(packets.Suback, testTimeout); err != nil {
		b.Fatal(err)
	}
	const window = 100
	slots := make(chan uint16, window)
	for id := range uint16(window) {
		slots <- id + 1
	}
	go handleAcks(pub, slots)
	version := byte(5)
	one, err := mqtttest.Encode("PUBLISH t qos="+qos+" id=1 big=200", &version)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	b.ResetTimer()
	go func() {
		for range b.N {
			id := <-slots
			at := bytes.IndexByte(one, 't') + 1
			one[at], one[at+1] = byte(id>>8), byte(id)
			if _, err := pub.conn.Write(one); err != nil {
				return
			}
		}
	}()
	for n := 0; n < b.N; {
		pk, err := sub.read(testTimeout)
		if err != nil {
			b.Fatal(err)
		}
		reply := []byte{0, 2, byte(pk.PacketID >> 8), byte(pk.PacketID)}
		switch pk.FixedHeader.Type {
		case packets.Publish:
			n++
			switch qos {
			case "1":
				reply[0] = packets.Puback << 4
			case "2":
				reply[0] = packets.Pubrec << 4
			}
		case packets.Pubrel:
			reply[0] = packets.Pubcomp << 4
		}
		if reply[0] != 0 {
			if _, err := sub.conn.Write(reply); err != nil {
				b.Fatal(err)
			}
		}
	}
}

// handleAcks reads the broker's acknowledgements for a publisher. When a publish is complete, it sends the packet ID to
// the slots channel for reuse.
func handleAcks(p *peer, slots chan<- uint16) {
	for {
		pk, err := p.read(testTimeout)
		if err != nil {
			return
		}
		switch pk.FixedHeader.Type {
		case packets.Puback, packets.Pubcomp:
			slots <- pk.PacketID
		case packets.Pubrec:
			_, _ = p.conn.Write([]byte{packets.Pubrel<<4 | 2, 2, byte(pk.PacketID >> 8), byte(pk.PacketID)})
		}
	}
}

// BenchmarkConnect connects and disconnects.
func BenchmarkConnect(b *testing.B) {
	s := newPipeServer(b)
	version := byte(5)
	stream, err := mqtttest.Encode("CONNECT v=5 id=a clean; DISCONNECT", &version)
	if err != nil {
		b.Fatal(err)
	}
	b.ReportAllocs()
	for b.Loop() {
		feed(b, s, stream)
	}
}
