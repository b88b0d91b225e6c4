package sns

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/awswire"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	requestTimeout = 15 * time.Second // as on AWS
	outboxBytes    = 16 << 10         // memory of an idle outbox: its goroutine and its queue
	// deadLetterRetry is the wait before another attempt if the dead-letter queue cannot take a message now.
	deadLetterRetry = 10 * time.Second
)

// The outcomes of a request, as metric labels.
const (
	outcomeDelivered = "delivered"
	outcomeRetried   = "retried"
	outcomeFailed    = "failed"
)

// outbox posts the messages in the internal queue of an HTTP subscription. An attempt is a lease, and the wait for a retry
// is a rejection with a delay, so both survive a restart.
type outbox struct {
	subscription atomic.Pointer[subscription]
	stop         context.CancelFunc // nil until the outbox is started; guarded by service.mu
	window       *window            // set when the outbox is started

	delivered, failed atomic.Int64
	lastError         atomic.Pointer[deliveryError]
}

type deliveryError struct {
	text string
	at   time.Time
}

// outboxRunner owns the goroutines of all outboxes.
type outboxRunner struct {
	*service
	ctx     context.Context
	clients plugins.Broker
	group   sync.WaitGroup
}

// declareOutbox creates the queue of an outbox. It has no retention period, because only the delivery policy may end the
// attempts.
func declareOutbox(ctx context.Context, c *core.Client, name string) error {
	cfg := settings.UnlimitedQueueConfig(settings.KindStandard)
	cfg.Overflow, cfg.Charge = settings.OverflowDropOldest, settings.ChargeNone
	_, _, err := c.Declare(ctx, name, cfg)
	return err
}

// startOutboxes runs all current and future outboxes until ctx ends. The returned function waits for them.
func (s *service) startOutboxes(ctx context.Context, b plugins.Broker) (await func()) {
	r := &outboxRunner{service: s, ctx: ctx, clients: b}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outboxes = r
	for _, sub := range s.subscriptions {
		if sub.outbox != nil {
			r.start(sub.outbox)
		}
	}
	return func() {
		s.mu.Lock()
		s.outboxes = nil
		s.mu.Unlock()
		r.group.Wait()
	}
}

// start starts an outbox, unless it is running or r is nil.
func (r *outboxRunner) start(o *outbox) {
	if r != nil && o.stop == nil {
		var ctx context.Context
		ctx, o.stop = context.WithCancel(r.ctx)
		o.window = newWindow(&r.inFlight)
		r.group.Go(func() { r.run(ctx, o) })
	}
}

func (r *outboxRunner) run(ctx context.Context, o *outbox) {
	owner := r.broker.NewOwner()
	var requests sync.WaitGroup
	defer func() {
		requests.Wait()
		_ = r.broker.ReleaseOwner(owner, nil) // after an error, the engine has stopped and the leases have ended
	}()
	for ctx.Err() == nil {
		var held reservation
		// Charge the message before it is read, because many outboxes can be reading at the same time.
		grant := func(size int64) (ok bool) {
			o.window.release(held)
			held, ok = o.window.reserve(budget.Payer{User: o.subscription.Load().userName()}, cmp.Or(int(size), maxMaxBytes))
			return ok
		}
		got, err := r.broker.Receive(ctx, o.subscription.Load().queue, core.ReceiveOptions{Owner: owner, Wait: time.Minute, Grant: grant}, nil)
		if len(got) == 0 || err != nil {
			o.window.release(held)
			r.pause(ctx, o, err)
			continue
		}
		sub := o.subscription.Load()
		policy := sub.topic.settings.Load().delivery.apply(sub.delivery)
		requests.Go(func() {
			r.deliver(ctx, sub, &policy, &got[0])
			o.window.release(held)
		})
		if policy.Throttle != nil {
			wait.For(ctx.Done(), time.Second/time.Duration(policy.Throttle.PerSecond))
		}
	}
}

