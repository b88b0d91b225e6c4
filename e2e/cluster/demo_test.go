package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// Timeouts and message count for the demo tests.
const (
	demoStartTimeout    = 90 * time.Second
	demoFailoverTimeout = time.Minute
	demoMessages        = 50
)

// demo is a "broker cluster demo" process, which runs three nodes for each shard.
type demo struct {
	t      *testing.T
	cmd    *exec.Cmd
	log    *harness.LogBuffer
	nodes  map[string]demoNode // by role; outside shard 0, the role is followed by the shard, as in "primary1"
	exited chan struct{}
}

// demoNode is one entry in the file where the demo lists its nodes and their addresses.
type demoNode struct {
	Node, Role, SQS, STOMP, MQTT, Admin string
	PID, Shard                          int
}

// startDemo starts a demo with its data in dir and waits until it is up.
func startDemo(t *testing.T, dir string, args ...string) *demo {
	t.Helper()
	ports := filepath.Join(t.TempDir(), "ports.json")
	d := &demo{t: t, log: new(harness.LogBuffer), nodes: map[string]demoNode{}, exited: make(chan struct{})}
	d.cmd = exec.Command(os.Getenv(harness.BrokerVariable), append([]string{"cluster", "demo", "--data", dir, "--ports-file", ports}, args...)...)
	d.cmd.Stdout, d.cmd.Stderr = d.log, d.log
	if err := d.cmd.Start(); err != nil {
		t.Fatalf("start the demo: %v", err)
	}
	go func() { _ = d.cmd.Wait(); close(d.exited) }()
	t.Cleanup(func() { d.stop() })
	var nodes []demoNode
	err := harness.Eventually(demoStartTimeout, func() (bool, error) {
		select {
		case <-d.exited:
			return false, errors.New("the demo exited")
		default:
		}
		b, err := os.ReadFile(ports)
		if err != nil {
			return false, nil
		}
		return true, json.Unmarshal(b, &nodes)
	})
	if err != nil {
		t.Fatalf("the demo did not come up: %v\n%s", err, d.log)
	}
	want := []string{"primary", "standby", "witness"}
	for _, n := range nodes {
		if n.Shard > 0 {
			n.Role += fmt.Sprint(n.Shard)
			want = append(want, n.Role)
		}
		if _, known := d.nodes[n.Role]; known || n.PID == 0 || n.Admin == "" {
			t.Fatalf("the demo lists the nodes %+v, want each to have a unique role, a PID and an admin address", nodes)
		}
		d.nodes[n.Role] = n
	}
	if got := slices.Sorted(maps.Keys(d.nodes)); !slices.Equal(got, slices.Sorted(slices.Values(want))) {
		t.Fatalf("roles = %q, want primary, standby and witness", got)
	}
	return d
}

// stop sends SIGTERM to the demo and returns its exit code.
func (d *demo) stop() int {
	if err := d.cmd.Process.Signal(syscall.SIGTERM); err != nil && !errors.Is(err, os.ErrProcessDone) {
		d.t.Errorf("signal the demo: %v", err)
	}
	select {
	case <-d.exited:
	case <-time.After(harness.StopTimeout):
		d.t.Errorf("the demo is still running %v after SIGTERM\n%s", harness.StopTimeout, d.log)
		_ = d.cmd.Process.Kill()
		<-d.exited
	}
	return d.cmd.ProcessState.ExitCode()
}

// awaitPortClosed waits until addr refuses connections.
func awaitPortClosed(t *testing.T, addr string) {
	t.Helper()
	err := harness.Eventually(harness.StopTimeout, func() (bool, error) {
		c, err := net.Dial("tcp", addr)
		if err == nil {
			c.Close()
		}
		return err != nil, nil
	})
	if err != nil {
		t.Errorf("%s still accepts connections: %v", addr, err)
	}
}

// clusterCommand runs a "broker cluster" subcommand and returns its exit code and output.
func clusterCommand(t *testing.T, admin string, args ...string) (int, string) {
	t.Helper()
	cmd := exec.Command(os.Getenv(harness.BrokerVariable), append([]string{"cluster", "--admin", admin}, args...)...)
	out, err := cmd.CombinedOutput()
	if exit := (*exec.ExitError)(nil); err != nil && !errors.As(err, &exit) {
		t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), string(out)
}

