package trigger

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	// maxBatchBytes keeps an event below Lambda's limit of 6 MiB, even if JSON doubles its size. A larger message is sent alone.
	maxBatchBytes = 2 << 20

	requestBytes  = 64 << 10 // memory of a request's goroutines and connection, and of a small response
	messageCopies = 3        // memory of a message in a request, as a multiple of its size: itself, and its JSON

	// memoryDivisor gives the part of the clients' memory that all triggers can use on a first-come basis. Besides that,
	// they have equal shares of another such part.
	memoryDivisor = 8

	// maxProbed is how many messages a probe can skip. Their IDs must fit into selector.MaxTextBytes.
	maxProbed = 200

	probePollInterval = 100 * time.Millisecond
)

// session is a trigger's equivalent of a client's connection. It owns the leases and the memory, and operators see it as a
// consumer. It ends early if an operator closes it, if the node needs its memory, or if a shard with its leases is lost.
type session struct {
	*trigger
	ctx     context.Context // of the requests
	cancel  context.CancelCauseFunc
	client  *core.Client
	owner   *core.Owner
	account *budget.Account

	ready      chan struct{} // signaled by watch; capacity 1
	watch      *core.Watch
	attachment *core.Attachment // nil until the queue has been found

	probed []string // IDs of the messages that probes have carried in this outage; used only by the goroutine of run

	requests sync.WaitGroup
	memory   atomic.Int64 // bytes that the requests hold
	traffic  traffic.Counters
	unacked  atomic.Int64
	ackedAt  atomic.Int64 // in Unix milliseconds
}

func newSession(t *trigger, calls context.Context) *session {
	s := &session{trigger: t, ready: make(chan struct{}, 1)}
	s.ctx, s.cancel = context.WithCancelCause(calls)
	s.watch = core.NewWatch(func() { wait.Signal(s.ready) })

	// Each queue counts as a user of its own, so that a worker that hangs cannot take the memory of the others.
	user := pluginName + "." + t.Queue
	s.account = t.plugin.host.Memory.Open(0, func() { s.Close(budget.ErrExhausted) })
	s.account.SetUser(user)
	s.client = t.broker.Client(core.Principal{Name: user, Broker: true, Protocol: pluginName})
	s.client.Connection().OnInterrupt(s.Close)
	s.client.Connection().SetLabel(t.worker.name)
	s.owner = s.client.NewOwner()
	s.owner.Account = s.account
	return s
}

// Info implements plugins.Conn.
func (s *session) Info() plugins.ConnInfo {
	unacked := int(s.unacked.Load())
	return plugins.ConnInfo{
		Principal: s.client.Principal(), Remote: s.worker.name, Unacked: unacked, Traffic: &s.traffic,
		Subscriptions: []plugins.Subscription{{
			Queue: s.Queue, Prefetch: s.concurrency() * s.batchSize(), Unacked: unacked,
			AckedAt: s.ackedAt.Load(), LastError: s.health.lastError(),
		}},
	}
}

// Close implements plugins.Conn. It interrupts the running requests.
func (s *session) Close(reason error) { s.cancel(reason) }

// SetID lets the core name the session as the receiver of its messages; see plugins.Conn.
func (s *session) SetID(id uint64) { s.client.Connection().SetID(id) }

// run starts requests until receives or the session ends, and then waits for them. It returns why the session ended early.
func (s *session) run(receives context.Context) error {
	defer s.cancel(nil)
	defer s.account.Close()
	if untrack, err := s.plugin.host.Track(s); err == nil { // a limit on connections must not stop a trigger
		defer untrack()
	}
	ctx, cancel := context.WithCancel(receives)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()

	for ctx.Err() == nil {
		s.step(ctx)
	}
	s.watch.Cancel()
	crash.Wait(&s.requests)
	_ = s.owner.Release(nil) // after an error, the engine has stopped and the leases have ended
	s.attachment.Close()
	return context.Cause(s.ctx)
}

