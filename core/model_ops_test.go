package core_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"pgregory.net/rapid"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// actions returns the operations that the test chooses from at random. Some are listed several times ("send 2") so that
// they are chosen more often.
func (r *modelRun) actions() map[string]func(*rapid.T) {
	return map[string]func(*rapid.T){
		"send": r.opSend, "send 2": r.opSend, "send 3": r.opSend,
		"receive": r.opReceive, "receive 2": r.opReceive, "receive 3": r.opReceive,
		"settle": r.opSettle, "settle 2": r.opSettle, "settle 3": r.opSettle,
		"wait": r.opWait, "cancel": r.opCancel,
		"advance": r.opAdvance, "advance 2": r.opAdvance, "advance far": r.opAdvanceFar,
		"declare": r.opDeclare, "configure": r.opConfigure, "purge": r.opPurge, "drop": r.opDrop,
		"bind": r.opBind, "bind all": r.opBindAll, "unbind": r.opUnbind, "publish": r.opPublish, "publish 2": r.opPublish,
		"select": r.opSelect, "tx": r.opTx, "session": r.opSession, "restart": r.opRestart,
		"replay": r.opReplay, "task": r.opTask,
		"trim": func(*rapid.T) {
			core.Trim(r.n.engine)
			for _, q := range r.queues {
				q.cold = true // Trim may have evicted the queue from memory
				q.deliveries = nil
			}
		},
	}
}

// halves returns a random duration that ends in half a second, such as 0.5s or 3.5s. The test advances the clock by
// whole seconds, so a lease of this length never expires at the moment the model is verified.
func halves(t *rapid.T, label string, limit int) time.Duration {
	return time.Duration(rapid.IntRange(0, limit).Draw(t, label))*time.Second + 500*time.Millisecond
}

// config generates a random queue configuration.
func (r *modelRun) config(t *rapid.T, kind settings.QueueKind) settings.QueueConfig {
	cfg := settings.DefaultQueueConfig(kind)
	cfg.VisibilityTimeout = halves(t, "visibility", 8)
	cfg.ContentDedup = rapid.Bool().Draw(t, "content dedup")
	if rapid.IntRange(0, 3).Draw(t, "group scope") == 0 {
		cfg.DedupScope = settings.DedupGroup
	}
	if rapid.IntRange(0, 3).Draw(t, "delayed") == 0 {
		cfg.Delay = halves(t, "delay", 4)
	}
	cfg.Retention = rapid.SampledFrom([]time.Duration{0, settings.DefaultRetention, 20*time.Second + 500*time.Millisecond, 90*time.Second + 500*time.Millisecond}).Draw(t, "retention")
	if r.p.pad > 0 {
		cfg.Retention = settings.DefaultRetention
	}
	if rapid.IntRange(0, 5).Draw(t, "bounded") == 0 {
		cfg.MaxMessages = int64(rapid.IntRange(1, 20).Draw(t, "max messages"))
		if r.p.pad == 0 {
			cfg.Overflow = settings.Overflow(rapid.IntRange(0, 1).Draw(t, "overflow"))
		}
	}
	if r.p.pad == 0 && rapid.Bool().Draw(t, "redelivery") {
		p := &cfg.Redelivery
		p.MaxReceives = rapid.IntRange(1, 4).Draw(t, "max receives")
		p.DeadLetterQueue = rapid.SampledFrom([]string{"", "a", "b", "c", "d"}).Draw(t, "dlq")
		p.ClientTarget = p.DeadLetterQueue
		p.InitialDelay = rapid.SampledFrom([]time.Duration{0, 500 * time.Millisecond, 1500 * time.Millisecond}).Draw(t, "initial delay")
		p.Multiplier = rapid.SampledFrom([]float64{0, 3}).Draw(t, "multiplier")
		p.AfterTimeout = rapid.Bool().Draw(t, "backoff after timeout")
		cfg.ExpiredToDLQ = rapid.Bool().Draw(t, "expired to dlq")
	}
	if rapid.IntRange(0, 3).Draw(t, "delivery_records") == 0 {
		cfg.DeliveryRecords = settings.DeliveryRecordsSync
	}
	cfg.History = rapid.SampledFrom([]time.Duration{week, week, 0}).Draw(t, "history")
	if r.p.pad == 0 && rapid.IntRange(0, 3).Draw(t, "paced") == 0 { // a backlog of large messages is slow to verify
		cfg.DeliveryRate = rapid.SampledFrom([]string{"30/m", "3/s", "50/s"}).Draw(t, "rate")
	}
	return cfg
}

