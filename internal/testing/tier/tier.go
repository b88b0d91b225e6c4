// Package tier lets a test declare which target of the Makefile runs it. A test without a declaration is in the basic
// tier, and may need nothing but Go, git and a POSIX shell. "go test ./..." and "make test" run that tier.
//
// The environment variable LEASEMQ_TIER names the highest tier that runs:
//
//   - basic: tests that call neither [Integration] nor [Slow]
//   - integration: also those that call [Integration]
//   - slow: also those that call [Slow]
//
// The default is basic. For benchmarks, which run only on request, it is integration.
//
// Call Integration, Size, Slow and AcrossShards directly from the test function, not from a helper or a subtest. The
// script .ci/tier selects tests by searching for these calls.
package tier

import (
	"cmp"
	"fmt"
	"os"
	"testing"
)

const variable = "LEASEMQ_TIER"

// Values of the variable.
const (
	basic       = "basic"
	integration = "integration"
	slow        = "slow"
)

// selected returns the highest tier that runs. It rejects an unknown value, which would otherwise skip tests unnoticed.
func selected(t testing.TB) string {
	t.Helper()
	fallback := basic
	if _, isBenchmark := t.(*testing.B); isBenchmark {
		fallback = integration
	}
	name := cmp.Or(os.Getenv(variable), fallback)
	if name != basic && name != integration && name != slow {
		t.Fatalf("invalid %s %q: use %s, %s or %s", variable, name, basic, integration, slow)
	}
	return name
}

// Integration assigns a test to "make integration". Use it for a test that needs root or a program other than Go, or that
// takes too long for "make test".
func Integration(t testing.TB) {
	t.Helper()
	if selected(t) == basic {
		t.Skipf("integration test: run make integration, or set %s=%s", variable, integration)
	}
}

// Size returns small in the basic tier, and full otherwise. A test that calls it runs in both "make test" and
// "make integration". Use it for a number of seeds, rounds or messages.
func Size[T any](t testing.TB, small, full T) T {
	t.Helper()
	if selected(t) == basic {
		return small
	}
	return full
}

// Slow assigns a test to "make conformance". Use it for a test that takes too long to run on every commit.
func Slow(t testing.TB) {
	t.Helper()
	if selected(t) != slow {
		t.Skipf("slow test: run make conformance, or set %s=%s", variable, slow)
	}
}

// AcrossShards marks a test of e2e/clients that "make conformance" repeats through a shard that holds none of its queues.
// The call has no effect on the test itself.
func AcrossShards(testing.TB) {}

// NoRace skips a test under the race detector. Use it for a long sequential test, or one that counts allocations.
func NoRace(t testing.TB) {
	t.Helper()
	if raceEnabled {
		t.Skipf("does not run with the race detector")
	}
}

// SlowRace skips a test if the race detector is combined with -short, as in "make integration".
// "make race" runs it.
func SlowRace(t testing.TB) {
	t.Helper()
	if raceEnabled && testing.Short() {
		t.Skipf("slow with the race detector: run make race, or omit -short")
	}
}

// External fails a test that runs in the basic tier. A helper calls it before it looks for an installed program or uses
// root, so that the result of "make test" cannot depend on what a machine happens to have.
func External(t testing.TB) {
	t.Helper()
	if selected(t) == basic {
		t.Fatalf("the test needs root or a program other than Go: begin it with tier.Integration(t)")
	}
}

// Missing fails a test whose client or server is not installed.
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	t.Fatalf("%s\n\"make deps\" installs the test dependencies.", fmt.Sprintf(format, args...))
}

// Unavailable ends a test that needs something that cannot be installed, such as root or network namespaces. The test fails
// if CI is "true". Otherwise it is skipped.
func Unavailable(t testing.TB, format string, args ...any) {
	t.Helper()
	External(t)
	if os.Getenv("CI") == "true" {
		t.Fatalf(format, args...)
	}
	t.Skipf(format, args...)
}
