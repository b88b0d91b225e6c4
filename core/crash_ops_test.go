package core_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// step performs one random action.
func (w *crashDriver) step() {
	switch n := w.rng.IntN(1000); {
	case n < 12:
		w.crash()
	case n < 16:
		w.restart()
	case n < 120:
		w.sleep()
	case n < 150:
		w.checkIdle(w.anyQueue(), w.anyQueue())
		w.checkTopics()
	case n < 154:
		w.endQueue(w.anyQueue(), w.chance(50), true)
	case n < 170:
		w.recreateQueue()
	case n < 171:
		w.churn(w.anyQueue())
	case n < 191:
		w.move(w.chance(60))
	case n < 200:
		w.replay()
	case n < 420:
		w.operateTopics(w.chance(60))
	default:
		w.operate(w.chance(70))
	}
	w.collectTasks()
}

// operate performs one random queue operation.
func (w *crashDriver) operate(awaited bool) {
	switch n := w.rng.IntN(100); {
	case n < 38:
		w.send(w.anyQueue(), 1+w.rng.IntN(2)*w.rng.IntN(10), awaited)
	case n < 62:
		w.receive(w.anyQueue(), pick(w.rng, 1, 1, 3, 10), awaited, nil)
	case n < 70:
		w.receive(w.anyQueue(), pick(w.rng, 1, 1, 3, 10), awaited, pick(w.rng, w.owners...))
	case n < 90:
		w.settle(w.anyQueue(), pick(w.rng, 1, 1, 3, 10), awaited)
	case n < 94:
		w.transact(awaited)
	case n < 97:
		w.releaseOwner(pick(w.rng, w.owners...), w.chance(40))
	default:
		w.configure(w.anyQueue(), awaited)
	}
}

func (w *crashDriver) anyQueue() *driverQueue { return pick(w.rng, w.queues...) }

func (w *crashDriver) sleep() {
	d := pick(w.rng, time.Millisecond, 5*time.Millisecond, 20*time.Millisecond, 60*time.Millisecond, 120*time.Millisecond,
		time.Second, 4*time.Second, 35*time.Second)
	if w.chance(4) {
		d = pick(w.rng, 3*time.Minute, 6*time.Minute, 20*time.Minute)
	}
	d = d/2 + time.Duration(w.rng.Int64N(int64(d)))
	w.note("sleep %v", d)
	time.Sleep(d)
}

// newMessage returns a random message whose body starts with its ID.
func (w *crashDriver) newMessage(y *driverQueue) *sentMessage {
	var id core.MessageID
	binary.BigEndian.PutUint64(id[:], w.rng.Uint64())
	binary.BigEndian.PutUint64(id[8:], uint64(len(w.history.order)+1))
	m := core.Message{ID: id, Priority: message.PriorityOf(uint8(w.rng.IntN(10))), Origin: core.OriginSQS}
	m.Body = append([]byte(id.String()), make([]byte, pick(w.rng, 0, 10, 100, 400, 1500))...)
	for i := 36; i < len(m.Body); i++ {
		m.Body[i] = byte(w.rng.Uint32())
	}
	for i := range w.rng.IntN(3) {
		m.Attributes = append(m.Attributes, core.Attribute{Name: fmt.Sprint("a", i), Type: "String", Value: []byte(id.String())})
	}
	if y.cfg.Kind == settings.KindFIFO || w.chance(20) {
		m.Group = fmt.Sprint("g", w.rng.IntN(4))
	}
	if y.cfg.Kind != settings.KindFIFO && w.chance(12) {
		m.Delay = pick(w.rng, 50*time.Millisecond, 2*time.Second, time.Minute)
	}
	if w.chance(5) {
		m.TTL = pick(w.rng, time.Second, 30*time.Second)
	}
	if y.cfg.Kind == settings.KindFIFO && !(y.cfg.ContentDedup && w.chance(30)) {
		m.DedupID = fmt.Sprint("d", w.rng.IntN(60))
		switch n := w.rng.IntN(10); {
		case n < 4:
			m.DedupID = id.String()
		case n < 7 && y.lastID != "":
			m.DedupID = y.lastID // reuse the previous send's ID; that send is probably not durable yet
		}
		y.lastID = m.DedupID
	}
	return &sentMessage{msg: m, queue: y.name}
}

