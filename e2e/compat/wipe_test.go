//go:build unix

package compat

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestPostgresRestoresEveryKindOfState(t *testing.T) {
	tier.Integration(t)
	postgres().verifyWipe(t)
}

func TestMariaDBRestoresEveryKindOfState(t *testing.T) {
	tier.Slow(t)
	mariaDB().verifyWipe(t)
}

func TestPostgresThatHeldOnlyALogComesToHoldAllData(t *testing.T) {
	tier.Integration(t)
	postgres().verifyWipeAfterUpgrade(t)
}

func TestMariaDBThatHeldOnlyALogComesToHoldAllData(t *testing.T) {
	tier.Slow(t)
	mariaDB().verifyWipeAfterUpgrade(t)
}

// verifyWipeAfterUpgrade erases both brokers once they have upgraded tables that predate checkpoints.
func (b backend) verifyWipeAfterUpgrade(t *testing.T) {
	t.Parallel()
	dir := unpack(t, filepath.Join("testdata", "6510d2af", b.name+".zip"))
	shard := startCluster(t, b.load(t, dir), func(m *harness.Member) {
		check(t, os.Rename(filepath.Join(dir, m.Name), m.Dir))
	})
	check(t, harness.Eventually(harness.StopTimeout, func() (bool, error) {
		s, err := shard.Primary().Status()
		return s.Log.HoldsAllData != nil && *s.Log.HoldsAllData, err
	}))
	verify(t, wipe(t, shard).Node, readFacts(t, dir))
}

// verifyWipe erases both brokers. The data then comes from the checkpoint of a restored backup, and from the records after it.
func (b backend) verifyWipe(t *testing.T) {
	t.Parallel()
	shard := startFromSeed(t, b.start(t))
	primary := shard.Primary()
	f := facts{Edition: currentEdition}
	fillQueues(t, primary.Node, &f)
	fillTopics(t, primary.Node, &f)
	fillSite(t, primary.Node)
	fillWorker(t, primary.Node)
	fillUserKey(t, primary.Node)
	fillHistory(t, primary.Node)
	fillSchedules(t, primary.Node)
	fillJobs(t, primary.Node)
	fillHistoryGap(t, primary.Node)
	verify(t, wipe(t, shard).Node, &f)
}

// wipe kills the brokers, and starts them with empty data directories. It returns the new primary.
func wipe(t *testing.T, shard *harness.Shard) *harness.Member {
	shard.Kill()
	for _, m := range shard.Members {
		check(t, os.RemoveAll(m.Dir))
	}
	shard.Start()
	shard.AwaitHealthy()
	return shard.Primary()
}
