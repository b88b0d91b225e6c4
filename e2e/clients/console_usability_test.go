package clients

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleOverviewCoversAllQueues(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_usability.mjs")
	var settings strings.Builder
	settings.WriteString("queues:\n")
	for i := range 5000 {
		fmt.Fprintf(&settings, "  work-%04d: {}\n", i)
	}
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings.String())), "--overview")
}

func TestConsoleFormsAndMessageLists(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_usability.mjs")
	const settings = `queues: { orders: {}, long: {}, limited: {}, odd: {} }
policies: [{ match: limited, delivery_rate: 5/s }]
sns: { topics: [{ name: events, subscriptions: [{ queue: orders }] }] }
`
	browse(harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings)))
}
