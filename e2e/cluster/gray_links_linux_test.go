package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// cutBetween drops all packets between two nodes of a network.
func cutBetween(l *harness.LAN, i, j int) (heal func()) {
	there, back := l.Cut(i, l.Address(j)), l.Cut(j, l.Address(i))
	return func() {
		there()
		back()
	}
}

// elections returns how often a node has become the log's leader.
func (tc *testCluster) elections() (n int) {
	for _, m := range tc.members() {
		n += strings.Count(m.process.Log.String(), "this node leads the log")
	}
	return n
}

// awaitLeaderOffPrimary waits until the log's leadership has settled, and returns the leader.
func (tc *testCluster) awaitLeaderOffPrimary() (leader *member) {
	tc.t.Helper()
	tc.awaitFullRedundancy()
	retry(tc.t, "wait for the log's leader to leave the primary", func() error {
		primary, _ := tc.awaitPrimary("")
		if leader = tc.logLeader(); leader == primary {
			return fmt.Errorf("%s has both roles", leader.name)
		}
		return nil
	})
	return leader
}

func TestGrayCutBetweenTwoLogMembersCostsOneElection(t *testing.T) {
	requireSoak(t)
	l := harness.NewFreeLAN(t, 3)
	tc := startClusterOn(t, l)
	primary, standby := tc.awaitPrimary("")
	backlog := newLedger(t, harness.NewRand(t), primary.sqs)
	for _, broker := range []*member{standby, primary} {
		tc.awaitLeaderOffPrimary()
		before := tc.elections()
		heal := cutBetween(l, tc.index(broker), tc.index(tc.w))
		time.Sleep(20 * time.Second)
		backlog.write(10)
		if n := tc.elections() - before; n > 1 {
			t.Errorf("the cut between %s and w has caused %d elections, want at most one", broker.name, n)
		}
		for _, m := range tc.members() {
			m.awaitAdminText("/api/v1/cluster", `"failures_tolerated":0`, broker.name+" and w cannot reach each other")
		}
		heal()
	}
	tc.awaitLeaderOffPrimary()
	backlog.requireNoLoss()
}

func TestGrayAddedBrokerNamesItsLostLink(t *testing.T) {
	requireSoak(t)
	const added = 3
	l := harness.NewFreeLAN(t, added+1)
	tc := startClusterOn(t, l)
	d := tc.newBroker("d")
	d.prefix = []string{"ip", "netns", "exec", l.Names[added]}
	move := strings.NewReplacer("127.0.0.1", l.Address(added))
	for i, arg := range d.args {
		d.args[i] = move.Replace(arg)
	}
	d.args[slices.Index(d.args, "--listen")+1] = l.Address(added)
	d.admin = move.Replace(d.admin)
	d.start()
	tc.awaitNodes(d)

	heal := cutBetween(l, added, tc.index(tc.awaitLeaderOffPrimary()))
	time.Sleep(4 * clusterLease)
	primary, _ := tc.awaitPrimary("")
	d.awaitAdminText("/readyz", "503 Service", primary.name+" is the primary, but this node receives no log records")
	heal()
	tc.awaitNodes(d)
}
