package mqtt

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// maxBinds is how many filters of one packet are bound at the same time, so that
// they share commits.
const maxBinds = 32

// maxKeptBytes bounds the subscriptions that stand in the record of a session, which has
// to take a will and what was sent with QoS 2 besides.
const maxKeptBytes = 80 << 10

// wish is one filter of a SUBSCRIBE on its way.
type wish struct {
	wire.Filter
	sub      state.Sub
	group    destination
	shared   bool
	existed  bool
	previous byte // QoS of the subscription that it replaces
	code     wire.Reason
}

// wantsRetained tells whether the client is to be sent retained values.
func (w *wish) wantsRetained() bool {
	return w.code < wire.Unspecified && !w.shared && (w.RetainHandling == 0 || w.RetainHandling == 1 && !w.existed)
}

// checkAnswer refuses a SUBSCRIBE or UNSUBSCRIBE whose answer the client does not take.
func (c *conn) checkAnswer(id uint16, filters int) error {
	if len(wire.AppendSuback(nil, c.version, wire.SUBACK, id, make([]byte, filters))) > c.maxPacket {
		return wire.Errorf(wire.PacketTooLarge, "the client takes no packet as large as the answer")
	}
	return nil
}

// subscribe carries out a SUBSCRIBE.
func (c *conn) subscribe(pk *wire.Packet) error {
	in, err := wire.ParseSubscribe(pk, c.version)
	if err == nil {
		err = c.checkAnswer(in.ID, len(in.Filters))
	}
	if err != nil {
		return err
	}
	c.flush()
	wishes := make([]wish, len(in.Filters))
	for i, f := range in.Filters {
		w := &wishes[i]
		w.Filter, w.code = f, wire.Reason(f.QoS)
		w.sub = state.Sub{Filter: f.Filter, QoS: f.QoS, NoLocal: f.NoLocal, RetainPublished: f.RetainPublished, ID: in.SubscriptionID}
		w.group, w.shared = shared(f.Filter)
		if w.shared && w.group.filter == "" && f.QoS == 2 {
			// The queue is not the session's own: it delivers at least once.
			w.sub.QoS, w.QoS, w.code = 1, 1, 1
		}
		if w.shared && f.NoLocal {
			return wire.Errorf(wire.ProtocolError, "a shared subscription has no-local")
		}
		if c.bridge && !w.shared {
			w.sub.NoLocal, w.sub.RetainPublished = true, true
		}
	}
	c.bindAll(wishes)
	err = c.keepWishes(wishes)
	if err == nil {
		err = c.oweRetained(wishes)
	}
	if err != nil {
		return coreError(err)
	}
	codes := make([]byte, len(wishes))
	for i := range wishes {
		codes[i] = byte(wishes[i].code)
		if wishes[i].code >= wire.Unspecified && c.version != wire.V5 {
			codes[i] = byte(wire.Unspecified)
		}
	}
	c.answerNow(answer{raw: wire.AppendSuback(nil, c.version, wire.SUBACK, in.ID, codes)})
	for i := range wishes {
		if w := &wishes[i]; w.wantsRetained() {
			c.replay(w.sub, "")
		}
	}
	return nil
}

// bindAll binds what is asked for, several at the same time.
func (c *conn) bindAll(wishes []wish) {
	var wg sync.WaitGroup
	slots := make(chan struct{}, maxBinds)
	added := 0 // bytes to the record of the session
	seen := make(map[string]bool, len(wishes))
	for i := range wishes {
		w := &wishes[i]
		if seen[w.sub.Filter] {
			wg.Wait() // for the subscription that this one replaces
		}
		seen[w.sub.Filter] = true
		if w.code = c.prepare(w, &added); w.code >= wire.Unspecified {
			continue
		}
		if w.shared {
			if err := c.join(w.group, w.sub, false); err != nil {
				w.code = subscribeReason(err)
			}
			continue
		}
		firm := w.QoS > 0 || w.existed && w.previous > 0
		if !firm {
			continue
		}
		if err := c.openFirm(); err != nil {
			w.code = subscribeReason(err)
			continue
		}
		if len(wishes) == 1 {
			c.bindFirm(w)
			continue
		}
		slots <- struct{}{}
		wg.Go(func() {
			c.bindFirm(w)
			<-slots
		})
	}
	wg.Wait()
}

