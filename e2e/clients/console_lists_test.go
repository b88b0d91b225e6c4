package clients

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleSearchesSortsAndPagesLists(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_lists.mjs")
	var settings strings.Builder
	settings.WriteString("queues:\n")
	for i := range 120 {
		fmt.Fprintf(&settings, "  work-%03d: { dead_letter: { queue: dead-%03[1]d, max_receives: 1 } }\n", i)
	}
	n := harness.StartNode(t, "--data", t.TempDir(), "--config", writeConsoleConfig(t, settings.String()))
	harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "Küche", Expiry: 3600}).Subscribe(t, "lamps/#", 1)
	harness.DialSTOMP(t, n.STOMP, "client-id", "worker")
	browse(n)
}

func TestConsoleLoadsFewRowsFromALargeBroker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	browse := browserScript(t, "console_lists.mjs")
	const size = 10_000
	var settings strings.Builder
	settings.WriteString("queues:\n")
	for i := range size {
		fmt.Fprintf(&settings, "  work-%05d: { dead_letter: { queue: dead-%05[1]d, max_receives: 1 } }\n", i)
	}
	n := harness.StartNode(t, "--memory", "--config", writeConsoleConfig(t, settings.String()))
	for i := range size {
		id := fmt.Sprint("lamp-", i)
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: id, Expiry: 3600, NoKeepAlive: true})
		c.Subscribe(t, "commands/"+id, 1)
		c.MustPublish(t, harness.Publication{Topic: "state/" + id, Body: "on", QoS: 1, Retain: true})
	}
	browse(n, "--large")
}
