package cluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

// Timeouts and polling interval for cluster tests.
const (
	clusterTimeout = 90 * time.Second // time limit for any wait in a test; only a hang should exceed it
	statusTimeout  = 10 * time.Second // time limit for one status request, during which the node queries its peers
	pollInterval   = 50 * time.Millisecond
	clusterLease   = 2 * time.Second // default duration of the primary lease
)

// member is a cluster node. Its directory and addresses stay the same across process restarts.
type member struct {
	t             *testing.T
	name          string
	prefix        []string       // wrapper command, such as "ip netns exec NAME"
	disk          *slowdisk.Disk // delays the process's fsync calls; may be nil
	binary        string         // overrides the binary under test
	args          []string
	dir           string // parent of the data directory
	ports         string // path of the file in which the node lists its listener addresses
	sqs           string
	admin         string
	process       *harness.Node
	earlierOutput string // the node's output from before its latest restart
}

// start starts the process and waits for its listeners.
func (m *member) start() {
	m.t.Helper()
	m.launch()
	m.await()
}

func (m *member) launch() {
	m.t.Helper()
	_ = os.Remove(m.ports)
	if m.process != nil {
		m.earlierOutput += m.process.Log.String() + "--- restart ---\n"
	}
	binary := cmp.Or(m.binary, os.Getenv(harness.BrokerVariable))
	start := (*exec.Cmd).Start
	if m.disk != nil {
		start = m.disk.Start
	}
	m.process = harness.SpawnWith(m.t, start, slices.Concat(m.prefix, []string{binary, "serve"}, m.args))
}

func (m *member) dataDir() string { return filepath.Join(m.dir, "data") }

// exited reports whether the process has ended.
func (m *member) exited() bool {
	select {
	case <-m.process.Exited:
		return true
	default:
		return false
	}
}

func (m *member) await() {
	m.t.Helper()
	m.process.AwaitListeners(m.ports)
}

// kill ends the process with SIGKILL.
func (m *member) kill() { m.process.Kill() }

// stop sends SIGTERM and expects exit code 0.
func (m *member) stop() {
	m.t.Helper()
	if code := m.process.Stop(); code != 0 {
		m.t.Errorf("node %s: exit code %d after SIGTERM\n%s", m.name, code, m.process.Log)
	}
}

// freeze suspends the process until thaw is called.
func (m *member) freeze() { m.signal(syscall.SIGSTOP) }

func (m *member) thaw() { m.signal(syscall.SIGCONT) }

func (m *member) signal(s syscall.Signal) {
	m.t.Helper()
	if err := m.process.Cmd.Process.Signal(s); err != nil {
		m.t.Fatalf("signal %v to node %s: %v", s, m.name, err)
	}
}

// status fetches the node's view of the cluster.
func (m *member) status() (status.Cluster, error) {
	var s status.Cluster
	return s, m.adminRequest(http.MethodGet, "/api/v1/cluster", statusTimeout, &s)
}

// adminRequest calls the admin API and decodes the response into out, which may be nil.
func (m *member) adminRequest(method, path string, timeout time.Duration, out any) error {
	req, err := http.NewRequestWithContext(m.t.Context(), method, "http://"+m.admin+path, http.NoBody)
	if err != nil {
		return err
	}
	client := http.Client{Timeout: timeout, Transport: &localtoken.Transport{Next: &http.Transport{DisableKeepAlives: true}}}
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(io.LimitReader(resp.Body, 1<<20))
	if err != nil {
		return err
	}
	if resp.StatusCode/100 != 2 {
		return fmt.Errorf("%s %s: status %d: %s", method, path, resp.StatusCode, body)
	}
	if out == nil {
		return nil
	}
	return json.Unmarshal(body, out)
}

// testCluster is a cluster of two brokers and a witness.
type testCluster struct {
	t        *testing.T
	a, b, w  *member
	added    []*member // brokers that joined later and store no replica of the replication log
	recorder *history.Recorder

	watchInterval time.Duration // defaults to pollInterval

	mu    sync.Mutex
	epoch uint64 // highest epoch that any primary has reported; each promotion increases it
	seen  int64  // when the primary of that epoch last reported being the primary, on the recorder's clock
}

// startCluster starts a cluster and waits until it has a primary.
func startCluster(t *testing.T, args ...string) *testCluster {
	t.Helper()
	return startClusterAt(t, func(string) placement { return placement{} }, args...)
}

// placement specifies where a node runs. By default, a node uses the loopback address and a temporary directory.
type placement struct {
	host   string
	prefix []string // wrapper command for the process
	dir    string
	disk   *slowdisk.Disk

	noWitness bool // run node "w" as a third broker instead of as a witness
}

