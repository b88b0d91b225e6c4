package node_test

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// disguiseCopy makes a copied data directory look like a snapshot of the whole disk, which a node cannot recognize. It
// resets the creation times that the node has saved, and corrects the checksums.
func disguiseCopy(t *testing.T, dir string) {
	t.Helper()
	created := regexp.MustCompile(`"created": ?\d+`)
	for _, name := range []string{"cluster.json", "cluster.json.copy", "log/synced"} {
		b, err := os.ReadFile(filepath.Join(dir, name))
		noError(t, err)
		if at := len("{\n  \"checksum\": \""); name == "log/synced" {
			clear(b[8:16]) // follows the checksum and the format
			binary.LittleEndian.PutUint32(b, crc32.Checksum(b[4:], crc32.MakeTable(crc32.Castagnoli)))
		} else {
			b = created.ReplaceAll(b, []byte(`"created": 0`))
			copy(b[at:], fmt.Sprintf("%08x", crc32.ChecksumIEEE(b[at+len(`00000000",`):])))
		}
		noError(t, os.WriteFile(filepath.Join(dir, name), b, 0o600))
	}
}

// nodeDir returns the data directory of node i.
func (c *testCluster) nodeDir(i int) string { return filepath.Join(c.dir, string(rune('a'+i))) }

// copyNode returns a copy of the stopped node i's data directory. It skips the test where copies are not recognized.
func (c *testCluster) copyNode(i int) string {
	if runtime.GOOS != "linux" {
		c.t.Skip("copies are recognized only on Linux")
	}
	dir := filepath.Join(c.t.TempDir(), "copy")
	noError(c.t, os.CopyFS(dir, os.DirFS(c.nodeDir(i))))
	return dir
}

// expectRefusal starts another process under the name of node i, at new addresses. It must stop with the given error.
func (c *testCluster) expectRefusal(i int, dir, want string) {
	c.t.Helper()
	addr := clustertest.FreeAddresses(c.t, 2)
	node, err := c.run(i, dir, addr[0], addr[1])
	if err == nil {
		defer time.AfterFunc(time.Minute, func() { _ = node.Close() }).Stop()
		err = node.Wait()
	}
	if err == nil || !strings.Contains(err.Error(), want) {
		c.t.Fatalf("the second node stopped with error %v, want %q", err, want)
	}
}

func (c *testCluster) awaitHealthy() {
	c.t.Helper()
	c.await("a healthy cluster", func(st status.Cluster) bool { return len(st.Problems) == 0 && st.FailuresTolerated == 1 })
}

// replaceWaiting is like replace, but tries again while the waiting node does not respond to node i in time.
func (c *testCluster) replaceWaiting(i int, name, confirm string) (code int, body string) {
	c.t.Helper()
	eventually(c.t, "the waiting node to respond", func() bool {
		code, body = c.replace(i, name, confirm)
		return !strings.Contains(body, "no node is waiting")
	})
	return code, body
}

// replace calls the admin API of node i to let the named node replace a log member.
func (c *testCluster) replace(i int, name, confirm string) (code int, body string) {
	c.t.Helper()
	res, err := http.Post("http://"+c.nodes[i].Addr("admin")+"/api/v1/cluster/replace", "application/json",
		strings.NewReader(fmt.Sprintf(`{"node":%q,"confirm":%q}`, name, confirm)))
	noError(c.t, err)
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	noError(c.t, err)
	return res.StatusCode, string(b)
}

