package combinations

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
)

// scenario runs one combination of features with one sender and one receiver. After the first error, its steps do nothing.
type scenario struct {
	features
	broker           *broker
	sender, receiver *driver
	to               destination

	model    model
	sessions []*session        // the active consumers
	owner    client            // the connection that owns the temporary queue
	senders  map[string]client // by client ID
	sent     int
	joined   int

	mu       sync.Mutex
	arrivals []arrival // deliveries that the model has not checked yet

	start time.Time
	log   []string
	err   error
}

// session is a consumer and its connection.
type session struct {
	*consumer
	client     client
	deliveries map[string]delivery // the latest delivery of each message
}

type arrival struct {
	delivery
	to *session
}

// run executes the scenario, in steps of one second.
func (s *scenario) run() error {
	s.start, s.model = time.Now(), model{features: s.features, protocol: s.receiver.traits, owners: map[groupKey]*consumer{}}
	s.senders = map[string]client{}
	s.prepare()

	// The consumers find a backlog, and work through it while more messages arrive. One of them restarts.
	s.send(10)
	for _, o := range s.consumers() {
		s.join(o)
	}
	s.work(2, 1)
	s.restartOne()
	s.send(4)
	s.work(3, 1)
	s.drain()

	// Messages arrive while the consumers are waiting.
	s.send(8)
	s.drain()

	// A new consumer gets what the others could not take, and nothing that they acknowledged.
	if last := (options{prefetch: 3}); s.owner == nil {
		s.leaveAll()
		if s.has(durable) {
			last = s.consumers()[0]
		}
		s.join(last)
		s.drain()
	}
	if s.has(schedules) {
		s.consumeAgain("wait for the second runs", s.awaitSecondRuns)
	}
	s.checkDeadLetters()
	if s.has(history) {
		s.checkHistory()
	}
	s.broker.disconnect()
	return s.err
}

// do runs one step, and then checks the deliveries that the step caused. A refusal is attributed to the given party.
func (s *scenario) do(party, what string, step func() error) {
	if s.err != nil {
		return
	}
	s.logf(time.Now(), "%s", what)
	if s.err = step(); s.err != nil {
		if r, ok := errors.AsType[*refusal](s.err); ok {
			r.party = party
		}
		return
	}
	time.Sleep(5 * time.Millisecond) // covers the broker's waits for larger batches
	synctest.Wait()
	s.err = cmp.Or(s.checkArrivals(), s.model.checkIdle())
	s.model.settling = nil
}

func (s *scenario) asSender(what string, step func() error) {
	s.do(s.sender.name+" sender", what, step)
}

func (s *scenario) asReceiver(what string, step func() error) {
	s.do(s.receiver.name+" consumer", what, step)
}

func (s *scenario) logf(at time.Time, format string, args ...any) {
	s.log = append(s.log, fmt.Sprintf("%7.3fs ", at.Sub(s.start).Seconds())+fmt.Sprintf(format, args...))
}

// checkArrivals passes the new deliveries to the model. Simultaneous deliveries to different consumers can have
// happened in any order, so it looks for an order that the model allows.
func (s *scenario) checkArrivals() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.arrivals) > 0 {
		stuck := map[*session]bool{}
		var errs []error
		i := slices.IndexFunc(s.arrivals, func(a arrival) bool {
			if stuck[a.to] || a.at.After(s.arrivals[0].at) {
				return false
			}
			if err := s.model.deliver(a.to.consumer, a.delivery); err != nil {
				stuck[a.to], errs = true, append(errs, fmt.Errorf("%s got %s, but %w", a.to.name, a.id, err))
			}
			return !stuck[a.to]
		})
		if i < 0 {
			return errors.Join(errs...)
		}
		a := s.arrivals[i]
		s.logf(a.at, "    %s got %s", a.to.name, a.id)
		s.arrivals, a.to.deliveries[a.id] = slices.Delete(s.arrivals, i, i+1), a.delivery
	}
	for _, c := range s.sessions {
		if len(c.held) > 0 {
			c.requested = 0 // a response ends the request, even if the batch is not full
		}
	}
	return nil
}

// prepare configures the broker, and creates the destination.
func (s *scenario) prepare() {
	s.do("Configuration", "configure", func() error { return s.broker.configure(s.policy(s.to), s.to, s.ownSettings(s.to)) })
	if s.has(temporary) {
		// As in a request and reply, the sender learns the address from a message.
		requests := destination{name: s.to.name}
		s.asReceiver("create a temporary queue", func() error {
			s.owner = s.broker.connect(s.receiver, 0, s.to.name)
			return s.owner.send(requests, message{id: "request", request: true})
		})
		s.asSender("read its address", func() error {
			return s.broker.connect(s.sender, 0, "responder").subscribe(requests, options{prefetch: 1}, func(d delivery) { s.to.address = d.replyTo })
		})
	}
	if s.has(durable) {
		s.join(s.consumers()[0])
		if s.err == nil {
			s.leave(s.sessions[0])
		}
	}
}

