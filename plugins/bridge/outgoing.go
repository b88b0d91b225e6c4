package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// A flow is blocked once a message has been unconfirmed for stallTimeout. After confirmTimeout, its connection is closed.
const (
	stallTimeout   = 10 * time.Second
	confirmTimeout = time.Minute
)

// pending is a leased message that has not been settled.
type pending struct {
	driver.Outgoing
	sentAt   time.Time
	result   error
	finished bool
}

// commit is the outcome of settling messages locally.
type commit struct {
	messages []*pending
	err      error
}

// outbox holds the state of an outgoing flow while it is attached.
type outbox struct {
	*flow
	sender     driver.Sender
	options    core.ReceiveOptions
	fifoTarget bool
	ordered    bool // send one message per group at a time, so that a refused message is not overtaken

	messages, bytes int
	sent            []*pending            // in send order; sent[0] is the oldest message without a result
	groups          map[string][]*pending // if ordered: the messages behind each group's unconfirmed one
	next            []*pending            // to be sent
	results         chan *pending
	commits         chan commit
	committing      sync.WaitGroup
	refusal         error // a temporary failure; the flow ends once the other results are known
	stall, timeout  *time.Timer
}

// send forwards the queue's messages until something fails.
func (f *flow) send(ctx context.Context, fail func(error)) (err error) {
	f.conn.awaitSubscriptions(ctx)
	queue, err := f.client.Queue(ctx, f.queue)
	if err != nil {
		return err
	}
	address := ""
	if f.Topic == "" {
		address = f.address(f.remote.protocol(), f.queue)
	}
	fifoTarget := strings.HasSuffix(address, ".fifo")
	o := &outbox{
		flow: f, fifoTarget: fifoTarget, ordered: fifoTarget || queue.Config.Kind == settings.KindFIFO,
		groups: map[string][]*pending{}, results: make(chan *pending, f.window()), commits: make(chan commit, f.window()),
	}
	if o.sender, err = f.conn.Sender(ctx, address, fail); err != nil {
		return err
	}
	defer o.sender.Close()
	defer func() { fail(err) }() // Close needs the context to have ended

	// The negative priority keeps the bridge from counting as demand.
	if o.options.Attachment, err = f.client.Attach(f.queue, core.AttachOptions{Priority: -1}); err != nil {
		return err
	}
	defer o.options.Attachment.Close()
	if f.Selector != "" {
		o.options.Selector, _ = selector.ParseStrict(f.Selector) // Validate has accepted it
	}
	ready := make(chan struct{}, 1)
	o.options.Watch, o.options.Owner = core.NewWatch(func() { signal(ready) }), f.client.NewOwner()
	o.options.Owner.Account = f.conn.account
	defer func() {
		o.options.Watch.Cancel()
		o.committing.Wait()                             // on another shard, the release could overtake a deletion
		_ = f.client.ReleaseOwner(o.options.Owner, nil) // fails only if the engine has stopped, which ends the leases too
		f.conn.account.Add(-o.bytes)
	}()
	o.stall = time.AfterFunc(stallTimeout, func() {
		f.status.block(f.queue, fmt.Errorf("the remote has not confirmed a message for %v", stallTimeout))
	})
	o.timeout = time.AfterFunc(confirmTimeout, func() { f.conn.fail(fmt.Errorf("the remote has not confirmed a message for %v", confirmTimeout)) })
	defer o.stall.Stop()
	defer o.timeout.Stop()
	return o.run(ctx, ready)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func (o *outbox) run(ctx context.Context, ready <-chan struct{}) error {
	defer func() {
		if len(o.results) > 0 { // settle the confirmed messages, so that they are not sent again
			o.settle(<-o.results)
		}
	}()
	for o.refusal == nil || len(o.sent) > 0 {
		more, err := o.lease(ctx)
		if err = cmp.Or(err, o.flush()); err != nil {
			return err
		}
		if more && len(o.results) == 0 {
			continue
		}
		select {
		case p := <-o.results:
			o.settle(p)
		case c := <-o.commits:
			if err := o.free(c); err != nil {
				return err
			}
		case <-ready:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return o.refusal
}

// lease receives as many messages as the window has room for, and reports whether the queue may have more.
func (o *outbox) lease(ctx context.Context) (more bool, err error) {
	window := o.window()
	if o.retry != 0 { // find out whether the remote accepts messages again
		window = 1
	}
	o.options.Max, o.options.MaxBytes = window-o.messages, int64(maxWindowBytes-o.bytes)
	memoryShort := o.messages > 0 && o.conn.account.OverShare()
	if o.options.Max <= 0 || o.options.MaxBytes <= 0 || o.refusal != nil || memoryShort {
		o.options.Watch.Cancel() // let other consumers have the next message
		return false, nil
	}
	batch, err := o.client.Receive(ctx, o.queue, o.options, nil)
	if err == nil && len(batch)+o.messages == 0 {
		o.status.unblock(o.queue)
	}
	for i := range batch {
		p := &pending{Outgoing: driver.Outgoing{Delivery: batch[i]}}
		o.messages, o.bytes = o.messages+1, o.bytes+p.SizeBytes()
		o.conn.account.Add(p.SizeBytes())
		if o.fifoTarget && len(p.Group) == 0 {
			p.Group = []byte(o.Name) // the remote would refuse the message
		}
		if behind, busy := o.groups[string(p.Group)]; busy {
			o.groups[string(p.Group)] = append(behind, p)
			continue
		}
		o.next = append(o.next, p)
		if o.ordered {
			o.groups[string(p.Group)] = nil
		}
	}
	return len(batch) > 0, err
}

// flush sends the messages in o.next, except those that must not cross the link.
func (o *outbox) flush() error {
	var batch []*driver.Outgoing
	now := time.Now()
	for _, p := range o.next {
		p.sentAt, p.Done = now, func(err error) {
			p.result = err
			o.results <- p
		}
		o.sent = append(o.sent, p)
		if err := o.describe(&p.Outgoing); err != nil {
			p.Done(err)
		} else {
			batch = append(batch, &p.Outgoing)
		}
	}
	o.next = nil
	if len(o.sent) == 0 {
		o.stall.Stop()
		o.timeout.Stop()
	} else {
		age := now.Sub(o.sent[0].sentAt)
		o.stall.Reset(stallTimeout - age)
		o.timeout.Reset(confirmTimeout - age)
	}
	if batch == nil {
		return nil
	}
	if err := o.client.ConfirmPrimary(); err != nil {
		return err
	}
	return o.sender.Send(batch)
}

// describe fills in what the remote needs besides the message.
func (o *outbox) describe(m *driver.Outgoing) (err error) {
	if o.Topic != "" {
		if len(m.Topic) == 0 {
			return driver.Poison("the message was sent to the link's queue, and has no topic")
		} else if isAdvisory(string(m.Topic)) {
			return errSkipped
		}
		if o.session == nil {
			m.To = o.address(o.remote.protocol(), string(m.Topic))
		} else if err := o.route(m); err != nil {
			return err
		}
	}
	m.AttributeViews(func(a core.Attribute) bool {
		if a.Kind == core.AttributeUser && a.Name == driver.PathAttribute {
			m.Path = string(a.Value)
		}
		return m.Path == ""
	})
	// The sequence number keeps the remote from dropping a message that has returned here and is sent again.
	m.Key = m.ID.String() + "-" + strconv.FormatUint(uint64(m.Seq), 10)
	m.Path, err = o.extend(m.Path)
	return err
}

// settle applies the result of a message and all others that are known, without waiting for the commit.
func (o *outbox) settle(first *pending) {
	finished := []*pending{first}
	for len(o.results) > 0 {
		finished = append(finished, <-o.results)
	}
	var batch []core.Settlement
	var n Counts
	for _, p := range finished {
		s := core.Settlement{Receipt: p.Receipt, Action: core.SettleDelete}
		switch err := p.result; {
		case err == nil:
			n.Forwarded++
		case errors.Is(err, errSkipped), errors.Is(err, driver.ErrUnrouted):
			n.Skipped++
		// A message that is forbidden again after a new attach is itself at fault, and not the permission for the queue.
		case errors.Is(err, driver.ErrPoison), errors.Is(err, driver.ErrForbidden) && p.Key == o.forbidden:
			n.Poison++
			s.Action, s.Fallback, s.Cause = core.SettlePoison, deadLetterQueue, o.cause(err)
			o.status.note(fmt.Errorf("message %s: %w", p.ID, err))
		default:
			if o.refusal == nil && errors.Is(err, driver.ErrForbidden) {
				o.forbidden = p.Key
			}
			s.Action, o.refusal = core.SettleUnseen, cmp.Or(o.refusal, err)
		}
		batch, p.finished = append(batch, s), true
	}
	for len(o.sent) > 0 && o.sent[0].finished {
		o.sent = o.sent[1:]
	}
	o.status.count(n)
	if o.refusal == nil && n.Forwarded+n.Poison > 0 {
		o.retry = 0
		o.status.unblock(o.queue)
	}
	o.committing.Add(1)
	done := func(errs []error, err error) {
		o.commits <- commit{finished, destination.SettleError(errs, err)}
		o.committing.Done()
	}
	if err := o.client.SettleAsync(o.queue, batch, done); err != nil {
		done(nil, err)
	}
}

// free takes settled messages out of the window. Doing so before their deletion is durable would let a crash repeat more
// than one window.
func (o *outbox) free(c commit) error {
	for _, p := range c.messages {
		o.messages, o.bytes = o.messages-1, o.bytes-p.SizeBytes()
		o.conn.account.Add(-p.SizeBytes())
		if behind := o.groups[string(p.Group)]; len(behind) > 0 && o.refusal == nil {
			o.groups[string(p.Group)], o.next = behind[1:], append(o.next, behind[0])
		} else {
			delete(o.groups, string(p.Group))
		}
		p.Outgoing = driver.Outgoing{} // p may stay in o.sent for a long time
	}
	if c.err == nil && len(o.commits) > 0 {
		return o.free(<-o.commits)
	}
	return c.err
}

// cause returns the text that a dead letter carries.
func (l *link) cause(err error) string {
	return fmt.Sprintf("bridge link %s/%s: %v", l.remote.Name, l.Name, err)
}
