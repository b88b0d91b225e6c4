package durability

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Workload parameters for the STOMP crash test.
const (
	defaultSTOMPKills = 5
	stompWindow       = 20 // maximum number of unconfirmed frames per producer
	stompPrefetch     = 50
	stompMoverWindow  = 10
	stompPlain        = "plain"
	stompFrom         = "from" // source queue for stompLoad.move, which transactionally moves its messages to stompTo
	stompTo           = "to"
	stompTopic        = "/topic/fan"
)

// stompBatchQueues returns the queues that stompLoad.batch sends to in each transaction.
func stompBatchQueues() []string { return []string{"part0", "part1", "part2"} }

// stompFanoutQueues returns the queues of the durable subscriptions to stompTopic.
func stompFanoutQueues() []string { return []string{"fan0", "fan1", "fan2"} }

// stompEntry is the tracked state of one message in one queue.
type stompEntry struct {
	stored  bool // a RECEIPT confirmed the SEND or its COMMIT
	acking  bool // an ACK was sent, possibly in a transaction
	deleted bool // a RECEIPT confirmed the ACK or its COMMIT
	holder  int  // ID of the consumer connection that has the message in flight, or 0
}

// stompChecker records the frames that STOMP clients receive, and detects violations. Producers send each body only
// once, so a body that arrives twice was redelivered by the broker.
type stompChecker struct {
	mu         sync.Mutex
	next       int
	sessions   int
	entries    map[string]*stompEntry // by queue and body
	violations []string
}

func (l *stompChecker) violateLocked(format string, args ...any) {
	l.violations = append(l.violations, fmt.Sprintf(format, args...))
}

func (l *stompChecker) entry(queue, body string) *stompEntry {
	e := l.entries[queue+" "+body]
	if e == nil {
		e = &stompEntry{}
		l.entries[queue+" "+body] = e
	}
	return e
}

// nextBody returns a unique message body.
func (l *stompChecker) nextBody() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.next++
	return strconv.Itoa(l.next)
}

func (l *stompChecker) session() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sessions++
	return l.sessions
}

// update applies the given function to a message's entry under the lock.
func (l *stompChecker) update(queue, body string, change func(e *stompEntry)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change(l.entry(queue, body))
}

// arrived checks and records that a consumer connection received a message.
func (l *stompChecker) arrived(session int, queue, body string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entry(queue, body)
	switch {
	case e.deleted:
		l.violateLocked("message %s in %s was redelivered after its ACK was confirmed", body, queue)
	case e.holder != 0:
		l.violateLocked("message %s in %s was delivered to session %d while session %d held it", body, queue, session, e.holder)
	}
	e.holder = session
}

// killed records that the broker was killed. All connections are gone, so any in-flight message may be redelivered.
func (l *stompChecker) killed() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		e.holder = 0
	}
}

// finish checks the final queue contents and returns all violations. left[queue][body] is the number of copies of a
// message that remained in a queue.
func (l *stompChecker) finish(left map[string]map[string]int) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for queue, bodies := range left {
		for body, n := range bodies {
			e := l.entry(queue, body)
			if n > 1 {
				l.violateLocked("%s is in %s %d times", body, queue, n)
			}
			if e.deleted {
				l.violateLocked("%s is in %s after the RECEIPT of its ACK", body, queue)
			}
		}
	}
	for n := range l.next {
		body := strconv.Itoa(n + 1)
		if e := l.entry(stompPlain, body); e.stored && !e.acking && left[stompPlain][body] == 0 {
			l.violateLocked("%s was confirmed but is not in %s", body, stompPlain)
		}
		copies := left[stompFrom][body] + left[stompTo][body]
		if e := l.entry(stompFrom, body); e.stored && copies != 1 || copies > 1 {
			l.violateLocked("message %s is in queue %q %d times and in queue %q %d times, want one copy in total", body, stompFrom, left[stompFrom][body], stompTo, left[stompTo][body])
		} else if e.deleted && left[stompTo][body] == 0 {
			l.violateLocked("message %s was moved by a confirmed transaction but is not in queue %q", body, stompTo)
		}
		for _, queues := range [][]string{stompBatchQueues(), stompFanoutQueues()} {
			parts := 0
			for _, q := range queues {
				parts += min(left[q][body], 1)
			}
			if parts != 0 && parts != len(queues) || parts == 0 && l.entry(queues[0], body).stored {
				l.violateLocked("message %s is not in all of the queues %q; only %d of them have it", body, queues, parts)
			}
		}
	}
	return l.violations
}

