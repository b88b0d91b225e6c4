package limits

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the STOMP abuse tests.
const (
	stompIdleConns      = 1000
	stompIdlePerConn    = 64 << 10 // maximum bytes of memory per idle subscriber
	maxSTOMPGoroutines  = 3        // goroutine limit per subscriber: one each to read, write and consume
	stompSlowConns      = 200
	stompMutations      = 500
	maxSTOMPHandOver    = 2 * time.Second
	stompDeadClients    = 50
	stompHeaderTooLarge = 1 << 20
)

// stompAbuseFixture adds STOMP helpers to abuseFixture.
type stompAbuseFixture struct {
	abuseFixture
}

func newSTOMPAbuseFixture(t *testing.T) *stompAbuseFixture {
	return &stompAbuseFixture{*newAbuseFixture(t)}
}

// exchange writes raw bytes and reads until the broker closes the connection.
func (a *stompAbuseFixture) exchange(wire []byte, halfClose bool) string {
	a.t.Helper()
	conn := a.dialSTOMP()
	defer conn.Close()
	if _, err := conn.Write(wire); err != nil && !closedByPeer(err) {
		a.t.Fatalf("write: %v", err)
	}
	if halfClose {
		_ = conn.CloseWrite()
	}
	response, err := io.ReadAll(conn)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		a.t.Errorf("sent %.60q, but the broker did not close the connection within %v; response: %.200q", wire, abuseTimeout, response)
	} else if err != nil && !closedByPeer(err) {
		a.t.Errorf("sent %.60q, but could not read the response: %v", wire, err)
	}
	return string(response)
}

// dialSTOMP opens a raw TCP connection to the STOMP listener.
func (a *stompAbuseFixture) dialSTOMP() *net.TCPConn {
	a.t.Helper()
	conn, err := new(net.Dialer).DialContext(a.t.Context(), "tcp", a.n.STOMP)
	if err != nil {
		a.t.Fatal(err)
	}
	a.t.Cleanup(func() { _ = conn.Close() })
	if err := conn.SetDeadline(time.Now().Add(abuseTimeout)); err != nil {
		a.t.Fatal(err)
	}
	return conn.(*net.TCPConn)
}

// checkHealthy extends the SQS health check with a STOMP round trip.
func (a *stompAbuseFixture) checkHealthy() {
	a.t.Helper()
	p := harness.DialSTOMP(a.t, a.n.STOMP)
	p.Must(a.t, "SEND", "x", "destination", "/queue/well")
	p.Subscribe(a.t, "well", "auto")
	if m := p.Next(a.t); m.Body != "x" {
		a.t.Errorf("got %+v after the hostile traffic, want a message with body x", m)
	}
	p.Must(a.t, "DISCONNECT", "")
	a.abuseFixture.checkHealthy()
}

func TestSTOMPGarbageIsRefused(t *testing.T) {
	t.Parallel() // this test is slow: the broker rejects an unterminated frame only after a timeout
	a := newSTOMPAbuseFixture(t)
	t.Run("of", func(t *testing.T) { a.checkRejections(t) })
	a.checkHealthy()
}

// This test has its own broker, because the accepted subscriptions take much of the memory that checkHealthy allows.
func TestSTOMPSubscriptionsPerConnectionAreLimited(t *testing.T) {
	t.Parallel()
	a := newSTOMPAbuseFixture(t)
	wire := "CONNECT\naccept-version:1.2\nhost:x\n\n\x00" + numbered(10_001, "SUBSCRIBE\nid:%d\ndestination:/topic/t\n\n\x00")
	if response := a.exchange([]byte(wire), false); !strings.Contains(response, "Too many subscriptions") {
		t.Errorf("got response %.300q, want an error about too many subscriptions", response)
	}
	a.checkHealthy()
}

