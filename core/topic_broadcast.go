package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/internal/commit"
	"github.com/leasemq/broker/core/internal/flow"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/fairshare"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

// A stored queue is offline if it has no consumer. A publish to many offline queues does not load them. It stores a
// broadcast instead: the message and the queues' IDs. Engine.acquire appends a queue's copies before anything else can
// use the queue, and a background worker visits the queues that nobody uses. See ADR 34.
const (
	maxDirectOffline = 1024 // most bindings of offline queues that a publish serves in its own commit
	// minBroadcast replaces maxDirectOffline once an operation has loaded a quarter of the queues that it may.
	minBroadcast  = 8
	maxBroadcasts = 64  // with this many unfinished broadcasts, the next one waits
	broadcastStep = 512 // copies in one of the worker's commits

	// maxBroadcastBytes limits the total size of the copies that one operation leaves to broadcasts. Each copy counts at
	// least minBroadcastCopyBytes.
	maxBroadcastBytes     = 1 << 30
	minBroadcastCopyBytes = 1 << 10
	maxBroadcastsPerOp    = 4096 // each broadcast counts at least as this fraction of maxBroadcastBytes

	storedTargetBytes = 4       // estimated size of a queue's ID in a stored broadcast
	catchUpBytes      = 1 << 20 // size of the messages that a queue appends at a time
)

// errBroadcastsFull means that an operation must start again after broadcastPlan.awaitRoom. It is never returned to clients.
var errBroadcastsFull = errors.New("too many unfinished broadcasts")

// broadcast is a message that has yet to be appended to some of its queues.
type broadcast struct {
	record.Broadcast                // without its Message
	size             int            // of the message record
	user             string         // whose share of the table it takes; empty after a restart
	producer         *flow.Producer // nil after a restart

	// These fields and the record's targets and progress are guarded by broadcastTable.mu.
	content *broadcastContent // nil while the message is only in the store
	left    int               // targets that are not done
	// failedAt is when the worker last visited all remaining targets in vain, or zero. Only the worker sets it.
	failedAt time.Time

	// These fields are guarded by the sequencer lock.
	progress      []byte // value of the latest progress edit
	progressBatch uint64 // batch of that edit
	progressPage  int
}

// broadcastContent makes the copies of a broadcast's message.
type broadcastContent struct {
	fan   *fanout          // guarded by broadcastTable.mu
	stubs map[*byte][]byte // see referToBody; keyed by the address of the full record; guarded by the sequencer lock
}

// newBroadcastContent rebuilds the fanout of a broadcast's message, so that late copies get its original ID and times.
func (e *Engine) newBroadcastContent(r record.Broadcast) (*broadcastContent, error) {
	var s Stored
	if err := message.Decode(r.Message, &s); err != nil {
		return nil, err
	}
	m := republishedWithTTL(&s)
	m.Topic = string(s.Topic)
	if r.Immediate { // the message overrides its queues' default delay
		m.Delay = Immediately
	}
	f := &fanout{engine: e, group: m.Topic[:min(len(m.Topic), MaxGroupBytes)], msgs: []Message{m}}
	f.base = []pendingMessage{{
		rec:     r.Message,
		id:      s.ID,
		at:      s.EnqueuedAt,
		counted: message.CountedBytes(r.Message),
		size:    sizeOfMessage(&m),
		copy:    true,
		from:    fromBroadcast,
	}}
	f.prepareSharing()
	return &broadcastContent{fan: f, stubs: make(map[*byte][]byte)}, nil
}

func (b *broadcast) memoryBytes() int {
	const overhead, idBytes = 1 << 10, 8
	return overhead + b.size + idBytes*cap(b.Targets)
}

// owes reports whether the queue with the given ID has yet to get its copy.
func (b *broadcast) owes(id QID) bool {
	i, found := slices.BinarySearch(b.Targets, id)
	return found && !b.Done(i)
}

