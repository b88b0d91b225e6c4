package durability

import (
	"os"
	"strconv"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// host starts and crashes a broker. Every start uses the same data directory. Call both functions from the test's own
// goroutine, because mounts and system call filters belong to its thread.
type host struct {
	start func() *harness.Node
	crash func(*harness.Node) // returns when the broker can be started again
}

// killingHost returns a host that crashes the broker with SIGKILL. The args are extra flags for the broker.
func killingHost(t *testing.T, args ...string) host {
	args = append(args, "--data", t.TempDir())
	return host{
		start: func() *harness.Node { return harness.StartNode(t, args...) },
		crash: (*harness.Node).Kill,
	}
}

// crashCount returns the value of LEASEMQ_KILLS, or fallback if it is not set.
func crashCount(t *testing.T, fallback int) int {
	t.Helper()
	s := os.Getenv("LEASEMQ_KILLS")
	if s == "" {
		return fallback
	}
	n, err := strconv.Atoi(s)
	if err != nil {
		t.Fatalf("invalid LEASEMQ_KILLS: %v", err)
	}
	return n
}

// reportViolations fails the test with the first violations, if there are any.
func reportViolations(t *testing.T, violations []string) {
	t.Helper()
	for _, v := range violations[:min(len(violations), harness.MaxViolations)] {
		t.Error(v)
	}
	if more := len(violations) - harness.MaxViolations; more > 0 {
		t.Errorf("%d more violations are not shown", more)
	}
}
