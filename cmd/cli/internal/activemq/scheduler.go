package activemq

import "github.com/leasemq/broker/cmd/cli/internal/notes"

// schedulerDifferences are the differences that can require a change to an application. A test checks that
// docs/reference/differences.md lists them in the same words.
var schedulerDifferences = []struct {
	kind notes.Kind
	text string
}{
	{notes.Changed, "ActiveMQ reads cron expressions in its host's time zone, and LeaseMQ in UTC; " +
		"if clients send AMQ_SCHEDULED_CRON, set schedule_zone in broker.yaml to that zone, such as Europe/Berlin"},
	{notes.NotSupported, "AMQ_SCHEDULED_CRON together with a delay, a period or a repeat count is refused"},
	{notes.NotSupported, "a delay is refused on a temporary or FIFO queue, and if it exceeds a year"},
	{notes.Changed, "REMOVEALL cancels only the user's own jobs, BROWSE lists only destinations that the user may read, " +
		"and REMOVE of another user's job needs the write permission on its destination"},
	{notes.Changed, "a message that is only delayed arrives without a scheduledJobId"},
	{notes.Changed, "a user can have 10,000 jobs that repeat"},
}

// scheduler reports how delays and schedules differ, with or without schedulerSupport.
func (c *converter) scheduler() {
	if !c.broker.flag("schedulerSupport", false) {
		c.broker.note(notes.Changed,
			"schedulerSupport is off, so ActiveMQ ignores AMQ_SCHEDULED_DELAY; LeaseMQ delays such messages")
		return
	}
	source := c.broker.attribute("schedulerSupport")
	for _, d := range schedulerDifferences {
		source.note(d.kind, "schedulerSupport of broker: %s", d.text)
	}
	source.note(notes.Changed,
		`schedulerSupport of broker: for smaller differences, see "ActiveMQ's scheduler" in docs/reference/differences.md`)
}
