package clients

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleShowsTheResultOfEverySentChange(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_dialogs.mjs")
	const settings = `users: [{ name: ann, password: password-of-ann }]
admin: { roles: { admin: [ann] } }
queues: { orders: {} }
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)))
}