// drainThrough consumes messages from the SQS listener at addr until it has seen every body in the wanted set. It
// retries failed requests, because the cluster may temporarily have no primary.
func drainThrough(t *testing.T, addr, queue string, wanted map[string]bool) {
	t.Helper()
	var client *harness.SQSClient
	var last error
	err := harness.Eventually(demoFailoverTimeout, func() (bool, error) {
		if client == nil {
			if client, last = harness.TryDialSQS(t, addr); last != nil {
				client = nil
				return false, nil
			}
		}
		got, err := client.Receive(queue, 10, 1)
		for _, m := range got {
			if err = client.Delete(queue, m.ReceiptHandle); err != nil {
				break
			}
			delete(wanted, m.Body)
		}
		if err != nil {
			client, last = nil, err
		}
		return len(wanted) == 0, nil
	})
	if err != nil {
		t.Fatalf("%d acknowledged messages were not received: %v; last error: %v", len(wanted), err, last)
	}
}

func TestDemoSurvivesFailover(t *testing.T) {
	tier.Integration(t)
	dir := filepath.Join(t.TempDir(), "demo")
	d := startDemo(t, dir)
	primary, standby, witness := d.nodes["primary"], d.nodes["standby"], d.nodes["witness"]
	if witness.SQS+witness.STOMP+witness.MQTT != "" || standby.SQS == "" || standby.STOMP == "" || standby.MQTT == "" {
		t.Errorf("want client listeners on the standby and none on the witness, got %+v", d.nodes)
	}
	if info, err := os.Stat(filepath.Join(dir, "secret")); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("secret file: %v, %v; want mode 0600", info, err)
	}
	if code, out := clusterCommand(t, witness.Admin, "status"); code != 0 || !strings.Contains(out, "primary "+primary.Node+", ") {
		t.Errorf("cluster status exited with code %d, want code 0 and output that names the primary; output: %s", code, out)
	}

	// Send through the standby and receive from the primary.
	viaStandby, viaPrimary := harness.DialSQS(t, &harness.Node{T: t, SQS: standby.SQS}), harness.DialSQS(t, &harness.Node{T: t, SQS: primary.SQS})
	queue := viaStandby.CreateQueue(t, "orders", map[string]string{"VisibilityTimeout": "5"})
	if _, err := viaStandby.Send(harness.SQSSend{QueueUrl: queue, MessageBody: "first"}); err != nil {
		t.Fatal(err)
	}
	got, err := viaPrimary.Receive(queue, 1, 10)
	if err != nil || len(got) != 1 || got[0].Body != "first" {
		t.Fatalf("receive from the primary: got %+v, error %v; want one message with body \"first\"", got, err)
	}
	if err := viaStandby.Delete(queue, got[0].ReceiptHandle); err != nil {
		t.Fatal(err)
	}

	wanted := map[string]bool{}
	for i := range demoMessages {
		body := fmt.Sprint("message ", i)
		if _, err := viaPrimary.Send(harness.SQSSend{QueueUrl: queue, MessageBody: body}); err != nil {
			t.Fatal(err)
		}
		wanted[body] = true
	}
	if err := syscall.Kill(primary.PID, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	drainThrough(t, standby.SQS, queue, wanted)
	err = harness.Eventually(harness.StopTimeout, func() (bool, error) {
		return strings.Contains(d.log.String(), "node "+primary.Node+" exited: signal: killed"), nil
	})
	if err != nil {
		t.Errorf("the demo did not report the killed node: %v\n%s", err, d.log)
	}
	code, out := clusterCommand(t, standby.Admin, "status")
	if code != 1 || !strings.Contains(out, "primary "+standby.Node+", ") || !strings.Contains(out, "degraded: "+primary.Node+" cannot be reached") {
		t.Errorf("cluster status exited with code %d, want code 1 and output that names the new primary and the unreachable node; output: %s", code, out)
	}
	checkDemoRestart(t, d, dir, queue)
}

