package core_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// settling is a request to settle a message, such as a delete or release, that has not completed yet.
type settling struct {
	h      *heldLease
	action core.SettleAction
	delay  time.Duration
	newest bool // the message has not been redelivered
	alive  bool // this is the latest delivery, and its lease has not ended
	toDead bool // the queue's dead-letter queue existed when the request was made
}

// choose picks up to n deliveries from the queue. About nine in ten still have an active lease.
func (w *crashDriver) choose(y *driverQueue, n int) []*heldLease {
	var live, old []*heldLease
	for _, p := range w.history.order {
		for _, h := range p.leases {
			switch {
			case h.queue != y.name || h.pending:
			case h.ended || h != p.newest():
				old = append(old, h)
			default:
				live = append(live, h)
			}
		}
	}
	var out []*heldLease
	for range n {
		from := &live
		if w.chance(10) {
			from = &old
		}
		if k := len(*from); k > 0 {
			i := w.rng.IntN(k)
			out = append(out, (*from)[i])
			*from = slices.Delete(*from, i, i+1)
		}
	}
	return out
}

// settlement picks a random settlement for the lease.
func (w *crashDriver) settlement(y *driverQueue, h *heldLease, actions ...core.SettleAction) (*settling, core.Settlement) {
	s := &settling{h: h, action: pick(w.rng, actions...)}
	if h.owner != nil && s.action == core.SettleExtend {
		s.action = core.SettleDelete // a session lease has no deadline to extend
	}
	switch s.action {
	case core.SettleExtend:
		s.delay = pick(w.rng, 0, time.Second, 10*time.Second, 30*time.Second)
	case core.SettleRelease:
		s.delay = pick(w.rng, 0, 0, 3*time.Second)
	}
	p, now := h.sentMessage, w.engine.Now()
	s.newest = p.newest() == h && !p.superseded && y.parked == 0
	s.alive = s.newest && !h.ended && (h.owner != nil || now < h.deadline)
	s.toDead = slices.ContainsFunc(w.queues, func(d *driverQueue) bool { return d.exists && d.name == y.cfg.Redelivery.DeadLetterQueue })
	w.note("  %v of %v receive %d delay %v newest=%t alive=%t", s.action, h.receipt.Ref, h.receipt.Receives, s.delay, s.newest, s.alive)
	if s.action == core.SettleDelete || s.action == core.SettleDeadLetter && y.cfg.Redelivery.DeadLetterQueue == "" {
		w.history.mayDrop(p)
	}
	h.pending = true
	if w.chance(50) {
		return s, core.Settlement{Receipt: h.receipt, Action: s.action, Delay: s.delay}
	}
	return s, core.Settlement{Handle: h.handle, Action: s.action, Delay: s.delay}
}

func (w *crashDriver) settle(y *driverQueue, n int, awaited bool) {
	chosen := w.choose(y, n)
	if len(chosen) == 0 {
		return
	}
	w.note("settle %s %d awaited=%t", y.name, len(chosen), awaited)
	ss, list := make([]*settling, len(chosen)), make([]core.Settlement, len(chosen))
	for i, h := range chosen {
		ss[i], list[i] = w.settlement(y, h, core.SettleDelete, core.SettleDelete, core.SettleDelete, core.SettleDelete, core.SettleDelete,
			core.SettleExtend, core.SettleRelease, core.SettleReject, core.SettleDeadLetter)
	}
	if ss[0].action == core.SettleDelete && w.chance(10) {
		list = append(list, list[0]) // the same receipt twice
		ss = append(ss, &settling{h: ss[0].h})
	}
	at, c := w.engine.Now(), w.client
	var errs []error
	var err error
	w.launch(awaited, func() { errs, err = c.Settle(context.Background(), y.name, list, nil) }, func() {
		switch {
		case errors.Is(err, core.ErrStopped):
			return
		case errors.Is(err, core.ErrNoQueue) && !y.exists:
			errs = slices.Repeat([]error{core.ErrNoMessage}, len(list))
			for _, s := range ss {
				s.alive = false
			}
		case err != nil || len(errs) != len(list):
			w.failf("Settle on queue %s returned %d results and error %w; want one result per settlement and no error", y.name, len(errs), err)
			return
		}
		for i, s := range ss {
			w.settled(y, s, errs[i], at)
		}
	})
}

