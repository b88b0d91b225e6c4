package clients

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"

	mqtt3 "github.com/eclipse/paho.mqtt.golang"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// testQueueWorker checks that a worker, which selects its handler by topic filter, republishes the messages of the queue
// "tasks" to the topic "done". Every second message reaches the queue through a binding.
func testQueueWorker(t *testing.T, start func(port string)) {
	const count = 10
	config := writeWorkerFile(t, "broker.yaml", "queues: {tasks: {}}\ntopics: {bindings: [{filter: devices/#, queue: tasks}]}\n")
	n := harness.StartNode(t, "--memory", "--config", config)
	sqs := harness.DialSQS(t, n)
	queue := sqs.CreateQueue(t, "tasks", nil)
	observer := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "observer"})
	observer.Subscribe(t, "done", 1)
	for i := 0; i < count; i += 2 {
		if _, err := sqs.Send(harness.SQSSend{QueueUrl: queue, MessageBody: strconv.Itoa(i)}); err != nil {
			t.Fatal(err)
		}
		observer.MustPublish(t, harness.Publication{Topic: "devices/7", Body: strconv.Itoa(i + 1), QoS: 1})
	}
	_, port, _ := net.SplitHostPort(n.MQTT)
	start(port)
	for i := range count {
		if got := string(observer.Next(t).Payload); got != strconv.Itoa(i) {
			t.Fatalf("got the result %q, want %d", got, i)
		}
	}
}

func writeWorkerFile(t *testing.T, name, text string) string {
	path := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// startWorker runs a program until the test ends.
func startWorker(t *testing.T, name string, args ...string) {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
}

func TestMQTTQueueWorkerPython(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	python := harness.Program(t, "LEASEMQ_PYTHON_MQTT", "/usr/bin/python3")
	harness.NeedModule(t, python, "paho.mqtt.client")
	for _, version := range []string{"4", "5"} {
		t.Run(version, func(t *testing.T) {
			testQueueWorker(t, func(port string) {
				startWorker(t, python, filepath.Join("testdata", "python", "mqtt_worker.py"), port, version)
			})
		})
	}
}

func TestMQTTQueueWorkerGo(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	testQueueWorker(t, func(port string) {
		c := mqtt3.NewClient(mqtt3.NewClientOptions().AddBroker("tcp://127.0.0.1:" + port))
		// Subscribe would register a handler for the topic "tasks", because it removes the prefix.
		c.AddRoute("$queue/tasks", func(c mqtt3.Client, m mqtt3.Message) { c.Publish("done", 1, false, m.Payload()) })
		if token := c.Connect(); !token.WaitTimeout(harness.MQTTTimeout) || token.Error() != nil {
			t.Fatalf("connect: %v", token.Error())
		}
		t.Cleanup(func() { c.Disconnect(100) })
		c.Subscribe("$queue/tasks", 1, nil)
	})
}

const nodeREDFlow = `[
	{"id": "flow", "type": "tab"},
	{"id": "leasemq", "type": "mqtt-broker", "broker": "127.0.0.1", "port": %q, "protocolVersion": %q, "cleansession": true},
	{"id": "in", "type": "mqtt in", "z": "flow", "x": 1, "y": 1, "broker": "leasemq", "topic": "$queue/tasks", "qos": "1", "wires": [["out"]]},
	{"id": "out", "type": "mqtt out", "z": "flow", "x": 2, "y": 1, "broker": "leasemq", "topic": "done", "qos": "1", "wires": []}
]`

func TestMQTTQueueWorkerNodeRED(t *testing.T) {
	script := os.Getenv("LEASEMQ_NODE_RED")
	if script == "" {
		t.Skip("requires LEASEMQ_NODE_RED; run .ci/node-red")
	}
	node := harness.Program(t, "LEASEMQ_NODE", "node")
	for _, version := range []string{"4", "5"} {
		t.Run(version, func(t *testing.T) {
			testQueueWorker(t, func(port string) {
				flow := writeWorkerFile(t, "flows.json", fmt.Sprintf(nodeREDFlow, port, version))
				settings := writeWorkerFile(t, "settings.js", "module.exports = {httpAdminRoot: false, httpNodeRoot: false}")
				startWorker(t, node, script, "--no-telemetry", "--userDir", filepath.Dir(flow), "--settings", settings, flow)
			})
		})
	}
}
