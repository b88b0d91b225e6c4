package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/change"
)

// trimSet returns the trim set stored on n: the names of the nodes for which the primary retains log records.
func (n *testNode) trimSet(t *testing.T) string {
	t.Helper()
	record, err := n.store.Record(cluster.TrimSetRecord)
	if err != nil {
		t.Fatal(err)
	}
	set, err := cluster.DecodeTrimSet(record)
	if err != nil {
		t.Fatal(err)
	}
	return strings.Join(set, " ")
}

// fill attempts to write the given number of bytes in 1 KiB changes. It skips changes while the log is too full to
// accept producers, and returns the number skipped.
func (w *testCluster) fill(l *cluster.Lease, bytes int) (refused int) {
	w.t.Helper()
	for ; bytes > 0; bytes -= 1 << 10 {
		if w.full.Load() {
			refused++
			time.Sleep(testLease / 50)
			continue
		}
		if _, err := submit(l, putRecord("k", strings.Repeat("x", 1<<10))); err != nil {
			w.t.Fatal(err)
		}
	}
	return refused
}

func TestLogIsTrimmedBelowTheSlowest(t *testing.T) {
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		l, n := w.nextPrimary()
		time.Sleep(testLease)
		for _, other := range w.nodes {
			if got := other.trimSet(t); got != "n0 n1 n2" {
				t.Errorf("%s has the trim set %q, want all three nodes", other.name, got)
			}
		}
		slow := w.nodes[0]
		if slow == n {
			slow = w.nodes[1]
		}
		slow.conn.Partition(5 * testLease)
		at := slow.store.Applied().Seq
		w.fill(l, 50<<10)
		time.Sleep(4 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First > at+1 || info.First < at/2 {
			t.Errorf("the log starts at record %d (error %v), but node %s still needs record %d", info.First, err, slow.name, at+1)
		}
		time.Sleep(6 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First < at+40 {
			t.Errorf("the log still has records %d to %d (error %v), which no node needs", info.First, info.Last, err)
		}
		// A new node with an empty store needs the log from its first record. That record has been trimmed, so the node
		// must stop.
		late := &testNode{name: "late", gate: &clustertest.Gate{}}
		late.store = clustertest.NewStore(late.gate, func(change.LogPosition, uint64) {})
		w.start(late, 5, nil)
		if err := <-late.exited; !errors.Is(err, cluster.ErrTrimmed) {
			t.Errorf("a node without state stopped with %v, want ErrTrimmed", err)
		}
	})
}

func TestRemovedBrokerDelaysNeitherCommitsNorTrimming(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		var removed atomic.Bool
		w.sync = cluster.SyncAll
		w.tune = func(o *cluster.Options) { o.Removed = func(node string) bool { return node == "n1" && removed.Load() } }
		w.add(0)
		w.add(1)
		l, a := w.nextPrimary()
		time.Sleep(2 * testLease)
		if got := a.trimSet(t); got != "n0 n1" {
			t.Fatalf("trim set before the removal = %q, want n0 and n1", got)
		}
		w.nodes[1].gate.Pause()
		removed.Store(true)
		began := time.Now()
		if _, err := submit(l, putRecord("k", "v")); err != nil || time.Since(began) > testLease/4 {
			t.Errorf("a commit after the removal took %v and returned %v, want success without waiting for the removed broker", time.Since(began), err)
		}
		time.Sleep(3 * testLease)
		if got := a.trimSet(t); got != "n0" {
			t.Errorf("trim set after the removal = %q, want only n0", got)
		}
		w.nodes[1].gate.Resume()
		if err := <-w.nodes[1].exited; !errors.Is(err, cluster.ErrTrimmed) {
			t.Errorf("the removed broker stopped with %v, want ErrTrimmed", err)
		}
		w.nodes[1].exited <- nil
	})
}

// While a standby is paused, the primary writes five times the log's capacity. The primary must stop retaining records
// for that standby. When the standby resumes, it stops with ErrTrimmed.
func TestFrozenBrokerDoesNotFillTheLog(t *testing.T) {
	const size = 200 << 10
	withCluster(t, 3, func(t *testing.T, w *testCluster) {
		w.server.SetMaxBytes(size)
		l, n := w.nextPrimary()
		time.Sleep(testLease)
		frozen := w.nodes[0]
		if frozen == n {
			frozen = w.nodes[1]
		}
		frozen.gate.Pause()
		w.fill(l, 5*size)
		if set := n.trimSet(t); strings.Contains(set, frozen.name) || len(strings.Fields(set)) != 2 {
			t.Errorf("trim set is %q, want all nodes except the paused %s", set, frozen.name)
		}
		frozen.gate.Resume()
		if err := <-frozen.exited; !errors.Is(err, cluster.ErrTrimmed) {
			t.Errorf("%s: got %v, want ErrTrimmed", frozen.name, err)
		}
		frozen.exited <- nil
	})
}

