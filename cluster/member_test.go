package cluster_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/change"
)

const testLease = time.Second

// testCluster is a set of members on an in-memory log, without random faults.
type testCluster struct {
	t      *testing.T
	server *clustertest.Server
	began  chan *cluster.Lease // receives the lease of each new primary
	nodes  []*testNode
	sync   cluster.Sync
	tune   func(*cluster.Options) // optionally adjusts the members that start later
	full   atomic.Bool            // true while the log is so full that producers must be rejected

	mu      sync.Mutex
	members map[*testNode]*cluster.Member // members that receive progress reports
}

type testNode struct {
	name   string
	gate   *clustertest.Gate
	conn   *clustertest.Conn
	store  *clustertest.Store
	member *cluster.Member
	stop   context.CancelFunc
	exited chan error
	pinned atomic.Pointer[uint64] // returned by the Options.Pinned callback
	// degraded is returned by the Options.Degraded callback.
	degraded atomic.Bool
}

func newTestCluster(t *testing.T, nodes int) *testCluster {
	w := &testCluster{t: t, server: clustertest.NewServer(rand.New(rand.NewPCG(1, 1)), testLease), began: make(chan *cluster.Lease, 10), members: map[*testNode]*cluster.Member{}}
	for i := range nodes {
		w.add(i)
	}
	t.Cleanup(func() {
		for _, n := range w.nodes {
			n.stop()
			if err := <-n.exited; err != nil {
				t.Errorf("member %s stopped with an error: %v", n.name, err)
			}
		}
	})
	return w
}

// add starts node i.
func (w *testCluster) add(i int) {
	w.t.Helper()
	n := &testNode{name: fmt.Sprint("n", i), gate: &clustertest.Gate{}}
	n.store = clustertest.NewStore(n.gate, func(change.LogPosition, uint64) {})
	w.nodes = append(w.nodes, n)
	w.start(n, i, nil)
}

// broadcast returns a function that delivers n's progress reports to all members.
func (w *testCluster) broadcast(n *testNode) func(cluster.Report) {
	return func(r cluster.Report) {
		if n.gate.Pass() != nil {
			return
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		for other, member := range w.members {
			time.AfterFunc(time.Millisecond, func() {
				if other.gate.Pass() == nil {
					member.HandleReport(r)
				}
			})
		}
	}
}

func (w *testCluster) start(n *testNode, rank int, lead func(ctx context.Context, l *cluster.Lease) error) {
	w.t.Helper()
	n.conn = w.server.Connect(n.gate, clustertest.Faults{})
	if lead == nil {
		lead = func(ctx context.Context, l *cluster.Lease) error {
			w.began <- l
			<-ctx.Done()
			return nil
		}
	}
	o := cluster.Options{
		Node: n.name, Rank: rank, Log: n.conn, Store: n.store, Lead: lead, Lease: testLease,
		Instance: [16]byte{byte(rank + 1)}, Logger: slog.New(slog.DiscardHandler),
		Broadcast: w.broadcast(n), Pinned: n.pinned.Load, Degraded: n.degraded.Load, Sync: w.sync, TrimAfter: 10 * testLease,
		OnFull: func(reason error) { w.full.Store(reason != nil) },
	}
	if w.tune != nil {
		w.tune(&o)
	}
	var err error
	if n.member, err = cluster.New(o); err != nil {
		w.t.Fatal(err)
	}
	w.mu.Lock()
	w.members[n] = n.member
	w.mu.Unlock()
	ctx, stop := context.WithCancel(context.Background())
	exited := make(chan error, 1)
	n.stop, n.exited = stop, exited
	go func() { exited <- n.member.Run(ctx) }()
}

// nextPrimary waits until a node becomes the primary, and returns the new lease and that node.
func (w *testCluster) nextPrimary() (*cluster.Lease, *testNode) {
	w.t.Helper()
	select {
	case l := <-w.began:
		for _, n := range w.nodes {
			if n.member.LeaseValid() {
				return l, n
			}
		}
		w.t.Fatal("no node has a valid lease")
	case <-time.After(10 * testLease):
		w.t.Fatal("timed out waiting for a primary")
	}
	return nil, nil
}

func putRecord(key, value string) *change.Change {
	return &change.Change{Time: 1, Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte(key), Value: []byte(value)}}}
}