func (r *modelRun) queue(t *rapid.T) *mQueue { return rapid.SampledFrom(r.queues).Draw(t, "queue") }

func (r *modelRun) opDeclare(t *rapid.T) {
	q := r.queue(t)
	kind := rapid.SampledFrom([]settings.QueueKind{settings.KindStandard, settings.KindStandard, settings.KindFIFO, settings.KindPriority}).Draw(t, "kind")
	cfg := r.config(t, kind)
	info, created, err := r.n.client.Declare(r.t.Context(), q.name, cfg)
	if err != nil || created == q.exists {
		r.failf("Declare(%s) returned created=%v, error %v; want no error, and created=true only for a new queue", q.name, created, err)
	}
	if !created {
		if info.ID != q.info.ID || info.Config.Kind != q.cfg().Kind {
			r.failf("redeclaring the existing queue %s returned %+v, want %+v", q.name, info, q.info)
		}
		return
	}
	r.note("  %s: %+v", q.name, info.Config)
	q.exists, q.info, q.cold = true, info, false
}

func (r *modelRun) opConfigure(t *rapid.T) {
	q := r.queue(t)
	if !q.exists {
		return
	}
	r.verify()
	cfg := r.config(t, q.cfg().Kind)
	info, err := r.n.client.Configure(r.t.Context(), q.name, func(c *settings.QueueConfig) error {
		*c = cfg
		return nil
	})
	if err != nil {
		r.failf("configure %s: %v", q.name, err)
	}
	r.note("  %s: %+v", q.name, info.Config)
	q.configured(info)
}

func (r *modelRun) opPurge(t *rapid.T) {
	q := r.queue(t)
	if rapid.IntRange(0, 3).Draw(t, "really") != 0 {
		return
	}
	client := r.n.client
	byOperator := rapid.Bool().Draw(t, "by operator")
	if byOperator {
		client = r.operator()
	}
	err := client.Purge(r.t.Context(), q.name)
	if !q.exists {
		r.wantErr("purge", err, core.ErrNoQueue)
		return
	}
	r.wantErr("purge", err, nil)
	r.note("  %s purged", q.name)
	for _, m := range q.msgs {
		r.forgetReceipts(m)
	}
	r.clearQueue(q)
	if byOperator {
		clear(q.entries)
	}
	q.cold = false
}

func (r *modelRun) opDrop(t *rapid.T) {
	q := r.queue(t)
	if rapid.IntRange(0, 3).Draw(t, "really") != 0 {
		return
	}
	err := r.n.client.Delete(r.t.Context(), q.name)
	if !q.exists {
		r.wantErr("drop", err, core.ErrNoQueue)
		return
	}
	r.wantErr("drop", err, nil)
	r.note("  %s dropped", q.name)
	q.bound = nil
	for _, m := range q.msgs {
		r.forgetReceipts(m)
	}
	r.clearQueue(q)
	clear(q.entries)
	q.deliveries = nil
	q.exists = false
}

func (r *modelRun) wantErr(what string, got, want error) {
	if !errors.Is(got, want) && got != want {
		r.failf("%s: error %v, want %v", what, got, want)
	}
}

// message generates a random message for q.
func (r *modelRun) message(t *rapid.T, q *mQueue) core.Message {
	r.bodies++
	m := core.Message{Body: fmt.Appendf(nil, "m%d", r.bodies), Priority: message.PriorityOf(uint8(rapid.IntRange(0, 9).Draw(t, "priority")))}
	if q.exists && q.fifo() || rapid.IntRange(0, 3).Draw(t, "grouped") == 0 {
		m.Group = rapid.SampledFrom([]string{"x", "y", "z"}).Draw(t, "group")
	}
	if rapid.Bool().Draw(t, "has id") {
		m.DedupID = rapid.SampledFrom([]string{"1", "2", "3", "4", "5", "6", "7", "8"}).Draw(t, "id")
	}
	if rapid.IntRange(0, 3).Draw(t, "delayed") == 0 && q.exists && !q.fifo() {
		m.Delay = rapid.SampledFrom([]time.Duration{core.Immediately, 500 * time.Millisecond, 2500 * time.Millisecond, 7500 * time.Millisecond}).Draw(t, "delay")
	}
	if q.cfg().History != 0 && rapid.IntRange(0, 15).Draw(t, "large") == 15 { // a history makes this a shared body
		m.Body = append(m.Body, bytes.Repeat([]byte("."), 4<<10)...)
	}
	if r.p.pad > 0 {
		m.Attributes = []core.Attribute{{Name: "pad", Value: make([]byte, r.p.pad)}}
	} else if rapid.IntRange(0, 7).Draw(t, "expires") == 0 {
		m.TTL = halves(t, "ttl", 12)
	}
	return m
}

