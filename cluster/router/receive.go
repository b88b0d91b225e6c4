package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/errmatch"
)

// remoteFirstInterval is how often a receive starts at another shard, although the local partition may have messages.
// It keeps the partitions of shards without consumers from starving.
const remoteFirstInterval = 8

// attendedInterval is how long a partition counts as attended after a long poll on its own shard has received from it,
// provided that such receives have continued for minSteadyTime.
//
// Shards with attended partitions do not watch each other for long polls, which would cost two calls per poll and shard,
// and send most messages across a link. They ask each other once per interval instead, and more often only while that
// returns messages.
const attendedInterval = 100 * time.Millisecond

// minSteadyTime keeps light traffic and short bursts from being delayed by attendedInterval.
const minSteadyTime = 500 * time.Millisecond

// maxRotations limits receiver.rotations. A full table is emptied.
const maxRotations = 1 << 14

type receiveCall struct {
	Queue                  queueRef
	Max                    int
	MaxBytes               int64
	Visibility             time.Duration
	AttemptID, Selector    string
	MoreCredit, ReplayOnly bool
	OfferLarge             bool   // respond with an offer instead of exceeding both MaxBytes and budget.SmallBytes
	Attended               bool   // the caller's partition is attended; see attendedInterval
	Watch, Owner, Consumer uint64 // IDs within the link; 0 if the option is not set
	Attachment             attachmentRef
	Groups                 core.GroupDelivery
}

// dropsWatch reports whether the serving shard forgets the watch once the receive has returned messages. That saves a
// call to cancel the watch of a long poll.
func (in *receiveCall) dropsWatch() bool { return in.Owner == 0 }

// delivery is the form of core.Delivery that crosses a link.
type delivery struct {
	Record                    []byte
	State                     core.MessageState
	Receipt                   core.Receipt
	Redelivered, FirstOfGroup bool
	OfferedBytes              int64 // if set, no other field is; see isOffer
	Attended                  bool  // if set, no other field is; see isAttended
}

// isOffer reports whether a response only states the size of a message that is still in the queue. The caller can then
// find room for it first, which matters because a release cannot undo every receive.
func isOffer(received []delivery) bool { return len(received) == 1 && received[0].OfferedBytes > 0 }

// isAttended reports whether a response only states that the partition is empty and attended, and has dropped the watch.
func isAttended(received []delivery) bool { return len(received) == 1 && received[0].Attended }

// receiver takes messages from the partitions of a queue.
type receiver struct {
	router *Router
	waking sync.Map // the set of *core.Watch for which wakeLater has a timer

	mu        sync.Mutex
	rotations map[string]*rotation // by queue
}

// rotation decides in which order the receives on this node try the partitions of one queue.
type rotation struct {
	turn   atomic.Uint32
	recent atomic.Int64 // the remote shard that most recently returned messages

	mu         sync.Mutex
	attendedAt map[int]time.Time // by shard; when its partition was last known to be attended
	// Local long polls have received messages from steadySince to receivedAt, without a pause of attendedInterval.
	steadySince, receivedAt time.Time
}

// noteLocalReceive records that a long poll on this shard has received from this shard's partition.
func (t *rotation) noteLocalReceive(shard int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	now := time.Now()
	if now.Sub(t.receivedAt) >= attendedInterval {
		t.steadySince = now
	}
	t.receivedAt = now
	if now.Sub(t.steadySince) >= minSteadyTime {
		t.attendedAt[shard] = now
	}
}

func (t *rotation) markAttended(shard int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.attendedAt[shard] = time.Now()
}

func (t *rotation) attended(shard int) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.attendedAt[shard]) < attendedInterval
}

func newReceiver(r *Router) *receiver { return &receiver{router: r, rotations: map[string]*rotation{}} }

