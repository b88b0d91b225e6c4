package cluster_test

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

const coreLease = time.Second

// TestCoreOnThreeNodes runs the real core and storage on three nodes under random faults. An acknowledged send must
// never be lost, and an acknowledged delete must never be undone.
//
// Every fourth run uses AsyncCommit. That mode may lose acknowledged operations, but the nodes must still end up with
// the same data.
func TestCoreOnThreeNodes(t *testing.T) {
	acks, deletes := 0, 0
	began, first := time.Now(), firstSeed()
	for seed := first; seed < first+uint64(runs(40)) || time.Since(began) < *simTime; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newCoreSim(t, seed)
				w.run()
				acks, deletes = acks+w.acks, deletes+len(w.deleted)
			})
		})
	}
	if acks == 0 || deletes == 0 {
		t.Errorf("%d sends and %d deletes were acknowledged, want some of each", acks, deletes)
	}
}

// coreSim is the state of one simulation run.
type coreSim struct {
	t           *testing.T
	asyncCommit bool
	rng         *rand.Rand
	server      *clustertest.Server
	nodes       [3]*coreNode
	ctx         context.Context // canceled to stop the producers and consumers
	quit        context.CancelFunc
	work        sync.WaitGroup

	mu       sync.Mutex
	now      int // logical clock: a counter that orders client operations
	sent     map[string]bool
	deleting map[string]bool // messages whose delete was attempted
	deleted  map[string]int  // logical time at which each delete was acknowledged
	seen     map[string]bool // messages that were delivered
	acks     int
}

// coreNode is one process and its disk.
type coreNode struct {
	w      *coreSim
	id     int
	gate   *clustertest.Gate
	conn   *clustertest.Conn
	fs     *vfs.MemFS
	db     *storage.DB
	member atomic.Pointer[cluster.Member]
	stop   context.CancelFunc
	exited chan error
	front  atomic.Pointer[coreFrontend]
}

// coreFrontend stands in for a protocol frontend on the primary.
type coreFrontend struct {
	gate   *clustertest.Gate
	client *core.Client
}

// acknowledged reports whether a client would receive a success response for an operation that returned err. The
// operation must have succeeded, and the node must still be alive and hold the primary's lease.
func (f *coreFrontend) acknowledged(err error) bool {
	return err == nil && f.client.ConfirmPrimary() == nil && f.gate.Pass() == nil
}

// gatedDB is a store whose writes block while its process is paused.
type gatedDB struct {
	*storage.DB
	gate *clustertest.Gate
}

func (g *gatedDB) Apply(at change.LogPosition, changes []*change.Change) error {
	if err := g.gate.Pass(); err != nil {
		return err
	}
	return g.DB.Apply(at, changes)
}

func newCoreSim(t *testing.T, seed uint64) *coreSim {
	w := &coreSim{
		t: t, asyncCommit: seed%4 == 3, rng: rand.New(rand.NewPCG(seed, 5)),
		sent: map[string]bool{}, deleting: map[string]bool{}, deleted: map[string]int{}, seen: map[string]bool{},
	}
	w.ctx, w.quit = context.WithCancel(t.Context())
	w.server = clustertest.NewServer(rand.New(rand.NewPCG(seed, 6)), coreLease)
	for i := range w.nodes {
		w.nodes[i] = &coreNode{w: w, id: i, fs: vfs.NewCrashableMem()}
	}
	for _, n := range w.nodes {
		n.start()
	}
	return w
}

func (w *coreSim) intN(n int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rng.IntN(n)
}

func (w *coreSim) upTo(d time.Duration) time.Duration { return time.Duration(1 + w.intN(int(d))) }

func (n *coreNode) start() {
	n.gate = &clustertest.Gate{}
	n.conn = n.w.server.Connect(n.gate, clustertest.Faults{LateCommit: n.w.intN(2), LoseResponse: n.w.intN(2)})
	quiet := slog.New(slog.DiscardHandler)
	var err error
	n.db, _, err = storage.Open(storage.Options{
		Dir: "data", FS: n.fs, Replicated: true, Logger: quiet,
		Profile: storage.Profile{MemTableBytes: 256 << 10, CacheBytes: 1 << 20},
	})
	if err != nil {
		n.w.t.Fatal(err)
	}
	o := cluster.Options{
		Node: fmt.Sprint("n", n.id), Rank: n.id, Log: n.conn, Store: &gatedDB{n.db, n.gate}, Lead: n.lead(n.gate, n.db),
		Lease: coreLease, Logger: quiet, Broadcast: n.broadcast(n.gate),
	}
	binary.BigEndian.PutUint64(o.Instance[8:], uint64(n.w.intN(1<<30))<<2|uint64(n.id)|1<<40)
	cluster.SmallParts(&o, 2000)
	member, err := cluster.New(o)
	if err != nil {
		n.w.t.Fatal(err)
	}
	n.member.Store(member)
	ctx, stop := context.WithCancel(context.Background())
	exited := make(chan error, 1)
	n.stop, n.exited = stop, exited
	go func() { exited <- member.Run(ctx) }()
}