// shard spreads the clients over the shards.
func (s *scenario) shard(d *driver, n int) int {
	if s.sharded() && !d.homeShardOnly {
		return n % 2
	}
	return 0
}

// send sends the next n messages. With transactions, it sends them in pairs, after an attempt that it rolls back.
func (s *scenario) send(n int) {
	transacted := s.has(transactions) && s.sender.cannotSend[transactions] == ""
	for end := s.sent + n; s.sent < end; {
		batch, shard := []message{s.message(s.sent)}, s.shard(s.sender, s.sent/2)
		if transacted {
			batch = append(batch, s.message(s.sent+1))
		}
		s.sent += len(batch)
		s.asSender(fmt.Sprintf("send %+v through shard %d", batch, shard), func() error {
			clientID := fmt.Sprint("sender", shard)
			if s.has(fifo) && s.sender.cannotSend[groups] != "" {
				clientID = batch[0].group // the broker takes the client ID as the group
			}
			if s.senders[clientID] == nil {
				s.senders[clientID] = s.broker.connect(s.sender, shard, clientID)
			}
			c, now := s.senders[clientID], time.Now()
			var err error
			if transacted {
				if err = s.sendInTransaction(c, false, s.message(99)); err == nil {
					err = s.sendInTransaction(c, true, batch...)
				}
			} else {
				err = c.send(s.to, batch[0])
			}
			if _, refused := errors.AsType[*refusal](err); refused {
				_ = c.close() // the broker may have closed the connection already
				delete(s.senders, clientID)
			} else if err != nil {
				return err
			}
			return s.model.send(batch, shard, now, err)
		})
	}
}

func (s *scenario) sendInTransaction(c client, commit bool, batch ...message) error {
	if err := c.(transactor).begin(); err != nil {
		return err
	}
	for _, m := range batch {
		if err := c.send(s.to, m); err != nil {
			return err
		}
	}
	return c.(transactor).end(commit)
}

// join starts a consumer.
func (s *scenario) join(o options) {
	s.joined++
	c := &session{consumer: &consumer{options: o, name: fmt.Sprint("c", s.joined)}, client: s.owner, deliveries: map[string]delivery{}}
	s.asReceiver(fmt.Sprintf("%s subscribes with %+v", c.name, o), func() error {
		if clientID := s.to.name; c.client == nil {
			if !s.has(durable) {
				clientID += c.name
			}
			c.client = s.broker.connect(s.receiver, s.shard(s.receiver, s.joined), clientID)
		}
		s.sessions, s.model.consumers = append(s.sessions, c), append(s.model.consumers, c.consumer)
		return c.client.subscribe(s.to, o, func(d delivery) {
			s.mu.Lock()
			defer s.mu.Unlock()
			d.at = time.Now()
			s.arrivals = append(s.arrivals, arrival{d, c})
		})
	})
	s.request(c)
}

// request asks for more messages, if c has to ask and has finished its work.
func (s *scenario) request(c *session) {
	if s.model.requests(c.consumer) && c.requested == 0 && len(c.held) == 0 {
		s.asReceiver(c.name+" asks for messages", func() error {
			c.requested = max(c.prefetch, 1)
			return c.client.(requester).request(slices.Index(s.sessions, c))
		})
	}
}

func (s *scenario) leave(c *session) {
	for s.model.protocol.polls && len(c.held) > 0 && s.err == nil {
		s.settle(c, false, c.held[0])
	}
	s.asReceiver(c.name+" leaves", func() error {
		s.sessions = slices.DeleteFunc(s.sessions, func(other *session) bool { return other == c })
		s.model.leave(c.consumer)
		return c.client.close()
	})
}

// leaveAll ends one consumer after the other.
func (s *scenario) leaveAll() {
	for len(s.sessions) > 0 && s.err == nil {
		s.leave(s.sessions[0])
		s.drain()
	}
}

// consumeAgain runs a step that refills the queue while it has no consumers, and then lets new ones drain it.
func (s *scenario) consumeAgain(what string, refill func() error) {
	s.leaveAll()
	s.do("Operator", what, refill)
	for _, o := range s.consumers() {
		s.join(o)
	}
	s.drain()
}

// restartOne replaces the last consumer that holds messages, after a pause. A temporary queue would end with its consumers.
func (s *scenario) restartOne() {
	for _, c := range slices.Backward(s.sessions) {
		if len(c.held) > 0 && s.owner == nil {
			s.rollBack(c, c.held[0])
			s.leave(c)
			s.work(1, 1)
			s.join(c.options)
			return
		}
	}
}

