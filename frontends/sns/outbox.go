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
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	requestTimeout = 15 * time.Second      // as on AWS
	outboxBytes    = 16<<10 + requestBytes // memory of an outbox: its goroutine, its queue and one request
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
	cfg.Overflow = settings.OverflowDropOldest
	cfg.Charge = settings.ChargeNone
	_, _, err := c.Declare(ctx, name, cfg)
	return err
}

// startOutboxes runs all current and future outboxes until ctx ends. The returned function waits for them.
func (s *service) startOutboxes(ctx context.Context, b plugins.Broker) (await func()) {
	r := &outboxRunner{service: s, ctx: ctx, clients: b}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.outboxes = r
	r.group.Go(r.runHeld)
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
	defer func() { _ = owner.Release(nil) }() // after an error, the engine has stopped and the leases have ended
	var requests sync.WaitGroup
	defer crash.Wait(&requests)
	for ctx.Err() == nil {
		if sub := o.subscription.Load(); sub.delivers() && r.notePause(sub) {
			wait.For(ctx.Done(), time.Second) // a delivery that is returned would look like a consumer's failure
			continue
		}
		got, held, err := r.receive(ctx, o, owner)
		if len(got) == 0 || err != nil {
			o.window.release(held)
			r.pause(ctx, o, err)
			continue
		}
		sub := o.subscription.Load()
		policy := sub.topic.settings.Load().delivery.apply(sub.delivery)
		requests.Go(func() {
			p := newPayload(r.broker, sub.queue, &got[0], held)
			r.deliver(ctx, sub, &policy, &got[0], p)
			p.close()
			o.window.release(held)
			wait.Signal(o.window.freed)
		})
		if policy.Throttle != nil {
			wait.For(ctx.Done(), time.Second/time.Duration(policy.Throttle.PerSecond))
		}
	}
}

// receive leases the next message. It reserves the memory before the message is read, because many outboxes can be reading
// at the same time. The caller must release the reservation, even after an error.
func (r *outboxRunner) receive(
	ctx context.Context, o *outbox, owner *core.Owner,
) (got []core.Delivery, held *reservation, err error) {
	var size int
	reserve := func(block bool) bool {
		if held == nil || held.size < size {
			o.window.release(held)
			held = o.window.reserve(ctx, budget.Payer{User: o.subscription.Load().userName()}, size, block)
		}
		return held != nil
	}
	options := core.ReceiveOptions{Owner: owner, Wait: time.Minute, Grant: func(n int64) bool {
		size = cmp.Or(int(n), maxMaxBytes)
		return reserve(false) // the engine's locks are held
	}}
	for {
		got, err = r.broker.Receive(ctx, o.subscription.Load().queue, options, nil)
		refused := errors.Is(err, core.ErrNotGranted) && held == nil
		if !refused || !reserve(true) {
			return got, held, err
		}
		options.Wait = 0 // do not hold the memory if the message has gone
	}
}

// pause waits after a receive that returned no message. The error is core.ErrNotGranted if the window has refused one.
func (r *outboxRunner) pause(ctx context.Context, o *outbox, err error) {
	if errors.Is(err, core.ErrNoQueue) {
		r.mu.Lock()
		if ctx.Err() == nil { // the subscription still exists, so an operator has deleted the queue
			_ = declareOutbox(ctx, r.broker, o.subscription.Load().queue) // the next receive finds out
		}
		r.mu.Unlock()
	}
	var freed <-chan struct{}
	if errors.Is(err, core.ErrNotGranted) {
		freed = o.window.freed
	}
	select {
	case <-ctx.Done():
	case <-freed:
	case <-time.After(200 * time.Millisecond):
	}
}

// clientOf returns a client with the permissions of a user, or those of the broker if u is nil.
func (r *outboxRunner) clientOf(u *access.User) *core.Client {
	if u == nil {
		return r.broker
	}
	return r.clients.Client(core.Principal{Name: u.Name, Groups: u.Groups, Listed: u.Listed, Protocol: pluginName})
}

// notePause reports whether a webhook is paused, and if so shows the reason in its status.
func (r *outboxRunner) notePause(sub *subscription) bool {
	reason := r.pauseReason(sub)
	if reason != "" {
		sub.outbox.lastError.Store(&deliveryError{"paused: " + reason, time.Now()})
	}
	return reason != ""
}