// settled checks the result of one settlement.
func (w *crashDriver) settled(y *driverQueue, s *settling, err error, at int64) {
	h, ref := s.h, s.h.receipt.Ref
	h.pending = false
	w.tap.withLedgers(func(durable, head *ledger) {
		switch {
		case err == nil:
			err = w.checkSettled(y, s, at, durable)
		case s.alive:
			err = fmt.Errorf("settling an active lease returned %w", err)
		case errors.Is(err, core.ErrForeignReceipt):
			if s := durable.queue(durable.names[y.name]); s.id == h.receipt.Queue {
				break
			}
			err = nil
		case y.cfg.Kind != settings.KindFIFO && s.action == core.SettleDelete && y.exists:
			err = fmt.Errorf("a delete with an old receipt handle must succeed on a non-FIFO queue, but returned %w", err)
		case errors.Is(err, core.ErrNoMessage), errors.Is(err, core.ErrReceiptExpired), errors.Is(err, core.ErrNotInFlight):
			err = nil
		}
	})
	if err != nil {
		w.failf("settle action %d on message %v in queue %s: %w", s.action, ref, y.name, err)
	}
}

// checkSettled checks that an acknowledged settlement is durable.
func (w *crashDriver) checkSettled(y *driverQueue, s *settling, at int64, durable *ledger) error {
	if !s.newest {
		s.h.sentMessage.superseded = true // the message was redelivered, so the outcome is unpredictable
		return nil
	}
	h, ref := s.h, s.h.receipt.Ref
	lq := durable.queue(ref.QID)
	stored, st := lq.bodies[ref] != nil, lq.states[ref]
	switch s.action {
	case core.SettleDelete:
		h.ended = true
		h.sentMessage.deleted = ref
		if stored && lq.record != nil {
			return errors.New("still stored after an acknowledged delete")
		}
	case core.SettleExtend:
		h.deadline, h.ended = at+s.delay.Milliseconds(), false
		if st.Receives == h.receipt.Receives && y.cfg.Redelivery.AfterTimeout {
			h.deadline += backoff(&y.cfg.Redelivery, st.Failures)
		}
		if stored && st.Receives == h.receipt.Receives && st.VisibleAt != h.deadline {
			return fmt.Errorf("lease was extended until time %d, but its stored deadline is %d", h.deadline, st.VisibleAt)
		}
	case core.SettleRelease:
		h.ended = true
		if until := at + s.delay.Milliseconds(); stored && st.Receives == h.receipt.Receives && st.VisibleAt != until {
			return fmt.Errorf("released message should become visible at time %d, but the stored time is %d", until, st.VisibleAt)
		}
	case core.SettleReject:
		h.ended = true
	case core.SettleDeadLetter:
		h.ended = true
		if stored && lq.record != nil && s.toDead && s.alive {
			return errors.New("still in the source queue after dead-lettering")
		}
	}
	return nil
}

// transact commits random sends and settlements in one transaction.
func (w *crashDriver) transact(awaited bool) {
	tx := w.client.Begin()
	var ps []*sentMessage
	var queues []*driverQueue
	var deletes []core.Ref
	var ss []*settling
	var settledIn []*driverQueue
	sure := true
	w.note("transaction awaited=%t", awaited)
	for range 1 + w.rng.IntN(4) {
		y := w.anyQueue()
		p := w.newMessage(y)
		if y.cfg.Kind == settings.KindFIFO {
			p.msg.DedupID = p.msg.ID.String()
		}
		sure = sure && y.exists && y.cfg.MaxMessages == 0
		w.note("  send %v to %s", p.msg.ID, y.name)
		if err := tx.Publish(y.name, p.msg); err != nil {
			w.failf("transaction: %w", err)
		}
		ps, queues = append(ps, p), append(queues, y)
	}
	for range 1 + w.rng.IntN(2) {
		y := w.anyQueue()
		for _, h := range w.choose(y, 3) {
			s, settlement := w.settlement(y, h, core.SettleDelete, core.SettleDelete, core.SettleExtend, core.SettleRelease)
			sure = sure && s.alive && y.exists
			if s.action == core.SettleDelete && s.alive {
				deletes = append(deletes, h.receipt.Ref)
			}
			if err := tx.Settle(y.name, settlement); err != nil {
				w.failf("transaction: %w", err)
			}
			ss, settledIn = append(ss, s), append(settledIn, y)
		}
	}
	if w.chance(20) {
		sure = false
		w.note("  settle with an invalid receipt")
		if err := tx.Settle(w.anyQueue().name, core.Settlement{Handle: "none"}); err != nil {
			w.failf("transaction: %w", err)
		}
	}
	w.expectAtomic(ps, deletes)
	at := w.engine.Now()
	w.history.add(at, ps...)
	var out []core.Published
	var err error
	w.launch(awaited, func() { out, err = tx.Commit(context.Background()) }, func() {
		if err != nil && !errors.Is(err, core.ErrStopped) && sure {
			w.failf("transaction: %w", err)
		}
		w.transacted(ps, queues, out, err, at)
		for i, s := range ss {
			s.h.pending = errors.Is(err, core.ErrStopped)
			if err == nil {
				w.settled(settledIn[i], s, nil, at)
			}
		}
	})
}

