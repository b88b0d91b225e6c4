package cluster

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// degradedWindow is how long a test waits for two nodes to accept writes while the third is down. It covers an election and
// the old primary's lease on a busy machine.
const degradedWindow = 14 * time.Second

// replaceRemedy is part of the error message that tells the operator to restart a node without its data.
const replaceRemedy = "empty data directory"

// damageCluster is a cluster in which a test damages the files of one node.
type damageCluster struct {
	*testCluster
	ledger *ledger
	// replaceable is the one node that is allowed to exit because of the damage, or nil. If it exits, the supervise
	// method erases its data and restarts it.
	replaceable *member
}

// startDamageCluster starts a healthy cluster that holds some messages.
func startDamageCluster(t *testing.T, r *rand.Rand, args ...string) *damageCluster {
	t.Helper()
	args = append([]string{"--cluster-log-size", "64MiB"}, args...)
	c := &damageCluster{testCluster: launchCluster(t, func(string) placement { return placement{} }, args...)}
	c.ledger = newLedger(t, r, c.a.sqs, c.b.sqs)
	c.ledger.write(100)
	c.awaitHealthy()
	return c
}

// runBroker runs a subcommand of the binary under test. If the command fails, the returned error includes its output.
func runBroker(t *testing.T, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), clusterTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, os.Getenv(harness.BrokerVariable), args...).CombinedOutput()
	if err != nil {
		err = fmt.Errorf("broker %s: %w: %s", strings.Join(args, " "), err, out)
	}
	return string(out), err
}

func (m *member) storeDir() string { return filepath.Join(m.dataDir(), "store") }

// outputTail returns the final lines of the process's output.
func (m *member) outputTail() string {
	lines := strings.Split(strings.TrimSpace(m.process.Log.String()), "\n")
	return strings.Join(lines[max(0, len(lines)-3):], "\n")
}

// requireRefusal checks that node m refused to run: it must have exited with an error, and its last lines of output
// must contain the remedy. The remedy is the expected advice on how to recover. Call requireRefusal only after the
// process has exited.
func (m *member) requireRefusal(remedy string) {
	m.t.Helper()
	if m.process.Err == nil || !strings.Contains(m.outputTail(), remedy) {
		m.t.Fatalf("node %s exited with result %v, want a failure whose output contains the recovery advice %q:\n%s", m.name, m.process.Err, remedy, m.outputTail())
	}
	m.t.Logf("node %s refused to run: %s", m.name, m.outputTail())
}

// makePrimary makes node m the primary. It requests a handover if necessary.
func (tc *testCluster) makePrimary(m *member) {
	tc.t.Helper()
	retry(tc.t, "hand over to "+m.name, func() error {
		if s, err := tc.status(m); err != nil || s.Role == "primary" {
			return err
		}
		_, err := runBroker(tc.t, "cluster", "handover", "--to", m.name, "--admin", "http://"+m.admin)
		return fmt.Errorf("not the primary yet (handover error: %v)", err)
	})
}

// health returns an error if any node is not ready or reports a problem.
func (tc *testCluster) health() error {
	for _, m := range tc.members() {
		if err := m.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil); err != nil {
			return fmt.Errorf("node %s: %w", m.name, err)
		}
	}
	for _, m := range tc.members() {
		if s, err := m.status(); err != nil || s.Primary == "" || len(s.Problems) > 0 || s.FailuresTolerated == 0 {
			return fmt.Errorf("status of node %s: %+v, error %v", m.name, s, err)
		}
	}
	return nil
}

// supervise fails the test if one of the given nodes has exited unexpectedly.
//
// Only the node in c.replaceable may exit, and only once. Its error must tell the operator to restart with an empty
// data directory. supervise then follows that advice.
func (c *damageCluster) supervise(running ...*member) {
	c.t.Helper()
	for _, m := range running {
		if !m.exited() {
			continue
		}
		if m != c.replaceable {
			c.t.Fatalf("node %s exited (%v):\n%s", m.name, m.process.Err, m.outputTail())
		}
		m.requireRefusal(replaceRemedy)
		c.replaceable = nil
		must(c.t, os.RemoveAll(m.dataDir()))
		m.launch()
	}
}

func (c *damageCluster) awaitHealthy() {
	c.t.Helper()
	retry(c.t, "wait for a healthy cluster", func() error {
		c.supervise(c.members()...)
		return c.health()
	})
}

// restart stops the node gracefully and starts it again. This creates files that a test can damage: another log segment
// and, on a broker, a Pebble table file.
func (c *damageCluster) restart(m *member) {
	c.t.Helper()
	m.stop()
	m.start()
	c.awaitHealthy()
}

// others returns the two nodes other than m. The first element of the result is always a broker, never the witness.
func (c *damageCluster) others(m *member) []*member {
	return slices.DeleteFunc(c.members(), func(other *member) bool { return other == m })
}

// writeDegraded tries to send n messages while one node is down, and reports whether any were acknowledged.
//
// Two outcomes are acceptable:
//   - The cluster acknowledges messages. It must not lose them later.
//   - The cluster acknowledges none. The running nodes must then report a problem in their status.
func (c *damageCluster) writeDegraded(down *member, n int) bool {
	c.t.Helper()
	sent := 0
	for deadline := time.Now().Add(degradedWindow); sent < n && time.Now().Before(deadline); {
		c.supervise(c.others(down)...)
		if c.ledger.send() == nil {
			sent, deadline = sent+ledgerBatch, time.Now().Add(degradedWindow)
		} else {
			time.Sleep(slowPollInterval)
		}
	}
	c.logEvent(fmt.Sprintf("%d messages were acknowledged without node %s", sent, down.name))
	if sent > 0 {
		// Also try to receive and delete some messages. A failure can be ignored, because the ledger keeps track of
		// which deletes were acknowledged.
		_, _ = c.ledger.consume()
		return true
	}
	for _, m := range c.others(down) {
		if s, err := m.status(); err == nil && len(s.Problems) == 0 {
			c.t.Errorf("the cluster is not serving, but node %s reports no problem: %+v", m.name, s)
		}
	}
	return false
}

// awaitEqualStores asks both brokers for a hash of their stored data, and retries until each returns one. It fails the
// test if the hashes differ.
func (c *damageCluster) awaitEqualStores() {
	c.t.Helper()
	var v struct {
		Equal bool
		Nodes []struct{ Node, SHA256, Error string }
	}
	retry(c.t, "compare the stores", func() error {
		c.awaitHealthy()
		v.Nodes = nil
		err := c.a.adminRequest(http.MethodPost, "/api/v1/cluster/verify", statusTimeout, &v)
		if err == nil && (len(v.Nodes) != 2 || v.Nodes[0].SHA256 == "" || v.Nodes[1].SHA256 == "") {
			err = fmt.Errorf("want a hash of the stored data from each of the two brokers, got %+v", v)
		}
		return err
	})
	if !v.Equal {
		c.t.Fatalf("the stores differ: %+v", v)
	}
}

// requireRecovery checks that the damaged node has been repaired.
//
// Once the cluster reports full health, the test kills an undamaged broker. The two remaining nodes then form a quorum
// only if the repaired node works. If the repaired node is a broker, it is now the only broker, so it must also serve
// every message from its own store.
func (c *damageCluster) requireRecovery(damaged *member) {
	c.t.Helper()
	c.awaitEqualStores()
	c.awaitHealthy()
	intact := c.others(damaged)[0]
	intact.kill()
	c.logEvent("the cluster reported full health; killed node " + intact.name)
	c.ledger.write(ledgerBatch)
	c.ledger.requireNoLoss()
}
