package cluster

import (
	"maps"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestDamageScenarios reproduces faults that caused data loss or an outage in the past. The scenarios spend most of
// their time waiting, so they all run concurrently.
func TestDamageScenarios(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	var wg sync.WaitGroup
	defer wg.Wait()
	run := func(name string, soakOnly bool, f func(*testing.T)) {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				if soakOnly {
					requireSoak(t)
				}
				f(t)
			})
		})
	}
	for _, damage := range []string{flip, truncate} {
		for _, returns := range []string{afterTrim, beforeTrim, together} {
			run("shortened-log/"+damage+"/"+returns, damage != flip || returns != afterTrim, func(t *testing.T) {
				testShortenedLog(t, damage, returns)
			})
		}
		for _, file := range []string{"raft-log", "raft-state"} {
			run(file+"/"+damage, damage != flip, func(t *testing.T) { testDamagedWitness(t, file, damage) })
		}
	}
	run("primary-table", false, testDamagedPrimaryTable)
	run("last-survivor", false, testLastSurvivor)
}

// These values select when testShortenedLog restarts the old primary, the only node that still has every write.
const (
	afterTrim  = "after-trim"  // after the other nodes have had time to trim log records that the old primary needs
	beforeTrim = "before-trim" // after the other nodes restart, but before they may trim the log
	together   = "together"    // at the same time as the other nodes
)

// testShortenedLog checks that acknowledged messages survive when only one node still has them:
//  1. Send messages while the standby is down, so that they reach only the primary and the witness.
//  2. Kill the primary and the witness, and damage the witness's Raft log.
//  3. Restart the standby and the witness. They form a majority that lacks the messages.
//  4. Restart the old primary. The messages must still be available.
func testShortenedLog(t *testing.T, damage, returns string) {
	trimAfter := time.Hour
	if returns == afterTrim {
		trimAfter = 8 * time.Second
	}
	c := startDamageCluster(t, harness.NewRand(t), "--cluster-trim-after", trimAfter.String())
	c.makePrimary(c.a)
	c.b.kill()
	c.ledger.write(300)
	c.a.kill()
	c.w.kill()
	damageLargestFile(t, c.w.dataDir(), nodeFiles["raft-log"], damage, 60)
	c.w.launch()
	c.b.launch()
	if returns != together && c.writeDegraded(c.a, 320) && returns == afterTrim {
		time.Sleep(2 * trimAfter)
	}
	c.a.launch()
	c.requireRecovery(c.w)
}

// testDamagedWitness damages a file of the witness's log. The witness must recover automatically.
func testDamagedWitness(t *testing.T, file, damage string) {
	c := startDamageCluster(t, harness.NewRand(t))
	c.w.stop()
	damageLargestFile(t, c.w.dataDir(), nodeFiles[file], damage, 60)
	c.w.launch()
	c.requireRecovery(c.w)
}

// testDamagedPrimaryTable corrupts a Pebble table file on one broker and makes that broker the primary. Clients must
// get every message without an operator's help. The broker must restore its data from a snapshot and keep the damaged
// store in its quarantine directory.
func testDamagedPrimaryTable(t *testing.T) {
	c := startDamageCluster(t, harness.NewRand(t))
	c.makePrimary(c.a)
	c.ledger.write(1000)
	c.restart(c.a)
	c.a.stop()
	damageLargestFile(t, c.a.storeDir(), storeFiles["table"], flip, 50)
	c.a.start()
	c.makePrimary(c.a)
	c.ledger.requireNoLoss()
	c.ledger.write(50)
	c.requireRecovery(c.a)
	if kept, _ := filepath.Glob(filepath.Join(c.a.dataDir(), "quarantine", "store-*")); len(kept) != 1 {
		t.Errorf("quarantined stores: %q, want one", kept)
	}
}

// testLastSurvivor restarts one broker while the other two nodes are down. An operator must be able to recover every
// message in two ways: by taking a backup, and by salvaging the broker's data directory.
func testLastSurvivor(t *testing.T) {
	c := startDamageCluster(t, harness.NewRand(t))
	c.makePrimary(c.a)
	c.awaitEqualStores()
	c.a.kill()
	c.w.kill()
	c.b.stop()
	c.b.start()
	retry(t, "back up the survivor", func() error {
		_, err := runBroker(t, "backup", "create", "last", "--admin", "http://"+c.b.admin)
		return err
	})
	c.b.stop()
	backup, salvaged := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "salvaged")
	must(t, os.CopyFS(backup, os.DirFS(filepath.Join(c.b.dataDir(), "backups", "last"))))
	for _, args := range [][]string{{"verify", backup}, {"verify", c.b.dataDir()}, {"salvage", c.b.dataDir(), salvaged}} {
		_, err := inspectStore(t, args[0], args[1], args[2:]...)
		must(t, err)
	}
	expected := c.ledger.expected
	for _, dir := range []string{backup, salvaged} {
		n := harness.StartNode(t, "--data", dir, "--sqs-listen", c.b.sqs)
		c.ledger.expected = maps.Clone(expected)
		c.ledger.requireNoLoss()
		n.Kill()
	}
}
