package core_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

// crashOptions configures one run of the crash model.
type crashOptions struct {
	seed  uint64
	ops   int
	sync  storage.SyncPolicy
	trace int // number of recent operations printed on failure
	// keep controls how much of the data that was not yet fsynced survives a simulated crash. Each crash picks one
	// percentage from this list at random. For example, {0, 100} means that either none or all of it survives.
	keep []int
}

// crashDriver runs random operations on a node that it repeatedly crashes and reopens.
type crashDriver struct {
	o         crashOptions
	rng       *rand.Rand
	latency   *latency
	window    int64 // core.Options.WindowBytes
	returned  int   // per-lane limit on messages kept in memory for redelivery; 0 means the default
	segment   int   // body segment size in bytes; 0 means the default
	fs        *vfs.MemFS
	db        *storage.DB
	tap       *tap
	engine    *core.Engine
	client    *core.Client
	history   *history
	queues    []*driverQueue
	subs      []*driverQueue // queues bound to topics
	owners    []*core.Owner
	selectors []*selector.Selector
	tasks     []*task
	replaying *core.MoveTask  // the replay that has not been checked yet, or nil
	schedules []core.Schedule // those with a period
	cronFrom  time.Time       // when the cron schedule is first due
	restarts  int
	// ranged is set once storage has deleted a key range. From then on, Metrics.MisusedDeletes can report misuse that
	// did not happen, so the test no longer checks that metric.
	ranged bool
	txs    int

	mu      sync.Mutex
	failure error
	trace   []string // recent operations
}

// driverQueue is the driver's record of a queue.
type driverQueue struct {
	name     string
	cfg      settings.QueueConfig
	exists   bool
	parked   int // pending receives
	received int // receives launched
	configs  int // Configure calls started
	dedup    []dedupSend
	lastID   string // the last deduplication id that was sent
}

// dedupSend records the first message that was sent with a particular deduplication ID.
type dedupSend struct {
	key string
	id  core.MessageID
	at  int64
}

// task is an operation running in the background.
type task struct {
	done   chan struct{}
	finish func() // called by the driver after done is closed
}

// runCrash runs the crash test with one random seed and returns the first failure. Call it inside synctest.Test.
func runCrash(o crashOptions) error {
	rng := rand.New(rand.NewPCG(o.seed, 0x6c656173656d71))
	w := &crashDriver{o: o, rng: rng, fs: vfs.NewCrashableMem(), history: newHistory()}
	w.latency = &latency{rng: rand.New(rand.NewPCG(o.seed, 1)), max: pick(rng, 0, time.Millisecond, 4*time.Millisecond, 30*time.Millisecond, 150*time.Millisecond)}
	w.window = pick[int64](rng, 0, 0, 1, 2<<10)
	w.returned, w.segment = pick(rng, 0, 0, 1, 5), pick(rng, 0, 1, 2000, 10_000)
	w.queues, w.subs = newDriverQueues(rng), newSubs()
	for _, text := range []string{"JMSPriority > 4", "JMSPriority = 0", "JMSPriority < 8"} {
		sel, err := selector.Parse(text)
		if err != nil {
			return err
		}
		w.selectors = append(w.selectors, sel)
	}
	if err := w.open(newLedger(), 0, nil); err != nil {
		return err
	}
	for _, y := range slices.Concat(w.queues, w.subs) {
		y.cfg.History = pick(rng, 0, 2*time.Minute, week, week)
	}
	w.declareAll()
	w.declareSideQueue(replayQueue)
	w.startCron()
	for range o.ops {
		if w.failed() != nil {
			break
		}
		stop := func() {}
		if o.seed%3 == 0 {
			stop = keepEvicting(w.engine)
		}
		w.step()
		stop()
	}
	if w.failed() == nil {
		w.drainAll()
	}
	if w.db != nil {
		w.stop()
	}
	if err := w.failed(); err != nil {
		return fmt.Errorf("%w\nlast operations:\n%s", err, strings.Join(w.trace, "\n"))
	}
	return nil
}

func pick[T any](rng *rand.Rand, of ...T) T { return of[rng.IntN(len(of))] }

func (w *crashDriver) chance(percent int) bool { return w.rng.IntN(100) < percent }

