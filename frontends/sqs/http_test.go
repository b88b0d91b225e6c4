package sqs

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/big"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

// quiet returns a logger that discards its output.
func quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// serve runs the server on ln until the test ends. The test fails if the server returns an error.
func serve(t testing.TB, s *server, ln net.Listener) {
	t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	served := make(chan error, 1)
	go func() { served <- s.serve(newGate(ctx, s), ln) }()
	t.Cleanup(func() {
		cancel()
		if err := <-served; err != nil {
			t.Errorf("the server stopped with an error: %v", err)
		}
	})
}

// listen serves s on a loopback port.
func listen(t testing.TB, s *server) (address string) {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serve(t, s, ln)
	return ln.Addr().String()
}

// newTestPlugin returns an initialized plugin. Zero fields of c get their defaults.
func newTestPlugin(t testing.TB, c Config, edits ...func(*plugins.Host)) *Plugin {
	t.Helper()
	p, host := New(), plugintest.NewHost()
	host.AllowedHosts = []string{"sqs.test", "queues.example"}
	c.Listen, c.Region, c.Account = p.config.Listen, cmp.Or(c.Region, p.config.Region), cmp.Or(c.Account, p.config.Account)
	c.maxBodyBytes, c.maxConnections = cmp.Or(c.maxBodyBytes, p.config.maxBodyBytes), cmp.Or(c.maxConnections, p.config.maxConnections)
	p.config = c
	for _, edit := range edits {
		edit(&host)
	}
	if err := errors.Join(c.Validate(), p.Init(host), plugintest.LoadCredentials(p)); err != nil {
		t.Fatal(err)
	}
	return p
}

func newTestServer(t testing.TB, engine *core.Engine, c Config, edits ...func(*plugins.Host)) *server {
	t.Helper()
	p := newTestPlugin(t, c, edits...)
	s := p.newServer(engine)
	p.setServer(s)
	return s
}

func withLogger(log *slog.Logger) func(*plugins.Host) {
	return func(h *plugins.Host) { h.Logger = log }
}

func jsonRequest(action, body string) string {
	return fmt.Sprintf("POST / HTTP/1.1\r\nHost: h\r\nX-Amz-Target: AmazonSQS.%s\r\nContent-Type: application/x-amz-json-1.0\r\nContent-Length: %d\r\n\r\n%s", action, len(body), body)
}

// readResponse reads the next response from br.
func readResponse(t testing.TB, br *bufio.Reader) (*http.Response, string) {
	t.Helper()
	a, err := http.ReadResponse(br, nil)
	if err != nil {
		t.Fatalf("no response: %v", err)
	}
	body, err := io.ReadAll(a.Body)
	if err != nil {
		t.Fatalf("read the body of a response with status %d: %v", a.StatusCode, err)
	}
	return a, string(body)
}

// inBubble runs f in a synctest bubble (fake time), against a server that listens on in-memory pipes.
func inBubble(t *testing.T, o Config, f func(t *testing.T, dial func() net.Conn), edits ...func(*plugins.Host)) {
	startServerDate()
	synctest.Test(t, func(t *testing.T) {
		s := newTestServer(t, frontendtest.NewEngine(t), o, edits...)
		ln := frontendtest.NewPipeListener()
		// This cleanup runs after the server has stopped. It waits for fasthttp's worker pool to exit, which checks for
		// shutdown only every 10 s.
		t.Cleanup(func() { time.Sleep(11 * time.Second) })
		serve(t, s, ln)
		var conns []net.Conn
		f(t, func() net.Conn {
			conns = append(conns, ln.Dial(t))
			return conns[len(conns)-1]
		})
		for _, c := range conns {
			_ = c.Close()
		}
	})
}

