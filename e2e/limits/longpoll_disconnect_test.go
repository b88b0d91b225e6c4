package limits

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of TestLongPollDisconnectRacesWithSend.
const (
	raceTries      = 100
	raceTriesSoak  = 1000
	raceSpread     = 700 * time.Microsecond // maximum time between the send and the disconnect
	raceVisibility = 5                      // visibility timeout in seconds
)

// disconnectMode is one way for a client to close its connection.
type disconnectMode struct {
	name string
	gone bool // the client can no longer read a response
	end  func(c *net.TCPConn) error
}

func disconnectModes() []disconnectMode {
	return []disconnectMode{
		{"FIN", true, func(c *net.TCPConn) error { return c.Close() }},
		{"RST", true, func(c *net.TCPConn) error { return errors.Join(c.SetLinger(0), c.Close()) }},
		{"half-close", false, func(c *net.TCPConn) error { return c.CloseWrite() }},
	}
}

// TestLongPollDisconnectRacesWithSend disconnects a long-polling client at about the time a message is sent:
//   - If the client disconnects first, the broker must not deliver the message to it.
//   - If the two overlap, the broker may deliver the message before it notices the disconnect. The message must
//     then be available again by the end of its visibility timeout.
//
// The test logs how often each outcome occurs.
func TestLongPollDisconnectRacesWithSend(t *testing.T) {
	tier.Integration(t)
	tries := raceTries
	if os.Getenv("LEASEMQ_SOAK") != "" {
		tries = raceTriesSoak
	}
	n := harness.StartNode(t, "--data", t.TempDir())
	v := &disconnectTest{t: t, n: n, client: harness.DialSQS(t, n), sender: harness.DialSQS(t, n), r: harness.NewRand(t), count: make(map[string]int)}
	v.newQueue()
	for try := range tries {
		v.try(fmt.Sprintf("body-%d.", try), disconnectModes()[try%3])
	}
	for _, queue := range v.stuck {
		got, err := v.client.Receive(queue, 1, 20)
		if err != nil || len(got) != 1 || got[0].Attributes["ApproximateReceiveCount"] != "2" {
			t.Errorf("%s: got %+v, %v; want the disconnected client's message with receive count 2", queue, got, err)
		}
	}
	t.Logf("outcomes of %d attempts: %v", tries, v.count)
}

// disconnectTest holds the state shared by all attempts.
type disconnectTest struct {
	t              *testing.T
	n              *harness.Node
	client, sender *harness.SQSClient
	r              *rand.Rand
	name, queue    string
	stuck          []string       // queues whose message went to a disconnected client and is still invisible
	count          map[string]int // number of attempts per outcome
}

func (v *disconnectTest) newQueue() {
	v.t.Helper()
	v.name = fmt.Sprint("q", len(v.stuck))
	v.queue = v.client.CreateQueue(v.t, v.name, map[string]string{"VisibilityTimeout": fmt.Sprint(raceVisibility)})
}

// try races one disconnect against one send.
func (v *disconnectTest) try(body string, how disconnectMode) {
	v.t.Helper()
	abandoned := startRawPoll(v.t, v.n, v.queue).(*net.TCPConn)
	if err := awaitWaiters(v.t, v.n, v.name, 1); err != nil {
		v.t.Fatalf("%s: %v", body, err)
	}
	var ended time.Time
	done := make(chan error, 1)
	pause := time.Duration(v.r.Int64N(int64(3 * raceSpread)))
	go func() {
		harness.Spin(raceSpread)
		err := how.end(abandoned)
		ended = time.Now()
		done <- err
	}()
	harness.Spin(pause)
	sent := time.Now()
	if _, err := v.sender.Send(harness.SQSSend{QueueUrl: v.queue, MessageBody: body}); err != nil {
		v.t.Fatalf("send message %q: %v", body, err)
	}
	if err := <-done; err != nil {
		v.t.Fatalf("message %q: disconnect the client (%s): %v", body, how.name, err)
	}
	first := "raced"
	if ended.Before(sent) {
		first = "disconnected first"
	}
	v.count[how.name+", "+first+": "+v.settle(body, how, ended.Before(sent), abandoned)]++
}

// settle finishes one attempt of the race. It uses a second client to receive and delete the message with the given
// body, and returns a description of the outcome for the test log. The goneFirst argument is true if the long-polling
// client disconnected before the message was sent.
func (v *disconnectTest) settle(body string, how disconnectMode, goneFirst bool, abandoned net.Conn) string {
	v.t.Helper()
	wait := 1
	if goneFirst {
		// Stop waiting before the visibility timeout ends. Otherwise, a message that was wrongly leased to the
		// disconnected client would become visible again, and the test would miss the bug.
		wait = raceVisibility - 2
	}
	got, err := v.client.Receive(v.queue, 1, wait)
	if err != nil {
		v.t.Fatalf("receive message %q: %v", body, err)
	}
	if len(got) == 0 && goneFirst {
		v.t.Fatalf("%s: message is leased although the client disconnected (%s) before the send", body, how.name)
	}
	if len(got) == 0 {
		what := "leased"
		if !how.gone && readsMessage(abandoned, body) {
			what = "delivered"
		}
		v.stuck = append(v.stuck, v.queue)
		v.newQueue()
		return what
	}
	count := got[0].Attributes["ApproximateReceiveCount"]
	if got[0].Body != body || goneFirst && count != "1" {
		v.t.Fatalf("message %q, disconnect mode %q: got %+v, want that message with a receive count of 1", body, how.name, got[0])
	}
	if err := v.client.Delete(v.queue, got[0].ReceiptHandle); err != nil {
		v.t.Fatalf("%s: delete: %v", body, err)
	}
	if count != "1" {
		return "requeued immediately"
	}
	return "never leased"
}

// readsMessage reads from the connection and reports whether the response contains the given message body.
func readsMessage(conn net.Conn, body string) bool {
	b := make([]byte, 4096)
	if err := conn.SetReadDeadline(time.Now().Add(time.Second)); err != nil {
		return false
	}
	n, _ := conn.Read(b)
	return strings.Contains(string(b[:n]), body)
}
