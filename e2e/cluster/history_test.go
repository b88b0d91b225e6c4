package cluster

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// TestHistoryRateAndSchedules uses histories, a delivery rate and schedules with a consumer on every protocol. It then
// replaces all data directories.
func TestHistoryRateAndSchedules(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for _, setup := range []struct {
		name       string
		start      func(*testing.T) (*harness.Node, replaceData)
		inDatabase bool
	}{
		{"standalone", startReplaceableBroker, false},
		{"three nodes", func(t *testing.T) (*harness.Node, replaceData) { return startReplaceableCluster(t) }, false},
		{"PostgreSQL", func(t *testing.T) (*harness.Node, replaceData) {
			return startReplaceableCluster(t, databaseFlag, postgrestest.Start(t).URL(), "--set", "storage.max_size=1GiB")
		}, true},
	} {
		t.Run(setup.name, func(t *testing.T) {
			t.Parallel()
			n, replace := setup.start(t)
			harness.CLI(t, n, "policy", "set", "paced", "--match", "paced", "--history", "1h", "--delivery-rate", "50/s")
			for protocol := range orderConsumers {
				t.Run(protocol+"/replay", func(t *testing.T) { testReplay(t, n, protocol, protocol) })
				t.Run(protocol+"/FIFO replay", func(t *testing.T) { testReplay(t, n, protocol, protocol+".fifo") })
				t.Run(protocol+"/repeat", func(t *testing.T) { testRepeat(t, n, protocol) })
			}
			t.Run("rate from a policy", func(t *testing.T) { testSharedRate(t, n, "paced") })

			// Neither schedule is due during the test.
			cron := fmt.Sprintf("30 %d * * *", time.Now().UTC().Add(12*time.Hour).Hour())
			harness.CLI(t, n, "schedule", "add", "daily", "--cron", cron, "--zone", "Europe/Berlin", "--queue", "paced", "report")
			must(t, sendRepeated(harness.DialSTOMP(t, n.STOMP), "paced", "hourly", 1000, time.Hour))
			if got := listSchedules(t, n); len(got) != 2 {
				t.Fatalf("schedules = %+v, want 2", got)
			}
			want := describeStored(t, n)
			if setup.inDatabase {
				n = replace("")
				requireSameLines(t, "after a start with empty data directories", describeStored(t, n), want)
			}
			backup := filepath.Join(t.TempDir(), "backup.tar")
			harness.CLI(t, n, "backup", "download", backup)
			harness.CLI(t, n, "queue", "purge", "paced", "--history", "--yes") // the restore must undo this
			requireSameLines(t, "after a restore", describeStored(t, replace(backup)), want)
		})
	}
}

// replaceData stops all nodes, erases their data, restores a backup unless its path is empty, and starts them again. It
// returns the primary.
type replaceData func(backup string) *harness.Node

func startReplaceableBroker(t *testing.T) (*harness.Node, replaceData) {
	n := harness.StartNode(t, harness.WithAllProtocols("--data", t.TempDir())...)
	return n, func(backup string) *harness.Node {
		n.Stop()
		dir := t.TempDir()
		_, err := runBroker(t, "restore", backup, "--data", dir, "--yes")
		must(t, err)
		return harness.StartNode(t, harness.WithAllProtocols("--data", dir)...)
	}
}

func startReplaceableCluster(t *testing.T, args ...string) (*harness.Node, replaceData) {
	s := harness.StartShards(t, 1, args...).Shards[0]
	return s.Primary().Node, func(backup string) *harness.Node {
		s.Kill()
		for _, m := range s.Members {
			must(t, os.RemoveAll(m.Dir))
		}
		if first := s.Members[0]; backup != "" {
			_, err := runBroker(t, "restore", backup, "--data", first.Dir, "--node", first.Name, "--yes")
			must(t, err)
			first.Start()
			if slices.Contains(args, databaseFlag) {
				s.Primary() // an empty broker would serve the database's old data
			}
		}
		s.Start()
		s.AwaitHealthy()
		return s.Primary().Node
	}
}

