// Package clients tests the broker with unmodified third-party clients and a browser.
//
// If LEASEMQ_ENTRY_SHARD is 0 or 1, the SQS, STOMP and MQTT tests use a cluster of two shards. Their clients connect to
// that shard, and a policy places all queues on the other one. "make conformance" does so for the tests that call
// tier.AcrossShards.
package clients

import (
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const entryShardVariable = "LEASEMQ_ENTRY_SHARD"

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

// startBroker returns the node that a test's clients connect to.
func startBroker(t *testing.T, args ...string) *harness.Node {
	t.Helper()
	if os.Getenv(entryShardVariable) == "" {
		return harness.StartNode(t, append(args, "--memory")...)
	}
	n, _ := startShards(t, args...)
	return n
}

// startDurableBroker is like startBroker. The restart function kills and restarts all nodes, and returns the new node
// for the clients.
func startDurableBroker(t *testing.T) (n *harness.Node, restart func() *harness.Node) {
	t.Helper()
	if os.Getenv(entryShardVariable) != "" {
		return startShards(t)
	}
	data := t.TempDir()
	n = harness.StartNode(t, "--data", data)
	return n, func() *harness.Node {
		n.Kill()
		n = harness.StartNode(t, "--data", data)
		return n
	}
}

// startShards starts two shards, and returns the primary of the one that holds no queues.
func startShards(t *testing.T, args ...string) (n *harness.Node, restart func() *harness.Node) {
	t.Helper()
	entry := slices.Index([]string{"0", "1"}, os.Getenv(entryShardVariable))
	if entry < 0 {
		t.Fatalf("invalid %s: use 0 or 1", entryShardVariable)
	}
	owner := 1 - entry
	c := harness.StartShards(t, 2, append(args, "--set", fmt.Sprintf(`policies=[{match: ">", apply_to: [queues], shards: [%d]}]`, owner))...)
	n = c.Shards[entry].Primary().Node

	// Make sure that the policy works, because the tests would also pass without it.
	harness.CLI(t, n, "queue", "create", "probe")
	probe := struct{ Placement adminapi.Placement }{adminapi.Placement{Partitions: []int{0}}} // the default is omitted
	_, body, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues/probe")
	if err != nil || json.Unmarshal(body, &probe) != nil || !slices.Equal(probe.Placement.Partitions, []int{owner}) {
		t.Fatalf("got the queue %s, error %v; want it on shard %d only", body, err, owner)
	}
	harness.CLI(t, n, "queue", "rm", "probe", "--yes")

	return n, func() *harness.Node {
		// The entry shard dies first. Otherwise it would send its clients an error, and they expect a plain disconnect.
		for _, step := range []func(*harness.Shard){(*harness.Shard).Kill, (*harness.Shard).Start, (*harness.Shard).AwaitHealthy} {
			step(c.Shards[entry])
			step(c.Shards[owner])
		}
		return c.Shards[entry].Primary().Node
	}
}
