package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	mathrand "math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Sync says what the answer to an operation waits for, besides that this node has
// applied it.
type Sync uint8

// The ways.
const (
	SyncQuorum Sync = iota // a majority of the log has it
	SyncAll                // and all brokers of the trim set that keep up have applied it
)

// Defaults and bounds of Options.
const (
	DefaultLease  = 2 * time.Second
	DefaultForget = 10 * time.Minute
	DefaultDepth  = 8
	maxDepth      = 8
	minLease      = 10 * time.Millisecond
	maxRank       = 64
)

// Fractions of the lease.
const (
	coverPerMille   = 800  // for so long an acknowledged record covers answers
	silencePerMille = 1000 // so long without a valid record, and a standby takes over
	heartbeatsLease = 5    // an idle primary sends so many in a lease
	jitterLease     = 8    // ranks are this fraction of a lease apart
	moveLeaderLease = 4    // a move of the log's leader may take this fraction
	retryLease      = 8    // and so are tries of what did not work
	hinderedLeases  = 2    // so many leases later than others a hindered node takes over
)

// maxPositionRecords is how many records without Changes are passed before the
// position is stored: a restart looks at them again.
const maxPositionRecords = 64

// Options says what a Member stands on.
type Options struct {
	Node  string // name of this node, 1 to 255 bytes of UTF-8
	Rank  int    // 0 to 64: of several standbys the lowest takes over first
	Log   Log
	Store Store
	// Lead runs the node as primary, in a goroutine of its own, and returns when
	// it has ended all that uses the Lease or reads the Store, soon after ctx has
	// ended. Until it returns nothing else is applied. If the lease is not lost by
	// then, the Changes that are submitted to it still commit, and the member then
	// hands over. An error ends the member.
	Lead func(ctx context.Context, l *Lease) error
	// OnEpoch is told of each epoch that begins, and by whom, on the goroutine of
	// Run, which it must not hold up; nil: nobody is.
	OnEpoch func(epoch uint32, e Epoch)
	Lease   time.Duration // 0: DefaultLease; the same on each node
	Depth   int           // records in flight, 1 to 8; 0: DefaultDepth
	Sync    Sync          // what an answer waits for; the same on each node
	// Forget is how long the log is kept for a broker that is silent; 0: DefaultForget.
	Forget time.Duration
	// Broadcast passes a report on to all other brokers, whose Hear it is for. It must not
	// block; nil: there are no others.
	Broadcast func(Report)
	// Held is Report.Held of this node; nil: it never gives out copies.
	Held func() *uint64
	// OnFull is told why producers are to be refused while this node leads, and nil
	// when there is room in the log again. It must not block; nil: nobody is.
	OnFull func(reason error)
	// Degraded tells whether this node could not serve as others can, such as for want
	// of space on its disk: then it takes over only if nobody else does, and a primary
	// hands over to a node that is not. nil: it never is.
	Degraded func() bool
	// Instance tells this process from those before it; zero: random.
	Instance [16]byte
	// Clock is a clock that also runs while the machine is suspended; nil: the
	// system's.
	Clock  func() time.Duration
	Logger *slog.Logger // nil: slog.Default

	// For tests alone.
	lax       bool // the apply rule takes everything
	padless   bool // a take-over has no pads
	partBytes int  // of Changes in one record
	// Fractions of a lease: how long a standby waits, how long an answer is covered.
	silencePerMille, coverPerMille int
}

// Member is one node of the cluster: a standby that applies what the log says,
// or the primary that writes it. Run is called once; the other methods may be
// called from any goroutine.
type Member struct {
	o     Options
	log   *slog.Logger
	clock func() time.Duration
	rand  *mathrand.Rand

	// These belong to the goroutine of Run.
	chain  *Chain
	loose  int           // bytes that were applied since the store was last told to be durable
	epoch  *Epoch        // the newest epoch record that was seen; nil: none since the start
	mine   bool          // this member wrote it, to lead
	silent time.Duration // how long after a valid record a take-over begins

	ringAt   atomic.Int64  // when it begins, by clock
	validAt  atomic.Int64  // when the newest valid record came
	moved    chan struct{} // ringAt has come nearer; capacity 1
	lease    atomic.Pointer[Lease]
	handover chan handover

	applied  atomic.Uint64 // the newest sequence that was looked at
	stored   atomic.Uint64 // that of the position that the store has
	durable  atomic.Uint64 // and that is safe
	looseMax int
	unsynced chan struct{} // loose has grown; capacity 1

	hearing sync.Mutex
	reports map[string]heard // by node
	ending  chan struct{}    // one of them stops; capacity 1
}

type handover struct {
	to    string
	ended chan error
}