// This test covers unusual but valid requests. See httpErrorCases for invalid requests.
func TestUnusualHTTPIsServed(t *testing.T) {
	form := func(target, body string) string {
		return fmt.Sprintf("POST / HTTP/1.1\r\nHost: h\r\nX-Amz-Target: %s\r\n"+
			"Content-Type: application/x-www-form-urlencoded;charset=utf-8\r\nContent-Length: %d\r\n\r\n%s", target, len(body), body)
	}
	cases := []struct {
		name, request string
		status        int
		contains      string // expected substring of the body
		closes        bool
	}{
		{"chunks", "POST / HTTP/1.1\r\nHost: h\r\nTransfer-Encoding: chunked\r\n\r\n11\r\nAction=ListQueues\r\n0\r\n\r\n", 200, "<ListQueuesResult/>", false},
		{"HTTP/1.0", "GET /?Action=ListQueues HTTP/1.0\r\n\r\n", 200, "<ListQueuesResult/>", true},
		{"continue", "POST / HTTP/1.1\r\nHost: h\r\nExpect: 100-continue\r\nContent-Length: 17\r\n\r\nAction=ListQueues", 100, "", false},
		{"form with an old target", form("AmazonSQSv20121105.ListQueues", "Action=ListQueues"), 200, "<ListQueuesResult/>", false},
		{"form with a JSON target", form("AmazonSQS.ListQueues", "Action=ListQueues"), 200, "<ListQueuesResult/>", false},
		{"form for another service", form("STS.GetCallerIdentity", "Action=GetCallerIdentity"), 200, "<GetCallerIdentityResult>", false},
		{"JSON labeled as a form", form("AmazonSQS.ListQueues", `{"QueueNamePrefix":"&Action=CreateQueue&"}`), 200, "{}", false},
		{"health", "HEAD /health HTTP/1.1\r\nHost: h\r\n\r\n", 200, "", false},
		{"ListQueues as a health check", "HEAD /?Action=ListQueues HTTP/1.1\r\nHost: h\r\n\r\n", 200, "", false},
		{"another action with HEAD", "HEAD /?Action=CreateQueue&QueueName=head HTTP/1.1\r\nHost: h\r\n\r\n", 404, "", false},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, Config{}, func(t *testing.T, dial func() net.Conn) {
				conn := dial()
				go func() { _, _ = io.WriteString(conn, tc.request) }()
				method := "POST"
				if strings.HasPrefix(tc.request, "HEAD") {
					method = "HEAD"
				}
				a, err := http.ReadResponse(bufio.NewReader(conn), &http.Request{Method: method})
				if err != nil {
					t.Fatalf("no response: %v", err)
				}
				body, err := io.ReadAll(a.Body)
				if err != nil {
					t.Fatal(err)
				}
				if a.StatusCode != tc.status || !strings.Contains(string(body), tc.contains) {
					t.Errorf("got %d %s\nwant %d with %s", a.StatusCode, body, tc.status, tc.contains)
				}
				if a.Close != tc.closes {
					t.Errorf("the response has Connection: close = %v, want %v", a.Close, tc.closes)
				}
				if tc.status != 100 && a.Header.Get("x-amzn-RequestId") == "" {
					t.Error("the response has no request ID")
				}
			})
		})
	}
}

// slowReader delivers 16 KiB per second.
type slowReader struct{ io.Reader }

func (r slowReader) Read(p []byte) (int, error) {
	const rate = 16 << 10
	n, err := r.Reader.Read(p[:min(len(p), rate)])
	time.Sleep(time.Duration(n) * time.Second / rate)
	return n, err
}

func TestLargeMessageCrossesASlowConnection(t *testing.T) {
	inBubble(t, Config{}, func(t *testing.T, dial func() net.Conn) {
		call := func(form string) io.Reader {
			conn := dial()
			request := fmt.Sprintf("POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s", len(form), form)
			go func() { _, _ = io.Copy(conn, slowReader{strings.NewReader(request)}) }()
			response, err := http.ReadResponse(bufio.NewReader(slowReader{conn}), nil)
			if err != nil || response.StatusCode != http.StatusOK {
				t.Fatalf("%.30s: got %v, error %v", form, response, err)
			}
			return response.Body
		}
		const receive = "Action=ReceiveMessage&QueueUrl=http://h/000000000000/q&VisibilityTimeout=0"
		body := strings.Repeat("x", 1<<20)
		call("Action=CreateQueue&QueueName=q")
		call("Action=SendMessage&QueueUrl=http://h/000000000000/q&MessageBody=" + body)
		if got, err := io.ReadAll(call(receive)); err != nil || !strings.Contains(string(got), body) {
			t.Errorf("received %d bytes, error %v; want the whole message", len(got), err)
		}

		stalled := call(receive)
		time.Sleep(2 * writeTimeout)
		if _, err := io.ReadAll(stalled); err == nil {
			t.Error("a client that had stopped reading was not disconnected")
		}
	})
}

