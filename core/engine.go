package core

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/message"
)

// Options says what an Engine stands on.
type Options struct {
	Store     Store
	Committer Committer
	Boot      Boot
	Logger    *slog.Logger // nil: slog.Default
	// WindowBytes bounds the messages that all queues keep in memory ahead of
	// their consumers; 0: 64 MiB.
	WindowBytes int64
	// AllowDeadLetter tells whether a queue of that configuration lets the queue
	// called source name it as its dead-letter queue; nil: every queue does. It is
	// called without locks of queues, and must not call the engine.
	AllowDeadLetter func(deadLetter *QueueConfig, source string) bool
	// Access says who may do what at this moment; nil, or a nil answer: everybody may do
	// everything. It must be cheap.
	Access func() *access.Policy
	// LeaseValid tells whether the node is the primary at this moment; nil: always. It is
	// asked before each answer that no commit stands behind, so that nobody is told
	// what another primary has changed since. It must be cheap.
	LeaseValid func() bool
	// AsyncCommit answers what clients write when it is decided, and not when it is committed:
	// it may be lost all the same. What they read is always committed.
	AsyncCommit bool
	// CommitDelay is how long a commit may wait for more to share it while many clients are
	// at work. It is worth it where commits cost much, as in a cluster; 0: none waits.
	CommitDelay time.Duration
	// Interceptors run in order on every message that a client publishes.
	Interceptors []Interceptor
	// Observers receive an Event for each committed operation.
	Observers []Observer
	// ReservedQueuePrefixes identifies the internal queues of frontends; see [Client.ReservedQueue].
	ReservedQueuePrefixes []string
}

// defaultWindowBytes is Options.WindowBytes when it is not given.
const defaultWindowBytes = 64 << 20

// receiptKeyRecord is the name of the record that holds the receipt key.
const receiptKeyRecord = "receipt-key"

// uncleanRecord is the name of the record that holds the last term that did not
// end in order.
const uncleanRecord = "unclean-term"

// Engine is one node's queue core. Open makes it, Client is the way in.
type Engine struct {
	store           Store
	boot            Boot
	clock           *clock.Clock
	seq             *sequencer
	receipts        message.ReceiptKey
	uncleanTerm     uint32 // the last term that ended by a crash
	refused         [refusedReasons]atomic.Int64
	allowDeadLetter func(deadLetter *QueueConfig, source string) bool

	reservedPrefixes  []string
	interceptors      []Interceptor
	interceptorPanics atomic.Int64
	events            eventBus

	access      func() *access.Policy
	blockReason atomic.Pointer[error]

	loadMu sync.Mutex // one load at a time

	life     *lifecycle
	queues   catalog
	budget   memoryBudget
	dedup    *dedupIndex
	reaper   *reaper
	moves    moveTable
	bodies   bodyStore
	bindings bindingTable
	retained retainedStore
}

// Open starts the core of one node. It reads no queue: each loads when it is
// first touched.
func Open(o Options) (*Engine, error) {
	log := cmp.Or(o.Logger, slog.Default())
	e := &Engine{
		store: o.Store, boot: o.Boot, allowDeadLetter: o.AllowDeadLetter, access: o.Access,
		life: newLifecycle(log, o.LeaseValid), clock: clock.New(o.Boot.LastTime, log), queues: newCatalog(),
	}
	e.budget.returnedMax.Store(maxReturned)
	e.budget.windowMax = cmp.Or(o.WindowBytes, defaultWindowBytes)
	e.reservedPrefixes, e.interceptors = o.ReservedQueuePrefixes, o.Interceptors
	e.events.start(o.Observers, log)
	e.seq = newSequencer(e.life, e.clock, &e.events, MakeSeq(o.Boot.Term)+1)
	e.seq.asyncCommit, e.seq.commitDelay = o.AsyncCommit, o.CommitDelay
	e.bodies = bodyStore{log: log, seq: e.seq, byID: make(map[QID]*bodySegment), maxBytes: maxSegmentBytes}
	e.dedup = &dedupIndex{store: e.store, seq: e.seq, clock: e.clock, life: e.life}
	e.retained = retainedStore{store: e.store, seq: e.seq, clock: e.clock, life: e.life}
	e.reaper = &reaper{store: e.store, seq: e.seq, life: e.life, bodies: &e.bodies, wakeup: make(chan struct{}, 1)}
	e.seq.onDurable = e.reaper.batchDurable
	e.life.background(func() { e.seq.run(o.Committer) })
	if err := e.start(); err != nil {
		return nil, errors.Join(err, e.Close())
	}
	return e, nil
}

// start reads the node-wide records.
func (e *Engine) start() error {
	if err := e.loadReceiptKey(); err != nil {
		return fmt.Errorf("receipt key: %w", err)
	}
	if err := e.loadUnclean(); err != nil {
		return fmt.Errorf("unclean term: %w", err)
	}
	if err := e.dedup.start(); err != nil {
		return fmt.Errorf("deduplication: %w", err)
	}
	if err := e.bodies.load(e.store); err != nil {
		return fmt.Errorf("shared bodies: %w", err)
	}
	if err := e.reaper.start(); err != nil {
		return fmt.Errorf("reaper: %w", err)
	}
	if err := e.loadMoves(); err != nil {
		return fmt.Errorf("move tasks: %w", err)
	}
	e.bindings.start(e.store, e.life)
	e.life.background(e.sweep)
	return nil
}