// submit submits c and waits for the result.
func submit(l *cluster.Lease, c *change.Change) (change.Pos, error) {
	type response struct {
		pos change.Pos
		err error
	}
	got := make(chan response, 1)
	l.Submit(c, func(pos change.Pos, err error) { got <- response{pos, err} })
	a := <-got
	return a.pos, a.err
}

func withCluster(t *testing.T, nodes int, run func(t *testing.T, w *testCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) { run(t, newTestCluster(t, nodes)) })
}

func TestStandbysApplyWhatThePrimaryCommits(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		l, _ := w.nextPrimary()
		// The small change fits in one log record. The large change is split across several.
		for key, value := range map[string]string{"small": "x", "large": strings.Repeat("x", 1<<20)} {
			if _, err := submit(l, putRecord(key, value)); err != nil {
				t.Fatal(err)
			}
			time.Sleep(testLease / 10)
			for _, n := range w.nodes {
				if got, _, _ := n.store.Read(key); got != value {
					t.Errorf("%s has the wrong value (%d bytes) for key %s", n.name, len(got), key)
				}
			}
		}
	})
}

func TestFailoverAfterLeaseExpiry(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		l, n := w.nextPrimary()
		if l.Epoch() != 1 || l.Boot().Clean {
			t.Errorf("the first lease has epoch %d and %+v, want epoch 1 and Clean false", l.Epoch(), l.Boot())
		}
		if _, err := submit(l, putRecord("k", "v")); err != nil {
			t.Fatal(err)
		}
		silent := time.Now()
		n.conn.Partition(3 * testLease)
		time.Sleep(testLease * 7 / 10)
		if !l.Valid() {
			t.Error("lease is invalid after 0.7 of its duration")
		}
		time.Sleep(testLease * 2 / 10)
		if l.Valid() || n.member.LeaseValid() {
			t.Error("lease is still valid after 0.9 of its duration")
		}
		if _, err := submit(l, putRecord("k", "w")); !errors.Is(err, change.ErrNotPrimary) {
			t.Errorf("Submit without access to the log returned %v, want ErrNotPrimary", err)
		}
		next, other := w.nextPrimary()
		if gap := time.Since(silent); other == n || gap < testLease || gap > testLease*3/2 || next.Epoch() != 2 {
			t.Errorf("%s became primary in epoch %d after %v, want another node in epoch 2 after 1 to 1.5 lease durations", other.name, next.Epoch(), gap)
		}
		if value, _, _ := other.store.Read("k"); value != "v" {
			t.Errorf("the new primary has value %q, want the committed value v", value)
		}
	})
}

// The log loses a committed record that only the primary has applied. The standby's own data shows no sign of the loss,
// but the standby knows of the record from the primary's progress report.
//
// Both nodes must stop with ErrDiverged, and the standby must not be promoted.
func TestNoPromotionAfterLogLosesRecords(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, w *testCluster) {
		l, primary := w.nextPrimary()
		standby := w.nodes[0]
		if standby == primary {
			standby = w.nodes[1]
		}
		time.Sleep(testLease / 10)
		standby.conn.Partition(testLease / 2)
		has := standby.store.Applied().Seq
		if _, err := submit(l, putRecord("k", "v")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(testLease / 10) // let the standby receive the primary's report
		info, err := primary.conn.Info(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.server.Regress(int(info.Last - has))
		for _, n := range w.nodes {
			select {
			case err := <-n.exited:
				if !errors.Is(err, cluster.ErrDiverged) {
					t.Errorf("%s ended with %v, want %v", n.name, err, cluster.ErrDiverged)
				}
				n.exited <- nil
			case <-time.After(10 * testLease):
				t.Errorf("%s is still running", n.name)
			}
		}
		if len(w.began) > 0 {
			t.Error("a node was promoted after the log lost records")
		}
	})
}

func TestOnlyALeaseAfterALivePrimaryContinues(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, w *testCluster) {
		first, n := w.nextPrimary()
		n.stop()
		second, n := w.nextPrimary()
		n.stop()
		time.Sleep(testLease) // lets n write its last record
		w.add(2)
		third, _ := w.nextPrimary()
		if got := []bool{first.Continues(), second.Continues(), third.Continues()}; !slices.Equal(got, []bool{false, true, false}) {
			t.Errorf("after the first start, a handover and a cold start, Continues returned %v", got)
		}
	})
}