// transacted checks the results of a transaction's sends.
func (w *crashDriver) transacted(ps []*sentMessage, queues []*driverQueue, out []core.Published, err error, at int64) {
	switch {
	case errors.Is(err, core.ErrStopped):
	case err != nil:
		w.history.mu.Lock()
		defer w.history.mu.Unlock()
		for _, p := range ps {
			p.lost = true
		}
	case len(out) != len(ps):
		w.failf("transaction returned %d results for %d sends", len(out), len(ps))
	default:
		for i, p := range ps {
			w.sent(queues[i], ps[i:i+1], out[i:i+1], nil, at)
			if p.lost {
				w.failf("transaction: send %d was reported as a duplicate", i)
			}
		}
	}
}

// checkIdle checks that the results of Stats and Peek match the expected contents of storage. It does nothing while
// operations are pending.
func (w *crashDriver) checkIdle(queues ...*driverQueue) {
	synctest.Wait()
	w.collectTasks()
	if !w.tap.idle() || len(w.tasks) > 0 {
		return
	}
	w.tap.paced.Store(false)
	defer w.tap.paced.Store(true)
	for _, y := range queues {
		if !y.exists {
			continue
		}
		w.note("verify %s", y.name)
		if err := w.verify(y); err != nil {
			w.failf("verify %s: %w", y.name, err)
		}
	}
}

func (w *crashDriver) verify(y *driverQueue) error {
	before := w.tap.submitted()
	st, err := w.client.Stats(context.Background(), y.name)
	if err != nil {
		return err
	}
	seen, err := w.peekAll(y)
	if err != nil {
		return err
	}
	synctest.Wait()
	if !w.tap.idle() || w.tap.submitted() != before {
		return nil // a timer or move task changed the state during the check
	}
	now := w.engine.Now()
	w.tap.withLedgers(func(l, _ *ledger) { err = w.compare(y, &st, seen, l, now) })
	return err
}

func (w *crashDriver) peekAll(y *driverQueue) (map[core.Seq]bool, error) {
	seen := map[core.Seq]bool{}
	var pos core.PeekPos
	for {
		page, next, err := w.client.Peek(context.Background(), y.name, pos, 20)
		if err != nil {
			return nil, err
		}
		for i := range page {
			if seen[page[i].Seq] {
				return nil, fmt.Errorf("peek returned message %v twice", page[i].ID)
			}
			seen[page[i].Seq] = true
		}
		if next == pos {
			return seen, nil
		}
		pos = next
	}
}