// prepare checks a filter and subscribes in memory.
func (c *conn) prepare(w *wish, added *int) wire.Reason {
	granted := wire.Reason(w.QoS)
	if !c.hasRoomFor(w, added) {
		return wire.QuotaExceeded
	}
	if w.shared {
		switch {
		case !w.group.valid():
			return wire.BadFilter
		case c.mayJoin(w.group) != nil:
			return wire.NotAuthorized
		}
		return granted
	}
	if match.CheckFilter(w.sub.Filter) != nil || reservedFilter(w.sub.Filter) {
		return wire.BadFilter
	}
	for _, denied := range c.server.options.DenyFilters {
		if denied == w.sub.Filter || match.CheckTopic(w.sub.Filter) == nil && match.Matches(denied, w.sub.Filter) {
			return wire.Unspecified // why is not the client's to know
		}
	}
	if w.QoS > 0 {
		w.sub.ReliableSince = math.MaxUint64 // until it is bound
	}
	if old := c.subs.find(w.sub.Filter); old != nil {
		w.existed, w.previous = true, old.QoS
		if old.QoS > 0 && w.QoS > 0 {
			w.sub.ReliableSince = old.ReliableSince
		}
	} else if c.subs.len() >= core.MaxQueueBindings {
		return wire.QuotaExceeded
	}
	c.subs.put(w.sub)
	if w.previous == 2 && w.QoS < 2 {
		if err := c.keepSent(); err != nil {
			return subscribeReason(err)
		}
	}
	if w.existed && w.previous == 0 && w.QoS > 0 {
		return granted // the loose queue takes all until the firm one does
	}
	if err := c.bindLoose(w.sub); err != nil {
		c.subs.take(w.sub.Filter)
		return subscribeReason(err)
	}
	return granted
}

// hasRoomFor tells whether the record of the session can take a subscription, if it is
// one that stands there, and adds its size to that of those that come with it.
func (c *conn) hasRoomFor(w *wish, added *int) bool {
	if !c.stored || !w.shared && w.QoS > 0 {
		return true
	}
	const each = 8 // bytes besides the filter
	size := len(w.sub.Filter) + each
	kept := *added + size
	for i := range c.record.Subs {
		if c.record.Subs[i].Filter == w.sub.Filter {
			return true
		}
		kept += len(c.record.Subs[i].Filter) + each
	}
	if kept > maxKeptBytes {
		return false
	}
	*added += size
	return true
}

// bindFirm binds a filter to the firm queue, or takes it off if it is of QoS 0 now.
func (c *conn) bindFirm(w *wish) {
	var err error
	queue := c.firm.queue
	if w.QoS == 0 {
		err = c.client.Unbind(c.ctx, w.sub.Filter, queue)
		if errors.Is(err, core.ErrNoBinding) {
			err = nil
		}
	} else {
		b := c.binding(&w.sub, queue, core.AcceptReliable)
		b.Options.QoS, b.Options.Data = w.QoS, w.sub.Append(nil)
		err = c.client.Bind(c.ctx, b)
		if err == nil && w.sub.ReliableSince == math.MaxUint64 {
			w.sub.ReliableSince = uint64(c.server.lastSeq()) + 1
			c.subs.put(w.sub)
			if w.existed {
				err = c.bindLoose(w.sub)
			}
		}
	}
	if err != nil {
		w.code = subscribeReason(err)
	}
}

func (c *conn) binding(sub *state.Sub, queue string, accept core.Accept) core.Binding {
	b := core.Binding{Filter: sub.Filter, Queue: queue, Origin: core.OriginMQTT, Options: core.BindingOptions{Accept: accept}}
	if sub.NoLocal {
		b.Options.NoLocal = c.from
	}
	return b
}

// bindLoose binds a filter to the loose queue.
func (c *conn) bindLoose(sub state.Sub) error {
	if c.loose == nil {
		queue := "mqtt/~loose/" + strconv.FormatUint(c.server.numbers.Add(1), 36)
		if err := c.declareMemory(queue, core.OverflowDropOldest); err != nil {
			return err
		}
		c.loose = c.start(&source{queue: queue, kind: sourceLoose})
	}
	accept := core.AcceptUnreliable
	if sub.QoS == 0 {
		accept = core.AcceptAll
	}
	return c.client.Bind(c.ctx, c.binding(&sub, c.loose.queue, accept))
}