func TestHandoverDoesNotWaitForExpiry(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		_, n := w.nextPrimary()
		var to *testNode
		for _, other := range w.nodes {
			if other != n {
				to = other
			}
		}
		if err := to.member.Handover(t.Context(), ""); !errors.Is(err, change.ErrNotPrimary) {
			t.Errorf("Handover on a standby returned %v, want ErrNotPrimary", err)
		}
		began := time.Now()
		if err := n.member.Handover(t.Context(), to.name); err != nil {
			t.Fatal(err)
		}
		l, now := w.nextPrimary()
		if gap := time.Since(began); now != to || gap > testLease/4 || !l.Boot().Clean {
			t.Errorf("%s became primary after %v with Boot() = %+v, want a prompt and clean handover to %s", now.name, gap, l.Boot(), to.name)
		}
		// A primary that shuts down gracefully hands over to a standby without waiting for its lease to expire.
		began = time.Now()
		to.stop()
		if _, now = w.nextPrimary(); now == to || time.Since(began) > testLease/2 {
			t.Errorf("%s became primary after %v, want another node within half a lease duration", now.name, time.Since(began))
		}
	})
}

// After shutdown has begun, the primary submits twice as much data as the log can hold. All of it must commit, so log
// trimming must continue during shutdown.
func TestGracefulStopCommitsPendingChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 100 << 10
		w := newTestCluster(t, 2)
		w.server.SetMaxBytes(size)
		n := &testNode{name: "last", gate: &clustertest.Gate{}}
		n.store = clustertest.NewStore(n.gate, func(change.LogPosition, uint64) {})
		_, first := w.nextPrimary()
		var errs []error
		w.start(n, 9, func(ctx context.Context, l *cluster.Lease) error {
			w.began <- l
			<-ctx.Done()
			for i := range 20 {
				_, err := submit(l, putRecord(fmt.Sprint("k", i), strings.Repeat("v", size/10)))
				errs = append(errs, err)
			}
			return nil
		})
		w.nodes = append(w.nodes, n)
		time.Sleep(testLease)
		if err := first.member.Handover(t.Context(), "last"); err != nil {
			t.Fatal(err)
		}
		l, _ := w.nextPrimary()
		n.stop()
		w.nextPrimary()
		if err := errors.Join(errs...); err != nil || len(errs) != 20 {
			t.Errorf("%d changes completed with error %v, want 20 successful commits", len(errs), err)
		}
		if _, err := submit(l, putRecord("k", "v")); !errors.Is(err, change.ErrNotPrimary) {
			t.Errorf("Submit after the handover returned %v, want ErrNotPrimary", err)
		}
	})
}

func TestLeadErrorStopsMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestCluster(t, 0)
		n := &testNode{name: "n", gate: &clustertest.Gate{}}
		n.store = clustertest.NewStore(n.gate, func(change.LogPosition, uint64) {})
		broken := errors.New("broken")
		w.start(n, 0, func(context.Context, *cluster.Lease) error { return broken })
		if err := <-n.exited; !errors.Is(err, broken) {
			t.Errorf("Run returned %v, want the error from Lead", err)
		}
	})
}

