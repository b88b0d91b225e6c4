package sharding

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestEveryBrokerReportsTheOutcomesOfAPublish(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := harness.StartShards(t, 2)
	home := c.Shards[0].Primary()
	harness.CLI(t, home.Node, "queue", "create", "red", "--shards", "0")
	harness.CLI(t, home.Node, "topic", "bind", "lamps", "red", "--selector", "color = 'red'")
	harness.DialMQTT(t, home.MQTT, harness.MQTTSession{ID: "lamp"}).Subscribe(t, "lamps", 0)
	for _, m := range []*harness.Member{home, c.Shards[0].Standby(), c.Shards[1].Primary(), c.Shards[1].Standby()} {
		out := harness.CLI(t, m.Node, "topic", "pub", "lamps", "on")
		if !strings.Contains(out, "not selected for red by its selector") || !strings.Contains(out, "(client lamp)") {
			t.Errorf("a publish through %s printed %q", m.Name, out)
		}
	}
}
