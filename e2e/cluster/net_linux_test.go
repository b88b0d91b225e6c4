package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// lan is a bridged virtual network with one namespace per node. The test process and its clients stay in the
// host namespace and can reach every node.
type lan struct {
	t     *testing.T
	names []string // network namespace names
}

// lanPrefix is the start of every IP address in the test network. It lies in the range reserved for network benchmarks
// (RFC 2544).
const lanPrefix = "198.18.77."

// newLAN creates a network for n nodes.
func newLAN(t *testing.T, n int) *lan {
	t.Helper()
	if os.Getuid() != 0 {
		harness.Unavailable(t, "network namespaces need root")
	}
	if _, err := exec.LookPath("ip"); err != nil {
		harness.Unavailable(t, "network namespaces need the ip command from iproute2: %v", err)
	}
	l := &lan{t: t}
	l.removeStale()
	base := fmt.Sprintf("lq%d", os.Getpid())
	bridge := base + "b"
	if out, err := exec.Command("ip", "link", "add", bridge, "type", "bridge").CombinedOutput(); err != nil {
		harness.Unavailable(t, "cannot create a network bridge: %v: %s", err, out)
	}
	t.Cleanup(func() { l.ip("link del " + bridge) })
	l.ip("addr add " + lanPrefix + "254/24 dev " + bridge)
	l.ip("link set " + bridge + " up")
	for i := range n {
		ns := fmt.Sprint(base, "n", i)
		l.ip("netns add " + ns)
		t.Cleanup(func() { l.ip("netns del " + ns) })
		l.names = append(l.names, ns)
		l.ip(fmt.Sprintf("link add %sv%d type veth peer name eth0 netns %s", base, i, ns))
		l.ip(fmt.Sprintf("link set %sv%d master %s up", base, i, bridge))
		l.ip(fmt.Sprintf("-n %s addr add %s/24 dev eth0", ns, l.address(i)))
		l.ip("-n " + ns + " link set eth0 up")
		l.ip("-n " + ns + " link set lo up")
	}
	return l
}

// removeStale removes network namespaces and bridges left behind by interrupted test runs. Their IP addresses would
// conflict with those of the new network.
func (l *lan) removeStale() {
	names, err := filepath.Glob("/run/netns/lq*")
	if err != nil {
		l.t.Fatal(err)
	}
	links, err := filepath.Glob("/sys/class/net/lq*b")
	if err != nil {
		l.t.Fatal(err)
	}
	for _, path := range append(names, links...) {
		name, pid := filepath.Base(path), 0
		if n, _ := fmt.Sscanf(name, "lq%d", &pid); n == 0 || syscall.Kill(pid, 0) == nil {
			continue
		}
		if slices.Contains(links, path) {
			l.ip("link del " + name)
		} else {
			l.ip("netns del " + name)
		}
	}
}

func (l *lan) address(i int) string { return fmt.Sprint(lanPrefix, i+1) }

func (l *lan) ip(args string) {
	l.t.Helper()
	if out, err := exec.Command("ip", strings.Fields(args)...).CombinedOutput(); err != nil {
		l.t.Errorf("ip %s: %v: %s", args, err, out)
	}
}

// blackholeMAC is a MAC address that no interface uses.
const blackholeMAC = "02:00:00:00:00:01"

// cut silently drops all packets from node i to the given address until the returned function is called. It does so
// with an ARP entry that maps the address to an unused MAC address.
func (l *lan) cut(i int, address string) (heal func()) {
	l.t.Helper()
	l.ip(fmt.Sprintf("-n %s neigh replace %s lladdr %s dev eth0 nud permanent", l.names[i], address, blackholeMAC))
	return func() { l.ip(fmt.Sprintf("-n %s neigh del %s dev eth0", l.names[i], address)) }
}

// TestClusterSurvivesPartitions cuts the network between the two brokers, and then between the primary and both of its
// peers.
//
// With LEASEMQ_SOAK, the test runs more cases. Two of them block the traffic between the primary and its peers in only
// one direction. Another cuts the primary off from its clients, but not from its peers.
func TestClusterSurvivesPartitions(t *testing.T) {
	t.Parallel()
	l := newLAN(t, 3)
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
				heal = append(heal, l.cut(at, l.address(i)))
			}
			if c.from {
				heal = append(heal, l.cut(i, l.address(at)))
			}
		}
		if c.clients {
			heal = append(heal, l.cut(tc.index(primary), lanPrefix+"254"))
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
func checkPartitionBetweenBrokers(tc *testCluster, l *lan) {
	tc.awaitFullRedundancy()
	healA, healB := l.cut(0, l.address(1)), l.cut(1, l.address(0))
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
func startClusterOn(t *testing.T, l *lan) *testCluster {
	t.Helper()
	secret := t.TempDir() + "/secret"
	if err := os.WriteFile(secret, []byte("shared secret for the test cluster"), 0o600); err != nil {
		t.Fatal(err)
	}
	return startClusterAt(t, func(name string) placement {
		i := strings.Index("abw", name)
		return placement{host: l.address(i), prefix: []string{"ip", "netns", "exec", l.names[i]}}
	}, "--cluster-secret-file", secret, "--dev")
}