// stompLoad is the client workload that runs from one start of the broker until the broker is killed.
type stompLoad struct {
	t       *testing.T
	checker *stompChecker
	n       *harness.Node
}

// checkExit checks the error that made a client stop. The test kills the broker, so a lost connection is expected. Any
// other result is a violation. The role argument names the client in the violation's text.
func (c *stompLoad) checkExit(role string, err error) {
	var rejected *harness.STOMPError
	if err == nil || errors.As(err, &rejected) || errors.Is(err, os.ErrDeadlineExceeded) {
		c.checker.mu.Lock()
		c.checker.violateLocked("%s: %v", role, err)
		c.checker.mu.Unlock()
	}
}

// run starts the workload and crashes the broker after a random delay.
func (c *stompLoad) run(h host, r *rand.Rand) {
	var parts sync.WaitGroup
	for _, queue := range []string{stompPlain, stompPlain, stompFrom} {
		parts.Go(func() { c.runClient("producer", func(p *harness.STOMPClient) error { return c.produce(p, queue) }) })
	}
	for range 2 {
		parts.Go(func() { c.runClient("consumer", c.consume) })
		parts.Go(func() { c.runClient("mover", c.move) })
		parts.Go(func() { c.runClient("batcher", c.batch) })
		parts.Go(func() { c.runClient("publisher", c.publish) })
	}
	timer := time.NewTimer(harness.MinCrashRun + time.Duration(r.Int64N(int64(harness.MaxCrashRun-harness.MinCrashRun))))
	select {
	case <-timer.C:
	case <-c.n.Exited:
		c.t.Errorf("the broker exited unexpectedly: %v\n%s", c.n.Err, c.n.Log)
	}
	h.crash(c.n)
	parts.Wait()
	c.checker.killed()
}

func (c *stompLoad) runClient(role string, run func(p *harness.STOMPClient) error) {
	p, err := harness.TryDialSTOMP(c.t, c.n.STOMP)
	if err == nil {
		err = run(p)
		_ = p.Conn.Close()
	}
	c.checkExit(role, err)
}

// produce repeatedly pipelines a batch of SEND frames and waits for a RECEIPT for each frame.
func (c *stompLoad) produce(p *harness.STOMPClient, queue string) error {
	for {
		var bodies []string
		var frames [][]byte
		for range stompWindow {
			body := c.checker.nextBody()
			bodies = append(bodies, body)
			frames = append(frames, harness.EncodeSTOMP("SEND", body, "destination", "/queue/"+queue, "receipt", body))
		}
		if err := p.Write(frames...); err != nil {
			return err
		}
		for _, body := range bodies {
			f, err := p.Read()
			if err != nil {
				return err
			}
			if f.Headers["receipt-id"] != body {
				return &harness.STOMPError{Message: fmt.Sprintf("receipt %+v, want %s", f, body)}
			}
			c.checker.update(queue, body, func(e *stompEntry) { e.stored = true })
		}
	}
}