// referToBody replaces the record of copy d with one that only refers to the body. The broadcast holds no reference of its own,
// so it stores the body again if all earlier copies have been deleted.
func (c *broadcastContent) referToBody(batch *commit.Batch, bodies *commit.BodyStore, d *pendingMessage) {
	stub := c.stubs[&d.rec[0]]
	if stub == nil || !bodies.Holds(message.RecordRef(stub)) {
		body := commit.NewSharedBody(d.sharedBody.Len())
		stub = slices.Clone(body.Place(batch, bodies, body.Record(d.rec)))
		c.stubs[&d.rec[0]] = stub
	}
	d.rec = stub
	d.sharedBody = nil
}

// broadcastTable holds the unfinished broadcasts.
type broadcastTable struct {
	engine    *Engine
	maxDirect int          // maxDirectOffline, except in tests
	count     atomic.Int32 // len(pending)
	wakeup    chan struct{}
	warning   loglimit.Limiter
	// front is held by the operation that gets the next room. The others line up to send to it.
	front chan struct{}
	names map[QID]string // see targetName; used only by the worker

	mu       sync.Mutex    // taken after the sequencer lock
	pending  []*broadcast  // oldest first
	finished chan struct{} // closed and replaced when a broadcast ends or fails
}

// load reads the broadcasts of an earlier run. Call it before any queue is used.
func (t *broadcastTable) load(e *Engine) error {
	t.engine = e
	t.wakeup = make(chan struct{}, 1)
	t.finished = make(chan struct{})
	t.maxDirect = maxDirectOffline
	t.front = make(chan struct{}, 1)
	stored, sizes, err := record.ReadBroadcastTargets(e.store)
	if err != nil {
		return err
	}
	for i, r := range stored {
		t.add(&broadcast{Broadcast: r, size: sizes[i], left: len(r.Remaining())})
	}
	return nil
}

// loadContent returns the content of b, which it reads from the store if necessary.
func (t *broadcastTable) loadContent(b *broadcast) (*broadcastContent, error) {
	t.mu.Lock()
	content := b.content
	seq := b.Seq
	t.mu.Unlock()
	if content != nil {
		return content, nil
	}
	r, err := record.ReadBroadcast(t.engine.store, seq)
	if err == nil {
		content, err = t.engine.newBroadcastContent(r)
	}
	if err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	b.content = cmp.Or(b.content, content)
	return b.content, nil
}

// pageOut frees the message and the finished targets of a durable broadcast that has only failed queues left. It also removes
// those targets from the store, because progress is recorded by position. Only the worker calls it.
func (t *broadcastTable) pageOut(b *broadcast) error {
	e := t.engine
	t.mu.Lock()
	b.content = nil
	nothingToRemove := b.left == 0 || b.left == len(b.Targets)
	t.mu.Unlock()
	if nothingToRemove {
		return nil
	}
	r, err := record.ReadBroadcast(e.store, b.Seq)
	if err != nil {
		return err
	}
	e.seq.Admit(b.size)
	defer e.seq.ReleaseAdmission(b.size)
	batch, err := e.seq.Begin()
	if err != nil {
		return err
	}
	defer e.seq.End()
	t.mu.Lock()
	defer t.mu.Unlock()
	if b.left > 0 {
		r.Targets = b.Remaining()
		b.Drop(batch.Put)
		batch.Put(r.Put(r.Encode()))
		r.Message = nil
		b.Broadcast = r
		b.progress = nil
		b.progressBatch = 0
	}
	return nil
}

func (t *broadcastTable) add(b *broadcast) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.pending = append(t.pending, b)
	t.count.Add(1)
	wait.Signal(t.wakeup)
}

// broadcastRoom describes which limits the unfinished broadcasts have reached.
type broadcastRoom struct {
	full, userFull bool
	changed        chan struct{}
}

// room reports which limits keep a user from adding a broadcast. Broadcasts whose remaining queues have failed take no
// room: they are paged out, and those queues refuse further publishes.
func (t *broadcastTable) room(user string) broadcastRoom {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Broadcasts may hold half the size limit of a commit. Counting each as at least one slot also limits their number.
	slot := t.engine.sizes.commit.messages / 2 / maxBroadcasts
	var all, own int
	var owedBytes int64
	for _, b := range t.pending {
		if !b.failedAt.IsZero() {
			continue
		}
		size := max(b.memoryBytes(), slot)
		all += size
		owedBytes += int64(b.left) * int64(min(b.size, minBroadcastCopyBytes)) // a larger body is shared
		if b.user == user {
			own += size
		}
	}
	return broadcastRoom{
		full:     all >= slot*maxBroadcasts || t.engine.subscriptions.Notable(owedBytes), // no share counts them yet
		userFull: own >= fairshare.OfTotal(slot*maxBroadcasts),
		changed:  t.finished,
	}
}

