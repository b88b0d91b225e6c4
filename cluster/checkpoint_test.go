package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
)

// TestSimulatedWipes adds checkpoints to the random faults, and faults after which only the log has the data.
func TestSimulatedWipes(t *testing.T) {
	s := clustertest.Sim{Seed: firstSeed(), Tune: parts, Checkpoints: true, Vary: true, FaultCount: 8, Seen: map[string]int{}}
	n := runs(200)
	if *simSeed != 0 {
		n, s.Seed, s.Verbose = 1, *simSeed, t.Output()
	}
	if bad, seed := simulate(t, s, n); len(bad) > 0 {
		t.Fatalf("the simulation violated invariants (rerun with -sim.seed=%d):\n%s", seed, strings.Join(bad, "\n"))
	}
	for _, what := range []string{"wipes", "checkpoints restored"} {
		if s.Seen[what] == 0 && n >= 50 {
			t.Errorf("the simulation never produced the event '%s'", what)
		}
	}
	t.Log(s.Seen)
}

// overTrimmingLog also removes the record that follows a checkpoint's position.
type overTrimmingLog struct {
	cluster.Log
	store cluster.Store
}

func (l overTrimmingLog) Trim(ctx context.Context, seq uint64) error {
	if checkpoint, _ := cluster.LatestCheckpoint(l.store, 1); seq > 0 && seq == checkpoint {
		seq++
	}
	return l.Log.Trim(ctx, seq)
}

func TestSimulationFindsATrimPastTheCheckpoint(t *testing.T) {
	s := clustertest.Sim{Seed: 1, Checkpoints: true, FaultCount: 8, Tune: func(o *cluster.Options) { o.Log = overTrimmingLog{o.Log, o.Store} }}
	for ; s.Seed < 50; s.Seed++ {
		bad, _ := simulate(t, s, 1)
		if slices.ContainsFunc(bad, func(b string) bool { return strings.HasPrefix(b, "checkpoint:") }) {
			return
		}
	}
	t.Error("the simulation did not find the loss")
}

// checkpointSource supplies checkpoints that consist of their position and filler.
type checkpointSource struct {
	size     atomic.Uint64
	failing  atomic.Bool
	halfDone func() // optionally runs in the middle of each checkpoint
}

func (s *checkpointSource) tune(o *cluster.Options) {
	o.Checkpoints = &cluster.Checkpoints{
		MaxOverdueBytes: 4 << 20,
		Size:            s.size.Load,
		Rotate:          func(context.Context) error { return nil },
		Copy: func(context.Context) (cluster.StoreCopy, error) {
			c := cluster.StoreCopy{At: o.Store.Applied(), Size: s.size.Load(), Close: func() error { return nil }}
			if s.failing.Load() {
				return c, errors.New("the disk is unreadable")
			}
			c.Write = func(w io.Writer) error {
				half := strings.Repeat("x", int(c.Size/2))
				_, err := fmt.Fprint(w, c.At.Seq, " ", half)
				if s.halfDone != nil {
					s.halfDone()
				}
				if err == nil {
					_, err = fmt.Fprint(w, half, " end")
				}
				return err
			}
			return c, nil
		},
	}
}

// requireCheckpoint checks that the log starts right after a complete checkpoint, and returns the log's size.
func requireCheckpoint(t *testing.T, log cluster.Log) uint64 {
	t.Helper()
	info, err := log.Info(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var seq uint64
	err = cluster.ReadCheckpoint(t.Context(), log, info.First, info.Last, func(r io.Reader) error {
		contents, err := io.ReadAll(r)
		if !strings.HasSuffix(string(contents), " end") {
			return cluster.ErrBadCheckpoint
		}
		_, _ = fmt.Sscan(string(contents), &seq)
		return err
	})
	if err != nil || info.First != seq+1 {
		t.Fatalf("the log starts at record %d, and its checkpoint is at %d (error %v)", info.First, seq, err)
	}
	return info.Bytes
}

func submitMiB(t *testing.T, l *cluster.Lease, n int) {
	t.Helper()
	for range n {
		if _, err := submit(l, putRecord("k", strings.Repeat("x", 1<<20))); err != nil {
			t.Fatal(err)
		}
	}
}

func TestFailingCheckpointsWarnBeforeTheyRejectProducers(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		var source checkpointSource
		source.failing.Store(true)
		w.tune = source.tune
		w.add(0)
		l, n := w.nextPrimary()
		submitMiB(t, l, 1)
		time.Sleep(5 * testLease)
		if s := n.member.CheckpointStatus(); s.Err == nil || !s.HoldsAllData || w.full.Load() {
			t.Fatalf("after the first failure, the status is %+v and full is %v", s, w.full.Load())
		}
		submitMiB(t, l, 3)
		time.Sleep(5 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First != 1 || !w.full.Load() {
			t.Fatalf("with an overdue checkpoint, the log is %+v (error %v) and full is %v", info, err, w.full.Load())
		}

		source.failing.Store(false)
		time.Sleep(5 * testLease)
		requireCheckpoint(t, n.conn)
		if s := n.member.CheckpointStatus(); s.Err != nil || !s.HoldsAllData || s.Completed != 1 || w.full.Load() {
			t.Errorf("after a checkpoint, the status is %+v and full is %v", s, w.full.Load())
		}
	})
}

