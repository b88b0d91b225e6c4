package clustertest

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
)

// Sim configures one simulation run. This package also calls such a run a history.
type Sim struct {
	Seed uint64
	Tune func(o *cluster.Options) // optionally adjusts each member's options
	// FaultCount is the number of consecutive faults. It defaults to 3.
	FaultCount int
	// Stale makes the simulation inject only one kind of fault: a former primary's records reach the log after the new
	// primary's epoch record. To cause this, the simulation either delays real records or forges records.
	Stale bool
	// Regress makes the log lose records. Acknowledged changes may then be lost and nodes may stop, but no
	// node may keep running with a state that contradicts the log.
	Regress bool
	// Vary makes the options depend on the seed. Every third seed turns on SmallLog, and every fourth turns on SyncAll.
	Vary bool
	// SyncAll runs the members with cluster.SyncAll.
	SyncAll bool
	// SmallLog limits the log's capacity, so that a lagging broker can exhaust it.
	SmallLog bool
	// Checkpoints makes the log hold all data, and adds faults that depend on it. The last one erases every store.
	Checkpoints bool
	Verbose     io.Writer // optionally receives a trace
	// Seen, if not nil, counts how often each named situation occurred, such as "reads refused". Pass the same map to
	// several runs to get totals.
	Seen map[string]int
}

const (
	nodes      = 3
	keys       = 6
	lease      = time.Second
	opInterval = lease / 7
	// recoveryTimeout is the time allowed for a primary to emerge after the last fault.
	recoveryTimeout = 20 * lease
	// smallBytes is the capacity of a small log, which fills within a few lease durations.
	smallBytes = 32 << 10
)

// simulation is the state of one run of Simulate.
type simulation struct {
	sim    Sim
	server *Server
	nodes  [nodes]*node
	log    *slog.Logger
	began  time.Time

	mu         sync.Mutex
	rng        *rand.Rand
	ops        uint64
	events     []event
	sums       map[uint64]uint64 // expected checksum of a store's data after each log sequence number
	forged     map[uint64]bool   // sequence numbers of forged records
	violations []string

	checkpoints map[string]*Store // copies of stores, by the contents of their checkpoints

	stable atomic.Bool // true once the nodes have had time to recover from the last fault; enables checkSyncAll
}

// node is a simulated broker.
type node struct {
	name string
	process
	member atomic.Pointer[cluster.Member] // nil until the member is created
	pinned atomic.Pointer[uint64]         // log position of the snapshot that a peer is copying; nil if there is none
	full   atomic.Bool                    // true while the node rejects producers because the log is nearly full
	stop   context.CancelFunc
	exited chan error
	failed error // exit error of the last process, unless it was killed
}

// process holds the parts of a node that a restart replaces. It is guarded by simulation.mu.
type process struct {
	gate  *Gate
	conn  *Conn
	store *Store
}

// processOf returns a node's current process.
func (w *simulation) processOf(n *node) process {
	w.mu.Lock()
	defer w.mu.Unlock()
	return n.process
}

// event is a read or an acknowledgement that a client observed.
type event struct {
	read       bool
	node       string
	epoch      uint32
	seq        uint64 // log sequence number of the acknowledged change, or of the store at the time of the read
	leaseValid bool   // the node still held the primary lease, so the client got a response
	op         op
}

// op is a client operation that creates (claims) or deletes (releases) one key.
type op struct {
	id            uint64
	key           string
	claim         bool   // true if the operation creates the key, false if it deletes the key
	previousOwner string // for a deletion, the value that the client read from the key
}

// Simulate runs one simulation and returns the invariant violations. It must run in a testing/synctest bubble.
func Simulate(sim Sim) []string {
	if sim.FaultCount == 0 {
		sim.FaultCount = 3
	}
	if sim.Vary {
		sim.SmallLog = sim.Seed%3 == 0
		sim.SyncAll = sim.Seed%4 == 0
	}
	sim.SmallLog = sim.SmallLog || sim.Checkpoints // an overdue checkpoint has as little room
	w := &simulation{
		sim: sim, rng: rand.New(rand.NewPCG(sim.Seed, 77)), began: time.Now(),
		sums: map[uint64]uint64{}, forged: map[uint64]bool{}, log: slog.New(slog.DiscardHandler),
		checkpoints: map[string]*Store{},
	}
	if sim.Verbose != nil {
		w.log = slog.New(slog.NewTextHandler(sim.Verbose, nil))
	}
	w.server = NewServer(rand.New(rand.NewPCG(sim.Seed, 78)), lease)
	w.server.onTrim = w.checkTrim
	if sim.SmallLog && !sim.Checkpoints {
		w.server.SetMaxBytes(smallBytes)
	}
	for i := range w.nodes {
		w.nodes[i] = &node{name: fmt.Sprint("n", i)}
		w.start(i, func(g *Gate) *Store { return NewStore(g, w.applied) })
	}
	w.injectFaults()
	if sim.Checkpoints {
		w.wipe()
	}
	w.server.Heal()
	for _, n := range w.nodes {
		n.gate.Resume()
	}
	w.awaitRecovery()
	for _, n := range w.nodes {
		n.stop()
	}
	for _, n := range w.nodes {
		w.exited(n, <-n.exited)
	}
	for range w.server.fenced {
		w.count("stale records refused")
	}
	if w.server.full > 0 && !sim.Checkpoints {
		w.report("log capacity: the log was full %d times", w.server.full)
	}
	w.check()
	return w.violations
}