// checkRejections checks that each malformed input produces an ERROR frame.
func (a *stompAbuseFixture) checkRejections(t *testing.T) {
	const login = "CONNECT\naccept-version:1.2\nhost:x\n\n\x00"
	const subscribed = "SUBSCRIBE\nid:s\ndestination:/queue/acks\nack:client\n\n\x00"
	const open = "BEGIN\ntransaction:t\n\n\x00"
	long := strings.Repeat("x", stompHeaderTooLarge)
	for name, c := range map[string]struct{ wire, want string }{
		"TLS":                       {"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03garbage\x00\x00", "TLS on a plain port"},
		"MQTT":                      {"\x10\x0c\x00\x04MQTT\x04\x02\x00\x3c\x00\x00", "MQTT on a STOMP port"},
		"AMQP":                      {"AMQP\x00\x00\x09\x01", "AMQP on a STOMP port"},
		"HTTP":                      {"GET / HTTP/1.1\r\nHost: x\r\n\r\n", "HTTP/1.1 400 Bad Request"},
		"no end of line":            {strings.Repeat("A", 100_000), "ERROR"},
		"binary":                    {strings.Repeat("\x01\x02\xff\xfe", 10_000), "ERROR"},
		"no CONNECT":                {"SEND\ndestination:/queue/q\n\nx\x00", "ERROR"},
		"large before login":        {"CONNECT\nx:" + long + "\n\n\x00", "ERROR"},
		"many headers before login": {"CONNECT\n" + strings.Repeat("a:b\n", 10_000) + "\n\x00", "ERROR"},
		"a body before login":       {"CONNECT\ncontent-length:1000000\n\n" + long, "ERROR"},
		"a bad version":             {"CONNECT\naccept-version:9.9\nhost:x\n\n\x00", "version:1.0,1.1,1.2"},
		"a second CONNECT":          {login + login, "ERROR"},
		"an unknown command":        {login + "DROP\nreceipt:r7\n\n\x00", "receipt-id:r7"},
		"a large header":            {login + "SEND\ndestination:/queue/q\nx:" + long + "\n\n\x00", "ERROR"},
		"many headers":              {login + "SEND\ndestination:/queue/q\n" + strings.Repeat("a:b\n", 10_000) + "\n\x00", "ERROR"},
		"a bad escape":              {login + "SEND\ndestination:/queue/q\nx:\\t\n\n\x00", "ERROR"},
		"a negative length":         {login + "SEND\ndestination:/queue/q\ncontent-length:-1\n\nx\x00", "ERROR"},
		"a length of 1 GB":          {login + fmt.Sprintf("SEND\ndestination:/queue/q\ncontent-length:%d\n\nx", abuseAnnounced), "ERROR"},
		"a huge length":             {login + "SEND\ndestination:/queue/q\ncontent-length:99999999999999999999\n\nx\x00", "ERROR"},
		"a wrong length":            {login + "SEND\ndestination:/queue/q\ncontent-length:2\n\nxyz\x00", "ERROR"},
		"a body too large":          {login + "SEND\ndestination:/queue/q\n\n" + strings.Repeat("x", 20<<20), "ERROR"},
		"no destination":            {login + "SEND\nreceipt:r8\n\nx\x00", "receipt-id:r8"},
		"an unknown destination":    {login + "SEND\ndestination:/nothing/q\n\nx\x00", "ERROR"},
		"ACK without subscription":  {login + "ACK\nid:1-1\n\n\x00", "ERROR"},
		"ACK with subscription 0":   {login + subscribed + "ACK\nid:0-0\n\n\x00", "Message not found"},
		"an ACK of sequence 0":      {login + subscribed + "ACK\nid:1-0\n\n\x00", "Message not found"},
		"ACK with future sequence":  {login + subscribed + "ACK\nid:1-18446744073709551615\n\n\x00", "Message not found"},
		"NACK sequence overflow":    {login + subscribed + "NACK\nid:1-99999999999999999999\n\n\x00", "Message not found"},
		"ACK with negative ID":      {login + subscribed + "ACK\nid:-1--1\n\n\x00", "Message not found"},
		"ACK with empty ID":         {login + subscribed + "ACK\nid:\n\n\x00", "Message not found"},
		"10001 transactions":        {login + numbered(10_001, "BEGIN\ntransaction:%d\n\n\x00"), "Too many transactions"},
		"a large transaction":       {login + open + strings.Repeat("SEND\ntransaction:t\ndestination:/queue/q\n\n"+long+"\x00", 33), "too large"},
		"a long transaction":        {login + open + strings.Repeat("SEND\ntransaction:t\ndestination:/queue/q\n\nx\x00", 120_001), "Transaction too large"},
		"COMMIT without BEGIN":      {login + "COMMIT\ntransaction:t\n\n\x00", "ERROR"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			in := *a
			in.t = t
			if response := in.exchange([]byte(c.wire), false); !strings.Contains(response, c.want) || !strings.Contains(response, "message:") && name != "HTTP" {
				t.Errorf("got response %.300q, want an ERROR frame that contains %q and has a message header", response, c.want)
			}
		})
	}
}

