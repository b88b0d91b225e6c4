package monitoring

import (
	"crypto/rand"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
)

// TestPrometheusMonitorsRealBrokers has one Prometheus scrape a three-node cluster named "trio" and a standalone broker
// named "solo". Both have the same queues, so a query that mixed them up would give wrong results.
func TestPrometheusMonitorsRealBrokers(t *testing.T) {
	requireConformance(t)
	dir := t.TempDir()
	check(t, exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), "init", dir).Run())
	args := []string{
		"--tls-cert", filepath.Join(dir, "server.pem"), "--tls-key", filepath.Join(dir, "server-key.pem"),
		"--max-connections", "3", // the three connections of a workload
	}
	primary, standby, witness := startCluster(t, args)
	solo := harness.StartNode(t, harness.WithAllProtocols(append(args, "--data", t.TempDir())...)...)
	p := startPrometheus(t, map[string][]*harness.Node{"trio": {primary, standby, witness}, "solo": {solo}})
	workloads := []*workload{startWorkload(t, standby), startWorkload(t, solo)}
	underLoad := func(f func() error) {
		t.Helper()
		await(t, func() error {
			for _, w := range workloads {
				w.exchange(t)
			}
			return f()
		})
	}

	t.Log("healthy brokers have no alerts")
	underLoad(func() error {
		if !p.hasData("count(count_over_time(broker_queues[1m]) >= 5) == 2") {
			return errors.New("the serving nodes have not been scraped five times")
		}
		return wantAlerts(p)
	})

	t.Log("every query returns data once each kind of error has occurred")
	underLoad(func() error {
		for _, w := range workloads {
			w.provokeErrors(t)
		}
		return errors.Join(checkDashboard(p, "trio"), checkDashboard(p, "solo"), checkAlertMetrics(p))
	})
	var remaining []string
	for _, cluster := range []string{"solo", "trio"} {
		remaining = append(remaining, cluster+":ConnectionsRefused", cluster+":DeadLetters", cluster+":MessagesDiscarded")
	}
	await(t, func() error { return wantAlerts(p, remaining...) })

	t.Log("the standby takes over from the killed primary")
	primary.Kill()
	remaining = append(remaining, "trio:NodeDown", "trio:ClusterProblems")
	await(t, func() error { return wantAlerts(p, append(remaining, "trio:NoRedundancy")...) })

	t.Log("the cluster loses its quorum, and the standalone broker stops")
	witness.Kill()
	solo.Kill()
	await(t, func() error { return wantAlerts(p, append(remaining, "trio:NoPrimary", "solo:Down")...) })
}

func TestPrometheusMonitorsShards(t *testing.T) {
	requireConformance(t)
	c := harness.StartShards(t, 2)
	var nodes []*harness.Node
	for _, s := range c.Shards {
		for _, m := range s.Members {
			nodes = append(nodes, m.Node)
		}
	}
	p := startPrometheus(t, map[string][]*harness.Node{"sharded": nodes})
	harness.CLI(t, nodes[0], "queue", "create", "orders", "--shards", "all")
	for _, s := range c.Shards {
		harness.CLI(t, s.Primary().Node, "pub", "orders", "hello")
		harness.DialSTOMP(t, s.Primary().STOMP).Subscribe(t, "orders", "client-individual", "selector", "color = 'none'")
	}
	expand := strings.NewReplacer("$__rate_interval", "1m", "$cluster", "sharded", "$queue", ".*")
	await(t, func() (err error) {
		for _, panel := range readDashboard(t).Panels {
			for _, target := range panel.Targets {
				query := expand.Replace(target.Expr)
				if regexp.MustCompile(`broker_messages_stored|broker_queue_consumers|topk.*"ready"`).MatchString(query) {
					query += " == 2" // one on each shard
				} else if !isShardQuery(query) {
					continue
				}
				if !p.hasData(query) {
					err = errors.Join(err, fmt.Errorf("panel %q has no data for %s", panel.Title, query))
				}
			}
		}
		return errors.Join(err, wantAlerts(p))
	})

	c.Shards[1].Primary().Kill()
	c.Shards[1].Members[2].Kill()
	await(t, func() error {
		return wantAlerts(p, "sharded:NodeDown", "sharded:ClusterProblems", "sharded:NoPrimary", "sharded:ShardUnreachable")
	})
}

