package cluster

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

const (
	ledgerQueue     = "ledger"
	ledgerBatch     = 10
	ledgerBodyBytes = 400 // large enough that 300 messages span several 32 KiB blocks of the write-ahead log
)

// expectation says whether a particular message must be in the queue, must not be in it, or may be either.
type expectation int

const (
	mayExist     expectation = iota // the last send or delete got no response
	mustExist                       // the send was acknowledged
	mustNotExist                    // the delete was acknowledged
)

// ledger is an SQS client that keeps track of its own sends and deletes, so that it knows which messages its queue must
// contain. It makes one request at a time. Unlike the clusterLoad workload, it leaves most messages in the queue and
// does nothing in the background.
type ledger struct {
	t        *testing.T
	r        *rand.Rand
	client   *loadClient
	url      string
	expected map[string]expectation // by message body
	revived  int                    // number of messages that were delivered even though their deletion had been acknowledged
}

func newLedger(t *testing.T, r *rand.Rand, addrs ...string) *ledger {
	t.Helper()
	l := &ledger{t: t, r: rand.New(rand.NewPCG(r.Uint64(), 0)), expected: make(map[string]expectation)}
	l.client = (&clusterLoad{addrs: addrs}).newClient(callTimeout, r.Uint64())
	t.Cleanup(l.client.Close)
	l.createQueue()
	return l
}

// useBroker makes the ledger send its requests only to m.
func (l *ledger) useBroker(m *member) {
	l.client = (&clusterLoad{addrs: []string{m.sqs}}).newClient(callTimeout, l.r.Uint64())
	l.t.Cleanup(l.client.Close)
}

func (l *ledger) createQueue() {
	l.t.Helper()
	in := map[string]any{"QueueName": ledgerQueue, "Attributes": map[string]string{"VisibilityTimeout": "2"}}
	var out struct{ QueueUrl string }
	retry(l.t, "create the queue", func() error { return l.call("CreateQueue", in, &out) })
	l.url = out.QueueUrl
}

func (l *ledger) call(action string, in, out any) error {
	if o, rejection := l.client.CallOnce(action, in, out); o != history.OK {
		return fmt.Errorf("%s failed on %s (error response: %q)", action, l.client.Address, rejection)
	}
	return nil
}

// batch sends one SQS batch request and records whether each of its messages should now be in the queue. The Id of each
// entry must be the index of its message in the bodies slice.
//
// The acknowledged argument is the expectation to record for each entry that the broker reports as successful:
// mustExist for a send, or mustNotExist for a delete. The outcome of every other entry is unknown, so its message is
// recorded as mayExist.
func (l *ledger) batch(action string, entries []map[string]string, bodies []string, acknowledged expectation) error {
	for _, body := range bodies {
		l.expected[body] = mayExist
	}
	var out struct {
		Successful []struct {
			Index int `json:"Id,string"`
		}
	}
	if err := l.call(action, map[string]any{"QueueUrl": l.url, "Entries": entries}, &out); err != nil {
		return err
	}
	for _, entry := range out.Successful {
		l.expected[bodies[entry.Index]] = acknowledged
	}
	if len(out.Successful) < len(bodies) {
		return fmt.Errorf("%s succeeded for only %d of %d entries", action, len(out.Successful), len(bodies))
	}
	return nil
}

// send sends one batch of new messages, without retrying.
func (l *ledger) send() error {
	var entries []map[string]string
	var bodies []string
	for i := range ledgerBatch {
		bodies = append(bodies, harness.RandomText(l.r, ledgerBodyBytes))
		entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "MessageBody": bodies[i]})
	}
	return l.batch("SendMessageBatch", entries, bodies, mustExist)
}

// consume receives and deletes one batch, without retrying. It returns the number of messages received.
func (l *ledger) consume() (int, error) {
	var out struct{ Messages []harness.SQSMessage }
	if err := l.call("ReceiveMessage", harness.ReceiveInput(l.url, ledgerBatch, 0), &out); err != nil || len(out.Messages) == 0 {
		return 0, err
	}
	var entries []map[string]string
	var bodies []string
	for i, m := range out.Messages {
		if expected, sent := l.expected[m.Body]; !sent {
			l.t.Errorf("received a message that was never sent: %q", m.Body)
		} else if expected == mustNotExist {
			l.revived++
		}
		bodies = append(bodies, m.Body)
		entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
	}
	return len(bodies), l.batch("DeleteMessageBatch", entries, bodies, mustNotExist)
}

// write sends n messages, and then receives and deletes one batch of messages. Each step is retried until it succeeds.
func (l *ledger) write(n int) {
	l.t.Helper()
	for range n / ledgerBatch {
		retry(l.t, "send", l.send)
	}
	retry(l.t, "receive and delete", func() error { _, err := l.consume(); return err })
}

// drain consumes all visible messages. It returns an error if any messages remain in the queue.
func (l *ledger) drain() error {
	for {
		if n, err := l.consume(); err != nil {
			return err
		} else if n == 0 {
			break
		}
	}
	var out struct{ Attributes map[string]string }
	if err := l.call("GetQueueAttributes", map[string]any{"QueueUrl": l.url, "AttributeNames": []string{"All"}}, &out); err != nil {
		return err
	}
	visible, hidden := out.Attributes["ApproximateNumberOfMessages"], out.Attributes["ApproximateNumberOfMessagesNotVisible"]
	if visible != "0" || hidden != "0" {
		return fmt.Errorf("the queue still counts %s visible and %s invisible messages", visible, hidden)
	}
	return nil
}

// bodies returns the sorted bodies of the messages that have the given expectation.
func (l *ledger) bodies(with expectation) (bodies []string) {
	for body, expected := range l.expected {
		if expected == with {
			bodies = append(bodies, body)
		}
	}
	slices.Sort(bodies)
	return bodies
}

// missing returns the number of acknowledged messages that have not been received.
func (l *ledger) missing() int { return len(l.bodies(mustExist)) }

// requireNoLoss drains the queue and fails the test if an acknowledged send or delete was lost.
func (l *ledger) requireNoLoss() {
	l.t.Helper()
	retry(l.t, "drain the queue", l.drain)
	if l.missing() > 0 || l.revived > 0 {
		l.t.Fatalf("data loss: %d acknowledged messages are missing and %d deleted messages came back", l.missing(), l.revived)
	}
}

// slowPollInterval keeps polling cheap when dozens of clusters run at once.
const slowPollInterval = 250 * time.Millisecond

// retry calls f until it succeeds. After clusterTimeout, it fails the test with the last error.
func retry(t testing.TB, what string, f func() error) {
	t.Helper()
	for deadline := time.Now().Add(clusterTimeout); ; time.Sleep(slowPollInterval) {
		if err := f(); err == nil {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("%s: still failing after %v: %v", what, clusterTimeout, err)
		}
	}
}