func TestSlowPeersTimeOut(t *testing.T) {
	cases := []struct {
		name     string
		sends    []string // request fragments, sent one second apart; the last fragment is repeated forever
		after    time.Duration
		contains string
	}{
		{"nothing", nil, 10 * time.Second, "<Code>RequestTimeout</Code>"},
		{"a header that does not end", []string{"POST / HTTP/1.1\r\nHost: h\r\n", "X-A: b\r\n"}, 10 * time.Second, "<Code>RequestTimeout</Code>"},
		{"a small body", []string{"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\n\r\n", "x"}, 10 * time.Second, "<Code>RequestTimeout</Code>"},
		{"a large body", []string{"POST / HTTP/1.1\r\nHost: h\r\nContent-Length: 100000\r\n\r\n" + strings.Repeat("x", 8192), "x"}, 30 * time.Second, "<Code>RequestTimeout</Code>"},
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			inBubble(t, Config{}, func(t *testing.T, dial func() net.Conn) {
				conn := dial()
				start := time.Now()
				go func() {
					for i := 0; len(tc.sends) > 0; i++ {
						if _, err := io.WriteString(conn, tc.sends[min(i, len(tc.sends)-1)]); err != nil {
							return
						}
						time.Sleep(time.Second)
					}
				}()
				a, body := readResponse(t, bufio.NewReader(conn))
				if took := time.Since(start); took < tc.after || took > tc.after+time.Second {
					t.Errorf("timed out after %v, want %v", took, tc.after)
				}
				if a.StatusCode != 408 || !a.Close || !strings.Contains(body, tc.contains) {
					t.Errorf("got status %d, close=%v, body %s; want 408 with %s and a closed connection", a.StatusCode, a.Close, body, tc.contains)
				}
			})
		})
	}
}

func TestIdleConnectionIsClosed(t *testing.T) {
	inBubble(t, Config{}, func(t *testing.T, dial func() net.Conn) {
		conn := dial()
		br := bufio.NewReader(conn)
		go func() { _, _ = io.WriteString(conn, jsonRequest("ListQueues", "{}")) }()
		readResponse(t, br)
		start := time.Now()
		if b, err := br.ReadByte(); err == nil {
			t.Fatalf("got unexpected byte %q on an idle connection", b)
		}
		if took := time.Since(start); took != idleTimeout {
			t.Errorf("the server closed the idle connection after %v, want %v", took, idleTimeout)
		}
	})
}

// When requests are pipelined, fasthttp can buffer one response until the next request completes. The next request may
// be a long poll, so the server must send each response immediately.
func TestPipelinedResponseDoesNotWaitForLongPoll(t *testing.T) {
	defer ranCases.note(t)
	inBubble(t, Config{AutoCreate: "messages"}, func(t *testing.T, dial func() net.Conn) {
		conn := dial()
		br := bufio.NewReader(conn)
		start := time.Now()
		go func() {
			_, _ = io.WriteString(conn, jsonRequest("SendMessage", `{"QueueUrl":"a","MessageBody":"x"}`)+
				jsonRequest("ReceiveMessage", `{"QueueUrl":"b","WaitTimeSeconds":20}`)+
				jsonRequest("ReceiveMessage", `{"QueueUrl":"a"}`))
		}()
		if _, body := readResponse(t, br); !strings.Contains(body, "MD5OfMessageBody") {
			t.Errorf("the first response is %s, want a SendMessage result", body)
		}
		if took := time.Since(start); took > time.Second {
			t.Errorf("the SendMessage response took %v, want at most 1s", took)
		}
		if _, body := readResponse(t, br); body != "{}" {
			t.Errorf("the second response is %s, want the long poll's empty result", body)
		}
		if took := time.Since(start); took != 20*time.Second {
			t.Errorf("the long poll took %v, want 20s", took)
		}
		if _, body := readResponse(t, br); !strings.Contains(body, `"Body":"x"`) {
			t.Errorf("the third response is %s, want the sent message", body)
		}
	})
}