// pause waits after a receive that returned no message. The error is context.Canceled if the window has refused one.
func (r *outboxRunner) pause(ctx context.Context, o *outbox, err error) {
	if errors.Is(err, core.ErrNoQueue) {
		r.mu.Lock()
		if ctx.Err() == nil { // the subscription still exists, so an operator has deleted the queue
			_ = declareOutbox(ctx, r.broker, o.subscription.Load().queue) // the next receive finds out
		}
		r.mu.Unlock()
	}
	var freed <-chan struct{}
	if errors.Is(err, context.Canceled) {
		freed = o.window.freed
	}
	select {
	case <-ctx.Done():
	case <-freed:
	case <-time.After(200 * time.Millisecond):
	}
}

// deliver makes one attempt, and settles the message according to its outcome.
func (r *outboxRunner) deliver(ctx context.Context, sub *subscription, policy *deliveryPolicy, d *core.Delivery) {
	client := r.broker
	if u := sub.User; u != nil {
		client = r.clients.Client(core.Principal{Name: u.Name, Groups: u.Groups, Listed: u.Listed, Protocol: pluginName})
	}
	settlement, isNotice := core.Settlement{Receipt: d.Receipt}, len(d.Topic) == 0
	switch {
	case !isNotice && sub.State != stateConfirmed:
		client.CountDiscarded(discard.SubscriptionEnded, sub.queue, 1)
	case !client.AdmitDelivery(d):
	case sub.UserIsKey && r.aws.HasKey != nil && !r.aws.HasKey(sub.User.Name):
		// The messages are kept, because the key may only have been rotated.
		const text = "paused: the user's access key has been removed; set any attribute of the subscription with another key to resume"
		sub.outbox.lastError.Store(&deliveryError{text, time.Now()})
		if r.deliveryWarning.Allow() {
			r.host.Logger.Warn("SNS subscription paused: access key removed", "topic", sub.Topic, "user", sub.User.Name)
		}
		wait.For(ctx.Done(), time.Second)
		settlement.Action = core.SettleUnseen
	case client.ConfirmPrimary() != nil:
		settlement.Action, settlement.Delay = core.SettleUnseen, time.Second
	default:
		settlement = r.attempt(ctx, client, sub, policy, d)
	}
	r.settle(ctx, sub.queue, settlement)
}

// attempt posts a message unless its attempts are used up, and returns its settlement. Only an attempt that has failed
// counts, not one that a shutdown or crash has interrupted.
func (r *outboxRunner) attempt(ctx context.Context, c *core.Client, sub *subscription, policy *deliveryPolicy, d *core.Delivery) core.Settlement {
	retry, failures := true, int(d.State.Failures)
	if failures <= policy.Retry.Retries {
		var err error
		began := time.Now()
		retry, err = r.post(ctx, sub, policy, d)
		sub.outbox.window.observe(err == nil, time.Since(began))
		switch {
		case err == nil:
			if len(d.Topic) > 0 { // not a confirmation
				sub.outbox.delivered.Add(1)
			}
			r.attempts.WithLabelValues(outcomeDelivered).Inc()
			return core.Settlement{Receipt: d.Receipt}
		case ctx.Err() != nil:
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleUnseen}
		case retry && failures < policy.Retry.Retries:
			r.report(sub, outcomeRetried, err)
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleReject, Delay: policy.Retry.delay(failures)}
		}
		r.report(sub, outcomeFailed, err)
	}
	if len(d.Topic) == 0 || r.giveUp(ctx, c, sub, d, retry) {
		return core.Settlement{Receipt: d.Receipt}
	}
	return core.Settlement{Receipt: d.Receipt, Action: core.SettleReject, Delay: deadLetterRetry}
}

// settle keeps trying while the node may still renew its primary lease. Any other error means that the message is gone or
// that the engine has stopped.
func (r *outboxRunner) settle(ctx context.Context, queue string, s core.Settlement) {
	for errors.Is(r.broker.SettleAsync(queue, []core.Settlement{s}, func([]error, error) {}), core.ErrNotPrimary) && wait.For(ctx.Done(), time.Second) {
	}
}

