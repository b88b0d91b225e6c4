package clients

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Declared queues and anonymous listeners work through standbys and across shards.
func TestConfigurationAcrossShards(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	browse := consoleScript(t)
	const declared = `users: [{name: ann, password: p}]
listeners: {mqtt: {allow_anonymous: true}}
queues: {orders: {visibility_timeout: %s, shards: all}}
`
	file := filepath.Join(t.TempDir(), "broker.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write(fmt.Sprintf(declared, "1m"))
	c := harness.StartShards(t, 2, "--config", file)
	remote := c.Shards[1].Standby().Node

	harness.DialMQTT(t, remote.MQTT, harness.MQTTSession{ID: "anonymous"})
	if _, err := harness.TryDialMQTT(t, remote.MQTT, harness.MQTTSession{ID: "guess", User: "ann", Password: "x"}); err == nil {
		t.Error("MQTT accepted a wrong password")
	}
	if _, err := harness.TryDialSTOMP(t, remote.STOMP); err == nil {
		t.Error("STOMP accepted an anonymous client")
	}

	write(fmt.Sprintf(declared, "10m"))
	for _, m := range c.Brokers() {
		harness.CLI(t, m.Node, "reload")
	}
	if err := harness.Eventually(time.Minute, func() (bool, error) {
		return strings.Contains(harness.CLI(t, remote, "queue", "show", "orders", "-o", "json"), `"visibility_timeout": "10m"`), nil
	}); err != nil {
		t.Fatalf("the declared value did not reach shard 1: %v", err)
	}

	write(fmt.Sprintf(declared, "10m") + "node: {expiry_grace: 3s}\n")
	standby := c.Shards[0].Standby().Node
	harness.CLI(t, standby, "user", "set", "ann", "--role", "admin")
	browse(standby, "--configuration")
}