func (r *modelRun) messages(t *rapid.T, q *mQueue) []core.Message {
	msgs := make([]core.Message, rapid.IntRange(1, 5).Draw(t, "messages"))
	nonPersistent := rapid.Bool().Draw(t, "non-persistent")
	for i := range msgs {
		msgs[i] = r.message(t, q)
		msgs[i].NonPersistent = nonPersistent
	}
	return msgs
}

func (r *modelRun) opSend(t *rapid.T) {
	q := r.queue(t)
	msgs := r.messages(t, q)
	fresh, want := r.sendResult(q, msgs)
	var out []core.Published
	var err error
	if rapid.IntRange(0, 3).Draw(t, "async") == 0 {
		done := make(chan error, 1)
		err = r.n.client.PublishAsync(q.name, msgs, func(p []core.Published, err error) {
			out = p
			done <- err
		})
		if err == nil {
			err = <-done
		}
	} else {
		out, err = r.n.client.Publish(r.t.Context(), q.name, msgs, nil)
	}
	r.wantErr("send to "+q.name, err, want)
	if err == nil {
		r.sent(q, msgs, fresh, out)
	}
}

// dedupKeyOf returns the deduplication key of m in the given scope.
func dedupKeyOf(scope settings.DedupScope, m *core.Message) string {
	id := m.DedupID
	if id == "" {
		sum := sha256.Sum256(m.Body)
		id = hex.EncodeToString(sum[:])
	}
	if scope == settings.DedupGroup {
		return "group " + m.Group + " " + id
	}
	return "queue " + id
}

// original returns the earlier send that m duplicates. Within one message group, a retry is a duplicate even if the
// queue's deduplication scope has changed in between. Across groups, a message is a duplicate only if the scope was
// settings.DedupQueue for both sends.
func (q *mQueue) original(m *core.Message, now int64) (mDedup, bool) {
	for _, scope := range []settings.DedupScope{settings.DedupGroup, q.cfg().DedupScope} {
		if d, ok := q.dedup[dedupKeyOf(scope, m)]; ok && now-d.sentAt < (5*time.Minute).Milliseconds() {
			return d, true
		}
	}
	return mDedup{}, false
}

// sendResult predicts the result of a send: which messages pass deduplication, and which error is returned.
func (r *modelRun) sendResult(q *mQueue, msgs []core.Message) (fresh []bool, err error) {
	if !q.exists {
		return nil, core.ErrNoQueue
	}
	fresh = make([]bool, len(msgs))
	seen := make(map[string]bool)
	n := 0
	for i := range msgs {
		m := &msgs[i]
		fresh[i] = true
		if q.fifo() {
			if m.DedupID == "" && !q.cfg().ContentDedup {
				return nil, core.ErrMissingDedupID
			}
			key := dedupKeyOf(q.cfg().DedupScope, m)
			_, known := q.original(m, r.now())
			fresh[i] = !seen[key] && !known
			seen[key] = seen[key] || fresh[i] // a duplicate records no key
		}
		if fresh[i] {
			n++
		}
	}
	if limit := q.cfg().MaxMessages; limit > 0 && n > 0 && q.cfg().Overflow == settings.OverflowReject {
		// An expired message counts toward the limit until the engine removes it. Find out which ones it has removed.
		r.verify()
		if int64(len(q.msgs)+n) > limit {
			return nil, core.ErrQueueFull
		}
	}
	return fresh, nil
}

