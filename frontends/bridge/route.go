package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// A route has at most routeWindow unconfirmed replies, and sends at most routeWindowBytes of them at a time.
const routeWindow, routeWindowBytes = 100, 1 << 20

// maxRoutePause is shorter than maxRetry, because requesters do not wait long.
const maxRoutePause = 4 * time.Second

// recheckInterval is how often a route attaches again, to find out whether a remote that does not report deletions still has the
// destination.
const recheckInterval = 10 * time.Second

var errRecheck = errors.New("the destination must be checked again")

// route moves replies from the stand-in of one temporary destination to that destination.
type route struct {
	*replies
	routeKey
	target destination.Temporary // set if the destination is local
	end    context.CancelCauseFunc

	attached atomic.Bool

	// Used only by the route's goroutine.
	account *budget.Account
	standIn *destination.StandIn // set if the destination is remote; it outlasts connections
	retry   time.Duration        // the latest pause

	// Guarded by replies.mu.
	owner  string // see destination.Temporary
	usedAt time.Time
	// Only the route's goroutine replaces these.
	attempt *attempt      // the current one, or the next one during a pause
	needed  chan struct{} // signaled by each request that waits for the attempt
}

// attempt is one try to provide a route's stand-in.
type attempt struct {
	done chan struct{} // closed once err is set
	err  error
	once sync.Once
}

func newAttempt() *attempt { return &attempt{done: make(chan struct{})} }

// finish sets the result, unless there is one.
func (a *attempt) finish(err error) {
	a.once.Do(func() {
		a.err = err
		close(a.done)
	})
}

// run moves replies until ctx ends or the destination is gone. After any other failure, it pauses and attaches again.
func (t *route) run(ctx context.Context) {
	t.account = t.openAccount(t.end)
	defer t.account.Close()
	defer func() {
		t.mu.Lock()
		t.endLocked(t, errRouteEnded)
		t.mu.Unlock()
		t.standIn.Close()
	}()
	for {
		err := t.serve(ctx)
		t.attempt.finish(err)
		switch {
		case ctx.Err() != nil, errmatch.Any(err, driver.ErrGone, destination.ErrOtherOwner):
			return
		case errors.Is(err, errRecheck):
			continue
		case errors.Is(err, destination.ErrInUse):
			// The request has returned to its own site, or another link serves the destination. Do not check for each request.
			wait.For(ctx.Done(), minRetry)
		case !errors.Is(err, errDisconnected):
			t.note(fmt.Errorf("replies to %.200q cannot cross: %w", t.name.Text, err))
		}
		t.pause(ctx)
	}
}

// note reports a problem in the link's status, which must not reveal the destination's token.
func (t *route) note(err error) { t.status.note(errors.New(t.name.HideToken(err.Error()))) }

// lost reports a reply that cannot be delivered. It is not kept as a dead letter, which others could read.
func (t *route) lost(err error) {
	t.status.miss(fmt.Errorf("a reply for a temporary destination was discarded: %s", t.name.HideToken(err.Error())))
}

// pause waits until it is time for the next attempt, or until a request waits for that.
func (t *route) pause(ctx context.Context) {
	t.mu.Lock()
	t.attempt = newAttempt()
	t.needed = make(chan struct{}, 1)
	t.mu.Unlock()
	t.retry = min(max(2*t.retry, minRetry), maxRoutePause)
	select {
	case <-time.After(t.retry):
	case <-t.needed:
	case <-ctx.Done():
	}
}

// serve attaches the route, and moves replies until something fails.
func (t *route) serve(ctx context.Context) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	c, connCtx, err := t.connect()
	if err != nil {
		return err
	}
	ctx, fail := context.WithCancelCause(ctx)
	defer context.AfterFunc(connCtx, func() { fail(context.Cause(connCtx)) })()
	if t.local {
		fail(t.pull(ctx, c, fail))
	} else {
		fail(t.push(ctx, c, fail))
	}
	return context.Cause(ctx)
}

// moved records that replies have crossed.
func (t *route) moved() {
	t.retry = 0
	t.mu.Lock()
	defer t.mu.Unlock()
	t.usedAt = time.Now()
}

// push keeps a stand-in for the remote's destination, and sends its messages there.
func (t *route) push(ctx context.Context, c *connection, fail func(error)) (err error) {
	sender, owner, err := c.Conn.(driver.MeshConn).ReplySender(ctx, t.name, fail)
	if err != nil {
		return err
	}
	defer sender.Close()
	defer func() { fail(err) }() // Close needs the context to have ended
	t.attached.Store(true)
	defer t.attached.Store(false)
	if err := t.standInFor(ctx, owner); err != nil {
		return err
	}
	t.attempt.finish(nil)
	options := core.ReceiveOptions{
		Max:      routeWindow,
		MaxBytes: routeWindowBytes,
		Wait:     recheckInterval,
		Owner:    t.client.NewOwner(),
	}
	options.Owner.Account = t.account
	defer func() { _ = options.Owner.Release(nil) }() // fails only if the engine has stopped
	defer crash.Guard()
	for began := time.Now(); c.trusted.Load() || time.Since(began) < recheckInterval; {
		batch, err := t.client.Receive(ctx, t.standIn.Queue, options, nil)
		if err == nil && len(batch) > 0 {
			err = t.send(ctx, c, sender, batch)
		}
		if err == nil {
			err = context.Cause(ctx)
		}
		if err != nil {
			return err
		}
	}
	return errRecheck
}

