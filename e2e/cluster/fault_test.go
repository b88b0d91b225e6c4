package cluster

import (
	"cmp"
	"math/rand/v2"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// loadStep is the number of sends, and also the number of deletes, that a test waits for before and after each fault.
// This progress shows that the cluster is serving clients.
const loadStep = 200

// TestClusterSurvivesPrimaryKill kills the primary twice, so that each broker is promoted once.
func TestClusterSurvivesPrimaryKill(t *testing.T) {
	t.Parallel()
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for range tier.Size(t, 1, 2) {
		l.awaitProgress(loadStep)
		primary, _ := tc.awaitPrimary("")
		primary.kill()
		tc.logEvent("killed the primary, " + primary.name)
		tc.awaitPrimary(primary.name)
		l.awaitProgress(loadStep)
		primary.start()
		tc.awaitStandby()
	}
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestClusterSurvivesLogLeaderKill kills the Raft leader of the replication log while another node is the primary. The
// primary must not change.
//
// The primary renews its lease by writing to the log, which is impossible until the log has a new leader. The
// surviving nodes must therefore elect one promptly.
func TestClusterSurvivesLogLeaderKill(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t, "--cluster-lease", "6s")
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	primary, _ := tc.awaitStable()
	before, err := tc.status(primary)
	if err != nil {
		t.Fatal(err)
	}
	leader := tc.logLeader()
	leader.kill()
	tc.logEvent("killed the log's leader, " + leader.name)
	l.awaitProgress(loadStep)
	leader.start()
	tc.logEvent("restarted " + leader.name)
	l.awaitProgress(loadStep)
	if after, err := tc.status(primary); err != nil || after.Role != "primary" || after.Epoch != before.Epoch {
		t.Errorf("%s was primary in epoch %d but is now %s in epoch %d, error %v", primary.name, before.Epoch, after.Role, after.Epoch, err)
	}
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestClusterSurvivesPrimaryPause suspends the primary's process until the primary lease has long expired and the
// standby has been promoted. When resumed, the old primary must rejoin as the standby.
func TestClusterSurvivesPrimaryPause(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	primary, _ := tc.awaitPrimary("")
	primary.freeze()
	tc.logEvent("froze the primary, " + primary.name)
	time.Sleep(3 * clusterLease)
	tc.awaitPrimary(primary.name)
	primary.thaw()
	tc.logEvent("thawed " + primary.name)
	l.awaitProgress(loadStep)
	tc.awaitStandby()
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestClusterSurvivesStandbyKill kills and restarts the standby, then forces a failover. The promoted standby
// must have caught up on the changes that it missed while it was down.
func TestClusterSurvivesStandbyKill(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	l.awaitProgress(loadStep)
	primary, standby := tc.awaitPrimary("")
	standby.kill()
	tc.logEvent("killed the standby, " + standby.name)
	l.awaitProgress(loadStep)
	standby.start()
	tc.awaitStandby()
	l.awaitProgress(loadStep)
	primary.kill()
	tc.logEvent("killed the primary, " + primary.name)
	tc.awaitPrimary(primary.name)
	l.awaitProgress(loadStep)
	primary.start()
	tc.awaitStandby()
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestFrozenStandbyDoesNotFillLog suspends the standby while clients send more data than the replication log can hold.
// The cluster must keep accepting sends. When resumed, the standby must recover from a snapshot.
func TestFrozenStandbyDoesNotFillLog(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
	t.Parallel()
	const size, body = 64 << 20, 200 << 10
	tc := startCluster(t, "--cluster-log-size", strconv.Itoa(size))
	primary, standby := tc.awaitPrimary("")
	tc.awaitStandby()
	l := &clusterLoad{t: t, recorder: tc.recorder, addrs: []string{primary.sqs}}
	c := l.newClient(drainCallTimeout, 1)
	defer c.Close()
	var q struct{ QueueUrl string }
	if o, rejection := c.CallWithRetry("CreateQueue", map[string]any{"QueueName": "large"}, &q); o != history.OK {
		t.Fatalf("create queue: %s", rejection)
	}
	standby.freeze()
	tc.logEvent("froze the standby, " + standby.name)
	text := strings.Repeat("x", body)
	for sent := 0; sent < 2*size; sent += body {
		// A send can fail temporarily while the replication log is full, so use CallWithRetry.
		if o, rejection := c.CallWithRetry("SendMessage", harness.SQSSend{QueueUrl: q.QueueUrl, MessageBody: text}, nil); o != history.OK {
			t.Fatalf("send after %d MiB: %s", sent>>20, rejection)
		}
	}
	s, err := tc.status(primary)
	if err != nil || s.Role != "primary" || s.Log.Bytes > s.Log.MaxBytes*95/100 {
		t.Errorf("status after sending %d MiB = %+v, %v; want a primary whose log is at most 95 percent full", 2*size>>20, s, err)
	}
	standby.thaw()
	tc.logEvent("thawed " + standby.name)
	err = harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		s, err := tc.status(primary)
		if err != nil {
			return false, nil
		}
		i := slices.IndexFunc(s.Nodes, func(n status.Node) bool { return n.Node == standby.name })
		return i >= 0 && s.Nodes[i].Role == "standby" && s.Nodes[i].Reachable && s.Nodes[i].Applied > 0 && s.Nodes[i].Lag == 0, nil
	})
	if err != nil {
		t.Fatalf("%s did not recover from a snapshot: %v", standby.name, err)
	}
	tc.verifyReplicas(primary)
}

// TestClusterRollingRestart restarts each node in turn under load.
func TestClusterRollingRestart(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for _, m := range tc.members() {
		l.awaitProgress(loadStep)
		m.stop()
		tc.logEvent("stopped " + m.name)
		l.awaitProgress(loadStep)
		m.start()
		tc.logEvent("restarted " + m.name)
		if m != tc.w {
			tc.awaitStandby()
		}
	}
	l.awaitProgress(loadStep)
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestLogSizeCanBeChanged raises and then lowers the log's size with rolling restarts.
func TestLogSizeCanBeChanged(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t, "--cluster-log-size", "128MiB")
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for _, size := range []int64{512 << 20, 64 << 20} {
		for _, m := range tc.members() {
			l.awaitProgress(loadStep)
			m.stop()
			m.args = append(m.args, "--cluster-log-size", strconv.FormatInt(size, 10))
			m.start()
			tc.awaitFullRedundancy()
		}
		primary, _ := tc.awaitPrimary("")
		if s, err := tc.status(primary); err != nil || s.Log.MaxBytes != size {
			t.Errorf("log size = %d, %v; want %d", s.Log.MaxBytes, err, size)
		}
	}
	l.awaitProgress(loadStep)
	l.finish()
	tc.verifyReplicas(tc.a)
}

// TestStandbyServesClients connects clients only to the standby, which proxies their connections to the primary. After
// the primary is killed, the standby is promoted and must serve the clients directly.
func TestStandbyServesClients(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	tc := startCluster(t)
	primary, standby := tc.awaitPrimary("")
	l := startLoad(t, tc.recorder, standby.sqs)
	l.awaitProgress(loadStep)
	primary.kill()
	tc.logEvent("killed the primary, " + primary.name)
	tc.awaitPrimary(primary.name)
	l.awaitProgress(loadStep)
	primary.start()
	tc.awaitStandby()
	l.finish()
	tc.verifyReplicas(standby)
}

// TestStandbyWithoutQuorumIsNotReady kills the primary and the witness. The standby's /readyz endpoint must fail until
// a majority of the nodes is running again.
func TestStandbyWithoutQuorumIsNotReady(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := startCluster(t)
	primary, standby := tc.awaitPrimary("")
	ready := func(want bool) {
		t.Helper()
		var last error
		err := harness.Eventually(clusterTimeout, func() (bool, error) {
			time.Sleep(pollInterval)
			last = standby.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil)
			return (last == nil) == want, nil
		})
		if err != nil {
			t.Fatalf("timed out waiting for the standby's readiness to become %t; last /readyz error: %v", want, last)
		}
	}
	ready(true)
	tc.w.kill()
	primary.kill()
	tc.logEvent("killed the witness and the primary, " + primary.name)
	ready(false)
	tc.w.start()
	tc.logEvent("restarted the witness")
	ready(true)
}

// TestClusterSurvivesRandomFaults repeatedly kills, stops or suspends a random node. LEASEMQ_KILLS sets the
// number of faults.
func TestClusterSurvivesRandomFaults(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	faults := faultCount(t, defaultFaults)
	r := harness.NewRand(t)
	tc := startCluster(t)
	l := startLoad(t, tc.recorder, tc.a.sqs, tc.b.sqs)
	for range faults {
		m := tc.members()[r.IntN(3)]
		time.Sleep(time.Duration(r.Int64N(int64(time.Second))))
		tc.injectFault(m, r)
		l.awaitProgress(loadStep)
		tc.awaitStandby()
	}
	l.finish()
	tc.verifyReplicas(tc.a)
}

// defaultFaults is the number of random faults unless LEASEMQ_KILLS is set.
const defaultFaults = 4

// faultCount returns the value of LEASEMQ_KILLS, or the fallback if it is not set.
func faultCount(t testing.TB, fallback int) int {
	t.Helper()
	n, err := strconv.Atoi(cmp.Or(os.Getenv("LEASEMQ_KILLS"), strconv.Itoa(fallback)))
	if err != nil {
		t.Fatalf("invalid LEASEMQ_KILLS: %v", err)
	}
	return n
}

// injectFault kills, stops or suspends the given node. After a random delay, it restarts or resumes the node.
func (tc *testCluster) injectFault(m *member, r *rand.Rand) {
	tc.t.Helper()
	pause := time.Duration(r.Int64N(int64(3 * clusterLease)))
	switch r.IntN(3) {
	case 0:
		m.kill()
		tc.logEvent("killed " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.start()
	case 1:
		m.stop()
		tc.logEvent("stopped " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.start()
	default:
		m.freeze()
		tc.logEvent("froze " + m.name + " for " + pause.String())
		time.Sleep(pause)
		m.thaw()
	}
}

// TestClusterChecksFindLoss shows that the history checks of this package can detect data loss. To lose acknowledged
// writes on purpose, it kills a broker that runs without fsync. The checks must then report violations.
func TestClusterChecksFindLoss(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	j := history.NewRecorder()
	args := []string{"--data", t.TempDir(), "--sync", "never", "--frontends", "sqs", "--log-level", "warn"}
	for _, listener := range []string{"--sqs-listen", "--admin-listen"} {
		args = append(args, listener, "127.0.0.1:"+freePorts(t, 1)[0])
	}
	m := &member{t: t, name: "alone", ports: t.TempDir() + "/ports.json"}
	m.args = append(args, "--ports-file", m.ports)
	m.start()
	l := startLoad(t, j, m.process.SQS)
	for range 3 {
		l.awaitProgress(loadStep)
		fault := history.Op{Kind: history.Fault, Outcome: history.OK, Node: "kill", Call: j.Now()}
		m.kill()
		m.start()
		j.Add(fault)
	}
	l.drain()
	found := history.Violations(j.All())
	if len(found) == 0 {
		t.Fatal("the broker was killed with fsync disabled, but the checks found no data loss")
	}
	t.Logf("%d violations, the first: %s", len(found), found[0])
}