// dedupKey returns the deduplication key of m, or "" if the queue does not deduplicate.
func (y *driverQueue) dedupKey(m *core.Message) string {
	if y.cfg.Kind != settings.KindFIFO {
		return ""
	}
	key := "id " + m.DedupID
	if m.DedupID == "" {
		key = "body " + string(m.Body)
	}
	if y.cfg.DedupScope == settings.DedupGroup {
		key += " of " + m.Group
	}
	return key
}

func (w *crashDriver) send(y *driverQueue, n int, awaited bool) {
	ps := make([]*sentMessage, n)
	msgs := make([]core.Message, len(ps))
	for i := range ps {
		ps[i] = w.newMessage(y)
		ps[i].msg.NonPersistent = ps[0].msg.ID[0]%2 == 0 // for half of the sends
		msgs[i] = ps[i].msg
	}
	if y.cfg.Kind != settings.KindFIFO {
		w.expectAtomic(ps, nil)
	}
	at, c := w.engine.Now(), w.client
	w.history.add(at, ps...)
	var out []core.Published
	var err error
	w.note("send %s %d messages awaited=%t", y.name, len(ps), awaited)
	w.launch(awaited, func() { out, err = c.Publish(context.Background(), y.name, msgs, nil) }, func() {
		w.sent(y, ps, out, err, at)
	})
}

// expectAtomic records that the sends and deletes must commit in one Change.
func (w *crashDriver) expectAtomic(ps []*sentMessage, deletes []core.Ref) {
	w.txs++
	plan := &txPlan{deletes: deletes}
	for _, p := range ps {
		p.tx = w.txs
		plan.sends = append(plan.sends, p.msg.ID)
	}
	w.history.mu.Lock()
	w.history.txs[w.txs] = plan
	w.history.mu.Unlock()
}

// sent checks the result of sends issued at the given time.
func (w *crashDriver) sent(y *driverQueue, ps []*sentMessage, out []core.Published, err error, at int64) {
	switch {
	case errors.Is(err, core.ErrStopped):
		return
	case errors.Is(err, core.ErrNoQueue) && !y.exists, errors.Is(err, core.ErrQueueFull) && y.cfg.MaxMessages > 0:
		w.history.mu.Lock()
		defer w.history.mu.Unlock()
		for _, p := range ps {
			p.lost = true
		}
		return
	case err != nil || len(out) != len(ps):
		w.failf("send to %s returned %d results and error %w; want one result per message and no error", y.name, len(out), err)
		return
	}
	w.tap.withLedgers(func(durable, head *ledger) {
		for i, p := range ps {
			if err := w.sentOne(y, p, &out[i], at, durable, head); err != nil {
				w.failf("send of %v to %s: %w", p.msg.ID, y.name, err)
			}
		}
	})
}

func (w *crashDriver) sentOne(y *driverQueue, p *sentMessage, pub *core.Published, at int64, durable, head *ledger) error {
	key := y.dedupKey(&p.msg)
	var first *dedupSend
	for i := range y.dedup {
		if d := &y.dedup[i]; d.key == key && at-d.at < (5*time.Minute).Milliseconds() {
			first = d
		}
	}
	if pub.Duplicate {
		p.lost = true
		if first == nil || first.id != pub.ID {
			return fmt.Errorf("the send was reported as a duplicate of message %v, but the first send with its deduplication ID was %+v", pub.ID, first)
		}
		return isDurable(durable, head, first.id)
	}
	if key != "" && first != nil {
		return fmt.Errorf("message was stored although it duplicates %v, sent %d ms earlier", first.id, at-first.at)
	}
	if key != "" {
		y.dedup = append(y.dedup, dedupSend{key: key, id: p.msg.ID, at: at})
	}
	if pub.ID != p.msg.ID {
		return fmt.Errorf("the send was acknowledged with the wrong message ID %v", pub.ID)
	}
	if ref, ok := durable.where[pub.ID]; ok && ref.Seq != pub.Seq && durable.queue(ref.QID).name == y.name {
		return fmt.Errorf("the send was acknowledged with sequence number %d, but the message is stored at %v", pub.Seq, ref)
	}
	return isDurable(durable, head, p.msg.ID)
}

