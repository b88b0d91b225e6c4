package limits

import (
	"fmt"
	"strconv"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/internal/testing/tier"
)

// A memoryCase is an ordinary workload whose messages or queues would not fit in memory together.
type memoryCase struct {
	name     string
	limit    int64  // node.memory_limit in MiB
	settings string // of backlogQueue, in YAML; if empty, the first STOMP send creates the queue
	backlog  backlog
	run      func(*memoryRun) // called once the backlog has been sent
}

// Values of memoryCase.settings.
const (
	defaultSettings     = "{}"
	deadLettersExpired  = "{dead_letter: {queue: " + deadLetterQueue + ", max_receives: 7, expired: true}}"
	deadLettersRejected = "{dead_letter: {queue: " + deadLetterQueue + ", max_receives: 1}}"
)

// TestMemoryLimitHolds is a small sample of TestMemoryLimitHoldsAtScale.
func TestMemoryLimitHolds(t *testing.T) {
	tier.Integration(t)
	large := backlog{count: 150, size: 1e6}
	for _, c := range []memoryCase{
		{"consuming many groups", 128, defaultSettings, backlog{count: 20_000, groups: 10_000, size: 200, sqs: true}, consumeGroups},
		{"kill after rejecting in a transaction", 256, deadLettersRejected, large, bulkRejection{transacted: true, kill: true}.run},
	} {
		t.Run(c.name, func(t *testing.T) { runMemoryCase(t, c, false, make(chan struct{}, 1)) })
	}
}

func TestMemoryLimitHoldsAtScale(t *testing.T) {
	soakOnly(t)
	medium := backlog{count: 10_000, groups: 10_000, size: 32 << 10, sqs: true}
	queueTTL := []string{"x-message-ttl", "86400000", "x-dead-letter-exchange", "", "x-dead-letter-routing-key", deadLetterQueue}
	cases := []memoryCase{
		{"one expiry among medium groups", 256, defaultSettings, medium, expireOne},
		{"one expiry among large groups", 512, defaultSettings, backlog{count: 2500, groups: 2500, size: 250 << 10}, expireOne},
		{"sweeping small groups", 1024, deadLettersExpired, backlog{count: 50_000, groups: 50_000, size: 200, sqs: true}, leaveUnread},
		{"sweeping medium groups", 256, deadLettersExpired, medium, leaveUnread},
		{"sweeping large groups", 1024, "", backlog{count: 1200, groups: 1200, size: 1000 << 10, headers: queueTTL}, leaveUnread},
		{"consuming many groups", 1024, defaultSettings, backlog{count: 100_000, groups: 50_000, size: 200, sqs: true}, consumeGroups},
		{"one group per message", 256, defaultSettings, backlog{count: 500_000, groups: 500_000, size: 200, sqs: true}, consumeGroups},
		{"a reply queue per request", 128, defaultSettings, backlog{}, useReplyQueues},
		{"rejecting a range", 256, deadLettersRejected, backlog{count: 100, size: 4e6}, bulkRejection{}.run},
		{"rejecting a long range", 256, deadLettersRejected, backlog{count: 500, size: 4 << 20}, bulkRejection{}.run},
		{"rejecting in a transaction", 1024, deadLettersRejected, backlog{count: 700, size: 1e6}, bulkRejection{transacted: true}.run},
		{"kill after rejecting a range", 256, deadLettersRejected, backlog{count: 100, size: 4e6}, bulkRejection{kill: true}.run},
		{"kill after rejecting in a transaction", 1024, deadLettersRejected, backlog{count: 700, size: 1e6}, bulkRejection{transacted: true, kill: true}.run},
		{"redelivery with a large prefetch", 256, defaultSettings, backlog{count: 100, size: 4e6}, redeliverAll},
	}
	busy := make(chan struct{}, 2)
	for _, mode := range []string{"standalone", "cluster"} {
		for _, c := range cases {
			t.Run(mode+"/"+c.name, func(t *testing.T) {
				t.Parallel()
				runMemoryCase(t, c, mode == "cluster", busy)
			})
		}
	}
}