// A client can announce a large Content-Length and then send very little. The server must allocate memory only for the
// bytes that actually arrive.
func TestContentLengthIsNotPreallocated(t *testing.T) {
	const connections, announced = 64, 8 << 20
	s := newTestServer(t, frontendtest.NewEngine(t), Config{})
	address := listen(t, s)
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	var conns []net.Conn
	for range connections {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		// fasthttp calls the handler only after reading 8 KiB of the body, so send more than that.
		if _, err := fmt.Fprintf(c, "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s", announced, strings.Repeat("x", 9<<10)); err != nil {
			t.Fatal(err)
		}
		conns = append(conns, c)
	}
	// Before measuring memory, make sure that the server has handled every request: close the write side of each
	// connection and wait for the response.
	for _, c := range conns {
		_ = c.(*net.TCPConn).CloseWrite()
		if a, body := readResponse(t, bufio.NewReader(c)); a.StatusCode != 400 {
			t.Errorf("a request with a truncated body returned %d %s, want 400", a.StatusCode, body)
		}
	}
	runtime.ReadMemStats(&after)
	if got, limit := after.TotalAlloc-before.TotalAlloc, uint64(connections*256<<10); got > limit {
		t.Errorf("%d connections that announced %d bytes each made the server allocate %d bytes, want at most %d", connections, announced, got, limit)
	}
}

func TestLargestBatchFits(t *testing.T) {
	tier.NoRace(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{AutoCreate: "messages"}))
	send := func(size int) (int, string) {
		var entries []string
		for i := range 10 {
			n := size / 10
			if i == 9 {
				n = size - 9*(size/10)
			}
			// Write every character of the message as a six-byte JSON escape. This is the worst case for the size of
			// the HTTP request.
			entries = append(entries, fmt.Sprintf(`{"Id":"%d","MessageBody":"%s"}`, i, strings.Repeat(`\u0009`, n)))
		}
		body := `{"QueueUrl":"q","Entries":[` + strings.Join(entries, ",") + `]}`
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := io.WriteString(c, jsonRequest("SendMessageBatch", body)); err != nil {
			t.Fatal(err)
		}
		a, response := readResponse(t, bufio.NewReader(c))
		return a.StatusCode, response
	}
	if status, body := send(maxMessageBytes); status != 200 || strings.Contains(body, "Failed") {
		t.Errorf("a batch at the size limit returned %d %.300s, want 200 with no failed entries", status, body)
	}
	status, body := send(maxMessageBytes + 1)
	if want := "Batch requests cannot be longer than 1048576 bytes. You have sent 1048577 bytes."; status != 400 || !strings.Contains(body, want) {
		t.Errorf("batch one byte over the limit: %d %.300s\nwant %s", status, body, want)
	}
}

func TestDisconnectedLongPollTakesNoMessage(t *testing.T) {
	defer ranCases.note(t)
	for _, over := range []string{"tcp", "tls"} {
		for _, how := range []string{"close", "reset"} {
			t.Run(over+" "+how, func(t *testing.T) { testDisconnectedPoll(t, over == "tls", how == "reset") })
		}
	}
}