func TestPrometheusMonitorsBridges(t *testing.T) {
	requireConformance(t)
	config := filepath.Join(t.TempDir(), "broker.yaml")
	const unreachable = `bridge: { site: eu, remotes: [{ name: us, urls: ["amqp://127.0.0.1:1"], links: [{ name: a, direction: out, queue: a }] }] }`
	check(t, os.WriteFile(config, []byte(unreachable), 0o600))
	p := startPrometheus(t, map[string][]*harness.Node{"eu": {harness.StartNode(t, "--memory", "--config", config)}})
	expand := strings.NewReplacer("$__rate_interval", "1m", "$cluster", "eu")
	await(t, func() (err error) {
		for _, panel := range readDashboard(t).Panels {
			for _, target := range panel.Targets {
				if query := expand.Replace(target.Expr); isBridgeQuery(query) && !p.hasData(query) {
					err = errors.Join(err, fmt.Errorf("panel %q has no data for %s", panel.Title, query))
				}
			}
		}
		return errors.Join(err, wantAlerts(p, "eu:BridgeLinkDown"))
	})
}

func TestPrometheusMonitorsADatabase(t *testing.T) {
	requireConformance(t)
	dir := t.TempDir()
	settings := fmt.Sprintf("cluster: { database_url_file: %q, secret_file: %q }", filepath.Join(dir, "url"), filepath.Join(dir, "secret"))
	files := map[string]string{"url": postgrestest.Start(t).URL(), "secret": rand.Text() + rand.Text(), "broker.yaml": settings}
	for name, text := range files {
		check(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	addresses := clustertest.FreeAddresses(t, 1)
	n := harness.StartNode(t, "--config", filepath.Join(dir, "broker.yaml"), "--data", t.TempDir(),
		"--cluster-relay-listen=:0", "--gossip-listen", addresses[0])
	p := startPrometheus(t, map[string][]*harness.Node{"sql": {n}})
	await(t, func() (err error) {
		for _, r := range readRules(t) {
			for _, s := range selectors(r.Expr) {
				if isDatabaseQuery(s[1]) && !p.hasData(s[1]) {
					err = errors.Join(err, fmt.Errorf("%s uses the missing metric %s", r.Alert, s[1]))
				}
			}
		}
		return errors.Join(err, wantAlerts(p))
	})
}

// isDatabaseQuery reports whether a query uses metrics that only brokers on a database export.
func isDatabaseQuery(query string) bool {
	return strings.Contains(query, "broker_cluster_database_") || strings.Contains(query, "broker_cluster_checkpoint_")
}

// isBridgeQuery reports whether a query uses metrics that only a broker with a bridge exports.
func isBridgeQuery(query string) bool { return strings.Contains(query, "broker_bridge_") }

// isShardQuery reports whether a query uses metrics that only a cluster with several shards exports.
func isShardQuery(query string) bool { return strings.Contains(query, "broker_shard_") }

// wantAlerts returns an error unless exactly the given alerts are pending or firing. It ignores the two alerts that
// depend on the disk of the test machine.
func wantAlerts(p prometheus, want ...string) error {
	got := slices.DeleteFunc(p.alerts(), func(alert string) bool {
		return strings.HasSuffix(alert, ":DiskSpaceLow") || strings.HasSuffix(alert, ":SlowDisk")
	})
	if want = slices.Sorted(slices.Values(want)); !slices.Equal(got, want) {
		return fmt.Errorf("active alerts = %q, want %q", got, want)
	}
	return nil
}

// checkAlertMetrics returns an error for each metric that an alert uses but the cluster does not export.
func checkAlertMetrics(p prometheus) (err error) {
	for _, r := range readRules(p.t) {
		for _, s := range selectors(r.Expr) {
			optional := isShardQuery(s[1]) || isBridgeQuery(s[1]) || isDatabaseQuery(s[1])
			if !optional && !p.hasData(s[1]+`{leasemq_cluster="trio"}`) {
				err = errors.Join(err, fmt.Errorf("%s uses the missing metric %s", r.Alert, s[1]))
			}
		}
	}
	return err
}

// checkDashboard expands the dashboard's variables as Grafana does when the given cluster and all queues are selected.
// It returns an error for each variable or query without data.
func checkDashboard(p prometheus, cluster string) (err error) {
	d := readDashboard(p.t)
	expansions := []string{"$__rate_interval", "1m", "$cluster", cluster}
	expand := func(query string) string { return strings.NewReplacer(expansions...).Replace(query) }
	wantOption := map[string]string{"cluster": cluster, "queue": "orders"}
	for _, v := range d.Templating.List {
		if v.Type != "query" {
			continue
		}
		m := regexp.MustCompile(`^label_values\((.+), (\w+)\)$`).FindStringSubmatch(expand(v.Query))
		if m == nil {
			p.t.Fatalf("variable %s has the unsupported query %q", v.Name, v.Query)
		}
		var options []string
		p.get("label/"+m[2]+"/values", url.Values{"match[]": {m[1]}}, &options)
		if !slices.Contains(options, wantOption[v.Name]) {
			err = errors.Join(err, fmt.Errorf("variable %s offers %q, want %q", v.Name, options, wantOption[v.Name]))
		}
		if v.AllValue != "" {
			expansions = append(expansions, "$"+v.Name, v.AllValue)
		}
	}
	for _, panel := range d.Panels {
		for _, target := range panel.Targets {
			want := !isShardQuery(target.Expr) && !isBridgeQuery(target.Expr) && (cluster != "solo" || !strings.Contains(target.Expr, "broker_cluster_"))
			if query := expand(target.Expr); p.hasData(query) != want {
				err = errors.Join(err, fmt.Errorf("panel %q: has data = %v, want %v: %s", panel.Title, !want, want, query))
			}
		}
	}
	return err
}

// startCluster starts two brokers and a witness, and waits until all three are ready.
func startCluster(t *testing.T, args []string) (primary, standby, witness *harness.Node) {
	addresses := clustertest.FreeAddresses(t, 6)
	gossip, replication := addresses[:3], addresses[3:]
	var nodes []*harness.Node
	for i, name := range []string{"a", "b", "w"} {
		ports := filepath.Join(t.TempDir(), "ports.json")
		own := []string{
			"--node", name, "--data", t.TempDir(), "--ports-file", ports, "--admin-listen", "127.0.0.1:0",
			"--cluster-relay-listen=:0", "--cluster-listen", replication[i], "--gossip-listen", gossip[i], "--join", strings.Join(gossip, ","),
		}
		if name == "w" {
			own = append(own, "--witness")
		} else {
			for _, listener := range []string{"sqs", "stomp", "stomp-ws", "mqtt", "mqtt-ws", "openwire", "amqp"} {
				own = append(own, "--"+listener+"-listen", "127.0.0.1:0")
			}
		}
		n := harness.SpawnWithPrefix(t, nil, slices.Concat(own, args)...)
		n.AwaitListeners(ports)
		nodes = append(nodes, n)
	}
	for _, n := range nodes {
		await(t, func() error { return requireOK(t, "http://"+n.Admin+"/readyz") })
	}
	if requireOK(t, "http://"+nodes[0].Admin+"/primaryz") == nil {
		return nodes[0], nodes[1], nodes[2]
	}
	return nodes[1], nodes[0], nodes[2]
}

// workload holds one connection per protocol to a broker.
type workload struct {
	node   *harness.Node
	sqs    *harness.SQSClient
	stomp  *harness.STOMPClient
	mqtt   *harness.MQTTClient
	orders string // URL of the queue for the SQS traffic
}

func startWorkload(t *testing.T, n *harness.Node) *workload {
	harness.CLI(t, n, "queue", "create", "dead")
	harness.CLI(t, n, "queue", "create", "jobs", "--dead-letter-queue", "dead", "--dead-letter-max-receives", "1")
	harness.CLI(t, n, "queue", "create", "strict")
	w := &workload{
		node: n, sqs: harness.DialSQS(t, n), stomp: harness.DialSTOMP(t, n.STOMP),
		mqtt: harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "lamp", Expiry: 600}),
	}
	w.orders = w.sqs.CreateQueue(t, "orders", nil)
	w.stomp.Subscribe(t, "jobs", "client-individual")
	w.stomp.Subscribe(t, "strict", "client-individual")
	w.mqtt.Subscribe(t, "lamp", 1)
	return w
}