// newDriverQueues returns queues of every kind, followed by two dead-letter queues.
func newDriverQueues(rng *rand.Rand) []*driverQueue {
	base := func(kind settings.QueueKind) settings.QueueConfig {
		c := settings.DefaultQueueConfig(kind)
		c.VisibilityTimeout = pick(rng, time.Second, 5*time.Second, 30*time.Second)
		return c
	}
	dead := func(c settings.QueueConfig, dlq string) settings.QueueConfig {
		c.Redelivery = settings.Redelivery{DeadLetterQueue: dlq, ClientTarget: dlq, MaxReceives: 1 + rng.IntN(4), InitialDelay: pick(rng, 0, 2*time.Second), Multiplier: 2}
		c.Redelivery.AfterTimeout = pick(rng, false, true)
		c.ExpiredToDLQ = rng.IntN(2) == 0
		return c
	}
	std, fifo, priority := base(settings.KindStandard), base(settings.KindFIFO), base(settings.KindPriority)
	strict, small, short := std, std, std
	strict.DeliveryRecords = settings.DeliveryRecordsSync
	strict.DeliveryRate = pick(rng, "", "200/s")
	small.MaxMessages, small.Overflow = 20, pick(rng, settings.OverflowDropOldest, settings.OverflowReject)
	short.Retention = 3 * time.Minute
	grouped := fifo
	grouped.DedupScope, grouped.Delay = settings.DedupGroup, pick(rng, 0, 0, 2*time.Second)
	fifo.ContentDedup = true
	return []*driverQueue{
		{name: "std", cfg: dead(std, "dead")},
		{name: "strict", cfg: dead(strict, "dead")},
		{name: "fifo", cfg: dead(fifo, "dead.fifo")},
		{name: "priority", cfg: dead(priority, "dead")},
		{name: "grouped", cfg: grouped},
		{name: "small", cfg: small},
		{name: "short", cfg: dead(short, "dead")},
		{name: "dead", cfg: base(settings.KindStandard)},
		{name: "dead.fifo", cfg: base(settings.KindFIFO)},
	}
}

func (w *crashDriver) report(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure == nil {
		w.failure = fmt.Errorf("seed %d, restart %d: %w", w.o.seed, w.restarts, err)
		w.trace = append(w.trace, "-> "+err.Error())
	}
}

func (w *crashDriver) failed() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.failure
}

func (w *crashDriver) failf(format string, args ...any) { w.report(fmt.Errorf(format, args...)) }

// note adds an operation to the trace printed on failure.
func (w *crashDriver) note(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.failure != nil {
		return
	}
	if len(w.trace) == w.o.trace {
		w.trace = append(w.trace[:0], w.trace[1:]...)
	}
	w.trace = append(w.trace, fmt.Sprintf("%s ", time.Now().Format("15:04:05.000"))+fmt.Sprintf(format, args...))
}

// open opens the node and checks the recovered data.
//
// The "base" argument is the state known to be durable, and "later" lists the Changes submitted after that state. A
// crash may have lost some of those Changes, but only from the end of the list. The recovered data must therefore equal
// base plus some prefix of later.
func (w *crashDriver) open(base *ledger, pos change.Pos, later []*change.Change) error {
	term := uint32(w.restarts) + 1
	quiet := slog.New(errorLogHandler{w.report})
	var db *storage.DB
	var boot core.Boot
	var err error
	w.latency.withoutDelay(func() {
		db, boot, err = storage.Open(storage.Options{
			Dir: "data", FS: &slowFS{FS: w.fs, delay: w.latency.delay}, Sync: w.o.sync, Logger: quiet,
			Profile: storage.Profile{MemTableBytes: 64 << 10, CacheBytes: 1 << 20},
		})
	})
	if err != nil {
		return fmt.Errorf("seed %d, restart %d: %w", w.o.seed, w.restarts, err)
	}
	w.db = db
	found, n, idle := w.recovered(base, later, boot)
	w.tap = &tap{db: db, term: term, history: w.history, report: w.report, latency: w.latency, head: found.clone(), durable: found, basePos: pos + change.Pos(n), posSlack: change.Pos(idle)}
	w.tap.paced.Store(true)
	options := core.Options{
		Store: pages{db, w.tap}, Committer: w.tap, Boot: boot, Logger: quiet, WindowBytes: w.window,
	}
	core.SetSegmentBytes(&options, w.segment)
	w.engine, err = core.Open(options)
	if err != nil {
		return errors.Join(fmt.Errorf("seed %d, restart %d: %w", w.o.seed, w.restarts, err), db.Close())
	}
	w.tap.firstSeq = core.FirstSeq(w.engine)
	if w.returned > 0 {
		core.SetMaxReturned(w.engine, w.returned)
	}
	if w.o.seed%2 == 1 {
		core.SetMaxLanes(w.engine, 1)
	}
	w.client = w.engine.Client(core.Principal{})
	w.owners = []*core.Owner{w.client.NewOwner(), w.client.NewOwner()}
	return nil
}