// If the panic waited for the goroutine that renews the lease, no standby would ever take over.
func TestPanicInACommitCallbackEndsThePrimary(t *testing.T) {
	const variable = "LEASEMQ_TEST_PANIC"
	if os.Getenv(variable) != "" {
		l, _ := newTestCluster(t, 1).nextPrimary()
		l.Submit(putRecord("k", "v"), func(change.Pos, error) { panic("bug") })
		select {}
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=30s")
	child.Env = append(os.Environ(), variable+"=1")
	if out, err := child.CombinedOutput(); !strings.HasPrefix(string(out), "panic: bug") {
		t.Errorf("the process ended with %v, but not from the callback's panic:\n%s", err, out)
	}
}

// movingLog is a fake LeaderMover that keeps two counts in movingLog.moved. Each MoveLeader call adds 1, plus 100 for
// each append that is in flight. For example, 201 means one move with two appends in flight.
type movingLog struct {
	cluster.Log
	leader   string
	leading  chan struct{}
	inFlight atomic.Int32
	moved    atomic.Int32
}

func (l *movingLog) Append(prev uint64, data []byte, done func(uint64, error)) {
	l.inFlight.Add(1)
	l.Log.Append(prev, data, func(seq uint64, err error) {
		l.inFlight.Add(-1)
		done(seq, err)
	})
}

func (l *movingLog) Leader(context.Context) (string, error) {
	if l.moved.Load() == 0 {
		return l.leader, nil
	}
	return "other", nil
}

func (l *movingLog) Leading() <-chan struct{} { return l.leading }

func (*movingLog) NextLeader(context.Context, string, []string) (string, error) { return "other", nil }

func (l *movingLog) MoveLeader(_ context.Context, from, _ string) error {
	if from != l.leader {
		return fmt.Errorf("%s is not the log leader", from)
	}
	l.moved.Add(1 + 100*l.inFlight.Load())
	time.Sleep(testLease / 20)
	l.moved.Add(100 * l.inFlight.Load())
	return nil
}

// The primary, node "n", must move the log's Raft leader in two cases: when "n" itself is the log leader, and when the
// log leader is node "m", which is shutting down. In both cases, no append may be in flight during the move.
func TestLogLeaderMovesOnlyWhileIdle(t *testing.T) {
	for _, leader := range []string{"n", "m"} {
		synctest.Test(t, func(t *testing.T) {
			gate := &clustertest.Gate{}
			log := &movingLog{leader: leader, leading: make(chan struct{}, 1), Log: clustertest.NewServer(rand.New(rand.NewPCG(1, 1)), testLease).Connect(gate, clustertest.Faults{})}
			done := errors.New("done")
			var m *cluster.Member
			o := cluster.Options{
				Node: "n", Log: log, Store: clustertest.NewStore(gate, func(change.LogPosition, uint64) {}),
				Lease: testLease, Logger: slog.New(slog.DiscardHandler),
				Lead: func(_ context.Context, l *cluster.Lease) error {
					for i := range 200 {
						if i == 100 {
							m.HandleReport(cluster.Report{Node: "m", Stopping: true})
						}
						if _, err := submit(l, putRecord("k", "v")); err != nil {
							return err
						}
					}
					// If the primary has moved the log leader once, reset the count and simulate an election that makes
					// this node the log leader again. The primary must then move the leader a second time.
					if leader == "n" && log.moved.CompareAndSwap(1, 0) {
						log.leading <- struct{}{}
						time.Sleep(testLease / 4)
					}
					return done
				},
			}
			var err error
			if m, err = cluster.New(o); err != nil {
				t.Fatal(err)
			}
			if err := m.Run(t.Context()); !errors.Is(err, done) {
				t.Error(err)
			}
			if n := log.moved.Load(); n != 1 {
				t.Errorf("the log leader moved away from %s %d times with %d records in flight, want one move with none in flight", leader, n%100, n/100)
			}
		})
	}
}

// otherGeneration is a log that reports generation 2, as if it had replaced the cluster's original log.
type otherGeneration struct{ cluster.Log }

func (otherGeneration) Generation() uint32 { return 2 }

func TestOptionsAreChecked(t *testing.T) {
	gate := &clustertest.Gate{}
	log := clustertest.NewServer(rand.New(rand.NewPCG(1, 1)), testLease).Connect(gate, clustertest.Faults{})
	store := clustertest.NewStore(gate, func(change.LogPosition, uint64) {})
	good := cluster.Options{Node: "n", Log: log, Store: store, Lead: func(context.Context, *cluster.Lease) error { return nil }}
	if _, err := cluster.New(good); err != nil {
		t.Fatal(err)
	}
	if err := store.Apply(change.LogPosition{Generation: 1, Seq: 1}, nil); err != nil {
		t.Fatal(err)
	}
	for name, mutate := range map[string]func(o *cluster.Options){
		"no name":                        func(o *cluster.Options) { o.Node = "" },
		"a long name":                    func(o *cluster.Options) { o.Node = string(bytes.Repeat([]byte("n"), 256)) },
		"rank -1":                        func(o *cluster.Options) { o.Rank = -1 },
		"depth above the number of pads": func(o *cluster.Options) { o.Depth = 9 },
		"a lease of a millisecond":       func(o *cluster.Options) { o.Lease = time.Millisecond },
		"no log":                         func(o *cluster.Options) { o.Log = nil },
		"state of another log":           func(o *cluster.Options) { o.Log = otherGeneration{log} },
	} {
		o := good
		mutate(&o)
		if _, err := cluster.New(o); err == nil {
			t.Errorf("%s: invalid options were accepted", name)
		}
	}
}

// A degraded standby is promoted only if no healthy standby is left. The first failover must choose the healthy
// standby. When that node fails too, the degraded one takes over.
func TestDegradedNodeIsPromotedLast(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		_, first := w.nextPrimary()
		var degraded *testNode
		for _, n := range w.nodes {
			if n != first && degraded == nil {
				degraded = n // this standby would be promoted next if it were healthy
			}
		}
		time.Sleep(testLease)
		degraded.degraded.Store(true)
		first.gate.Pause()
		_, second := w.nextPrimary()
		if second == degraded {
			t.Errorf("degraded node %s was promoted first", second.name)
		}
		time.Sleep(3 * testLease)
		second.gate.Pause()
		if _, third := w.nextPrimary(); third != degraded {
			t.Errorf("%s was promoted, want %s", third.name, degraded.name)
		}
		first.gate.Resume()
		second.gate.Resume()
	})
}