// batch runs transactions in a loop. Each one sends a message to every queue in stompBatchQueues.
func (c *stompLoad) batch(p *harness.STOMPClient) error {
	return c.sendLoop(p, stompBatchQueues()[0], func(body string) [][]byte {
		frames := [][]byte{harness.EncodeSTOMP("BEGIN", "", "transaction", body)}
		for _, queue := range stompBatchQueues() {
			frames = append(frames, harness.EncodeSTOMP("SEND", body, "destination", "/queue/"+queue, "transaction", body))
		}
		return append(frames, harness.EncodeSTOMP("COMMIT", "", "transaction", body, "receipt", body))
	})
}

// publish publishes to a topic.
func (c *stompLoad) publish(p *harness.STOMPClient) error {
	return c.sendLoop(p, stompFanoutQueues()[0], func(body string) [][]byte {
		return [][]byte{harness.EncodeSTOMP("SEND", body, "destination", stompTopic, "receipt", body)}
	})
}

// sendLoop sends messages one at a time until an error occurs. When the broker confirms a message, sendLoop tells the
// checker that the given queue must contain it.
//
// The frames function builds the frames that send one message. It must set the "receipt" header of one frame to the
// message body. The broker echoes that value in its RECEIPT, which lets sendLoop check that the right message was
// confirmed.
func (c *stompLoad) sendLoop(p *harness.STOMPClient, queue string, frames func(body string) [][]byte) error {
	for {
		body := c.checker.nextBody()
		if err := p.Write(frames(body)...); err != nil {
			return err
		}
		if f, err := p.Read(); err != nil {
			return err
		} else if f.Headers["receipt-id"] != body {
			return &harness.STOMPError{Message: fmt.Sprintf("receipt %+v, want %s", f, body)}
		}
		c.checker.update(queue, body, func(e *stompEntry) { e.stored = true })
	}
}

// consume acknowledges most messages, NACKs some and leaves others unacknowledged.
func (c *stompLoad) consume(p *harness.STOMPClient) error {
	session, count := c.checker.session(), 0
	return c.serve(p, session, stompPlain, stompPrefetch, func(body, ack string) [][]byte {
		count++
		switch {
		case count%11 == 0:
			return nil
		case count%7 == 0:
			// Mark the message as released before sending NACK, because another consumer may receive it at once.
			c.checker.update(stompPlain, body, func(e *stompEntry) { e.holder = 0 })
			return [][]byte{harness.EncodeSTOMP("NACK", "", "id", ack)}
		}
		c.checker.update(stompPlain, body, func(e *stompEntry) { e.acking = true })
		return [][]byte{harness.EncodeSTOMP("ACK", "", "id", ack, "receipt", body)}
	})
}

// move transactionally moves messages from stompFrom to stompTo.
func (c *stompLoad) move(p *harness.STOMPClient) error {
	return c.serve(p, c.checker.session(), stompFrom, stompMoverWindow, func(body, ack string) [][]byte {
		c.checker.update(stompFrom, body, func(e *stompEntry) { e.acking = true })
		return [][]byte{
			harness.EncodeSTOMP("BEGIN", "", "transaction", body), harness.EncodeSTOMP("ACK", "", "id", ack, "transaction", body),
			harness.EncodeSTOMP("SEND", body, "destination", "/queue/"+stompTo, "transaction", body),
			harness.EncodeSTOMP("COMMIT", "", "transaction", body, "receipt", body),
		}
	})
}

// serve subscribes to a queue. For each message, it calls the callback and sends the resulting frames to the broker.
//
// If the callback returns an ACK or COMMIT, it must set that frame's "receipt" header to the message body. The broker
// echoes the value in its RECEIPT, which identifies the deleted message.
func (c *stompLoad) serve(p *harness.STOMPClient, session int, queue string, prefetch int, respond func(body, ack string) [][]byte) error {
	err := p.Write(harness.EncodeSTOMP("SUBSCRIBE", "", "id", "s", "destination", "/queue/"+queue, "ack", "client-individual", "prefetch-count", strconv.Itoa(prefetch)))
	for err == nil {
		var f harness.STOMPFrame
		if f, err = p.Read(); err != nil {
			break
		}
		if f.Command == frame.Receipt {
			c.checker.update(queue, f.Headers["receipt-id"], func(e *stompEntry) { e.deleted, e.holder = true, 0 })
			continue
		}
		c.checker.arrived(session, queue, f.Body)
		if frames := respond(f.Body, f.Headers["ack"]); frames != nil {
			err = p.Write(frames...)
		}
	}
	return err
}