// testReplay publishes orders with SNS, consumes them, and replays them. From a FIFO queue, the consumer acknowledges one
// batch in reverse and one in parallel.
func testReplay(t *testing.T, n *harness.Node, protocol, queue string) {
	fifo := strings.HasSuffix(queue, ".fifo")
	harness.CLI(t, n, "queue", "create", queue, "--history", "1h")
	sent := publishOrders(t, n, queue, 2*orderBatch)
	next := orderConsumers[protocol](t, n, queue)
	receive := func(want []order) (acks []func() error) {
		t.Helper()
		for _, w := range want {
			got, ack, err := next()
			if err != nil || got != w {
				t.Fatalf("received %.20q, error %v; want %.20q", got, err, w)
			}
			acks = append(acks, ack)
		}
		return acks
	}

	acks := receive(sent[:orderBatch])
	if fifo {
		slices.Reverse(acks)
	}
	for _, ack := range acks {
		must(t, ack())
	}
	var acking sync.WaitGroup
	for _, ack := range receive(sent[orderBatch:]) {
		acking.Go(func() {
			if err := ack(); err != nil {
				t.Error(err)
			}
		})
		if !fifo {
			acking.Wait()
		}
	}
	acking.Wait()

	entries := awaitEntries(t, n, queue, len(sent))
	for _, e := range entries {
		if f := e.Finished; f.Outcome != "acknowledged" || f.Attempts != 1 || !strings.Contains(strings.ToLower(f.By), protocol) {
			t.Errorf("entry of %.20q = %+v, want one attempt that a consumer on %s acknowledged", e.Body, f, protocol)
		}
	}

	first := slices.MinFunc(entries, func(a, b exported) int { return a.Finished.At.Compare(b.Finished.At) })
	harness.CLI(t, n, "queue", "replay", queue, "--from", first.Finished.At.Format(time.RFC3339), "--yes")
	for i := range sent {
		must(t, receive(sent[i : i+1])[0]())
	}
	awaitEntries(t, n, queue, 2*len(sent))
	if left := exportQueue(t, n, queue); len(left) > 0 {
		t.Errorf("the replay sent %d messages too many", len(left))
	}
}

// publishOrders sends orders to a queue through an SNS topic of the same name.
func publishOrders(t *testing.T, n *harness.Node, queue string, count int) (sent []order) {
	c := harness.DialSQS(t, n).SNS()
	must(t, c.CreateTopic(queue))
	_, err := c.Subscribe(queue, queue, "RawMessageDelivery", "true")
	must(t, err)
	for i := range count {
		// The larger bodies are stored apart from their messages.
		o := order{body: strconv.Itoa(i) + strings.Repeat(" é", 200*i), color: fmt.Sprint("color ", i)}
		const attribute = "MessageAttributes.entry.1."
		params := []string{attribute + "Name", "color", attribute + "Value.DataType", "String", attribute + "Value.StringValue", o.color}
		if strings.HasSuffix(queue, ".fifo") {
			params = append(params, "MessageGroupId", "g", "MessageDeduplicationId", strconv.Itoa(i))
		}
		_, err := c.Publish(queue, o.body, params...)
		must(t, err)
		sent = append(sent, o)
	}
	return sent
}

func testRepeat(t *testing.T, n *harness.Node, protocol string) {
	const repeats = 12
	queue := protocol + "-repeats"
	harness.CLI(t, n, "queue", "create", queue, "--history", "1h")
	next := orderConsumers[protocol](t, n, queue)
	must(t, sendRepeated(harness.DialSTOMP(t, n.STOMP), queue, "tick", repeats, 10*time.Millisecond))
	for i := range 1 + repeats {
		got, ack, err := next()
		if err != nil || got != (order{"tick", "red"}) {
			t.Fatalf("run %d = %q, error %v", i, got, err)
		}
		must(t, ack())
	}
	if left := listSchedules(t, n); len(left) > 0 {
		t.Errorf("schedules after the last run = %+v, want none", left)
	}
	awaitEntries(t, n, queue, 1+repeats)
	if left := exportQueue(t, n, queue); len(left) > 0 {
		t.Errorf("the schedule ran %d times too often", len(left))
	}
}

// sendRepeated sends a red order that arrives after one period, and then repeats.
func sendRepeated(c *harness.STOMPClient, queue, body string, repeats int, period time.Duration) error {
	ms := fmt.Sprint(period.Milliseconds())
	return c.Do("SEND", body, "destination", "/queue/"+queue, "color", "red",
		"AMQ_SCHEDULED_DELAY", ms, "AMQ_SCHEDULED_PERIOD", ms, "AMQ_SCHEDULED_REPEAT", strconv.Itoa(repeats))
}