// loadReceiptKey reads the secret of the receipts, or makes it at the first
// start of a store.
func (e *Engine) loadReceiptKey() error {
	b, err := e.store.Record(receiptKeyRecord)
	if err != nil {
		return err
	}
	if b == nil {
		b = make([]byte, 17)
		b[0] = 1
		if _, err := rand.Read(b[1:]); err != nil {
			return err
		}
		done, err := e.seq.write(change.Edit{Kind: change.EditPutRecord, Key: []byte(receiptKeyRecord), Value: b})
		if err != nil {
			return err
		}
		if err := done.wait(); err != nil {
			return err
		}
	}
	if len(b) != 17 || b[0] != 1 {
		return ErrCorrupt
	}
	e.receipts = message.ReceiptKey{K0: binary.BigEndian.Uint64(b[1:]), K1: binary.BigEndian.Uint64(b[9:])}
	return nil
}

// loadUnclean finds out which was the last term that ended by a crash. It is
// stored, since what sessions were given in it is in doubt until it is received
// again, through any number of orderly stops.
func (e *Engine) loadUnclean() error {
	b, err := e.store.Record(uncleanRecord)
	if err != nil {
		return err
	}
	if b != nil {
		if len(b) != 5 || b[0] != 1 {
			return ErrCorrupt
		}
		e.uncleanTerm = binary.BigEndian.Uint32(b[1:])
	}
	if e.boot.Clean {
		return nil
	}
	e.uncleanTerm = e.boot.Term - 1
	// Nobody waits for it: if it is lost, so is the orderly stop.
	_, err = e.seq.write(change.Edit{Kind: change.EditPutRecord, Key: []byte(uncleanRecord), Value: binary.BigEndian.AppendUint32([]byte{1}, e.uncleanTerm)})
	return err
}

// Client returns the door of one principal.
func (e *Engine) Client(p Principal) *Client { return &Client{engine: e, principal: p} }

// Now is the core's clock: milliseconds since the epoch. It never goes back.
func (e *Engine) Now() int64 { return e.clock.Now() }

// LastSeq returns a sequence number that separates the messages already published to a queue, which have at
// most this number, from all later ones. The queue need not exist yet.
func (c *Client) LastSeq(queue string) Seq { return c.engine.seq.lastSeq() }

// LastSeq returns the newest sequence that a message has.
func (e *Engine) LastSeq() Seq { return e.seq.lastSeq() }

// BlockProducers makes every publish fail with an error that wraps reason; nil
// lets them go on. Consumers are not held.
func (e *Engine) BlockProducers(reason error) {
	if reason == nil {
		e.blockReason.Store(nil)
		return
	}
	e.blockReason.Store(&reason)
}

func (e *Engine) producersBlocked() error {
	if p := e.blockReason.Load(); p != nil {
		return *p
	}
	return nil
}

// Drain makes parked receives answer empty at once; later ones do not wait, and
// sessions are given nothing: what one that ends hands back would go round those that
// are still to end. It may be called more than once.
func (e *Engine) Drain() { e.life.drain() }

// Failed is closed when a commit has failed; Err then says why. The node must
// stop: what became of the last Changes is unknown.
func (e *Engine) Failed() <-chan struct{} { return e.life.failed }

// Err returns why the engine has stopped by itself, nil if it has not.
func (e *Engine) Err() error { return e.life.err() }

// Close commits what has been accepted and ends all work. Operations that come
// later answer ErrStopped. The Store may be closed afterwards.
func (e *Engine) Close() error {
	e.Drain()
	if !e.life.close() {
		return nil
	}
	e.stopTimers()
	if c := e.seq.barrier(); c != nil && e.Err() == nil {
		_ = c.wait() // its callers are told
	}
	e.seq.close()
	e.life.work.Wait()
	e.seq.drain()
	e.events.close()
	return e.Err()
}

func (e *Engine) stopTimers() {
	if e.dedup.timer != nil {
		e.dedup.timer.Stop()
	}
	for _, q := range e.queues.all() {
		q.mu.Lock()
		if q.timer != nil {
			q.timer.Stop()
		}
		if !q.deleted && !q.evicted {
			q.journal.flushDeferred(q.engine.seq, math.MaxInt64) // an orderly stop forgets no receive
		}
		q.mu.Unlock()
	}
}

// AppendHandle appends the text form of a receipt, ReceiptHandleBytes long.
func (c *Client) AppendHandle(dst []byte, r Receipt) []byte {
	return c.engine.receipts.AppendHandle(dst, r)
}

// awaitAck waits until a client may be told of what it wrote.
func (e *Engine) awaitAck(ctx context.Context, c *commit) error {
	if e.seq.asyncCommit {
		return e.life.checkServing()
	}
	return wait(ctx, c)
}
