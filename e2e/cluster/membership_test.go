package cluster

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// newBroker prepares another broker with the settings of node a. It does not start the broker.
func (tc *testCluster) newBroker(name string) *member {
	m := &member{t: tc.t, name: name, dir: tc.t.TempDir(), args: slices.Clone(tc.a.args)}
	m.ports = filepath.Join(m.dir, "ports.json")
	values := map[string]string{"--node": name, "--data": m.dataDir(), "--ports-file": m.ports}
	for i, flag := range m.args {
		if flag != "--listen" && strings.HasSuffix(flag, "-listen") {
			values[flag] = "127.0.0.1:" + freePorts(tc.t, 1)[0]
		}
		if value, ok := values[flag]; ok {
			m.args[i+1] = value
		}
	}
	m.sqs, m.admin = values["--sqs-listen"], values["--admin-listen"]
	tc.added = append(tc.added, m)
	return m
}

// awaitNodes waits until the cluster is healthy and every node reports the expected membership: the three log members
// (a, b and w), the given added brokers, and no other node.
func (tc *testCluster) awaitNodes(added ...*member) {
	tc.t.Helper()
	all := append(tc.members(), added...)
	for _, m := range all {
		retry(tc.t, "wait for node "+m.name, func() error {
			m.process.RequireAlive()
			s, err := m.status()
			wrongLog := slices.ContainsFunc(s.Nodes, func(n status.Node) bool { return n.LogMember != strings.Contains("abw", n.Node) })
			if err != nil || len(s.Nodes) != len(all) || len(s.Problems) > 0 || wrongLog {
				return fmt.Errorf("status %+v, error %v", s, err)
			}
			return m.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil)
		})
	}
	tc.logEvent(fmt.Sprintf("%d nodes are healthy", len(all)))
}

// remove asks this node to remove the target from the cluster, and waits until the target has exited.
func (m *member) remove(target *member) {
	m.t.Helper()
	running := !target.exited()
	retry(m.t, "remove "+target.name, func() error {
		_, err := runBroker(m.t, "cluster", "remove", target.name, "--admin", m.admin)
		return err
	})
	target.awaitExit()
	if running && target.process.Err != nil {
		m.t.Errorf("removed node %s exited with %v:\n%s", target.name, target.process.Err, target.outputTail())
	}
}

func (m *member) awaitExit() {
	m.t.Helper()
	select {
	case <-m.process.Exited:
	case <-time.After(clusterTimeout):
		m.t.Fatalf("node %s is still running:\n%s", m.name, m.outputTail())
	}
}

// TestMembershipOfAddedBroker adds a broker to a running cluster. The added broker must restore a snapshot and serve as
// the primary while a log member is down. The test then removes the broker again.
func TestMembershipOfAddedBroker(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := launchCluster(t, func(string) placement { return placement{} })
	d := tc.newBroker("d")
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs, d.sqs)
	backlog.write(20)
	d.start()
	tc.awaitNodes(d)
	forceSnapshot(t, tc.a, d, true)
	if hasServer, _ := filepath.Glob(filepath.Join(d.dataDir(), "log", "*")); hasServer != nil {
		t.Errorf("the added broker started a log replica: %v", hasServer)
	}
	if out, err := runBroker(t, "cluster", "remove", "w", "--admin", d.admin); err == nil || !strings.Contains(out, "quorum") {
		t.Errorf("removing a log member printed %q, want a refusal", out)
	}
	tc.makePrimary(d)
	tc.a.kill()
	backlog.write(20)
	tc.w.remove(d)
	d.launch()
	d.awaitExit()
	d.requireRefusal(replaceRemedy)
	backlog.requireNoLoss()
}

func TestRemovedBrokerDelaysNoDefinition(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := startCluster(t, "--dev")
	d := tc.newBroker("d")
	d.start()
	tc.awaitNodes(d)
	tc.a.remove(d)
	if out, err := runBroker(t, "user", "add", "ann", "--generate", "--yes", "--admin", tc.a.admin); err != nil || strings.Contains(out, "node d") {
		t.Errorf("user add printed %q and returned %v, want no word of the removed broker", out, err)
	}
}

