package stomp

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// A client that sends on and reads no receipt is read no further, until it reads
// them: they would fill the memory.
func TestUnreadReceiptsHoldTheReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{t: t, engine: frontendtest.NewEngine(t)}
		w.start()
		defer w.stop()
		conn := w.ln.Dial(t)
		defer func() { _ = conn.Close() }()
		const count, size = 100, 60 << 10
		var taken atomic.Int64
		go func() {
			_, _ = conn.Write([]byte("CONNECT\naccept-version:1.2\nhost:x\n\n\x00"))
			for i := range count {
				if _, err := fmt.Fprintf(conn, "BEGIN\ntransaction:%d\nreceipt:%s\n\n\x00ABORT\ntransaction:%d\n\n\x00", i, strings.Repeat("r", size), i); err != nil {
					return
				}
				taken.Add(1)
			}
		}()
		synctest.Wait()
		// Besides the bound, one frame is in the reader's hands, and one is being written.
		if n := taken.Load(); n*size < receiptsHigh/2 || n*size > receiptsHigh+4*size {
			t.Errorf("%d frames were read of a client that reads no receipt, want about %d", n, receiptsHigh/size)
		}
		r := frame.NewReader(conn, frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 8, BodyBytes: 1})
		for i := range 1 + count {
			if f, err := r.Read(); err != nil || i > 0 && len(f.Get("receipt-id")) != size {
				t.Fatalf("answer %d: %v, error %v", i, f, err)
			}
		}
	})
}

// Small headers, copied for many destinations, count in a transaction as what they
// take in memory.
func TestSmallHeadersOfATransactionAreCounted(t *testing.T) {
	address, _ := listenAndServe(t, Options{TransactionBytes: 2 << 20})
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	if err := p.do(&frame.Frame{Command: frame.Begin, Headers: headers("transaction", "t")}); err != nil {
		t.Fatal(err)
	}
	var many []string
	for i := range maxParts {
		many = append(many, fmt.Sprintf("/queue/q%d", i))
	}
	send := headers("destination", strings.Join(many, ","), "transaction", "t")
	for i := range 100 {
		send = append(send, headers(fmt.Sprint("h", i), "")...)
	}
	for range 10 { // of 400 kB each
		if err = p.do(&frame.Frame{Command: frame.Send, Headers: send[:len(send):len(send)]}); err != nil {
			break
		}
	}
	if err == nil || !strings.Contains(err.Error(), "Too many transactions") {
		t.Errorf("4 MB of headers in a transaction that may have 2 MiB: %v", err)
	}
}