// checkDemoRestart restarts a demo cluster whose primary was killed. The nodes must keep their addresses and data, and
// a handover must work.
func checkDemoRestart(t *testing.T, d *demo, dir, queue string) {
	t.Helper()
	standby := d.nodes["standby"]
	client, err := harness.TryDialSQS(t, standby.SQS)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := client.Send(harness.SQSSend{QueueUrl: queue, MessageBody: "kept"}); err != nil {
		t.Fatal(err)
	}
	if code := d.stop(); code != 0 {
		t.Errorf("the demo exited with code %d, want 0\n%s", code, d.log)
	}
	for _, n := range d.nodes {
		awaitPortClosed(t, n.Admin)
	}
	again := startDemo(t, dir)
	addrs := func(d *demo) map[string]string {
		m := map[string]string{}
		for _, n := range d.nodes {
			m[n.Node] = n.SQS + n.STOMP + n.MQTT + n.Admin
		}
		return m
	}
	if got, want := addrs(again), addrs(d); !maps.Equal(got, want) {
		t.Errorf("addresses after restart = %v, want %v", got, want)
	}
	for _, n := range []demoNode{again.nodes["primary"], again.nodes["standby"]} {
		res, err := http.Get("http://" + n.Admin + "/api/v1/queues/orders")
		if err != nil {
			t.Fatal(err)
		}
		var q struct{ Stats struct{ Messages int } }
		err = json.NewDecoder(res.Body).Decode(&q)
		res.Body.Close()
		if err != nil || q.Stats.Messages != 1 {
			t.Errorf("node %s has %d messages, want 1 (%v)", n.Node, q.Stats.Messages, err)
		}
	}
	drainThrough(t, again.nodes["standby"].SQS, queue, map[string]bool{"kept": true})
	code, out := clusterCommand(t, again.nodes["standby"].Admin, "handover", "-o", "name")
	if code != 0 || !strings.Contains(out, again.nodes["standby"].Node+"\n") {
		t.Errorf("handover exited with code %d, want code 0 and output that names the former standby; output: %s", code, out)
	}
}

func TestDemoMessagesCrossShards(t *testing.T) {
	tier.Integration(t)
	d := startDemo(t, filepath.Join(t.TempDir(), "demo"), "--shards", "2")
	home, other := d.nodes["standby"], d.nodes["standby1"]

	sender := harness.DialSQS(t, &harness.Node{T: t, SQS: other.SQS})
	queue := sender.CreateQueue(t, "orders", nil)
	sender.CreateQueue(t, "orders.fifo", map[string]string{"FifoQueue": "true"})
	for name, want := range map[string]bool{"orders": true, "orders.fifo": false} {
		_, body, err := harness.Get(t, "http://"+home.Admin+"/api/v1/queues/"+name)
		if err != nil || strings.Contains(string(body), `"shards":"all"`) != want {
			t.Errorf("queue %s should be on all shards: %t; its description is %s (error %v)", name, want, body, err)
		}
	}
	if _, err := sender.Send(harness.SQSSend{QueueUrl: queue, MessageBody: "far"}); err != nil {
		t.Fatal(err)
	}
	drainThrough(t, home.SQS, queue, map[string]bool{"far": true})

	subscriber := harness.DialMQTT(t, home.MQTT, harness.MQTTSession{ID: "subscriber"})
	subscriber.Subscribe(t, "news", 1)
	harness.DialMQTT(t, other.MQTT, harness.MQTTSession{ID: "publisher"}).MustPublish(t, harness.Publication{Topic: "news", Body: "hello", QoS: 1})
	if got := subscriber.Next(t); string(got.Payload) != "hello" {
		t.Errorf("received %q, want hello", got.Payload)
	}
	if code := d.stop(); code != 0 {
		t.Errorf("the demo exited with code %d, want 0\n%s", code, d.log)
	}
}

func TestDemoNodesExitWithParent(t *testing.T) {
	tier.Integration(t)
	if runtime.GOOS != "linux" {
		t.Skip("only Linux kills the children of a process that is killed")
	}
	d := startDemo(t, filepath.Join(t.TempDir(), "demo"))
	if err := d.cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	<-d.exited
	for _, n := range d.nodes {
		awaitPortClosed(t, n.Admin)
	}
}