// A degraded primary hands over, unless all other nodes are degraded too.
func TestDegradedPrimaryHandsOver(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		_, first := w.nextPrimary()
		time.Sleep(testLease)
		first.degraded.Store(true)
		began := time.Now()
		l, second := w.nextPrimary()
		if d := time.Since(began); second == first || d > 3*testLease/2 {
			t.Errorf("%s became primary (%v after %s became degraded), want another node within 1.5 lease durations", second.name, d, first.name)
		}
		for _, n := range w.nodes {
			n.degraded.Store(true)
		}
		time.Sleep(5 * testLease)
		if !l.Valid() {
			t.Error("a degraded primary handed over to another degraded node")
		}
	})
}

// The first primary's wall clock is an hour ahead, and the next primary's clock is correct. The difference must not
// affect when the lease expires, and the timestamps in the log must never decrease.
func TestClockStepsDoNotAffectLease(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		l, first := w.nextPrimary()
		ahead := putRecord("k", "from the future")
		ahead.Time = time.Now().Add(time.Hour).UnixMilli()
		if _, err := submit(l, ahead); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * testLease)
		if !l.Valid() {
			t.Error("the lease ended when the wall clock jumped")
		}
		began := time.Now()
		first.gate.Pause()
		l, _ = w.nextPrimary()
		if d := time.Since(began); d < testLease/2 || d > 2*testLease {
			t.Errorf("failover took %v with a lease of %v, want between half and twice the lease", d, testLease)
		}
		if got := l.Boot().LastTime; got < ahead.Time {
			t.Errorf("the new primary has Boot().LastTime = %d, want at least the previous primary's timestamp %d", got, ahead.Time)
		}
		next := putRecord("k", "from now")
		next.Time = l.Boot().LastTime // as the core's clock does
		if _, err := submit(l, next); err != nil {
			t.Fatal(err)
		}
		first.gate.Resume()
		last := int64(0)
		for i, data := range w.server.Records() {
			r, err := cluster.DecodeRecord(data)
			if err != nil {
				t.Fatal(err)
			}
			if r.Time < last {
				t.Errorf("record %d has time %d, before its predecessor's %d", i+1, r.Time, last)
			}
			last = r.Time
		}
	})
}

