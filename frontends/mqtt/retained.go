package mqtt

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/mqtt/state"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/errmatch"
	"github.com/leasemq/broker/internal/wait"
)

// Limits on how fast retained messages are copied into a new subscriber's queues.
const (
	replayBatchMessages = 256       // maximum number of messages copied in one commit
	replayBatchBytes    = 256 << 10 // limit on the bytes copied in one commit
	replayBacklogBytes  = 4 << 20   // copying pauses while a queue holds this many bytes; see waitForCapacity
	replayCopies        = 2         // a batch exists twice while it is published
	replayPollInterval  = 5 * time.Millisecond
	replayRetryInterval = time.Second // while the disk is full
)

// A replay copies only the retained messages that were published up to its cutoff, a time in Unix milliseconds. Later
// ones reach the client through its subscription. See findCutoff.
const (
	noRetained int64 = 0             // no retained message matches the filter
	noCutoff   int64 = math.MaxInt64 // the cutoff is unknown, so every retained message is copied

	// Limits on findCutoff. It delays SUBACK, and the connection handles no other packet while it runs.
	cutoffMessages = 1000        // per filter
	cutoffBytes    = 4 << 20     // per filter
	cutoffTimeout  = time.Second // per SUBSCRIBE

	maxSoleTopicBytes = 256 // limits the memory of replayScope.sole
)

// replayScope tells a replay which retained messages to copy.
type replayScope struct {
	cutoff int64
	sole   string // if not empty, the only topic that matches, so that the replay need not search again
}

// union returns a scope that covers both s and other.
func (s replayScope) union(other replayScope) replayScope {
	if s == other {
		return s
	}
	return replayScope{cutoff: max(s.cutoff, other.cutoff)}
}

// pendingRetained marks a subscription that has not yet been given all its retained messages. It is used only for QoS 1
// and 2 subscriptions of persistent sessions.
//
// A crash or session takeover must neither lose nor repeat one of these messages. The broker therefore stores a
// progress record before sending SUBACK, and then copies the messages to the session's queue in batches. Each batch is
// committed in the same transaction as the update to the progress record.
type pendingRetained struct {
	passes int // how many times the retained messages must still be sent; each SUBSCRIBE adds one
}

// replayer sends a new subscription the retained messages that match its filter. This is called a replay.
//
// The messages are copied into the session's queues, so normal flow control applies, and sendOrder puts them before the
// live messages. Replays run one at a time, on a goroutine that exits when none is left.
type replayer struct {
	session *session
	subs    *subscriptions
	order   *sendOrder
	account *budget.Account
	system  func() map[string]string // returns the current $SYS values
	worker  sync.WaitGroup
	copied  atomic.Bool // true once this connection has begun queuing retained messages

	// delivering lets only one of the session's two queues deliver at a time. It prevents this race:
	//   1. Queue A checks with expireStale that a retained message is still current.
	//   2. Queue B sends a newer message for the same topic.
	//   3. Queue A sends its message, so the client ends up with the old value.
	delivering sync.Mutex

	// mu guards the fields below. It stays locked while a replay's progress record is submitted, so that the
	// records are stored in the order in which p.pending changes.
	mu            sync.Mutex
	running       bool
	awaitingSpace bool                        // awaitSpace is running
	pending       map[string]*pendingRetained // subscriptions that have a stored progress record, by topic filter
	queue         []*replay
	postponed     []*replay // wait for disk space, at most one per filter

	// finished holds the filters whose replays have ended, but whose progress is still stored.
	finished map[string]bool

	// Filters with few messages share a commit; see commitReliable.
	uncommitted push.Volume // the copies with QoS 1 or 2 since the last call to awaitCommitLocked
	committed   chan error  // receives the result of the last of their commits; nil if there are none
}

// replay tracks the copying of retained messages for one subscription.
type replay struct {
	sub            state.Sub
	after          string // last topic whose retained message was read; the replay continues after it
	scope          replayScope
	reliable, qos0 replayBatch
	bytes          int64 // memory of both batches
	reserved       int   // size up to which they may grow; see replayer.reserve
	// passes is how many more times to send the retained messages. Each SUBSCRIBE adds one (MQTT-3.8.4-3).
	passes  int
	pending *pendingRetained // nil if progress is not stored

	// If a full disk refuses a persistent session's copies, the pass goes on with the QoS 0 messages. The others are
	// postponed.
	noSpace      bool   // the current pass has been refused
	flushed      string // last topic up to which the current pass has copied everything
	reliableOnly bool   // this is the postponed part of a replay
}

