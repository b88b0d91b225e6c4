package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// A flow is blocked once a message has been unconfirmed for stallTimeout. After confirmTimeout, it ends, and so does
// its connection unless that serves other queues. Both times grow in proportion while a larger message than the default
// maximum is in flight, which a slow network could otherwise never deliver. A flow does not end while an upload that
// occupies its connection makes progress.
const (
	stallTimeout      = 10 * time.Second
	minConfirmTimeout = time.Minute
)

// confirmTimeout is never shorter than the silence that the remote's keep-alive interval allows.
func (l *link) confirmTimeout() time.Duration { return max(minConfirmTimeout, 2*l.remote.KeepAlive) }

// pending is a leased message that has not been settled.
type pending struct {
	driver.Outgoing
	sentAt   time.Time
	result   error
	finished bool
	byProbes bool // heldTopics.probes has selected the message
	probe    bool // the result decides whether the message's topic stays held
}

// errHeld is the result of a message that is not sent because its topic is held.
var errHeld = errors.New("held")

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
	// singly makes each receive take one message. A batch from a FIFO queue could fill the window with one group, of which
	// an ordered flow can send only the first message.
	singly bool

	messages, bytes int
	sent            []*pending            // in send order; sent[0] is the oldest message without a result
	groups          map[string][]*pending // if ordered: the messages behind each group's unconfirmed one
	next            []*pending            // to be sent
	results         chan *pending
	commits         chan commit
	committing      sync.WaitGroup
	refusal         error // a temporary failure; the flow ends once the other results are known
	stall, timeout  *time.Timer
	oldest          atomic.Pointer[pending] // the message for which the timers run, or nil
	nextRound       <-chan time.Time        // see heldTopics
	memoryRetry     <-chan time.Time        // nil unless the flow is waiting for memory
}

// send forwards the queue's messages until something fails.
func (f *flow) send(ctx context.Context, fail func(error)) (err error) {
	f.conn.awaitTurn(ctx, f.link)
	queue, err := f.client.Queue(ctx, f.queue)
	if err != nil {
		return err
	}
	address := ""
	if f.Topic == "" {
		if address, err = f.remoteAddress(f.queue); err != nil {
			return err // blocks the queue, even if it is a poison error
		}
	}

	fifoTarget := strings.HasSuffix(address, ".fifo")
	o := &outbox{
		flow:       f,
		fifoTarget: fifoTarget,
		ordered:    fifoTarget || queue.Config.Kind == settings.KindFIFO,
		groups:     map[string][]*pending{},
		results:    make(chan *pending, f.window()),
		commits:    make(chan commit, f.window()),
	}
	if err := o.open(ctx, address, fail); err != nil {
		return err
	}
	defer o.sender.Close()
	if f.session != nil && !f.incoming() {
		o.sender = retainingSender{o.sender, ctx, &f.session.agreements}
	}
	defer func() { fail(err) }() // Close needs the context to have ended

	o.singly = o.ordered && queue.Config.Kind == settings.KindFIFO

	// The negative priority keeps the bridge from counting as demand.
	ownQueue := f.Topic != ""
	o.options.Attachment, err = f.client.Attach(f.queue, core.AttachOptions{
		Priority: -1,
		Ranked:   ownQueue || f.OnDemand,
		InOrder:  ownQueue,
	})
	if err != nil {
		return err
	}
	defer o.options.Attachment.Close()

	if f.Selector != "" {
		o.options.Selector, _ = selector.ParseStrict(f.Selector) // Validate has accepted it
	}
	ready := make(chan struct{}, 1)
	if d := f.demand; d != nil {
		ready = d.changed
		if d.selector != "" {
			if o.options.Selector, err = selector.ParseStrict(d.selector); err != nil {
				return fmt.Errorf("the selector of a remote consumer: %w", err)
			}
		}
	}

	o.options.Watch = core.NewWatch(func() { wait.Signal(ready) })
	o.options.Owner = f.client.NewOwner()
	o.options.Owner.Account = f.conn.account
	defer func() {
		o.options.Watch.Cancel()
		o.committing.Wait()              // on another shard, the release could overtake a deletion
		_ = o.options.Owner.Release(nil) // fails only if the engine has stopped, which ends the leases too
		f.conn.account.Charge(budget.Output, -o.bytes)
		f.held.kept = nil
		f.held.outdated = true
		f.held.restart()
	}()

	o.startTimers(ctx, fail)
	defer o.stall.Stop()
	defer o.timeout.Stop()
	return o.run(ctx, ready)
}