// The log loses records. The node must halt even if the log stops responding or grows afterward.
func TestNodeHaltsIfShortLogChanges(t *testing.T) {
	for name, then := range map[string]func(*testing.T, *testNode){
		"stops responding": func(_ *testing.T, n *testNode) { n.conn.Partition(time.Hour) },
		"grows in an older epoch": func(t *testing.T, n *testNode) {
			pad := cluster.Record{Kind: cluster.KindPad, Epoch: 1}
			last, err := cluster.LastSeq(t.Context(), n.conn)
			if err == nil {
				_, err = n.conn.AppendAtomic(t.Context(), last, slices.Repeat([][]byte{pad.Append(nil)}, 10))
			}
			if err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, func(t *testing.T, w *testCluster) {
				w.add(0)
				_, n := w.nextPrimary()
				n.conn.Partition(3 * testLease)
				<-w.began // in epoch 2; the partition may have delayed the claim beyond the lease's validity
				w.server.Regress(2)
				time.Sleep(5 * testLease)
				then(t, n)
				time.Sleep(3 * time.Minute)
				n.stop()
				if err := <-n.exited; !errors.Is(err, cluster.ErrDiverged) {
					t.Errorf("the node ended with %v, want %v", err, cluster.ErrDiverged)
				}
				n.exited <- nil
			})
		})
	}
}

// The log is rolled back, and another primary writes to it and stops. A node that has applied the lost records must halt,
// because its promotion would discard those writes.
func TestNoPromotionOnLogThatLostRecordsAndGrew(t *testing.T) {
	for name, c := range map[string]struct {
		epoch   uint32 // of the other primary; the node reaches epoch 3, and 4 if it stops
		beyond  uint64 // number of records after the node's position
		trimmed bool   // the log is trimmed up to the node's position
		running bool   // the node is cut off instead of stopped
	}{
		"lower epoch":               {epoch: 3, beyond: 20},
		"lower epoch, one record":   {epoch: 3, beyond: 1},
		"lower epoch, trimmed":      {epoch: 3, beyond: 20, trimmed: true},
		"lower epoch, running":      {epoch: 2, beyond: 20, running: true},
		"lower epoch, same length":  {epoch: 3},
		"same epoch":                {epoch: 4, beyond: 20},
		"same epoch, same length":   {epoch: 4},
		"higher epoch, same length": {epoch: 5},
		"same length, running":      {epoch: 3, running: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, w *testCluster) {
				_, n := w.nextPrimary()
				backup := n.store.Applied()
				n.stop()
				<-n.exited
				w.start(n, 0, nil)
				w.nextPrimary()
				time.Sleep(testLease / 10)
				if c.running {
					n.conn.Partition(10 * testLease)
					time.Sleep(5 * testLease)
				} else {
					n.stop()
					<-n.exited
				}

				position := w.server.Last()
				w.server.Regress(int(position - backup.Seq))
				begin := cluster.Record{Kind: cluster.KindEpoch, Epoch: c.epoch, Prev: backup.Hash, Body: make([]byte, 17)}
				w.server.Forge(begin.Append(nil))
				beat := cluster.Record{Kind: cluster.KindHeartbeat, Epoch: c.epoch, Prev: cluster.HashOf(begin.Append(nil))}
				for w.server.Last() < position+c.beyond {
					w.server.Forge(beat.Append(nil))
				}
				if c.trimmed {
					if err := n.conn.Trim(t.Context(), position); err != nil {
						t.Fatal(err)
					}
				}

				if !c.running {
					w.start(n, 0, nil)
				}
				select {
				case err := <-n.exited:
					if !errors.Is(err, cluster.ErrDiverged) {
						t.Errorf("the node ended with %v, want %v", err, cluster.ErrDiverged)
					}
					n.exited <- nil
				case <-time.After(time.Minute):
					t.Errorf("the node is still running, and was promoted %d times", len(w.began))
				}
			})
		})
	}
}

// A node that starts alone on its own log must take over, however that log ends.
func TestRestartedNodeTakesOverItsOwnLog(t *testing.T) {
	late := cluster.Record{Kind: cluster.KindHeartbeat, Epoch: 1}
	for name, prepare := range map[string]func(context.Context, *testCluster) error{
		"unchanged": func(context.Context, *testCluster) error { return nil },
		"empty after trimming": func(ctx context.Context, w *testCluster) error {
			return w.nodes[0].conn.Trim(ctx, w.server.Last())
		},
		"ends with a late write": func(_ context.Context, w *testCluster) error {
			w.server.Forge(late.Append(nil))
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, func(t *testing.T, w *testCluster) {
				_, n := w.nextPrimary()
				n.stop()
				<-n.exited
				if err := prepare(t.Context(), w); err != nil {
					t.Fatal(err)
				}
				w.start(n, 0, nil)
				w.nextPrimary()
			})
		})
	}
}