// Two processes that vote under one name could each form a majority with another node.
func TestOnlyOneNodeHoldsAName(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startSteadyCluster(t)
	c.send(c.primary(), "one")
	c.stop(2)
	copied, snapshot, replaced := c.copyNode(2), c.copyNode(2), filepath.Join(t.TempDir(), "replaced")
	disguiseCopy(t, snapshot)

	// A node that restarts at another address keeps its name. No second node can take the name while it runs.
	addr := clustertest.FreeAddresses(t, 4)
	c.gossip, c.log = append(c.gossip[:2:2], addr[0]), append(c.log[:2:2], addr[1])
	c.start(2)
	c.awaitHealthy()
	c.expectRefusal(2, t.TempDir(), "node c is already running at "+addr[0])
	c.expectRefusal(2, copied, "node c is already running at "+addr[0])
	c.expectRefusal(2, snapshot, "on a copy of this data directory")

	// The snapshot stays refused when the original is down, because it has missed writes.
	c.stop(2)
	c.expectRefusal(2, snapshot, "can no longer join the cluster")

	// An empty node replaces c without an operator. The previous c is then refused, even while the new one is down.
	noError(t, os.Rename(c.nodeDir(2), replaced))
	c.gossip[2], c.log[2] = addr[2], addr[3]
	c.start(2)
	c.awaitHealthy()
	c.stop(2)
	c.expectRefusal(2, replaced, "node c has been replaced by the node at "+addr[2])
	c.start(2)
	c.awaitHealthy()
	c.expectMessages(0, "one")
}

// With two data directories gone, writes that only those two nodes had are lost. Each replacement needs a confirmation.
func TestReplacingTwoNodesNeedsConfirmation(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startSteadyCluster(t)
	c.send(c.primary(), "one")
	c.awaitStandby()
	c.awaitHealthy()
	if code, body := c.replace(0, "c", "c"); code != http.StatusConflict {
		t.Errorf("replacing a running node returned %d %s, want 409", code, body)
	}
	c.restartWithout("b", "c")
	for _, name := range []string{"b", "c"} {
		awaitAdmin(t, c.nodes[name[0]-'a'], "/readyz", 503, "broker cluster replace "+name)
		awaitAdmin(t, c.nodes[name[0]-'a'], "/api/v1/cluster", 200, "a has been found, but cannot be queried")
		if code, body := c.replaceWaiting(0, name, ""); code != http.StatusBadRequest || !strings.Contains(body, "with its log (a) is lost") {
			t.Errorf("replacing %s without confirmation returned %d %s, want a description of the loss", name, code, body)
		}
		if slices.ContainsFunc([]int{0, 1}, func(i int) bool { return c.nodes[i].Client() != nil }) {
			t.Fatalf("a broker serves clients before the replacement of %s is confirmed", name)
		}
		if code, body := c.replaceWaiting(0, name, name); code != http.StatusNoContent {
			t.Fatalf("confirming %s returned %d %s", name, code, body)
		}
		if name == "b" { // b joins, but has no data yet, so it is not enough to admit c
			awaitAdmin(t, c.nodes[1], "/readyz", 503, "does not vote")
		}
	}
	c.awaitHealthy()
	c.expectMessages(1, "one")
}

// One node has lost its log, and another its whole directory. Only the latter may still have the latest writes, so an
// empty node must not displace it without a confirmation.
func TestReplacementWaitsWhileAnotherLogIsLost(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startSteadyCluster(t)
	c.send(c.primary(), "one")
	for i := range c.nodes {
		c.stop(i)
	}
	unmounted := filepath.Join(t.TempDir(), "c")
	noError(t, os.Rename(c.nodeDir(2), unmounted))
	c.restartWithout(logDir(1))
	awaitAdmin(t, c.nodes[2], "/readyz", 503, "broker cluster replace c")
	c.stop(2)
	noError(t, os.RemoveAll(c.nodeDir(2)))
	noError(t, os.Rename(unmounted, c.nodeDir(2)))
	c.start(2)
	c.expectMessages(c.primary(), "one")
}

// stopOnlyCurrentBroker returns a cluster whose brokers are both stopped. Broker newest has the messages "one" and "two".
// The other broker has only "one", and is too far behind to catch up from the log.
func stopOnlyCurrentBroker(t *testing.T) (c *testCluster, newest int) {
	c = startCluster(t)
	newest = c.primary()
	c.send(newest, "one")
	c.awaitStandby()
	var applied uint64
	c.stop(1 - newest)
	c.send(newest, "two")
	c.await("the primary's position", func(st status.Cluster) bool { applied = st.Nodes[newest].Applied; return applied > 0 })
	c.await("the log to be trimmed", func(st status.Cluster) bool { return st.Log.First > applied })
	c.stop(newest)
	return c, newest
}

