package core

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

// A publish normally stores all its copies in one commit. If one user's subscriptions need too much work or space for
// that, the publish defers them: it stores the message once in that user's copy queue, and a background worker makes
// the user's copies. Until the copy queue is empty, all publishes defer that user's subscriptions, which preserves the
// order. See ADR 30.
const (
	copyQueueBase = settings.ScheduledPrefix + "copies" // see userQueueName
	// deferredAttribute names the system attribute of a deferred entry; see encodeDeferred.
	deferredAttribute = "deferred-publish"

	maxActiveCopyWorkers = 4                     // workers that may hold messages at the same time
	copyTimeSlice        = 50 * time.Millisecond // after this time, a worker lets the others run
	maxCopyWait          = 10 * time.Second      // see deferredCopies.await
	copyBatch            = 256                   // entries that a worker receives at a time
	copyStepBytes        = 2 << 20               // estimated size of the copies in one of a worker's commits
	copyStepWork         = 8 << 20               // estimated work of their filters, in the unit of selector.Selector.Cost

	// Under steady traffic a copy queue is never empty, because some entries are not durable yet. When a worker has
	// kept up for copyCaughtUp, publishers therefore wait up to copyPause for it to finish. If it does not, it must
	// keep up twice as long before the next attempt.
	copyCaughtUp = 5 * time.Second
	copyPause    = 250 * time.Millisecond
)

// deferredCopies holds the copy queues of the users whose subscriptions are deferred.
type deferredCopies struct {
	client  *Client       // acts as the broker
	active  chan struct{} // semaphore of size maxActiveCopyWorkers
	count   atomic.Int32  // len(byQueue)
	started atomic.Uint64 // number of copy queues that have begun

	deferWarning, errorWarning loglimit.Limiter

	mu      sync.Mutex // taken after the locks of queues
	byQueue map[string]*copyQueue
}

// copyQueue is the shared state of one user's copy queue and its worker.
type copyQueue struct {
	queue  string
	wakeup chan struct{}

	// These fields are guarded by deferredCopies.mu.
	joined, left uint64          // operations that have begun and finished adding entries
	paused       <-chan struct{} // if not nil, closed when publishers may continue; see copyPause
}

// resume starts a worker for each copy queue of an earlier run.
func (t *deferredCopies) resume(e *Engine) error {
	t.client = e.Client(e.broker.principal).Local()
	t.client.Done = e.life.Hooks.Done()
	t.active = make(chan struct{}, maxActiveCopyWorkers)
	t.byQueue = make(map[string]*copyQueue)
	return e.store.Names(copyQueueBase, "", func(name string, _ QID) bool {
		t.leave(t.join(name, true)) // starts the worker
		return true
	})
}

// join returns the state of the named copy queue, which then lasts at least until the caller calls leave. If there is
// none, join starts one if start is set, and otherwise returns nil.
func (t *deferredCopies) join(queue string, start bool) *copyQueue {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b := t.byQueue[queue]; b != nil && b.paused != nil {
		paused := b.paused
		t.mu.Unlock()
		<-paused
		t.mu.Lock()
	}
	b := t.byQueue[queue]
	if b == nil {
		if !start {
			return nil
		}
		b = &copyQueue{queue: queue, wakeup: make(chan struct{}, 1)}
		t.byQueue[queue] = b
		t.count.Add(1)
		t.started.Add(1)
		t.client.engine.life.Background("make deferred copies", (&copyWorker{table: t, source: b}).run)
	}
	b.joined++
	return b
}

func (t *deferredCopies) leave(b *copyQueue) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b.left++
	wait.Signal(b.wakeup)
}

