package cluster

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
)

// oldRevision is the Git commit of the oldest broker version from which a rolling upgrade is supported.
const oldRevision = "fc4e5ae"

// snapshotInstalled matches the log line that a broker writes after it restores a snapshot. The old and new versions
// word that line differently.
var snapshotInstalled = regexp.MustCompile(`snapshot installed|state is copied`)

// oldBroker returns the path of the broker binary to upgrade from. LEASEMQ_OLD_BROKER can name an existing binary.
// Otherwise, one is built from the Git revision in LEASEMQ_OLD_REVISION, which defaults to oldRevision.
func oldBroker(t *testing.T) string {
	t.Helper()
	if binary := os.Getenv("LEASEMQ_OLD_BROKER"); binary != "" {
		return binary
	}
	dir := t.TempDir()
	archive, binary := filepath.Join(dir, "source.tar"), filepath.Join(dir, "old-broker")
	for _, command := range [][]string{
		{"git", "-C", "../..", "archive", "-o", archive, cmp.Or(os.Getenv("LEASEMQ_OLD_REVISION"), oldRevision)},
		{"tar", "-xf", archive, "-C", dir},
		{"go", "build", "-C", dir, "-o", binary, "./cmd/broker"},
	} {
		cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
		cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%q: %v\n%s\nFetch the full Git history, or set LEASEMQ_OLD_BROKER.", command, err, out)
		}
	}
	return binary
}

// TestRollingUpgrade upgrades a cluster node by node under load. While the brokers run different versions,
// each one serves as the primary, sends snapshots to the other, and is killed.
func TestRollingUpgrade(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	old := oldBroker(t)
	t.Run("witness-first", func(t *testing.T) { testRollingUpgrade(t, old, true) })
	t.Run("witness-last", func(t *testing.T) { testRollingUpgrade(t, old, false) })
}

func testRollingUpgrade(t *testing.T, old string, witnessFirst bool) {
	t.Parallel()
	tc := startClusterAt(t, func(string) placement { return placement{binary: old} }, "--cluster-trim-after", "3s")
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs) // tracks messages that stay queued during the whole upgrade
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	check := func(event string) {
		t.Helper()
		tc.logEvent(event)
		retry(t, "wait for a healthy cluster", tc.health)
		backlog.write(50)
		l.awaitProgress(loadStep)
		tc.verifyReplicas(tc.a)
		tc.verifyReplicas(tc.b)
	}
	upgrade := func(m *member) {
		t.Helper()
		m.stop()
		m.binary = ""
		m.start()
		check("upgraded node " + m.name)
	}
	exercise := func(primary, standby *member) {
		t.Helper()
		tc.makePrimary(primary)
		for _, empty := range []bool{false, true} {
			forceSnapshot(t, primary, standby, empty)
			check(fmt.Sprintf("node %s restored a snapshot (empty data directory: %t)", standby.name, empty))
		}
		primary.kill()
		l.awaitProgress(loadStep)
		primary.start()
		check("killed and restarted node " + primary.name)
		tc.makePrimary(primary)
	}

	check("started the old version")
	if witnessFirst {
		upgrade(tc.w)
	}
	upgrade(tc.b)
	exercise(tc.a, tc.b)
	exercise(tc.b, tc.a)
	upgrade(tc.a)
	if !witnessFirst {
		upgrade(tc.w)
	}
	exercise(tc.a, tc.b)
	l.finish()
	backlog.requireNoLoss()
}

// forceSnapshot makes the standby restore a snapshot:
//  1. Stop the standby.
//  2. Wait until the replication log has dropped records that the standby still needs.
//  3. Restart the standby and wait until it has restored the snapshot.
//
// If the last argument is true, the standby is stopped only after step 2, and its data is erased. A new standby that
// stopped before it had reported any progress would keep the log from being trimmed.
func forceSnapshot(t *testing.T, primary, standby *member, empty bool) {
	t.Helper()
	var last uint64 // number of the newest log record that the standby may have
	if !empty {
		standby.stop()
	}
	retry(t, "wait for the log to be trimmed", func() error {
		s, err := primary.status()
		if !empty {
			last = cmp.Or(last, s.Log.Last)
		}
		if err == nil && s.Log.First <= last+1 {
			err = fmt.Errorf("the oldest record in the replication log is number %d, want the log trimmed past record %d", s.Log.First, last+1)
		}
		return err
	})
	if empty {
		standby.stop()
		must(t, os.RemoveAll(standby.dataDir()))
	}
	standby.start()
	retry(t, "wait for a snapshot transfer", func() error {
		standby.process.RequireAlive()
		if !snapshotInstalled.MatchString(standby.process.Log.String()) {
			return fmt.Errorf("node %s has not installed a snapshot:\n%s", standby.name, standby.outputTail())
		}
		return nil
	})
}
