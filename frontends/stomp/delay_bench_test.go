package stomp

import (
	"bytes"
	"log/slog"
	"strconv"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/storage"
)

// BenchmarkDelayedSend measures sends with a delay and their receipts over TCP, 100 at a time, with a store on disk.
func BenchmarkDelayedSend(b *testing.B) {
	const window = 100
	db, boot, err := storage.Open(storage.Options{Dir: b.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = db.Close() })
	onDisk := func(o *core.Options) {
		o.Store = db
		o.Committer = db
		o.Boot = boot
	}
	address := serveTCP(b, newPlugin(b), newEngine(b, onDisk))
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