func (r *outboxRunner) report(sub *subscription, outcome string, err error) {
	r.attempts.WithLabelValues(outcome).Inc()
	if outcome == outcomeFailed {
		sub.outbox.failed.Add(1)
	}
	sub.outbox.lastError.Store(&deliveryError{fmt.Sprintf("%.300v", err), time.Now()})
	if r.deliveryWarning.Allow() {
		r.host.Logger.Warn("SNS delivery failed", "topic", sub.Topic, "endpoint", sub.loggedEndpoint(), "outcome", outcome, "error", err)
	}
}

// post sends a message to the endpoint. After an error, it reports whether another attempt could succeed.
func (r *outboxRunner) post(ctx context.Context, sub *subscription, policy *deliveryPolicy, d *core.Delivery) (retry bool, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, sub.Endpoint, bytes.NewReader(d.Body))
	if err != nil {
		return false, errors.New("invalid URL")
	}
	h := req.Header
	for a := range d.Attributes {
		if a.Kind == core.AttributeSystem && strings.HasPrefix(a.Name, headerAttribute) {
			h.Set(a.Name, string(a.Value))
		} else if a.Kind == core.AttributeSystem && a.Name == traceAttribute && !bytes.ContainsAny(a.Value, "\r\n") {
			h.Set("X-Amzn-Trace-Id", string(a.Value))
		}
	}
	if h.Get(awswire.DeliveryHeader) != typeSubscribe {
		h.Set("X-Amz-Sns-Subscription-Arn", sub.arn)
	}
	h.Set("X-Amz-Sns-Topic-Arn", sub.topic.settings.Load().arn)
	h.Set("User-Agent", "Amazon Simple Notification Service Agent") // some endpoints check it
	h.Set("Accept-Encoding", "gzip,deflate")
	h.Set("Connection", "Keep-Alive")
	h.Set("Content-Type", policy.Request.ContentType)
	if len(d.Topic) == 0 {
		h.Set("Content-Type", defaultContentType)
	}
	resp, err := r.client.Load().Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return true, failed.Err // without the URL, which may hold a secret
	} else if err != nil {
		return true, err
	}
	defer resp.Body.Close()
	_, _ = io.CopyN(io.Discard, resp.Body, 4<<10) // so that the connection can be reused
	if resp.StatusCode/100 == 2 {
		return false, nil
	}
	return resp.StatusCode >= 500 || resp.StatusCode == http.StatusTooManyRequests, fmt.Errorf("the endpoint responded with status %d", resp.StatusCode)
}

// giveUp moves a message to the subscription's dead-letter queue, or counts it as discarded. It returns false if the message
// must stay, because that queue cannot take it now.
func (r *outboxRunner) giveUp(ctx context.Context, c *core.Client, sub *subscription, d *core.Delivery, exhausted bool) bool {
	reason := discard.Rejected
	if exhausted {
		reason = discard.MaxReceives
	}
	if sub.deadLetterQueue != "" {
		m := core.Message{Body: d.Body, Group: string(d.Group), ContentType: string(d.ContentType), Topic: string(d.Topic), Origin: d.Origin, Internal: true}
		for a := range d.Attributes {
			if a.Kind != core.AttributeSystem || !strings.HasPrefix(a.Name, headerAttribute) {
				m.Attributes = append(m.Attributes, a)
			}
		}
		tx := c.Begin()
		err := errors.Join(tx.Publish(sub.deadLetterQueue, m), tx.SettleHeld(sub.queue, core.Settlement{Receipt: d.Receipt}))
		if err == nil {
			_, err = tx.Commit(ctx)
		}
		switch {
		case errors.Is(err, core.ErrForbidden):
			reason = discard.Denied
		case errors.Is(err, core.ErrNoQueue):
			reason = discard.NoQueue
		case err != nil:
			sub.outbox.lastError.Store(&deliveryError{fmt.Sprintf("dead-letter queue: %.300v", err), time.Now()})
			return false
		default:
			return true
		}
	}
	c.CountDiscarded(reason, prefix+sub.Topic, 1)
	return true
}