func (t *broadcastTable) wakePublishersLocked() {
	close(t.finished)
	t.finished = make(chan struct{})
}

// hasFailed reports whether a queue still lacks a copy that the worker could not append.
func (t *broadcastTable) hasFailed(id QID) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.ContainsFunc(t.pending, func(b *broadcast) bool { return !b.failedAt.IsZero() && b.owes(id) })
}

// dropCopies cancels the missing copies of a queue that the batch purges or deletes, and returns their number.
func (t *broadcastTable) dropCopies(batch *commit.Batch, id QID) int64 {
	owed := t.owed(id)
	for _, b := range owed {
		t.markDone(batch, b, id)
	}
	return int64(len(owed))
}

// owed returns the broadcasts of which a queue has yet to get its copy, oldest first.
func (t *broadcastTable) owed(id QID) (owed []*broadcast) {
	if t.count.Load() == 0 {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.pending {
		if b.owes(id) {
			owed = append(owed, b)
		}
	}
	return owed
}

// markDone records in the batch that a queue needs no further copy of b, and ends b if that was its last queue.
func (t *broadcastTable) markDone(batch *commit.Batch, b *broadcast, id QID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	i, found := slices.BinarySearch(b.Targets, id)
	if !found || b.Done(i) {
		return
	}
	b.MarkDone(i)
	b.left--
	switch page := i / record.BroadcastPage; {
	case b.left == 0:
		b.Drop(batch.Put)
		t.pending = slices.DeleteFunc(t.pending, func(o *broadcast) bool { return o == b })
		t.count.Add(-1)
		t.wakePublishersLocked()
	case b.progressBatch == batch.Number() && b.progressPage == page:
		b.AppendProgress(b.progress[:0], page) // overwrites the value of the edit that the batch already has
	default:
		edit := b.PutProgress(page)
		b.progress = edit.Value
		b.progressBatch = batch.Number()
		b.progressPage = page
		batch.Put(edit)
	}
}

// catchUp appends the copies that q has yet to get. The caller holds a reference, and no lock.
func (t *broadcastTable) catchUp(q *queue) error {
	for owed := t.owed(q.id); len(owed) > 0; {
		// Any copy may have to store its body; see broadcastContent.referToBody.
		n := 1
		size := owed[0].size
		for ; n < len(owed) && size+owed[n].size <= catchUpBytes; n++ {
			size += owed[n].size
		}
		if err := t.appendCopies(q, owed[:n], size+n*editOverhead); err != nil {
			return err
		}
		owed = owed[n:]
	}
	return nil
}

// appendCopies adds q's copies of the owed broadcasts to one batch, and marks them done there. It skips those that a
// concurrent call has appended, and overwrites owed.
func (t *broadcastTable) appendCopies(q *queue, owed []*broadcast, size int) error {
	e := t.engine
	e.seq.Admit(size)
	defer e.seq.ReleaseAdmission(size)
	q.mu.Lock()
	defer q.mu.Unlock()
	t.mu.Lock()
	owed = slices.DeleteFunc(owed, func(b *broadcast) bool { return !b.owes(q.id) })
	t.mu.Unlock()
	if err := q.usableLocked(); err != nil || len(owed) == 0 {
		return err
	}
	p := queueOps{q: q, pending: make([]pendingMessage, len(owed))}
	contents := make([]*broadcastContent, len(owed))
	for i, b := range owed {
		content, err := t.loadContent(b)
		if err != nil {
			return err
		}
		t.mu.Lock()
		contents[i] = content
		p.pending[i] = content.fan.copyFor(0, q.rec.Config)
		t.mu.Unlock()
	}
	if err := p.checkSends(); err != nil {
		return err
	}
	batch, err := e.seq.Begin()
	if err != nil {
		return err
	}
	defer e.seq.End()
	q.broadcastBatch.Store(batch.Number())
	for i, b := range owed {
		if d := &p.pending[i]; d.sharedBody != nil && d.skip == skipNone && !d.isDuplicate() {
			contents[i].referToBody(batch, e.bodies, d)
		}
		t.markDone(batch, b, q.id)
	}
	for i, b := range owed {
		one := queueOps{q: q, pending: p.pending[i : i+1]} // one at a time, because each has its own producer
		one.write(batch, b.producer)
	}
	e.countRefused([]queueOps{p})
	return nil
}

// run finishes the broadcasts until the engine stops.
func (t *broadcastTable) run() {
	e := t.engine
	for e.bindings.awaitLoaded() == nil && !e.life.Stopped() {
		var retry <-chan time.Time
		err := t.finishAll()
		if err != nil {
			e.noteCopyFailure("", "the copies for offline subscriptions", err)
		} else {
			e.failures.Clear(failures.Copy, "")
		}
		if err != nil && e.life.CheckServing() == nil && t.warning.Allow() {
			e.life.Log.Warn("cannot copy a message to an offline subscription; retrying", "error", err)
		}
		if err != nil && cmp.Or(e.life.CheckServing(), e.producersBlocked()) != nil {
			e.life.Sleep(maintenanceRetry, nil)
			continue
		}
		if t.count.Load() > 0 {
			retry = time.After(maintenanceRetry)
		}
		select {
		case <-t.wakeup:
		case <-retry:
		case <-e.life.Closing:
		case <-e.life.Failed:
		}
	}
}

// finishAll makes one pass over the broadcasts, and pages out those that have failed.
func (t *broadcastTable) finishAll() (err error) {
	t.mu.Lock()
	pending := slices.Clone(t.pending)
	t.mu.Unlock()
	failures := make(map[QID]error)
	var stuck []*broadcast
	for i, b := range pending {
		pending[i] = nil // lets the garbage collector free a finished broadcast during the pass
		if time.Since(b.failedAt) < maintenanceRetry {
			continue
		}
		failed := t.finish(b, failures)
		if failed != nil && !b.failedAt.IsZero() {
			stuck = append(stuck, b)
		}
		err = cmp.Or(err, failed)
	}
	if len(stuck) > 0 {
		t.engine.seq.Flush() // pageOut reads the broadcasts from the store
	}
	for _, b := range stuck {
		failed := t.pageOut(b)
		err = cmp.Or(err, failed)
	}
	return err
}

// finish visits the remaining queues of b. Each visit also appends the queue's copies of later broadcasts. A queue that
// fails does not hold up the others: finish adds it to failures, and skips the queues that are already there.
func (t *broadcastTable) finish(b *broadcast, failures map[QID]error) (failed error) {
	e := t.engine
	copies := 0
	var loaded []*queue
	flush := func() {
		if copies > 0 {
			e.seq.Flush()
		}
		for _, q := range loaded {
			q.unload()
		}
		loaded = loaded[:0]
		copies = 0
	}
	defer flush()
	defer crash.Guard()
	for i, id := range b.Targets {
		t.mu.Lock()
		done := b.Done(i)
		t.mu.Unlock()
		if done {
			continue
		}
		if err := cmp.Or(e.life.CheckServing(), e.producersBlocked()); err != nil {
			return err
		}
		if err := failures[id]; err != nil {
			failed = err
			continue
		}
		copies += max(len(t.owed(id)), 1)
		q, overdrawn, err := t.visit(b, id)
		if q != nil {
			loaded = append(loaded, q)
		}
		if err != nil {
			failed = err
			failures[id] = err
			e.bindings.recheckLimits(id) // later publishes must not add to what the queue cannot take
		}
		if copies >= broadcastStep || overdrawn {
			flush()
		}
	}
	if failed != nil {
		t.mu.Lock()
		b.failedAt = time.Now()
		t.wakePublishersLocked()
		t.mu.Unlock()
	}
	return failed
}

// visit serves one target of b. It returns the queue if it had to load it, and reports whether that exceeded the memory of the
// queue's payer.
func (t *broadcastTable) visit(b *broadcast, id QID) (loaded *queue, overdrawn bool, _ error) {
	e := t.engine
	name, err := t.targetName(b, id)
	if err != nil {
		return nil, false, err
	}
	q, fresh, err := e.acquireBound(name, id)
	if err == nil {
		defer q.unref()
		q.mu.Lock()
		err = q.loadLocked()
		if errors.Is(err, ErrQuota) {
			overdrawn = true
			err = q.forceLoadLocked() // the publish has been accepted; finish unloads the queue at once
		}
		q.mu.Unlock()
		if fresh || overdrawn {
			loaded = q
		}
	}
	if err == nil {
		err = t.catchUp(q)
	}
	switch {
	case err == nil:
		return loaded, overdrawn, nil
	case err != ErrNoQueue:
		return loaded, overdrawn, fmt.Errorf("copy to %q: %w", name, err)
	}
	// The queue is gone, so it needs no copy.
	batch, err := e.seq.Begin()
	if err == nil {
		defer e.seq.End()
		t.markDone(batch, b, id)
	}
	return nil, false, err
}

// targetName returns the name of one of the queues that b goes to, or "" if that queue no longer needs a copy.
//
// Removing a binding acquires its queue, so a target without bindings has unsubscribed while b was being published. But
// if b is from an earlier run, a salvage may have lost the bindings.
func (t *broadcastTable) targetName(b *broadcast, id QID) (string, error) {
	e := t.engine
	fromThisRun := b.Seq >= e.firstSeq
	if name := e.bindings.queueName(id); name != "" || fromThisRun {
		return name, nil
	}
	if t.names == nil {
		names := make(map[QID]string)
		err := walkQueueRecords(e.store, func(_ QID, rec *record.Queue, _ record.QueueState) error {
			if e.bindings.queueName(rec.ID) == "" && t.owed(rec.ID) != nil {
				names[rec.ID] = rec.Name
			}
			return e.life.CheckServing()
		})
		if err != nil {
			return "", err
		}
		t.names = names
	}
	return t.names[id], nil
}

// acquireBound is like acquireAsIs for the queue of a binding.
func (e *Engine) acquireBound(name string, id QID) (_ *queue, loaded bool, _ error) {
	q, loaded, err := e.acquireAsIs(name)
	if err == nil && q.id != id {
		q.unref()
		return nil, false, ErrNoQueue
	}
	return q, loaded, err
}

// offline reports whether b binds a stored queue that has no consumer.
func (e *Engine) offline(b *binding) bool {
	return b.stored() && e.offlineQueue(b.Queue)
}

// offlineQueue reports whether the named queue has no consumer. It does not load the queue.
func (e *Engine) offlineQueue(name string) bool {
	q := e.queues.get(name)
	if q == nil {
		return true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.offlineLocked()
}

func (q *queue) offlineLocked() bool {
	return q.use.consumers == 0 && q.dispatch.Parked() == 0 && len(q.owners) == 0
}

// mayRefuse reports whether a stored queue with these settings can be too full for a message.
func mayRefuse(c *settings.QueueConfig) bool {
	return c.Overflow == settings.OverflowReject && (c.MaxMessages > 0 || c.MaxBytes > 0)
}

// noteNeverFullLocked remembers in one of q's bindings that q cannot be full, so that later broadcasts need not load it.
// The note holds the current policies, so a change of policies makes it invalid.
func (q *queue) noteNeverFullLocked(b *binding) {
	cfg := q.rec.Config
	if mayRefuse(cfg) {
		return
	}
	accepted := min(cmp.Or(cfg.MaxMessageBytes, math.MaxInt32), math.MaxInt32)
	if cfg.Kind == settings.KindFIFO { // any copy may be a duplicate
		accepted = -1
	}
	b.acceptedBytes.Store(int32(accepted))
	b.unlimitedUnder.Store(q.engine.resolver.policies.Load())
}

// offlineCopies is the part of a publish that goes to offline queues. Its slices have one element for each message.
type offlineCopies struct {
	fan        *fanout
	first      int32 // index of the first message in the caller's results; negative if it has none
	results    []TopicResult
	queueIDs   [][]QID      // the queues that are to get the message
	broadcasts []*broadcast // nil for a message without targets
	values     [][]byte     // the encoded broadcasts
}

// addBroadcasts adds broadcasts to l if many of the bindings have offline queues, and returns the bindings that are left.
// The bindings of one queue must be adjacent.
func (f *fanout) addBroadcasts(l *queueOpsList, bindings []*binding) ([]*binding, error) {
	e := f.engine
	limit := f.engine.broadcasts.maxDirect
	if l.loads > e.sizes.maxLoads()/4 { // broadcast sooner, to stay within the limit on loaded queues
		limit = minBroadcast
	}
	if len(bindings) <= limit {
		return bindings, nil
	}

	var direct []*binding
	offline := make([]target, 0, len(bindings))
	isOffline := false
	for i, b := range bindings {
		if i == 0 || b.id != bindings[i-1].id {
			// A link's copy differs; see markCopied.
			isOffline = !l.broadcasts.direct[b.id] && !b.feedsLink() && e.offline(b)
		}
		if isOffline {
			offline = append(offline, target{binding: b})
		} else {
			direct = append(direct, b)
		}
	}
	if len(offline) <= limit {
		return bindings, nil
	}

	if l.noSpace != nil {
		return direct, f.refuseOffline(l, offline)
	}
	l.broadcasts.user = l.publisher.principal.Name
	if d := f.publish.deferred; d != nil {
		l.broadcasts.user = d.user
	}
	if err := l.broadcasts.admit(); err != nil {
		return nil, err
	}
	if err := l.chargeBroadcasts(f, offline); err != nil {
		return nil, err
	}

	copies := &offlineCopies{
		fan:      f,
		first:    f.firstResult,
		results:  make([]TopicResult, len(f.msgs)),
		queueIDs: make([][]QID, len(f.msgs)),
	}
	scarce := e.spaceIsScarce()
	for len(offline) > 0 {
		n := targetsOfFirstQueue(offline)
		add := copies.add
		b := offline[0].binding
		hasSpace := !scarce || e.isSubscription(b.Queue) && f.checkSubscriptionSpace(b, false) == nil
		neverFull := b.unlimitedUnder.Load() == e.resolver.policies.Load() // see noteNeverFullLocked
		if !hasSpace || !neverFull {
			add = copies.checkAndAdd
		}
		if err := add(l, offline[:n]); err != nil {
			return nil, err
		}
		offline = offline[n:]
	}
	l.broadcasts.copies = append(l.broadcasts.copies, copies)
	return direct, copies.encode()
}

// chargeBroadcasts adds up the size of the copies that f leaves to broadcasts. If they are too large, it defers the other
// users who have many offline queues and returns errRetry, or fails if there is no such user.
func (l *queueOpsList) chargeBroadcasts(f *fanout, offline []target) error {
	for i := range f.base {
		size, _ := f.base[i].storedBytes()
		allCopies := int64(len(offline)) * int64(max(size, minBroadcastCopyBytes))
		l.broadcasts.copyBytes += max(allCopies, maxBroadcastBytes/maxBroadcastsPerOp)
		l.broadcasts.storedBytes += len(f.base[i].rec) + storedTargetBytes*len(offline)
	}
	fits := l.broadcasts.copyBytes <= maxBroadcastBytes && l.broadcasts.storedBytes <= l.limits().fanout
	if fits || l.deferral.byWorker {
		return nil
	}
	counts := make(map[string]int)
	for _, t := range offline {
		if t.deferrable() && !l.owns(t.binding) {
			counts[t.payer]++
		}
	}
	for user, n := range counts {
		if n > minBroadcast {
			l.deferral.deferUser(user, "size of the copies")
		}
	}
	if l.deferral.restart {
		return errRetry
	}
	return errTooManyCopies
}

var errTooManyCopies = fmt.Errorf("%w: the publish or transaction has too many copies for subscriptions", ErrTooLarge)

// add takes the bindings of one offline queue, and lists that queue in the broadcast of each message that they select.
// The queue cannot be full, so it is not loaded, and counts as matched at once. It gets the copies later, in catchUp.
func (c *offlineCopies) add(l *queueOpsList, bindings []target) error {
	for i := range c.queueIDs {
		if c.fan.isScheduled(i) {
			continue
		}
		b, err := c.fan.selectedBy(l, bindings, i)
		if err != nil {
			return err
		}
		if b != nil {
			c.queueIDs[i] = append(c.queueIDs[i], b.id)
			c.results[i].Matched++
			c.fan.outcomes.broadcast(i, b)
		}
	}
	return nil
}

// checkAndAdd is like add for a queue that may refuse its copies. The queue is loaded only for the check.
func (c *offlineCopies) checkAndAdd(l *queueOpsList, bindings []target) error {
	e := c.fan.engine
	q, loaded, err := e.acquireBound(bindings[0].Queue, bindings[0].id)
	if err == ErrNoQueue {
		return nil
	} else if err != nil {
		return c.fan.failIfSelected(l, bindings, err)
	}
	if loaded {
		defer q.unload()
	}
	defer q.unref()
	// Earlier broadcasts count toward the queue's limits. A queue that cannot append them refuses this publish.
	if mayRefuse(q.config()) || e.broadcasts.hasFailed(q.id) {
		if err := l.broadcasts.catchUp(q); err != nil {
			return c.fan.failIfSelected(l, bindings, err)
		}
	}
	bindings = slices.Clone(bindings) // the caller's slice must not keep the queue in memory
	for i := range bindings {
		bindings[i].q = q
	}
	copies := l.copies
	parts, err := c.fan.addTargets(l, nil, bindings)
	l.copies = copies // these copies serve only for the check, and are not committed
	if err != nil {
		return err
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range parts {
		p := &parts[i]
		if err := p.usable(); err != nil {
			return err
		}
		if err := p.check(); err != nil {
			return err
		}
		if err := p.checkRequiredCopies(l.publisher); err != nil {
			return err
		}
		for _, d := range p.pending {
			switch d.skip {
			case skipNone, skipTooLarge: // catchUp counts a copy that is too large
				c.queueIDs[d.op] = append(c.queueIDs[d.op], q.id)
			case skipFull:
				e.refused[refusedFull].Add(1)
				l.noteDiscard(discard.Overflow, q.name)
			}
		}
	}
	countCopies(parts, c.results)
	if o := c.fan.outcomes; o != nil {
		o.resolve(skippedCopies(parts))
	}
	for i := 0; i < len(bindings) && (q.loaded || len(parts) == 0); i++ {
		q.noteNeverFullLocked(bindings[i].binding)
	}
	return nil
}

// encode builds a broadcast for each message that has queues, so that write has little to do under the sequencer lock.
func (c *offlineCopies) encode() error {
	f := c.fan
	c.broadcasts = make([]*broadcast, len(c.queueIDs))
	c.values = make([][]byte, len(c.queueIDs))
	for i, ids := range c.queueIDs {
		if len(ids) == 0 {
			continue
		}
		slices.Sort(ids)
		r := record.Broadcast{
			Message:   f.base[i].rec,
			Immediate: f.msgs[i].Delay == Immediately,
			Targets:   slices.Compact(ids),
		}
		content, err := f.engine.newBroadcastContent(r)
		if err != nil {
			return err
		}
		b := &broadcast{Broadcast: r, size: len(r.Message), content: content, left: len(r.Targets)}
		b.Message = nil // only content keeps it, so that pageOut can free it
		c.broadcasts[i] = b
		c.values[i] = r.Encode()
	}
	return nil
}

// write stores the broadcasts and hands them to the worker. It omits the duplicates on a FIFO topic.
func (c *offlineCopies) write(batch *commit.Batch, user string, by *flow.Producer) {
	e := c.fan.engine
	for i, b := range c.broadcasts {
		if b != nil && !c.fan.isDuplicate(i) {
			b.Seq = batch.TakeSeq()
			b.user = user
			b.producer = by
			batch.Put(b.Put(c.values[i]))
			e.broadcasts.add(b)
		}
	}
}

// countResults adds the outcome of all copies to the results of the operation's topic messages.
func (l *queueOpsList) countResults(results []TopicResult) {
	countCopies(l.parts, results)
	for _, c := range l.broadcasts.copies {
		for i := 0; i < len(c.results) && c.first >= 0; i++ {
			to := &results[int(c.first)+i]
			r := &c.results[i]
			to.Matched += r.Matched
			to.Full += r.Full
			to.TooLarge += r.TooLarge
		}
	}
}

// broadcastPlan is the state of an operation that leaves the copies for offline queues to broadcasts.
type broadcastPlan struct {
	table   *broadcastTable
	user    string       // see broadcast.user
	direct  map[QID]bool // see mixesWithDirect
	atFront bool         // the operation holds broadcastTable.front

	// These fields describe the current attempt.
	lacksCopies bool             // a queue could not catch up, so even a direct send might overtake a broadcast
	copies      []*offlineCopies // see addBroadcasts
	copyBytes   int64            // see maxBroadcastBytes
	storedBytes int              // estimated size of the broadcasts in the Change
}

func (p *broadcastPlan) beginAttempt() {
	*p = broadcastPlan{table: p.table, user: p.user, direct: p.direct, atFront: p.atFront}
}

// admit returns errBroadcastsFull if the operation must wait before it adds broadcasts. Success is final only under the
// sequencer lock.
func (p *broadcastPlan) admit() error {
	room := p.table.room(p.user)
	wouldOvertake := len(p.table.front) > 0 && !p.atFront // another publisher is first in line; see awaitRoom
	if room.full || room.userFull || wouldOvertake {
		return errBroadcastsFull
	}
	return nil
}

// awaitRoom slows a publisher down to the speed of the worker. Publishers that are within their user's share get room
// in the order of their arrival. The caller must call p.leaveFront.
func (p *broadcastPlan) awaitRoom(cancel <-chan struct{}) error {
	t := p.table
	e := t.engine
	for !isClosed(cancel) {
		if e.life.IsDraining() {
			return ErrStopped
		}
		if err := cmp.Or(e.life.CheckServing(), e.producersBlocked()); err != nil {
			return err
		}
		switch r := t.room(p.user); {
		case r.userFull:
			p.leaveFront()
			e.life.Sleep(maintenanceRetry, r.changed)
		case !p.atFront:
			select {
			case t.front <- struct{}{}: // first in line
				p.atFront = true
			case <-cancel:
			}
		case r.full:
			e.life.Sleep(maintenanceRetry, r.changed)
		default:
			return nil
		}
	}
	return context.Canceled
}

// leaveFront lets the next publisher in awaitRoom become the first in line.
func (p *broadcastPlan) leaveFront() {
	if p.atFront {
		<-p.table.front
		p.atFront = false
	}
}

// mixesWithDirect reports whether a queue would get some of the operation's messages directly and others from a broadcast,
// which would reorder them. The next attempt then serves that queue directly.
func (p *broadcastPlan) mixesWithDirect(parts []queueOps) (found bool) {
	for _, c := range p.copies {
		for i := range parts {
			id := parts[i].q.id
			if slices.ContainsFunc(c.broadcasts, func(b *broadcast) bool { return b != nil && b.owes(id) }) {
				if p.direct == nil {
					p.direct = make(map[QID]bool)
				}
				p.direct[id] = true
				found = true
			}
		}
	}
	return found
}

// catchUp is like broadcastTable.catchUp, but leaves a deleted queue and a lack of memory to queueOps.usable.
func (p *broadcastPlan) catchUp(q *queue) error {
	err := p.table.catchUp(q)
	if err == ErrNoQueue || errors.Is(err, ErrQuota) {
		p.lacksCopies = true
		return nil
	}
	return err
}

// check returns an error if other broadcasts keep the operation from committing now. The caller has locked the queues
// and the sequencer.
func (p *broadcastPlan) check(parts []queueOps) error {
	switch {
	case p.table.count.Load() > 0 && slices.ContainsFunc(parts, p.overtakes):
		return errRetry
	case p.copies != nil:
		return p.admit()
	}
	return nil
}

// overtakes reports whether a queue has become the target of a broadcast since the operation made its topic copies.
// Subscribers would then see the two in different orders.
func (p *broadcastPlan) overtakes(ops queueOps) bool {
	mustFollow := func(d pendingMessage) bool { return d.via != nil || p.lacksCopies }
	return ops.q.loaded && slices.ContainsFunc(ops.pending, mustFollow) && p.table.owed(ops.q.id) != nil
}

func (p *broadcastPlan) write(batch *commit.Batch, by *flow.Producer) {
	for _, c := range p.copies {
		c.write(batch, p.user, by)
	}
}