// numbered formats the frame template with each number from 1 to n and concatenates the results.
func numbered(n int, frame string) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, frame, i+1)
	}
	return b.String()
}

// TestSTOMPSurvivesMutatedFrames randomly mutates valid frames. Any response is acceptable as long as the
// broker neither hangs nor crashes.
func TestSTOMPSurvivesMutatedFrames(t *testing.T) {
	tier.Integration(t)
	a, r := newSTOMPAbuseFixture(t), harness.NewRand(t)
	seed := bytes.Join([][]byte{
		harness.EncodeSTOMP("CONNECT", "", "accept-version", "1.0,1.1,1.2", "host", "x", "heart-beat", "0,0"),
		harness.EncodeSTOMP("SUBSCRIBE", "", "id", "1", "destination", "/queue/q", "ack", "client"),
		harness.EncodeSTOMP("BEGIN", "", "transaction", "t"),
		harness.EncodeSTOMP("SEND", "abc", "destination", "/queue/q", "priority", "5", "expiration", "1000", "receipt", "1", "transaction", "t"),
		harness.EncodeSTOMP("COMMIT", "", "transaction", "t", "receipt", "2"),
		harness.EncodeSTOMP("ACK", "", "id", "1-1"), harness.EncodeSTOMP("NACK", "", "id", "1-1", "requeue", "true"),
		harness.EncodeSTOMP("UNSUBSCRIBE", "", "id", "1"), harness.EncodeSTOMP("DISCONNECT", "", "receipt", "3"),
	}, nil)
	for range stompMutations {
		a.exchange(mutate(r, bytes.Clone(seed)), true)
		a.n.RequireAlive()
	}
	a.checkHealthy()
}

// TestSTOMPSlowWritersDoNotBlockOthers opens connections that stop writing partway through a CONNECT frame or a large
// SEND frame. The broker must:
//   - keep serving other clients
//   - limit its memory use
//   - close the connections that never finish their CONNECT
func TestSTOMPSlowWritersDoNotBlockOthers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	a := newSTOMPAbuseFixture(t)
	var slow []*net.TCPConn
	for range stompSlowConns {
		conn := a.dialSTOMP()
		if _, err := io.WriteString(conn, "CONNECT\nhost:"); err != nil {
			t.Fatal(err)
		}
		slow = append(slow, conn)
		p := harness.DialSTOMP(t, a.n.STOMP)
		if err := p.Write([]byte("SEND\ndestination:/queue/q\ncontent-length:4000000\n\nx")); err != nil {
			t.Fatal(err)
		}
	}
	a.checkHealthy()
	for i, conn := range slow {
		response, err := io.ReadAll(conn)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			t.Fatalf("slow connection %d was not closed within %v", i, abuseTimeout)
		}
		if !strings.Contains(string(response), "ERROR") {
			t.Errorf("slow connection %d received %q, %v; want an ERROR frame", i, response, err)
		}
	}
	a.checkHealthy()
}