// TestMembershipChangesUnderLoad repeatedly adds two brokers to a three-node cluster and removes them again. Meanwhile,
// clients keep the cluster under load, and the test injects a fault into each of the five nodes.
func TestMembershipChangesUnderLoad(t *testing.T) {
	requireSoak(t)
	for _, mode := range []string{"quorum", "all"} {
		t.Run(mode, func(t *testing.T) {
			r, tc := harness.NewRand(t), startCluster(t, "--cluster-ack", mode)
			d, e := tc.newBroker("d"), tc.newBroker("e")
			tc.watch(d, e)
			l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs, d.sqs, e.sqs)
			for _, victims := range [][]*member{{tc.a, d, tc.w}, {e, tc.b}} {
				l.awaitProgress(loadStep)
				d.start()
				e.start()
				for _, m := range victims {
					tc.awaitNodes(d, e)
					tc.makePrimary(d)
					tc.injectFault(m, r)
					l.awaitProgress(loadStep)
				}
				tc.awaitNodes(d, e)
				tc.verifyReplicas(e)
				tc.makePrimary(e)
				e.kill()
				tc.w.remove(e)
				tc.makePrimary(d)
				d.remove(d)
				e.launch()
				e.awaitExit()
				e.requireRefusal(replaceRemedy)
				tc.awaitNodes()
				must(t, os.RemoveAll(d.dataDir()))
				must(t, os.RemoveAll(e.dataDir()))
			}
			l.finish()
			tc.verifyReplicas(tc.a)
		})
	}
}

// A broker joins while one log member is down. The new broker must not become a Raft voter, so the two remaining log
// members must still form a quorum after a restart. They must also remember the new broker until it is removed.
func TestMembershipOutlastsRestartWithoutAddingVoters(t *testing.T) {
	requireSoak(t)
	tc := startCluster(t)
	tc.awaitNodes()
	tc.w.kill()
	d := tc.newBroker("d")
	d.start()
	d.awaitAdminText("/readyz", "200 OK")
	// Restart d without its data. The restart is so quick that the other nodes' gossip still lists the killed process
	// as alive.
	d.kill()
	must(t, os.RemoveAll(d.dataDir()))
	d.start()
	d.awaitAdminText("/api/v1/cluster", `"problems":["w cannot be reached"]`, `"failures_tolerated":0`)
	tc.makePrimary(d)
	d.kill()
	tc.a.kill()
	tc.b.kill()
	tc.a.start()
	tc.b.start()
	tc.b.awaitAdminText("/api/v1/cluster", `"problems":["d cannot be reached","w cannot be reached"]`)
	tc.b.remove(d)
	tc.w.start()
	tc.awaitNodes()
}

// TestMembershipAllowsReseedFromAddedBroker erases the data of all three log members, so that only an added broker
// still has the messages. A reseed from the added broker must restore the cluster.
func TestMembershipAllowsReseedFromAddedBroker(t *testing.T) {
	requireSoak(t)
	tc := launchCluster(t, func(string) placement { return placement{} })
	d := tc.newBroker("d")
	d.start()
	tc.awaitNodes(d)
	tc.makePrimary(d)
	backlog := newLedger(t, harness.NewRand(t), d.sqs)
	backlog.write(50)
	for _, m := range tc.members() {
		m.stop()
		must(t, os.RemoveAll(m.dataDir()))
	}
	for _, m := range tc.members() {
		m.start()
	}
	d.reseed()
	tc.awaitNodes(d)
	tc.makePrimary(tc.a)
	backlog.requireNoLoss()
}

// The primary is an added broker, so it reaches the log through a log member. If any one log member freezes, the
// primary must regain access to the log before the primary lease expires.
func TestMembershipSurvivesFrozenLogMembers(t *testing.T) {
	requireSoak(t)
	const lease = 6 * time.Second
	tc := startCluster(t, "--cluster-lease", lease.String())
	d := tc.newBroker("d")
	d.start()
	for _, m := range tc.members() {
		tc.awaitNodes(d)
		tc.makePrimary(d)
		// The previous iteration may have caused an election of a log leader. Let the cluster settle.
		time.Sleep(2 * lease)
		before, err := d.status()
		must(t, err)
		m.freeze()
		time.Sleep(lease)
		if after, err := d.status(); err != nil || after.Role != "primary" || after.Epoch != before.Epoch {
			t.Errorf("freezing %s changed the status from %+v to %+v, error %v", m.name, before, after, err)
		}
		m.thaw()
	}
}

func TestMembershipOnPostgres(t *testing.T) {
	requireSoak(t)
	tc := startCluster(t, databaseFlag, postgrestest.Start(t).URL())
	d := tc.newBroker("d")
	d.start()
	tc.makePrimary(d)
	tc.a.kill()
	tc.b.remove(tc.a)
	tc.a.launch()
	tc.a.awaitExit()
	tc.a.requireRefusal(replaceRemedy)
	d.remove(tc.b)
	if out, err := runBroker(t, "cluster", "remove", "d", "--admin", d.admin); err == nil {
		t.Errorf("removing the last broker succeeded, want a refusal; output: %s", out)
	}
}