// startTimers starts the timers for stallTimeout and confirmTimeout, which flush resets.
func (o *outbox) startTimers(ctx context.Context, fail func(error)) {
	o.stall = time.AfterFunc(stallTimeout, func() {
		o.status.block(o.queue, fmt.Errorf("the remote has not confirmed a message for at least %v", stallTimeout))
	})
	timeout := o.confirmTimeout()
	o.timeout = time.AfterFunc(timeout, func() {
		if !o.overdue(ctx) {
			return
		}
		err := fmt.Errorf("the remote has not confirmed a message for at least %v", timeout)
		if o.isPattern() && time.Since(time.Unix(0, o.conn.confirmedAt.Load())) < timeout {
			fail(err) // the connection works for other queues
		} else {
			o.conn.fail(err)
		}
	})
}

// overdue waits until no upload can explain why the oldest message is unconfirmed, and reports whether it still is.
func (o *outbox) overdue(ctx context.Context) bool {
	oldest := o.oldest.Load()
	for o.conn.sinceUpload() < o.confirmTimeout() {
		if !wait.For(ctx.Done(), time.Second) || o.oldest.Load() != oldest {
			return false
		}
	}
	return true
}

// open opens the sender. If the remote keeps the order, a group can have many messages in flight. Such a remote would accept
// nothing after a forbidden message, so the flow does not ask for that while it has one.
func (o *outbox) open(ctx context.Context, address string, fail func(error)) (err error) {
	orderer, ok := o.conn.Conn.(driver.Orderer)
	if !ok || o.Topic != "" || o.forbidden != 0 {
		o.sender, err = o.conn.Sender(ctx, address, fail)
		return err
	}
	var keepsOrder bool
	o.sender, keepsOrder, err = orderer.OrderedSender(ctx, address, fail)
	o.ordered = o.ordered && !keepsOrder
	return err
}