func testDisconnectedPoll(t *testing.T, overTLS, reset bool) {
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	ctx := t.Context()
	if _, _, err := client.Declare(ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serverTLS, clientTLS := testCertificate(t)
	address := ln.Addr().String()
	if overTLS {
		ln = tls.NewListener(ln, serverTLS)
	}
	serve(t, newTestServer(t, engine, Config{}), ln)
	tcp, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	conn := tcp
	if overTLS {
		conn = tls.Client(tcp, clientTLS)
	}
	if _, err := io.WriteString(conn, jsonRequest("ReceiveMessage", `{"QueueUrl":"q","WaitTimeSeconds":20}`)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the poll is parked", func() bool {
		st, err := client.Stats(ctx, "q")
		return err == nil && st.Waiters == 1
	})
	if reset {
		_ = tcp.(*net.TCPConn).SetLinger(0)
		_ = tcp.Close()
	} else {
		_ = conn.Close()
	}
	if _, err := client.Publish(ctx, "q", []core.Message{{Body: []byte("x")}}, nil); err != nil {
		t.Fatal(err)
	}
	// The client of the waiting long poll has disconnected. The core must detect this and deliver the message to the
	// receiver below instead.
	got, err := client.Receive(ctx, "q", core.ReceiveOptions{Max: 1, Wait: 20 * time.Second}, nil)
	if err != nil || len(got) != 1 {
		t.Fatalf("the second receiver got %d messages, error %v; want 1 message", len(got), err)
	}
	if got[0].State.Receives != 1 {
		t.Errorf("the message was already received %d times, want 0; the disconnected long poll must not receive it", got[0].State.Receives-1)
	}
}

// A client pipelines another request behind a waiting long poll. The server's check for disconnected clients must not
// mistake the unread request for a disconnect.
func TestPipeliningIsNotADisconnect(t *testing.T) {
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", listen(t, newTestServer(t, engine, Config{})))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if _, err := io.WriteString(conn, jsonRequest("ReceiveMessage", `{"QueueUrl":"q","WaitTimeSeconds":20}`)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the poll is parked", func() bool {
		st, err := client.Stats(t.Context(), "q")
		return err == nil && st.Waiters == 1
	})
	if _, err := io.WriteString(conn, jsonRequest("ListQueues", "{}")); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{{Body: []byte("x")}}, nil); err != nil {
		t.Fatal(err)
	}
	br := bufio.NewReader(conn)
	if _, body := readResponse(t, br); !strings.Contains(body, `"Body":"x"`) {
		t.Errorf("the long poll returned %s, want the sent message", body)
	}
	if _, body := readResponse(t, br); !strings.Contains(body, "QueueUrls") {
		t.Errorf("the pipelined request returned %s, want a list of queue URLs", body)
	}
}

// eventually polls until the condition is true and fails the test on timeout.
func eventually(t testing.TB, what string, happened func() bool) {
	t.Helper()
	deadline := time.After(time.Minute)
	for tick := time.NewTicker(time.Millisecond); !happened(); {
		select {
		case <-tick.C:
		case <-deadline:
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// testCertificate generates a self-signed certificate and returns TLS configurations that use it.
func testCertificate(t testing.TB) (server, client *tls.Config) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	template := &x509.Certificate{
		SerialNumber: big.NewInt(1), NotAfter: time.Now().Add(time.Hour),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, IsCA: true, BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		t.Fatal(err)
	}
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: key}}},
		&tls.Config{RootCAs: pool, ServerName: "127.0.0.1"}
}

func TestQueueURLUsesHTTPSOverTLS(t *testing.T) {
	defer ranCases.note(t)
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	serverTLS, clientTLS := testCertificate(t)
	serve(t, newTestServer(t, frontendtest.NewEngine(t), Config{AutoCreate: "always"}), tls.NewListener(ln, serverTLS))
	transport := &http.Transport{TLSClientConfig: clientTLS}
	defer transport.CloseIdleConnections()
	url := "https://" + ln.Addr().String()
	a, err := (&http.Client{Transport: transport}).Get(url + "/?Action=GetQueueUrl&QueueName=q")
	if err != nil {
		t.Fatal(err)
	}
	defer a.Body.Close()
	body, err := io.ReadAll(a.Body)
	if want := "<QueueUrl>" + url + "/000000000000/q</QueueUrl>"; err != nil || !strings.Contains(string(body), want) {
		t.Errorf("got %s %v\nwant %s", body, err, want)
	}
}