// isDurable returns an error if the message has been submitted but is not yet durable.
func isDurable(durable, head *ledger, id core.MessageID) error {
	_, stored := durable.where[id]
	ref, submitted := head.where[id]
	if submitted && !stored {
		return fmt.Errorf("send was acknowledged before %v was durable", ref)
	}
	return nil
}

// churn sends, receives and settles many messages. The volume forces the queue to read messages back from storage and
// to advance its stored cursors.
func (w *crashDriver) churn(y *driverQueue) {
	for range 20 {
		w.send(y, 90, w.chance(50))
		w.receive(y, 100, true, nil)
		w.settle(y, 100, w.chance(50))
	}
}

// receive receives up to limit messages. With an owner, the leases last as long as the owner's session. Without an
// owner, the leases end after a visibility timeout.
func (w *crashDriver) receive(y *driverQueue, limit int, awaited bool, owner *core.Owner) {
	o := core.ReceiveOptions{Max: limit, Owner: owner}
	o.Visibility = pick(w.rng, 0, 0, 200*time.Millisecond, 5*time.Second, 20*time.Second)
	if w.chance(3) {
		o.Visibility = core.Immediately
	}
	if w.chance(10) {
		o.MaxBytes = 1000
	}
	if w.chance(25) {
		o.Selector = pick(w.rng, w.selectors...)
	}
	if !awaited && w.chance(40) {
		o.Wait = pick(w.rng, 10*time.Millisecond, time.Second, 10*time.Second)
	}
	racy := y.parked > 0 || o.Wait > 0
	y.received++
	n := y.received
	if !awaited {
		y.parked++
	}
	launched, c := w.engine.Now(), w.client
	var out []core.Delivery
	var err error
	w.note("receive %s max=%d visibility=%v owner=%t wait=%v selector=%q awaited=%t", y.name, o.Max, o.Visibility, owner != nil, o.Wait, o.Selector.Text(), awaited)
	w.launch(awaited, func() { out, err = c.Receive(context.Background(), y.name, o, nil) }, func() {
		if !awaited {
			y.parked--
		}
		switch {
		case errors.Is(err, core.ErrStopped):
		case errors.Is(err, core.ErrNoQueue) && (!y.exists || !awaited):
		case errors.Is(err, context.Canceled) && owner != nil && !slices.Contains(w.owners, owner):
		case err != nil:
			w.failf("receive from %s: %w", y.name, err)
		default:
			r := received{driverQueue: y, o: &o, launched: launched, racy: racy || y.parked > 0 || n != y.received}
			for i := range out {
				if err := w.received(&r, &out[i]); err != nil {
					w.failf("queue %s made an invalid delivery of message %v (stored at %v): %w", y.name, out[i].ID, out[i].Receipt.Ref, err)
				}
			}
		}
	})
}

// selectsPriority reports whether the selector matches a message with the given priority. The selectors in this test
// look at no other field.
func selectsPriority(s *selector.Selector, priority uint8) bool {
	return s.Match(func(string) (selector.Value, bool) { return selector.Int(int64(priority)), true }, new(selector.MaxCost))
}

// received describes the Receive call that returned a delivery.
type received struct {
	driverQueue *driverQueue
	o           *core.ReceiveOptions
	launched    int64
	racy        bool // other receives may have run concurrently
}