// standInFor makes sure that the stand-in exists, and that it is for a destination of the given user.
func (t *route) standInFor(ctx context.Context, owner string) (err error) {
	t.mu.Lock()
	previous := t.owner
	t.owner = owner
	t.mu.Unlock()
	switch {
	case t.standIn == nil:
		t.standIn, err = destination.OpenStandIn(ctx, t.broker, destination.StandInOptions{
			Name:    t.name,
			Owner:   owner,
			Account: t.account,
			End:     t.end,
			Stale:   func() bool { return !t.attached.Load() },
		})
	case owner != previous:
		err = driver.ErrGone
	}
	return err
}

// send sends replies, waits for their results, and deletes those that need not be sent again.
func (t *route) send(ctx context.Context, c *connection, sender driver.Sender, batch []core.Delivery) error {
	type result struct {
		receipt core.Receipt
		err     error
	}
	results := make(chan result, len(batch))
	var messages []*driver.Outgoing
	for _, d := range batch {
		m := &driver.Outgoing{
			Delivery: d,
			Key:      d.BridgeKey(),
			Done:     func(err error) { results <- result{d.Receipt, err} },
		}
		var err error
		if m.Path, err = t.extendReply(d.Path()); err != nil {
			m.Done(err)
		} else {
			messages = append(messages, m)
		}
	}
	messages = t.prepareOutgoing(ctx, c, messages) // a reply can ask for a reply in turn
	if err := t.client.ConfirmPrimary(); err != nil {
		return err
	}
	if err := sender.Send(messages); err != nil {
		return err
	}
	var refusal error
	var done []core.Settlement
	for i := 0; i < len(batch) && ctx.Err() == nil; i++ {
		select {
		case r := <-results:
			if errors.Is(r.err, driver.ErrPoison) {
				t.client.Discards().Add(discard.Refused, t.remote.principal(), 1)
				t.lost(r.err)
			} else if r.err != nil {
				refusal = cmp.Or(refusal, r.err)
				continue
			}
			done = append(done, core.Settlement{Receipt: r.receipt, Action: core.SettleDelete})
		case <-ctx.Done():
		}
	}
	if len(done) == 0 {
		return refusal
	}
	t.moved()
	settleErr := destination.SettleError(t.client.Settle(context.WithoutCancel(ctx), t.standIn.Queue, done, nil))
	return cmp.Or(settleErr, refusal)
}

// extendReply returns a reply's path with the link's entry. After an outage, two stand-ins can lead to each other.
func (t *route) extendReply(path string) (string, error) {
	if path == "" {
		return t.hop, nil
	}
	if hops := strings.Count(path, ",") + 1; hops >= maxHops {
		return "", driver.Poison("the reply has crossed %d links, which may form a loop: %.500s", hops, path)
	}
	return path + "," + t.hop, nil
}

// pull has the remote keep a stand-in for the local destination, and takes its messages from there.
func (t *route) pull(ctx context.Context, c *connection, fail func(error)) (err error) {
	arrived := make(chan driver.Incoming, routeWindow)
	var held atomic.Int64 // memory of the replies in arrived
	receiver, err := c.Conn.(driver.MeshConn).ReplyReceiver(ctx, t.name, t.target.Owner, driver.ReceiverOptions{
		Skip: t.lost,
		// Waiting for room would delay the connection's other routes.
		Deliver: func(m driver.Incoming) error {
			select {
			case arrived <- m:
				held.Add(int64(m.Bytes))
				t.account.Add(m.Bytes)
				return nil
			default:
				return errors.New("the remote has sent more replies than its credit allows")
			}
		},
	}, fail)
	if err != nil {
		return err
	}
	defer func() { t.account.Add(-int(held.Load())) }()
	defer receiver.Close()
	defer func() { fail(err) }() // Close needs the context to have ended
	t.attempt.finish(nil)
	for {
		if err := receiver.Grant(routeWindow); err != nil {
			return err
		}
		select {
		case m := <-arrived:
			if m.Err == nil {
				m.Err = t.unpack(&m)
			}
			batch := []driver.Incoming{m}
			t.prepareIncoming(ctx, c, batch) // a reply can ask for a reply in turn
			t.publish(ctx, &batch[0])
			held.Add(-int64(m.Bytes))
			t.account.Add(-m.Bytes)
			t.moved()
			if err := receiver.Accept(batch); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// publish delivers a reply to the local destination, or counts it as discarded.
func (t *route) publish(ctx context.Context, m *driver.Incoming) {
	path, err := t.extendReply(m.Message.Path())
	err = cmp.Or(m.Err, err)
	if err == nil {
		err = m.Message.SetPath(path)
	}
	m.Message.Topic = ""
	m.Message.Imported = nil
	m.Message.DedupID = ""
	m.Message.StickyGroup = false
	messages := []core.Message{m.Message}
	switch {
	case err != nil:
	case t.target.Topic != "":
		_, err = t.client.PublishTopic(ctx, core.TopicPublish{
			Topic:      t.target.Topic,
			Messages:   messages,
			Reply:      true,
			Unreliable: m.Unreliable,
		}, nil)
	default:
		_, err = t.client.Publish(ctx, t.target.Queue, messages, nil)
	}
	switch {
	case errors.Is(err, core.ErrNoQueue):
		t.client.Discards().Add(discard.NoQueue, t.remote.principal(), 1)
	case err != nil:
		t.client.Discards().Add(discard.Refused, t.remote.principal(), 1)
		t.lost(err)
	}
}
