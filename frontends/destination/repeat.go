package destination

import (
	"fmt"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// maxRepeats is low because every repetition is stored as a separate message.
const maxRepeats = 10

// Repeat is a sender's request to deliver a message several times. The broker publishes the repetitions together with the
// message, as copies with longer delays. The zero value requests none.
type Repeat struct {
	count     int
	period    time.Duration
	hasPeriod bool
	ignored   bool // the sender gave a count, but neither a delay nor a period
}

// Set applies AMQ_SCHEDULED_REPEAT, AMQ_SCHEDULED_PERIOD or AMQ_SCHEDULED_CRON, or the AMQP annotation with the same
// last word. Errors wrap [ErrUnsupported] or [core.ErrInvalidArgument].
func (r *Repeat) Set(name string, value any) error {
	n, isInteger := integer(value)
	switch word := strings.ToLower(name[strings.LastIndexAny(name, "_-")+1:]); {
	case value == nil, word == "cron" && value == "":
	case word == "cron":
		return fmt.Errorf("%s is %w: messages cannot repeat on a cron schedule", name, ErrUnsupported)
	case word == "period":
		if !isInteger || n < 0 || Milliseconds(n) > settings.MaxDelay {
			return fmt.Errorf("%w: %s must be milliseconds, at most a year", core.ErrInvalidArgument, name)
		}
		r.period = Milliseconds(n)
		r.hasPeriod = true
	case !isInteger:
		return fmt.Errorf("%w: %s must be an integer", core.ErrInvalidArgument, name)
	case n < 0 || n > maxRepeats: // a negative number means forever
		return fmt.Errorf("%s=%d is %w: a message can repeat 0 to %d times", name, n, ErrUnsupported, maxRepeats)
	default:
		r.count = int(n)
	}
	return nil
}

// Period returns the time between two deliveries.
func (r *Repeat) Period() time.Duration { return r.period }

// Start schedules the first delivery of m, whose delay and expiry must already be set. As in ActiveMQ, the period stands
// in for a delay that is missing or zero, and a message that has neither a delay nor a period does not repeat.
func (r *Repeat) Start(m *core.Message) error {
	switch {
	case m.Delay == 0 && !r.hasPeriod:
		*r = Repeat{ignored: r.count > 0}
	case m.Delay <= 0 && r.period > 0:
		PostponeExpiry(m, r.period)
		m.Delay = r.period
	}
	if m.Delay+time.Duration(r.count)*r.period > settings.MaxDelay {
		return fmt.Errorf("%w: the last repetition must be due at most a year from now", core.ErrInvalidArgument)
	}
	return nil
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
