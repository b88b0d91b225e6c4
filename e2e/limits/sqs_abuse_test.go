package limits

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the SQS abuse tests.
const (
	abuseRSSGrowth  = 128 << 20 // maximum memory growth in bytes
	abuseConns      = 200
	abuseMutations  = 2000
	abuseTimeout    = time.Minute // must exceed the time that the broker waits for request headers
	abuseAnnounced  = 1 << 30
	abuseHeaderSize = 1 << 20
	nestingDepth    = 100_000
)

// abuseFixture wraps a broker that receives malformed or hostile traffic.
type abuseFixture struct {
	t      *testing.T
	n      *harness.Node
	client *harness.SQSClient
	queue  string
	before harness.MemoryUsage
}

func newAbuseFixture(t *testing.T) *abuseFixture {
	n := harness.StartNode(t, "--memory")
	a := &abuseFixture{t: t, n: n, client: harness.DialSQS(t, n)}
	a.queue = a.client.CreateQueue(t, "q", nil)
	a.before, _ = harness.ProcessMemory(n.PID())
	return a
}

// checkHealthy checks that the broker still works, has not panicked and stayed within the memory limit.
func (a *abuseFixture) checkHealthy() {
	a.t.Helper()
	a.n.RequireAlive()
	client := harness.DialSQS(a.t, a.n)
	if _, err := client.Send(harness.SQSSend{QueueUrl: a.queue, MessageBody: "x"}); err != nil {
		a.t.Errorf("a valid send failed after the hostile traffic: %v", err)
	}
	if got, err := client.Receive(a.queue, 1, 1); err != nil || len(got) != 1 {
		a.t.Errorf("received %d messages after the hostile traffic (error %v), want 1", len(got), err)
	}
	if mem, err := harness.ProcessMemory(a.n.PID()); err == nil && mem.Peak > a.before.RSS+abuseRSSGrowth {
		a.t.Errorf("peak memory grew by %d MiB, want at most %d MiB", (mem.Peak-a.before.RSS)>>20, abuseRSSGrowth>>20)
	}
	if log := a.n.Log.String(); strings.Contains(log, "panic") || strings.Contains(log, "goroutine ") {
		a.t.Errorf("the log shows a panic:\n%s", log)
	}
}

// dial opens a raw TCP connection.
func (a *abuseFixture) dial() net.Conn {
	a.t.Helper()
	conn, err := new(net.Dialer).DialContext(a.t.Context(), "tcp", a.n.SQS)
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(abuseTimeout)); err != nil {
		a.t.Fatal(err)
	}
	return conn
}

// exchange sends raw bytes on a new connection and returns the broker's HTTP response. The status is 0 if the broker
// closes the connection without responding, which it may do before all bytes are written. If halfClose is true, the
// client shuts down its write side after sending.
func (a *abuseFixture) exchange(wire []byte, halfClose bool) (status int, body string) {
	a.t.Helper()
	conn := a.dial()
	if _, err := conn.Write(wire); err != nil && !closedByPeer(err) {
		a.t.Fatalf("write: %v", err)
	}
	if halfClose {
		_ = conn.(*net.TCPConn).CloseWrite()
	}
	response, err := harness.NewHTTPConn(conn, abuseTimeout).Read()
	switch {
	case err == nil:
		return response.Status, string(response.Body)
	case errors.Is(err, os.ErrDeadlineExceeded):
		a.t.Errorf("sent %.60q, but the broker neither responded nor closed the connection within %v", wire, abuseTimeout)
	case !errors.Is(err, io.EOF) && !closedByPeer(err):
		a.t.Errorf("sent %.60q, but could not read the response: %v", wire, err)
	}
	return 0, ""
}

