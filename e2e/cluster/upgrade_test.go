package cluster

import (
	"cmp"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
)

// The version of the build that TestRollingUpgrade upgrades to, and the feature that only this build announces.
const (
	nextVersion = "next"
	nextFeature = "upgrade-test"
)

// buildNextVersion builds the current source with one more feature in its list, and returns the path of the binary.
func buildNextVersion(t *testing.T) string {
	t.Helper()
	path, err := filepath.Abs("../../cluster/internal/peers/feature.go")
	must(t, err)
	source, err := os.ReadFile(path)
	must(t, err)
	edited := strings.Replace(string(source), "func Features()", "func currentFeatures()", 1) +
		fmt.Sprintf("\nfunc Features() []Feature { return append(currentFeatures(), %q) }\n", nextFeature)
	dir := t.TempDir()
	replacement, overlay, binary := filepath.Join(dir, "feature.go"), filepath.Join(dir, "overlay.json"), filepath.Join(dir, "broker")
	must(t, os.WriteFile(replacement, []byte(edited), 0o600))
	must(t, os.WriteFile(overlay, fmt.Appendf(nil, `{"Replace": {%q: %q}}`, path, replacement), 0o600))
	harness.RunAtRoot(t, "go", "build", "-overlay", overlay, "-o", binary,
		"-ldflags", "-X github.com/leasemq/broker/cmd/cli.version="+nextVersion, "./cmd/broker")
	return binary
}

// checkVersions returns an error unless each node reports the right version for every node, and reports nextFeature
// as supported exactly if all nodes have been upgraded.
func (tc *testCluster) checkVersions() error {
	upgraded, all := map[string]bool{}, true
	for _, m := range tc.members() {
		upgraded[m.name] = m.binary != ""
		all = all && upgraded[m.name]
	}
	for _, m := range tc.members() {
		s, err := m.status()
		if err != nil {
			return err
		}
		wrong := func(n status.Node) bool { return !n.Reachable || (n.Version == nextVersion) != upgraded[n.Node] }
		if slices.ContainsFunc(s.Nodes, wrong) || slices.Contains(s.Features, nextFeature) != all {
			return fmt.Errorf("node %s reports the features %q and the nodes %+v, but the upgraded nodes are %v", m.name, s.Features, s.Nodes, upgraded)
		}
	}
	return nil
}

// TestRollingUpgrade upgrades a cluster node by node under load, from the revision of harness.EarlierBroker to the
// current source with an additional feature. While the brokers run different versions, each one serves as the primary,
// sends snapshots to the other, and is killed. The feature must count as supported only once every node has it.
func TestRollingUpgrade(t *testing.T) {
	requireSoak(t)
	t.Setenv(harness.BrokerVariable, harness.EarlierBroker(t))
	next := buildNextVersion(t)
	t.Run("shards", func(t *testing.T) { testShardedUpgrade(t, next) })
	t.Run("witness-first", func(t *testing.T) { testRollingUpgrade(t, next, true) })
	t.Run("witness-last", func(t *testing.T) { testRollingUpgrade(t, next, false) })
	for _, d := range []database{postgres(), mysql()} {
		t.Run(d.name, func(t *testing.T) { d.testUpgrade(t, next) })
	}
}

// testUpgrade upgrades two brokers whose log is in a database, on the schema that the old version created. While their
// versions differ, each one serves as the primary and is killed. Afterward, the brokers need no disks.
func (d database) testUpgrade(t *testing.T, next string) {
	p := d.startPair(t)
	check := func(event string) {
		t.Helper()
		p.logEvent(event)
		retry(t, "wait for a healthy cluster", p.health)
		retry(t, "wait for the expected versions and features", p.checkVersions)
		p.ledger.write(50)
	}
	upgrade := func(m *member) {
		t.Helper()
		m.stop()
		m.binary = next
		m.start()
		check("upgraded node " + m.name)
	}

	upgrade(p.b)
	p.each(func(primary *member) {
		p.makePrimary(primary)
		p.ledger.write(50)
		primary.kill()
		p.ledger.write(50)
		primary.start()
		check("killed and restarted node " + primary.name)
	})
	for range 10 { // makes a checkpoint due while the versions differ
		must(t, churn(p.a))
	}
	p.makePrimary(p.b)
	check("made a checkpoint due")
	upgrade(p.a)
	p.makePrimary(p.a)
	p.verifyReplicas(p.a)
	p.a.awaitAdminText("/api/v1/cluster", `"holds_all_data":true`)
	p.wipe()
	p.ledger.requireNoLoss()
}