func TestConnectionLimitReturns503(t *testing.T) {
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{maxConnections: 2}))
	var conns []net.Conn
	for range 2 {
		c, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := io.WriteString(c, jsonRequest("ListQueues", "{}")); err != nil {
			t.Fatal(err)
		}
		readResponse(t, bufio.NewReader(c))
		conns = append(conns, c)
	}
	third, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer third.Close()
	a, body := readResponse(t, bufio.NewReader(third))
	if a.StatusCode != 503 || a.Header.Get("Retry-After") == "" || !strings.Contains(body, "<Code>ServiceUnavailable</Code>") {
		t.Errorf("the third connection got %d %s, want 503 ServiceUnavailable with Retry-After", a.StatusCode, body)
	}
	// After one connection closes, the server is below its limit and accepts a new connection.
	_ = conns[0].Close()
	eventually(t, "a new connection is served", func() bool {
		c, err := net.Dial("tcp", address)
		if err != nil {
			return false
		}
		defer c.Close()
		if _, err := io.WriteString(c, jsonRequest("ListQueues", "{}")); err != nil {
			return false
		}
		a, err := http.ReadResponse(bufio.NewReader(c), nil)
		return err == nil && a.StatusCode == 200
	})
}

// A draining server responds to the requests it has already accepted.
func TestDrainCompletesInFlightRequests(t *testing.T) {
	release := make(chan struct{})
	entered := make(chan struct{}, 16)
	stub := &stubMessages{publish: func() { entered <- struct{}{}; <-release }}
	s := stub.install(t, newTestServer(t, frontendtest.NewEngine(t), Config{}), "q")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() { served <- s.serve(newGate(ctx, s), ln) }()
	conn, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	idle, err := net.Dial("tcp", ln.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer idle.Close()
	if _, err := io.WriteString(idle, jsonRequest("ListQueues", "{}")); err != nil {
		t.Fatal(err)
	}
	idleReader := bufio.NewReader(idle)
	readResponse(t, idleReader)
	if _, err := io.WriteString(conn, jsonRequest("SendMessage", `{"QueueUrl":"q","MessageBody":"x"}`)); err != nil {
		t.Fatal(err)
	}
	<-entered
	cancel()
	// The send on the first connection is still in progress. Shutdown must close the idle connection right away,
	// without waiting for that send.
	if _, err := idleReader.ReadByte(); err == nil {
		t.Error("got unexpected data on the idle connection")
	}
	close(release)
	a, body := readResponse(t, bufio.NewReader(conn))
	if a.StatusCode != 200 || !a.Close || !strings.Contains(body, "MessageId") {
		t.Errorf("the in-flight send got status %d, close=%v, body %s; want 200 with a MessageId and a closed connection", a.StatusCode, a.Close, body)
	}
	if err := <-served; err != nil {
		t.Error(err)
	}
}

func TestPanicIsAnInternalFailure(t *testing.T) {
	var log bytes.Buffer
	var mu sync.Mutex
	logger := slog.New(slog.NewTextHandler(&lockedWriter{w: &log, mu: &mu}, nil))
	stub := &stubMessages{publish: func() { panic("a bug") }}
	s := stub.install(t, newTestServer(t, frontendtest.NewEngine(t), Config{}, withLogger(logger)), "q")
	conn, err := net.Dial("tcp", listen(t, s))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	br := bufio.NewReader(conn)
	for range 2 { // the second request checks that the connection is still usable after the panic
		if _, err := io.WriteString(conn, jsonRequest("SendMessage", `{"QueueUrl":"q","MessageBody":"x"}`)); err != nil {
			t.Fatal(err)
		}
		a, body := readResponse(t, br)
		if a.StatusCode != 500 || a.Header.Get("x-amzn-query-error") != "InternalFailure;Receiver" || !strings.Contains(body, "InternalFailure") {
			t.Errorf("got status %d, headers %v, body %s; want 500 InternalFailure", a.StatusCode, a.Header, body)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if !strings.Contains(log.String(), "a bug") || !strings.Contains(log.String(), "http_test.go") {
		t.Errorf("the panic and its stack are not in the log: %s", log.String())
	}
}

type lockedWriter struct {
	mu *sync.Mutex
	w  io.Writer
}

func (l *lockedWriter) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.w.Write(b)
}

// Messages published through other protocols are converted to valid SQS messages.
func TestMessagesFromOtherProtocols(t *testing.T) {
	defer ranCases.note(t)
	engine := frontendtest.NewEngine(t)
	client := engine.Client(core.Principal{})
	if _, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Publish(t.Context(), "q", []core.Message{{
		Body: []byte{0, 0xFF}, Origin: core.OriginSTOMP,
		Attributes: []core.Attribute{
			{Name: "twice", Value: []byte("first")},
			{Name: "binary", Value: []byte{0xFF}},
			{Name: "twice", Value: []byte("second")},
			{Kind: core.AttributeProperty, Name: "hidden", Value: []byte("x")},
		},
	}}, nil); err != nil {
		t.Fatal(err)
	}
	for _, request := range []string{
		jsonRequest("ReceiveMessage", `{"QueueUrl":"q","VisibilityTimeout":0,"WaitTimeSeconds":20,"MessageAttributeNames":["All"]}`),
		"GET /000000000000/q?Action=ReceiveMessage&MessageAttributeName.1=All HTTP/1.1\r\nHost: h\r\n\r\n",
	} {
		conn, err := net.Dial("tcp", listen(t, newTestServer(t, engine, Config{})))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if _, err := io.WriteString(conn, request); err != nil {
			t.Fatal(err)
		}
		_, body := readResponse(t, bufio.NewReader(conn))
		for _, want := range []string{"AP8=", "LeaseMQ.BodyEncoding", "base64", "second", "/w==", "Binary"} {
			if !strings.Contains(body, want) {
				t.Errorf("response %s\ndoes not contain %s", body, want)
			}
		}
		for _, unwanted := range []string{"first", "hidden"} {
			if strings.Contains(body, unwanted) {
				t.Errorf("response %s\nunexpectedly contains %s", body, unwanted)
			}
		}
	}
}

func TestOversizedRequestReceivesError(t *testing.T) {
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{maxBodyBytes: 1 << 20}))
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	const size = 32 << 20
	go func() {
		_, _ = fmt.Fprintf(conn, "POST / HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n", size)
		_, _ = io.CopyN(conn, zeros{}, size)
	}()
	a, body := readResponse(t, bufio.NewReader(conn))
	if a.StatusCode != 413 || !strings.Contains(body, "RequestEntityTooLarge") {
		t.Errorf("an oversized request returned %d %s, want 413 RequestEntityTooLarge", a.StatusCode, body)
	}
}