type replayBatch struct {
	queue    string
	messages []core.Message
}

// findCutoff returns a scope whose cutoff is the time of the newest retained message that matches filter, or noRetained.
// The cutoff is noCutoff if the matches exceed cutoffMessages or cutoffBytes, the read fails, or ctx ends.
//
// Call it after binding the filter and before sending SUBACK. Any newer message is then delivered through the binding.
// The cutoff is not the current time, because the messages may have been stamped by another shard's clock.
func (p *replayer) findCutoff(ctx context.Context, filter string) replayScope {
	if ctx.Err() != nil {
		return replayScope{cutoff: noCutoff}
	}
	cutoff := noRetained
	last := ""
	messages := 0
	size := 0
	err := p.session.client.Retained().Visit(ctx, filter, "", func(topic string, m *core.Stored) bool {
		last = topic
		cutoff = max(cutoff, m.EnqueuedAt)
		messages++
		size += m.SizeBytes()
		if messages > cutoffMessages || size > cutoffBytes {
			cutoff = noCutoff
		}
		return cutoff != noCutoff
	})
	if err != nil {
		return replayScope{cutoff: noCutoff} // the replay reports the error if it persists
	}
	if messages == 1 && cutoff != noCutoff && len(last) <= maxSoleTopicBytes {
		return replayScope{cutoff: cutoff, sole: strings.Clone(last)}
	}
	return replayScope{cutoff: cutoff}
}

