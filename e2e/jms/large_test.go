package jms

import (
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

const (
	largeBytes  = 100 << 20
	largeMemory = 64 * largeBytes // the documented minimum
)

func largeArgs(more ...string) []string {
	return append([]string{"--max-message-size", strconv.Itoa(largeBytes), "--memory-limit", strconv.Itoa(largeMemory)}, more...)
}

// largeBody returns a body that the store cannot compress.
func largeBody() string {
	b := make([]byte, largeBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return string(b)
}

func wantLarge(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Fatalf("the %d bytes that arrived differ from the %d that were sent", len(got), len(want))
	}
}

// settleLarge receives a message over STOMP, checks its body and responds with ACK or NACK.
func settleLarge(t *testing.T, n *harness.Node, queue, body, command string) {
	t.Helper()
	c := harness.DialSTOMP(t, n.STOMP)
	c.Subscribe(t, queue, "client-individual")
	m := c.Next(t)
	wantLarge(t, m.Body, body)
	c.Must(t, command, "", "id", m.Headers["ack"])
	c.Must(t, "DISCONNECT", "")
}

// deadLetterAndRedrive takes the message in the queue "jobs" to the queue "dead" and back.
func deadLetterAndRedrive(t *testing.T, n *harness.Node, body string) {
	t.Helper()
	settleLarge(t, n, "jobs", body, "NACK")
	await(t, "the dead letter", func() bool { return pipeCLI(t, n, "", "queue", "peek", "dead", "-o", "name") != "" })
	harness.CLI(t, n, "queue", "redrive", "dead", "--wait")
}

func createJobs(t *testing.T, n *harness.Node, args ...string) {
	t.Helper()
	harness.CLI(t, n, append([]string{"queue", "create", "dead"}, args...)...)
	harness.CLI(t, n, append([]string{"queue", "create", "jobs", "--dead-letter-queue", "dead", "--dead-letter-max-receives", "1"}, args...)...)
}

// pipeCLI runs a command with the given standard input, and returns its standard output.
func pipeCLI(t *testing.T, n *harness.Node, input string, args ...string) string {
	t.Helper()
	var stdout, stderr strings.Builder
	cmd := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), args...)
	cmd.Env = append(os.Environ(), "BROKER_ADMIN=http://"+n.Admin)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &stdout, &stderr
	if err := cmd.Run(); err != nil {
		t.Fatalf("broker %q: %v\n%s", args, err, &stderr)
	}
	return stdout.String()
}

// checkPeak fails if the node has ever exceeded largeMemory. It returns the node's peak in MiB.
func checkPeak(t testing.TB, n *harness.Node) float64 {
	t.Helper()
	usage, err := harness.ProcessMemory(n.PID())
	if err != nil {
		tier.Unavailable(t, "cannot measure memory: %v", err)
	}
	t.Logf("peak memory: %d MiB", usage.Peak>>20)
	if usage.Peak > largeMemory {
		t.Errorf("the peak exceeds %d MiB", largeMemory>>20)
	}
	return float64(usage.Peak >> 20)
}

func TestLargeMessageOnEveryProtocol(t *testing.T) {
	tier.Slow(t)
	n, body := harness.StartNode(t, harness.WithAllProtocols(largeArgs("--data", t.TempDir())...)...), largeBody()
	t.Run("stomp", func(t *testing.T) {
		c := harness.DialSTOMP(t, n.STOMP)
		c.Must(t, "SEND", body, "destination", "/queue/stomp")
		settleLarge(t, n, "stomp", body, "ACK")
		if c.Do("SEND", body+"x", "destination", "/queue/stomp") == nil {
			t.Error("a body above max_message_size was accepted")
		}
	})
	t.Run("mqtt", func(t *testing.T) {
		early := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "early", Expiry: 600, NoKeepAlive: true})
		early.Subscribe(t, "large", 1)
		late := harness.DialMQTT(t, n.MQTT, harness.MQTTSession{ID: "late", NoKeepAlive: true})
		late.MustPublish(t, harness.Publication{Topic: "large", Body: body, QoS: 1, Retain: true})
		wantLarge(t, string(early.Next(t).Payload), body)
		late.Subscribe(t, "large", 0)
		wantLarge(t, string(late.Next(t).Payload), body)
	})
	t.Run("rest", func(t *testing.T) {
		zeros := strings.Repeat("\x00", largeBytes) // valid UTF-8, but six times as long in a JSON string
		harness.CLI(t, n, "queue", "create", "rest")
		harness.CLI(t, n, "queue", "create", "imported")
		pipeCLI(t, n, zeros, "pub", "rest")
		pipeCLI(t, n, pipeCLI(t, n, "", "queue", "export", "rest"), "queue", "import", "imported")
		wantLarge(t, pipeCLI(t, n, "", "receive", "imported"), zeros+"\n")
	})
	for client, url := range map[string]string{"client6": brokerURL(n), "qpid2": amqpURL(n)} {
		t.Run(client, func(t *testing.T) {
			cmd := compile(t, client, "Qpid.java", "Large.java").command(t.Context(), "-Xmx2g", "Large", url, strconv.Itoa(largeBytes))
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v\n%s", err, out)
			}
		})
	}
	checkPeak(t, n)
}