func (v *receiver) rotation(name string) *rotation {
	v.mu.Lock()
	defer v.mu.Unlock()
	t := v.rotations[name]
	if t == nil {
		if len(v.rotations) >= maxRotations {
			clear(v.rotations)
		}
		// Start at a random turn, so that no partition starves even if the table is emptied often.
		t = &rotation{attendedAt: map[int]time.Time{}}
		t.turn.Store(rand.Uint32() >> 1)
		v.rotations[strings.Clone(name)] = t
	}
	return t
}

// wakeLater fires w within attendedInterval. A watch has at most one timer, because each wakeup leads to a receive that
// can start the next.
func (v *receiver) wakeLater(w *core.Watch) {
	if _, pending := v.waking.LoadOrStore(w, nil); pending {
		return
	}
	time.AfterFunc(attendedInterval, func() {
		v.waking.Delete(w)
		w.Wake()
	})
}

// order appends to dst the shards that the next receive tries. It always includes this shard.
func (t *rotation) order(dst []int, self int, partitions []int) []int {
	others := without(partitions, self)
	turn := t.turn.Add(1)
	if turn%remoteFirstInterval == 0 && len(others) > 0 {
		first := int(turn/remoteFirstInterval) % len(others)
		return append(append(append(dst, others[first:]...), others[:first]...), self)
	}
	first := max(0, slices.Index(others, int(t.recent.Load())))
	return append(append(append(dst, self), others[first:]...), others[:first]...)
}

// Receive implements core.Router.
func (v *receiver) Receive(
	ctx context.Context, c *core.Client, name string, o core.ReceiveOptions,
) ([]core.Delivery, error) {
	r := v.router
	for began := time.Now(); ; {
		route, err := r.route(ctx, c, name)
		if err != nil {
			return nil, err
		}
		p := poll{router: r, client: c, queue: queueRef{name, route.UID}, options: o, rotation: v.rotation(name)}
		p.subscriber = r.subscribers.register(c, name, route, o.Attachment)
		if p.subscriber == nil && o.Attachment != nil {
			return nil, context.Canceled // the subscriber has left
		}
		out, err := p.run(ctx, route)
		// A subscriber stays connected while its partitions are down. Its watch fires when one of them returns.
		subscribed := o.Owner != nil && o.Watch != nil
		if err != nil || len(out) > 0 || p.reached || subscribed {
			return out, err
		}
		if _, err := r.peers.await(ctx, route.Partitions...); err != nil {
			return nil, err
		}
		if time.Since(began) > r.options.Patience || !r.sleep(ctx, minRedialPause) {
			return nil, v.router.peers.unavailable(route.Partitions[0])
		}
	}
}

// ReceiptKey implements core.Router.
func (v *receiver) ReceiptKey(shard int) (key message.ReceiptKey) {
	if p := v.router.peers.all()[shard]; p != nil && p.key.Load() != nil {
		key = *p.key.Load()
	}
	return key
}

// poll is one pass over the partitions of a queue. It ends at the first partition that has messages.
type poll struct {
	router     *Router
	client     *core.Client
	queue      queueRef
	options    core.ReceiveOptions
	rotation   *rotation
	subscriber *subscriber // may be nil
	unwatched  bool        // an attended partition will not fire the watch
	reached    bool        // a partition has reported that it is empty

	sessionGranted bool  // options.Grant has been called for the batch of options.Owner
	offerBytes     int64 // size of the offer that options.Grant has accepted
}

// errSkipped means that a partition cannot be asked now.
var errSkipped = errors.New("partition skipped")

// isPlainLongPoll reports whether the receive is a long poll that accepts any message.
func (p *poll) isPlainLongPoll() bool {
	o := &p.options
	return o.Watch != nil && o.Owner == nil && o.Selector == nil && o.Consumer == nil && o.Attachment == nil
}

