package crossprotocol

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// A client that acknowledges in batches, as Telegraf does, gets a larger window from the command that explain suggests.
func TestExplainRaisesTheWindowOfAnMQTTClient(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for name, c := range map[string]struct {
		expiry uint32
		filter string
	}{
		"persistent session":  {3600, "tele/#"},
		"clean session":       {0, "tele/#"},
		"shared subscription": {0, "$share/agents/tele/#"},
	} {
		t.Run(name, func(t *testing.T) {
			const messages = 100
			n := harness.StartNode(t, "--data", t.TempDir())
			agent := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "agent", Expiry: c.expiry})
			agent.Subscribe(t, c.filter, 1)
			sensor := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "sensor"})
			for range messages {
				publishWithQoS(t, sensor, "tele/hall", 1)
			}
			first := agent.NextUnacked(t)

			id := harness.CLI(t, n, "connection", "ls", "--client-id", "agent", "-o", "name")
			details := harness.CLI(t, n, "connection", "show", strings.TrimSpace(id), "-o", "json")
			queue := regexp.MustCompile(`"queue": "(.*)"`).FindStringSubmatch(details)[1]
			awaitCLI(t, n, "limit of 20 unacknowledged messages that the broker has chosen", "queue", "explain", queue)
			command := regexp.MustCompile(`broker (\w+ set .*)`).FindStringSubmatch(harness.CLI(t, n, "queue", "explain", queue))
			if command == nil {
				t.Fatal("explain suggests no setting")
			}
			harness.CLI(t, n, strings.Fields(strings.ReplaceAll(command[1], "'", ""))...)

			agent.Acknowledge(t, first)
			for range messages - 1 {
				agent.NextUnacked(t)
			}
		})
	}
}

func TestOfflineQoS0SubscriptionsAreShown(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, "--data", t.TempDir())
	for id, levels := range map[string][]byte{"plain": {0}, "lowered": {1, 0}, "reliable": {1}} {
		c := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: id, Expiry: 3600})
		for _, qos := range levels {
			c.Subscribe(t, "tele/#", qos)
		}
		check(t, c.Write(packets.NewControlPacket(packets.DISCONNECT)))
	}
	awaitRows(t, n, "session ls",
		"mqtt/lowered mqtt - offline 0 0 * tele/# (QoS 0, inactive)",
		"mqtt/plain mqtt - offline 0 0 * tele/# (QoS 0, inactive)",
		"mqtt/reliable mqtt - offline 0 0 * tele/#")
}

// The worker's prefetch covers the whole backlog, so no message waits in the queue.
func TestExplainReportsAFrozenWorker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	n := harness.StartNode(t, "--data", t.TempDir())
	harness.DialSTOMP(t, n.STOMP).Subscribe(t, "jobs", "client-individual")
	producer := harness.DialSTOMP(t, n.STOMP)
	for i := range 100 {
		producer.Must(t, "SEND", fmt.Sprintf("%4096d", i), "destination", "/queue/jobs")
	}
	awaitCLI(t, n, "is not reading", "queue", "explain", "jobs")
}
