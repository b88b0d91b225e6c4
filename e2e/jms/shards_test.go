package jms

import (
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// TestTopicsThroughAnotherShard connects to shard 1, although topics, client IDs and temporary destinations are on
// shard 0.
func TestTopicsThroughAnotherShard(t *testing.T) {
	conformanceOnly(t)
	p := compile(t, "client5", "Suite.java", "Topics.java")
	cluster := harness.StartShards(t, 2)
	p.runSuite(t, "Suite", "Topics", "tcp://"+cluster.Shards[1].Primary().Addr("openwire"))
}