// startClusterAt starts a test cluster, and calls the given function to choose where each node runs.
func startClusterAt(t *testing.T, where func(name string) placement, args ...string) *testCluster {
	t.Helper()
	tc := launchCluster(t, where, args...)
	tc.watch(tc.a, tc.b)
	tc.awaitPrimary("")
	return tc
}

// launchCluster starts three nodes and waits until they are listening. It does not wait for a primary to be elected.
func launchCluster(t *testing.T, where func(name string) placement, args ...string) *testCluster {
	t.Helper()
	tc := &testCluster{t: t, recorder: history.NewRecorder()}
	var join []string
	members := []**member{&tc.a, &tc.b, &tc.w}
	names := []string{"a", "b", "w"}
	if slices.Contains(args, databaseFlag) {
		names = names[:2] // a cluster that keeps its log in a database needs no witness
	}
	gossip := freePorts(t, len(names))
	for i, p := range gossip {
		join = append(join, net.JoinHostPort(cmp.Or(where(names[i]).host, "127.0.0.1"), p))
	}
	for i, name := range names {
		at := where(name)
		host := cmp.Or(at.host, "127.0.0.1")
		free := freePorts(t, 7)
		for j := range free {
			free[j] = net.JoinHostPort(host, free[j])
		}
		if at.dir == "" {
			at.dir = t.TempDir()
		}
		m := &member{t: t, name: name, prefix: at.prefix, dir: at.dir, disk: at.disk, ports: filepath.Join(t.TempDir(), "ports.json"), sqs: free[0], admin: free[1]}
		m.args = append([]string{
			"--node", name, "--listen", host, "--data", m.dataDir(), "--ports-file", m.ports, "--log-level", "info",
			"--cluster-relay-listen=:0", "--cluster-listen", free[2], "--gossip-listen", join[i], "--join", strings.Join(join, ","),
			"--admin-listen", m.admin,
		}, args...)
		if name == "w" && !at.noWitness {
			m.args = append(m.args, "--witness")
		} else {
			m.args = append(m.args, "--frontends", "sqs,stomp,mqtt", "--sqs-listen", m.sqs,
				"--stomp-listen", free[3], "--stomp-ws-listen", free[4], "--mqtt-listen", free[5], "--mqtt-ws-listen", free[6])
		}
		*members[i] = m
		m.launch()
	}
	t.Cleanup(tc.saveLogs)
	for _, m := range tc.members() {
		m.await()
	}
	return tc
}

func (tc *testCluster) members() []*member {
	return slices.DeleteFunc([]*member{tc.a, tc.b, tc.w}, func(m *member) bool { return m == nil })
}

func (tc *testCluster) index(m *member) int { return slices.Index(tc.members(), m) }

// portsTaken holds the ports already assigned to tests in this process.
var portsTaken sync.Map

// freePorts returns n free loopback ports. It never returns the same port twice, because a port that looks free may
// belong to a stopped node that a test is about to restart.
func freePorts(t *testing.T, n int) (ports []string) {
	t.Helper()
	for len(ports) < n {
		for _, address := range clustertest.FreeAddresses(t, n-len(ports)) {
			_, port, err := net.SplitHostPort(address)
			if err != nil {
				t.Fatal(err)
			}
			if _, taken := portsTaken.LoadOrStore(port, true); !taken {
				ports = append(ports, port)
			}
		}
	}
	return ports
}

// saveLogs writes the node logs, with the stacks of nodes that still run, to the artifact directory if the test failed.
func (tc *testCluster) saveLogs() {
	if !tc.t.Failed() {
		return
	}
	for _, m := range append(tc.members(), tc.added...) {
		if m == nil || m.process == nil {
			continue
		}
		m.process.DumpStacks()
		if err := os.WriteFile(filepath.Join(tc.t.ArtifactDir(), m.name+".log"), []byte(m.earlierOutput+m.process.Log.String()), 0o600); err != nil {
			tc.t.Log(err)
		}
	}
}

// watch polls the brokers until the test ends and records which one reports being the primary.
//
// A higher epoch in a response means that a broker has been promoted since the last poll. The test then adds an outage
// (history.Fault) to the history, starting at the time when the previous primary was last seen.
func (tc *testCluster) watch(brokers ...*member) {
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for _, m := range brokers {
		wg.Go(func() {
			for {
				_, _ = tc.status(m)
				select {
				case <-time.After(cmp.Or(tc.watchInterval, pollInterval)):
				case <-stop:
					return
				}
			}
		})
	}
	tc.t.Cleanup(func() { close(stop); wg.Wait() })
}