// sent checks the results of a send and adds the messages to the model.
func (r *modelRun) sent(q *mQueue, msgs []core.Message, fresh []bool, out []core.Published) {
	if len(out) != len(msgs) {
		r.failf("send of %d messages has %d results", len(msgs), len(out))
	}
	now := r.now()
	for i := range msgs {
		m, p := &msgs[i], out[i]
		if p.Duplicate == fresh[i] {
			r.failf("send of %s to %s returned Duplicate=%v, want the opposite", m.Body, q.name, p.Duplicate)
		}
		if p.Duplicate {
			if d, _ := q.original(m, now); p.ID != d.id || p.Seq != d.seq {
				r.failf("sending the duplicate %s returned %v, want the ID and sequence number of the original send %v", m.Body, p, d)
			}
			continue
		}
		r.add(q, m, p, now)
	}
}

func (r *modelRun) add(q *mQueue, m *core.Message, p core.Published, now int64) {
	if n := len(q.msgs); n > 0 && q.msgs[n-1].seq >= p.Seq || slices.ContainsFunc(r.byID[p.ID], func(m *mMessage) bool { return m.q == q && m.seq != 0 }) {
		r.failf("new message %s got sequence number %d and ID %v, want a higher number than any in the queue and an unused ID", m.Body, p.Seq, p.ID)
	}
	mm := &mMessage{
		id: p.ID, seq: p.Seq, body: string(m.Body), group: m.Group, dedupID: m.DedupID, priority: m.Priority.Level(),
		sentAt: now, status: mReady, size: int64(len(m.Body)), attributes: len(m.Attributes),
	}
	for _, a := range m.Attributes {
		mm.size += int64(len(a.Name) + len(a.Value))
	}
	if m.TTL > 0 {
		mm.expires = now + m.TTL.Milliseconds()
	}
	delay := m.Delay
	if delay == 0 {
		delay = q.cfg().Delay
	}
	switch {
	case q.fifo():
		if m.DedupID == "" {
			sum := sha256.Sum256(m.Body)
			mm.dedupID = hex.EncodeToString(sum[:])
		}
		d := mDedup{id: p.ID, seq: p.Seq, sentAt: now}
		q.dedup[dedupKeyOf(settings.DedupGroup, m)], q.dedup[dedupKeyOf(q.cfg().DedupScope, m)] = d, d
	case delay > 0:
		mm.due = now + delay.Milliseconds()
	}
	q.insert(mm)
	r.note("  %s: %v", q.name, mm)
	r.byID[p.ID] = append(r.byID[p.ID], mm)
}

func (r *modelRun) options(t *rapid.T) (core.ReceiveOptions, *mOwner) {
	o := core.ReceiveOptions{Max: rapid.IntRange(1, 12).Draw(t, "max")}
	if rapid.Bool().Draw(t, "own visibility") {
		o.Visibility = halves(t, "visibility", 10)
		if rapid.IntRange(0, 5).Draw(t, "open") == 0 {
			o.Visibility = core.Immediately
		}
	}
	if rapid.IntRange(0, 3).Draw(t, "by session") == 0 && len(r.owners) > 0 {
		owner := rapid.SampledFrom(r.owners).Draw(t, "owner")
		o.Owner = owner.o
		r.drawSelector(t, &o)
		return o, owner
	}
	r.drawSelector(t, &o)
	return o, nil
}

func (r *modelRun) opReceive(t *rapid.T) {
	q := r.queue(t)
	o, owner := r.options(t)
	got, err := r.n.client.Receive(r.t.Context(), q.name, o, nil)
	if !q.exists {
		r.wantErr("receive from "+q.name, err, core.ErrNoQueue)
		return
	}
	r.wantErr("receive from "+q.name, err, nil)
	r.note("  %s max=%d owner=%v selector=%q delivered %s", q.name, o.Max, owner, o.Selector.Text(), bodies(got))
	r.received(q, &o, owner, got, r.now(), true, true)
}

func bodies(got []core.Delivery) []string {
	var out []string
	for i := range got {
		out = append(out, string(got[i].Body))
	}
	return out
}

