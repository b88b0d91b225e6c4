package stomp

import (
	"bytes"
	"net"
	"strconv"
	"testing"

	"github.com/leasemq/broker/frontends/stomp/frame"
)

// BenchmarkRoundTrip measures send, receipt, delivery and ACK over TCP, with one producer, one consumer and
// up to 100 sends in flight.
func BenchmarkRoundTrip(b *testing.B) {
	address, _ := listenAndServe(b)
	producer, err := dialPeer(address)
	if err != nil {
		b.Fatal(err)
	}
	defer producer.HangUp()
	consumer, err := dialPeer(address)
	if err != nil {
		b.Fatal(err)
	}
	defer consumer.HangUp()
	if err := consumer.do(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", "1", "destination", "/queue/q", "ack", "client-individual")}); err != nil {
		b.Fatal(err)
	}
	body := bytes.Repeat([]byte("x"), 200)
	b.ReportAllocs()
	b.ResetTimer()
	consumed := make(chan error, 1)
	go func() {
		acks := &flushBeforeRead{Conn: consumer.conn}
		reader := frame.NewReader(acks, frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 128, BodyBytes: 1 << 20})
		reader.SetVersion(frame.V12)
		for range b.N {
			f, err := reader.Read()
			if err != nil {
				consumed <- err
				return
			}
			acks.pending = appendFrame(acks.pending, &frame.Frame{Command: frame.Ack, Headers: headers("id", f.Get("ack"))})
		}
		_, err := consumer.conn.Write(acks.pending)
		consumed <- err
	}()
	window := make(chan struct{}, 100)
	go func() {
		for range b.N {
			if _, err := producer.reader.Read(); err != nil {
				return
			}
			<-window
		}
	}()
	var out []byte
	for i := range b.N {
		select {
		case window <- struct{}{}:
		default:
			if _, err := producer.conn.Write(out); err != nil {
				b.Fatal(err)
			}
			out = out[:0]
			window <- struct{}{}
		}
		out = appendFrame(out, &frame.Frame{
			Command: frame.Send, Headers: headers("destination", "/queue/q", "receipt", strconv.Itoa(i)), Body: body,
		})
	}
	if _, err := producer.conn.Write(out); err != nil {
		b.Fatal(err)
	}
	if err := <-consumed; err != nil {
		b.Fatal(err)
	}
}

// flushBeforeRead writes the pending bytes whenever its reader needs more input, so that they go out in batches.
type flushBeforeRead struct {
	net.Conn
	pending []byte
}

func (c *flushBeforeRead) Read(b []byte) (int, error) {
	if len(c.pending) > 0 {
		if _, err := c.Write(c.pending); err != nil {
			return 0, err
		}
		c.pending = c.pending[:0]
	}
	return c.Conn.Read(b)
}