// drainSTOMP empties the queues and returns message counts by queue and body.
func drainSTOMP(t *testing.T, n *harness.Node) map[string]map[string]int {
	t.Helper()
	sqs := harness.DialSQS(t, n)
	left := make(map[string]map[string]int)
	for _, queue := range slices.Concat([]string{stompPlain, stompFrom, stompTo}, stompBatchQueues(), stompFanoutQueues()) {
		left[queue] = make(map[string]int)
		url := sqs.CreateQueue(t, queue, nil)
		for {
			a := sqs.Attributes(t, url)
			if a["ApproximateNumberOfMessages"] == "0" && a["ApproximateNumberOfMessagesNotVisible"] == "0" {
				break
			}
			got, err := sqs.Receive(url, 10, 1)
			if err != nil {
				t.Fatalf("drain %s: %v", queue, err)
			}
			if len(got) == 0 {
				continue
			}
			var entries []map[string]string // one batch, so that the messages share an fsync
			for i, m := range got {
				left[queue][m.Body]++
				entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
			}
			var out struct{ Failed []any }
			if err := sqs.Call("DeleteMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, &out); err != nil || len(out.Failed) > 0 {
				t.Fatalf("drain %s: error %v, failed entries %v", queue, err, out.Failed)
			}
		}
	}
	return left
}

// crashSTOMP repeatedly crashes the broker under STOMP load and returns the violations.
func crashSTOMP(t *testing.T, kills int, h host) []string {
	t.Helper()
	r := harness.NewRand(t)
	l := &stompChecker{entries: make(map[string]*stompEntry)}
	for kill := range kills {
		load := &stompLoad{t: t, checker: l, n: h.start()}
		for _, queue := range stompFanoutQueues() {
			if kill == 0 {
				p := harness.DialSTOMP(t, load.n.STOMP)
				p.Must(t, "SUBSCRIBE", "", "id", "s", "destination", stompTopic, "ack", "client", "durable", "true", "x-queue-name", queue)
				p.Must(t, "DISCONNECT", "")
			}
		}
		load.run(h, r)
	}
	n := h.start()
	left := drainSTOMP(t, n)
	n.RequireAlive()
	violations := l.finish(left)
	stored, gone, open := 0, 0, 0
	for _, e := range l.entries {
		if e.stored {
			stored++
		}
		if e.deleted {
			gone++
		}
	}
	for _, bodies := range left {
		open += len(bodies)
	}
	t.Logf("%d crashes: %d messages sent, %d confirmed, %d confirmed ACKs, %d remaining", kills, l.next, stored, gone, open)
	return violations
}

// TestSTOMPKillLosesAndRepeatsNothing repeatedly kills the broker during STOMP sends, ACKs and transactions.
func TestSTOMPKillLosesAndRepeatsNothing(t *testing.T) {
	tier.Integration(t)
	reportViolations(t, crashSTOMP(t, crashCount(t, defaultSTOMPKills), killingHost(t)))
}

// TestSTOMPKillFindsLossWithoutSync shows that the checks detect data loss when fsync is disabled.
func TestSTOMPKillFindsLossWithoutSync(t *testing.T) {
	tier.Integration(t)
	violations := crashSTOMP(t, harness.UnsyncedKills, killingHost(t, "--sync", "never"))
	if !slices.ContainsFunc(violations, func(v string) bool { return strings.Contains(v, "is not in") }) {
		t.Errorf("the broker was killed %d times with fsync disabled, but the checker found no lost message; violations: %q", harness.UnsyncedKills, violations)
	}
}