// zeros is an endless reader.
type zeros struct{}

func (zeros) Read(b []byte) (int, error) { return len(b), nil }

func TestChunkedBodyIsBounded(t *testing.T) {
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{maxBodyBytes: 64 << 10}))
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	go func() {
		_, _ = io.WriteString(conn, "POST / HTTP/1.1\r\nHost: h\r\nX-Amz-Target: AmazonSQS.SendMessage\r\nTransfer-Encoding: chunked\r\n\r\n")
		for range 1000 {
			if _, err := io.WriteString(conn, "1000\r\n"+strings.Repeat("x", 0x1000)+"\r\n"); err != nil {
				return
			}
		}
	}()
	a, body := readResponse(t, bufio.NewReader(conn))
	if a.StatusCode != 413 || !strings.Contains(body, "RequestEntityTooLargeException") {
		t.Errorf("an oversized chunked request returned %d %s, want 413 RequestEntityTooLargeException", a.StatusCode, body)
	}
}

func TestLongValuesAreNotEchoed(t *testing.T) {
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{AutoCreate: "messages"}))
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	request := jsonRequest("SendMessage", `{"QueueUrl":"q","MessageBody":"x","MessageGroupId":"`+strings.Repeat("x", 1<<20)+`"}`)
	if _, err := io.WriteString(conn, request); err != nil {
		t.Fatal(err)
	}
	if a, body := readResponse(t, bufio.NewReader(conn)); a.StatusCode != 400 || len(body) > 4<<10 {
		t.Errorf("got status %d and a body of %d bytes, want 400 and at most 4 KiB", a.StatusCode, len(body))
	}
}