// An empty node must not displace the only current store without a confirmation.
func TestReplacementWaitsForAnotherPrimary(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c, newest := stopOnlyCurrentBroker(t)
	unmounted := filepath.Join(t.TempDir(), "data")
	noError(t, os.Rename(c.nodeDir(newest), unmounted))
	c.start(1 - newest)
	c.start(newest)
	awaitAdmin(t, c.nodes[newest], "/readyz", 503, "may have the only current data")
	c.stop(newest)
	noError(t, os.RemoveAll(c.nodeDir(newest)))
	noError(t, os.Rename(unmounted, c.nodeDir(newest)))
	c.start(newest)
	c.expectMessages(c.primary(), "one", "two")
}

// After a power failure, two nodes form a quorum even if a log ends in a torn write. That is no reason to give up the only
// current store without a confirmation. Once the operator has accepted the loss, a reseed resumes service from the outdated broker.
func TestReplacementAfterAPowerFailureNeedsConfirmation(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c, newest := stopOnlyCurrentBroker(t)
	outdated, names := 1-newest, []string{"a", "b"}
	c.stop(2)
	appendIncompleteRecord(t, c.nodeDir(2))
	noError(t, os.RemoveAll(c.nodeDir(newest)))
	c.start(2)
	c.start(outdated)
	awaitAdmin(t, c.nodes[2], "/readyz", 200, "")
	c.start(newest)
	awaitAdmin(t, c.nodes[newest], "/readyz", 503, "may have the only current data")
	if code, body := c.replaceWaiting(outdated, names[newest], names[newest]); code != http.StatusNoContent {
		t.Fatalf("confirming the replacement returned %d %s", code, body)
	}
	for _, i := range []int{outdated, newest} {
		awaitAdmin(t, c.nodes[i], "/readyz", 503, "snapshot transfer failed")
	}
	if code := c.reseed(outdated, names[outdated]); code != http.StatusNoContent {
		t.Fatalf("reseed status = %d, want 204", code)
	}
	c.expectMessages(c.primary(), "one")
}

// appendIncompleteRecord ends the log in a stopped node's data directory with the first half of a 64-byte entry.
func appendIncompleteRecord(t *testing.T, dir string) {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(dir, "log", "*.seg"))
	if err != nil || len(segments) == 0 {
		t.Fatalf("log segments: %q, error %v; want at least one", segments, err)
	}
	last := segments[len(segments)-1]
	b, err := os.ReadFile(last)
	noError(t, err)
	end := 0
	for end+9 <= len(b) && b[end+8] != 0 { // zeros may follow the last frame
		end += 9 + int(binary.LittleEndian.Uint32(b[end+4:]))
	}
	b = append(b[:end], 1, 2, 3, 4, 64, 0, 0, 0, 3) // a checksum, the length and the kind
	noError(t, os.WriteFile(last, append(b, make([]byte, 32)...), 0o600))
}

// The witness returns with an older copy of its directory while the only other node with the latest write is down. It
// must not form a majority with the outdated broker.
func TestOlderCopyOfANodeDoesNotVote(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startSteadyCluster(t)
	newest := c.primary()
	c.send(newest, "one")
	c.awaitStandby()
	c.stop(2)
	older := c.copyNode(2)
	c.start(2)
	c.awaitHealthy()
	c.stop(1 - newest)
	c.send(newest, "two")
	c.stop(newest)
	c.stop(2)
	noError(t, os.RemoveAll(c.nodeDir(2)))
	noError(t, os.Rename(older, c.nodeDir(2)))
	c.start(1 - newest)
	c.start(2)
	awaitAdmin(t, c.nodes[1-newest], "/readyz", 503, "c (a replacement is waiting")
	c.start(newest)
	c.awaitHealthy()
	c.expectMessages(1-newest, "one", "two")
}

// Copying all three directories, as when a cluster moves to other disks, needs no confirmation.
func TestWholeClusterCanBeCopied(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startSteadyCluster(t)
	c.send(c.primary(), "one")
	for i := range c.nodes {
		c.stop(i)
		copied := c.copyNode(i)
		noError(t, os.RemoveAll(c.nodeDir(i)))
		noError(t, os.Rename(copied, c.nodeDir(i)))
	}
	for i := range c.nodes {
		c.start(i)
	}
	c.expectMessages(c.primary(), "one")
}
