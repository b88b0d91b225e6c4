package core_test

import (
	"fmt"
	"iter"
	"os"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"

	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// TestCrashModel runs random operations, simulates power failures, and checks the recovered data, once for each of many
// seeds.
//
// LEASEMQ_SEED selects a single seed. LEASEMQ_SEEDS is either a number of seeds or a duration for which to try random
// seeds.
func TestCrashModel(t *testing.T) {
	tier.SlowRace(t)
	trace := 60
	if os.Getenv("LEASEMQ_SEED") != "" {
		trace = 1 << 20
	}
	for seed := range crashSeeds(t, tier.Size(t, 80, 400)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			if err := inBubble(t, crashOptions{seed: seed, ops: 280, trace: trace, keep: []int{0, 30, 70, 100}}); err != nil {
				t.Errorf("%v\nrun it again with LEASEMQ_SEED=%d", err, seed)
			}
		})
	}
}

// This validates the model itself: it must detect data loss in a store that never calls fsync.
func TestCrashModelFindsMissingFsyncs(t *testing.T) {
	tier.NoRace(t)
	const seeds = 5
	for seed := range uint64(seeds) {
		if err := inBubble(t, crashOptions{seed: seed + 1, ops: 450, trace: 1, sync: storage.SyncNever, keep: []int{0}}); err == nil {
			t.Errorf("seed %d: a store that never fsyncs passed the crash checks, want data loss to be detected", seed+1)
		}
	}
}

func inBubble(t *testing.T, o crashOptions) (err error) {
	synctest.Test(t, func(*testing.T) { err = runCrash(o) })
	return err
}

func crashSeeds(t *testing.T, n int) iter.Seq[uint64] {
	if s := os.Getenv("LEASEMQ_SEED"); s != "" {
		seed, err := strconv.ParseUint(s, 10, 64)
		if err != nil {
			t.Fatalf("LEASEMQ_SEED: %v", err)
		}
		return slices.Values([]uint64{seed})
	}
	return runBudgetOf(t, n).seeds()
}
