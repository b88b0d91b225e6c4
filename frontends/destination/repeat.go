package destination

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/cronexpr"
	"github.com/leasemq/broker/internal/errmatch"
)

// maxCopies limits the repeats that are stored together with the message where no schedule can serve them.
const maxCopies = 10

// Repeat is a sender's request to ActiveMQ's scheduler: to deliver a message later or several times, or to list or remove
// jobs. The zero value requests nothing.
type Repeat struct {
	cron      string
	count     int64 // negative means forever
	period    time.Duration
	hasPeriod bool
	ignored   bool // the sender gave a count, but neither a delay nor a period
	delayed   bool // see MarkDelayed
	action    string
}

// Set applies AMQ_SCHEDULED_REPEAT, AMQ_SCHEDULED_PERIOD, AMQ_SCHEDULED_CRON or AMQ_SCHEDULER_ACTION, or the AMQP annotation
// with the same last word. Errors wrap [ErrUnsupported] or [core.ErrInvalidArgument].
func (r *Repeat) Set(name string, value any) error {
	n, isInteger := integer(value)
	text, isText := value.(string)
	switch word := strings.ToLower(name[strings.LastIndexAny(name, "_-")+1:]); {
	case value == nil:
	case word == "action":
		if text != actionBrowse && text != actionRemove && text != actionRemoveAll {
			return fmt.Errorf("%s %.100q is %w: use BROWSE, REMOVE or REMOVEALL", name, text, ErrUnsupported)
		}
		r.action = strings.Clone(text)
	case word == "cron":
		if !isText || len(text) > core.MaxGroupBytes {
			return fmt.Errorf("%w: %s must be a string of at most %d bytes", core.ErrInvalidArgument, name, core.MaxGroupBytes)
		}
		r.cron = strings.Clone(text) // a transaction outlives the read buffer
	case word == "period":
		if !isInteger || n < 0 || Milliseconds(n) > settings.MaxDelay {
			return invalidNumber(name, "milliseconds, at most a year", value)
		}
		r.period = Milliseconds(n)
		r.hasPeriod = true
	case !isInteger:
		return invalidNumber(name, "an integer", value)
	default:
		r.count = n
	}
	return nil
}

// Postpones reports whether deliveries wait for a period or a cron schedule.
func (r *Repeat) Postpones() bool { return r.period > 0 || r.cron != "" }

// MarkDelayed records that one of the scheduler's headers has delayed the message, which makes it a job.
func (r *Repeat) MarkDelayed() { r.delayed = true }

// needsSchedule reports whether there are too many repetitions to store as copies.
func (r *Repeat) needsSchedule() bool { return r.cron != "" || r.count < 0 || r.count > maxCopies }

// copies returns how many messages may have to be stored for each destination.
func (r *Repeat) copies() int {
	if r.needsSchedule() {
		return 1
	}
	return 1 + int(r.count)
}

// Start schedules the first delivery of m, whose delay and expiry must already be set. As in ActiveMQ, the period stands
// in for a delay that is missing or zero, and a message that has neither a delay nor a period does not repeat.
func (r *Repeat) Start(m *core.Message) error {
	switch {
	case r.cron != "":
		if m.Delay > 0 || r.period > 0 || r.count != 0 {
			return fmt.Errorf("AMQ_SCHEDULED_CRON together with a delay, a period or repeats is %w", ErrUnsupported)
		}
	case m.Delay == 0 && !r.hasPeriod:
		r.ignored = r.count != 0
		r.count = 0
	case m.Delay <= 0 && r.period > 0:
		PostponeExpiry(m, r.period)
		m.Delay = r.period
	}
	return nil
}

// attribute returns the value of one of the message's attributes, and whether it exists.
func (o *Outgoing) attribute(name string) (string, bool) {
	i := slices.IndexFunc(o.Message.Attributes, func(a core.Attribute) bool { return a.Name == name })
	if i < 0 {
		return "", false
	}
	return string(o.Message.Attributes[i].Value), true
}

// checkRepeat is the part of CheckSend for a message with a Repeat.
func (c *Conn) checkRepeat(o *Outgoing) error {
	r := &o.Repeat
	if r.action != "" {
		_, err := parseJobRequest(o)
		return err
	}
	o.Message.Job = r.delayed || r.period > 0
	if o.Message.Job && o.Message.ID == (core.MessageID{}) {
		o.Message.ID = message.NewOrderedID()
	}
	_, hasJobID := o.attribute(core.ScheduleHeader)
	switch {
	case r.ignored:
		c.conn.WarnIgnoredOption("AMQ_SCHEDULED_REPEAT without a delay or period")
	case hasJobID && (r.cron != "" || r.count != 0): // as in ActiveMQ, forwarding a run starts no other schedule
		c.conn.WarnIgnoredOption("AMQ_SCHEDULED_REPEAT or AMQ_SCHEDULED_CRON with a scheduledJobId")
		*r = Repeat{}
	case r.needsSchedule() && slices.ContainsFunc(o.Targets, func(t Target) bool { return t.Temporary }):
		return fmt.Errorf("%w: a message to a temporary destination can repeat at most %d times, and not on a cron schedule",
			ErrUnsupported, maxCopies)
	}
	return nil
}

// stageSchedule adds the schedule for one destination to a transaction, and reports whether it did. Otherwise the caller
// must publish the few repetitions as copies. That serves temporary destinations, other shards, and a cluster that is
// being upgraded.
func (c *Conn) stageSchedule(tx *core.Tx, o *Outgoing, t Target, jobID string) (bool, error) {
	r := &o.Repeat
	if !r.needsSchedule() && t.Temporary {
		return false, nil
	}
	p := c.topicPublish(t, o, o.Message)
	s := core.Schedule{
		Name: jobID, Queue: t.Queue, Topic: t.Topic, Cron: r.cron, Repeats: r.count,
		Retain: p.Retain, Unreliable: p.Unreliable, From: p.From,
	}
	if r.cron == "" {
		s.Period = max(r.period, time.Millisecond)
	} else {
		s.Dialect = core.DialectActiveMQ
		if !cronexpr.NamesZone(r.cron) {
			s.Zone = c.server.options.Host.Protocols.ScheduleZone
		}
	}
	err := tx.AddSchedule(s, p.Messages[0])
	if !r.needsSchedule() && errmatch.Any(err, core.ErrCrossShard, core.ErrUpgradePending) {
		return false, nil
	}
	if errors.Is(err, core.ErrUpgradePending) {
		return true, fmt.Errorf("schedules are %w yet: %w", ErrUnsupported, err)
	}
	return true, err
}

// repetition returns the nth repetition of m, counting from 1. It has IDs of its own, so that neither a JMS client nor a
// FIFO queue discards it as a duplicate.
func (c *Conn) repetition(m core.Message, r Repeat, n int) core.Message {
	m.ID = core.NewMessageID()
	if m.DedupID != "" {
		m.DedupID = c.DedupID(fmt.Sprintf("%s/repeat/%d", m.DedupID, n))
	}
	later := time.Duration(n) * r.period
	PostponeExpiry(&m, later)
	m.Delay += later
	return m
}