// The server must accept a policy attribute that is exactly at AWS's size limit, and reject one that is a byte longer.
// The limit matters because a queue's policies stay in memory while the queue is in use.
func TestPoliciesAreBounded(t *testing.T) {
	defer ranCases.note(t)
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{}))
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	br := bufio.NewReader(conn)
	roundTrip := func(action, body string) (status int, response string) {
		t.Helper()
		if _, err := conn.Write([]byte(jsonRequest(action, body))); err != nil {
			t.Fatal(err)
		}
		a, response := readResponse(t, br)
		return a.StatusCode, response
	}
	roundTrip("CreateQueue", `{"QueueName":"q"}`)
	for name, tooLong := range map[string]string{attrPolicy: "#OverLimit", attrRedriveAllow: "#InvalidAttributeValue"} {
		policy := `{}`
		if name == attrRedriveAllow {
			policy = `{\"redrivePermission\":\"allowAll\"}`
		}
		padded := func(n int) string { // pads the policy to n bytes with spaces, which count toward the limit
			length := len(strings.ReplaceAll(policy, `\`, ""))
			return fmt.Sprintf(`{"QueueUrl":"q","Attributes":{"%s":"%s%s"}}`, name, policy, strings.Repeat(" ", n-length))
		}
		if status, response := roundTrip("SetQueueAttributes", padded(maxPolicyBytes)); status != 200 {
			t.Errorf("setting a %s of %d bytes returned %d %s, want 200", name, maxPolicyBytes, status, response)
		}
		if status, response := roundTrip("SetQueueAttributes", padded(maxPolicyBytes+1)); !strings.Contains(response, tooLong) {
			t.Errorf("setting a %s of %d bytes returned %d %s, want %s", name, maxPolicyBytes+1, status, response, tooLong)
		}
	}
}

// A queue URL with the wrong account returns QueueDoesNotExist, and the reason is logged once.
func TestAccountMismatchIsLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	var mu sync.Mutex
	logger := slog.New(slog.NewTextHandler(&lockedWriter{w: &log, mu: &mu}, nil))
	address := listen(t, newTestServer(t, frontendtest.NewEngine(t), Config{AutoCreate: "messages"}, withLogger(logger)))
	for range 2 {
		a, err := http.Get("http://" + address + "/?Action=SendMessage&MessageBody=x&QueueUrl=https://sqs.us-east-1.amazonaws.com/123456789012/q")
		if err != nil {
			t.Fatal(err)
		}
		a.Body.Close()
		if a.StatusCode != http.StatusBadRequest {
			t.Errorf("got %d, want 400", a.StatusCode)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	if n := strings.Count(log.String(), "account=123456789012 sqs.account=000000000000"); n != 1 {
		t.Errorf("the account mismatch was logged %d times, want once; log: %s", n, &log)
	}
}

func TestPeekResponseIsBounded(t *testing.T) {
	const total, size = 60, 200_000
	engine := frontendtest.NewEngine(t)
	client, s := engine.Client(core.Principal{}), newTestServer(t, engine, Config{})
	_, _, err := client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
	m := core.Message{Body: []byte("x"), Attributes: []core.Attribute{{Name: "a", Type: "String", Value: []byte(strings.Repeat("x", size))}}}
	for i := 0; i < total && err == nil; i++ {
		_, err = client.Publish(t.Context(), "q", []core.Message{m}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	url := "http://" + listen(t, s) + peekPath + "?QueueUrl=q"
	peek := func() (status, messages int) {
		response := must[*http.Response](t)(http.Get(url))
		defer response.Body.Close()
		return response.StatusCode, strings.Count(string(must[[]byte](t)(io.ReadAll(response.Body))), "<Body>")
	}
	if _, got := peek(); got != maxReceiveBytes/size+1 {
		t.Errorf("the response has %d messages, want %d", got, maxReceiveBytes/size+1)
	}
	defer s.host.Memory.Open(int(s.host.Memory.Stats().Capacity)+1, func() {}).Close()
	if status, _ := peek(); status != http.StatusServiceUnavailable {
		t.Errorf("without memory, the status is %d, want 503", status)
	}
}

func TestPauseLeavesNoGoroutineForAStalledRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { // fails if a goroutine remains
		g, next := newGate(t.Context(), new(server)), new(server)
		g.enter()
		g.pause()
		entered := make(chan *generation)
		go func() { entered <- g.enter() }()
		synctest.Wait()
		g.open(next)
		if (<-entered).server != next {
			t.Error("a request reached the old server during the pause")
		}
	})
}