func (o *outbox) run(ctx context.Context, ready <-chan struct{}) error {
	defer func() {
		if len(o.results) > 0 { // settle the confirmed messages, so that they are not sent again
			o.settle(<-o.results)
		}
	}()
	defer crash.Guard()
	for o.refusal == nil || len(o.sent) > 0 {
		if len(o.results) > 0 { // learn of a refusal before sending more
			o.settle(<-o.results)
			continue
		}
		more, err := o.lease(ctx)
		flushErr := o.flush(ctx) // also sends the messages that were leased before an error
		if err = cmp.Or(err, flushErr); err != nil {
			return err
		}
		if more && len(o.results)+len(o.commits) == 0 {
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
		case <-o.nextRound:
		case <-o.memoryRetry:
			o.memoryRetry = nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return o.refusal
}

// room returns how many more messages the flow may lease.
func (o *outbox) room() int {
	window := o.window()
	if o.retry != 0 && o.forbidden == 0 { // find out whether the remote accepts messages again
		window = 1
	}
	if o.bytes >= maxWindowBytes || o.refusal != nil || o.memoryRetry != nil {
		return 0
	}
	if o.demand != nil {
		return min(window-o.messages, int(o.demand.allowance.Load()))
	}
	return window - o.messages
}

// lease receives as many messages as the window has room for, and reports whether the queue may have more.
func (o *outbox) lease(ctx context.Context) (more bool, err error) {
	o.nextRound = nil
	if o.held.needsRestart() && o.messages == 0 { // a restart waits until the window is empty
		err := o.releaseKept(ctx)
		o.held.restart()
		if o.held.empty() {
			o.status.unblock(o.queue)
		}
		return true, err
	}
	if o.room() <= 0 || o.held.needsRestart() {
		o.options.Watch.Cancel() // let other consumers have the next message
		return false, nil
	}

	// Probe the held topics that are due, or wake up for their next round.
	if o.held.due > 0 {
		if more, err = o.leaseProbes(ctx); err != nil {
			return false, err
		}
	} else if !o.held.empty() {
		o.nextRound = time.After(time.Until(o.held.nextAt))
	}

	// Fill the rest of the window with messages that are not held.
	if o.Topic != "" && o.options.Selector != o.held.others {
		o.options.Watch.Cancel()
		o.options.Selector = o.held.others
	}
	for len(o.held.topics) < maxHeldTopics && o.room() > 0 {
		n, finished, err := o.take(ctx, o.options, o.room())
		drained := err == nil && finished && o.messages == 0 && o.held.empty()
		if drained {
			o.status.unblock(o.queue)
		}
		if err != nil || n == 0 || !o.singly {
			return more || !finished, err
		}
		more = true
	}
	return more, nil
}

// leaseProbes receives the oldest messages of the held topics that are due. It leaves half of the room to other topics.
func (o *outbox) leaseProbes(ctx context.Context) (more bool, err error) {
	options := o.options
	options.Selector = o.held.probes
	options.Watch = nil
	_, finished, err := o.take(ctx, options, min(o.held.due, (o.room()+1)/2))
	if finished && len(o.next) == 0 {
		o.held.acceptRest()
	}
	return true, err
}

// releaseKept returns the held messages that the flow has leased to the queue.
func (o *outbox) releaseKept(ctx context.Context) error {
	const perCall = 1000
	defer func() { o.held.kept = nil }()
	for receipts := range slices.Chunk(o.held.kept, perCall) {
		batch := make([]core.Settlement, len(receipts))
		for i, r := range receipts {
			batch[i] = core.Settlement{Receipt: r, Action: core.SettleUnseen}
		}
		if err := destination.SettleError(o.client.Settle(ctx, o.queue, batch, nil)); err != nil {
			return err
		}
	}
	return nil
}

// take receives up to limit messages into the window. It reports their number, and whether the queue has none to give.
func (o *outbox) take(ctx context.Context, options core.ReceiveOptions, limit int) (n int, finished bool, err error) {
	options.Max = max(limit, 1) // demand can end at any time
	options.MaxBytes = int64(maxWindowBytes - o.bytes)
	if o.singly {
		options.Max = 1
	}
	slice := ctx
	if !o.held.empty() { // the search may have to pass over any number of held messages
		var cancel context.CancelFunc
		slice, cancel = context.WithTimeout(ctx, scanSlice)
		defer cancel()
	}
	batch, err := o.receive(slice, options)
	if errors.Is(err, core.ErrNotGranted) {
		return 0, false, nil
	}
	if errors.Is(err, context.Canceled) && slice.Err() != nil && ctx.Err() == nil {
		o.held.rest(scanSlice)
		return 0, false, nil
	}
	if o.demand != nil {
		o.demand.allowance.Add(-int64(len(batch)))
	}
	for i := range batch {
		p := &pending{Outgoing: driver.Outgoing{Delivery: batch[i]}, byProbes: options.Watch == nil}
		o.messages++
		o.bytes += p.SizeBytes()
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
	return len(batch), err == nil && len(batch) == 0, err
}

// receive leases a batch and charges it to the connection. It charges each message as soon as it is chosen, because many
// flows can fill their windows at the same time. If a message does not fit, receive sets o.memoryRetry and ends the batch.
// For the first message, the error is core.ErrNotGranted. A batch from another shard is refused only as a whole, before
// its size is known.
func (o *outbox) receive(ctx context.Context, options core.ReceiveOptions) ([]core.Delivery, error) {
	account := o.conn.account
	charged := 0
	options.Grant = func(bytes int64) bool {
		if !mayGrowWindow(account, o.bytes+charged, int(bytes)) {
			o.memoryRetry = time.After(budget.MaxRetryPause)
			return false
		}
		charged += int(bytes)
		account.Charge(budget.Output, int(bytes))
		return true
	}
	batch, err := o.client.Receive(ctx, o.queue, options, nil)
	size := 0
	for i := range batch {
		size += batch[i].SizeBytes()
	}
	account.Charge(budget.Output, size-charged)
	return batch, err
}

// mayGrowWindow reports whether there is memory to add a message of n bytes to a window that holds the given bytes. The
// limit is higher for an empty window, so that the full windows of blocked queues do not stop other queues.
func mayGrowWindow(account *budget.Account, held, n int) bool {
	if held == 0 {
		return n <= budget.SmallBytes || !account.NearShare()
	}
	return account.MayPrefetch(budget.Output, n)
}

// flush sends the messages in o.next, except those that must not cross the link.
func (o *outbox) flush(ctx context.Context) error {
	var batch []*driver.Outgoing
	now := time.Now()
	for _, p := range o.next {
		p.sentAt = now
		p.Done = func(err error) {
			p.result = err
			o.results <- p
		}
		o.sent = append(o.sent, p)
		var send bool
		if send, p.probe = o.held.admit(p.Topic); !send {
			p.Done(errHeld)
		} else if err := o.describe(&p.Outgoing); err != nil {
			p.Done(err)
		} else {
			batch = append(batch, &p.Outgoing)
		}
	}
	o.next = nil
	if len(o.sent) == 0 {
		o.oldest.Store(nil)
		o.stall.Stop()
		o.timeout.Stop()
	} else {
		age := now.Sub(o.sent[0].sentAt)
		scale := time.Duration(core.ScaleLimit(1, o.bytes))
		o.oldest.Store(o.sent[0])
		o.stall.Reset(scale*stallTimeout - age)
		o.timeout.Reset(scale*o.confirmTimeout() - min(age, o.conn.sinceUpload()))
	}
	if batch = o.replies.prepareOutgoing(ctx, o.conn, batch); len(batch) == 0 {
		return nil
	}
	if err := o.client.ConfirmPrimary(); err != nil {
		return err
	}
	return o.sender.Send(batch)
}

// describe fills in what the remote needs besides the message.
func (o *outbox) describe(m *driver.Outgoing) (err error) {
	if err := o.checkTopic(string(m.Topic)); err != nil {
		return err
	}
	if o.incoming() {
		return nil // a parked message has already crossed the link
	}
	if o.Topic != "" {
		if isAdvisory(string(m.Topic)) || o.excludesTopic(string(m.Topic)) {
			return errSkipped
		}
		if o.session == nil {
			m.To, err = o.remoteAddress(string(m.Topic))
		} else {
			err = o.route(m)
		}
		if err != nil {
			return err
		}
	}
	m.Key = m.BridgeKey()
	if m.Path, err = o.extend(o.pathOf(&m.Stored)); err != nil {
		return err
	}
	return o.trace(m)
}

// checkTopic returns a poison error for a message that is in a topic link's queue although the filter does not select it.
func (o *outbox) checkTopic(topic string) error {
	switch {
	case o.Topic == "":
		return nil
	case topic == "":
		return driver.Poison("the message was sent to the link's queue, and has no topic")
	case !match.Matches(o.Topic, topic):
		return driver.Poison("the topic %.300q does not match the link's filter %q", topic, o.Topic)
	}
	return nil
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
		p.finished = true
		if !o.hold(p) {
			batch = append(batch, o.decide(p, &n))
		}
	}
	for len(o.sent) > 0 && o.sent[0].finished {
		o.sent = o.sent[1:]
	}
	o.status.count(n)
	if n.Forwarded > 0 {
		o.conn.confirmedAt.Store(time.Now().UnixNano())
	}
	if o.refusal == nil && n.Forwarded > 0 {
		o.retry = 0
		if o.held.empty() {
			o.status.unblock(o.queue)
		}
	}
	o.committing.Add(1)
	stopWatching := o.watchStall("deleted")
	done := func(errs []error, err error) {
		stopWatching()
		o.commits <- commit{finished, destination.SettleError(errs, err)}
		o.committing.Done()
	}
	if batch == nil {
		done(nil, nil)
	} else if err := o.client.SettleAsync(o.queue, batch, core.CommitNow, done); err != nil {
		done(nil, err)
	}
}

// hold keeps a message whose topic is refused or already held, and reports whether it has done so.
func (o *outbox) hold(p *pending) bool {
	if o.Topic != "" && errors.Is(p.result, driver.ErrDestination) {
		o.held.hold(p.Topic)
		o.status.block(o.queue, fmt.Errorf("topic %.300q: %w", p.Topic, p.result))
		o.retry = 0 // the link itself works
	} else if !errors.Is(p.result, errHeld) {
		return false
	}
	o.held.keep(p.Receipt, p.byProbes)
	return true
}

// decide returns the settlement for a message's result, and adds the message to the counts.
func (o *outbox) decide(p *pending, n *Counts) core.Settlement {
	s := core.Settlement{Receipt: p.Receipt, Action: core.SettleDelete}
	forbidden := errors.Is(p.result, driver.ErrForbidden)
	switch err := p.result; {
	case err == nil:
		n.Forwarded++
		if o.refusal != nil && o.forbidden != 0 && p.Seq > o.forbidden {
			o.singledOut = true
		}
	case errors.Is(err, errSkipped), errors.Is(err, driver.ErrUnrouted):
		n.Skipped++
	// A forbidden message is itself at fault only if the remote has accepted a later one, and still forbids this one.
	case errors.Is(err, driver.ErrPoison), forbidden && p.Seq == o.forbidden && o.singledOut:
		n.Poison++
		s.Action = core.SettlePoison
		s.Fallback = deadLetterQueue
		s.Cause = o.cause(err)
		o.status.deadLettered(fmt.Errorf("message %s: %w", p.ID, err))
	default:
		if o.refusal == nil {
			o.refusal = err
			o.forbidden = 0
			o.singledOut = false
			if forbidden {
				o.forbidden = p.Seq
			}
		}
		s.Action = core.SettleUnseen
		return s
	}
	if p.Seq == o.forbidden {
		o.forbidden = 0
	}
	if p.probe {
		o.held.accept(p.Topic)
	}
	return s
}

// free takes settled messages out of the window. Doing so before their deletion is durable would let a crash repeat more
// than one window.
func (o *outbox) free(c commit) error {
	// If other flows may be waiting for this memory, keep waiting too. Taking it back at once would starve them.
	contended := o.bytes > budget.SmallBytes && o.conn.account.NearShare()
	if !contended {
		o.memoryRetry = nil
	}
	for _, p := range c.messages {
		o.messages--
		o.bytes -= p.SizeBytes()
		o.conn.account.Charge(budget.Output, -p.SizeBytes())
		if behind := o.groups[string(p.Group)]; len(behind) > 0 && o.refusal == nil {
			o.groups[string(p.Group)] = behind[1:]
			o.next = append(o.next, behind[0])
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

// causePrefix starts the cause of a link's dead letter.
const causePrefix = "bridge link "

// cause returns the text that a dead letter carries.
func (l *link) cause(err error) string {
	return fmt.Sprintf("%s%s/%s: %v", causePrefix, l.remote.Name, l.Name, err)
}
