package stomp

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// A client keeps sending frames but never reads their receipts. The server must stop reading from it, so that unsent
// receipts cannot use unlimited memory.
func TestUnreadReceiptsPauseReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &fixture{t: t, engine: newEngine(t)}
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
		// The server may accept a few frames more than push.MaxResponseBytes allows, because it is still handling one frame
		// and writing one receipt when it reaches the limit.
		if n := taken.Load(); n*size < push.MaxResponseBytes/2 || n*size > push.MaxResponseBytes+4*size {
			t.Errorf("while the client read no receipts, the server accepted %d frames from it, want about %d", n, push.MaxResponseBytes/size)
		}
		r := frame.NewReader(conn, frame.Limits{CommandBytes: 32, HeaderBytes: 64 << 10, Headers: 8, BodyBytes: 1})
		for i := range 1 + count {
			if f, err := r.Read(); err != nil || i > 0 && len(f.Get("receipt-id")) != size {
				t.Fatalf("response %d is missing or has the wrong receipt-id: frame %v, error %v", i, f, err)
			}
		}
	})
}

// A SEND with many small headers and many destinations uses far more memory than its size on the wire. The memory limit
// for open transactions must count that overhead.
func TestSmallHeadersOfATransactionAreCounted(t *testing.T) {
	address, _ := listenAndServe(t, func(p *Plugin) { p.config.maxTxMemory = 2 << 20 })
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	if err := p.do(&frame.Frame{Command: frame.Begin, Headers: headers("transaction", "t")}); err != nil {
		t.Fatal(err)
	}
	var many []string
	for i := range dest.MaxParts {
		many = append(many, fmt.Sprintf("/exchange/amq.direct/%d", i)) // each gets its own list of headers
	}
	send := headers("destination", strings.Join(many, ","), "transaction", "t")
	for i := range 100 {
		send = append(send, headers(fmt.Sprint("h", i), "")...)
	}
	for range 10 { // each SEND takes about 400 kB of the broker's memory
		if err = p.do(&frame.Frame{Command: frame.Send, Headers: send[:len(send):len(send)]}); err != nil {
			break
		}
	}
	if err == nil || !strings.Contains(err.Error(), "Too many transactions") {
		t.Errorf("4 MB of headers with a 2 MiB budget: got %v, want a 'Too many transactions' error", err)
	}
}