// register sets the cutoff of each request that wants retained messages. For a QoS 1 or 2 subscription of a persistent
// session that is about to get some, it also stores a progress record, so that sending can resume after a disconnect.
func (p *replayer) register(ctx context.Context, requests []subscribeRequest) error {
	// A child would leave a map in ctx for as long as the connection lasts. The timeout alone ends the search soon enough.
	search, cancel := context.WithTimeout(context.WithoutCancel(ctx), cutoffTimeout)
	defer cancel()
	var filters []string
	for i := range requests {
		if r := &requests[i]; r.wantsRetained() {
			r.scope = p.findCutoff(search, r.Filter)
			if p.session.persistent && r.QoS > 0 && r.scope.cutoff != noRetained {
				filters = append(filters, r.Filter)
			}
		}
	}
	if len(filters) == 0 {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return transact(ctx, p.session.client, func(tx *core.Tx) (err error) {
		for _, filter := range filters {
			p.addPendingLocked(filter)
			saveErr := p.saveProgressLocked(tx, filter, "")
			err = cmp.Or(err, saveErr)
		}
		return err
	})
}

// loadUnfinished returns the replays that were unfinished when the session's previous connection ended.
func (p *replayer) loadUnfinished(ctx context.Context) (unfinished []state.Replay, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	readErr := p.session.client.Records(ctx, state.Replays(p.session.key), "", func(_ string, value []byte) bool {
		var r state.Replay
		if r, err = state.DecodeReplay(value); err == nil {
			unfinished = append(unfinished, r)
			p.addPendingLocked(r.Filter)
		}
		return err == nil
	})
	return unfinished, cmp.Or(readErr, err)
}

// resume continues the replays from loadUnfinished.
func (p *replayer) resume(ctx context.Context, unfinished []state.Replay, reliableQueue, qos0Queue string) (err error) {
	for _, r := range unfinished {
		if sub := p.subs.find(r.Filter); sub != nil && sub.QoS > 0 {
			p.enqueue(*sub, r.After, replayScope{cutoff: noCutoff}, reliableQueue, qos0Queue)
		} else {
			cancelErr := p.cancel(ctx, r.Filter)
			err = cmp.Or(err, cancelErr)
		}
	}
	p.start(ctx)
	return err
}

// wait blocks until all replays have finished or their context is canceled.
func (p *replayer) wait() { p.worker.Wait() }

func (p *replayer) addPendingLocked(filter string) {
	if p.pending == nil {
		p.pending = make(map[string]*pendingRetained)
		p.finished = make(map[string]bool)
	}
	delete(p.finished, filter)
	if p.pending[filter] == nil {
		p.pending[filter] = &pendingRetained{}
	}
	p.pending[filter].passes++
}

// isPendingLocked reports whether the replay r has a progress record that must be kept up to date. It returns false if
// r never had a progress record, or if r has been canceled.
func (p *replayer) isPendingLocked(r *replay) bool {
	return r.pending != nil && p.pending[r.sub.Filter] == r.pending
}

func (p *replayer) saveProgressLocked(tx *core.Tx, filter, after string) error {
	r := state.Replay{Filter: filter, After: after}
	if p.pending[filter].passes > 1 {
		r.After = "" // the client subscribed again, so the next replay starts from the first topic
	}
	return tx.PutRecord(state.ReplayName(p.session.key, filter), r.Append(nil))
}

func (p *replayer) dropPendingLocked(ctx context.Context, filter string) error {
	if p.pending[filter] == nil && !p.finished[filter] {
		return nil
	}
	delete(p.pending, filter)
	delete(p.finished, filter)
	return dropRecords(ctx, p.session.client, state.ReplayName(p.session.key, filter))
}

// dropFinishedLocked deletes the progress of all finished replays together, so that a filter does not wait for the
// disk. A crash before then only repeats retained messages.
func (p *replayer) dropFinishedLocked(ctx context.Context) error {
	var names []string
	for filter := range p.finished {
		names = append(names, state.ReplayName(p.session.key, filter))
	}
	clear(p.finished)
	return dropRecords(ctx, p.session.client, names...)
}

// enqueue schedules the sending of retained messages to a subscription, in topic order. To resume an interrupted replay,
// set the after argument to the last topic that was copied. Otherwise, leave the argument empty.
func (p *replayer) enqueue(sub state.Sub, after string, scope replayScope, reliableQueue, qos0Queue string) {
	if scope.cutoff == noRetained && !strings.HasPrefix(sub.Filter, systemPrefix) {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	i := slices.IndexFunc(p.queue, func(r *replay) bool { return r.sub.Filter == sub.Filter && !r.reliableOnly })
	if i < 0 {
		i = len(p.queue)
		p.queue = append(p.queue, &replay{after: after, scope: scope})
	}
	r := p.queue[i]
	r.sub = sub
	r.pending = p.pending[sub.Filter]
	r.reliable.queue = reliableQueue
	r.qos0.queue = qos0Queue
	r.scope = r.scope.union(scope)
	r.passes++
}

// start runs the enqueued replays. Enqueue all of them first, because the worker waits for the disk whenever it runs out
// of work.
//
// Call it between sendOrder.beginCopying and endCopying.
func (p *replayer) start(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.startWorkerLocked(ctx)
}

// startWorkerLocked runs the queued replays, unless they are already being run.
func (p *replayer) startWorkerLocked(ctx context.Context) {
	if p.running || len(p.queue) == 0 {
		return
	}
	p.running = true
	r := p.queue[0]
	p.order.beginCopying(p.session.client.LastSeq(), p.limits(ctx, r.reliable.queue, r.qos0.queue).room())
	p.worker.Go(func() {
		defer p.order.endCopying()
		p.run(ctx)
		_ = p.session.client.AwaitPublished(ctx) // fails only if the connection or the broker is stopping
	})
}

// postponeLocked schedules the part of r's current pass that a full disk has refused. Live messages and other replays
// do not wait for it.
func (p *replayer) postponeLocked(ctx context.Context, r *replay) {
	i := slices.IndexFunc(p.postponed, func(other *replay) bool { return other.sub.Filter == r.sub.Filter })
	if i < 0 {
		i = len(p.postponed)
		p.postponed = append(p.postponed, &replay{
			sub: r.sub, after: r.flushed, scope: r.scope, pending: r.pending, reliableOnly: true,
			reliable: replayBatch{queue: r.reliable.queue}, qos0: replayBatch{queue: r.qos0.queue},
		})
	}
	rest := p.postponed[i]
	rest.scope = rest.scope.union(r.scope)
	rest.passes++
	if !p.awaitingSpace {
		p.awaitingSpace = true
		p.worker.Go(func() { p.awaitSpace(ctx, rest.reliable.queue) })
	}
}

// awaitSpace starts the postponed replays once the session's stored queue accepts messages again. It polls with an empty
// publish, which reads and writes nothing.
func (p *replayer) awaitSpace(ctx context.Context, queue string) {
	for err := core.ErrDiskFull; errmatch.Any(err, core.ErrDiskFull, core.ErrQuota); {
		if !wait.For(ctx.Done(), replayRetryInterval) {
			return
		}
		_, err = p.session.store.client.Publish(ctx, queue, nil, nil)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.queue = append(p.queue, p.postponed...)
	p.postponed = nil
	p.awaitingSpace = false
	p.startWorkerLocked(ctx)
}

// cancel stops sending retained messages for a topic filter. It discards the stored progress and any replay that has
// not started.
//
// A running replay stops by itself when it finds that the subscription is gone.
func (p *replayer) cancel(ctx context.Context, filter string) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	canceled := func(r *replay) bool { return r.sub.Filter == filter }
	p.queue = slices.DeleteFunc(p.queue, canceled)
	p.postponed = slices.DeleteFunc(p.postponed, canceled)
	return p.dropPendingLocked(ctx, filter)
}

func (p *replayer) run(ctx context.Context) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.queue) > 0 && ctx.Err() == nil {
		r := p.queue[0]
		p.queue = slices.Delete(p.queue, 0, 1)
		p.mu.Unlock()
		var err error
		for ; r.passes > 0 && err == nil; r.passes-- {
			err = p.runPass(ctx, r)
			r.after = ""
		}
		if ctx.Err() == nil {
			logError(p.session.store.log, "replaying retained messages failed", ignore(err, core.ErrForbidden))
		}
		p.mu.Lock()
	}
	err := errors.Join(p.dropFinishedLocked(ctx), p.awaitCommitLocked(ctx))
	if ctx.Err() == nil {
		logError(p.session.store.log, "replaying retained messages failed", err)
	}
	p.running = false
}

