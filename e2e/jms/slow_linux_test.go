package jms

import (
	"context"
	"fmt"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// TestSlowWorkersFinishTheirBacklogs gives each client a backlog in which one early job takes minutes. A worker fails if
// it loses its connection, or does not get every job once and in order.
func TestSlowWorkersFinishTheirBacklogs(t *testing.T) {
	conformanceOnly(t)
	t.Parallel() // This test spends most of its time waiting.
	const (
		jobs     = 1000
		jobBytes = 4 << 10
		slowJob  = 3
		pause    = 3 * time.Minute
	)
	stompPython := harness.Program(t, "LEASEMQ_PYTHON_STOMP", "/usr/bin/python3")
	harness.NeedModule(t, stompPython, "stomp")
	mqttPython := harness.Program(t, "LEASEMQ_PYTHON_MQTT", "/usr/bin/python3")
	harness.NeedModule(t, mqttPython, "paho.mqtt.client")
	java := compile(t, "qpid2", "Qpid.java", "SlowWorker.java")
	script := filepath.Join("testdata", "slow_worker.py")
	n := startBrokerOnLAN(t)

	ctx, cancel := context.WithTimeout(t.Context(), pause+2*time.Minute)
	defer cancel()
	workers := map[string]*exec.Cmd{ // by queue
		"stomp-auto":       exec.CommandContext(ctx, stompPython, script, "auto", n.STOMP),
		"stomp-individual": exec.CommandContext(ctx, stompPython, script, "client-individual", n.STOMP),
		"paho":             exec.CommandContext(ctx, mqttPython, script, "mqtt", n.MQTT),
		"activemq":         java.command(ctx, "SlowWorker", brokerURL(n)),
		"qpid":             java.command(ctx, "SlowWorker", amqpURL(n)),
	}
	sender := harness.DialSTOMP(t, n.STOMP)
	for queue := range workers {
		for i := range jobs {
			body := fmt.Sprintf("%-*d", jobBytes, i)
			must(t, sender.Write(harness.EncodeSTOMP("SEND", body, "destination", "/queue/"+queue, "persistent", "true")))
		}
		await(t, "the backlog of "+queue, func() bool { return queueStats(t, n, queue).Messages == jobs })
	}

	// Parallel subtests would take turns, because of the -parallel flag.
	var running sync.WaitGroup
	for queue, cmd := range workers {
		cmd.Args = append(cmd.Args, queue, strconv.Itoa(jobs), strconv.Itoa(slowJob), fmt.Sprint(pause.Seconds()))
		running.Go(func() {
			t.Run(queue, func(t *testing.T) {
				if out, err := cmd.CombinedOutput(); err != nil {
					t.Fatalf("the worker failed: %v\n%s", err, out)
				}
				await(t, "an empty queue", func() bool { return queueStats(t, n, queue) == storedCounts{Enqueued: jobs} })
			})
		})
	}
	running.Wait()
	if got := queueStats(t, n, "replies").Messages; got != jobs {
		t.Errorf("got %d replies, want %d", got, jobs)
	}
	if t.Failed() {
		t.Logf("broker: %s", n.Log)
	}
}

// startBrokerOnLAN starts a broker with default settings behind a link with an MTU of 1,500 and send buffers of up to
// 1 MiB. On loopback, the socket buffers can hold several MiB, so that a write to a busy client does not block.
func startBrokerOnLAN(t *testing.T) *harness.Node {
	t.Helper()
	lan := harness.NewFreeLAN(t, 1)
	const limitBuffers = `echo 4096 16384 1048576 >/proc/sys/net/ipv4/tcp_wmem && exec "$@"`
	ports := filepath.Join(t.TempDir(), "ports.json")
	args := []string{"--frontends", "stomp,mqtt,openwire,amqp", "--data", t.TempDir(), "--ports-file", ports}
	args = append(args, "--dev") // allows listeners without authentication outside loopback
	for _, listener := range []string{"admin", "stomp", "mqtt", "openwire", "amqp"} {
		args = append(args, "--"+listener+"-listen", lan.Address(0)+":0")
	}
	n := harness.SpawnWithPrefix(t, []string{"ip", "netns", "exec", lan.Names[0], "sh", "-c", limitBuffers, "sh"}, args...)
	n.AwaitListeners(ports)
	return n
}
