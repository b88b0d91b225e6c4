//go:build unix

package compat

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// fillHistory stores a FIFO group whose messages were finished in reverse, one of them with a shared body, and a delivery rate.
func fillHistory(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "queue", "create", "kept.fifo", "--fifo", "--history", "7d")
	harness.CLI(t, n, "queue", "create", "paced", "--delivery-rate", "1/h")
	harness.CLI(t, n, "pub", "kept.fifo", "small", "--group", "g", "--dedup-id", "1")
	harness.CLI(t, n, "pub", "kept.fifo", sharedBody(), "--group", "g", "--dedup-id", "2")
	harness.CLI(t, n, "pub", "paced", "first")
	harness.CLI(t, n, "pub", "paced", "second")
	sqs := harness.DialSQS(t, n)
	got := receive(t, sqs, "kept.fifo", 10, "small", sharedBody())
	check(t, sqs.Delete(queueURL("kept.fifo"), got[1].ReceiptHandle))
	check(t, sqs.Delete(queueURL("kept.fifo"), got[0].ReceiptHandle))
}

func verifyHistory(t *testing.T, n *harness.Node) {
	equal(t, strings.Count(harness.CLI(t, n, "queue", "export", "kept.fifo", "--history"), `"acknowledged"`), 2)
	harness.CLI(t, n, "queue", "replay", "kept.fifo", "--from", "2000-01-01T00:00:00Z")
	awaitMessages(t, n, "kept.fifo", 2)
	sqs := harness.DialSQS(t, n)
	receive(t, sqs, "kept.fifo", 10, "small", sharedBody())
	receive(t, sqs, "paced", 10, "first")
}

// fillSchedules stores an operator's schedule, and a client's message that repeats forever.
func fillSchedules(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "schedule", "add", "yearly", "--cron", "0 3 1 7 *", "--zone", "Europe/Berlin", "--queue", "later", "report")
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "tick", "destination", "/queue/later", "persistent", "true",
		"AMQ_SCHEDULED_DELAY", "86400000", "AMQ_SCHEDULED_PERIOD", "86400000", "AMQ_SCHEDULED_REPEAT", "-1")
}

func verifySchedules(t *testing.T, n *harness.Node) {
	list := harness.CLI(t, n, "schedule", "ls", "-o", "json")
	for _, want := range []string{`"yearly"`, `"0 3 1 7 *"`, `"Europe/Berlin"`, `"report"`, `"24h0m0s"`} {
		contains(t, list, want)
	}
}

// fillHistoryGap stores a history whose only entry was purged.
func fillHistoryGap(t *testing.T, n *harness.Node) {
	harness.CLI(t, n, "queue", "create", "purged", "--history", "7d")
	harness.CLI(t, n, "pub", "purged", "gone")
	sqs := harness.DialSQS(t, n)
	check(t, sqs.Delete(queueURL("purged"), receive(t, sqs, "purged", 1, "gone")[0].ReceiptHandle))
	harness.CLI(t, n, "queue", "purge", "purged", "--history", "--yes")
}

func verifyHistoryGap(t *testing.T, n *harness.Node) {
	contains(t, harness.CLI(t, n, "queue", "replay", "purged", "--from", "2000-01-01T00:00:00Z", "--dry-run"), "erased or purged")
}

// fillJobs stores a delayed job, and a schedule in ActiveMQ's dialect.
func fillJobs(t *testing.T, n *harness.Node) {
	c := harness.DialSTOMP(t, n.STOMP)
	c.Must(t, "SEND", "once", "destination", "/queue/reminders", "persistent", "true", "AMQ_SCHEDULED_DELAY", "86400000")
	c.Must(t, "SEND", "quarterly", "destination", "/queue/reminders", "persistent", "true", "AMQ_SCHEDULED_CRON", "0 0 1 */3 *")
}

// verifyJobs cancels the anonymous clients' jobs. That would fail if the sender of the delayed one were unknown.
func verifyJobs(t *testing.T, n *harness.Node) {
	list := harness.CLI(t, n, "schedule", "ls", "-o", "json")
	contains(t, list, `"crontab"`)
	contains(t, list, `"activemq"`)
	delayed := func() string {
		return harness.DialSQS(t, n).Attributes(t, queueURL("reminders"))["ApproximateNumberOfMessagesDelayed"]
	}
	equal(t, delayed(), "1")
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", "",
		"destination", "/topic/ActiveMQ.Scheduler.Management", "AMQ_SCHEDULER_ACTION", "REMOVEALL")
	equal(t, delayed(), "0")
}