// TestSTOMPRedeliversAfterDisconnect checks that a disconnected consumer's unacknowledged messages are
// redelivered immediately and in order.
func TestSTOMPRedeliversAfterDisconnect(t *testing.T) {
	n := harness.StartNode(t, "--memory")
	for try := range stompDeadClients {
		queue := fmt.Sprint("q", try)
		sender := harness.DialSTOMP(t, n.STOMP)
		abandoned := harness.DialSTOMP(t, n.STOMP)
		for i := range 3 {
			sender.Must(t, "SEND", fmt.Sprint(i), "destination", "/queue/"+queue)
		}
		abandoned.Subscribe(t, queue, "client-individual")
		for i := range 3 {
			if m := abandoned.Next(t); m.Body != fmt.Sprint(i) {
				t.Fatalf("got frame %+v, want body %d", m, i)
			}
		}
		sender.Subscribe(t, queue, "client-individual")
		conn := abandoned.Conn.(*net.TCPConn)
		if try%2 == 0 {
			_ = conn.SetLinger(0) // Make Close send a TCP RST instead of a FIN.
		}
		began := time.Now()
		_ = conn.Close()
		for i := range 3 {
			if m := sender.Next(t); m.Body != fmt.Sprint(i) || m.Headers["redelivered"] != "true" {
				t.Fatalf("try %d: got frame %+v, want body %d with the header redelivered:true", try, m, i)
			}
		}
		if took := time.Since(began); took > harness.TimeLimit(maxSTOMPHandOver) {
			t.Errorf("try %d: redelivery to the next consumer took %v, want it to be immediate", try, took)
		}
		_ = sender.Conn.Close()
	}
	n.RequireAlive()
}

// TestSTOMPIdleConnectionsAreCheap opens many idle subscriber connections with heartbeats enabled, and checks how much
// memory and how many goroutines each one uses.
func TestSTOMPIdleConnectionsAreCheap(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory", "--dev")
	before, err := harness.ProcessMemory(n.PID())
	if err != nil {
		t.Skip(err)
	}
	goroutines := goroutinesOf(t, n)
	var conns []*harness.STOMPClient
	for i := range stompIdleConns {
		p := harness.DialSTOMP(t, n.STOMP, "heart-beat", "0,10000")
		p.Subscribe(t, fmt.Sprint("q", i%100), "client")
		conns = append(conns, p)
	}
	mem, err := harness.ProcessMemory(n.PID())
	if err != nil {
		t.Fatal(err)
	}
	held := goroutinesOf(t, n) - goroutines
	t.Logf("%d idle subscribers: %d KiB and %.1f goroutines each", stompIdleConns, (mem.RSS-before.RSS)>>10/stompIdleConns, float64(held)/stompIdleConns)
	if mem.RSS > before.RSS+stompIdleConns*stompIdlePerConn {
		t.Errorf("idle subscribers use %d MiB, which exceeds the limit", (mem.RSS-before.RSS)>>20)
	}
	if held > stompIdleConns*maxSTOMPGoroutines+50 {
		t.Errorf("idle subscribers use %d goroutines, which exceeds the limit", held)
	}
	for _, p := range conns {
		_ = p.Conn.Close()
	}
	err = harness.Eventually(harness.StartTimeout, func() (bool, error) { return goroutinesOf(t, n) < goroutines+50, nil })
	if err != nil {
		leaked := goroutinesOf(t, n) - goroutines
		n.DumpStacks()
		t.Errorf("%d goroutines leaked: %v\n%s", leaked, err, n.Log)
	}
}

// goroutinesOf returns how many goroutines a node has. It omits the idle workers that package push keeps for reuse,
// because their number depends on scheduling.
func goroutinesOf(t *testing.T, n *harness.Node) int {
	t.Helper()
	status, stacks, err := harness.Get(t, "http://"+n.Admin+"/debug/pprof/goroutine?debug=2")
	if err != nil || status != http.StatusOK {
		t.Fatalf("cannot read the goroutine profile: status %d: %v", status, err)
	}
	idleWorker := regexp.MustCompile(`\(\*Cond\)\.Wait.*\n.*\n.*\(\*workerPool\)\.work`)
	all, idle := bytes.Count(stacks, []byte("\n\n"))+1, len(idleWorker.FindAll(stacks, -1))
	return all - min(idle, push.MaxIdleWorkers)
}
