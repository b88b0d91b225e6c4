package cluster

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
)

// TestPostgresThroughput compares the throughput of two setups:
//   - two brokers that keep their log in PostgreSQL
//   - two brokers and a witness
//
// The setups take turns, so that a change in the machine's speed affects both. LEASEMQ_BENCH_TIME sets the duration of
// each measurement.
func TestPostgresThroughput(t *testing.T) {
	run := buildBench(t)
	loopback := func(string) placement { return placement{} }
	embedded, pair := launchCluster(t, loopback), launchCluster(t, loopback, databaseFlag, postgrestest.Start(t).URL())
	for _, workload := range [][]string{
		{"sqs", "--batch", "10", "--senders", "64", "--receivers", "64"},
		{"stomp", "--window", "1000"},
		{"mqtt", "--qos", "1", "--window", "1000"},
	} {
		rates := map[*testCluster]float64{}
		for _, tc := range []*testCluster{embedded, pair, pair, embedded} {
			retry(t, "wait for a healthy cluster", tc.health)
			primary, _ := tc.awaitPrimary("")
			rates[tc] += run(t, primary, workload...) / 2
		}
		t.Logf("%s: embedded %.0f messages/s, PostgreSQL %.0f messages/s (%.0f%%)", workload[0], rates[embedded], rates[pair], 100*rates[pair]/rates[embedded])
	}
}

// buildBench returns a function that runs a workload of broker-bench for LEASEMQ_BENCH_TIME, and returns its messages per
// second. It skips the test if that variable is not set.
func buildBench(t *testing.T) func(t *testing.T, m *member, workload ...string) float64 {
	duration := os.Getenv("LEASEMQ_BENCH_TIME")
	if duration == "" {
		t.Skip("requires LEASEMQ_BENCH_TIME, such as 10s")
	}
	bench := filepath.Join(t.TempDir(), "broker-bench")
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", bench, "../../e2e/bench").CombinedOutput(); err != nil {
		t.Fatalf("build broker-bench: %v\n%s", err, out)
	}
	return func(t *testing.T, m *member, workload ...string) float64 {
		target := map[string]string{"sqs": "http://" + m.sqs, "stomp": m.process.STOMP, "mqtt": m.process.MQTT}[workload[0]]
		cmd := exec.CommandContext(t.Context(), bench, append(workload, "--target", target, "--duration", duration, "-o", "json")...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		must(t, err)
		var result struct {
			Rate float64 `json:"messages_per_second"`
		}
		must(t, json.Unmarshal(out, &result))
		return result.Rate
	}
}
