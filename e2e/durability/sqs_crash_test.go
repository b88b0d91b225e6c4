package durability

import (
	"encoding/base64"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Workload parameters for the SQS crash test.
const (
	crashVisibility  = 5 * time.Second
	crashProducers   = 4  // number of producers per queue; each FIFO producer has its own message groups
	crashConsumers   = 4  // number of consumers per queue
	crashGroups      = 16 // number of message groups per producer
	maxCrashBody     = 2000
	standardQueue    = "plain"
	fifoQueue        = "ordered.fifo"
	crashAttribute   = "check"
	crashBinary      = "raw"
	crashMessageSalt = 0x9e3779b97f4a7c15
)

// crashMessage builds the message with key k. The same key always gives the same message, so a consumer can call
// crashMessage to check the contents of a received message.
func crashMessage(k key) harness.SQSSend {
	r := rand.New(rand.NewPCG(crashMessageSalt, uint64(k.group)<<32|uint64(k.number)))
	head := k.queue + " " + strconv.Itoa(k.group) + " " + strconv.Itoa(k.number) + " "
	padding := make([]byte, r.IntN(maxCrashBody))
	for i := range padding {
		padding[i] = byte('!' + r.IntN(94))
	}
	binary := []byte{0, 255, byte(k.number)}
	m := harness.SQSSend{
		MessageBody: head + string(padding) + " äöü€😀 <&>\"'\\",
		MessageAttributes: map[string]harness.SQSAttribute{
			crashAttribute: {DataType: "Number.int", StringValue: strconv.Itoa(k.number)},
			crashBinary:    {DataType: "Binary", BinaryValue: binary},
		},
	}
	if k.queue == fifoQueue {
		m.MessageGroupId = "group-" + strconv.Itoa(k.group)
		m.MessageDeduplicationId = fmt.Sprintf("%d-%d", k.group, k.number)
	}
	return m
}

// parseDelivery decodes a received message and compares it with the message that was sent.
func parseDelivery(m harness.SQSMessage) (delivery, error) {
	parts := strings.SplitN(m.Body, " ", 4)
	if len(parts) < 4 {
		return delivery{}, fmt.Errorf("body %q contains no message key", m.Body)
	}
	group, err1 := strconv.Atoi(parts[1])
	number, err2 := strconv.Atoi(parts[2])
	count, err3 := strconv.Atoi(m.Attributes["ApproximateReceiveCount"])
	if err := errors.Join(err1, err2, err3); err != nil {
		return delivery{}, fmt.Errorf("message %+v: %w", m, err)
	}
	k := key{parts[0], group, number}
	want := crashMessage(k)
	intact := m.Body == want.MessageBody && len(m.MessageAttributes) == len(want.MessageAttributes) &&
		m.Attributes["MessageGroupId"] == want.MessageGroupId
	for name, a := range want.MessageAttributes {
		got := m.MessageAttributes[name]
		intact = intact && got.DataType == a.DataType && got.StringValue == a.StringValue &&
			base64.StdEncoding.EncodeToString(got.BinaryValue) == base64.StdEncoding.EncodeToString(a.BinaryValue)
	}
	return delivery{k, m.MessageId, m.ReceiptHandle, count, intact}, nil
}

// heldHandle is a receipt handle that a consumer keeps across a crash.
type heldHandle struct {
	key    key
	handle string
}

// crashLoad is an SQS workload that keeps its state across broker restarts.
type crashLoad struct {
	t       *testing.T
	checker *sqsChecker
	urls    map[string]string
	next    map[groupKey]int  // next message number; each group has one producer
	retry   map[groupKey]bool // whether the group's last send got no response, so that the producer may retry it

	mu   sync.Mutex
	held []heldHandle
}

// isTransportError reports whether a request failed without a response, as it does when the broker is killed.
func isTransportError(err error) bool {
	var rejected *harness.StatusError
	return err != nil && !errors.As(err, &rejected)
}

// produce sends until the broker is killed.
func (c *crashLoad) produce(addr string, queue string, producer int, r *rand.Rand, stop *atomic.Bool) {
	client, err := harness.TryDialSQS(c.t, addr)
	if err != nil {
		return // the broker was already killed
	}
	for !stop.Load() {
		group := producer
		if queue == fifoQueue {
			group = producer*crashGroups + r.IntN(crashGroups)
		}
		at := groupKey{queue, group}
		c.mu.Lock()
		n := c.next[at]
		// If the previous FIFO send got no response, retry it half of the time. Reusing its message number also reuses
		// its deduplication ID.
		if c.retry[at] && queue == fifoQueue && r.IntN(2) == 0 {
			n--
		}
		c.next[at], c.retry[at] = n+1, false
		c.mu.Unlock()
		k := key{queue, group, n}
		m := crashMessage(k)
		m.QueueUrl = c.urls[queue]
		c.checker.sending(k)
		out, err := client.Send(m)
		if err != nil {
			c.mu.Lock()
			c.retry[at] = true
			c.mu.Unlock()
			if !isTransportError(err) {
				c.checker.errorf("send of %s: %v", k, err)
			}
			return
		}
		c.checker.sent(k, out.MessageId)
	}
}

// consume receives messages until the broker is killed, and deletes most of them. With each of the rest, it does one of
// the following:
//   - It makes the message visible again.
//   - It lets the visibility timeout expire.
//   - It saves the receipt handle for use after the restart.
func (c *crashLoad) consume(addr, queue string, r *rand.Rand, stop *atomic.Bool) {
	client, err := harness.TryDialSQS(c.t, addr)
	if err != nil {
		return
	}
	for !stop.Load() {
		batch, err := c.receiveOnce(client, queue, 1+r.IntN(10), 1)
		if err != nil {
			return
		}
		for _, a := range batch {
			switch x := r.IntN(100); {
			case x < 85:
				err = c.deleteOnce(client, a.key, a.handle)
			case x < 90:
				err = c.release(client, a)
			case x < 97:
				c.mu.Lock()
				c.held = append(c.held, heldHandle{a.key, a.handle})
				c.mu.Unlock()
			}
			if err != nil {
				return
			}
		}
	}
}

// receiveOnce calls ReceiveMessage and records the result.
func (c *crashLoad) receiveOnce(client *harness.SQSClient, queue string, limit, wait int) ([]delivery, error) {
	requestedAt := time.Now()
	got, err := client.Receive(c.urls[queue], limit, wait)
	now := time.Now()
	if err != nil {
		if !isTransportError(err) {
			c.checker.errorf("receive from %s: %v", queue, err)
		}
		return nil, err
	}
	batch := make([]delivery, 0, len(got))
	for _, m := range got {
		a, err := parseDelivery(m)
		if err != nil {
			c.checker.errorf("%v", err)
			return nil, err
		}
		batch = append(batch, a)
	}
	c.checker.received(requestedAt, now, batch)
	return batch, nil
}

// deleteOnce calls DeleteMessage and records the result. A rejection is not always a violation, because FIFO queues
// reject expired receipt handles. The checker decides.
func (c *crashLoad) deleteOnce(client *harness.SQSClient, k key, handle string) error {
	c.checker.deleting(k)
	err := client.Delete(c.urls[k.queue], handle)
	switch {
	case err == nil:
		c.checker.deleted(k, handle, time.Now())
	case isTransportError(err):
		return err
	default:
		c.checker.deleteRejected(k, handle, time.Now(), err)
	}
	return nil
}

// release makes a message visible immediately.
func (c *crashLoad) release(client *harness.SQSClient, a delivery) error {
	leased := c.checker.released(a.key, a.handle, time.Now())
	err := client.SetVisibility(c.urls[a.key.queue], a.handle, 0)
	switch {
	case isTransportError(err):
		return err
	case err != nil && leased:
		c.checker.errorf("change visibility of %s: %v", a.key, err)
	}
	return nil
}

// deleteHeld deletes the messages that consumers received but did not delete before the crash, using their old receipt
// handles. Call it only while no other client is running.
func (c *crashLoad) deleteHeld(client *harness.SQSClient) {
	held := c.held
	c.held = nil
	for _, h := range held {
		if err := c.deleteOnce(client, h.key, h.handle); err != nil {
			c.t.Fatalf("delete %s with a pre-crash handle: %v", h.key, err)
		}
	}
}

// run starts the workload and crashes the broker after a random delay.
func (c *crashLoad) run(h host, n *harness.Node, r *rand.Rand) {
	var stop atomic.Bool
	var wg sync.WaitGroup
	for _, queue := range []string{standardQueue, fifoQueue} {
		for i := range crashProducers {
			r := rand.New(rand.NewPCG(r.Uint64(), 1))
			wg.Go(func() { c.produce(n.SQS, queue, i, r, &stop) })
		}
		for range crashConsumers {
			r := rand.New(rand.NewPCG(r.Uint64(), 2))
			wg.Go(func() { c.consume(n.SQS, queue, r, &stop) })
		}
	}
	timer := time.NewTimer(harness.MinCrashRun + time.Duration(r.Int64N(int64(harness.MaxCrashRun-harness.MinCrashRun))))
	select {
	case <-timer.C:
	case <-n.Exited:
		c.t.Errorf("the broker exited unexpectedly: %v\n%s", n.Err, n.Log)
	}
	h.crash(n)
	stop.Store(true)
	wg.Wait()
}

// drain receives and deletes all remaining messages, waiting for old leases to expire.
func (c *crashLoad) drain(client *harness.SQSClient) {
	// Messages from earlier receives may still be hidden, so at first each long poll waits longer than the visibility
	// timeout.
	//
	// When the first of these long polls returns nothing, a full visibility timeout has passed. No message in either
	// queue can still be hidden, so later polls wait only one second.
	wait := int(crashVisibility/time.Second) + 1
	for _, queue := range []string{standardQueue, fifoQueue} {
		for empty := 0; empty < harness.CrashDrainPolls; {
			batch, err := c.receiveOnce(client, queue, 10, wait)
			if err != nil {
				c.t.Fatalf("drain %s: %v", queue, err)
			}
			if len(batch) == 0 {
				empty++
				wait = 1
				continue
			}
			empty = 0
			for _, a := range batch {
				if err := c.deleteOnce(client, a.key, a.handle); err != nil {
					c.t.Fatalf("drain %s: %v", queue, err)
				}
			}
		}
	}
}

// TestKillLosesAndRepeatsNothing repeatedly kills the broker under SQS load and checks that every
// acknowledged operation survives.
func TestKillLosesAndRepeatsNothing(t *testing.T) {
	tier.Integration(t)
	reportViolations(t, crashSQS(t, crashCount(t, harness.DefaultKills), killingHost(t)))
}

// TestKillFindsLossWithoutSync shows that the checks detect data loss when fsync is disabled.
func TestKillFindsLossWithoutSync(t *testing.T) {
	tier.Integration(t)
	violations := crashSQS(t, harness.UnsyncedKills, killingHost(t, "--sync", "never"))
	if len(violations) == 0 {
		t.Errorf("the broker was killed %d times with fsync disabled, but the checker found no lost message",
			harness.UnsyncedKills)
	} else {
		t.Logf("%d violations, the first: %s", len(violations), violations[0])
	}
}

// crashSQS repeatedly crashes and restarts a broker while SQS clients use it. It then drains the queues and returns the
// violations.
func crashSQS(t *testing.T, kills int, h host) []string {
	t.Helper()
	r := harness.NewRand(t)
	c := &crashLoad{
		t: t, checker: newSQSChecker(crashVisibility, fifoQueue),
		urls: make(map[string]string), next: make(map[groupKey]int), retry: make(map[groupKey]bool),
	}
	for range kills {
		n := h.start()
		c.connect(n)
		c.run(h, n, r)
		c.checker.restarted()
	}
	n := h.start()
	client := c.connect(n)
	c.drain(client)
	c.checkEmpty(n, client)
	if code := n.Stop(); code != 0 {
		t.Errorf("exit code %d after SIGTERM\n%s", code, n.Log)
	}
	c.checker.restarted()
	n = h.start()
	c.checkEmpty(n, c.connect(n))
	violations := c.checker.finish()
	t.Logf("%d crashes: %s", kills, c.checker.totals())
	return violations
}

// connect connects to a newly started broker and creates the queues if needed. It then deletes the messages whose
// receipt handles the consumers saved before the crash.
func (c *crashLoad) connect(n *harness.Node) *harness.SQSClient {
	client := harness.DialSQS(c.t, n)
	visibility := strconv.Itoa(int(crashVisibility / time.Second))
	c.urls[standardQueue] = client.CreateQueue(c.t, standardQueue, map[string]string{"VisibilityTimeout": visibility})
	c.urls[fifoQueue] = client.CreateQueue(c.t, fifoQueue, map[string]string{"VisibilityTimeout": visibility, "FifoQueue": "true"})
	c.deleteHeld(client)
	return client
}

// checkEmpty verifies that both queues are empty.
func (c *crashLoad) checkEmpty(n *harness.Node, client *harness.SQSClient) {
	for _, queue := range []string{standardQueue, fifoQueue} {
		a := client.Attributes(c.t, c.urls[queue])
		for _, name := range []string{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"} {
			if a[name] != "0" {
				c.t.Errorf("%s of %s is %s after the drain, want 0", name, queue, a[name])
			}
		}
	}
	n.RequireAlive()
}
