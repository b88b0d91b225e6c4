package core

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// A schedule is a delayed message in an internal queue. When it is due, one Change deletes it, publishes a copy and stores
// its successor, so a failover can neither repeat nor skip a run.

const (
	// scheduleQueue holds the schedules of anonymous clients, and starts the names of the other queues of schedules; see
	// userQueueName.
	scheduleQueue      = settings.ScheduledPrefix + "repeats"
	namedScheduleQueue = scheduleQueue + "-named" // holds the schedules of operators
	// scheduleAttribute names the system attribute that holds a storedSchedule.
	scheduleAttribute = "schedule"
	maxSchedules      = 10_000 // per user
	// minDeniedGap slows down a schedule whose runs are discarded. Each still writes a successor, which no quota limits.
	minDeniedGap = time.Second

	// ScheduleHeader is the user attribute in which each run carries the name of its schedule. The name is ActiveMQ's.
	ScheduleHeader = "scheduledJobId"
	// DueTimeHeader is the user attribute in which each run carries the time at which it was due, in Unix milliseconds.
	DueTimeHeader = message.HeaderDueTime
)

// Schedule says when and where a message is sent. Set either Cron or Period, and either Queue or Topic.
//
// Each run has new message and deduplication IDs, and the whole time to live. Runs that are missed, for example because the
// queue is full or does not exist, are sent once. A run is discarded if the creator no longer has the permission for it.
type Schedule struct {
	Name         string // chosen by an operator, or a job ID
	Queue, Topic string
	Cron         string // five fields or a shorthand, which may follow CRON_TZ=ZONE if Zone is empty
	Zone         string // an IANA name; the default is UTC
	Dialect      string // of Cron: DialectCrontab, DialectActiveMQ, or empty for the rules of v0.2.0
	// Period is the time between runs. The first run is due after the message's Delay.
	Period  time.Duration
	Repeats int64 // with Period, the number of runs after the next one; negative means forever

	// These are as in TopicPublish.
	Retain, Unreliable bool
	From               string
}

// check validates everything except the name.
func (s *Schedule) check(now int64) error {
	switch {
	case (s.Queue == "") == (s.Topic == ""):
		return fmt.Errorf("%w: a schedule needs either a queue or a topic", ErrInvalidArgument)
	case s.Queue != "" && !settings.ValidQueueName(s.Queue):
		return invalidName(s.Queue)
	case s.Topic != "" && match.CheckTopic(s.Topic) != nil:
		return invalidTopic(s.Topic)
	case s.Cron == "" && (s.Period <= 0 || s.Period > settings.MaxDelay):
		return fmt.Errorf("%w: a schedule needs a cron expression, or a period of at most a year", ErrInvalidArgument)
	case s.Cron == "":
		return nil
	case s.Period != 0 || s.Repeats != 0:
		return errCronCombined
	}
	c, err := s.parseCron()
	if err != nil {
		return err
	}
	if err := c.checkGaps(time.UnixMilli(now)); err != nil {
		return fmt.Errorf("%w: invalid cron expression %.100q: %w", ErrInvalidArgument, s.Cron, err)
	}
	return nil
}

var errCronCombined = fmt.Errorf("%w: a cron schedule cannot have a delay, a period or repeats", ErrInvalidArgument)

// storedSchedule is a Schedule with what its runs need besides their message.
type storedSchedule struct {
	Schedule
	ttl time.Duration // of each run; the stored message never expires
	by  *access.User  // nil for an operator
}

// scheduleID returns the message ID under which a schedule is stored. Version 0.2.0 finds a schedule by it.
func scheduleID(name string) (id MessageID) {
	sum := sha256.Sum256([]byte(name))
	copy(id[:], sum[:])
	return id
}

// encode returns the message that stores s and the content of m. The layout is in storage/FORMAT.md.
func (s *storedSchedule) encode(m Message) *Message {
	var b []byte
	for _, text := range []string{s.Name, s.Queue, s.Topic, s.Cron, s.Zone, s.From} {
		b = change.AppendString(b, text)
	}
	for _, n := range []int64{int64(s.Period), s.Repeats, int64(s.ttl)} {
		b = binary.BigEndian.AppendUint64(b, uint64(n))
	}
	b = change.AppendBool(change.AppendBool(b, s.Retain), s.Unreliable)
	if s.by != nil {
		b = s.by.Append(b)
	}
	m.ID = scheduleID(s.Name)
	m.Delay = 0
	m.TTL = 0
	m.ExpiresAt = 0
	m.Attributes = s.appendDialect(slices.Clip(m.Attributes))
	m.Attributes = append(m.Attributes, Attribute{Kind: AttributeSystem, Name: scheduleAttribute, Value: b})
	return &m
}

