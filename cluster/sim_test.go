package cluster_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
)

var (
	simSeed  = flag.Uint64("sim.seed", 0, "simulate only this seed and print a trace")
	simSeeds = flag.Int("sim.seeds", 0, "number of histories to simulate")
	simTime  = flag.Duration("sim.time", 0, "simulate random seeds for this long in each test")
)

// firstSeed returns 1, or a random seed if -sim.time is set.
func firstSeed() uint64 {
	if *simTime > 0 {
		return rand.Uint64N(1 << 40)
	}
	return 1
}

// simulate runs one simulation for each of n consecutive seeds, starting at s.Seed. If -sim.time is set, it tries
// further seeds until that time has passed.
//
// It stops at the first failure, and returns the violated invariants and the seed that failed.
func simulate(t *testing.T, s clustertest.Sim, n int) (bad []string, seed uint64) {
	t.Helper()
	const seedsPerBubble = 50
	began := time.Now()
	for last := s.Seed + uint64(n); (s.Seed < last || time.Since(began) < *simTime) && len(bad) == 0; {
		some := uint64(seedsPerBubble)
		if *simTime == 0 {
			some = min(some, last-s.Seed)
		}
		t.Run(fmt.Sprint("from=", s.Seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for range some {
					if bad, seed = clustertest.Simulate(s), s.Seed; len(bad) > 0 {
						return
					}
					s.Seed++
				}
			})
		})
		if t.Failed() {
			return []string{"the synctest bubble failed"}, s.Seed
		}
	}
	return bad, seed
}

func parts(o *cluster.Options) { cluster.SmallParts(o, 100) }

// hideEpochs keeps a node's reports from telling a primary that it has been deposed. Safety must not depend on them.
func hideEpochs(o *cluster.Options) {
	broadcast := o.Broadcast
	o.Broadcast = func(r cluster.Report) {
		r.Epoch = 0
		broadcast(r)
	}
}

// mixedCovers varies the options at random: some simulated processes announce no cover, and some get a longer
// one. The cover is the part of the lease during which a primary responds without waiting for the log.
func mixedCovers(o *cluster.Options) {
	parts(o)
	if o.Instance[13]%4 > 0 {
		hideEpochs(o)
	}
	switch o.Instance[14] % 6 { // this byte is random
	case 0:
		cluster.NoCover(o)
	case 1:
		cluster.Cover(400)(o)
	}
}

// runs returns how many simulations to run. By default, that is a fraction of n. Setting LEASEMQ_SOAK asks for all n.
func runs(n int) int {
	switch {
	case *simSeeds > 0:
		return *simSeeds
	case raceEnabled, testing.Short():
		return max(n/30, 4)
	case os.Getenv("LEASEMQ_SOAK") == "":
		return n / 4
	}
	return n
}

// TestSimulatedHistories checks the safety invariants of three members under random faults.
func TestSimulatedHistories(t *testing.T) {
	tier.SlowRace(t)
	s := clustertest.Sim{Seed: firstSeed(), Tune: mixedCovers, Seen: map[string]int{}}
	n := runs(tier.Size(t, 360, 3_000))
	s.Vary = true
	if os.Getenv("LEASEMQ_SOAK") != "" {
		s.FaultCount = 8
	}
	if *simSeed != 0 {
		n, s.Seed, s.Verbose = 1, *simSeed, os.Stderr
	}
	if bad, seed := simulate(t, s, n); len(bad) > 0 {
		t.Fatalf("the simulation violated invariants (rerun with -sim.seed=%d):\n%s", seed, strings.Join(bad, "\n"))
	}
	for _, what := range []string{"false hints", "reads that waited", "reads refused"} {
		if s.Seen[what] == 0 && n >= 100 {
			t.Errorf("the simulation never produced the event '%s'", what)
		}
	}
	t.Log(s.Seen)
}

// TestStalePipelineIsFenced checks that records from a replaced primary are never applied. The simulation creates such
// records in two ways:
//   - It delays the old primary's appends until just after the new primary's first record.
//   - It inserts forged records directly into the log.
func TestStalePipelineIsFenced(t *testing.T) {
	s := clustertest.Sim{Seed: firstSeed(), Tune: parts, Stale: true, Seen: map[string]int{}}
	if bad, seed := simulate(t, s, runs(1000)); len(bad) > 0 {
		t.Fatalf("the simulation with seed %d violated invariants:\n%s", seed, strings.Join(bad, "\n"))
	}
	for _, what := range []string{"stale records refused", "stale records stored"} {
		if s.Seen[what] == 0 {
			t.Errorf("the simulation never produced the event '%s'; event counts: %v", what, s.Seen)
		}
	}
}

// Members must detect that the log has lost acknowledged records.
func TestLostRecordsAreDetected(t *testing.T) {
	s := clustertest.Sim{Seed: firstSeed(), Tune: parts, Regress: true, Seen: map[string]int{}}
	if bad, seed := simulate(t, s, runs(1000)); len(bad) > 0 {
		t.Fatalf("the simulation with seed %d violated invariants:\n%s", seed, strings.Join(bad, "\n"))
	}
	if s.Seen["divergences found"] == 0 {
		t.Errorf("no node detected the lost records; event counts: %v", s.Seen)
	}
	if s.Seen["forked histories"] == 0 {
		t.Errorf("the simulation never promoted a node with outdated data, so that case was not tested; event counts: %v", s.Seen)
	}
	t.Log(s.Seen)
}

// TestSimulationCanFail checks that the simulation can find bugs. Each case disables one of the safeguards against two
// active primaries, and the simulation must report a violation.
func TestSimulationCanFail(t *testing.T) {
	for name, c := range map[string]struct {
		tune func(o *cluster.Options)
		want string
	}{
		"without pads":                     {cluster.NoPads, "fencing: record"},
		"without the chain":                {cluster.AcceptAll, "fencing: state"},
		"early failover":                   {cluster.EarlyFailover, "stale read:"},
		"late lease expiry":                {cluster.UnderstatedCover(3000), "stale read:"},
		"reads do not wait":                {cluster.UnderstatedCover(800), "stale read:"},
		"standbys ignore a longer cover":   {cluster.UnderstatedCover(400), "stale read:"},
		"reads wait for an earlier record": {cluster.ConfirmEarly, "stale read:"},
	} {
		t.Run(name, func(t *testing.T) {
			s := clustertest.Sim{Seed: 1, Stale: true, Tune: func(o *cluster.Options) { parts(o); hideEpochs(o); c.tune(o) }}
			if c.want == "stale read:" {
				s.Stale = false
			}
			var bad []string
			for range 1000 {
				if bad, s.Seed = simulate(t, s, 1000); slices.ContainsFunc(bad, func(b string) bool { return strings.HasPrefix(b, c.want) }) {
					return
				}
				s.Seed++
			}
			t.Errorf("the expected violation was not found; last violations: %q", bad)
		})
	}
}