// broadcast returns a function that delivers the node's progress reports to all members.
func (n *coreNode) broadcast(gate *clustertest.Gate) func(cluster.Report) {
	return func(r cluster.Report) {
		if gate.Pass() != nil {
			return
		}
		for _, other := range n.w.nodes {
			time.AfterFunc(time.Millisecond, func() {
				if m := other.member.Load(); m != nil {
					m.HandleReport(r)
				}
			})
		}
	}
}

// lead returns the Options.Lead callback, which runs while the node is the primary. The callback opens the core and
// makes it available to the simulated clients.
func (n *coreNode) lead(gate *clustertest.Gate, db *storage.DB) func(context.Context, *cluster.Lease) error {
	return func(ctx context.Context, l *cluster.Lease) error {
		engine, err := core.Open(core.Options{Store: db, Committer: l, Boot: l.Boot(), LeaseValid: l.Held, ConfirmLease: l.Confirm, AsyncCommit: n.w.asyncCommit, Logger: slog.New(slog.DiscardHandler)})
		if errors.Is(err, core.ErrStopped) {
			return nil // the node stopped being the primary while the core was opening
		}
		if err != nil {
			return err
		}
		n.front.Store(&coreFrontend{gate, engine.Client(core.Principal{})})
		<-ctx.Done()
		n.front.Store(nil)
		_ = engine.Close() // Close may fail if the node is no longer the primary
		return nil
	}
}

// kill crashes the node and restarts it with the data that survived on its disk.
func (n *coreNode) kill() {
	n.gate.Kill()
	after := n.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: n.w.intN(101), RNG: rand.New(rand.NewPCG(uint64(n.w.intN(1<<30)), 1))})
	n.stop()
	<-n.exited
	if err := n.db.Close(); err != nil {
		n.w.t.Error(err)
	}
	n.w.server.Disconnect(n.conn)
	n.fs = after
	n.start()
}

// primary returns the frontend of a node that believes it is the primary, or nil.
func (w *coreSim) primary() *coreFrontend {
	from := w.intN(3)
	for i := range w.nodes {
		if f := w.nodes[(from+i)%3].front.Load(); f != nil {
			return f
		}
	}
	return nil
}

func (w *coreSim) run() {
	for range 3 {
		w.work.Go(w.produce)
	}
	for range 2 {
		w.work.Go(w.consume)
	}
	// This test cannot transfer snapshots, so the primary must not trim records that a node still needs. The primary
	// keeps records only for the nodes that it knows of. Before injecting faults, give it time to learn every node's
	// position.
	time.Sleep(coreLease)
	for range 5 {
		time.Sleep(w.upTo(2 * coreLease))
		n := w.nodes[w.intN(3)]
		switch w.intN(6) {
		case 0:
			n.kill()
		case 1, 2:
			gate := n.gate
			gate.Pause()
			time.AfterFunc(w.upTo(3*coreLease), gate.Resume)
		case 3:
			n.conn.Partition(w.upTo(3 * coreLease))
		case 4:
			w.server.Elect(w.upTo(2 * coreLease))
		case 5:
			ctx, cancel := context.WithTimeout(w.ctx, coreLease)
			_ = n.member.Load().Handover(ctx, "n1")
			cancel()
		}
	}
	w.server.Heal()
	for _, n := range w.nodes {
		n.gate.Resume()
	}
	w.quit()
	w.work.Wait()
	w.drain()
	w.shutdown()
}