// work lets some seconds pass. In each, every consumer settles up to n messages.
func (s *scenario) work(seconds, n int) {
	for range seconds {
		s.asReceiver("wait", func() error { time.Sleep(time.Second); return nil })
		for _, c := range s.sessions {
			var accepted []*stored
			for _, m := range slices.Clone(c.held[:min(n, len(c.held))]) {
				if m.holder != c.consumer {
					continue // it has returned with an earlier message of its FIFO group
				}
				if m.failed < m.failures {
					s.settle(c, false, m)
					continue
				}
				accepted = append(accepted, m)
				if !s.transacted() {
					s.settle(c, true, m)
				}
			}
			if s.transacted() && len(accepted) > 0 && s.rollBack(c, accepted[0]) {
				accepted = accepted[1:]
			}
			accepted = slices.DeleteFunc(accepted, func(m *stored) bool { return m.holder != c.consumer })
			if s.transacted() && len(accepted) > 0 {
				s.settle(c, true, accepted...)
			}
			s.request(c)
		}
	}
}

// drain works until the consumers have nothing left to do.
func (s *scenario) drain() {
	for s.model.busy() && s.err == nil {
		s.work(1, 3)
	}
}

func (s *scenario) transacted() bool {
	return s.has(transactions) && s.receiver.cannotReceive[transactions] == ""
}

// settle acknowledges or rejects messages. Several need a transaction.
func (s *scenario) settle(c *session, ack bool, batch ...*stored) {
	what, apply := c.name+" commits", func() error { return c.client.(transactor).end(true) }
	if s.transacted() && (ack || s.model.protocol.rejectsInTransactions) {
		s.stage(c, ack, batch...)
	} else {
		what, apply = describe(c, ack, batch), func() error { return c.deliveries[batch[0].id].settle(ack) }
	}
	s.asReceiver(what, func() error {
		for _, m := range batch {
			s.model.settle(m, ack)
		}
		if err := apply(); err != nil {
			return err
		}
		return s.acknowledgeReturned(c, batch[0])
	})
}

// acknowledgeReturned acknowledges the messages that have returned to the queue with m. That must only make room for others.
func (s *scenario) acknowledgeReturned(c *session, m *stored) error {
	for _, later := range s.model.returnLater(c.consumer, m) {
		if err := c.deliveries[later.id].settle(true); err != nil {
			return err
		}
	}
	return nil
}

func describe(c *session, ack bool, batch []*stored) string {
	text := c.name + map[bool]string{true: " acknowledges", false: " rejects"}[ack]
	for _, m := range batch {
		text += " " + m.id
	}
	return text
}

// stage begins a transaction, and settles messages in it.
func (s *scenario) stage(c *session, ack bool, batch ...*stored) {
	s.asReceiver(describe(c, ack, batch)+" in a transaction", func() error {
		err := c.client.(transactor).begin()
		for _, m := range batch {
			m.credited = m.credited || ack || !s.model.keepsPlace(c.consumer, m)
			err = cmp.Or(err, c.deliveries[m.id].settle(ack))
		}
		return err
	})
}

// rollBack acknowledges m in a transaction that it does not commit, if the consumers use transactions. It reports
// whether the rollback returned m to the queue. If the protocol requeues on rollback, only m's first delivery is rolled back.
func (s *scenario) rollBack(c *session, m *stored) (requeued bool) {
	requeued = s.model.protocol.rollbackRequeues
	if !s.transacted() || requeued && m.deliveries > 1 {
		return false
	}
	s.stage(c, true, m)
	s.asReceiver(c.name+" rolls back", func() error {
		m.credited = s.model.protocol.keepsCredit
		if requeued {
			s.model.release(m)
		}
		if err := c.client.(transactor).end(false); err != nil || !requeued {
			return err
		}
		return s.acknowledgeReturned(c, m)
	})
	return requeued
}

func (s *scenario) checkDeadLetters() {
	s.do("", "read the dead letters", func() error {
		time.Sleep(2 * time.Second) // expired messages move after about a second
		queue, ctx := "ActiveMQ.DLQ", s.broker.t.Context()
		if s.has(deadLetters) {
			queue = s.policy(s.to).DeadLetter.Queue
		}
		page, _, err := s.broker.admin.Peek(ctx, queue, core.PeekPos{}, 100)
		if err == nil {
			err = s.broker.admin.Delete(ctx, "ActiveMQ.DLQ") // all scenarios share it
		}
		if err != nil && !errors.Is(err, core.ErrNoQueue) {
			return err
		}
		var got []string
		for _, m := range page {
			got = append(got, string(m.Body))
		}
		slices.Sort(got)
		if !slices.Equal(got, s.model.deadLetters()) {
			return fmt.Errorf("the dead letters are %v, want %v", got, s.model.deadLetters())
		}
		return nil
	})
}