// adoptShard returns a testCluster that manages the running nodes of s. The caller must not use s afterward.
func adoptShard(t *testing.T, s *harness.Shard) *testCluster {
	t.Helper()
	tc := &testCluster{t: t, recorder: history.NewRecorder()}
	for i, adopted := range []**member{&tc.a, &tc.b, &tc.w} {
		m := s.Members[i]
		*adopted = &member{
			t: t, name: m.Name, args: m.Args, dir: filepath.Dir(m.Dir), ports: m.Args[slices.Index(m.Args, "--ports-file")+1],
			sqs: m.Addr("sqs"), admin: m.Addr("admin"), process: m.Node,
		}
		m.Node = nil // keeps the harness from overwriting the logs that tc saves
	}
	t.Cleanup(tc.saveLogs)
	tc.watch(tc.a, tc.b)
	return tc
}

// testShardedUpgrade upgrades two shards. The clients of each shard use only queues on the other one, so that all their
// requests cross the shard link. The two primaries run every combination of the two versions.
func testShardedUpgrade(t *testing.T, next string) {
	policies := fmt.Sprintf("{match: %s, shards: [1]}", ledgerQueue)
	for i := range 2 {
		for _, queue := range []string{loadStandard, loadFIFO} {
			policies += fmt.Sprintf(", {match: on%d-%s, shards: [%[1]d]}", i, queue)
		}
	}
	c := harness.StartShards(t, 2, "--set", "policies=["+policies+"]")
	home, other := adoptShard(t, c.Shards[0]), adoptShard(t, c.Shards[1])
	shards := []*testCluster{home, other}
	backlog := newLedger(t, harness.NewRand(t), home.a.sqs, home.b.sqs)
	var loads []*clusterLoad
	for i, tc := range shards {
		entry := shards[1-i]
		l := &clusterLoad{t: t, recorder: tc.recorder, addrs: []string{entry.a.sqs, entry.b.sqs}, queuePrefix: fmt.Sprintf("on%d-", i)}
		loads = append(loads, l.run())
		defer l.stop() // see testRollingUpgrade
		for queue := range l.urls {
			q := adminapi.Queue{Placement: &adminapi.Placement{Partitions: []int{0}}} // the response omits this default
			must(t, entry.a.adminRequest(http.MethodGet, "/api/v1/queues/"+l.queuePrefix+queue, statusTimeout, &q))
			if !slices.Equal(q.Placement.Partitions, []int{i}) {
				t.Fatalf("queue %s%s is on the shards %v, want only %d", l.queuePrefix, queue, q.Placement.Partitions, i)
			}
		}
	}
	check := func(event string) {
		t.Helper()
		home.logEvent(event)
		for i, tc := range shards {
			retry(t, "wait for a healthy shard", tc.health)
			retry(t, "wait for the expected versions and features", tc.checkVersions)
			loads[i].awaitProgress(loadStep)
		}
		backlog.write(50)
	}
	upgrade := func(members ...*member) {
		t.Helper()
		for _, m := range members {
			m.stop()
			m.binary = next
			m.start()
			check("upgraded node " + m.name)
		}
	}

	check("started the old version")
	upgrade(other.b, home.b)
	for _, primaries := range [][2]*member{{home.a, other.a}, {home.a, other.b}, {home.b, other.b}, {home.b, other.a}} {
		home.makePrimary(primaries[0])
		other.makePrimary(primaries[1])
		check("the primaries are " + primaries[0].name + " and " + primaries[1].name)
	}
	for _, primary := range []*member{other.a, home.b} {
		primary.kill()
		for _, l := range loads {
			l.awaitProgress(loadStep)
		}
		primary.start()
		check("killed and restarted node " + primary.name)
	}
	upgrade(other.w, other.a, home.a, home.w)
	for i, tc := range shards {
		loads[i].finish()
		tc.verifyReplicas(tc.a)
	}
	backlog.requireNoLoss()
}

func testRollingUpgrade(t *testing.T, next string, witnessFirst bool) {
	t.Parallel()
	tc := startCluster(t, "--cluster-trim-after", "3s")
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs) // tracks messages that stay queued during the whole upgrade
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	defer l.stop() // after a failure, stop the clients before the cleanup kills the restarted nodes, or they keep retrying
	check := func(event string) {
		t.Helper()
		tc.logEvent(event)
		retry(t, "wait for a healthy cluster", tc.health)
		retry(t, "wait for the expected versions and features", tc.checkVersions)
		backlog.write(50)
		l.awaitProgress(loadStep)
		tc.verifyReplicas(tc.a)
		tc.verifyReplicas(tc.b)
	}
	upgrade := func(m *member) {
		t.Helper()
		m.stop()
		m.binary = next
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
		if !strings.Contains(standby.process.Log.String(), "snapshot installed") {
			return fmt.Errorf("node %s has not installed a snapshot:\n%s", standby.name, standby.outputTail())
		}
		return nil
	})
}