// openFirm makes the firm queue if there is none.
func (c *conn) openFirm() error {
	if c.firm != nil {
		return nil
	}
	queue := state.Queue(c.key)
	var err error
	if c.stored {
		err = c.declareFirm()
	} else {
		queue = "mqtt/~firm/" + strconv.FormatUint(c.server.numbers.Add(1), 36)
		err = c.declareMemory(queue, core.OverflowClose)
	}
	if err == nil {
		c.startFirm(queue)
	}
	return err
}

// declareFirm makes the queue of a session that outlives its connection.
func (c *conn) declareFirm() error {
	cfg := core.DefaultQueueConfig(core.KindStandard)
	cfg.Retention, cfg.InOrder = 0, true
	c.boundFirm(&cfg)
	_, _, err := c.client.Declare(c.ctx, state.Queue(c.key), cfg)
	return err
}

// boundFirm bounds such a queue. What there is no room for is refused, rather than
// dropped after it was acknowledged, unless the options say so.
func (c *conn) boundFirm(cfg *core.QueueConfig) {
	o := &c.server.options
	cfg.MaxMessages, cfg.MaxBytes, cfg.Overflow = o.SessionMessages, o.SessionBytes, core.OverflowReject
	if o.DropOldest {
		cfg.Overflow = core.OverflowDropOldest
	}
}

// boundAgain has a queue of before keep to the bounds of now.
func (c *conn) boundAgain(queue string) error {
	q, err := c.client.Queue(c.ctx, queue)
	if err != nil {
		return err
	}
	has, want := q.Config, q.Config
	if c.boundFirm(&want); want.MaxMessages == has.MaxMessages && want.MaxBytes == has.MaxBytes && want.Overflow == has.Overflow {
		return nil
	}
	_, err = c.client.Configure(c.ctx, queue, func(cfg *core.QueueConfig) error {
		c.boundFirm(cfg)
		return nil
	})
	return err
}

func (c *conn) startFirm(queue string) { c.firm = c.start(&source{queue: queue, kind: sourceFirm}) }

// declareMemory makes a queue that is gone with the connection.
func (c *conn) declareMemory(queue string, overflow core.Overflow) error {
	o := &c.server.options
	_, err := c.client.DeclareMemory(queue, core.QueueConfig{
		Kind: core.KindMemory, MaxMessages: int64(o.LooseMessages), MaxBytes: o.LooseBytes, Overflow: overflow,
	}, c.owner, func() { c.end(endLost, wire.QuotaExceeded, "messages came faster than they were taken") })
	return err
}

// keepWishes stores the subscriptions that no binding of a stored queue stands for.
func (c *conn) keepWishes(wishes []wish) error {
	if !c.stored {
		return nil
	}
	changed := false
	for i := range wishes {
		w := &wishes[i]
		if w.code >= wire.Unspecified {
			continue
		}
		n := len(c.record.Subs)
		c.dropKept(w.sub.Filter)
		changed = changed || n != len(c.record.Subs)
		if w.shared || w.QoS == 0 {
			c.record.Subs = append(c.record.Subs, w.sub)
			changed = true
		}
	}
	if !changed {
		return nil
	}
	return c.putRecord()
}

func (c *conn) dropKept(filter string) {
	c.record.Subs = slices.DeleteFunc(c.record.Subs, func(s state.Sub) bool { return s.Filter == filter })
}

