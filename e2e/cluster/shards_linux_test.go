package cluster

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

func TestIsolatedShardFailsOverAndRejoins(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	c := harness.StartShardsOnLAN(t, harness.NewLAN(t, "198.18.81.", 6), 1)
	home, s := c.Shards[0], c.StartShard()

	heal := c.Isolate(s.Members...)
	first := s.Primary()
	first.Kill()
	s.Primary()
	first.Start()
	heal()

	replaced := home.Primary()
	heal = c.Isolate(replaced)
	home.Primary(replaced)
	retry(t, "connect to the new primary of shard 0 through shard 1", func() error {
		first.RequireAlive()
		_, err := harness.TryDialMQTT(t, first.MQTT, harness.MQTTSession{ID: "sensor"})
		return err
	})
	heal()
	home.AwaitHealthy()
	s.AwaitHealthy()
}
