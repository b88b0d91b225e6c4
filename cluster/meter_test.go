package cluster_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster"
)

func TestThrottledLogKeepsItsRateAndItsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const perSecond, changeBytes, changes = 10_000, 30_000, 4 // each change waits for longer than the lease
		w := newTestCluster(t, 0)
		w.tune = func(o *cluster.Options) { o.ThrottleBytes = perSecond }
		w.add(0)
		l, n := w.nextPrimary()
		time.Sleep(10 * testLease) // idle time must not turn into a burst
		if got := n.member.AppendedBytes(); got != 0 {
			t.Fatalf("an idle primary counts %d appended bytes, want 0", got)
		}
		began := time.Now()
		for range changes {
			if _, err := submit(l, putRecord("key", strings.Repeat("x", changeBytes))); err != nil {
				t.Fatal(err)
			}
		}
		bytes := n.member.AppendedBytes()
		if rate := float64(bytes) / time.Since(began).Seconds(); bytes < changes*changeBytes || rate < 0.98*perSecond || rate > 1.02*perSecond {
			t.Errorf("appended %d bytes at %.0f per second, want at least %d at %d", bytes, rate, changes*changeBytes, perSecond)
		}
	})
}