// recovered works out which Changes survived a crash. The "base" argument is the state known to be durable, and "later"
// lists the unacknowledged Changes submitted on top of that state.
//
// The result "found" is the recovered state, and n is the number of Changes known to have survived: later[:n]. The
// result "idle" counts the Changes right after those that modify no stored data. The test cannot tell whether these
// idle Changes survived.
func (w *crashDriver) recovered(base *ledger, later []*change.Change, boot core.Boot) (found *ledger, n, idle int) {
	var first error
	for ; ; n++ {
		err := base.difference(w.db)
		if err == nil && boot.LastTime != base.time {
			err = fmt.Errorf("Boot.LastTime = %d, want %d", boot.LastTime, base.time)
		}
		switch {
		case err == nil:
			found = base.clone()
			idle++
		case found != nil:
			return found, n - idle, idle - 1
		case first == nil:
			first = err
		}
		if n == len(later) {
			break
		}
		if err := base.apply(later[n], uint32(w.restarts)); err != nil {
			w.failf("apply an unacknowledged Change to the expected state: %w", err)
		}
	}
	if found == nil {
		w.failf("the recovered storage should hold all acknowledged Changes, followed in order by zero or more of the %d later ones, but it differs: %w", len(later), first)
		return base, n, 0
	}
	return found, n + 1 - idle, idle - 1
}

// stop shuts the node down cleanly.
func (w *crashDriver) stop() {
	w.engine.Drain()
	if err := w.engine.Close(); err != nil {
		w.failf("close engine: %w", err)
	}
	for _, t := range w.tasks {
		<-t.done
	}
	w.ranged = w.ranged || w.tap.reaped
	if n := w.db.Metrics().MisusedDeletes; n > 0 && !w.ranged {
		w.failf("Pebble reported %d SingleDelete calls on keys that were not written exactly once", n)
	}
	w.latency.withoutDelay(func() {
		if err := w.db.Close(); err != nil {
			w.failf("close storage: %w", err)
		}
	})
}

// restart shuts the node down cleanly and reopens it. Every Change must survive, even one that was unacknowledged when
// the shutdown began.
func (w *crashDriver) restart() {
	w.note("restart")
	for _, o := range w.owners {
		w.releaseOwner(o, false)
	}
	w.stop()
	w.collectTasks()
	if !w.tap.idle() {
		w.failf("some Changes are still unacknowledged after a clean shutdown")
	}
	base, n := w.tap.snapshot()
	w.restarts++
	if err := w.open(base, w.tap.basePos+change.Pos(n), nil); err != nil {
		w.report(err)
		w.db = nil
		return
	}
	w.afterOpen()
}

// crash simulates a power failure and reopens the node.
func (w *crashDriver) crash() {
	if w.chance(70) {
		w.startPendingOps()
	}
	w.collectTasks()
	base, n := w.tap.snapshot()
	cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: pick(w.rng, w.o.keep...)}
	if cfg.UnsyncedDataPercent > 0 {
		cfg.RNG = rand.New(rand.NewPCG(w.rng.Uint64(), 2))
	}
	clone := w.fs.CrashClone(cfg)
	later := w.tap.since(n)
	w.note("crash: keeping %d%% of unsynced data, %d changes unacknowledged, %d tasks", cfg.UnsyncedDataPercent, len(later), len(w.tasks))
	w.stop()
	w.tasks = nil
	w.fs = clone
	w.restarts++
	if err := w.open(base, w.tap.basePos+change.Pos(n), later); err != nil {
		w.report(err)
		w.db = nil
		return
	}
	w.afterOpen()
}

// startPendingOps starts several operations without waiting for them, so that the next crash can interrupt them.
func (w *crashDriver) startPendingOps() {
	if w.chance(50) {
		w.replay()
	}
	if w.chance(50) {
		w.repeat()
	}
	if w.chance(30) {
		w.move(false)
	}
	for range w.rng.IntN(6) {
		w.operate(false)
		if w.chance(40) {
			w.operateTopics(false)
		}
	}
	if w.chance(15) {
		w.endQueue(pick(w.rng, slices.Concat(w.queues, w.subs)...), w.chance(50), false)
	}
	if w.latency.max > 0 && w.chance(60) {
		time.Sleep(time.Duration(w.rng.Int64N(int64(w.latency.max))))
	}
}