// received checks a delivery and records its lease.
func (w *crashDriver) received(r *received, d *core.Delivery) error {
	p := w.history.message(d.ID)
	if p == nil {
		return errors.New("message was never sent")
	}
	if err := p.sameAs(&d.Stored); err != nil {
		return err
	}
	ref := d.Receipt.Ref
	w.note("  got %v of %s, receive %d, until %d", ref, d.Body[:8], d.State.Receives, d.State.VisibleAt)
	switch {
	case p.deleted == ref:
		return errors.New("delivered after its delete was acknowledged")
	case r.o.Selector != nil && !selectsPriority(r.o.Selector, d.Priority):
		return fmt.Errorf("delivered a message with priority %d, which does not match the selector %q", d.Priority, r.o.Selector.Text())
	case d.ExpiresAt != 0 && d.ExpiresAt <= r.launched:
		return fmt.Errorf("message expired at %d but was delivered at %d", d.ExpiresAt, r.launched)
	case ref.Place.Kind == core.PlaceDelayed && int64(ref.Place.N) > w.engine.Now():
		return fmt.Errorf("message was delivered before its due time %d", ref.Place.N)
	case d.State.Receives > 1 && !d.Redelivered:
		return fmt.Errorf("message has receive count %d but is not flagged as redelivered", d.State.Receives)
	}
	if p.at != ref {
		p.at, p.minReceives, p.sessionRun = ref, 0, 0
	}
	if p.sessionRun != 0 && p.sessionRun != w.restarts+1 && !d.Redelivered {
		return errors.New("delivered to a session before the crash, but not flagged as redelivered")
	}
	if d.State.Receives <= p.minReceives && !r.racy {
		return fmt.Errorf("delivered with receive count %d after an earlier delivery with count %d", d.State.Receives, p.minReceives)
	}
	if err := w.checkLease(r, p, d); err != nil {
		return err
	}
	h := &heldLease{
		sentMessage: p, queue: r.driverQueue.name, batch: r, receipt: d.Receipt, deadline: d.State.VisibleAt, owner: r.o.Owner, at: w.engine.Now(),
		handle: string(w.client.AppendHandle(nil, d.Receipt)),
	}
	p.superseded = p.superseded && r.racy || p.selected
	if d.State.Receives < p.minReceives {
		h.ended = true // a newer delivery was already seen, so this lease is over
		p.leases = slices.Insert(p.leases, 0, h)
		return nil
	}
	if h.owner != nil && !slices.Contains(w.owners, h.owner) {
		h.ended = true // the session ended before the driver processed the receive's result
	}
	p.minReceives = d.State.Receives
	p.leases = append(p.leases, h)
	if h.owner != nil {
		p.sessionRun = w.restarts + 1
		w.history.toSession(ref)
	}
	return nil
}

// checkLease checks two things about a delivery:
//   - A persistent message, and the delivery record if one is required, were durable before the delivery.
//   - No live session still holds the message or, on a FIFO queue, its message group.
func (w *crashDriver) checkLease(r *received, p *sentMessage, d *core.Delivery) (err error) {
	ref, cfg := d.Receipt.Ref, &r.driverQueue.cfg
	w.tap.withLedgers(func(durable, head *ledger) {
		mayBeEarly := p.msg.NonPersistent && p.queue == r.driverQueue.name && ref.Place.Kind == core.PlaceTail
		if !mayBeEarly && head.where[d.ID] == ref && durable.where[d.ID] != ref {
			err = errors.New("delivered before it was durable")
			return
		}
		s := durable.queue(ref.QID)
		if s.bodies[ref] == nil || s.state == nil {
			return // deleted since the delivery
		}
		if st := s.states[ref]; r.o.Owner == nil && (cfg.DeliveryRecords == settings.DeliveryRecordsSync || cfg.Kind == settings.KindFIFO) && st.Receives < d.State.Receives {
			err = fmt.Errorf("message was delivered (receive count %d) before its delivery record was durable", d.State.Receives)
		}
		st, bad := core.DecodeQueueState(s.state)
		if bad != nil || r.o.Owner != nil && st.Watermark <= ref.Seq {
			err = fmt.Errorf("message was delivered to a session before the queue's stored watermark (%d) exceeded the message's sequence number (error decoding the queue state: %w)", st.Watermark, bad)
		}
	})
	if err != nil {
		return err
	}
	for _, other := range w.history.order {
		h := other.newest()
		if h == nil || h.owner == nil || h.ended || h.pending || other.superseded || h.queue != r.driverQueue.name {
			continue
		}
		if other == p && h.receipt.Ref == ref && d.State.Receives > h.receipt.Receives {
			return fmt.Errorf("message was redelivered while a live session still holds an earlier delivery (receive count %d)", h.receipt.Receives)
		}
		if cfg.Kind == settings.KindFIFO && other.msg.Group == p.msg.Group && h.receipt.Ref.QID == ref.QID &&
			h.batch != r && h.receipt.Ref.Seq < ref.Seq && !r.racy {
			return fmt.Errorf("delivered although a live session holds message %v of the same group", h.receipt.Ref)
		}
	}
	return nil
}

