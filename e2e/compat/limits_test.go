//go:build unix

package compat

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestReleasedSessionsAndGroupsHaveNoDefaultLimit(t *testing.T) {
	t.Parallel()
	eachVersion(t, tier.Size(t, releases, allVersions), "data", func(t *testing.T, dir, folder string) {
		n := start(t, dir)
		queues := []string{"mqtt/device"}
		if readFacts(t, folder).Edition >= 2 {
			queues = append(queues, "share/workers/tasks/#")
		}
		wantLimits := func(messages, size string) {
			t.Helper()
			for _, name := range queues {
				shown := harness.CLI(t, n, "queue", "show", name, "-o", "json")
				contains(t, shown, `"max_messages": `+messages)
				contains(t, shown, `"max_size": `+size)
			}
		}
		wantLimits(`"unlimited"`, `"unlimited"`)

		harness.CLI(t, n, "policy", "set", "all", "--match", "#", "--apply-to", "durable", "--max-size", "5000",
			"--overflow", "drop-oldest", "--yes")
		wantLimits(`"unlimited"`, `"5kB"`)

		// A limit that equals the old default stays once someone has chosen it.
		for _, name := range queues {
			harness.CLI(t, n, "queue", "set", name, "--max-messages", "1000000", "--overflow", "drop-oldest", "--yes")
		}
		equal(t, n.Stop(), 0)
		n = start(t, dir)
		wantLimits("1000000", `"5kB"`)
	})
}