// New checks o and makes a member that stands where its store does. The error wraps
// ErrGeneration if that has nothing to do with the log.
func New(o Options) (*Member, error) {
	o.Lease, o.Depth, o.partBytes = cmp.Or(o.Lease, DefaultLease), cmp.Or(o.Depth, DefaultDepth), cmp.Or(o.partBytes, maxPartBytes)
	o.Forget = cmp.Or(o.Forget, DefaultForget)
	o.silencePerMille, o.coverPerMille = cmp.Or(o.silencePerMille, silencePerMille), cmp.Or(o.coverPerMille, coverPerMille)
	switch {
	case o.Node == "" || len(o.Node) > maxNodeNameBytes:
		return nil, fmt.Errorf("name of the node has %d bytes, want 1 to %d", len(o.Node), maxNodeNameBytes)
	case o.Rank < 0 || o.Rank > maxRank:
		return nil, fmt.Errorf("rank %d is not in 0 to %d", o.Rank, maxRank)
	case o.Depth < 1 || o.Depth > maxDepth:
		// A take-over pads for maxDepth records of the primary before.
		return nil, fmt.Errorf("depth %d is not in 1 to %d", o.Depth, maxDepth)
	case o.Lease < minLease:
		return nil, fmt.Errorf("lease of %v is shorter than %v", o.Lease, minLease)
	case o.Log == nil || o.Store == nil || o.Lead == nil:
		return nil, errors.New("member needs Log, Store and Lead")
	}
	if o.Instance == (Epoch{}).Instance {
		if _, err := rand.Read(o.Instance[:]); err != nil {
			return nil, err
		}
	}
	m := &Member{
		o: o, log: o.Logger, clock: o.Clock,
		handover: make(chan handover), moved: make(chan struct{}, 1), unsynced: make(chan struct{}, 1), ending: make(chan struct{}, 1),
		looseMax: maxUnsynced, reports: map[string]heard{},
		rand: mathrand.New(mathrand.NewPCG(binary.BigEndian.Uint64(o.Instance[:]), binary.BigEndian.Uint64(o.Instance[8:]))),
	}
	if m.log == nil {
		m.log = slog.Default()
	}
	if m.clock == nil {
		m.clock = newBootClock()
	}
	at := o.Store.Applied()
	if err := checkGeneration(at, o.Log.Generation()); err != nil {
		return nil, err
	}
	at.Generation = o.Log.Generation()
	m.chain = NewChain(at)
	m.applied.Store(at.Seq)
	m.stored.Store(at.Seq)
	m.chain.lax = o.lax
	m.validAt.Store(int64(m.clock()))
	return m, nil
}

// LeaseValid tells whether this node may answer now: it is the primary, and
// nobody else can be yet. It is asked right before each answer.
func (m *Member) LeaseValid() bool {
	l := m.lease.Load()
	return l != nil && l.Valid()
}

// Silence tells how long no valid record has come: after more than the lease there is no
// primary, or this node is cut off.
func (m *Member) Silence() time.Duration { return m.clock() - time.Duration(m.validAt.Load()) }

// Run follows the log, leads when nobody else does, and returns when ctx ends,
// after it has handed over, or with what ended it: ErrDiverged, ErrTrimmed,
// ErrMalformed, ErrNewer, or an error of the store or of Lead. The node must then
// stop, or start from another node's checkpoint.
func (m *Member) Run(ctx context.Context) error {
	m.silent = m.afterSilence()
	m.quietFor(m.silent)
	if info, err := m.o.Log.Info(ctx); err == nil {
		m.looseMax = max(maxUnsynced, int(info.MaxBytes/maxMarks))
		if info.Last == 0 && m.chain.At().Seq == 0 {
			m.quietFor(m.jitter()) // nobody can lead yet
		}
	}
	running, cancel := context.WithCancelCause(ctx)
	var beside sync.WaitGroup
	beside.Go(func() {
		if err := m.keepDurable(running); err != nil {
			cancel(fmt.Errorf("make durable what is applied: %w", err))
		}
	})
	err := m.run(running)
	if err == nil && ctx.Err() == nil {
		err = context.Cause(running)
	}
	cancel(nil)
	beside.Wait()
	m.report(true)
	return err
}

func (m *Member) run(ctx context.Context) error {
	for {
		if err := m.follow(ctx); err != nil || ctx.Err() != nil {
			return err
		}
		l, err := m.takeOver(ctx)
		if err != nil {
			return err
		}
		if l == nil {
			continue
		}
		m.lease.Store(l)
		err = m.lead(ctx, l)
		m.lease.Store(nil)
		if err != nil || ctx.Err() != nil {
			return err
		}
		m.quietFor(m.silent)
	}
}

// Handover ends the lease of this node in order: Lead is asked to return, what
// was submitted commits, and then the node called to takes over without waiting;
// "" lets any. It returns change.ErrNotPrimary if there is nothing to hand over.
func (m *Member) Handover(ctx context.Context, to string) error {
	if len(to) > maxNodeNameBytes {
		return fmt.Errorf("name of a node has %d bytes: %w", len(to), change.ErrInvalidArgument)
	}
	l := m.lease.Load()
	if l == nil {
		return change.ErrNotPrimary
	}
	h := handover{to: to, ended: make(chan error, 1)}
	select {
	case m.handover <- h:
	case <-l.ended:
		return change.ErrNotPrimary
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case err := <-h.ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// afterSilence returns how long without a valid record this node takes over.
func (m *Member) afterSilence() time.Duration {
	return m.o.Lease*time.Duration(m.o.silencePerMille)/1000 + m.jitter()
}

// jitter keeps standbys apart.
func (m *Member) jitter() time.Duration {
	step := m.o.Lease / jitterLease
	return time.Duration(m.o.Rank)*step + time.Duration(m.rand.Int64N(int64(step/2)+1))
}