// The backup is restored on a node whose size limit and memory are too low to accept the messages.
func TestLargeMessageOutlivesItsSetting(t *testing.T) {
	tier.Slow(t)
	n, body := startBroker(t, largeArgs()...), largeBody()
	createJobs(t, n)
	harness.DialSTOMP(t, n.STOMP).Must(t, "SEND", body, "destination", "/queue/jobs")
	archive, dir := filepath.Join(t.TempDir(), "backup.tar"), filepath.Join(t.TempDir(), "data")
	harness.CLI(t, n, "backup", "download", archive)
	checkPeak(t, n)
	n.Kill()
	pipeCLI(t, n, "", "restore", archive, "--data", dir)
	n = harness.StartNode(t, "--data", dir, "--memory-limit", "1GiB")
	deadLetterAndRedrive(t, n, body)
	settleLarge(t, n, "jobs", body, "ACK")
	checkPeak(t, n)
}

// The message enters through a standby of shard 0, so it crosses the relay and a shard link.
func TestLargeMessageSurvivesAFailover(t *testing.T) {
	tier.Slow(t)
	body := largeBody()
	c := harness.StartShards(t, 2, largeArgs("--cluster-log-size", "1GiB")...)
	entry, primary := c.Shards[0].Standby().Node, c.Shards[1].Primary()
	createJobs(t, entry, "--shards", "1")
	harness.DialSTOMP(t, entry.STOMP).Must(t, "SEND", body, "destination", "/queue/jobs")
	deadLetterAndRedrive(t, entry, body)
	for _, m := range c.Brokers() {
		checkPeak(t, m.Node)
		if strings.Contains(m.Log.String(), "no longer the primary") {
			t.Errorf("node %s lost its lease:\n%s", m.Name, m.Log)
		}
	}
	primary.Kill()
	successor := c.Shards[1].Primary(primary)
	settleLarge(t, successor.Node, "jobs", body, "ACK")
	checkPeak(t, successor.Node)
}

// BenchmarkLargeMessage reports the primary's peak memory, and the longest small send to another queue meanwhile.
func BenchmarkLargeMessage(b *testing.B) {
	b.Run("standalone", func(b *testing.B) {
		ports := filepath.Join(b.TempDir(), "ports.json")
		n := harness.SpawnCommand(b, slices.Concat([]string{os.Getenv(harness.BrokerVariable), "serve"}, largeArgs(
			"--data", b.TempDir(), "--ports-file", ports, "--frontends", "stomp",
			"--stomp-listen", "127.0.0.1:0", "--stomp-ws-listen", "127.0.0.1:0", "--admin-listen", "127.0.0.1:0")))
		n.AwaitListeners(ports)
		benchmarkLarge(b, n)
	})
	b.Run("cluster", func(b *testing.B) {
		benchmarkLarge(b, harness.StartShards(b, 1, largeArgs("--cluster-log-size", "2GiB")...).Shards[0].Primary().Node)
	})
}

func benchmarkLarge(b *testing.B, n *harness.Node) {
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	dial := func() *harness.STOMPClient {
		conn, err := net.Dial("tcp", n.STOMP)
		check(err)
		b.Cleanup(func() { _ = conn.Close() })
		c, err := harness.ConnectSTOMP(conn)
		check(err)
		return c
	}
	large, small, body := dial(), dial(), largeBody()
	check(large.Do("SUBSCRIBE", "", "id", "1", "destination", "/queue/large"))
	var longest time.Duration
	for b.Loop() {
		done := make(chan error, 1)
		go func() {
			large.Buffered = nil
			err := large.Do("SEND", body, "destination", "/queue/large")
			if err == nil && large.Buffered == nil {
				_, err = large.Read()
			}
			done <- err
		}()
		for ; len(done) == 0; time.Sleep(5 * time.Millisecond) {
			began := time.Now()
			check(small.Do("SEND", "x", "destination", "/queue/small"))
			longest = max(longest, time.Since(began))
		}
		check(<-done)
	}
	b.ReportMetric(checkPeak(b, n), "peak-MiB")
	b.ReportMetric(float64(longest.Milliseconds()), "other-queue-ms")
}
