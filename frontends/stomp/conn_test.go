package stomp

import (
	"context"
	"net"
	"strconv"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// listenAndServe serves a fresh core on a free port until the test ends.
func listenAndServe(t testing.TB, o Options) (address string, client *core.Client) {
	t.Helper()
	o.Logger = quiet()
	e := frontendtest.NewEngine(t)
	s, err := NewServer(e, o)
	if err != nil {
		t.Fatal(err)
	}
	return serveTCP(t, s), e.Client(core.Principal{})
}

// serveTCP has s serve a free port until the test ends.
func serveTCP(t testing.TB, s *Server) (address string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.Serve(ctx, ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("serve: %v", err)
		}
	})
	return ln.Addr().String()
}

// The go-stomp client can send, receive, acknowledge and commit.
func TestGoStomp(t *testing.T) {
	for _, version := range []gostomp.Version{gostomp.V10, gostomp.V11, gostomp.V12} {
		t.Run(version.String(), func(t *testing.T) {
			address, core := listenAndServe(t, Options{})
			// With a timeout, go-stomp can miss the receipt for UNSUBSCRIBE.
			conn, err := gostomp.Dial("tcp", address, gostomp.ConnOpt.AcceptVersion(version), gostomp.ConnOpt.UnsubscribeReceiptTimeout(0),
				gostomp.ConnOpt.HeartBeat(5*time.Second, 5*time.Second), gostomp.ConnOpt.Login("user", "p:w"))
			if err != nil {
				t.Fatal(err)
			}
			if conn.Version() != version {
				t.Errorf("version %s, want %s", conn.Version(), version)
			}
			sub, err := conn.Subscribe("/queue/q", gostomp.AckClientIndividual)
			if err != nil {
				t.Fatal(err)
			}
			for i := range 10 {
				err := conn.Send("/queue/q", "text/plain", []byte("m"+strconv.Itoa(i)), gostomp.SendOpt.Receipt, gostomp.SendOpt.Header("n", strconv.Itoa(i)))
				if err != nil {
					t.Fatal(err)
				}
			}
			for i := range 10 {
				m := <-sub.C
				if m.Err != nil {
					t.Fatal(m.Err)
				}
				if want := "m" + strconv.Itoa(i); string(m.Body) != want || m.Header.Get("n") != strconv.Itoa(i) || m.ContentType != "text/plain" {
					t.Errorf("got %q %v, want %q", m.Body, m.Header, want)
				}
				if err := conn.Ack(m); err != nil {
					t.Fatal(err)
				}
			}
			tx := conn.Begin()
			if err := tx.Send("/queue/r", "", []byte("x")); err != nil {
				t.Fatal(err)
			}
			if err := tx.Commit(); err != nil {
				t.Fatal(err)
			}
			if err := sub.Unsubscribe(); err != nil {
				t.Error(err)
			}
			if err := conn.Disconnect(); err != nil {
				t.Error(err)
			}
			for queue, want := range map[string]int64{"q": 0, "r": 1} {
				st, err := core.Stats(t.Context(), queue)
				if err != nil || st.Messages != want {
					t.Errorf("%s has %+v, error %v; want %d messages", queue, st, err, want)
				}
			}
		})
	}
}

// A client that keeps sending after a bad frame still receives the ERROR.
func TestErrorReachesClientThatKeepsSending(t *testing.T) {
	address, _ := listenAndServe(t, Options{})
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	go func() {
		chunk := []byte("FOO\n\n\x00" + strings.Repeat("x", 64<<10))
		for range 64 {
			if _, err := p.conn.Write(chunk); err != nil {
				return
			}
		}
		_ = p.conn.(*net.TCPConn).CloseWrite()
	}()
	if _, err := p.read(); err == nil || !strings.Contains(err.Error(), "Bad command") {
		t.Errorf("got %v", err)
	}
}