// replayLimits is how much of the capacity of each of a session's queues a replay can count on.
type replayLimits struct{ messages, bytes int64 }

// limits returns the lowest limits of the given queues, and at most the defaults of a memory queue. It skips a queue
// that does not exist yet.
func (p *replayer) limits(ctx context.Context, queues ...string) replayLimits {
	maxBytes := core.ScaleLimit(core.DefaultMemoryBytes, int64(p.session.client.MaxBodyBytes()))
	l := replayLimits{core.DefaultMemoryMessages, maxBytes}
	for _, name := range queues {
		if name == "" {
			continue
		}
		if q, err := p.session.client.Queue(ctx, name); err == nil {
			l.messages = min(l.messages, cmp.Or(q.Config.MaxMessages, l.messages))
			l.bytes = min(l.bytes, cmp.Or(q.Config.MaxBytes, l.bytes))
		}
	}
	return l
}

// batch returns how many retained messages to copy at a time.
func (l replayLimits) batch() int64 { return max(1, min(replayBatchMessages, l.messages/4)) }

// fillsBatch reports whether that many messages or bytes make a full batch.
func (l replayLimits) fillsBatch(messages, bytes int64) bool {
	return messages >= l.batch() || bytes >= min(replayBatchBytes, l.bytes/4)
}

// room returns how many live messages each of the session's queues may set aside during a replay. The rest of a queue's
// capacity is needed for up to three batches of copies. Messages with QoS 1 or 2 stay in their queue while they are set
// aside, so they must also leave room for those that follow.
func (l replayLimits) room() [2]push.Volume {
	messages := l.messages - 3*l.batch()
	return [2]push.Volume{
		sourceQoS0:     {Messages: messages, Bytes: l.bytes / 2},
		sourceReliable: {Messages: messages / 2, Bytes: l.bytes / 4},
	}
}