// deliver makes one attempt, and settles the message according to its outcome.
func (r *outboxRunner) deliver(
	ctx context.Context, sub *subscription, policy *deliveryPolicy, d *core.Delivery, p *payload,
) {
	client := r.clientOf(sub.User)
	settlement := core.Settlement{Receipt: d.Receipt}
	isNotice := len(d.Topic) == 0
	switch {
	case !isNotice && !sub.delivers():
		client.Discards().AddInQueue(discard.SubscriptionEnded, sub.queue, 1)
	case r.notePause(sub):
		wait.For(ctx.Done(), time.Second)
		settlement.Action = core.SettleUnseen
	case !client.AdmitDelivery(d):
	case client.ConfirmPrimary() != nil:
		settlement.Action = core.SettleUnseen
		settlement.Delay = time.Second
	default:
		settlement = r.attempt(ctx, sub, policy, d, p)
	}
	r.settle(ctx, sub.queue, settlement)
}

// attempt posts a message unless its attempts are used up, and returns its settlement. Only an attempt that has failed
// counts, not one that a shutdown or crash has interrupted.
func (r *outboxRunner) attempt(
	ctx context.Context, sub *subscription, policy *deliveryPolicy, d *core.Delivery, p *payload,
) core.Settlement {
	retry := true
	failures := int(d.State.Failures)
	if failures <= policy.Retry.Retries {
		var err error
		retry, err = r.post(ctx, sub, policy, d, p)
		if errors.Is(err, errNotAllowed) && len(r.dialer.allowed.Load().rules) == 0 {
			// An absent setting, as after a restore without the configuration, is no reason to discard messages.
			r.report(sub, outcomeRetried, err)
			wait.For(ctx.Done(), time.Second)
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleUnseen}
		}
		if len(d.Topic) > 0 {
			sub.outbox.window.observe(err == nil)
			r.host.Traffic.Add(traffic.Delivered, 1)
			r.host.Traffic.Settled(err == nil, 1)
		}
		switch {
		case err == nil:
			if len(d.Topic) > 0 { // not a confirmation
				sub.outbox.delivered.Add(1)
			}
			r.attempts.WithLabelValues(outcomeDelivered).Inc()
			r.noteSuccess(sub)
			acknowledgement := core.Settlement{Receipt: d.Receipt}
			acknowledgement.AllowDuplicate()
			return acknowledgement
		case ctx.Err() != nil:
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleUnseen}
		case p.failed():
			r.report(sub, outcomeRetried, err)
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleUnseen, Delay: time.Second}
		case retry && failures < policy.Retry.Retries:
			r.report(sub, outcomeRetried, err)
			return core.Settlement{Receipt: d.Receipt, Action: core.SettleReject, Delay: policy.Retry.delay(failures)}
		}
		r.report(sub, outcomeFailed, err)
	}
	if len(d.Topic) == 0 || r.giveUp(ctx, sub, d, p, retry) {
		return core.Settlement{Receipt: d.Receipt, Cause: discard.Rejected.String()}
	}
	r.noteKeptDeadLetter(sub)
	return core.Settlement{Receipt: d.Receipt, Action: core.SettleReject, Delay: deadLetterRetry}
}

// settle keeps trying while the node may still renew its primary lease. Any other error means that the message is gone or
// that the engine has stopped.
func (r *outboxRunner) settle(ctx context.Context, queue string, s core.Settlement) {
	settle := func() error {
		return r.broker.SettleAsync(queue, []core.Settlement{s}, core.CommitNow, func([]error, error) {})
	}
	for errors.Is(settle(), core.ErrNotPrimary) && wait.For(ctx.Done(), time.Second) {
	}
}

func (r *outboxRunner) report(sub *subscription, outcome string, err error) {
	r.attempts.WithLabelValues(outcome).Inc()
	if outcome == outcomeFailed {
		sub.outbox.failed.Add(1)
	}
	sub.outbox.lastError.Store(&deliveryError{fmt.Sprintf("%.300v", err), time.Now()})
	r.noteFailure(sub, outcome == outcomeRetried, err)
	if r.deliveryWarning.Allow() {
		r.host.Logger.Warn("SNS delivery failed",
			"topic", sub.Topic, "endpoint", sub.loggedEndpoint(), "outcome", outcome, "error", err)
	}
}