// unsubscribe carries out an UNSUBSCRIBE. What is queued already is delivered.
func (c *conn) unsubscribe(pk *wire.Packet) error {
	in, err := wire.ParseUnsubscribe(pk, c.version)
	if err == nil {
		err = c.checkAnswer(in.ID, len(in.Filters))
	}
	if err != nil {
		return err
	}
	c.flush()
	codes := make([]byte, len(in.Filters))
	kept := len(c.record.Subs)
	var firm []string // what is to be taken off the firm queue
	for i := range in.Filters {
		filter := in.Filters[i].Filter
		c.dropKept(filter)
		r, bound, err := c.drop(filter)
		if err != nil {
			return coreError(err)
		}
		if codes[i] = byte(r); bound {
			firm = append(firm, filter)
		}
	}
	if err := c.unbindFirm(firm); err != nil {
		return coreError(err)
	}
	if c.stored && len(c.record.Subs) != kept {
		if err := c.putRecord(); err != nil {
			return coreError(err)
		}
	}
	c.answerNow(answer{raw: wire.AppendSuback(nil, c.version, wire.UNSUBACK, in.ID, codes)})
	return nil
}

// drop ends the subscription of a filter, and tells whether the firm queue is bound to it.
func (c *conn) drop(filter string) (r wire.Reason, bound bool, err error) {
	if d, ok := shared(filter); ok {
		if !c.leaveGroup(d) {
			return wire.NoSubscription, false, nil
		}
		return wire.Success, false, nil
	}
	sub := c.subs.find(filter)
	if sub == nil {
		return wire.NoSubscription, false, nil
	}
	c.subs.take(filter)
	if err := c.dropReplay(filter); err != nil {
		return 0, false, err
	}
	if sub.QoS == 2 {
		if err := c.keepSent(); err != nil {
			return 0, false, err
		}
	}
	return wire.Success, sub.QoS > 0 && c.firm != nil, c.unbind(filter, c.loose.queue)
}

func (c *conn) unbind(filter, queue string) error {
	err := c.client.Unbind(c.ctx, filter, queue)
	if errors.Is(err, core.ErrNoBinding) {
		return nil
	}
	return err
}

// unbindFirm takes filters off the firm queue, several at the same time.
func (c *conn) unbindFirm(filters []string) error {
	var wg sync.WaitGroup
	errs := make([]error, len(filters))
	slots := make(chan struct{}, maxBinds)
	for i, filter := range filters {
		slots <- struct{}{}
		wg.Go(func() {
			errs[i] = c.unbind(filter, c.firm.queue)
			<-slots
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

// subscribeReason is the code of a subscription that could not be made.
func subscribeReason(err error) wire.Reason {
	switch {
	case errors.Is(err, core.ErrInvalidTopic), errors.Is(err, core.ErrInvalidName), errors.Is(err, core.ErrNoQueue):
		return wire.BadFilter
	case errors.Is(err, core.ErrTooManyBindings), errors.Is(err, core.ErrOverLimit):
		return wire.QuotaExceeded
	case errors.Is(err, core.ErrForbidden):
		return wire.NotAuthorized
	}
	return wire.Unspecified
}

// reasonOf is the reason code of an error of the core.
func reasonOf(err error) wire.Reason {
	switch {
	case errors.Is(err, core.ErrInvalidTopic):
		return wire.BadTopic
	case errors.Is(err, core.ErrQueueFull), errors.Is(err, core.ErrDiskFull), errors.Is(err, core.ErrTooLarge), errors.Is(err, core.ErrInvalidArgument):
		return wire.QuotaExceeded
	case errors.Is(err, core.ErrStopped), errors.Is(err, core.ErrDraining), errors.Is(err, context.Canceled):
		return wire.ServerShuttingDown
	case errors.Is(err, core.ErrNotPrimary):
		return wire.ServerUnavailable
	case errors.Is(err, core.ErrForbidden):
		return wire.NotAuthorized
	}
	return wire.Unspecified
}

// coreError ends a connection with an error of the core.
func coreError(err error) error {
	return wire.Errorf(reasonOf(err), "the packet could not be carried out")
}

// reservedFilter tells whether a filter looks like one of a kind that there is not.
func reservedFilter(filter string) bool {
	first, _, _ := strings.Cut(filter, "/")
	return first == "$share" || first == "$queue"
}

// reservedTopic tells whether clients may not publish to a topic. Bridges of Mosquitto
// say below $SYS whether they are connected.
func reservedTopic(topic string) bool {
	if topic == "" || topic[0] != '$' || match.Matches("$SYS/broker/connection/+/state", topic) {
		return false
	}
	first, _, _ := strings.Cut(topic, "/")
	return first == "$SYS" || first == "$share" || first == "$queue"
}
