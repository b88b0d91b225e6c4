package cluster_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/change"
)

// trimSet returns the trim set as a node has it.
func (n *trioNode) trimSet(t *testing.T) string {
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

// fill writes changes of a kilobyte until the log has taken so many bytes, or refuses
// producers. It returns how many were refused.
func (w *trio) fill(l *cluster.Lease, bytes int) (refused int) {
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
	bubble(t, 3, func(t *testing.T, w *trio) {
		l, n := w.next()
		time.Sleep(testLease)
		for _, other := range w.nodes {
			if got := other.trimSet(t); got != "n0 n1 n2" {
				t.Errorf("%s has the trim set %q", other.name, got)
			}
		}
		slow := w.nodes[0]
		if slow == n {
			slow = w.nodes[1]
		}
		slow.conn.Cut(5 * testLease)
		at := slow.store.Applied().Seq
		w.fill(l, 50<<10)
		time.Sleep(4 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First > at+1 || info.First < at/2 {
			t.Errorf("the log begins at %d, %v, where %s needs %d", info.First, err, slow.name, at+1)
		}
		time.Sleep(6 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First < at+40 {
			t.Errorf("the log has %d to %d, %v, and nobody needs it", info.First, info.Last, err)
		}
		// Who starts from nothing is behind what is left.
		late := &trioNode{name: "late", gate: &clustertest.Gate{}}
		late.store = clustertest.NewStore(late.gate, func(change.LogPosition, uint64) {})
		w.start(late, 5, nil)
		if err := <-late.exited; !errors.Is(err, cluster.ErrTrimmed) {
			t.Errorf("a node without state: %v", err)
		}
	})
}

// TestFrozenBrokerDoesNotFillTheLog stops a standby for good, while as much is written
// as the log holds several times.
func TestFrozenBrokerDoesNotFillTheLog(t *testing.T) {
	const size = 200 << 10
	bubble(t, 3, func(t *testing.T, w *trio) {
		w.server.Bound(size)
		l, n := w.next()
		time.Sleep(testLease)
		frozen := w.nodes[0]
		if frozen == n {
			frozen = w.nodes[1]
		}
		frozen.gate.Pause()
		w.fill(l, 5*size)
		if set := n.trimSet(t); strings.Contains(set, frozen.name) || len(strings.Fields(set)) != 2 {
			t.Errorf("the trim set is %q, and %s is frozen", set, frozen.name)
		}
		frozen.gate.Resume()
		if err := <-frozen.exited; !errors.Is(err, cluster.ErrTrimmed) {
			t.Errorf("%s goes on: %v", frozen.name, err)
		}
		frozen.exited <- nil
	})
}

// TestCopyHoldsTheLog has a node give out a copy of its state, which holds the log, but
// not for ever: producers are refused rather than the log be full.
func TestCopyHoldsTheLog(t *testing.T) {
	const size = 200 << 10
	bubble(t, 2, func(t *testing.T, w *trio) {
		w.server.Bound(size)
		l, n := w.next()
		time.Sleep(testLease)
		at := n.store.Applied().Seq
		n.held.Store(&at)
		w.fill(l, size/4)
		time.Sleep(3 * testLease)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First > at+1 {
			t.Errorf("the log begins at %d, %v, and a copy needs %d", info.First, err, at+1)
		}
		w.fill(l, 2*size)
		if info, err := n.conn.Info(t.Context()); err != nil || info.First <= at+1 {
			t.Errorf("a copy that nobody follows up holds the log at %d, %v", info.First, err)
		}
	})
}

// TestAnswersOfAllWaitForAll stops a standby and looks when an answer comes.
func TestAnswersOfAllWaitForAll(t *testing.T) {
	bubble(t, 0, func(t *testing.T, w *trio) {
		w.sync = cluster.SyncAll
		for i := range 3 {
			w.add(i)
		}
		l, n := w.next()
		time.Sleep(testLease)
		took := func() time.Duration {
			began := time.Now()
			if _, err := submit(l, putRecord("k", "v")); err != nil {
				t.Fatal(err)
			}
			return time.Since(began)
		}
		if d := took(); d > testLease/10 {
			t.Errorf("an answer takes %v with all there", d)
		}
		for _, other := range w.nodes {
			if at := other.store.Applied().Seq; at < n.store.Applied().Seq {
				t.Errorf("%s is at %d after the answer, %s at %d", other.name, at, n.name, n.store.Applied().Seq)
			}
		}
		i := slices.IndexFunc(w.nodes, func(other *trioNode) bool { return other != n })
		w.nodes[i].gate.Pause()
		if d := took(); d < testLease/2 || d > 3*testLease/2 {
			t.Errorf("an answer takes %v when a broker has just stopped", d)
		}
		if d := took(); d > testLease/10 {
			t.Errorf("an answer takes %v when that is known", d)
		}
		w.nodes[i].gate.Resume()
		time.Sleep(2 * testLease)
		if d := took(); d > testLease/10 || w.nodes[i].store.Applied().Seq < n.store.Applied().Seq {
			t.Errorf("an answer takes %v, with a broker back at %d of %d", d, w.nodes[i].store.Applied().Seq, n.store.Applied().Seq)
		}
		// The next primary does not wait for the one that was lost.
		n.gate.Pause()
		l, n = w.next()
		if d := took(); d > testLease/4 {
			t.Errorf("an answer takes %v after a take-over by %s", d, n.name)
		}
		for _, other := range w.nodes {
			other.gate.Resume()
		}
	})
}

func TestTrimSetReadsAsWritten(t *testing.T) {
	for _, bad := range []string{"\x02", "\x01\x00", "\x01\x05abc", "\x01\xff"} {
		if set, err := cluster.DecodeTrimSet([]byte(bad)); err == nil {
			t.Errorf("%q is taken for %q", bad, set)
		}
	}
	if set, err := cluster.DecodeTrimSet([]byte("\x01\x01a\x02bc")); err != nil || fmt.Sprint(set) != "[a bc]" {
		t.Errorf("read %q, %v", set, err)
	}
}