// A client that half-closes right after sending still receives all receipts.
func TestReceiptsAfterHalfClose(t *testing.T) {
	address, _ := listenAndServe(t, Options{})
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	var all strings.Builder
	for i := range 100 {
		all.WriteString("SEND\ndestination:/queue/q\nreceipt:" + strconv.Itoa(i) + "\n\nx\x00")
	}
	if _, err := p.conn.Write([]byte(all.String())); err != nil {
		t.Fatal(err)
	}
	if err := p.conn.(*net.TCPConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	for i := range 100 {
		f, err := p.read()
		if err != nil || f.Get("receipt-id") != strconv.Itoa(i) {
			t.Fatalf("receipt %d: %v, error %v", i, f, err)
		}
	}
}

// A subscriber that stops reading leases little more than its socket buffers hold.
func TestStalledSubscriberLeasesFewMessages(t *testing.T) {
	address, client := listenAndServe(t, Options{Prefetch: 100_000, PrefetchBytes: 1 << 40})
	if _, _, err := client.Declare(t.Context(), "q", core.DefaultQueueConfig(core.KindStandard)); err != nil {
		t.Fatal(err)
	}
	body := []byte(strings.Repeat("x", 10_000))
	const count = 3000
	for range count / 100 {
		msgs := make([]core.Message, 100)
		for i := range msgs {
			msgs[i].Body = body
		}
		if _, err := client.Publish(t.Context(), "q", msgs, nil); err != nil {
			t.Fatal(err)
		}
	}
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	_ = p.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	if err := p.write(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", "1", "destination", "/queue/q", "ack", "client")}); err != nil {
		t.Fatal(err)
	}
	var before int64 = -1
	for { // until delivery stalls
		time.Sleep(100 * time.Millisecond)
		st, err := client.Stats(t.Context(), "q")
		if err != nil {
			t.Fatal(err)
		}
		if st.InFlight == before && before > 0 {
			break
		}
		before = st.InFlight
	}
	if before >= count {
		t.Errorf("%d messages of 10 kB are leased to a client that reads nothing", before)
	}
	p.HangUp()
	other, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer other.HangUp()
	// Once the server notices the disconnect, the messages are redelivered.
	for {
		st, err := client.Stats(t.Context(), "q")
		if err != nil {
			t.Fatal(err)
		}
		if st.InFlight == 0 {
			break
		}
		time.Sleep(10 * time.Millisecond)
	}
	if m, ok, err := other.Receive("q", 10*time.Second); !ok || err != nil || !m.Redelivered {
		t.Errorf("after the disconnect: redelivered %v, received %v, error %v", m.Redelivered, ok, err)
	}
}

// A high-priority consumer whose write buffer is full yields to consumers with a lower priority.
func TestAFullConnectionYieldsItsPriority(t *testing.T) {
	address, client := listenAndServe(t, Options{})
	subscriber := func(subscriptions ...[]frame.Header) *peer {
		p, err := dialPeer(address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(p.HangUp)
		for _, h := range subscriptions {
			if err := p.do(&frame.Frame{Command: frame.Subscribe, Headers: h}); err != nil {
				t.Fatal(err)
			}
		}
		return p
	}
	stalled := subscriber(headers("id", "1", "destination", "/queue/q", "x-priority", "9"), headers("id", "2", "destination", "/queue/flood"))
	_ = stalled.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	body := make([]byte, 1<<20)
	for {
		if _, err := client.Publish(t.Context(), "flood", []core.Message{{Body: body}}, nil); err != nil {
			t.Fatal(err)
		}
		st, err := client.Stats(t.Context(), "flood")
		if err != nil {
			t.Fatal(err)
		}
		if st.Messages > 20 {
			break // the write buffer is full
		}
	}
	other := subscriber(headers("id", "1", "destination", "/queue/q"))
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("m")}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := other.conn.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	if f, err := other.read(); err != nil || string(f.Body) != "m" {
		t.Errorf("got %v, error %v", f, err)
	}
}

// The write buffer limit applies to all subscriptions of a connection together.
func TestSubscriptionsShareWriteBufferLimit(t *testing.T) {
	address, client := listenAndServe(t, Options{})
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	_ = p.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	const count = 100
	inFlight := func() (n int64) {
		for i := range count {
			st, err := client.Stats(t.Context(), strconv.Itoa(i))
			if err != nil {
				t.Fatal(err)
			}
			n += st.InFlight
		}
		return n
	}
	for i := range count {
		name := strconv.Itoa(i)
		if _, _, err := client.Declare(t.Context(), name, core.DefaultQueueConfig(core.KindStandard)); err != nil {
			t.Fatal(err)
		}
		if _, err := client.Publish(t.Context(), name, []core.Message{{Body: make([]byte, 1<<20)}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	for i := range count {
		name := strconv.Itoa(i)
		if err := p.write(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", name, "destination", "/queue/"+name, "ack", "client")}); err != nil {
			t.Fatal(err)
		}
	}
	before := int64(-1)
	for n := inFlight(); n != before || n == 0; n = inFlight() { // until delivery stalls
		before = n
		time.Sleep(200 * time.Millisecond)
	}
	if before > count/3 {
		t.Errorf("%d messages of 1 MiB are leased to a client that reads nothing", before)
	}
	for range count { // delivery resumes when the client reads
		if m, err := p.read(); err != nil || m.Command != frame.Message {
			t.Fatalf("got %v, error %v", m, err)
		}
	}
}

// Queue browsers respect the write buffer limit.
func TestBrowsersRespectWriteBufferLimit(t *testing.T) {
	e := frontendtest.NewEngine(t)
	s, err := NewServer(e, Options{Logger: quiet()})
	if err != nil {
		t.Fatal(err)
	}
	p, err := dialPeer(serveTCP(t, s))
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	_ = p.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	client := e.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", core.DefaultQueueConfig(core.KindStandard)); err != nil {
		t.Fatal(err)
	}
	const count = 32
	for range count {
		if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: make([]byte, 1<<20)}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	for i := range 4 {
		if err := p.write(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", strconv.Itoa(i), "destination", "/queue/q", "browser", "true")}); err != nil {
			t.Fatal(err)
		}
	}
	// queued returns the total bytes queued for the client and the bytes still buffered.
	queued := func() (all, waiting int64) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for c := range s.conns {
			c.mu.Lock()
			all, waiting = c.out.queued, c.out.pending()
			c.mu.Unlock()
		}
		return all, waiting
	}
	before, waiting := int64(-1), int64(0)
	for all, _ := queued(); all != before || all < 1<<20; all, waiting = queued() { // until delivery stalls
		before = all
		time.Sleep(200 * time.Millisecond)
	}
	if waiting > 8<<20 {
		t.Errorf("%d bytes are buffered for a client that reads nothing", waiting)
	}
	for range 4 * (count + 1) { // every message, plus one end marker per browser
		if m, err := p.read(); err != nil || m.Command != frame.Message {
			t.Fatalf("got %v, error %v", m, err)
		}
	}
}
