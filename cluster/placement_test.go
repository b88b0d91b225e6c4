package cluster_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
)

func TestSlowPrimaryHandsOverOnlyToFitStandby(t *testing.T) {
	withCluster(t, 0, func(t *testing.T, w *testCluster) {
		type fitness = map[string]cluster.Fitness
		var unfit atomic.Value
		unfit.Store(fitness{})
		w.tune = func(o *cluster.Options) { o.Unfit = func() fitness { return unfit.Load().(fitness) } }
		for i := range 3 {
			w.add(i)
		}
		l, _ := w.nextPrimary()
		for _, f := range []fitness{{"n0": cluster.Congested}, {"n0": cluster.Slow, "n1": cluster.Doubtful, "n2": cluster.Slow}} {
			unfit.Store(f)
			time.Sleep(5 * testLease)
			if !l.Valid() {
				t.Fatalf("the primary handed over with fitness %v", f)
			}
		}
		unfit.Store(fitness{"n0": cluster.Slow, "n1": cluster.Doubtful})
		_, n := w.nextPrimary()
		if n.name != "n2" {
			t.Fatalf("%s was promoted, want n2", n.name)
		}
		n.stop()
		if _, n := w.nextPrimary(); n.name != "n1" {
			t.Errorf("%s was promoted after a shutdown, want n1", n.name)
		}
	})
}

func TestStandbyThatCannotReadTheLogIsBehind(t *testing.T) {
	withCluster(t, 2, func(t *testing.T, w *testCluster) {
		_, primary := w.nextPrimary()
		standby := w.nodes[1]
		standby.conn.Partition(8 * testLease)
		time.Sleep(4 * testLease)
		primary.degraded.Store(true)
		time.Sleep(2 * testLease)
		if lag, behind := standby.member.Lag(); !behind || !primary.member.LeaseValid() {
			t.Errorf("lag = %v, behind = %v; want a standby that is behind, and no handover", lag, behind)
		}
		if _, n := w.nextPrimary(); n != standby {
			t.Error("the standby was not promoted after catching up")
		}
	})
}