// runPass copies each retained message that matches the subscription into the session's queues.
func (p *replayer) runPass(ctx context.Context, r *replay) error {
	marker := property(propRetained, []byte(r.sub.Filter))
	r.noSpace = false
	r.flushed = r.after
	if strings.HasPrefix(r.sub.Filter, systemPrefix) && !r.reliableOnly {
		for topic, value := range p.system() {
			if match.Matches(r.sub.Filter, topic) {
				m := systemMessage(value)
				m.Topic = topic
				m.Attributes = append(m.Attributes, marker)
				r.qos0.messages = append(r.qos0.messages, m)
			}
		}
	}

	defer p.release(r)
	limits := p.limits(ctx, r.reliable.queue, r.qos0.queue)
	wanted, err := p.copyMessages(ctx, r, limits, marker)
	for wanted > 0 && err == nil {
		if err := p.awaitMemory(ctx, r, wanted); err != nil {
			return err
		}
		wanted, err = p.copyMessages(ctx, r, limits, marker)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil || !p.isPendingLocked(r) {
		return err
	}
	if r.noSpace {
		p.postponeLocked(ctx, r)
		return nil
	}
	r.pending.passes--
	if r.pending.passes == 0 {
		delete(p.pending, r.sub.Filter)
		p.finished[r.sub.Filter] = true
	}
	return nil
}

// awaitMemory waits until the batches may grow by n bytes, or the client has unsubscribed.
func (p *replayer) awaitMemory(ctx context.Context, r *replay, n int) error {
	since := time.Now()
	for !p.reserve(r, n) && p.subs.find(r.sub.Filter) != nil {
		if p.account.ReplayOverdue(since) {
			p.charge(r, n)
		} else if !wait.For(ctx.Done(), budget.RetryPause(since)) {
			return ctx.Err()
		}
	}
	return nil
}

// copyMessages copies the retained messages that follow r.after. If there is no memory for one, it stops and returns that
// message's size, so that the caller can wait without holding it.
func (p *replayer) copyMessages(
	ctx context.Context, r *replay, limits replayLimits, marker core.Attribute,
) (wanted int, err error) {
	filter := cmp.Or(r.scope.sole, r.sub.Filter)
	visit := p.session.client.Retained().Visit
	if r.scope.cutoff != noCutoff {
		visit = p.session.client.Retained().Revisit // findCutoff has waited for the publishes before the subscription
	}
	readErr := visit(ctx, filter, r.after, func(topic string, m *core.Stored) bool {
		if p.subs.find(r.sub.Filter) == nil {
			return false
		}
		batch := &r.reliable
		skip := r.noSpace
		if r.sub.QoS == 0 || string(findProperty(m, propQoS)) == "0" {
			batch = &r.qos0
			skip = r.reliableOnly
		}
		if skip || m.EnqueuedAt > r.scope.cutoff || p.session.skipsOwn(&r.sub, m) {
			r.after = topic
			return true
		}
		size := push.CopyBytes(m)
		if !p.reserve(r, size) {
			wanted = size
			return false
		}
		r.after = topic
		batch.messages = append(batch.messages, copyMessage(m, topic, marker))
		r.bytes = r.bytes + int64(size)
		count := int64(len(r.reliable.messages) + len(r.qos0.messages))
		if limits.fillsBatch(count, r.bytes) {
			err = p.flush(ctx, r)
		}
		return err == nil
	})
	if err = cmp.Or(readErr, err); err != nil {
		return 0, err
	}
	return wanted, p.flush(ctx, r)
}

// reserve reports whether the batches may grow by n bytes, and if so makes sure that they are charged.
func (p *replayer) reserve(r *replay, n int) bool {
	missing := int(r.bytes) + n - r.reserved
	if missing <= 0 {
		return true
	}
	if !p.account.MayPrefetch(budget.Replay, replayCopies*missing) {
		return false
	}
	p.charge(r, missing)
	return true
}

// charge lets the batches grow by n more bytes.
func (p *replayer) charge(r *replay, n int) {
	p.account.Charge(budget.Replay, replayCopies*n)
	r.reserved += n
}

// flush publishes the retained messages collected so far to the session's queues. It waits for space in each queue.
func (p *replayer) flush(ctx context.Context, r *replay) error {
	defer p.release(r)
	p.copied.Store(true)
	for _, kind := range []sourceKind{sourceReliable, sourceQoS0} {
		batch := &r.reliable
		if kind == sourceQoS0 {
			batch = &r.qos0
		}
		if len(batch.messages) == 0 {
			continue
		}
		limits := p.limits(ctx, r.reliable.queue, r.qos0.queue)
		// Stop on an error, or if the client has unsubscribed. No new messages may be queued after an UNSUBSCRIBE
		// (MQTT-3.10.4-2).
		err := p.waitForCapacity(ctx, kind, batch.queue, limits)
		if err != nil || p.subs.find(r.sub.Filter) == nil {
			return err
		}
		p.order.expectCopies(kind, len(batch.messages))
		if kind == sourceReliable {
			err = p.commitReliable(ctx, r, limits)
		} else {
			_, err = p.session.client.Publish(ctx, batch.queue, batch.messages, nil)
		}
		shareUsed := kind == sourceReliable && errors.Is(err, core.ErrQuota)
		if errors.Is(err, core.ErrDiskFull) || shareUsed {
			r.noSpace = true
		} else if err != nil {
			return err
		}
		batch.messages = nil
	}
	if !r.noSpace {
		r.flushed = r.after
	}
	return nil
}

func (p *replayer) release(r *replay) {
	p.account.Charge(budget.Replay, -replayCopies*r.reserved)
	r.bytes = 0
	r.reserved = 0
}

// commitReliable uses one transaction to publish the batch of QoS 1 and 2 messages and store the replay's progress.
// It waits for the disk only after a full batch, so that filters with few messages share a commit.
func (p *replayer) commitReliable(ctx context.Context, r *replay, limits replayLimits) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	tx := p.session.client.Begin()
	for _, m := range r.reliable.messages {
		if err := tx.Publish(r.reliable.queue, m); err != nil {
			return err
		}
	}
	if p.isPendingLocked(r) {
		if err := p.saveProgressLocked(tx, r.sub.Filter, r.after); err != nil {
			return err
		}
	}
	committed := make(chan error, 1)
	if err := tx.CommitAsync(func(_ []core.Published, err error) { committed <- err }); err != nil {
		return err
	}
	p.committed = committed
	p.uncommitted.Messages += int64(len(r.reliable.messages))
	p.uncommitted.Bytes += r.bytes
	if limits.fillsBatch(p.uncommitted.Messages, p.uncommitted.Bytes) {
		return p.awaitCommitLocked(ctx)
	}
	return nil
}

