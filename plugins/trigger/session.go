package trigger

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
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

	requests sync.WaitGroup
	unacked  atomic.Int64
	ackedAt  atomic.Int64 // in Unix milliseconds
}

func newSession(t *trigger, requests context.Context) *session {
	s := &session{trigger: t, ready: make(chan struct{}, 1)}
	s.ctx, s.cancel = context.WithCancelCause(requests)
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
		Principal: s.client.Principal(), Remote: s.worker.name, Unacked: unacked,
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
	pause := s.health.currentPause()
	if pause > 0 {
		s.yield()
		wait.For(ctx.Done(), pause)
	}
	if !s.acquire(ctx) {
		return
	}
	b, err := s.receive(ctx)
	if err != nil || len(b.messages) == 0 {
		s.limit.release(s.concurrency())
		s.idle(ctx, err)
		return
	}

	b.probe = s.health.currentPause() > 0
	responded := make(chan struct{})
	s.requests.Go(func() {
		defer s.account.Charge(budget.Output, -b.bytes)
		settlements := s.deliver(b)
		s.limit.release(s.concurrency())
		close(responded)
		s.settle(settlements)
	})
	if b.probe {
		s.health.setWaiting(true)
		select {
		case <-responded:
		case <-ctx.Done():
		}
		s.health.setWaiting(false)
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
	defer s.health.setWaiting(false)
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
		wait.For(ctx.Done(), retryInterval)
	}
}

// batch holds the messages of one request.
type batch struct {
	messages []core.Delivery
	queue    *settings.QueueConfig
	bytes    int  // memory that is charged for the request
	probe    bool // see health
}

// receive leases the messages that are ready, as far as there is memory for them, and charges that memory.
func (s *session) receive(ctx context.Context) (b batch, err error) {
	if s.attachment == nil {
		if s.attachment, err = s.client.Attach(s.Queue, core.AttachOptions{}); err != nil {
			return b, err
		}
	}
	q, err := s.client.Queue(ctx, s.Queue)
	if err != nil {
		return b, err
	}
	b.queue = &q.Config

	granted := requestBytes
	holdsNothing := s.unacked.Load() == 0
	grant := func(size int64) bool {
		granted += messageCopies * int(size)
		if holdsNothing {
			holdsNothing = false
			return size <= budget.SmallBytes || !s.account.NearShare() // so that a message of any size gets its turn
		}
		return s.account.MayPrefetch(budget.Output, granted)
	}
	b.messages, err = s.client.Receive(ctx, s.Queue, core.ReceiveOptions{
		Max: s.batchSize(), MaxBytes: maxBatchBytes, Owner: s.owner, Attachment: s.attachment, Watch: s.watch, Grant: grant,
	}, nil)
	if err != nil || len(b.messages) == 0 {
		return b, err
	}
	b.bytes = requestBytes
	for i := range b.messages {
		b.bytes += messageCopies * b.messages[i].SizeBytes()
	}
	s.account.Charge(budget.Output, b.bytes)
	s.unacked.Add(int64(len(b.messages)))
	return b, nil
}

// deliver makes the request for a batch, and returns what follows for each message.
func (s *session) deliver(b batch) []core.Settlement {
	if s.client.ConfirmPrimary() != nil {
		return b.settlements(outcome{result: interrupted}, retryInterval)
	}
	var f format = plainFormat{queue: s.Queue}
	if s.Format == formatLambda {
		f = lambdaFormat{queue: s.Queue, fifo: b.fifo(), aws: s.plugin.aws, client: s.client}
	}
	began := time.Now()
	o := s.worker.call(s.ctx, f, b.messages, s.account)
	return b.settlements(o, s.record(o, b.probe, time.Since(began)))
}

func (b batch) fifo() bool { return b.queue.Kind == settings.KindFIFO }

// settlements applies an outcome to the messages. Those that the worker has not tried return after the given delay.
func (b batch) settlements(o outcome, delay time.Duration) []core.Settlement {
	all := make([]core.Settlement, len(b.messages))
	failedGroups := map[string]bool{}
	for i := range b.messages {
		m := &b.messages[i]
		s := &all[i]
		s.Receipt = m.Receipt
		switch {
		case o.result == unavailable, o.result == interrupted, failedGroups[string(m.Group)]:
			s.Action = core.SettleUnseen
			s.Delay = delay
		case o.result == failure, o.failed[m.ID.String()]:
			s.Action = core.SettleReject
			s.Delay = b.queue.VisibilityTimeout // unless the queue has a redelivery delay
			s.Cause = o.problem
			failedGroups[string(m.Group)] = b.fifo()
		}
	}
	return all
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
	if slices.ContainsFunc(settlements, func(one core.Settlement) bool { return one.Action == core.SettleDelete }) {
		s.ackedAt.Store(s.broker.Now())
	}
}