// A node that downloads a snapshot also needs the log records that are newer than the snapshot. The primary retains
// those records during the download, unless the log is about to fill up.
func TestSnapshotPinsTheLog(t *testing.T) {
	const size = 200 << 10
	withCluster(t, 2, func(t *testing.T, w *testCluster) {
		w.server.SetMaxBytes(size)
		l, n := w.nextPrimary()
		time.Sleep(testLease)
		at := n.store.Applied().Seq
		n.pinned.Store(&at)
		w.fill(l, size/4)
		time.Sleep(3 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First > at+1 {
			t.Errorf("the log starts at record %d (error %v), but catching up from the snapshot needs record %d", info.First, err, at+1)
		}
		w.fill(l, 2*size)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First <= at+1 {
			t.Errorf("the log still starts at record %d (error %v); an abandoned snapshot must not prevent trimming", info.First, err)
		}
	})
}

// With SyncAll, a commit waits until every standby has applied it. A paused standby delays one commit by about one
// lease duration. Later commits do not wait for that standby until it has caught up.
func TestSyncAllWaitsForStandbys(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		w.sync = cluster.SyncAll
		for i := range 3 {
			w.add(i)
		}
		l, n := w.nextPrimary()
		time.Sleep(testLease)
		took := func() time.Duration {
			began := time.Now()
			if _, err := submit(l, putRecord("k", "v")); err != nil {
				t.Fatal(err)
			}
			return time.Since(began)
		}
		if d := took(); d > testLease/10 {
			t.Errorf("commit took %v with all standbys healthy, want at most %v", d, testLease/10)
		}
		for _, other := range w.nodes {
			if at := other.store.Applied().Seq; at < n.store.Applied().Seq {
				t.Errorf("after the commit, standby %s has applied up to record %d, but primary %s has reached record %d", other.name, at, n.name, n.store.Applied().Seq)
			}
		}
		i := slices.IndexFunc(w.nodes, func(other *testNode) bool { return other != n })
		w.nodes[i].gate.Pause()
		if d := took(); d < testLease/2 || d > 3*testLease/2 {
			t.Errorf("commit took %v just after a standby was paused, want about one lease (%v)", d, testLease)
		}
		if d := took(); d > testLease/10 {
			t.Errorf("commit took %v with the standby already out of sync, want at most %v", d, testLease/10)
		}
		w.nodes[i].gate.Resume()
		time.Sleep(2 * testLease)
		if d := took(); d > testLease/10 || w.nodes[i].store.Applied().Seq < n.store.Applied().Seq {
			t.Errorf("commit took %v, want at most Lease/10; the resumed standby has applied up to record %d, want %d",
				d, w.nodes[i].store.Applied().Seq, n.store.Applied().Seq)
		}
		// After a failover, commits on the new primary do not wait for the failed primary.
		n.gate.Pause()
		for _, other := range w.nodes {
			other.member.SuspectPrimary(l.Epoch())
		}
		l, n = w.nextPrimary()
		if d := took(); d > testLease/4 {
			t.Errorf("commit took %v after failover to %s, want at most %v", d, n.name, testLease/4)
		}
		for _, other := range w.nodes {
			other.gate.Resume()
		}
	})
}

func TestDecodeTrimSet(t *testing.T) {
	for _, bad := range []string{"\x02", "\x01\x00", "\x01\x05abc", "\x01\xff"} {
		if set, err := cluster.DecodeTrimSet([]byte(bad)); err == nil {
			t.Errorf("invalid trim set %q was decoded as %q, want an error", bad, set)
		}
	}
	if set, err := cluster.DecodeTrimSet([]byte("\x01\x01a\x02bc")); err != nil || fmt.Sprint(set) != "[a bc]" {
		t.Errorf("DecodeTrimSet = %q, %v, want [a bc]", set, err)
	}
}

// untrimmableLog fails every Trim, and counts the warnings about that.
type untrimmableLog struct {
	cluster.Log
	attempts, warnings atomic.Int64
}

func (l *untrimmableLog) Trim(context.Context, uint64) error {
	l.attempts.Add(1)
	return errors.New("no leader")
}

func (l *untrimmableLog) Write(line []byte) (int, error) {
	l.warnings.Add(int64(strings.Count(string(line), "cannot trim")))
	return len(line), nil
}

func TestOnlyALastingFailureToTrimIsLogged(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		log := new(untrimmableLog)
		w.tune = func(o *cluster.Options) {
			log.Log = o.Log
			o.Log = log
			o.Logger = slog.New(slog.NewTextHandler(log, nil))
		}
		w.add(0)
		w.nextPrimary()
		time.Sleep(5 * testLease)
		if log.attempts.Load() == 0 || log.warnings.Load() != 0 {
			t.Errorf("got %d attempts and %d warnings, want only attempts", log.attempts.Load(), log.warnings.Load())
		}
		time.Sleep(30 * testLease)
		if got := log.warnings.Load(); got != 1 {
			t.Errorf("a lasting failure logged %d warnings, want 1", got)
		}
	})
}