// decodeSchedule is the inverse of encode. It returns false for any other message.
func decodeSchedule(stored *Stored) (s storedSchedule, m Message, ok bool) {
	m = republished(stored)
	last := len(m.Attributes) - 1
	if last < 0 || m.Attributes[last].Kind != AttributeSystem || m.Attributes[last].Name != scheduleAttribute {
		return s, m, false
	}
	r := change.Reader{Rest: m.Attributes[last].Value}
	for _, text := range []*string{&s.Name, &s.Queue, &s.Topic, &s.Cron, &s.Zone, &s.From} {
		*text = string(r.Bytes())
	}
	s.Period = time.Duration(r.Uint64())
	s.Repeats = int64(r.Uint64())
	s.ttl = time.Duration(r.Uint64())
	s.Retain = r.Byte() == 1
	s.Unreliable = r.Byte() == 1
	if len(r.Rest) > 0 {
		s.by = new(access.ReadUser(&r))
	}
	m.ID = MessageID{}
	m.TTL = s.ttl
	m.Attributes, s.Dialect = cutDialect(m.Attributes[:last:last])
	return s, m, !r.Failed && (s.Cron != "" || s.Period > 0)
}

// runOf returns the message that the next run publishes.
func (s *storedSchedule) runOf(m Message, due int64) Message {
	m.ID = NewMessageID()
	m.TTL = s.ttl
	m.ExpiresAt = 0
	m.Delay = 0
	if s.Cron == "" {
		m.Delay = Immediately // the message's own delay replaces that of each queue
	}
	if m.DedupID != "" && s.Cron == "" && s.Repeats >= 0 { // a FIFO queue still recognizes a repeated send
		m.DedupID = fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%s/%d", m.DedupID, s.Repeats)))
	} else {
		m.DedupID = m.ID.String()
	}
	m.Attributes = slices.DeleteFunc(slices.Clone(m.Attributes), func(a Attribute) bool {
		return a.Name == ScheduleHeader || a.Name == DueTimeHeader
	})
	m.Attributes = append(m.Attributes, Attribute{Name: ScheduleHeader, Value: []byte(s.Name)}, message.DueTime(due))
	if errors.Is(checkMessage(&m, new(settings.QueueConfig)), ErrTooLarge) { // no room for the due time
		m.Attributes = m.Attributes[:len(m.Attributes)-1]
	}
	return m
}

// scheduleOp marks a txOp whose message is a schedule.
type scheduleOp struct {
	due      int64
	replaces bool // the transaction deletes the predecessor, so the limits of the queue do not apply
}

// addSchedule adds a message that storedSchedule.encode has returned.
func (l *queueOpsList) addSchedule(q *queue, m *Message, op *scheduleOp, now int64) error {
	if err := checkMessage(m, new(settings.QueueConfig)); err != nil {
		return err
	}
	d := pendingMessage{counted: int64(m.CountedBytes()), op: -1, copy: true}
	d.init(m, new(settings.QueueConfig), q.engine.clock, now)
	d.due = op.due
	d.lane = Place{Kind: PlaceDelayed, N: uint64(op.due)}
	if op.replaces {
		d.from = fromSchedule
	}
	if m.Job || holdsSchedules(q.name) {
		d.job = q.engine.jobs.describeRecord(q.name, d.rec)
	}
	p := l.partFor(q)
	p.pending = append(p.pending, d)
	return l.chargeBytes(len(d.rec))
}

// AddSchedule makes the transaction store a schedule for m. Several may have the same name, and are then removed together.
// Interceptors see m once. A [Validator] also sees each run, and delays it by rejecting it. The message must not be modified
// before Commit.
//
// It fails with ErrCrossShard unless the client and the queue are on the home shard, and with ErrUpgradePending during an
// upgrade. The commit fails with ErrQuota if the user has too many schedules.
func (t *Tx) AddSchedule(s Schedule, m Message) error {
	op, trace, err := t.client.prepareSchedule(s, m)
	if err == nil {
		err = t.add(op, 1)
	}
	t.staged(trace, err)
	if err == nil {
		t.sends++
	}
	return err
}

