package node_test

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// quarantinedStores returns the number of stores in node i's quarantine directory.
func (c *testCluster) quarantinedStores(i int) int {
	found, _ := filepath.Glob(filepath.Join(c.dir, string(rune('a'+i)), "quarantine", "store-*"))
	return len(found)
}

// verifyStatus asks the cluster to compare the brokers' stores, and returns the HTTP status.
func (c *testCluster) verifyStatus() int {
	c.t.Helper()
	res, err := http.Post("http://"+c.nodes[2].Addr("admin")+"/api/v1/cluster/verify", "application/json", nil)
	if err != nil {
		c.t.Fatal(err)
	}
	defer res.Body.Close()
	return res.StatusCode
}

// A store must never be discarded while it holds the only copy of some writes. The test has four steps:
//  1. All data except node a's store is restored from an older copy. Only node a now has the latest writes.
//  2. Node b becomes the primary, and writes until the log is trimmed past node a's position.
//  3. Node a now looks like a lagging standby, but it must not replace its store with a snapshot from node b.
//  4. The cluster is reseeded from node a. Node b's store must be kept, because it has writes that node a lacks.
func TestOlderStateDoesNotOverwriteNewerStore(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	for i := range c.nodes {
		c.stop(i)
	}
	rolledBack := t.TempDir()
	t.Cleanup(func() { c.stop(0); c.stop(1); c.stop(2) }) // stop the nodes before the rolledBack directory is removed
	noError(t, os.CopyFS(rolledBack, os.DirFS(c.dir)))
	c.start(0)
	c.start(2)
	c.send(c.primary(), "only on a")
	var applied uint64
	c.await("a's position", func(st status.Cluster) bool { applied = st.Nodes[0].Applied; return st.Primary == "a" })
	c.stop(0)
	c.stop(2)
	noError(t, os.RemoveAll(filepath.Join(rolledBack, "a", "store")))
	noError(t, os.Rename(filepath.Join(c.dir, "a", "store"), filepath.Join(rolledBack, "a", "store")))
	c.dir = rolledBack
	for _, name := range []string{"a", "b", "c"} {
		disguiseCopy(t, filepath.Join(rolledBack, name))
	}
	c.start(1)
	c.start(2)
	c.await("the log to be trimmed past a's position", func(st status.Cluster) bool {
		c.send(c.primary(), "only on b")
		return st.Log.First > applied+20
	})
	c.start(0)
	c.await("a to report the divergence", func(st status.Cluster) bool {
		return strings.Contains(strings.Join(st.Problems, " "), "has writes that are missing on node b")
	})
	if code := c.verifyStatus(); code != http.StatusConflict {
		t.Errorf("verify status = %d, want 409", code)
	}

	c.stop(1)
	reseeded := make(chan int, 1)
	go func() { reseeded <- c.reseed(0, "a without b") }()
	c.await("the new generation", func(st status.Cluster) bool { return st.Generation == 2 })
	c.start(1)
	select {
	case code := <-reseeded:
		if code != http.StatusNoContent {
			t.Fatalf("reseed status = %d, want 204", code)
		}
	case <-time.After(time.Minute):
		t.Fatal("the reseed did not finish")
	}
	c.await("b to quarantine its store", func(status.Cluster) bool { return c.quarantinedStores(1) == 1 })
	c.awaitStandby()
	c.expectMessages(1, "one", "only on a")
}

// The log and node b are restored from an older copy, and b accepts messages and stops. Node a has a higher epoch, but must
// not take over until an operator gives up those messages.
func TestNewerStoreDoesNotOverrideRolledBackLog(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startNodes(t, &testCluster{dir: t.TempDir(), trimAfter: time.Hour})
	c.send(c.primary(), "one")
	c.awaitStandby()
	for i := range c.nodes {
		c.stop(i)
	}
	rolledBack := t.TempDir()
	t.Cleanup(func() { c.stop(0); c.stop(1); c.stop(2) }) // stop the nodes before the rolledBack directory is removed
	noError(t, os.CopyFS(rolledBack, os.DirFS(c.dir)))
	for i := range c.nodes {
		c.start(i)
	}
	for range 3 { // each restart of the primary raises the epoch
		c.awaitStandby()
		primary := c.primary()
		c.stop(primary)
		c.start(primary)
	}
	c.awaitStandby()
	var applied uint64
	c.await("a's position", func(st status.Cluster) bool { applied = st.Nodes[0].Applied; return applied > 0 })
	for i := range c.nodes {
		c.stop(i)
	}
	noError(t, os.RemoveAll(filepath.Join(rolledBack, "a", "store")))
	noError(t, os.Rename(filepath.Join(c.dir, "a", "store"), filepath.Join(rolledBack, "a", "store")))
	c.dir = rolledBack
	for i := range c.nodes {
		disguiseCopy(t, c.nodeDir(i))
	}

	c.start(1)
	c.start(2)
	c.await("the log to grow past a's position", func(st status.Cluster) bool {
		for range 20 {
			c.send(c.primary(), "only on b")
		}
		return st.Log.Last > applied+50
	})
	c.stop(1)
	c.start(0)
	c.await("a to report the divergence", func(st status.Cluster) bool {
		return strings.Contains(strings.Join(st.Problems, " "), "has other writes in its place")
	})

	reseeded := make(chan int, 1)
	go func() { reseeded <- c.reseed(0, "a without b") }()
	c.await("the new generation", func(st status.Cluster) bool { return st.Generation == 2 })
	c.start(1)
	if code := <-reseeded; code != http.StatusNoContent {
		t.Fatalf("reseed status = %d, want 204", code)
	}
	c.await("b to quarantine its store", func(status.Cluster) bool { return c.quarantinedStores(1) == 1 })
	c.awaitStandby()
	c.expectMessages(1, "one")
}

func TestDamagedStoreStaysUntilAnIntactBrokerReturns(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("set LEASEMQ_SOAK=1 to run this test")
	}
	t.Parallel()
	c := startCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	c.stop(0)
	c.stop(1)
	manifests, _ := filepath.Glob(filepath.Join(c.dir, "a", "store", "MANIFEST-*"))
	for _, path := range manifests {
		if err := os.Truncate(path, 10); err != nil {
			t.Fatal(err)
		}
	}
	c.start(0)
	c.await("a to name the remedy", func(st status.Cluster) bool {
		return strings.Contains(st.Nodes[0].Warning, "broker store salvage") && strings.Contains(st.Nodes[0].Warning, "no broker with an intact")
	})
	if code := c.reseed(0, "a without b"); code != http.StatusConflict {
		t.Errorf("status of a reseed from the damaged store = %d, want 409", code)
	}
	awaitAdmin(t, c.nodes[2], "/api/v1/cluster", 200, `"store":"damaged"`)
	awaitAdmin(t, c.nodes[0], "/metrics", 200, "\nbroker_cluster_store_damaged 1")
	if c.quarantinedStores(0) != 0 {
		t.Error("the damaged store was quarantined before a snapshot was available to replace it")
	}
	c.start(1)
	c.awaitStandby()
	if n := c.quarantinedStores(0); n != 1 {
		t.Errorf("found %d quarantined stores, want 1", n)
	}
	awaitAdmin(t, c.nodes[0], "/metrics", 200, "\nbroker_cluster_quarantined 1")
	c.stop(1)
	c.expectMessages(0, "one")
}