// opWait starts a long-polling receive.
func (r *modelRun) opWait(t *rapid.T) {
	q := r.queue(t)
	if len(r.waiters) >= 6 || !q.exists {
		return
	}
	o, owner := r.options(t)
	if o.Visibility == core.Immediately {
		// Use the queue's visibility timeout instead. With a timeout of 0, several waiting receives could get the same
		// message.
		o.Visibility = 0
	}
	o.Wait = rapid.SampledFrom([]time.Duration{250 * time.Millisecond, 3 * time.Second, 20 * time.Second}).Draw(t, "wait")
	ctx, cancel := context.WithCancel(context.Background())
	w := &mWaiter{q: q, o: o, owner: owner, started: r.now(), cancel: cancel, ended: make(chan struct{})}
	r.note("  %s max=%d owner=%v selector=%q wait=%v", q.name, o.Max, owner, o.Selector.Text(), o.Wait)
	client, engine := r.n.client, r.n.engine
	go func() {
		defer close(w.ended)
		w.got, w.err = client.Receive(ctx, q.name, o, nil)
		w.at = engine.Now()
	}()
	r.waiters = append(r.waiters, w)
}

func (r *modelRun) opCancel(t *rapid.T) {
	if len(r.waiters) == 0 {
		return
	}
	w := rapid.SampledFrom(r.waiters).Draw(t, "waiter")
	w.stopped = true
	w.cancel()
}

// endWaits checks the results of finished long polls. It also checks that no long poll is still waiting while a message
// is available.
func (r *modelRun) endWaits() {
	var ended []*mWaiter
	r.waiters = slices.DeleteFunc(r.waiters, func(w *mWaiter) bool {
		select {
		case <-w.ended:
			ended = append(ended, w)
			return true
		default:
			return false
		}
	})
	slices.SortStableFunc(ended, func(a, b *mWaiter) int { return int(a.at - b.at) })
	for _, w := range ended {
		w.cancel()
		alone := !slices.ContainsFunc(ended, func(v *mWaiter) bool { return v != w && v.q == w.q && v.at == w.at })
		r.endWait(w, alone)
	}
	now := r.now()
	for _, w := range r.waiters {
		sel := selectorOf(&w.o)
		if due := r.deliverable(w.q, sel, now); len(due) > 0 {
			r.failf("a receive with Max=%d and selector %q is still waiting on %s although message %s is available: %v", w.o.Max, w.o.Selector.Text(), w.q.name, due[0].body, w.q)
		}
	}
}

func (r *modelRun) endWait(w *mWaiter, alone bool) {
	r.note("  wait on %s ended at %v with %s %v", w.q.name, time.UnixMilli(w.at).Sub(r.start), bodies(w.got), w.err)
	switch {
	case w.err == nil && (len(w.got) > 0 || r.ended):
	case w.err == nil:
		if w.at < w.started+w.o.Wait.Milliseconds() {
			r.failf("a receive with Wait=%v on %s returned no messages after only %d ms", w.o.Wait, w.q.name, w.at-w.started)
		}
	case errors.Is(w.err, context.Canceled) && (w.stopped || w.owner != nil && !slices.Contains(r.owners, w.owner)):
		return
	case w.err == core.ErrNoQueue && !w.q.exists:
		return
	default:
		r.failf("a waiting receive on %s returned unexpected error %v", w.q.name, w.err)
	}
	if w.q.exists {
		r.received(w.q, &w.o, w.owner, w.got, w.at, alone && r.passing && len(w.got) > 0, false)
	}
}

// opAdvance advances the clock by a few seconds, in steps shorter than any lease.
func (r *modelRun) opAdvance(t *rapid.T) {
	r.passing = true
	defer func() { r.passing = false }()
	for range rapid.IntRange(1, 8).Draw(t, "seconds") * 4 {
		time.Sleep(250 * time.Millisecond)
		r.quiesce()
	}
}

// opAdvanceFar advances the clock by minutes, so that the engine removes expired messages and deduplication IDs and
// evicts idle queues. It does nothing while a receive is waiting.
func (r *modelRun) opAdvanceFar(t *rapid.T) {
	if len(r.waiters) > 0 || rapid.IntRange(0, 3).Draw(t, "really") != 0 {
		return
	}
	minutes := rapid.IntRange(1, 6).Draw(t, "minutes")
	r.verify()
	time.Sleep(time.Duration(minutes) * time.Minute)
	r.quiesce()
	r.verify()
	for _, q := range r.queues {
		q.cold = true
	}
}