// step starts the next request, or waits until that may be possible. It leases messages only once the worker can take them.
func (s *session) step(ctx context.Context) {
	if pause := max(s.health.currentPause(), s.health.untilRetry()); pause > 0 {
		s.yield()
		wait.For(ctx.Done(), pause)
	}
	if !s.acquire(ctx) {
		return
	}
	if s.health.untilRetry() > 0 { // a running request has been refused in the meantime
		s.health.setWaiting(false)
		s.limit.release(s.concurrency())
		return
	}
	b, err := s.receiveNext(ctx)
	s.health.setWaiting(errors.Is(err, core.ErrNotGranted))
	if b == nil {
		s.limit.release(s.concurrency())
		s.idle(ctx, err)
		return
	}

	responded := make(chan struct{})
	s.requests.Go(func() {
		o := s.deliver(b)
		s.limit.release(s.concurrency())
		close(responded)
		s.finish(b, o)
	})
	if b.probe {
		s.awaitProbe(ctx, b, responded)
	}
}

// yield lets the queue's other consumers have the messages until the session's next receive.
func (s *session) yield() {
	s.watch.Cancel()
	s.attachment.Pause()
}

// acquire waits until the worker may get another request. It returns false if ctx ends.
func (s *session) acquire(ctx context.Context) bool {
	if ctx.Err() == nil && s.limit.tryAcquire(s.concurrency()) {
		return true
	}
	s.yield()
	s.health.setWaiting(true)
	return s.limit.acquire(ctx, s.concurrency()) == nil
}

// idle waits after a receive that has returned no message.
func (s *session) idle(ctx context.Context, err error) {
	switch {
	case err == nil:
		select {
		case <-s.ready:
		case <-ctx.Done():
		}
	case errors.Is(err, core.ErrNotGranted):
		s.yield()
		wait.For(ctx.Done(), budget.MaxRetryPause)
	case ctx.Err() == nil:
		s.watch.Cancel()
		s.attachment.Close() // the queue may have been replaced
		s.attachment = nil
		s.warn("trigger cannot receive, retrying", err)
		s.noteReceiveFailure(err)
		wait.For(ctx.Done(), retryInterval)
	}
}

// receive leases the messages that are ready, as far as there is memory for them, and charges that memory. It returns nil
// if there are none. The caller must pass a batch to finish.
func (s *session) receive(ctx context.Context, o core.ReceiveOptions) (_ *batch, err error) {
	if s.attachment == nil {
		if s.attachment, err = s.client.Attach(s.Queue, core.AttachOptions{Batches: true}); err != nil {
			return nil, err
		}
	}
	q, err := s.client.Queue(ctx, s.Queue)
	if err != nil {
		return nil, err
	}
	o.MaxBytes = maxBatchBytes
	o.Grant = s.newGrant()
	o.Owner = s.owner
	o.Attachment = s.attachment
	messages, err := s.client.Receive(ctx, s.Queue, o, nil)
	if err != nil || len(messages) == 0 {
		return nil, err
	}
	b := newBatch(messages, q.Config.Kind == settings.KindFIFO)
	size := 0
	for i := range messages {
		size += messages[i].SizeBytes()
	}
	s.charge(b, requestBytes+messageCopies*size)
	s.unacked.Add(int64(len(messages)))
	s.traffic.Add(traffic.Delivered, len(messages))
	return b, nil
}

// newGrant returns the core.ReceiveOptions.Grant for one request.
func (s *session) newGrant() func(size int64) bool {
	common := s.plugin.host.Memory.Stats().Capacity / memoryDivisor
	share := common / int64(max(len(*s.plugin.wanted.Load()), 1))
	holdsNothing := s.memory.Load() == 0
	needed := int64(requestBytes)
	return func(size int64) bool {
		needed += messageCopies * size
		if holdsNothing {
			holdsNothing = false
			return size <= budget.SmallBytes || !s.account.NearShare() // so that a message of any size gets its turn
		}
		fits := s.memory.Load()+needed <= share || s.plugin.memory.Load()+needed <= common
		return fits && s.account.MayPrefetch(budget.Output, int(needed))
	}
}

