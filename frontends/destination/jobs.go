package destination

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
)

// The topic ActiveMQ.Scheduler.Management takes requests to list and remove jobs. As in ActiveMQ, so does the queue of that
// name, which Spring's JmsTemplate addresses by default.
const (
	managementTopic = "ActiveMQ/Scheduler/Management"
	managementQueue = "ActiveMQ.Scheduler.Management"
)

// JobDestinationProperty names the property of a reply to BROWSE that holds the job's destination, such as "/queue/orders".
const JobDestinationProperty = "original-destination"

// Values of AMQ_SCHEDULER_ACTION.
const (
	actionBrowse    = "BROWSE"
	actionRemove    = "REMOVE"
	actionRemoveAll = "REMOVEALL"
)

// The replies to BROWSE are published in batches, so that a stored reply queue does not wait for the disk after each.
const (
	browseBatch      = 256
	browseBatchBytes = 256 << 10
)

var errBrowseIncomplete = fmt.Errorf("%w: the replies to BROWSE are incomplete, because their destination is full; "+
	"reply to a larger queue, or set ACTION_START_TIME and ACTION_END_TIME", core.ErrInvalidArgument)

// jobRequest is a message to the management topic.
type jobRequest struct {
	id      string        // for REMOVE
	during  core.JobRange // for BROWSE and REMOVEALL
	replyTo Name          // for BROWSE
}

func (t Target) isManagement() bool {
	return strings.EqualFold(t.Topic, managementTopic) || strings.EqualFold(t.Queue, managementQueue)
}

// parseJobRequest returns the arguments of a message that has an action.
func parseJobRequest(o *Outgoing) (r jobRequest, err error) {
	if len(o.Targets) != 1 || !o.Targets[0].isManagement() {
		return r, fmt.Errorf("AMQ_SCHEDULER_ACTION is %w here: send it to the topic ActiveMQ.Scheduler.Management",
			ErrUnsupported)
	}
	switch o.Repeat.action {
	case actionRemove:
		if r.id, _ = o.attribute(core.ScheduleHeader); r.id == "" {
			return r, fmt.Errorf("%w: REMOVE needs the property %s", core.ErrInvalidArgument, core.ScheduleHeader)
		}
		return r, nil
	case actionBrowse:
		header, _ := o.attribute(message.HeaderReplyTo)
		var ok bool
		if r.replyTo, ok = ParseReplyTo(header); !ok {
			return r, fmt.Errorf("%w: BROWSE needs a reply destination", core.ErrInvalidArgument)
		}
	}
	r.during, err = parseJobRange(o)
	return r, err
}

// parseJobRange returns the times to which a request is limited. ActiveMQ ignores a single time, and would remove all jobs.
func parseJobRange(o *Outgoing) (r core.JobRange, err error) {
	const startName, endName = "ACTION_START_TIME", "ACTION_END_TIME"
	start, hasStart := o.attribute(startName)
	end, hasEnd := o.attribute(endName)
	if !hasStart && !hasEnd {
		return core.AllJobs(), nil
	}
	if hasStart != hasEnd {
		return r, fmt.Errorf("%w: set both %s and %s, or neither", core.ErrInvalidArgument, startName, endName)
	}
	var ok bool
	if r.Start, ok = integer(start); !ok {
		return r, invalidNumber(startName, "a time in Unix milliseconds", start)
	}
	if r.End, ok = integer(end); !ok {
		return r, invalidNumber(endName, "a time in Unix milliseconds", end)
	}
	return r, nil
}

// manageJobs carries out the action of a message. As in ActiveMQ, it needs the permission to write to the management topic,
// and a transaction does not postpone it.
func (c *Conn) manageJobs(o *Outgoing) error {
	r, err := parseJobRequest(o)
	if err != nil {
		return err
	}
	if err := c.AuthorizeSend(Target{Topic: managementTopic}); err != nil {
		return err
	}
	switch o.Repeat.action {
	case actionRemove:
		return c.client.RemoveJob(c.conn.Context(), r.id)
	case actionRemoveAll:
		return c.client.RemoveJobs(c.conn.Context(), r.during)
	}
	return c.browseJobs(r)
}

// browseJobs sends a copy of each job's message to the reply destination, with the client's own permissions.
func (c *Conn) browseJobs(r jobRequest) error {
	targets, err := c.replyTargets(r.replyTo)
	if err != nil {
		return err
	}
	var batch []core.Message
	size := 0
	flush := func() (err error) {
		for i := 0; i < len(targets) && len(batch) > 0 && err == nil; i++ {
			err = c.publishReplies(targets[i], slices.Clone(batch)...)
		}
		batch = nil
		size = 0
		if errors.Is(err, core.ErrQueueFull) {
			return errBrowseIncomplete
		}
		return err
	}
	err = c.client.VisitJobs(c.conn.Context(), r.during, func(j core.Job) error {
		batch = append(batch, browsedJob(j))
		size += j.Message.CountedBytes()
		if len(batch) < browseBatch && size < browseBatchBytes {
			return nil
		}
		return flush()
	})
	if err != nil {
		return err
	}
	return flush()
}

// browsedJob returns the reply that describes a job. It is the job's message with a new ID and the headers of jobHeaders.
func browsedJob(j core.Job) core.Message {
	added := jobHeaders(j)
	m := j.Message
	m.ID = core.NewMessageID()
	m.DedupID = ""
	m.Delay = core.Immediately
	m.TTL = 0
	m.ExpiresAt = 0
	m.Attributes = slices.DeleteFunc(m.Attributes, func(a core.Attribute) bool {
		switch a.Name {
		case "destination", "expires", "expiration", "ttl", "retain", "ActiveMQ.Retain":
			return a.Kind == core.AttributeProperty
		}
		return slices.ContainsFunc(added, func(b core.Attribute) bool { return a.Name == b.Name })
	})
	m.Attributes = append(added, m.Attributes...)
	// A message that was at the limits loses its last attributes, or it would fail the whole request.
	for m.CountedAttributes() > core.MaxAttributes || m.CountedBytes()-len(m.Body) > core.MaxAttributeBytes {
		m.Attributes = m.Attributes[:len(m.Attributes)-1]
	}
	return m
}

// jobHeaders returns the headers and properties that ActiveMQ gives a reply to BROWSE.
func jobHeaders(j core.Job) []core.Attribute {
	to := Name{Kind: Queue, Text: j.Queue}
	if j.Topic != "" {
		to = TopicName(j.Topic)
	}
	headers := []core.Attribute{
		{Kind: core.AttributeProperty, Name: message.HeaderPersistent, Value: []byte("false")},
		{Name: message.HeaderType, Value: []byte("Advisory")},
	}
	add := func(name string, value any) {
		a, _ := PropertyAttribute(name, value)
		headers = append(headers, a)
	}
	add(core.ScheduleHeader, j.Name)
	add(JobDestinationProperty, to.ReplyTo())
	if j.Cron != "" {
		add("AMQ_SCHEDULED_CRON", j.Cron)
	} else {
		add("AMQ_SCHEDULED_DELAY", j.Message.Delay.Milliseconds())
	}
	if j.Period > 0 {
		add("AMQ_SCHEDULED_PERIOD", j.Period.Milliseconds())
		add("AMQ_SCHEDULED_REPEAT", int32(min(max(j.Repeats, -1), math.MaxInt32)))
	}
	return headers
}