// exchange sends, receives and acknowledges one message on each protocol.
func (w *workload) exchange(t *testing.T) {
	_, err := w.sqs.Send(harness.SQSSend{QueueUrl: w.orders, MessageBody: "order"})
	check(t, err)
	messages, err := w.sqs.Receive(w.orders, 10, 20)
	check(t, err)
	for _, m := range messages {
		check(t, w.sqs.Delete(w.orders, m.ReceiptHandle))
	}
	w.stomp.Must(t, "SEND", "job", "destination", "/queue/jobs")
	w.stomp.Must(t, "ACK", "", "id", w.stomp.Next(t).Headers["ack"])
	w.mqtt.MustPublish(t, harness.Publication{Topic: "lamp", Body: "on", QoS: 1})
	w.mqtt.Next(t)
}

// provokeErrors causes a dead letter, a discarded message, an SQS error and a refused connection.
func (w *workload) provokeErrors(t *testing.T) {
	for _, queue := range []string{"jobs", "strict"} { // only "jobs" has a dead-letter queue
		w.stomp.Must(t, "SEND", "poison", "destination", "/queue/"+queue)
		w.stomp.Must(t, "NACK", "", "id", w.stomp.Next(t).Headers["ack"], "requeue", "false")
	}
	if w.sqs.Delete(w.orders, "invalid") == nil {
		t.Fatal("the broker accepted an invalid receipt handle")
	}
	if _, err := harness.TryDialSTOMP(t, w.node.STOMP); err == nil {
		t.Fatal("the broker accepted a connection beyond max_connections")
	}
}