func closedByPeer(err error) bool {
	return errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// post encodes a complete HTTP request with a JSON body.
func (a *abuseFixture) post(action, body string) []byte {
	return harness.SQSRequest(a.n.SQS, action, []byte(body))
}

func TestGarbageIsRefused(t *testing.T) {
	a := newAbuseFixture(t)
	long := strings.Repeat("x", abuseHeaderSize)
	for name, c := range map[string]struct {
		wire []byte
		want []int // acceptable statuses; 0 means closed without a response
	}{
		"not HTTP":            {[]byte("\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03garbage\r\n\r\n"), []int{0, 400}},
		"no end of line":      {[]byte(strings.Repeat("A", 100_000)), []int{0, 400, 431}},
		"binary":              {bytes.Repeat([]byte{0, 1, 2, 255}, 10_000), []int{0, 400, 431}},
		"a long path":         {[]byte("GET /" + long + " HTTP/1.1\r\nHost: x\r\n\r\n"), []int{0, 400, 414, 431}},
		"a long header":       {[]byte("POST / HTTP/1.1\r\nHost: x\r\nX: " + long + "\r\n\r\n"), []int{0, 400, 431}},
		"many headers":        {[]byte("POST / HTTP/1.1\r\nHost: x\r\n" + strings.Repeat("X-A: b\r\n", 100_000) + "\r\n"), []int{0, 400, 431}},
		"a bad length":        {[]byte("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: -5\r\n\r\n"), []int{0, 400}},
		"a length of 1 GB":    {fmt.Appendf(nil, "POST / HTTP/1.1\r\nHost: x\r\nX-Amz-Target: AmazonSQS.SendMessage\r\nContent-Length: %d\r\n\r\n{}", abuseAnnounced), []int{0, 400, 413}},
		"a huge length":       {[]byte("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 99999999999999999999\r\n\r\n"), []int{0, 400, 413}},
		"broken JSON":         {a.post("SendMessage", `{"QueueUrl":`), []int{400}},
		"JSON array":          {a.post("SendMessage", `[]`), []int{400}},
		"no JSON":             {a.post("SendMessage", "\x00\xff"), []int{400}},
		"deep JSON":           {a.post("SendMessage", `{"QueueUrl":`+strings.Repeat("[", nestingDepth)+strings.Repeat("]", nestingDepth)+`}`), []int{400}},
		"deep unknown field":  {a.post("SendMessage", `{"X":`+strings.Repeat(`{"a":`, nestingDepth)+"1"+strings.Repeat("}", nestingDepth)+`}`), []int{400}},
		"wrong types":         {a.post("ReceiveMessage", `{"QueueUrl":7,"MaxNumberOfMessages":"x"}`), []int{400}},
		"no action":           {a.post("", `{}`), []int{400, 404}},
		"unknown action":      {a.post("DropTables", `{}`), []int{400}},
		"a body too large":    {a.post("SendMessage", `{"QueueUrl":"`+a.queue+`","MessageBody":"`+strings.Repeat("x", 2<<20)+`"}`), []int{400}},
		"a request too large": {a.post("SendMessage", `{"QueueUrl":"`+a.queue+`","MessageBody":"`+strings.Repeat("x", 20<<20)+`"}`), []int{0, 400, 413}},
	} {
		t.Run(name, func(t *testing.T) {
			in := *a
			in.t = t
			status, body := in.exchange(c.wire, false)
			for _, want := range c.want {
				if status == want {
					return
				}
			}
			t.Errorf("status %d %.200q, want one of %v", status, body, c.want)
		})
	}
	a.checkHealthy()
}

// TestTruncatedRequestsAreClosed sends a valid request cut off at various lengths. A truncated request must never
// enqueue a message.
func TestTruncatedRequestsAreClosed(t *testing.T) {
	tier.Integration(t)
	a := newAbuseFixture(t)
	whole := a.post("SendMessage", `{"QueueUrl":"`+a.queue+`","MessageBody":"cut"}`)
	for cut := 1; cut < len(whole); cut += 7 {
		if status, body := a.exchange(whole[:cut], true); status == 200 {
			t.Errorf("request truncated at %d of %d bytes returned 200 %s, want a rejection", cut, len(whole), body)
		}
	}
	if got, err := a.client.Receive(a.queue, 10, 0); err != nil || len(got) > 0 {
		t.Errorf("truncated requests enqueued %d messages, error %v; want none", len(got), err)
	}
	a.checkHealthy()
}

// TestSlowHeadersDoNotBlockOthers runs a Slowloris attack. The broker must keep serving other clients
// and close the connections that never finish their headers.
func TestSlowHeadersDoNotBlockOthers(t *testing.T) {
	tier.Integration(t)
	a := newAbuseFixture(t)
	var slow []net.Conn
	for range abuseConns {
		conn := a.dial()
		if _, err := conn.Write([]byte("POST / HTTP/1.1\r\nHost: x\r\nX-Slow: ")); err != nil {
			t.Fatal(err)
		}
		slow = append(slow, conn)
	}
	a.checkHealthy()
	for i, conn := range slow {
		if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("slow connection %d was not closed within %v", i, abuseTimeout)
		}
	}
	a.checkHealthy()
}