func (p *poll) run(ctx context.Context, route core.Route) ([]core.Delivery, error) {
	var buf [8]int
	order := p.rotation.order(buf[:0], p.router.shard, route.Partitions)
	if p.options.AttemptID != "" && route.Config.Kind == settings.KindFIFO && route.Partitioned() {
		// The first attempt may have entered at another node, and may have leased messages of any partition.
		replay := *p
		replay.options.ReplayOnly = true
		replay.options.Watch = nil
		if out, err := replay.try(ctx, route, order); err != nil || len(out) > 0 {
			return out, err
		}
	}
	return p.try(ctx, route, order)
}

func (p *poll) try(ctx context.Context, route core.Route, order []int) (out []core.Delivery, refusal error) {
	r := p.router
	for _, shard := range order {
		var err error
		switch {
		case shard != r.shard:
			if out, err = p.remote(ctx, route, shard); len(out) > 0 {
				p.rotation.recent.Store(int64(shard))
			}
		case r.Suspended() != nil:
			err = errSkipped
			if slices.Contains(route.Partitions, shard) {
				refusal = r.Suspended()
			}
		case route.Config != r.homeRoute.Config:
			// Ask the local queue even if it is only a copy. The watch then fires if the queue is deleted or moved.
			out, err = p.client.Local().Receive(ctx, p.queue.Name, p.options, nil)
			if len(out) > 0 && p.isPlainLongPoll() {
				p.rotation.noteLocalReceive(shard)
			}
		}
		switch {
		case len(out) > 0:
			return out, err
		case err == nil:
			p.reached = p.reached || slices.Contains(route.Partitions, shard)
		case errors.Is(err, core.ErrOverLimit):
			refusal = err
		case err != errSkipped:
			return nil, err
		}
	}
	if p.unwatched {
		r.receiver.wakeLater(p.options.Watch)
	}
	return nil, refusal
}

// remote receives from the partition on another shard.
func (p *poll) remote(ctx context.Context, route core.Route, shard int) ([]core.Delivery, error) {
	o := &p.options
	peer := p.router.peers.all()[shard]
	if peer == nil {
		return nil, errSkipped // the list of shards arrives before the catalog entries, so the shard is being added
	}
	k := peer.usable.Load()
	if k == nil {
		peer.wakeWhenUsable(o.Watch)
		return nil, errSkipped
	}
	switch k.watchState(o.Watch) {
	case watchParked:
		return nil, nil
	case watchReceiving, watchRefused:
		return nil, errSkipped
	}
	attended := p.isPlainLongPoll() && p.rotation.attended(p.router.shard)
	// A watch that the partition has woken must receive, because messages are reserved for it.
	if attended && p.rotation.attended(shard) && !k.serves(o.Watch) {
		p.unwatched = true
		return nil, nil
	}
	if o.Owner != nil && o.Grant != nil && !p.sessionGranted {
		p.sessionGranted = true
		if !o.Grant(0) {
			return nil, core.ErrNotGranted
		}
	}
	queue := queueRef{strings.Clone(p.queue.Name), p.queue.UID} // the response may arrive after the caller has returned
	pending := &pendingReceive{
		conn:       k,
		client:     p.client,
		queue:      queue,
		watch:      o.Watch,
		subscriber: p.subscriber,
		attended:   attended,
		finished:   make(chan struct{}),
	}
	pending.replayable = o.AttemptID != "" && route.Config.Kind == settings.KindFIFO
	pending.unleased = takesNoLease(o, route.Config)
	pending.offerLarge = pending.irrevocable() && o.GrantFirst && o.Grant != nil
	call := *o
	if pending.offerLarge {
		// The caller must accept the whole batch, so take only what it has room for, or what is too small to wait for.
		small := min(cmp.Or(o.MaxBytes, budget.SmallBytes), budget.SmallBytes)
		call.MaxBytes = max(p.offerBytes, small)
	}
	if err := k.startReceive(pending, &call); err != nil {
		return nil, err
	}
	received, err := pending.wait(ctx, route.Partitioned())
	if errmatch.Any(err, core.ErrShardUnavailable, core.ErrOutcomeUnknown) {
		return nil, errSkipped
	}
	if err != nil {
		return nil, err
	}
	if isAttended(received) {
		p.rotation.markAttended(shard)
		p.unwatched = true
		return nil, nil
	}
	if isOffer(received) {
		return p.takeOffer(ctx, route, shard, received[0].OfferedBytes)
	}
	return p.accept(pending, received)
}