// awaitCommitLocked waits for all transactions of commitReliable, which complete in order.
func (p *replayer) awaitCommitLocked(ctx context.Context) error {
	committed := p.committed
	if committed == nil {
		return nil
	}
	p.committed = nil
	p.uncommitted = push.Volume{}
	select {
	case err := <-committed:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// waitForCapacity waits until a queue has few messages, apart from those that wait for the end of the replay.
func (p *replayer) waitForCapacity(ctx context.Context, kind sourceKind, queue string, limits replayLimits) error {
	for ; ctx.Err() == nil; wait.For(ctx.Done(), replayPollInterval) {
		st, err := p.session.client.Stats(ctx, queue)
		aside := p.order.leasedAside(kind)
		if err != nil {
			return err
		}
		messagesFit := st.Messages-aside.Messages < min(2*limits.batch(), limits.messages)
		bytesFit := st.Bytes-aside.Bytes < min(replayBacklogBytes, limits.bytes/2)
		if messagesFit && bytesFit {
			return nil
		}
	}
	return ctx.Err()
}

// expireStale keeps outdated retained messages from being sent, by marking them as expired.
//
// Subscribing copies a topic's retained message into the session's queue. While the copy waits there, a publisher may
// replace or remove the original. The client must not get the old value after the new one. That cannot happen
// while live messages are held back, so the copy is then sent, and the client's set of retained messages is complete.
func (p *replayer) expireStale(batch []core.Delivery) {
	for i := range batch {
		d := &batch[i]
		inherited := p.session.resumed && d.EnqueuedAt <= p.session.openedAt // from an earlier connection
		mayBeCopy := inherited || p.copied.Load()
		if !mayBeCopy || bytes.HasPrefix(d.Topic, []byte(systemPrefix)) ||
			findProperty(&d.Stored, propRetained) == nil {
			continue
		}
		if !inherited && d.Seq > p.order.heldAfter() {
			continue
		}
		current, err := p.session.store.client.Retained().Holds(string(d.Topic), d.ID)
		logError(p.session.store.log, "retained message lookup failed", err)
		if err == nil && !current {
			d.ExpiresAt = 1
		}
	}
}