// afterOpen examines the recovered data to learn which unacknowledged operations took effect.
func (w *crashDriver) afterOpen() {
	w.tap.withLedgers(func(l, _ *ledger) {
		w.history.mu.Lock()
		defer w.history.mu.Unlock()
		for _, y := range slices.Concat(w.queues, w.subs) {
			y.parked = 0
			qid, ok := l.names[y.name]
			y.exists = ok
			if ok {
				y.cfg = l.queue(qid).cfg
			}
			if !slices.Contains(w.subs, y) { // skip queues bound to topics: the engine generates their deduplication IDs
				y.keepDedup(w.history, l, qid)
			}
		}
		clear(w.history.endRequested)
		for _, p := range w.history.order {
			p.afterOpen(l)
		}
	})
}

// keepDedup makes the test's list of deduplication IDs match the recovered data after a restart. It removes the ID of
// each send that was lost in a crash. It adds the ID of each send that was stored but never acknowledged.
//
// The caller holds b.mu.
func (y *driverQueue) keepDedup(b *history, l *ledger, qid core.QID) {
	stored := map[core.MessageID]bool{}
	for row, v := range l.dedup {
		if id, err := core.DecodeStoredDedup(v); err == nil && row.qid == qid {
			stored[id] = true
		}
	}
	kept := y.dedup[:0]
	for _, d := range y.dedup {
		if stored[d.id] {
			kept = append(kept, d)
			delete(stored, d.id)
		}
	}
	y.dedup = kept
	for id := range stored { // the store may also hold IDs of sends that were never acknowledged
		p := b.messages[id]
		y.dedup = append(y.dedup, dedupSend{key: y.dedupKey(&p.msg), id: id, at: p.sentAt})
	}
}

// afterOpen runs after a restart. It updates the test's record of the message's lease to match the recovered data.
func (p *sentMessage) afterOpen(l *ledger) {
	ref, ok := p.where(l)
	if !ok {
		p.lost = true // deleted, or lost in the crash; in both cases it must never reappear
		for _, h := range p.leases {
			h.ended, h.pending = true, false
		}
		return
	}
	st := l.queue(ref.QID).states[ref]
	p.minReceives = 0
	if ref == p.at {
		p.minReceives = st.Receives
	}
	h := p.newest()
	if h == nil || h.receipt.Ref != ref {
		return
	}
	same := st.Receives == h.receipt.Receives && st.Nonce == h.receipt.Nonce
	if st.Receives >= h.receipt.Receives && !same {
		p.superseded = true // the message was delivered again, but the crash hid that from the test
	}
	h.pending = false
	h.deadline = st.VisibleAt
	if !same || st.Flags&change.StateSession != 0 || h.owner != nil {
		h.ended = true
	}
}

// launch starts an operation in two steps: run() executes in the background, and then finish() executes on the driver's
// goroutine. Operations take effect in the order they are launched.
//
// With awaited=true, launch waits for both steps. Otherwise, collectTasks calls finish() later.
func (w *crashDriver) launch(awaited bool, run, finish func()) {
	t := &task{done: make(chan struct{}), finish: finish}
	go func() {
		defer close(t.done)
		run()
	}()
	if !awaited {
		synctest.Wait()
		w.tasks = append(w.tasks, t)
		return
	}
	<-t.done
	synctest.Wait() // let the goroutines of earlier, completed operations exit
	w.collectTasks()
	finish()
}

// collectTasks processes the results of completed background operations.
func (w *crashDriver) collectTasks() {
	left := w.tasks[:0]
	for _, t := range w.tasks {
		select {
		case <-t.done:
			t.finish()
		default:
			left = append(left, t)
		}
	}
	w.tasks = left
}

// declareAll creates any missing queues.
func (w *crashDriver) declareAll() {
	for _, y := range slices.Concat(w.queues, w.subs) {
		w.declare(y, true)
	}
}

func (w *crashDriver) declare(y *driverQueue, awaited bool) {
	var created bool
	var err error
	cfg := y.cfg
	w.note("declare %s awaited=%t", y.name, awaited)
	w.launch(awaited, func() { _, created, err = w.client.Declare(context.Background(), y.name, cfg) }, func() {
		switch {
		case errors.Is(err, core.ErrStopped):
			return
		case err != nil || created == y.exists:
			w.failf("Declare(%s) returned created=%t, error %v; want no error, and created=true only for a new queue", y.name, created, err)
		}
		y.exists = true
		w.tap.withLedgers(func(l, _ *ledger) {
			if l.names[y.name] == 0 {
				w.failf("the engine acknowledged creating queue %s, but the queue is not in storage", y.name)
			}
		})
	})
}