// takeOffer repeats a remote receive if the caller has room for the offered message or replay.
func (p *poll) takeOffer(ctx context.Context, route core.Route, shard int, bytes int64) ([]core.Delivery, error) {
	outgrown := p.offerBytes > 0 // a larger message has replaced the one that was offered
	if outgrown || !p.options.Grant(bytes) {
		return nil, core.ErrNotGranted
	}
	p.offerBytes = bytes
	out, err := p.remote(ctx, route, shard)
	foundNothing := err == nil && len(out) == 0
	if foundNothing || err == errSkipped {
		return nil, core.ErrNotGranted // the caller frees the room and tries again
	}
	return out, err
}

// takesNoLease reports whether a receive has a visibility timeout of 0.
func takesNoLease(o *core.ReceiveOptions, cfg *settings.QueueConfig) bool {
	if o.Owner != nil || o.Visibility > 0 {
		return false
	}
	return o.Visibility == core.Immediately || cfg.VisibilityTimeout == 0
}

// accept decodes the received messages, and releases those for which the caller has no room.
func (p *poll) accept(pending *pendingReceive, received []delivery) ([]core.Delivery, error) {
	o := &p.options
	out := make([]core.Delivery, len(received))
	for i, in := range received {
		d := &out[i]
		*d = core.Delivery{
			State:        in.State,
			Receipt:      in.Receipt,
			Redelivered:  in.Redelivered,
			FirstOfGroup: in.FirstOfGroup,
		}
		if err := message.Decode(in.Record, &d.Stored); err != nil {
			pending.release(received)
			return nil, fmt.Errorf("message from shard %d: %w", pending.conn.shard, err)
		}
		d.Seq = in.Receipt.Ref.Seq
		if p.offerBytes > 0 { // covers the whole batch
			continue
		}
		// A session (o.Owner) was granted room for the whole batch before the call, and MaxBytes limits the batch. For a
		// session, this call of Grant only reports the size, so its result is ignored.
		if o.Grant == nil || o.Grant(int64(len(in.Record))) || o.Owner != nil || pending.irrevocable() {
			continue
		}
		if i > 0 {
			pending.release(received[i:])
			return out[:i], nil
		}
		if o.GrantFirst {
			pending.release(received)
			return nil, core.ErrNotGranted
		}
	}
	return out, nil
}

// pendingReceive is a receive that has been sent to another shard.
type pendingReceive struct {
	conn       *conn
	client     *core.Client
	queue      queueRef
	watch      *core.Watch // may be nil
	subscriber *subscriber // may be nil
	replayable bool        // a retry with the same attempt ID gets the same receipts
	unleased   bool        // the messages are ready again at once, so a release cannot undo the receive
	offerLarge bool        // see receiveCall.OfferLarge
	attended   bool        // see receiveCall.Attended

	decided  atomic.Bool // set by the response or by the caller giving up, whichever comes first
	finished chan struct{}
	received []delivery
	err      error
}

// irrevocable reports whether a release cannot undo the receive. The client may already have the receipts of a replay.
func (p *pendingReceive) irrevocable() bool { return p.replayable || p.unleased }

