package clients

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsolePublishesAnyMessage(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_sns.mjs")
	const settings = `queues: { orders: {}, ids.fifo: {}, hashed.fifo: { content_dedup: true } }
sns: { topics: [{ name: ids.fifo }] }
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)), "--publish")
}

func TestConsoleManagesSNS(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_sns.mjs")
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, "queues: { large: {} }\n")))
}
