package stomp

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	gostomp "github.com/go-stomp/stomp/v3"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// newPlugin returns an initialized plugin. The tune functions may change its config and host.
func newPlugin(t testing.TB, tune ...func(*Plugin)) *Plugin {
	t.Helper()
	p := New()
	p.host = plugintest.NewHost()
	for _, f := range tune {
		f(p)
	}
	if err := p.Init(p.host); err != nil {
		t.Fatal(err)
	}
	return p
}

func newEngine(t testing.TB, tune ...func(*core.Options)) *core.Engine {
	return frontendtest.NewEngine(t, append(tune, frontendtest.WithPlugins(New()))...)
}

// listenAndServe serves a new engine on a free port until the test ends.
func listenAndServe(t testing.TB, tune ...func(*Plugin)) (address string, client *core.Client) {
	t.Helper()
	e := newEngine(t)
	return serveTCP(t, newPlugin(t, tune...), e), plugins.BrokerFor(New(), e).Client(core.Principal{})
}

func serveTCP(t testing.TB, p *Plugin, e *core.Engine) (address string) {
	t.Helper()
	addresses, _ := frontendtest.Serve(t, p, e)
	return addresses["stomp"]
}

// The go-stomp client can send, receive, acknowledge and commit.
func TestGoStomp(t *testing.T) {
	for _, version := range []gostomp.Version{gostomp.V10, gostomp.V11, gostomp.V12} {
		t.Run(version.String(), func(t *testing.T) {
			address, core := listenAndServe(t)
			// Disable go-stomp's UNSUBSCRIBE timeout. When it is enabled, the library can miss the RECEIPT.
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
			// Unsubscribe can miss the signal that the RECEIPT has arrived, because go-stomp sends that signal without
			// holding its mutex. Wait for the channel instead, which closes on the RECEIPT.
			go func() { _ = sub.Unsubscribe() }()
			for m := range sub.C {
				t.Errorf("got %q and error %v after the last message", m.Body, m.Err)
			}
			if err := conn.Disconnect(); err != nil {
				t.Error(err)
			}
			for queue, want := range map[string]int64{"q": 0, "r": 1} {
				st, err := core.Stats(t.Context(), queue)
				if err != nil || st.Messages != want {
					t.Errorf("stats of queue %s = %+v, error %v; want %d messages", queue, st, err, want)
				}
			}
		})
	}
}

// A client that keeps sending after a bad frame still receives the ERROR.
func TestErrorReachesClientThatKeepsSending(t *testing.T) {
	address, _ := listenAndServe(t)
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
		t.Errorf("read returned %v, want a 'Bad command' error", err)
	}
}

// A client sends its frames and immediately closes the write side of its socket. It must still receive all receipts.
func TestReceiptsAfterHalfClose(t *testing.T) {
	address, _ := listenAndServe(t)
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
			t.Fatalf("want receipt %d, got frame %v, error %v", i, f, err)
		}
	}
}

// The broker must not keep leasing messages to a subscriber that has stopped reading, even if the prefetch limit is
// very high. Leasing must stop soon after the socket buffers fill.
func TestStalledSubscriberLeasesFewMessages(t *testing.T) {
	tier.NoRace(t)
	address, client := listenAndServe(t, func(p *Plugin) { p.config.Prefetch, p.config.PrefetchSize = 100_000, 1<<40 })
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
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
	for { // poll until the server stops delivering to the client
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
		t.Errorf("%d messages of 10 kB are leased to a client that reads nothing, want fewer than %d", before, count)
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
	if m, ok, err := other.Receive("q", time.Minute); !ok || err != nil || !m.Redelivered {
		t.Errorf("Receive after the disconnect: redelivered=%v, ok=%v, error %v; want a redelivered message", m.Redelivered, ok, err)
	}
}

// When a high-priority consumer stops reading and its write buffer fills, messages go to lower-priority consumers.
func TestAFullConnectionYieldsItsPriority(t *testing.T) {
	tier.NoRace(t)
	address, client := listenAndServe(t)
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
			break // messages are piling up in the queue, so the write buffer must be full
		}
	}
	other := subscriber(headers("id", "1", "destination", "/queue/q"))
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("m")}}, nil); err != nil {
		t.Fatal(err)
	}
	if err := other.conn.SetReadDeadline(time.Now().Add(time.Minute)); err != nil {
		t.Fatal(err)
	}
	if f, err := other.read(); err != nil || string(f.Body) != "m" {
		t.Errorf("low-priority consumer read %v, error %v; want message m", f, err)
	}
}