// releaseOwner ends a session and begins another.
func (w *crashDriver) releaseOwner(o *core.Owner, abnormal bool) {
	w.note("release owner abnormal=%t", abnormal)
	if err := o.Release(allFailed(abnormal)); err != nil {
		w.failf("release owner: %w", err)
	}
	for _, p := range w.history.order {
		for _, h := range p.leases {
			if h.owner == o {
				h.ended = true
			}
		}
	}
	i := slices.Index(w.owners, o)
	w.owners[i] = w.client.NewOwner()
}

// endQueue purges or deletes a queue.
func (w *crashDriver) endQueue(y *driverQueue, purge, awaited bool) {
	if !y.exists {
		return
	}
	w.history.mayEnd(y.name)
	if !purge {
		w.history.mayEnd(settings.HistoryPrefix + y.name)
	}
	c := w.client
	var err error
	w.note("end %s purge=%t awaited=%t", y.name, purge, awaited)
	w.launch(awaited, func() {
		if purge {
			err = c.Purge(context.Background(), y.name)
		} else {
			err = c.Delete(context.Background(), y.name)
		}
	}, func() {
		if errors.Is(err, core.ErrStopped) {
			return
		}
		if err != nil {
			w.failf("purge or delete %s: %w", y.name, err)
		}
		w.ended(y, purge)
	})
}

// ended checks the state after an acknowledged purge or delete.
func (w *crashDriver) ended(y *driverQueue, purge bool) {
	y.exists, y.dedup = purge, nil
	w.history.mu.Lock()
	delete(w.history.endRequested, y.name)
	delete(w.history.endRequested, settings.HistoryPrefix+y.name)
	w.history.mu.Unlock()
	w.tap.withLedgers(func(l, _ *ledger) {
		qid, ok := l.names[y.name]
		if ok != purge {
			w.failf("the name %s maps to queue ID %d in storage; a purge must keep the name and a delete must remove it", y.name, qid)
		}
		if !purge && l.names[settings.HistoryPrefix+y.name] != 0 {
			w.failf("the deleted queue %s has left its history behind", y.name)
		}
		for _, p := range w.history.order {
			if h := p.newest(); h != nil && h.queue == y.name && h.receipt.Ref.QID != qid {
				h.ended = true
			}
		}
	})
}

// recreateQueue picks one of the deleted queues and creates it again.
func (w *crashDriver) recreateQueue() {
	for _, y := range w.queues {
		if !y.exists {
			w.declare(y, true)
			return
		}
	}
}

// configure randomly changes a queue's visibility timeout and the number of receives after which it dead-letters a
// message.
func (w *crashDriver) configure(y *driverQueue, awaited bool) {
	if !y.exists {
		return
	}
	visibility := pick(w.rng, time.Second, 10*time.Second, 30*time.Second)
	limit := 1 + w.rng.IntN(4)
	y.configs++
	n, c := y.configs, w.client
	var q core.Queue
	var err error
	w.note("configure %s awaited=%t", y.name, awaited)
	w.launch(awaited, func() {
		q, err = c.Configure(context.Background(), y.name, func(cfg *settings.QueueConfig) error {
			cfg.VisibilityTimeout = visibility
			if cfg.Redelivery.MaxReceives > 0 {
				cfg.Redelivery.MaxReceives = limit
			}
			return nil
		})
	}, func() {
		if errors.Is(err, core.ErrStopped) {
			return
		}
		if err != nil {
			w.failf("configure %s: %w", y.name, err)
			return
		}
		if n != y.configs {
			return // superseded by a later Configure
		}
		y.cfg = q.Config
		w.tap.withLedgers(func(l, _ *ledger) {
			if got := l.queue(q.QID).cfg.VisibilityTimeout; got != visibility {
				w.failf("configure %s: visibility timeout %v is stored, want %v", y.name, got, visibility)
			}
		})
	})
}
