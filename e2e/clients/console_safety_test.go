package clients

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleLosesNothingUnannounced(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_safety.mjs")
	const settings = `sns: # the host is not in allowed_endpoints, so nothing is sent
  topics: [{ name: hooks, subscriptions: [
    { url: "http://127.0.0.1:1/red" }, { url: "http://ann:secret-a@127.0.0.1:1/in?team=blue&token=secret-b" }] }]
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)))
}