// charge sets the memory that a batch holds.
func (s *session) charge(b *batch, bytes int) {
	change := int64(bytes) - b.charged.Swap(int64(bytes))
	s.memory.Add(change)
	s.plugin.memory.Add(change)
	s.account.Charge(budget.Output, int(change))
}

// receiveNext returns the batch for the next request. A probe prefers messages that no probe has carried yet. The failed ones
// return to the front of the queue, where a few that always fail would keep a healthy worker from getting any other.
func (s *session) receiveNext(ctx context.Context) (b *batch, err error) {
	if s.health.currentPause() == 0 {
		s.probed = nil
		return s.receive(ctx, core.ReceiveOptions{Max: s.batchSize(), Watch: s.watch})
	}
	size := min(s.batchSize(), maxProbed/2) // so that a later probe can skip the whole batch
	if 0 < len(s.probed) && len(s.probed) <= maxProbed {
		// The selector is valid, because the IDs are UUIDs. If the receive fails, the one without a selector follows.
		others, _ := selector.Parse("JMSMessageID NOT IN ('" + strings.Join(s.probed, "','") + "')")
		b, _ = s.receive(ctx, core.ReceiveOptions{Max: size, Selector: others})
	}
	if b == nil {
		s.probed = nil
		b, err = s.receive(ctx, core.ReceiveOptions{Max: size, Watch: s.watch})
	}
	if b == nil {
		return nil, err
	}
	b.probe = true
	for _, l := range b.leases {
		s.probed = append(s.probed, l.id)
	}
	return b, nil
}

// awaitProbe waits until a probe has ended or the worker has taken it, or until the outage is over.
func (s *session) awaitProbe(ctx context.Context, b *batch, responded <-chan struct{}) {
	s.yield()
	s.health.setWaiting(true)
	defer s.health.setWaiting(false)
	for running := time.Duration(0); s.health.awaitsProbe(running); {
		select {
		case <-responded:
			return
		case <-ctx.Done():
			return
		case <-time.After(probePollInterval):
		}
		if b.sent.Load() {
			running += probePollInterval
		}
	}
}

// deliver makes the request for a batch.
func (s *session) deliver(b *batch) outcome {
	if s.client.ConfirmPrimary() != nil {
		wait.For(s.ctx.Done(), retryInterval)
		return outcome{result: interrupted}
	}
	var f format = httpFormat{queue: s.Queue}
	if s.Format == formatLambda {
		f = lambdaFormat{queue: s.Queue, fifo: b.fifo, aws: s.plugin.aws, client: s.client}
	}
	began := time.Now()
	s.streak.begin(b)
	o := s.worker.call(s.ctx, f, b, s.account, func() { s.charge(b, requestBytes) })
	s.streak.end(b, o.result)
	s.record(o, b.probe, time.Since(began))
	s.noteOutcome(o)
	return o
}

// finish settles a batch, and releases its memory.
func (s *session) finish(b *batch, o outcome) {
	s.settle(b.settlements(o))
	s.charge(b, 0)
}

// settle stores the settlements. If it cannot, it ends the session, which returns the messages to their queue.
func (s *session) settle(settlements []core.Settlement) {
	defer s.unacked.Add(-int64(len(settlements)))
	ctx := context.WithoutCancel(s.ctx)
	errs, err := s.client.Settle(ctx, s.Queue, settlements, nil)
	for errors.Is(err, core.ErrNotPrimary) && wait.For(s.ctx.Done(), retryInterval) { // the node may yet renew its lease
		errs, err = s.client.Settle(ctx, s.Queue, settlements, nil)
	}
	for _, err := range append(errs, err) {
		// A message can also be deleted or released by an operator, or by the worker through SQS.
		gone := errmatch.Any(err, core.ErrNoQueue, core.ErrNoMessage, core.ErrNotInFlight, core.ErrReceiptExpired,
			core.ErrForeignReceipt)
		if err != nil && !gone {
			s.Close(err)
			return
		}
	}
	for _, one := range settlements {
		acknowledged := one.Action == core.SettleDelete
		s.traffic.Settled(acknowledged, 1)
		if acknowledged {
			s.ackedAt.Store(s.broker.Now())
		}
	}
}