// post sends a message to the endpoint. After an error, it reports whether another attempt could succeed.
func (r *outboxRunner) post(
	ctx context.Context, sub *subscription, policy *deliveryPolicy, d *core.Delivery, p *payload,
) (retry bool, _ error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, sub.Endpoint, nil)
	if err != nil {
		return false, errors.New("invalid URL")
	}
	req.ContentLength = int64(p.length)
	req.GetBody = func() (io.ReadCloser, error) { return p.open(ctx) }
	req.Body, err = req.GetBody()
	if err != nil {
		return true, err
	}
	contentType := policy.Request.ContentType
	if len(d.Topic) == 0 { // a confirmation
		contentType = defaultContentType
	}
	if err := setPostHeaders(ctx, req.Header, sub, p, contentType); err != nil {
		return true, err
	}

	resp, err := r.client.Load().Do(req)
	if failed, ok := errors.AsType[*url.Error](err); ok {
		return true, connectionError{failed.Err} // without the URL, which may hold a secret
	}
	if err != nil {
		return true, err
	}
	defer resp.Body.Close()

	_, _ = io.CopyN(io.Discard, resp.Body, 4<<10) // so that the connection can be reused
	if resp.StatusCode/100 == 2 {
		return false, nil
	}
	retry = resp.StatusCode >= 500 || resp.StatusCode == http.StatusTooManyRequests
	return retry, statusError(resp.StatusCode)
}

// statusError is the status of a response other than 2xx.
type statusError int

func (e statusError) Error() string {
	return fmt.Sprintf("the endpoint responded with status %d", int(e))
}

// connectionError is the error of a request that got no response.
type connectionError struct{ error }

func (e connectionError) Unwrap() error { return e.error }

// setPostHeaders sets the headers that are stored with the message, and those that SNS adds to every request.
func setPostHeaders(ctx context.Context, h http.Header, sub *subscription, p *payload, contentType string) error {
	const topicHeader = "X-Amz-Sns-Topic-Arn"
	h.Set(topicHeader, sub.topic.settings.Load().arn) // unless the message has its own
	err := p.use(ctx, func(m *core.Stored) {
		for a := range m.Attributes {
			if a.Kind != core.AttributeSystem {
				continue
			}
			if strings.HasPrefix(a.Name, headerAttribute) {
				h.Set(a.Name, string(a.Value))
			} else if a.Name == traceAttribute && !bytes.ContainsAny(a.Value, "\r\n") {
				h.Set("X-Amzn-Trace-Id", string(a.Value))
			}
		}
	})
	if err != nil {
		return err
	}

	if h.Get(awswire.DeliveryHeader) != typeSubscribe {
		h.Set("X-Amz-Sns-Subscription-Arn", sub.arn(h.Get(topicHeader)))
	}
	h.Set("User-Agent", "Amazon Simple Notification Service Agent") // some endpoints check it
	h.Set("Accept-Encoding", "gzip,deflate")
	h.Set("Connection", "Keep-Alive")
	h.Set("Content-Type", contentType)
	return nil
}

// giveUp moves a message to the subscription's dead-letter queue, or counts it as discarded. It returns false if the message
// must stay, because that queue cannot take it now.
func (r *outboxRunner) giveUp(
	ctx context.Context, sub *subscription, d *core.Delivery, p *payload, exhausted bool,
) bool {
	c := r.clientOf(cmp.Or(sub.DeadLetterUser, sub.User))
	reason := discard.Rejected
	if exhausted {
		reason = discard.MaxReceives
	}
	if sub.deadLetterQueue != "" {
		var err error
		unread := p.use(ctx, func(m *core.Stored) { err = moveToDeadLetterQueue(ctx, c, sub, sub.queue, m, d.Receipt) })
		if unread != nil {
			sub.outbox.lastError.Store(&deliveryError{fmt.Sprintf("%.300v", unread), time.Now()})
			return false
		}
		switch {
		case errors.Is(err, errTopicDenied):
			reason = discard.Denied
		case err != nil:
			text := fmt.Sprintf("dead-letter queue %s: %.300v", sub.deadLetterQueue, err)
			sub.outbox.lastError.Store(&deliveryError{text, time.Now()})
			return false
		default:
			return true
		}
	}
	c.Discards().Add(reason, prefix+sub.Topic, 1)
	return true
}
