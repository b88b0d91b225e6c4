package main

import (
	"math"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/testing/tier"
)

func TestShardRunsReportWhereMessagesAreCommitted(t *testing.T) {
	tier.Integration(t)
	err := withShards(t.Context(), testBroker, 2, 0, func(c *shardCluster) error {
		const load = standardLoad + " --count 640"
		for _, k := range []struct {
			load          shardLoad
			greatestShare float64
			homeCommits   bool
		}{
			{shardLoad{load, everyShard, placements()[0]}, 50, true},
			{shardLoad{load, everyShard, placements()[1]}, 50, true},
			{shardLoad{load + " --queues 2", ownShard, allAt("Independent", 0)}, 50, true},
			{shardLoad{load, onlyShardOne, allAt("Remote", 0)}, 100, false},
		} {
			r, err := c.run(t.Context(), k.load, time.Second)
			if err != nil {
				return err
			}
			// On a busy machine, an overloaded partition passes some sends to the other shard. Shard 0 always
			// writes a few bytes, to record the other shard's progress.
			if math.Abs(r.greatestShare-k.greatestShare) > 20 || r.logBytes < 200 || r.homeLogBytes > 20 != k.homeCommits {
				t.Errorf("%s: got %+v, want a greatest share of about %v%% and commits on shard 0: %v", k.load.name, r, k.greatestShare, k.homeCommits)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}
