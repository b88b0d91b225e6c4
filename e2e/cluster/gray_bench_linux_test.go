package cluster

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/e2e/harness"
)

// Each benchmark in this file compares two measurements of one run, and ignores b.N. See docs/contributing/benchmarks.md.

const (
	// There is no warm-up, because its sends that are still in flight would inflate the rate of a slow link.
	floodTime = 30 * time.Second

	natsConfigVariable = "LEASEMQ_PLAIN_NATS_CONFIG"
)

// reportRatio reports two measurements and returns their ratio. It also logs them, because a benchmark that fails prints
// no metrics.
func reportRatio(b *testing.B, unit string, got, reference float64) float64 {
	b.Helper()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(got, unit)
	b.ReportMetric(reference, "reference-"+unit)
	b.ReportMetric(got/reference, "ratio")
	b.Logf("%.2f %s, reference %.2f %[2]s, ratio %.2[4]f", got, unit, reference, got/reference)
	return got / reference
}

// BenchmarkGraySaturation compares the throughput of one saturating producer with that of a plain NATS stream.
func BenchmarkGraySaturation(b *testing.B) {
	for _, path := range slowPaths() {
		b.Run(pathName(path), func(b *testing.B) {
			g := startGray(b, onEmbedded)
			g.setLogPaths(path)
			p := g.startProbe()
			acknowledged, stop := g.flood(math.MaxInt)
			began := time.Now()
			time.Sleep(floodTime)
			rate := floodRate(acknowledged(), began)
			stop()
			promotions := p.report("under load").promotions
			p.stop()
			g.Kill()
			b.ReportMetric(float64(promotions), "promotions")
			if ratio := reportRatio(b, "MB/s", rate, plainStreamRate(b, g.lan)); promotions > 0 || path.Mbits > 0 && ratio < 0.6 {
				b.Error("want no promotion, and a ratio of at least 0.6 on a limited link")
			}
		})
	}
}

// TestPlainNATSProcess is not a test. It is the server process that startPlainNATS starts.
func TestPlainNATSProcess(t *testing.T) {
	file := os.Getenv(natsConfigVariable)
	if file == "" {
		t.Skip("runs only as a child process")
	}
	options, err := server.ProcessConfigFile(file)
	must(t, err)
	s, err := server.NewServer(options)
	must(t, err)
	s.Start()
	s.WaitForShutdown()
}

// startPlainNATS starts three NATS servers that sync every write. Each is named after its IP address.
func startPlainNATS(b *testing.B, l *harness.LAN) {
	self, err := os.Executable()
	must(b, err)
	for i, ns := range l.Names {
		dir := b.TempDir()
		file := filepath.Join(dir, "nats.conf")
		must(b, os.WriteFile(file, fmt.Appendf(nil, `server_name: %q
			jetstream {store_dir: %q, sync_interval: always}
			cluster {name: plain, listen: "%[1]s:6222", routes: ["nats://%[3]s:6222", "nats://%[4]s:6222"]}`,
			l.Address(i), dir, l.Address((i+1)%3), l.Address((i+2)%3)), 0o600))
		harness.SpawnCommand(b, []string{"ip", "netns", "exec", ns, "env", natsConfigVariable + "=" + file, self, "-test.run=^TestPlainNATSProcess$"})
	}
}

// plainStreamRate returns the throughput in MB/s of a stream with three replicas. The producer is connected to the
// stream's leader, which is the best case.
func plainStreamRate(b *testing.B, l *harness.LAN) float64 {
	startPlainNATS(b, l)
	connect := func(host string) (js jetstream.JetStream) {
		retry(b, "connect to NATS", func() error {
			conn, err := nats.Connect(host)
			if err == nil {
				b.Cleanup(conn.Close)
				js, err = jetstream.New(conn, jetstream.WithPublishAsyncTimeout(clusterTimeout))
			}
			return err
		})
		return js
	}
	js := connect(l.Address(0))
	retry(b, "create the stream", func() error {
		ctx, cancel := context.WithTimeout(b.Context(), callTimeout)
		defer cancel()
		stream, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "flood", Replicas: 3})
		if err == nil {
			js = connect(stream.CachedInfo().Cluster.Leader)
		}
		return err
	})
	var pending []jetstream.PubAckFuture
	acknowledged, began := 0, time.Now()
	for ; time.Since(began) < floodTime; acknowledged++ {
		for len(pending) < floodWindow {
			ack, err := js.PublishAsync("flood", floodBody())
			must(b, err)
			pending = append(pending, ack)
		}
		select {
		case <-pending[0].Ok():
			pending = pending[1:]
		case err := <-pending[0].Err():
			b.Fatalf("publish to the plain stream: %v", err)
		}
	}
	return floodRate(acknowledged, began)
}

// BenchmarkGraySlowWitness slows down a witness that leads the log. It compares the median send between 25 and 30 s later
// with the median before.
func BenchmarkGraySlowWitness(b *testing.B) {
	for _, s := range []slowness{{rtt: 70 * time.Millisecond}, {fsync: 250 * time.Millisecond}} {
		b.Run(s.String(), func(b *testing.B) {
			g := startGray(b, onEmbedded)
			witness, p := g.witnessAsLeader(), g.startProbe()
			medianAfter := func(span time.Duration, when string) float64 {
				time.Sleep(span)
				return 1000 * p.report(when).median.Seconds() // The report takes another half second.
			}
			before := medianAfter(5*time.Second, "before")
			g.slowDown(witness, s)
			medianAfter(24*time.Second, "meanwhile")
			if reportRatio(b, "ms", medianAfter(4*time.Second, "afterward"), before) > 2 {
				b.Error("want a ratio of at most 2")
			}
		})
	}
}

// BenchmarkCrashFailover compares the median failover time with that of the binary in LEASEMQ_BASELINE. It kills the
// primaries of two idle clusters in turn. LEASEMQ_KILLS sets the number of kills for each.
func BenchmarkCrashFailover(b *testing.B) {
	binaries := [2]string{os.Getenv(harness.BrokerVariable), os.Getenv("LEASEMQ_BASELINE")}
	if binaries[1] == "" {
		b.Skip("requires LEASEMQ_BASELINE")
	}
	var clusters [2]*grayCluster
	var times [2][]time.Duration
	for range faultCount(b, 21) {
		for i, binary := range binaries {
			b.Setenv(harness.BrokerVariable, binary)
			if clusters[i] == nil {
				clusters[i] = startGray(b, onEmbedded)
			}
			times[i] = append(times[i], clusters[i].failoverTime())
		}
	}
	b.Logf("failovers %v, baseline %v", times[0], times[1])
	if reportRatio(b, "ms", 1000*medianOf(times[0]).Seconds(), 1000*medianOf(times[1]).Seconds()) > 1.1 {
		b.Error("want a ratio of at most 1.1")
	}
}

// failoverTime kills the primary, and returns the time until the other broker acknowledges a send. It then restarts the
// node.
func (g *grayCluster) failoverTime() time.Duration {
	primary, standby := g.Primary(), g.Standby()
	g.awaitLeaderOtherThan(primary)
	time.Sleep(time.Second/2 + rand.N(time.Second/2))
	began, served := time.Now(), make(chan time.Duration, 1)
	primary.Kill()
	g.keepConnected(standby, func(c *harness.STOMPClient) error {
		err := c.Do("SEND", "x", "destination", "/queue/probe")
		if err == nil {
			served <- time.Since(began)
		}
		return err
	})
	awaitCount(g.t, "receipts", func() int { return len(served) }, 1)
	primary.Start()
	g.AwaitHealthy()
	return (<-served).Round(100 * time.Microsecond)
}