// prepareSchedule checks a new schedule, and returns the operation that stores it. The caller must end the trace.
func (c *Client) prepareSchedule(s Schedule, m Message) (_ txOp, trace publishTrace, err error) {
	e := c.engine
	now := e.clock.Now()
	if err := s.check(now); err != nil {
		return txOp{}, nil, err
	}
	if err := c.checkScheduleTarget(&s); err != nil {
		return txOp{}, nil, err
	}

	publish := c.Begin() // never committed; it only traces and intercepts the message
	if s.Queue != "" {
		err = publish.Publish(s.Queue, m)
	} else {
		err = publish.PublishTopic(s.topicPublish(m))
	}
	if err != nil {
		return txOp{}, nil, err
	}
	trace = publish.takeTrace()
	if op := publish.ops[0]; op.topic != nil {
		m = op.topic.Messages[0]
		s.Queue = ""
		s.Topic = op.topic.Topic
		s.Retain = op.topic.Retain
	} else {
		m = *op.msg
		s.Queue = op.queue
		s.Topic = ""
	}

	stored := storedSchedule{Schedule: s, by: c.User()}
	due, err := stored.start(&m, now, e.clock.FromClient(m.ExpiresAt))
	if err != nil {
		return txOp{}, trace, err
	}
	cfg, err := e.schedules.targetConfig(&s)
	if err != nil {
		return txOp{}, trace, err
	}
	if err := checkMessage(new(stored.runOf(m, due)), cfg); err != nil {
		return txOp{}, trace, err
	}
	name := c.scheduleQueueName()
	l := newOpsList(c)
	defer l.end()
	_, err = e.scheduler.declare(&l, name, settings.QueueConfig{MaxMessages: maxSchedules, MaxBytes: maxSchedulerQueueBytes})
	return txOp{queue: name, msg: stored.encode(m), schedule: &scheduleOp{due: due}}, trace, err
}

// checkScheduleTarget checks that c may now store a schedule for the destination of s.
func (c *Client) checkScheduleTarget(s *Schedule) error {
	if c.ReservedQueue(s.Queue) || strings.HasPrefix(s.Topic, replyTopicPrefix) {
		return fmt.Errorf("%w: a schedule cannot send to a temporary or internal destination", ErrInvalidArgument)
	}
	allowed, err := c.permitUnless(c.Authorize(Target{Queue: s.Queue, Topic: s.Topic}.writePermission()), s.Queue)
	if err != nil {
		return err
	}
	schedules, err := allowed.schedules()
	if err != nil {
		return err
	}
	if _, err := schedules.targetConfig(s); err != nil {
		return err
	}
	if err := schedules.checkDialect(s); err != nil {
		return err
	}
	return c.engine.RequireFormat()
}

// targetConfig returns the settings of the schedule's queue, or the zero value for a topic.
func (x *Schedules) targetConfig(s *Schedule) (*settings.QueueConfig, error) {
	if s.Queue == "" {
		return new(settings.QueueConfig), nil
	}
	rec, err := x.engine.queueRecord(s.Queue)
	if err != nil {
		return nil, err
	}
	if p := rec.Placement; p != nil && !slices.Equal(p.Sends, []int{HomeShard}) {
		return nil, fmt.Errorf("%w: a schedule cannot send to the queue %q, which is not only on shard 0",
			ErrCrossShard, s.Queue)
	}
	return rec.Config, nil
}

// start returns when the first run is due, and gives every run the time to live that m has after its delay.
func (s *storedSchedule) start(m *Message, now, expiresAt int64) (due int64, _ error) {
	delay := max(m.Delay, 0)
	s.ttl = m.TTL
	if expiresAt != 0 {
		const longest = 100 * settings.MaxDelay // avoids an overflow
		left := time.Duration(min(max(expiresAt-now, -1), longest.Milliseconds())) * time.Millisecond
		s.ttl = min(cmp.Or(m.TTL, left), left)
	}
	if expires := m.TTL != 0 || expiresAt != 0; expires && s.ttl != TTLImmediate {
		s.ttl -= delay
		if s.ttl <= 0 {
			return 0, fmt.Errorf("%w: the message expires before its first run", ErrInvalidArgument)
		}
	}
	switch {
	case delay > settings.MaxDelay:
		return 0, fmt.Errorf("%w: the delay %v exceeds %v", ErrInvalidArgument, delay, settings.MaxDelay)
	case s.Cron == "":
		return now + ceilMS(delay), nil
	case delay > 0:
		return 0, errCronCombined
	}
	return s.nextRun(now, now)
}

func (s *Schedule) topicPublish(m Message) TopicPublish {
	return TopicPublish{Topic: s.Topic, Messages: []Message{m}, Retain: s.Retain, Unreliable: s.Unreliable, From: s.From}
}

