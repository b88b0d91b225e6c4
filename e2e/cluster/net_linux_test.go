package cluster

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// lanPrefix is the start of every IP address in the test network. It lies in the range reserved for network benchmarks
// (RFC 2544).
const lanPrefix = "198.18.77."

// TestClusterSurvivesPartitions cuts the network between the two brokers, and then between the primary and both of its
// peers.
//
// With LEASEMQ_SOAK, the test runs more cases. Two of them block the traffic between the primary and its peers in only
// one direction. Another cuts the primary off from its clients, but not from its peers.
func TestClusterSurvivesPartitions(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	l := harness.NewLAN(t, lanPrefix, 3)
	tc := startClusterOn(t, l)
	checkPartitionBetweenBrokers(tc, l)
	load := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for _, c := range []struct {
		name string
		// If "to" is true, the test drops packets from the primary to its peers. If "from" is true, it drops packets
		// from the peers to the primary.
		to, from     bool
		clients      bool // drop the primary's packets to clients
		wantFailover bool
	}{
		{name: "from the other nodes", to: true, from: true, wantFailover: true},
		{name: "from its peers, outbound only", to: true, wantFailover: true},
		{name: "from its peers, inbound only", from: true, wantFailover: true},
		{name: "from clients", clients: true},
	} {
		load.awaitProgress(loadStep)
		primary, _ := tc.awaitPrimary("")
		var heal []func()
		for i, m := range tc.members() {
			if m == primary {
				continue
			}
			at := tc.index(primary)
			if c.to {
				heal = append(heal, l.Cut(at, l.Address(i)))
			}
			if c.from {
				heal = append(heal, l.Cut(i, l.Address(at)))
			}
		}
		if c.clients {
			heal = append(heal, l.Cut(tc.index(primary), lanPrefix+"254"))
		}
		tc.logEvent("cut the primary, " + primary.name + ", off " + c.name)
		if c.wantFailover {
			tc.awaitPrimary(primary.name)
		}
		load.awaitProgress(loadStep)
		time.Sleep(clusterLease)
		for _, h := range heal {
			h()
		}
		tc.logEvent("healed")
		tc.awaitStandby()
		if os.Getenv("LEASEMQ_SOAK") == "" {
			break
		}
	}
	load.awaitProgress(loadStep)
	load.finish()
	tc.verifyReplicas(tc.a)
}

// checkPartitionBetweenBrokers cuts the network between the two brokers. Both can still reach the witness.
//
// The standby keeps replicating through the witness, but can no longer relay clients to the primary. The standby must
// report that problem even though no client is connected.
func checkPartitionBetweenBrokers(tc *testCluster, l *harness.LAN) {
	tc.awaitFullRedundancy()
	healA, healB := l.Cut(0, l.Address(1)), l.Cut(1, l.Address(0))
	tc.logEvent("separated the brokers")
	tc.w.awaitAdminText("/api/v1/cluster", `"relay":"failing"`, `"failures_tolerated":0`, `"leader":"w"`, "the relay cannot reach primary")
	primary, standby := tc.awaitPrimary("")
	standby.awaitAdminText("/readyz", "503 Service", "the relay cannot reach primary "+primary.name)
	standby.awaitAdminText("/metrics", "\nbroker_cluster_primary_reachable 0")
	standby.awaitAdminText("/api/v1/cluster", `"primary":"`+primary.name+`"`, `"failures_tolerated":0`)
	primary.awaitAdminText("/readyz", "200 OK")
	healA()
	healB()
	tc.awaitFullRedundancy()
}

// startClusterOn starts a cluster with each node in its own network namespace.
func startClusterOn(t *testing.T, l *harness.LAN) *testCluster {
	t.Helper()
	secret := t.TempDir() + "/secret"
	if err := os.WriteFile(secret, []byte("shared secret for the test cluster"), 0o600); err != nil {
		t.Fatal(err)
	}
	return startClusterAt(t, func(name string) placement {
		i := strings.Index("abw", name)
		return placement{host: l.Address(i), prefix: []string{"ip", "netns", "exec", l.Names[i]}}
	}, "--cluster-secret-file", secret, "--dev")
}
