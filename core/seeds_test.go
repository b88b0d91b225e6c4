package core_test

import (
	"iter"
	"math/rand/v2"
	"os"
	"strconv"
	"testing"
	"time"
)

// runBudget limits a randomized test to a number of runs or a duration.
type runBudget struct {
	runs int
	time time.Duration // how long to run; if 0, the number of runs is the limit
}

// runBudgetOf decides how many times a randomized test runs: n times if LEASEMQ_SOAK=1, and a small fraction of n
// otherwise. To override that, set LEASEMQ_SEEDS to a number of runs or a duration, such as 1000 or 5m.
func runBudgetOf(t *testing.T, n int) runBudget {
	t.Helper()
	s := os.Getenv("LEASEMQ_SEEDS")
	if s == "" {
		switch {
		case os.Getenv("LEASEMQ_SOAK") == "1":
		case raceEnabled, testing.Short():
			n /= 200
		default:
			n /= 20
		}
		return runBudget{runs: max(n, 1)}
	}
	if runs, err := strconv.Atoi(s); err == nil && runs > 0 {
		return runBudget{runs: runs}
	}
	d, err := time.ParseDuration(s)
	if err != nil || d <= 0 {
		t.Fatalf("LEASEMQ_SEEDS is %q: want a number of runs or a time", s)
	}
	return runBudget{time: d}
}

// seeds yields consecutive seeds for a random number generator. The first seed is 1 if the test runs a fixed number of
// times, and random if the test runs for a duration.
func (a runBudget) seeds() iter.Seq[uint64] {
	first := uint64(1)
	if a.time > 0 {
		first = rand.Uint64N(1 << 40)
	}
	return func(yield func(uint64) bool) {
		for i, began := 0, time.Now(); i < a.runs || time.Since(began) < a.time; i++ {
			if !yield(first + uint64(i)) {
				return
			}
		}
	}
}