// testSharedRate lets a consumer on each protocol take its share of a backlog. A policy must give the queue a history and
// a rate of 50/s. A busy machine only delays messages, so it cannot break the limit.
func testSharedRate(t *testing.T, n *harness.Node, queue string) {
	const share, perSecond, burst = 30, 50, 56 // the batches of SQS may use a second's allowance at once
	harness.CLI(t, n, "queue", "create", queue)
	var consumers []nextOrder
	for _, connect := range orderConsumers {
		consumers = append(consumers, connect(t, n, queue))
	}
	sender := harness.DialSTOMP(t, n.STOMP)
	sender.Must(t, "BEGIN", "", "transaction", "backlog")
	for i := range len(consumers) * (share + orderBatch) { // consumers prefetch more than they take
		sender.Must(t, "SEND", strconv.Itoa(i), "destination", "/queue/"+queue, "transaction", "backlog", "color", "red")
	}
	began := time.Now()
	sender.Must(t, "COMMIT", "", "transaction", "backlog")

	var total atomic.Int64
	var consuming sync.WaitGroup
	for _, next := range consumers {
		consuming.Go(func() {
			for range share {
				_, ack, err := next()
				count := total.Add(1)
				if elapsed := time.Since(began); err != nil || float64(count) > burst+perSecond*elapsed.Seconds() {
					t.Errorf("message %d arrived after %v, error %v", count, elapsed, err)
					return
				}
				if err := ack(); err != nil {
					t.Error(err)
				}
			}
		})
	}
	consuming.Wait()
	t.Logf("%d messages arrived in %v", total.Load(), time.Since(began))
	awaitEntries(t, n, queue, len(consumers)*share)
}

// exported is a line from "queue export".
type exported struct {
	ID, Body   string
	EnqueuedAt time.Time `json:"enqueued_at"`
	Finished   adminapi.Finished
}

// exportLines returns the output of "queue export" without its summary.
func exportLines(t *testing.T, n *harness.Node, args ...string) []string {
	t.Helper()
	lines := strings.Split(harness.CLI(t, n, append([]string{"queue", "export"}, args...)...), "\n")
	return slices.DeleteFunc(lines, func(line string) bool { return !strings.HasPrefix(line, "{") })
}

func exportQueue(t *testing.T, n *harness.Node, args ...string) []exported {
	t.Helper()
	lines := exportLines(t, n, args...)
	all := make([]exported, len(lines))
	for i, line := range lines {
		must(t, json.Unmarshal([]byte(line), &all[i]))
	}
	return all
}

// awaitEntries returns a history that must have one entry for each of count messages. It waits because MQTT does not
// confirm an acknowledgement.
func awaitEntries(t *testing.T, n *harness.Node, queue string, count int) (entries []exported) {
	t.Helper()
	err := harness.Eventually(clusterTimeout, func() (bool, error) {
		entries = exportQueue(t, n, queue, "--history")
		return len(entries) >= count, nil
	})
	ids := map[string]bool{}
	for _, e := range entries {
		ids[e.ID] = true
	}
	if err != nil || len(entries) != count || len(ids) != count {
		t.Fatalf("the history of %s has %d entries for %d messages, want %d", queue, len(entries), len(ids), count)
	}
	return entries
}

func listSchedules(t *testing.T, n *harness.Node) (all []adminapi.Schedule) {
	t.Helper()
	must(t, json.Unmarshal([]byte(harness.CLI(t, n, "schedule", "ls", "-o", "json")), &all))
	return all
}

// describeStored returns the definitions, the schedules, and each queue's effective settings and history.
func describeStored(t *testing.T, n *harness.Node) []string {
	t.Helper()
	lines := strings.Split(harness.CLI(t, n, "definitions", "export")+harness.CLI(t, n, "schedule", "ls", "-o", "json"), "\n")
	queues := []string{"paced"}
	for _, protocol := range slices.Sorted(maps.Keys(orderConsumers)) {
		queues = append(queues, protocol, protocol+".fifo")
	}
	for _, queue := range queues {
		var q struct {
			Effective json.RawMessage `json:"effective_settings"`
		}
		_, body, err := harness.Get(t, "http://"+n.Admin+"/api/v1/queues/"+queue)
		must(t, err)
		must(t, json.Unmarshal(body, &q))
		lines = append(lines, queue+" "+string(q.Effective))
		lines = append(lines, exportLines(t, n, queue, "--history")...)
	}
	return lines
}

// requireSameLines reports the first difference.
func requireSameLines(t *testing.T, what string, got, want []string) {
	t.Helper()
	for i := range min(len(got), len(want)) {
		if got[i] != want[i] {
			t.Fatalf("%s, line %d of %d is\n%.1000s\nwant, of %d,\n%.1000s", what, i+1, len(got), got[i], len(want), want[i])
		}
	}
	if len(got) != len(want) {
		t.Fatalf("%s, there are %d lines, want %d", what, len(got), len(want))
	}
}