// expireOne adds a message that expires, which makes the sweep look for more in every group.
func expireOne(r *memoryRun) {
	r.sendExpiring(writer, backlogQueue)
	r.awaitSweep()
	r.restart()
	r.sendExpiring(writer, backlogQueue)
	r.awaitSweep()
	r.drain(backlogQueue)
}

// leaveUnread lets the sweep visit a backlog in which nothing expires.
func leaveUnread(r *memoryRun) {
	r.awaitSweep()
	r.restart()
	r.awaitSweep()
	r.drain(backlogQueue)
}

// consumeGroups receives and deletes half of the backlog over SQS, starting with nothing cached.
func consumeGroups(r *memoryRun) {
	r.restart()
	c, url := r.login(loginSQS, r.node.SQS, writer).(*sqsClient), sqsURL(backlogQueue)
	for len(r.seen) < r.backlog.count/2 {
		var out struct{ Messages []harness.SQSMessage }
		c.call("ReceiveMessage", map[string]any{"QueueUrl": url, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 20, "VisibilityTimeout": 3600}, &out)
		if len(out.Messages) == 0 {
			r.t.Fatalf("received nothing after %d messages; error: %v", len(r.seen), c.err)
		}
		var entries []map[string]string
		for i, m := range out.Messages {
			r.verify(m.Body)
			entries = append(entries, map[string]string{"Id": strconv.Itoa(i), "ReceiptHandle": m.ReceiptHandle})
		}
		c.call("DeleteMessageBatch", map[string]any{"QueueUrl": url, "Entries": entries}, nil)
		must(r.t, c.err)
	}
	r.endPhase("consume")
	r.restart()
	r.drain(backlogQueue)
}

// useReplyQueues receives one message from each of many auto-delete queues, on one connection.
func useReplyQueues(r *memoryRun) {
	use := func(first, end int) {
		c := r.stomp(writer)
		for i := first; i < end; i++ {
			reply := destination{name: fmt.Sprint("a-reply-", i)}
			c.write("SUBSCRIBE", "", "id", reply.name, "destination", stompDestination(reply), "auto-delete", "true")
			c.send(message{to: reply, body: "x"})
			c.receive("x", keep)
			c.write("UNSUBSCRIBE", "", "id", reply.name)
			if err := c.sync(); err != nil {
				r.t.Fatalf("request %d: %v", i, err)
			}
		}
		r.await("reply queues", 0, func() int {
			var list struct{ Queues []struct{} }
			r.get("/api/v1/queues?prefix=a-reply-", &list)
			return len(list.Queues)
		})
		r.endPhase("requests")
	}
	use(0, 20_000)
	r.restart()
	use(20_000, 21_000)
}

// A bulkRejection rejects the whole backlog with one AMQP disposition.
type bulkRejection struct {
	transacted bool
	kill       bool // as soon as the broker confirms the rejection, when it may still be moving the messages
}

func (b bulkRejection) run(r *memoryRun) {
	r.awaitStandby()
	c, all := r.prefetchAll()
	all.State.Outcome = wire.TypeRejected
	if b.transacted {
		c.coordinate(wire.TypeDeclare)
		must(r.t, c.sync())
		all.State.Transaction, all.Settled = c.declared, true
		c.write(wire.Frame{Body: all})
		c.coordinate(wire.TypeDischarge, wire.AppendBytes(nil, wire.CodeBinary, c.declared))
	} else {
		c.settleRange(all)
	}
	must(r.t, c.sync())
	if b.kill {
		r.crash()
	}
	r.awaitMessages(backlogQueue, 0)
	r.awaitMessages(deadLetterQueue, r.backlog.count)
	r.endPhase("dead-letter")
	if !b.kill {
		r.restart()
	}
	r.drain(deadLetterQueue)
}

// redeliverAll kills the broker while the whole backlog is unacknowledged, and then receives it again.
func redeliverAll(r *memoryRun) {
	r.prefetchAll()
	r.restart()
	c, all := r.prefetchAll()
	all.State.Outcome = wire.TypeAccepted
	c.settleRange(all)
	must(r.t, c.sync())
}