// The write buffer limit applies to all subscriptions of a connection together.
func TestSubscriptionsShareWriteBufferLimit(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	address, client := listenAndServe(t)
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
		if _, _, err := client.Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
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
	for n := inFlight(); n != before || n == 0; n = inFlight() { // poll until the in-flight count stops changing
		before = n
		time.Sleep(200 * time.Millisecond)
	}
	if before > count/3 {
		t.Errorf("%d messages of 1 MiB are leased to a client that reads nothing, want at most %d", before, count/3)
	}
	for range count { // delivery resumes when the client reads
		if m, err := p.read(); err != nil || m.Command != frame.Message {
			t.Fatalf("read frame %v, error %v; want a MESSAGE", m, err)
		}
	}
}

// A client subscribes with browser:true and then reads nothing. The broker must pause when the write buffer is full,
// instead of copying the whole queue into memory.
func TestBrowsersRespectWriteBufferLimit(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	e := newEngine(t)
	plugin := newPlugin(t)
	p, err := dialPeer(serveTCP(t, plugin, e))
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	_ = p.conn.(*net.TCPConn).SetReadBuffer(16 << 10)
	client := e.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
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
	// queued returns how many bytes were ever added to the client's write buffer, and how many are still unsent.
	queued := func() (all, waiting int64) {
		c := plugin.server.Load().Conns()[0]
		c.Lock()
		defer c.Unlock()
		return c.FlushedLocked() + c.BufferedLocked(), c.BufferedLocked()
	}
	before, waiting := int64(-1), int64(0)
	for all, _ := queued(); all != before || all < 1<<20; all, waiting = queued() { // poll until the backlog stops changing
		before = all
		time.Sleep(200 * time.Millisecond)
	}
	if waiting > 8<<20 {
		t.Errorf("%d bytes are buffered for a client that reads nothing, want at most 8 MiB", waiting)
	}
	for range 4 * (count + 1) { // each of the 4 subscriptions gets every message, then "browser:end"
		if m, err := p.read(); err != nil || m.Command != frame.Message {
			t.Fatalf("read frame %v, error %v; want a MESSAGE", m, err)
		}
	}
}

func TestConnectionRegistry(t *testing.T) {
	tracked, untracked := make(chan plugins.Conn, 1), make(chan struct{})
	address, _ := listenAndServe(t, func(p *Plugin) {
		p.host.Track = func(c plugins.Conn) (func(), error) {
			tracked <- c
			return func() { close(untracked) }, nil
		}
	})
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	if err := p.Send("q", nil); err != nil {
		t.Fatal(err)
	}
	if _, ok, err := p.Receive("q", time.Minute); !ok {
		t.Fatalf("Receive returned no message: %v", err)
	}
	c := <-tracked
	if got := c.Info(); got.Remote != p.conn.LocalAddr().String() || got.Unacked != 1 || len(got.Subscriptions) != 1 || got.Subscriptions[0].Queue != "q" {
		t.Errorf("Info() = %+v, want one subscription to q with one unacknowledged message", got)
	}
	c.Close(errors.New("maintenance"))
	if _, err := p.read(); err == nil || !strings.Contains(err.Error(), "Connection closed: maintenance") {
		t.Errorf("read after Close returned %v, want an ERROR with the close reason", err)
	}
	<-untracked
}

// failingInterceptor panics on the body "panic" and rejects all other messages.
type failingInterceptor struct{}

func (failingInterceptor) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	if string(m.Body) == "panic" {
		panic("bug")
	}
	return errors.New("invalid order")
}

func TestInterceptorFailures(t *testing.T) {
	address := serveTCP(t, newPlugin(t), newEngine(t, frontendtest.WithPlugins(failingInterceptor{})))
	for body, want := range map[string]string{"x": "Message rejected: .*invalid order", "panic": "Server error"} {
		for _, format := range []string{
			"SEND\ndestination:/queue/q\nreceipt:r\n\n%s\x00",
			"SEND\ndestination:/topic/t\nreceipt:r\n\n%s\x00",
			"SEND\ndestination:/queue/q,/topic/t\nreceipt:r\n\n%s\x00",
			"BEGIN\ntransaction:t\n\n\x00SEND\ndestination:/queue/q\ntransaction:t\n\n%s\x00COMMIT\ntransaction:t\nreceipt:r\n\n\x00",
		} {
			p, err := dialPeer(address)
			if err != nil {
				t.Fatal(err)
			}
			if _, err = fmt.Fprintf(p.conn, format, body); err == nil {
				_, err = p.read()
			}
			if err == nil || !regexp.MustCompile(want).MatchString(err.Error()) {
				t.Errorf("frames %q with body %q: got error %v, want one that matches %q", format, body, err, want)
			}
			p.HangUp()
		}
	}
}