// status fetches the status of node m. If the node claims to be the primary, status records the claim in the history.
func (tc *testCluster) status(m *member) (status.Cluster, error) {
	called := tc.recorder.Now()
	s, err := m.status()
	if err == nil && s.Role == "primary" {
		tc.recordClaim(m.sqs, s.Epoch, called)
	}
	return s, err
}

// recordClaim records that a node reported being the primary. It identifies the node by its SQS address, as the clients
// do, because two processes can have the same name.
func (tc *testCluster) recordClaim(node string, epoch uint64, called int64) {
	tc.mu.Lock()
	defer tc.mu.Unlock()
	tc.recorder.Add(history.Op{Kind: history.Claim, Outcome: history.OK, Node: node, Epoch: epoch, Call: called})
	if epoch < tc.epoch {
		return
	}
	if tc.epoch > 0 && epoch > tc.epoch {
		tc.recorder.Add(history.Op{Kind: history.Fault, Outcome: history.OK, Node: fmt.Sprintf("epoch %d of %s", epoch, node), Call: tc.seen})
	}
	tc.epoch, tc.seen = epoch, called
}

// logEvent logs a cluster event with the elapsed time.
func (tc *testCluster) logEvent(what string) {
	tc.t.Helper()
	tc.t.Logf("%.1f s: %s", time.Duration(tc.recorder.Now()).Seconds(), what)
}

// awaitPrimary waits until a broker is the primary, and returns both brokers. The argument optionally excludes a broker
// by name: awaitPrimary("a") waits until broker b is the primary.
func (tc *testCluster) awaitPrimary(not string) (primary, standby *member) {
	tc.t.Helper()
	var last error
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		for _, m := range []*member{tc.a, tc.b} {
			if m.name == not {
				continue
			}
			s, err := tc.status(m)
			if err == nil && s.Role == "primary" {
				primary = m
				return true, nil
			}
			last = errors.Join(err, fmt.Errorf("node %s: %+v", m.name, s))
		}
		time.Sleep(pollInterval)
		return false, nil
	})
	if err != nil {
		tc.t.Fatalf("no broker became the primary: %v\nlast status: %v", err, last)
	}
	standby = tc.a
	if primary == tc.a {
		standby = tc.b
	}
	tc.logEvent("the primary is " + primary.name)
	return primary, standby
}

// awaitStandby waits until either broker is primary and reports the other as a replicating standby.
func (tc *testCluster) awaitStandby() {
	tc.t.Helper()
	var last status.Cluster
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		for _, m := range []*member{tc.a, tc.b} {
			s, err := tc.status(m)
			if err != nil || s.Role != "primary" {
				continue
			}
			last = s
			for _, n := range s.Nodes {
				if n.Node != m.name && n.Role == "standby" && n.Reachable && n.Applied > 0 {
					tc.logEvent(m.name + " is the primary, " + n.Node + " is the standby")
					return true, nil
				}
			}
		}
		return false, nil
	})
	if err != nil {
		tc.t.Fatalf("timed out waiting for a primary whose standby is replicating: %v\nlast status: %+v", err, last)
	}
}

// logLeader returns the Raft leader of the replication log.
func (tc *testCluster) logLeader() *member {
	tc.t.Helper()
	var found *member
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		for _, m := range tc.members() {
			s, err := tc.status(m)
			if err != nil {
				continue
			}
			for _, other := range tc.members() {
				if other.name == s.Log.Leader {
					found = other
					return true, nil
				}
			}
		}
		time.Sleep(pollInterval)
		return false, nil
	})
	if err != nil {
		tc.t.Fatalf("no node reports a log leader: %v", err)
	}
	return found
}

// verifyReplicas asks the given node to compare the data of the two brokers. It fails the test if their data differs.
func (tc *testCluster) verifyReplicas(m *member) {
	tc.t.Helper()
	var v struct {
		Equal bool `json:"equal"`
		Nodes []struct {
			Node     string `json:"node"`
			Sequence uint64 `json:"sequence"`
			SHA256   string `json:"sha256"`
			Error    string `json:"error"`
		} `json:"nodes"`
	}
	// Retry, because a node that is restoring a snapshot has no state to compare.
	var last error
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		if last = m.adminRequest(http.MethodPost, "/api/v1/cluster/verify", clusterTimeout, &v); last != nil {
			time.Sleep(pollInterval)
		}
		return last == nil, nil
	})
	if err != nil {
		tc.t.Errorf("verify replicas: %v; last error: %v", err, last)
	} else if !v.Equal || len(v.Nodes) < 2 {
		tc.t.Errorf("replica states differ: %+v", v)
	}
}