func (w *crashDriver) compare(y *driverQueue, st *core.QueueStats, seen map[core.Seq]bool, l *ledger, now int64) error {
	qid := l.names[y.name]
	s := l.queue(qid)
	const toleranceMS = core.LeaseTickMS + 2
	var bytes, leased, maxLeased, delayed, maxDelayed int64
	for r, m := range s.bodies {
		if !seen[r.Seq] {
			return fmt.Errorf("peek omitted stored message %v", r)
		}
		bytes += m.counted
		delivery, received := s.states[r]
		if hold := s.cfg.Delay.Milliseconds(); !received && hold > 0 && s.cfg.Kind == settings.KindFIFO {
			if m.at+hold > now {
				delayed++
				maxDelayed++
			}
		}
		if !received && r.Place.Kind == core.PlaceDelayed && int64(r.Place.N) > now-toleranceMS {
			maxDelayed++
			if int64(r.Place.N) > now {
				delayed++
			}
		}
		if delivery.VisibleAt > now-toleranceMS {
			maxLeased++
			if delivery.VisibleAt > now {
				leased++
			}
		}
	}
	for _, p := range w.history.order {
		h := p.newest()
		if h == nil || h.ended || h.queue != y.name || s.bodies[h.receipt.Ref] == nil {
			continue
		}
		_, recorded := s.states[h.receipt.Ref]
		if h.owner == nil && (recorded || h.deadline <= now-toleranceMS) {
			continue // skip a timed lease that was counted through its delivery record or has expired
		}
		maxLeased++
		if p.superseded || h.owner == nil && h.deadline <= now {
			continue
		}
		leased++
		if !recorded && now > h.at+core.RecordPostponeMS+1 {
			return fmt.Errorf("message %v has been in flight for %d ms, but its delivery record is still not stored", h.receipt.Ref, now-h.at)
		}
	}
	switch {
	case len(seen) != len(s.bodies):
		return fmt.Errorf("peek returned %d messages, want %d", len(seen), len(s.bodies))
	case st.Messages != int64(len(s.bodies)) || st.Bytes != bytes:
		return fmt.Errorf("stats report %d messages and %d bytes, want %d and %d", st.Messages, st.Bytes, len(s.bodies), bytes)
	case st.InFlight < leased || st.InFlight > maxLeased:
		return fmt.Errorf("stats report %d in flight, want %d to %d", st.InFlight, leased, maxLeased)
	case st.Delayed < delayed || st.Delayed > maxDelayed:
		return fmt.Errorf("stats report %d delayed, want %d to %d", st.Delayed, delayed, maxDelayed)
	}
	return nil
}

// drainAll checks that every remaining message can be received and deleted.
func (w *crashDriver) drainAll() {
	w.note("drain")
	for _, o := range slices.Clone(w.owners) {
		w.releaseOwner(o, false)
	}
	w.declareAll()
	// A delivery rate allows only a few messages per round, so the limit counts the rounds since the latest progress.
	const maxRounds = 200
	fewest := math.MaxInt
	for stalled := 0; stalled < maxRounds; stalled++ {
		time.Sleep(20 * time.Second)
		w.collectTasks()
		for _, y := range w.queues {
			w.drain(y)
		}
		left := 0
		w.tap.withLedgers(func(_, l *ledger) { left = len(l.where) })
		if left < fewest {
			fewest = left
			stalled = 0
		}
		if left == 0 || w.failed() != nil {
			w.drainSubs()
			w.purgeHistories()
			time.Sleep(2 * time.Minute) // wait for the rate-limited background task that deletes unused data
			w.checkReaped()
			w.checkIdle(w.queues...)
			w.checkTopics()
			w.checkMovesEnd()
			w.checkSchedules()
			return
		}
	}
	w.tap.withLedgers(func(_, l *ledger) {
		for id, r := range l.where {
			w.failf("message %v is stored at %v in queue %s but cannot be received", id, r, l.queue(r.QID).name)
		}
	})
}

func (w *crashDriver) drain(y *driverQueue) {
	for w.failed() == nil {
		r := received{driverQueue: y, o: &core.ReceiveOptions{Max: 10, Visibility: time.Minute}, launched: w.engine.Now(), racy: y.parked > 0}
		ds, err := w.client.Receive(context.Background(), y.name, *r.o, nil)
		if err != nil {
			w.failf("drain %s: %w", y.name, err)
		}
		if len(ds) == 0 {
			return
		}
		list := make([]core.Settlement, len(ds))
		for i := range ds {
			if err := w.received(&r, &ds[i]); err != nil {
				w.failf("while draining queue %s, the delivery of message %v was invalid: %w", y.name, ds[i].Receipt.Ref, err)
			}
			w.history.mayDrop(w.history.message(ds[i].ID))
			list[i].Receipt = ds[i].Receipt
		}
		errs, err := w.client.Settle(context.Background(), y.name, list, nil)
		if err := errors.Join(append(errs, err)...); err != nil {
			w.failf("drain %s: %w", y.name, err)
		}
	}
}
