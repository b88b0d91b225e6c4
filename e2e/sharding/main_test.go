// Package sharding tests clusters of several shards under faults, and while shards are added and drained.
package sharding

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

const (
	waitTimeout  = 2 * time.Minute // time limit for any wait in a test; only a hang should exceed it
	pollInterval = 100 * time.Millisecond
)

// onAllShards is the argument for --set that partitions every queue.
const onAllShards = `policies=[{match: ">", apply_to: [queues], shards: all}]`

func TestMain(m *testing.M) { os.Exit(harness.Main(m)) }

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until check returns nil.
func await(t *testing.T, what string, check func() error) {
	t.Helper()
	deadline := time.Now().Add(waitTimeout)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting for %s: %v", what, err)
		}
		time.Sleep(pollInterval)
	}
}

// run runs a broker command against a node's admin API. If the command fails, the error includes its output.
func run(ctx context.Context, m *harness.Member, args ...string) error {
	out, err := exec.CommandContext(ctx, os.Getenv(harness.BrokerVariable), append(args, "--admin", m.Addr("admin"))...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("broker %q on %s: %w: %s", args, m.Name, err, out)
	}
	return nil
}

// awaitReachable waits until a shard reports that it can reach exactly the given shards, including itself.
func awaitReachable(t *testing.T, from *harness.Shard, want ...int) {
	t.Helper()
	await(t, fmt.Sprintf("shard %d to reach the shards %v", from.Number, want), func() error {
		status, body, err := harness.Get(t, "http://"+from.Primary().Admin+"/api/v1/shards")
		var list struct {
			Shards []struct {
				Shard     int
				Reachable bool
			}
		}
		if err != nil || status != http.StatusOK || json.Unmarshal(body, &list) != nil {
			return fmt.Errorf("status %d, body %s, error %v", status, body, err)
		}
		var got []int
		for _, s := range list.Shards {
			if s.Reachable {
				got = append(got, s.Shard)
			}
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("it reaches %v", got)
		}
		return nil
	})
}