// produce sends numbered messages until w.ctx ends.
func (w *coreSim) produce() {
	for w.ctx.Err() == nil {
		time.Sleep(w.upTo(coreLease / 10))
		f := w.primary()
		if f == nil {
			continue
		}
		if _, _, err := f.client.Declare(w.ctx, "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			continue
		}
		w.mu.Lock()
		w.now++
		id := fmt.Sprint(w.now)
		w.mu.Unlock()
		body := fmt.Appendf(nil, "%s %s", id, bytes.Repeat([]byte("."), w.intN(3000)))
		_, err := f.client.Publish(w.ctx, "q", []core.Message{{Body: body}}, nil)
		if f.acknowledged(err) {
			w.mu.Lock()
			w.sent[id] = true
			w.acks++
			w.mu.Unlock()
		}
	}
}

// consume receives and deletes messages until w.ctx ends.
func (w *coreSim) consume() {
	for w.ctx.Err() == nil {
		time.Sleep(w.upTo(coreLease / 8))
		if f := w.primary(); f != nil {
			w.receive(w.ctx, f)
		}
	}
}

// receive receives some messages and deletes them. It returns how many there were.
func (w *coreSim) receive(ctx context.Context, f *coreFrontend) int {
	w.mu.Lock()
	w.now++
	asked := w.now
	w.mu.Unlock()
	got, err := f.client.Receive(ctx, "q", core.ReceiveOptions{Max: 3, Visibility: coreLease}, nil)
	if !f.acknowledged(err) {
		return 0
	}
	for i := range got {
		id, _, _ := bytes.Cut(got[i].Body, []byte(" "))
		w.delivered(string(id), asked)
		_, err := f.client.Settle(ctx, "q", []core.Settlement{{Receipt: got[i].Receipt}}, nil)
		w.mu.Lock()
		w.deleting[string(id)] = true
		w.mu.Unlock()
		if f.acknowledged(err) {
			w.mu.Lock()
			w.now++
			w.deleted[string(id)] = w.now
			w.mu.Unlock()
		}
	}
	return len(got)
}

func (w *coreSim) delivered(id string, asked int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if at, ok := w.deleted[id]; ok && at < asked && !w.asyncCommit {
		w.t.Errorf("message %s was delivered after its delete was acknowledged", id)
	}
	w.seen[id] = true
}

// drain empties the queue on the final primary and checks that no message was lost.
func (w *coreSim) drain() {
	for still := 0; still < 20; still++ {
		time.Sleep(coreLease / 2)
		if f := w.primary(); f != nil && w.receive(context.Background(), f) > 0 {
			still = 0
		}
	}
	if w.primary() == nil {
		w.t.Error("no primary at the end")
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for id := range w.sent {
		if !w.seen[id] && !w.deleting[id] && !w.asyncCommit {
			w.t.Errorf("acknowledged message %s was lost", id)
		}
	}
}

// shutdown stops all nodes and compares their states.
func (w *coreSim) shutdown() {
	byPosition := map[uint64]string{}
	equal := 0
	for _, n := range w.nodes {
		n.stop()
	}
	for _, n := range w.nodes {
		if err := <-n.exited; err != nil {
			w.t.Errorf("node %d stopped: %v", n.id, err)
		}
		at, state := n.db.Applied().Seq, dump(w.t, n.db)
		if other, ok := byPosition[at]; ok {
			equal++
			if other != state {
				w.t.Errorf("two nodes have different data after applying log record %d:\n%s\n%s", at, other, state)
			}
		}
		byPosition[at] = state
		if err := n.db.Close(); err != nil {
			w.t.Error(err)
		}
	}
	if equal == 0 {
		w.t.Errorf("cannot compare states: the nodes stopped at %v different log positions", len(byPosition))
	}
}

// dump returns the contents of db as text.
func dump(t *testing.T, db *storage.DB) string {
	var b bytes.Buffer
	var queues []core.QID
	err := errors.Join(
		db.Records("", "", func(name string, v []byte) bool { fmt.Fprintf(&b, "%s=%x\n", name, v); return true }),
		db.Names("", "", func(name string, q core.QID) bool { queues = append(queues, q); return true }),
	)
	for _, q := range queues {
		state, stateErr := db.QueueState(q)
		fmt.Fprintf(&b, "queue %v %x\n", q, state)
		err = errors.Join(err, stateErr,
			db.Messages(q, core.Place{}, 0, change.MaxSeq, func(s core.Seq, v []byte) bool { fmt.Fprintf(&b, "%v %x\n", s, v); return true }),
			db.States(core.Ref{QID: q}, func(r core.Ref, s core.MessageState) bool { fmt.Fprintf(&b, "%v %+v\n", r, s); return true }),
		)
	}
	if err != nil {
		t.Error(err)
	}
	return b.String()
}
