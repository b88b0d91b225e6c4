package clients

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleAddsAndChangesOnlyWhatItShows(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	const settings = `users: [{ name: ann, password: password-of-ann }, { name: bob, password: password-of-bob }]
admin: { roles: { admin: [ann, bob] } }
`
	browse := browserScript(t, "console_conditions.mjs")
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)))
}

func TestCLIReachesNamesThatAPathCannotHold(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, "--memory")
	for _, name := range []string{".", "..", "/"} {
		harness.CLI(t, n, "queue", "create", name)
		harness.CLI(t, n, "queue", "explain", name)
		harness.CLI(t, n, "queue", "rm", name, "--yes")
		harness.CLI(t, n, "user", "quota", "set", name, "--queues", "1")
		harness.CLI(t, n, "user", "quota", "rm", name)
	}
	if list := harness.CLI(t, n, "queue", "ls"); strings.Contains(list, "standard") {
		t.Errorf("queues remain:\n%s", list)
	}
}
