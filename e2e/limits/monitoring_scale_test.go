package limits

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/eclipse/paho.golang/packets"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/e2e/harness"
)

const (
	monitoredQueues      = 50_000
	monitoredConnections = 10_000
	// monitoredPolicies gives some queues a shared dead-letter queue, and others a dead-letter queue of their own.
	monitoredPolicies = `[{match: "app1.>", dead_letter: {queue: DLQ, max_receives: 5}},
		{match: "app9.>", dead_letter: {queue: "{queue}-dead", max_receives: 5}}]`
)

// BenchmarkMonitoring measures a scrape and each request of the web console on a broker process with 50,000 queues and
// 10,000 connections. The target for each is 300 ms. Besides the mean latency, it reports the slowest request, which
// includes the first one, and the broker's CPU time per request.
//
//	go test ./e2e/limits -run '^$' -bench Monitoring -benchtime 20x
func BenchmarkMonitoring(b *testing.B) {
	dir := b.TempDir()
	fillQueues(b, dir)
	pid, addrs := serveData(b, dir)
	concurrently(b, monitoredConnections, func(i int) error { return subscribeIdle(b, addrs, i) })
	for _, request := range [][2]string{
		{"scrape", "/metrics"},
		{"overview", "/api/v1/overview?limit=100"},
		{"queues", "/api/v1/queues?limit=100"},
		{"search", "/api/v1/queues?limit=100&prefix=app7.q4"},
		{"queue", "/api/v1/queues/app0.q0"},
		{"consumers", "/api/v1/queues/app0.q0/consumers"},
		{"connections", "/api/v1/connections?limit=100"},
		{"connection-search", "/api/v1/connections?client_id=device9999"},
		{"sessions", "/api/v1/sessions?limit=100"},
		{"session-search", "/api/v1/sessions?client_id=device9999"},
		{"dead-letters", "/api/v1/dead-letters?limit=25"},
		{"bindings", "/api/v1/topics/bindings?limit=100"},
		{"history", "/api/v1/history"},
		{"queue-history", "/api/v1/queues/app0.q0/history"},
		{"resources", "/api/v1/resources"},
		{"policies", "/api/v1/policies"},
	} {
		b.Run(request[0], func(b *testing.B) { measureRequest(b, pid, "http://"+addrs["admin"]+request[1]) })
	}
}

func measureRequest(b *testing.B, pid int, url string) {
	cpu := func() time.Duration {
		used, err := harness.ProcessCPU(pid)
		if err != nil {
			b.Skip(err)
		}
		return used
	}
	var slowest time.Duration
	before := cpu()
	for b.Loop() {
		start := time.Now()
		res, err := http.Get(url)
		if err != nil {
			b.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if err = errors.Join(err, res.Body.Close()); err != nil || res.StatusCode != http.StatusOK {
			b.Fatalf("GET %s = %d %.200s, %v", url, res.StatusCode, body, err)
		}
		slowest = max(slowest, time.Since(start))
	}
	b.ReportMetric(slowest.Seconds()*1000, "max-ms")
	b.ReportMetric((cpu()-before).Seconds()*1000/float64(b.N), "cpu-ms/op")
}

// concurrently calls f for each number below count, and stops the benchmark if a call fails.
func concurrently(b *testing.B, count int, f func(i int) error) {
	const workers = 50
	harness.Concurrently(workers, func(first int) {
		for i := first; i < count && !b.Failed(); i += workers {
			if err := f(i); err != nil {
				b.Error(err)
			}
		}
	})
	if b.Failed() {
		b.FailNow()
	}
}

func monitoredQueue(i int) string { return fmt.Sprintf("app%d.q%d", i%10, i) }

// fillQueues creates a data directory whose queues all hold messages. A few of them are dead-letter queues.
func fillQueues(b *testing.B, dir string) {
	n, err := broker.Run(b.Context(), broker.Data(dir), broker.WithLogger(slog.New(slog.DiscardHandler)))
	if err != nil {
		b.Fatal(err)
	}
	defer n.Close()
	c := n.Client()
	concurrently(b, monitoredQueues, func(i int) error {
		name := monitoredQueue(i)
		switch {
		case i == monitoredQueues-1:
			name = "DLQ"
		case i >= monitoredQueues-200:
			name = monitoredQueue(i%1000*10+9) + "-dead"
		}
		if _, _, err := c.Declare(b.Context(), name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			return err
		}
		messages := make([]core.Message, 1+i%3)
		for j := range messages {
			messages[j].Body = []byte(strings.Repeat("x", 200))
		}
		_, err := c.Publish(b.Context(), name, messages, nil)
		return err
	})
}

// serveData starts a broker process on a data directory. It returns the process ID and the listeners' addresses.
func serveData(b *testing.B, dir string) (pid int, addrs map[string]string) {
	ports, config := filepath.Join(b.TempDir(), "ports.json"), filepath.Join(b.TempDir(), "broker.yaml")
	if err := os.WriteFile(config, []byte("policies: "+strings.Join(strings.Fields(monitoredPolicies), " ")), 0o600); err != nil {
		b.Fatal(err)
	}
	args := []string{"serve", "--config", config, "--data", dir, "--frontends", "stomp,mqtt", "--log-level", "error", "--ports-file", ports}
	for _, listener := range []string{"admin", "stomp", "stomp-ws", "mqtt", "mqtt-ws"} {
		args = append(args, "--"+listener+"-listen", "127.0.0.1:0")
	}
	cmd := exec.CommandContext(b.Context(), os.Getenv(harness.BrokerVariable), args...)
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = cmd.Wait() }) // the end of the benchmark's context kills the process
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) {
		text, err := os.ReadFile(ports)
		return err == nil && json.Unmarshal(text, &addrs) == nil, nil
	}); err != nil {
		b.Fatalf("the broker did not start: %v", err)
	}
	return cmd.Process.Pid, addrs
}

// subscribeIdle opens connection number i. An even number subscribes to a queue over STOMP and acknowledges nothing. An
// odd number is a persistent MQTT session with one subscription.
func subscribeIdle(b *testing.B, addrs map[string]string, i int) error {
	conn, err := net.Dial("tcp", addrs[[]string{"stomp", "mqtt"}[i%2]])
	if err != nil {
		return err
	}
	b.Cleanup(func() { _ = conn.Close() })
	if i%2 == 0 {
		c, err := harness.ConnectSTOMP(conn)
		if err != nil {
			return err
		}
		return c.Do("SUBSCRIBE", "", "id", "s", "destination", "/queue/"+monitoredQueue(i), "ack", "client")
	}
	id := fmt.Sprint("device", i)
	c, err := harness.ConnectMQTT(conn, harness.MQTTSession{ID: id, Expiry: 3600})
	if err != nil {
		return err
	}
	packet := packets.NewControlPacket(packets.SUBSCRIBE)
	subscribe := packet.Content.(*packets.Subscribe)
	subscribe.PacketID, subscribe.Subscriptions = c.NextPacketID(), []packets.SubOptions{{Topic: "devices/" + id, QoS: 1}}
	if err = c.Write(packet); err == nil {
		_, err = c.Await(packets.SUBACK)
	}
	return err
}
