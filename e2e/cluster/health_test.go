package cluster

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// adminText returns the status line and body of an admin response, or the text of the error.
func (m *member) adminText(path string) string {
	client := http.Client{Timeout: statusTimeout, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get("http://" + m.admin + path)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%s\n%s", resp.Status, body)
}

// awaitAdminText polls a path of the node's admin API until a single response contains all the wanted strings.
func (m *member) awaitAdminText(path string, want ...string) {
	m.t.Helper()
	var last string
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		time.Sleep(pollInterval)
		last = m.adminText(path)
		return !slices.ContainsFunc(want, func(s string) bool { return !strings.Contains(last, s) }), nil
	})
	if err != nil {
		m.t.Fatalf("GET %s on node %s: want %q, got %s", path, m.name, want, last)
	}
}

// awaitFullRedundancy waits until every node reports a healthy cluster.
func (tc *testCluster) awaitFullRedundancy() {
	tc.t.Helper()
	for _, m := range tc.members() {
		m.awaitAdminText("/readyz?verbose", "200 OK", "node failures tolerated: 1")
		m.awaitAdminText("/metrics", "\nbroker_cluster_failures_tolerated 1", `broker_cluster_log_replica_current{replica="w"} 1`)
		m.awaitAdminText("/api/v1/cluster", `"problems":[]`, `"failures_tolerated":1`)
	}
}

// TestWitnessUnderNewNameIsRefused stops the witness, erases its data and starts a replacement with a different
// node name. The replacement must exit with an error in both of these cases:
//   - Both brokers are running.
//   - Only one broker is running, and it has just restarted.
func TestWitnessUnderNewNameIsRefused(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	tc := startCluster(t)
	tc.awaitFullRedundancy()
	tc.w.stop()
	data := filepath.Join(tc.w.dir, "data")
	wipe := func() {
		if err := os.RemoveAll(data); err != nil {
			t.Fatal(err)
		}
	}
	expectRefusal := func() {
		t.Helper()
		d := harness.SpawnWithPrefix(t, nil, append(slices.Clone(tc.w.args), "--node", "d")...)
		select {
		case <-d.Exited:
		case <-time.After(clusterTimeout):
			t.Fatalf("node d is still running, want it to exit because it is not a member of the cluster\n%s", d.Log)
		}
		if d.Err == nil || !strings.Contains(d.Log.String(), "stored on a, b, w: to replace a lost node, use its name") {
			t.Errorf("node d exited with %v, want an error that tells the operator to reuse the lost node's name\n%s", d.Err, d.Log)
		}
		if _, err := os.Stat(filepath.Join(data, "log")); err == nil {
			t.Error("node d is not a member of the cluster, but it started a log replica")
		}
	}
	wipe()
	expectRefusal()
	tc.b.awaitAdminText("/api/v1/cluster", `"problems":["w cannot be reached"]`, `"failures_tolerated":0`, `{"name":"w","state":"offline"}`)
	tc.a.awaitAdminText("/metrics", "\nbroker_cluster_failures_tolerated 0", `broker_cluster_log_replica_current{replica="w"} 0`)

	tc.a.kill()
	tc.b.kill()
	tc.a.start()
	expectRefusal()

	// Replace the witness with an empty node of the same name. The new witness joins the cluster, but cannot start its
	// log replica while broker "b" is down. Both the witness and broker "a" must report that they are
	// waiting for all three nodes.
	wipe()
	tc.w.start()
	tc.w.awaitAdminText("/readyz", "503 Service", "waiting for all 3 nodes")
	tc.a.awaitAdminText("/api/v1/cluster", "waiting for all 3 nodes")
	tc.b.start()
	tc.awaitFullRedundancy()
}