// awaitRecovery runs after the last fault. It waits until a primary commits a change, and then gives the standbys time
// to apply that change.
func (w *simulation) awaitRecovery() {
	w.mu.Lock()
	from := len(w.events)
	began := time.Now()
	w.mu.Unlock()
	for time.Since(began) < recoveryTimeout {
		time.Sleep(lease / 8)
		if w.acked(from) && !w.sim.Regress {
			time.Sleep(lease / 8)
			if w.sim.SyncAll {
				time.Sleep(3 * lease)
				w.stable.Store(true)
				time.Sleep(lease)
				w.stable.Store(false)
			}
			return
		}
	}
	if !w.sim.Regress {
		w.report("no primary %v after the last fault", recoveryTimeout)
	}
}

// acked reports whether w.events[from:] contains an acknowledgement to a client.
func (w *simulation) acked(from int) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.ContainsFunc(w.events[from:], func(e event) bool { return !e.read && e.leaseValid })
}

func (w *simulation) report(format string, args ...any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.violations = append(w.violations, fmt.Sprintf(format, args...))
}

// count increments an event counter in Sim.Seen.
func (w *simulation) count(what string) {
	if w.sim.Seen == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sim.Seen[what]++
}

// intN returns a seeded random number in [0, n).
func (w *simulation) intN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(n)
}

// between returns a seeded random duration in the given range.
func (w *simulation) between(least, most time.Duration) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return least + time.Duration(w.rng.Int64N(int64(most-least)))
}

// start launches a simulated process for node i. It calls disk to get the store that the process starts with.
func (w *simulation) start(i int, disk func(g *Gate) *Store) {
	n := w.nodes[i]
	p := process{gate: &Gate{}}
	p.store = disk(p.gate)
	p.conn = w.server.Connect(p.gate, w.faults())
	w.mu.Lock()
	n.process = p
	w.mu.Unlock()
	// Make this process's clock run fast or slow, by up to 5%.
	rate := 0.95 + float64(w.intN(1000))/10000
	began := time.Now()
	o := cluster.Options{
		Node: n.name, Rank: i, Log: n.conn, Store: n.store, Lease: lease, Depth: 4 + w.intN(5),
		Clock:     func() time.Duration { return time.Duration(float64(time.Since(began)) * rate) },
		Logger:    w.log.With("node", n.name),
		Broadcast: w.broadcast(i, n.gate, n.conn), Pinned: n.pinned.Load,
		OnFull: func(reason error) {
			n.full.Store(reason != nil)
			if reason != nil {
				w.count("backpressure")
			}
		},
	}
	n.pinned.Store(nil)
	if w.sim.SyncAll {
		o.Sync = cluster.SyncAll
	}
	if w.sim.Checkpoints {
		o.Checkpoints = w.checkpointOptions(p)
	}
	binary.BigEndian.PutUint64(o.Instance[:], w.sim.Seed)
	binary.BigEndian.PutUint64(o.Instance[8:], uint64(w.intN(1<<30))<<2|uint64(i))
	gate := n.gate
	store := n.store
	o.Lead = func(ctx context.Context, l *cluster.Lease) error {
		c := &client{world: w, node: n, gate: gate, store: store, lease: l, busy: map[string]bool{}}
		return c.run(ctx)
	}
	if w.sim.Tune != nil {
		w.sim.Tune(&o)
	}
	exited := make(chan error, 1)
	ctx, stop := context.WithCancel(context.Background())
	n.stop = stop
	n.exited = exited
	go func() { exited <- w.runProcess(ctx, n, p, o) }()
}

// runProcess runs a member. Whenever the log no longer has the records that the member needs, runProcess
// restores a snapshot and starts a new member.
func (w *simulation) runProcess(ctx context.Context, n *node, p process, o cluster.Options) error {
	for {
		m, err := cluster.New(o)
		if err != nil {
			return err
		}
		n.member.Store(m)
		if err = m.Run(ctx); !errors.Is(err, cluster.ErrTrimmed) {
			return err
		}
		w.count("snapshots")
		if restored, err := w.restoreSnapshot(ctx, n, p); !restored {
			return err
		}
		o.Instance[15]++
	}
}

// faults chooses random fault probabilities for one process's log requests. Most processes get no faults.
func (w *simulation) faults() Faults {
	if w.intN(3) > 0 || w.sim.Stale {
		return Faults{}
	}
	return Faults{
		LoseRequest: w.intN(3), LateCommit: w.intN(3), LoseResponse: w.intN(3),
		DuplicateResponse: w.intN(20), Refuse: w.intN(2), SlowTail: w.intN(10),
	}
}

// exited checks the exit error of a process that was not killed.
func (w *simulation) exited(n *node, err error) {
	n.failed = err
	if err == nil {
		return
	}
	w.log.Info("stopped", "node", n.name, "error", err)
	if w.sim.Regress && errors.Is(err, cluster.ErrDiverged) {
		w.count("divergences found")
		return
	}
	w.report("%s stopped: %v", n.name, err)
}

// applied is called whenever a node applies a batch. at is the node's new log position, and sum is the checksum of its
// data. applied checks that any node that reached this position earlier had the same checksum.
func (w *simulation) applied(at change.LogPosition, sum uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if other, ok := w.sums[at.Seq]; ok && other != sum && !w.sim.Regress {
		w.violations = append(w.violations, fmt.Sprintf("convergence: states differ at %d", at.Seq))
	}
	w.sums[at.Seq] = sum
}