// defers reports whether b's user has a copy queue.
func (t *deferredCopies) defers(b *binding) bool {
	if b == nil || !b.deferrable() || t.count.Load() == 0 {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byQueue[userQueueName(copyQueueBase, b.payer)] != nil
}

// checkReplace returns ErrQuota if replacing a binding, which may be nil, would cut its queue off from a copy queue.
func (t *deferredCopies) checkReplace(old, b *binding) error {
	if t.defers(old) && (!b.deferrable() || b.payer != old.payer) {
		return fmt.Errorf("%w: the subscription cannot change its user while that user's copies are delayed; "+
			"try again later", ErrQuota)
	}
	return nil
}

// await waits until the bindings, of which some may be nil, have their copies of all earlier publishes. A worker uses the
// current bindings, so call await before changing or removing one. It returns ErrQuota after maxCopyWait.
func (t *deferredCopies) await(ctx context.Context, bindings ...*binding) error {
	e := t.client.engine
	deadline := time.Now().Add(maxCopyWait)
	awaited := make(map[string]bool)
	for _, b := range bindings {
		if !t.defers(b) || awaited[b.payer] {
			continue
		}
		if _, err := e.queueRecord(b.Queue); err == ErrNoQueue {
			continue
		}
		awaited[b.payer] = true
		queue := userQueueName(copyQueueBase, b.payer)
		st, err := t.state(queue)
		// Ordinal counts all entries ever added. They leave in order, so wait until as many have left as were added by
		// now.
		added := st.Ordinal
		for err == nil && st.Messages > 0 && st.Ordinal-uint64(st.Messages) < added {
			if time.Now().After(deadline) {
				return fmt.Errorf("%w: copies for the queue %q are still delayed; try again later, or delete the queue",
					ErrQuota, b.Queue)
			}
			e.life.Sleep(copyTimeSlice, ctx.Done())
			if err := cmp.Or(ctx.Err(), e.life.CheckServing()); err != nil {
				return err
			}
			st, err = t.state(queue)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// awaitBinding calls await for the binding of an ordinary queue, unless it equals the optional replacement. A client that
// changes the subscriptions of an internal queue gives up what that queue has not got yet.
func (t *deferredCopies) awaitBinding(ctx context.Context, queue, filter string, replacement *Binding) error {
	e := t.client.engine
	if t.count.Load() == 0 || e.names.reservedQueue(queue) {
		return nil
	}
	rec, err := e.queueRecord(queue)
	if err != nil {
		return err
	}
	if b, _ := e.bindings.find(rec.ID, filter); b != nil && (replacement == nil || !b.same(replacement)) {
		return t.await(ctx, b)
	}
	return nil
}

// state returns the counters of a copy queue. They are zero if it does not exist.
func (t *deferredCopies) state(name string) (st record.QueueState, err error) {
	err = t.client.engine.withQueue(name, func(q *queue) error {
		st = q.journal.State
		return nil
	})
	if err == ErrNoQueue {
		err = nil
	}
	return st, err
}

// pause makes publishers that would join b wait until the channel is closed.
func (t *deferredCopies) pause(b *copyQueue, until <-chan struct{}) {
	t.mu.Lock()
	defer t.mu.Unlock()
	b.paused = until
}

// removeIfEmpty ends b and returns true, unless its queue has entries or may be about to get some.
func (t *deferredCopies) removeIfEmpty(b *copyQueue) bool {
	t.mu.Lock()
	left := b.left
	t.mu.Unlock()
	st, err := t.state(b.queue)
	t.mu.Lock()
	defer t.mu.Unlock()
	if st.Messages > 0 || err != nil || b.joined != left { // a publish may have added entries after the read
		return false
	}
	delete(t.byQueue, b.queue)
	t.count.Add(-1)
	return true
}

// deferrable reports whether b belongs to a client. The operator's bindings are never deferred.
func (b *binding) deferrable() bool { return !b.operator && (b.users != nil || b.session != nil) }

// deferral is the state of an operation that leaves some users' copies to their workers.
type deferral struct {
	table    *deferredCopies
	byWorker bool                  // a copyWorker runs the operation, and limits its size and work
	costly   map[string]bool       // users whom the operation has deferred
	joined   map[string]*copyQueue // by user

	// These fields describe the current attempt.
	restart bool   // see deferUser
	bytes   int    // the part of opsAttempt.bytes that is in the bodies of deferred entries
	started uint64 // deferredCopies.started at the beginning of the attempt
}

func (d *deferral) beginAttempt() {
	d.restart = false
	d.bytes = 0
	d.started = d.table.started.Load()
}

func (d *deferral) end() {
	for _, b := range d.joined {
		d.table.leave(b)
	}
}

// deferUser defers a user's subscriptions. The operation must then start again, because it may have made some of their
// copies already. The reason is for the log.
func (d *deferral) deferUser(user, reason string) {
	if d.costly[user] {
		return
	}
	if d.costly == nil {
		d.costly = make(map[string]bool)
	}
	d.costly[user] = true
	d.restart = true
	if d.table.deferWarning.Allow() {
		d.table.client.engine.life.Log.Warn("delaying copies for costly subscriptions", "user", user, "reason", reason)
	}
}

// join reports whether the operation defers a user's subscriptions: it has found them costly, or the user already has a
// copy queue. If so, it keeps that queue's worker running until end.
func (d *deferral) join(user string) bool {
	if d.joined[user] != nil {
		return true
	}
	b := d.table.join(userQueueName(copyQueueBase, user), d.costly[user])
	if b == nil {
		return false
	}
	if d.joined == nil {
		d.joined = make(map[string]*copyQueue)
	}
	d.joined[user] = b
	return true
}

// overtakes reports whether another operation has deferred a user for whom this attempt has made a copy.
func (d *deferral) overtakes(parts []queueOps) bool {
	noNewCopyQueue := d.started == d.table.started.Load()
	if d.byWorker || noNewCopyQueue {
		return false
	}
	return slices.ContainsFunc(parts, func(p queueOps) bool {
		return len(p.pending) > 0 && d.table.defers(p.pending[0].via)
	})
}

// deferLargest shrinks an operation that has too many copies, by deferring the users whose copies take the most space. It
// returns errRetry, or ErrTooLarge if no user is left for whom that would save space. The publisher's own subscriptions
// are not deferred, because the publisher can send less at a time.
func (l *queueOpsList) deferLargest(parts []queueOps) error {
	const entryBytes = 1 << 10 // generous estimate for a deferred entry
	sharers := countSharers(parts)
	savings := make(map[string]int)
	firstQueue := make(map[string]*queue)
	largest := 0
	for i := range parts {
		for j := range parts[i].pending {
			d := &parts[i].pending[j]
			if d.via == nil || !d.via.deferrable() || l.owns(d.via) {
				continue
			}
			saved := copyBytes // every copy takes at least this much memory
			user := d.via.payer
			if size, body := d.storedBytes(); parts[i].q.memory == nil {
				saved = max(saved, size)
				storesOwnBody := body != nil && !body.SharedBy(sharers[body])
				if storesOwnBody {
					saved += body.Len()
				}
			}
			// Deferring adds one entry per message and user, so subtract it for only one of the user's queues.
			firstQueue[user] = cmp.Or(firstQueue[user], parts[i].q)
			if firstQueue[user] == parts[i].q {
				saved = max(saved-entryBytes, 0)
			}
			savings[user] += saved
			largest = max(largest, savings[user])
		}
	}

	if largest == 0 {
		return errTooManyCopies
	}
	for user, saved := range savings {
		if saved > largest/2 { // defer users of similar size together, rather than one per attempt
			l.deferral.deferUser(user, "size of the copies")
		}
	}
	return errRetry
}

// splitDeferred separates the bindings of deferred users from the others. For each such user, the map says whether one
// of the bindings may make the publish fail. It returns an error if one of their subscriptions has no space in the store,
// because the worker can no longer refuse the publish.
func (f *fanout) splitDeferred(l *queueOpsList, bindings []*binding) (_ []*binding, deferred map[string]bool, err error) {
	e := f.engine
	p := f.publish
	if p.deferred != nil { // a worker's copies are not deferred again
		return bindings, nil, nil
	}
	if e.deferred.count.Load() == 0 && l.deferral.costly == nil {
		return bindings, nil, nil
	}

	checksSpace := e.spaceIsScarce() && !p.SkipFull
	deferred = make(map[string]bool)
	notDeferred := make(map[string]bool)
	direct := slices.DeleteFunc(bindings, func(b *binding) bool {
		if !b.deferrable() || notDeferred[b.payer] {
			return false
		}
		if b.session != nil && strings.HasPrefix(p.Topic, replyTopicPrefix) {
			// A temporary topic needs no permission, so it must store nothing. Its subscriptions are never durable.
			if !l.deferral.costly[b.payer] {
				return false
			}
			for range p.Messages {
				l.noteDiscard(discard.Overflow, b.Queue)
			}
			f.outcomes.discardedAll(b, discard.Overflow)
			if q, err := l.queue(b.Queue); err == nil {
				q.reportGap()
			}
			return true
		}
		if !l.deferral.join(b.payer) {
			notDeferred[b.payer] = true
			return false
		}

		blocks := deferred[b.payer]
		if !blocks && b.session == nil { // a session's own binding never fails a deferred publish
			blocks = b.mayBlock(e, p.Topic)
		}
		deferred[b.payer] = blocks
		if checksSpace && err == nil {
			if cause := f.checkSubscriptionSpace(b, !e.offline(b)); cause != nil {
				e.noteSubscriptionRefusal(b.Queue, f.countedBytes())
				err = l.publisher.refuseCopy(b.Queue, cause)
			}
		}
		f.outcomes.deferAll(b)
		return true
	})
	return direct, deferred, err
}

// addDeferredEntries adds an entry for each message to the copy queue of each user in a result of splitDeferred.
//
// The body of an entry is the message's record, followed by its sequence number on a FIFO topic, or else by zeros. The
// users share that body, so a large message is stored once, including its attributes.
func (f *fanout) addDeferredEntries(l *queueOpsList, parts []queueOps, deferred map[string]bool) ([]queueOps, error) {
	bodies := make([]*commit.SharedBody, len(f.msgs))
	for user, mayBlock := range deferred {
		q, _, err := l.internalQueue(l.deferral.joined[user].queue, settings.QueueConfig{InOrder: true})
		if err != nil {
			return nil, err
		}
		p := queueOps{q: q}
		for i := range f.msgs {
			if f.isScheduled(i) {
				continue
			}
			base := &f.base[i]
			if bodies[i] == nil {
				bodies[i] = commit.NewDetachedBody(base.rec, Seq(0).AppendPadded(nil))
				l.deferral.bytes += bodies[i].Len()
			}
			m := Message{Attributes: []Attribute{encodeDeferred(user, f.publish, &f.msgs[i])}}
			if f.engine.names.reservedTopic(f.publish.Topic) {
				m.Topic = f.publish.Topic // an entry for an event must not cause further events
			}
			d := pendingMessage{
				id: base.id, at: base.at, op: base.op, sequenceFromEnd: SequenceDigits,
				copy: true, subscriber: true,
			}
			f.setOptional(&d, !mayBlock)
			d.encodeDetached(m, bodies[i], message.Insertion{}, f.engine.clock)
			p.pending = append(p.pending, d)
		}
		if len(p.pending) > 0 {
			parts = append(parts, p)
			l.copies += len(p.pending) - 1
		}
	}
	return parts, l.chargeWork(int64(len(deferred) * len(f.msgs)))
}

// deferredPublish is the part of a TopicPublish that only a copy queue's worker sets.
type deferredPublish struct {
	user     string
	at       int64      // time of the original publish
	entry    Seq        // position of the deferred entry; a queue with a higher ID was created after the publish
	seq      Seq        // sequence number on a FIFO topic
	bindings []*binding // the bindings to serve in this commit
}

// encodeDeferred encodes what a message's record lacks: four flags as bytes, and four length-prefixed strings.
func encodeDeferred(user string, p *TopicPublish, m *Message) Attribute {
	var value []byte
	for _, flag := range []bool{p.Unreliable, p.SkipFull, p.ownerOnly, m.Delay == Immediately} {
		value = change.AppendBool(value, flag)
	}
	for _, s := range []string{user, p.From, p.About.Queue, p.About.Topic} {
		value = change.AppendString(value, s)
	}
	return Attribute{Kind: AttributeSystem, Name: deferredAttribute, Value: value}
}

// republishedWithTTL is like republished for a message that keeps its enqueue time. It turns the expiry time into a TTL, because
// Message.ExpiresAt refers to the client's clock.
func republishedWithTTL(s *Stored) Message {
	m := republished(s)
	switch ttl := s.ExpiresAt - s.EnqueuedAt; {
	case s.ExpiresAt == 0:
	case ttl < 0:
		m.ExpiresAt = 1 // already expired; 0 would mean never
	case ttl == 0:
		m.ExpiresAt = 0
		m.TTL = TTLImmediate
	case ttl < math.MaxInt64/int64(time.Millisecond): // fits in a Duration
		m.ExpiresAt = 0
		m.TTL = time.Duration(ttl) * time.Millisecond
	}
	return m
}

// decodeDeferred rebuilds a publish from a deferred entry. It returns nil if the message is not such an entry.
func decodeDeferred(entry *Stored) *TopicPublish {
	var s Stored
	options := slices.Collect(entry.Attributes)
	end := len(entry.Body) - SequenceDigits
	if len(options) != 1 || options[0].Kind != AttributeSystem || options[0].Name != deferredAttribute ||
		end < 0 || message.Decode(entry.Body[:end], &s) != nil {
		return nil
	}
	// A clock reset changes the entry's time but not those in its body, so only their difference is valid.
	m := republishedWithTTL(&s)
	r := change.Reader{Rest: options[0].Value}
	p := &TopicPublish{
		Topic:      string(s.Topic),
		Unreliable: r.Byte() == 1,
		SkipFull:   r.Byte() == 1,
		ownerOnly:  r.Byte() == 1,
	}
	if r.Byte() == 1 {
		m.Delay = Immediately
	}
	seq, err := strconv.ParseUint(string(entry.Body[end:]), 10, 64)
	p.Messages = []Message{m}
	p.deferred = &deferredPublish{user: string(r.Bytes()), at: entry.EnqueuedAt, entry: entry.Seq, seq: Seq(seq)}
	p.From = string(r.Bytes())
	p.About = Target{Queue: string(r.Bytes()), Topic: string(r.Bytes())}
	if err != nil || r.Failed {
		return nil
	}
	return p
}

// copyWorker makes the copies for the entries of one copy queue, in order.
type copyWorker struct {
	table  *deferredCopies
	source *copyQueue
	owner  *Owner
	// progress is set while an entry takes several commits. It holds the entry's sequence number (8 bytes) and the name of
	// the last queue that has its copy. Each commit stores it in a record, so that a restart repeats no copy.
	progress []byte
	loaded   bool // progress has been read from that record
}

// run makes copies until the copy queue is empty, which ends the deferral of its user's subscriptions.
func (w *copyWorker) run() {
	t := w.table
	b := w.source
	e := t.client.engine
	w.owner = t.client.NewOwner()
	ctx, endPause := context.WithCancel(e.life.Hooks)
	defer endPause()
	defer func() { _ = w.owner.Release(nil) }() // after an error, the engine has stopped
	defer crash.Guard()
	behindAt := time.Now()
	caughtUp := copyCaughtUp
	for !e.life.Stopped() && !e.life.IsDraining() {
		t.active <- struct{}{}
		received, finished, err := w.work(ctx)
		<-t.active
		if finished > 0 {
			e.failures.Clear(failures.Copy, b.queue)
		}
		switch {
		case err != nil && !e.life.Stopped():
			e.noteCopyFailure(b.queue, fmt.Sprintf("the deferred copies in queue %q", b.queue), err)
			if t.errorWarning.Allow() {
				e.life.Log.Warn("cannot make delayed copies; retrying", "queue", b.queue, "error", err)
			}
			e.life.Sleep(time.Second, nil)
			behindAt = time.Now()
		case finished < received || received == copyBatch: // more entries are waiting
			behindAt = time.Now()
		case t.removeIfEmpty(b):
			return
		case received == 0: // entries are being added, or are not durable yet
			e.life.Sleep(time.Second, b.wakeup)
			e.seq.Flush()
		case time.Since(behindAt) > caughtUp: // see copyCaughtUp
			pause, cancel := context.WithCancel(ctx)
			time.AfterFunc(copyPause, cancel)
			t.pause(b, pause.Done())
			behindAt = time.Now()
			caughtUp = 2 * caughtUp
		}
	}
}

// work receives a batch of entries, and works on them for about copyTimeSlice. It returns the others to the queue.
func (w *copyWorker) work(ctx context.Context) (received, finished int, err error) {
	c := w.table.client
	queue := w.source.queue
	if !w.loaded {
		if w.progress, err = c.Record(ctx, queue); err != nil {
			return 0, 0, err
		}
		w.loaded = true
	}
	entries, err := c.Receive(ctx, queue, ReceiveOptions{Max: copyBatch, MaxBytes: copyStepBytes, Owner: w.owner}, nil)
	if errors.Is(err, ErrNoQueue) {
		return 0, 0, nil
	}
	for began := time.Now(); err == nil && finished < len(entries) && time.Since(began) < copyTimeSlice; {
		var done bool
		if done, err = w.step(&entries[finished]); done {
			finished++
		}
	}
	var rest []Settlement
	for _, d := range entries[finished:] {
		rest = append(rest, Settlement{Receipt: d.Receipt, Action: SettleUnseen})
	}
	if rest != nil {
		settleEventually(c, queue, rest...)
		c.engine.seq.Flush() // so that the next receive starts with these entries
	}
	return len(entries), finished, err
}

// step commits the next copies of an entry. If they are the last, it deletes the entry in the same commit and returns true.
func (w *copyWorker) step(entry *Delivery) (done bool, err error) {
	c := w.table.client
	queue := w.source.queue
	tx := c.Begin()
	tx.alreadyStored = true
	p := decodeDeferred(&entry.Stored)
	if p == nil { // an invalid entry must not block the later ones
		err = settleAndCommit(tx, queue, Settlement{Receipt: entry.Receipt, Action: SettleDeadLetter})
		return err == nil, err
	}
	seq := string(binary.BigEndian.AppendUint64(nil, uint64(entry.Seq)))
	after, resumed := strings.CutPrefix(string(w.progress), seq)
	if !resumed { // any stored progress belongs to another entry
		after = ""
	}
	last, err := c.engine.chooseDeferred(p, after)
	if err != nil {
		return false, err
	}
	tx.copies = 1
	err = tx.add(txOp{topic: p}, 1)
	var progress []byte
	var settlements []Settlement
	if last != "" {
		progress = []byte(seq + last)
	} else {
		settlements = append(settlements, Settlement{Receipt: entry.Receipt})
	}
	if progress != nil || w.progress != nil {
		tx.records = append(tx.records, txRecord{queue, progress}) // nil deletes the record
	}
	if err == nil {
		err = settleAndCommit(tx, queue, settlements...)
	}
	if err != nil {
		return false, err
	}
	w.progress = progress
	return progress == nil, nil
}

// chooseDeferred sets the bindings that the next commit for a deferred publish serves. It takes them in the order of
// their queues' names, starting after the given one. It returns the last of those names, or "" if no binding is left.
func (e *Engine) chooseDeferred(p *TopicPublish, after string) (last string, _ error) {
	if err := e.openService(p.Topic); err != nil {
		return "", err
	}
	if err := e.bindings.awaitLoaded(); err != nil {
		return "", err
	}

	d := p.deferred
	m := &p.Messages[0]
	var own []*binding
	served, _ := e.servedBindings(e.matchingBindings(nil, p, nil), p, nil)
	for _, b := range served {
		if b.describesTopic() { // makes no copy, and applies to every step
			d.bindings = append(d.bindings, b)
		} else if b.deferrable() && b.payer == d.user && b.Queue > after {
			own = append(own, b)
		}
	}
	slices.SortFunc(own, func(a, b *binding) int { return strings.Compare(a.Queue, b.Queue) })

	headerBytes := m.CountedBytes() - len(m.Body) + len(p.Topic)
	var bytes, work, offline int
	for _, b := range own {
		stepFull := bytes > copyStepBytes || work > copyStepWork
		if stepFull && b.Queue != last { // progress is stored by queue, so a step cannot end within one
			return last, nil
		}
		d.bindings = append(d.bindings, b)
		last = b.Queue

		size := headerBytes + minDetachBytes // a larger body is stored once for all copies
		if len(own) > maxDirectOffline && e.offline(b) {
			// Beyond maxDirectOffline, these copies become a broadcast, which stores little more than each queue's ID.
			// Underestimate the earlier ones, so that the step gets that far unless the headers are large.
			size = headerBytes / 2
			offline++
			if offline > maxDirectOffline {
				const queueIDBytes = 8
				size = queueIDBytes + headerBytes/32
			}
		}
		bytes += size
		const valueBytes = 256   // a filter's cost assumes values of up to this size
		if b.subscribed != nil { // unlike a selector, a Subscription's filter can read the body
			work += b.subscribed.Cost * (1 + (headerBytes+len(m.Body))/valueBytes)
		} else {
			work += b.sel.Cost() * (1 + headerBytes/valueBytes)
		}
	}
	return "", nil
}