func TestGrowingBacklogNeedsNoCheckpoint(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		var source checkpointSource
		w.tune = source.tune
		w.add(0)
		l, n := w.nextPrimary()
		for range 20 { // five times MaxOverdueBytes
			source.size.Add(1 << 20)
			submitMiB(t, l, 1)
		}
		time.Sleep(5 * testLease)
		if s := n.member.CheckpointStatus(); s.Completed > 0 || !s.HoldsAllData || w.full.Load() {
			t.Fatalf("the status is %+v and full is %v", s, w.full.Load())
		}

		source.size.Store(0)
		time.Sleep(5 * testLease)
		if size := requireCheckpoint(t, n.conn); size > 1<<20 || w.full.Load() {
			t.Errorf("after the backlog was drained, the log has %d bytes and full is %v", size, w.full.Load())
		}
	})
}

func TestCheckpointOfADrainedBacklogIsAbandoned(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		var source checkpointSource
		source.size.Store(12 << 20)
		source.halfDone = func() { source.size.Store(0) }
		w.tune = source.tune
		w.add(0)
		l, n := w.nextPrimary()
		submitMiB(t, l, 25)
		time.Sleep(10 * testLease)
		size := requireCheckpoint(t, n.conn)
		if s := n.member.CheckpointStatus(); size > 1<<20 || s.Completed != 1 || s.Failed > 0 {
			t.Errorf("the log has %d bytes, and the status is %+v; want only the small checkpoint", size, s)
		}
	})
}

func TestAbsentBrokerDoesNotHoldBackALogWithCheckpoints(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		var source checkpointSource
		w.tune = func(o *cluster.Options) {
			source.tune(o)
			o.TrimAfter = time.Hour
		}
		w.add(0)
		l, n := w.nextPrimary()
		for i := range 200 { // more than the trim set and the table of reports have room for
			name := fmt.Sprint("replaced-", i)
			n.member.HandleReport(cluster.Report{Node: name, Generation: 1})
			time.Sleep(testLease / 2)
			record, _ := n.store.Record(cluster.TrimSetRecord)
			if set, err := cluster.DecodeTrimSet(record); err != nil || !slices.Contains(set, name) || len(set) > 4 {
				t.Fatalf("after %s has reported, the trim set is %q (error %v)", name, set, err)
			}
		}
		submitMiB(t, l, 2)
		time.Sleep(5 * testLease)
		requireCheckpoint(t, n.conn)
	})
}

// A version without checkpoints has trimmed the log, and the first checkpoint keeps failing.
func TestLogWithoutAllDataIsStillTrimmed(t *testing.T) {
	withCluster(t, 1, func(t *testing.T, w *testCluster) {
		l, old := w.nextPrimary()
		submitMiB(t, l, 1)
		var source checkpointSource
		source.failing.Store(true)
		w.tune = source.tune
		w.add(1)
		time.Sleep(5 * testLease)
		if err := old.member.Handover(t.Context(), "n1"); err != nil {
			t.Fatal(err)
		}
		l, n := w.nextPrimary()
		for range 20 {
			submitMiB(t, l, 1)
			time.Sleep(3 * testLease)
		}
		if s := n.member.CheckpointStatus(); !s.Known || s.HoldsAllData || w.full.Load() {
			t.Fatalf("the status is %+v and full is %v", s, w.full.Load())
		}
		source.failing.Store(false)
		time.Sleep(5 * testLease)
		requireCheckpoint(t, n.conn)
	})
}

func TestReadCheckpointSkipsAnUnfinishedOne(t *testing.T) {
	const first, last = "\x01", "\x02"
	for name, c := range map[string]struct {
		bodies []string
		want   error
	}{
		"complete":               {[]string{first + "a", "\x00b", last}, nil},
		"after an unfinished":    {[]string{first + "a", first + "ab", last}, nil},
		"after a trimmed start":  {[]string{"\x00b", last, first + "ab", last}, nil},
		"followed by a late one": {[]string{first + "ab", last, "\x00c"}, nil},
		"with a gap":             {[]string{first + "a", last}, cluster.ErrBadCheckpoint},
		"with a damaged record":  {[]string{first + "a", "", "\x00b", last}, cluster.ErrBadCheckpoint},
		"none":                   {[]string{"\x00b", last}, cluster.ErrNoCheckpoint},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 0, func(t *testing.T, w *testCluster) {
				for _, body := range c.bodies {
					r := cluster.Record{Kind: cluster.KindCheckpoint, Epoch: 1, Body: []byte(body)}
					w.server.Forge(r.Append(nil))
				}
				log := w.server.Connect(&clustertest.Gate{}, clustertest.Faults{})
				err := cluster.ReadCheckpoint(t.Context(), log, 1, w.server.Last(), func(r io.Reader) error {
					if contents, _ := io.ReadAll(r); string(contents) != "ab" {
						return cluster.ErrBadCheckpoint
					}
					return nil
				})
				if !errors.Is(err, c.want) {
					t.Errorf("got error %v, want %v", err, c.want)
				}
			})
		})
	}
}