// TestSlowBodiesDoNotReserveMemory opens many connections. Each announces a large request body in its Content-Length
// header, but sends only the first byte. The broker must not allocate memory for data that has not arrived.
func TestSlowBodiesDoNotReserveMemory(t *testing.T) {
	tier.Integration(t)
	a := newAbuseFixture(t)
	for range abuseConns {
		conn := a.dial()
		head := fmt.Sprintf("POST / HTTP/1.1\r\nHost: x\r\nX-Amz-Target: AmazonSQS.SendMessage\r\n"+
			"Content-Type: application/x-amz-json-1.0\r\nContent-Length: %d\r\n\r\n{", 4<<20)
		if _, err := io.WriteString(conn, head); err != nil {
			t.Fatal(err)
		}
	}
	a.checkHealthy()
}

// TestSurvivesMutatedRequests randomly mutates valid requests. Any response is acceptable as long as the
// broker neither hangs nor crashes.
func TestSurvivesMutatedRequests(t *testing.T) {
	tier.Integration(t)
	a, r := newAbuseFixture(t), harness.NewRand(t)
	form := "Action=SendMessage&Version=2012-11-05&QueueUrl=" + a.queue + "&MessageBody=abc" +
		"&MessageAttribute.1.Name=n&MessageAttribute.1.Value.StringValue=v&MessageAttribute.1.Value.DataType=String"
	seeds := [][]byte{
		a.post("SendMessage", `{"QueueUrl":"`+a.queue+`","MessageBody":"abc","MessageAttributes":{"n":{"DataType":"Binary","BinaryValue":"AAE="}}}`),
		a.post("SendMessageBatch", `{"QueueUrl":"`+a.queue+`","Entries":[{"Id":"0","MessageBody":"a"},{"Id":"1","MessageBody":"b","DelaySeconds":3}]}`),
		a.post("ReceiveMessage", `{"QueueUrl":"`+a.queue+`","MaxNumberOfMessages":10,"WaitTimeSeconds":0,"VisibilityTimeout":0}`),
		a.post("CreateQueue", `{"QueueName":"other","Attributes":{"DelaySeconds":"1","VisibilityTimeout":"2"}}`),
		fmt.Appendf(nil, "POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-www-form-urlencoded\r\nContent-Length: %d\r\n\r\n%s", len(form), form),
	}
	for i := range seeds {
		seeds[i] = bytes.Clone(seeds[i])
	}
	for range abuseMutations {
		wire := mutate(r, bytes.Clone(seeds[r.IntN(len(seeds))]))
		a.exchange(wire, true)
		a.n.RequireAlive()
	}
	if err := a.client.Call("PurgeQueue", map[string]any{"QueueUrl": a.queue}, nil); err != nil {
		t.Errorf("purge: %v", err)
	}
	a.checkHealthy()
}

// mutate makes one to four random edits to b. Each edit replaces, deletes or repeats bytes.
func mutate(r *rand.Rand, b []byte) []byte {
	for range 1 + r.IntN(4) {
		i := r.IntN(len(b))
		switch r.IntN(4) {
		case 0:
			b[i] = byte(r.Uint32())
		case 1:
			b = append(b[:i], b[min(len(b), i+1+r.IntN(8)):]...)
		case 2:
			b = append(b[:i], append(bytes.Repeat([]byte{b[i]}, 1+r.IntN(100)), b[i:]...)...)
		case 3:
			b[i] = "{}[]\",:&=%\r\n\x00"[r.IntN(13)]
		}
		if len(b) == 0 {
			return []byte("x")
		}
	}
	return b
}