// wait returns the response. If the queue is partitioned, it gives up when the link stalls, so that a silent shard does
// not delay the other partitions.
func (p *pendingReceive) wait(ctx context.Context, partitioned bool) ([]delivery, error) {
	for {
		stalled, changed := p.conn.link.Health()
		tryOthers := stalled && partitioned
		if tryOthers || ctx.Err() != nil {
			if !p.decided.Swap(true) {
				return nil, cmp.Or(ctx.Err(), core.ErrShardUnavailable)
			}
			<-p.finished
		}
		select {
		case <-p.finished:
			return p.received, p.err
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// finish handles the response, and calls record to update the link's state. If the caller has given up, the
// messages return to the queue.
func (p *pendingReceive) finish(received []delivery, err error, record func(delivered bool)) {
	if !p.decided.Swap(true) {
		record(true)
		p.received = received
		p.err = err
		close(p.finished)
		return
	}
	// Release first, because record allows the next receive, which must not overtake these messages. Keep the leases
	// if a retry may have given them to the client.
	if !p.replayable {
		p.release(received)
	}
	record(false)
	if p.watch != nil {
		p.watch.Wake()
	}
}

// release requeues messages that no client has seen, without counting their delivery.
func (p *pendingReceive) release(received []delivery) {
	if len(received) == 0 || isOffer(received) || isAttended(received) {
		return
	}
	in := settleCall{Queue: p.queue.Name}
	for _, d := range received {
		in.Settlements = append(in.Settlements, core.Settlement{Receipt: d.Receipt, Action: core.SettleUnseen})
	}
	p.conn.mu.Lock()
	defer p.conn.mu.Unlock()
	p.conn.forgetLeasesLocked(in.Settlements)
	settleMethod.notify(p.conn, p.client, in)
}

func serveReceive(s *inbound, c *core.Client, in receiveCall, respond func([]delivery, error)) error {
	if _, err := s.route(in.Queue); err != nil {
		return err
	}
	parsed, err := s.selector(in.Selector)
	if err != nil {
		return err
	}
	o := core.ReceiveOptions{
		Max:        in.Max,
		MaxBytes:   in.MaxBytes,
		Visibility: in.Visibility,
		AttemptID:  in.AttemptID,
		Selector:   parsed,
		MoreCredit: in.MoreCredit,
		ReplayOnly: in.ReplayOnly,
		Groups:     in.Groups,
		Owner:      s.owner(c, in.Owner),
		Consumer:   s.consumer(c, in.Consumer),
	}
	if o.Attachment, err = s.attachment(c, in.Queue, in.Attachment); err != nil {
		return err
	}
	w := s.watches.get(s.peer, in.Watch)
	s.running.Go(func() { // a receive can wait for storage or for a commit
		charge := s.receives.admit(c.Principal().Name)
		defer charge.release()
		var offered int64
		o.GrantFirst = in.OfferLarge
		o.Grant = func(bytes int64) bool {
			if in.OfferLarge && bytes > max(in.MaxBytes, budget.SmallBytes) {
				offered = bytes
				return false
			}
			charge.add(bytes)
			return true
		}
		out, err := w.receive(s.peer.Context(), c, in.Queue.Name, o)
		if offered > 0 && errors.Is(err, core.ErrNotGranted) {
			s.watches.cancel(in.Watch)
			respond([]delivery{{OfferedBytes: offered}}, nil)
			return
		}
		empty := err == nil && len(out) == 0
		if empty && in.Attended && s.router.receiver.rotation(in.Queue.Name).attended(s.shard) {
			s.watches.cancel(in.Watch)
			respond([]delivery{{Attended: true}}, nil)
			return
		}
		if len(out) > 0 && in.dropsWatch() {
			s.watches.cancel(in.Watch)
		}
		if err == core.ErrNoQueue && !s.router.isHome() {
			err = unavailable(s.shard) // only the home shard can tell that a queue does not exist
		}
		encoded := make([]delivery, len(out))
		for i, d := range out {
			encoded[i] = delivery{
				Record:       message.EncodeWithBody(d.Stored),
				State:        d.State,
				Receipt:      d.Receipt,
				Redelivered:  d.Redelivered,
				FirstOfGroup: d.FirstOfGroup,
			}
		}
		respond(encoded, err)
	})
	return nil
}