// scheduleQueueName returns the name of the queue that holds the client's own schedules.
func (c *Client) scheduleQueueName() string {
	if c.principal.Broker {
		return namedScheduleQueue
	}
	return userQueueName(scheduleQueue, c.principal.Name)
}

func holdsSchedules(name string) bool { return strings.HasPrefix(name, scheduleQueue) }

// runSchedule is like scheduler.publish for a schedule. The run counts toward the publish rate of the schedule's creator.
func (s *scheduler) runSchedule(queue string, d *Delivery) error {
	stored, m, ok := decodeSchedule(&d.Stored)
	if !ok {
		return settleAndCommit(s.client.Begin(), queue, Settlement{Receipt: d.Receipt, Action: SettleDeadLetter})
	}
	by := s.client
	if stored.by != nil {
		by = s.actAs(*stored.by) // so that a forwarding rule checks the creator's permissions
		by.Serial = true
	}
	if by.Disabled() {
		by.engine.schedules.noteRun(queue, &stored, nil)
		s.retry(queue, d)
		return nil
	}
	tx := by.Begin()
	denied := by.auditDenial(stored.checkRun(by)) != nil
	after := by.engine.clock.Now()
	var err error
	if denied {
		after += minDeniedGap.Milliseconds() - 1
	} else {
		err = stored.addRun(tx, m, int64(d.Receipt.Ref.Place.N))
	}
	if err == nil {
		err = (&jobEntry{id: stored.JobID(), holder: queue, ref: d.Receipt.Ref}).dropIn(tx)
	}
	if err == nil {
		err = stored.commitSuccessor(tx, queue, d, m, after)
	}
	by.engine.schedules.noteRun(queue, &stored, err)
	switch {
	case errors.Is(err, ErrNotHeld): // the schedule has been replaced or removed
	case err != nil:
		return fmt.Errorf("schedule %q: %v", stored.Name, err) // ErrNoQueue would mean the scheduler's own queue
	case denied:
		s.client.Discards().Add(discard.Denied, cmp.Or(stored.Queue, stored.Topic), 1)
	}
	return nil
}

// checkRun checks that the schedule's creator could send its message now, if not disabled.
func (s *Schedule) checkRun(creator *Client) error {
	return checkDue(&TopicPublish{Topic: s.Topic, sentTo: s.Queue, by: creator})
}

// validateRun applies the current rules of each [Validator]. Otherwise an older schedule could evade them forever.
func (s *Schedule) validateRun(creator *Client, run Message) error {
	e := creator.engine
	to := &Target{Queue: s.Queue, Topic: s.Topic, Retain: s.Retain}
	if err := creator.runInterceptors(e.life.Hooks, e.hooks.validators, to, new(run)); err != nil {
		return err
	}
	p := s.topicPublish(run)
	p.by = creator
	return creator.validateCopies(p, p.Messages)
}

// addRun adds the next run to the empty transaction tx.
func (s *storedSchedule) addRun(tx *Tx, m Message, due int64) error {
	run := s.runOf(m, due)
	if err := s.validateRun(tx.client, run); err != nil {
		return err
	}
	if s.Topic != "" {
		tx.copies++
		return tx.add(txOp{topic: new(s.topicPublish(run))}, 1)
	}
	cfg, err := tx.client.engine.schedules.targetConfig(&s.Schedule)
	if err != nil {
		return withDestination(err, "queue", s.Queue)
	}
	if cfg.Kind != settings.KindFIFO && cfg.Forwarding.Empty() {
		run.DedupID = ""
	}
	tx.sends++
	return tx.add(txOp{queue: s.Queue, msg: &run}, 1)
}

// commitSuccessor commits tx together with the replacement of the delivery d by the next run's message, if there is one.
// That run is the first after the given time, in Unix milliseconds.
func (s *storedSchedule) commitSuccessor(tx *Tx, queue string, d *Delivery, m Message, after int64) error {
	ops := []txOp{{queue: queue, settle: Settlement{Receipt: d.Receipt, Action: SettleDelete, mustHold: true}}}
	if s.Cron != "" || s.Repeats != 0 {
		due, err := s.nextRun(int64(d.Receipt.Ref.Place.N), after)
		if err != nil {
			return err
		}
		if s.Repeats > 0 {
			s.Repeats--
		}
		m.Internal = true
		tx.sends++
		ops = append(ops, txOp{queue: queue, msg: s.encode(m), schedule: &scheduleOp{due: due, replaces: true}})
	}
	tx.ops = append(tx.ops, ops...)
	tx.size += len(ops)
	_, _, err := tx.commit(nil)
	return err
}
