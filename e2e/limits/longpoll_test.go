package limits

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Parameters of the long-poll tests.
const (
	vanishTries  = 300
	parkedPolls  = 1000
	idleWatch    = 5 * time.Second
	maxIdleCPU   = 0.20 // CPU limit while idle, as a fraction of one core; set high to tolerate busy machines
	idleRSSBytes = 256 << 20
)

// TestDisconnectedPollsLeaseNoMessages disconnects long-polling clients and then sends a message. Another
// client must receive it immediately, with a receive count of 1.
func TestDisconnectedPollsLeaseNoMessages(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory")
	client := harness.DialSQS(t, n)
	queue := client.CreateQueue(t, "q", nil)
	for try := range vanishTries {
		var abandonedConns []net.Conn
		for range 1 + try%4 {
			abandonedConns = append(abandonedConns, startRawPoll(t, n, queue))
		}
		if err := awaitWaiters(t, n, "q", len(abandonedConns)); err != nil {
			t.Fatalf("try %d: wait for pending polls: %v", try, err)
		}
		for _, g := range abandonedConns {
			if try%2 == 0 {
				_ = g.(*net.TCPConn).SetLinger(0) // Make Close send a TCP RST instead of a FIN.
			}
			_ = g.Close()
		}
		body := fmt.Sprint(try)
		if _, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: body}); err != nil {
			t.Fatalf("try %d: send: %v", try, err)
		}
		got, err := client.Receive(queue, 1, 5)
		if err != nil {
			t.Fatalf("try %d: receive: %v", try, err)
		}
		if len(got) != 1 || got[0].Body != body || got[0].Attributes["ApproximateReceiveCount"] != "1" {
			t.Fatalf("try %d: got %+v, want the sent message with a receive count of 1", try, got)
		}
		if err := client.Delete(queue, got[0].ReceiptHandle); err != nil {
			t.Fatalf("try %d: delete: %v", try, err)
		}
	}
}

// startRawPoll starts a long poll on a raw TCP connection.
func startRawPoll(t *testing.T, n *harness.Node, queue string) net.Conn {
	t.Helper()
	conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", n.SQS)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	payload := fmt.Appendf(nil, `{"QueueUrl":%q,"WaitTimeSeconds":20}`, queue)
	if _, err := conn.Write(harness.SQSRequest(n.SQS, "ReceiveMessage", payload)); err != nil {
		t.Fatal(err)
	}
	return conn
}

// awaitWaiters waits until the queue has at least the given number of pending receives.
func awaitWaiters(t *testing.T, n *harness.Node, queue string, count int) error {
	t.Helper()
	var seen int
	err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		var err error
		seen, err = harness.Waiters(t, n, queue)
		return seen >= count, err
	})
	if err != nil {
		return fmt.Errorf("%d receives are pending, want %d: %w", seen, count, err)
	}
	return nil
}

// TestIdleLongPollResourceUsage measures the broker's CPU and memory use with 1,000 pending long polls. It then sends
// one message for each poll.
func TestIdleLongPollResourceUsage(t *testing.T) {
	tier.Integration(t)
	n := harness.StartNode(t, "--memory")
	client := harness.DialSQS(t, n)
	queue := client.CreateQueue(t, "q", nil)
	polls := harness.StartLongPolls(t, n, queue, parkedPolls)
	if err := awaitWaiters(t, n, "q", parkedPolls); err != nil {
		t.Fatal(err)
	}
	before, err := harness.ProcessCPU(n.PID())
	if err != nil {
		t.Skipf("process CPU time is unavailable: %v", err)
	}
	timer := time.NewTimer(idleWatch)
	<-timer.C
	after, err := harness.ProcessCPU(n.PID())
	if err != nil {
		t.Fatal(err)
	}
	mem, err := harness.ProcessMemory(n.PID())
	if err != nil {
		t.Fatal(err)
	}
	share := (after - before).Seconds() / idleWatch.Seconds()
	t.Logf("%d pending long polls: %.2f %% of a core, %d MiB resident", parkedPolls, 100*share, mem.RSS>>20)
	if share > maxIdleCPU {
		t.Errorf("pending long polls use %.1f %% of a core, which exceeds the limit", 100*share)
	}
	if mem.RSS > idleRSSBytes {
		t.Errorf("pending long polls keep %d MiB resident, which exceeds the limit", mem.RSS>>20)
	}
	wakeEach(t, client, queue, polls)
}

// wakeEach sends as many messages as there are waiting long polls, and checks that each poll receives exactly one.
func wakeEach(t *testing.T, client *harness.SQSClient, queue string, polls []*harness.SQSClient) {
	t.Helper()
	for i := 0; i < len(polls); i += 10 {
		var entries []harness.SQSSend
		for j := range min(10, len(polls)-i) {
			entries = append(entries, harness.SQSSend{Id: fmt.Sprint(j), MessageBody: fmt.Sprint(i + j)})
		}
		if err := client.Call("SendMessageBatch", map[string]any{"QueueUrl": queue, "Entries": entries}, nil); err != nil {
			t.Fatalf("send: %v", err)
		}
	}
	seen := make(map[string]bool)
	for i, p := range polls {
		a, err := p.Conn.Read()
		if err != nil || a.Status != http.StatusOK {
			t.Fatalf("long poll %d returned status %d (error %v), want 200", i, a.Status, err)
		}
		var out struct{ Messages []harness.SQSMessage }
		if err := json.Unmarshal(a.Body, &out); err != nil || len(out.Messages) != 1 {
			t.Fatalf("poll %d: got %q, %v; want one message", i, a.Body, err)
		}
		if b := out.Messages[0].Body; seen[b] {
			t.Errorf("message %s was delivered twice", b)
		} else {
			seen[b] = true
		}
	}
}
