package stomp

import (
	"bytes"
	"strconv"
	"testing"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// BenchmarkDelayedSend measures sends with a delay and their receipts over TCP, 100 at a time.
func BenchmarkDelayedSend(b *testing.B) {
	const window = 100
	address, _ := listenAndServe(b)
	producer, err := dialPeer(address)
	if err != nil {
		b.Fatal(err)
	}
	defer producer.HangUp()
	var sends []byte
	for i := range window {
		sends = appendFrame(sends, &frame.Frame{
			Command: frame.Send,
			Headers: headers("destination", "/queue/q", "AMQ_SCHEDULED_DELAY", "3600000", "receipt", strconv.Itoa(i)),
			Body:    bytes.Repeat([]byte("x"), 200),
		})
	}
	b.ReportAllocs()
	b.ResetTimer()
	for sent := 0; sent < b.N; sent += window {
		if _, err := producer.conn.Write(sends); err != nil {
			b.Fatal(err)
		}
		for range window {
			if f, err := producer.reader.Read(); err != nil || f.Command != frame.Receipt {
				b.Fatalf("got %v and the error %v, want a receipt", f, err)
			}
		}
	}
}
