package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// containerNetwork simulates a network of containers, in which nodes find each other by host name and their IP
// addresses can change. For this, it adds a second subnet to the test network (harness.LAN). Clients keep using the fixed
// addresses of the first subnet.
type containerNetwork struct {
	*harness.LAN
	t            *testing.T
	prefix, mask string
	hosts        string // file that the nodes see as /etc/hosts
	numbers      [3]int // last part of each node's IP address, which follows the prefix
}

// move gives node i a new IP address that ends in the given number. The node's host name keeps resolving to the old
// address until the test calls publish.
func (n *containerNetwork) move(i, number int) {
	if n.numbers[i] != 0 {
		n.IP(fmt.Sprintf("-n %s addr del %s%d%s dev eth0", n.Names[i], n.prefix, n.numbers[i], n.mask))
	}
	n.numbers[i] = number
	n.IP(fmt.Sprintf("-n %s addr add %s%d%s dev eth0 nodad", n.Names[i], n.prefix, number, n.mask))
	for _, namespace := range n.Names {
		n.IP("-n " + namespace + " neigh flush all")
	}
}

// publish makes each node's name resolve to its current address.
func (n *containerNetwork) publish() {
	var hosts []byte
	for i, number := range n.numbers {
		if number != 0 {
			hosts = fmt.Appendf(hosts, "%s%d mq-%c\n", n.prefix, number, "abw"[i])
		}
	}
	if err := os.WriteFile(n.hosts, hosts, 0o600); err != nil {
		n.t.Fatal(err)
	}
}

// node configures node i without starting it.
func (n *containerNetwork) node(i int, args ...string) *member {
	dir := n.t.TempDir()
	secret := filepath.Join(dir, "secret")
	if err := os.WriteFile(secret, []byte("shared secret for the test cluster"), 0o600); err != nil {
		n.t.Fatal(err)
	}
	m := &member{
		t: n.t, name: "abw"[i : i+1], dir: dir, ports: filepath.Join(dir, "ports.json"),
		sqs: n.Address(i) + ":9324", admin: n.Address(i) + ":9325",
		// The mount over /etc/hosts affects only this node, because "ip netns exec" creates a mount namespace.
		prefix: []string{"ip", "netns", "exec", n.Names[i], "sh", "-c", `mount --bind "$0" /etc/hosts && exec "$@"`, n.hosts},
	}
	m.args = append(args, "--node", m.name, "--data", m.dataDir(), "--ports-file", m.ports, "--log-level", "info", "--dev",
		"--join", "mq-a,mq-b,mq-w", "--cluster-secret-file", secret, "--admin-listen", m.admin)
	n.move(i, i+1)
	return m
}

// TestContainerNetwork runs a cluster in which host names do not resolve at first and IP addresses change. The three
// nodes are configured differently, so that the test covers several ways for a node to find out its own address.
func TestContainerNetwork(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("set LEASEMQ_SOAK=1 to run this test")
	}
	t.Run("IPv4", func(t *testing.T) { checkContainerNetwork(t, "0.0.0.0", "198.18.78.", "/24") })
	t.Run("IPv6", func(t *testing.T) { checkContainerNetwork(t, "::", "fd00:78::", "/64") })
}

func checkContainerNetwork(t *testing.T, wildcard, prefix, mask string) {
	n := &containerNetwork{
		LAN: harness.NewLAN(t, lanPrefix, 3), t: t, prefix: prefix, mask: mask, hosts: filepath.Join(t.TempDir(), "hosts"),
	}
	n.publish()
	tc := &testCluster{
		t: t, recorder: history.NewRecorder(),
		a: n.node(0, "--listen", wildcard),
		b: n.node(1, "--listen", wildcard, "--cluster-advertise", "mq-b"),
		w: n.node(2, "--listen", "mq-w", "--witness"),
	}
	t.Cleanup(tc.saveLogs)
	for _, m := range tc.members() {
		m.launch()
		m.awaitAdminText("/livez", "200 OK")
		m.awaitAdminText("/readyz", "503 Service", "waiting for this node's address")
	}
	tc.w.stop()
	n.publish()
	tc.a.awaitAdminText("/api/v1/cluster", "b has been found, but a third node is missing")
	tc.w.start()
	tc.watch(tc.a, tc.b)
	tc.awaitFullRedundancy()
	load := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	settle := func() *member {
		tc.awaitFullRedundancy()
		load.awaitProgress(loadStep)
		primary, standby := tc.awaitPrimary("")
		primary.awaitAdminText("/primaryz", "200 OK")
		standby.awaitAdminText("/readyz", "200 OK")
		standby.awaitAdminText("/primaryz", "503 Service")
		tc.w.awaitAdminText("/primaryz", "503 Service")
		return primary
	}

	for _, number := range []int{11, 12} {
		primary := settle()
		primary.kill()
		n.move(tc.index(primary), number)
		n.publish()
		tc.logEvent("moved " + primary.name)
		primary.start()
	}
	// Restart all nodes with changed addresses while their host names still resolve to the old ones. The first round
	// uses new addresses. In the second round, the nodes swap addresses with each other.
	for _, numbers := range [][]int{{21, 22, 23}, {22, 23, 21}} {
		settle()
		for i, m := range tc.members() {
			m.kill()
			n.move(i, numbers[i])
		}
		for _, m := range tc.members() {
			m.launch()
			m.awaitAdminText("/livez", "200 OK")
		}
		n.publish()
		tc.logEvent("moved all nodes")
	}
	settle()
	load.finish()
	tc.verifyReplicas(tc.a)
}
