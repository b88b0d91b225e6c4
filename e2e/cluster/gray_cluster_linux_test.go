package cluster

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

// deployment is a kind of cluster.
type deployment string

const (
	onEmbedded deployment = "embedded"
	onPostgres deployment = "postgres"
	onShards   deployment = "shards" // two shards with embedded logs
)

const (
	probePause     = 100 * time.Millisecond
	floodBodyBytes = 64 << 10
	floodWindow    = 64 // sends in flight
	floodQueue     = "/queue/flood"
)

// grayCluster is a cluster for tests of gray failures, in which a link or a disk is slow but not dead. The methods that
// take no node concern shard 0.
type grayCluster struct {
	*harness.Cluster
	*harness.Shard
	t   testing.TB
	lan *harness.LAN
	db  *postgrestest.Server // nil with an embedded log
}

// startGray starts a cluster, and waits until it is healthy and a node other than the primary leads the log.
func startGray(t testing.TB, d deployment, args ...string) *grayCluster {
	t.Helper()
	shards := 1
	if d == onShards {
		shards = 2
	}
	g := &grayCluster{t: t, lan: harness.NewFreeLAN(t, 3*shards)}
	args = append([]string{"--cluster-log-size", "4GiB"}, args...) // the broker's default
	if d == onPostgres {
		g.db = postgrestest.StartAt(t, g.lan.ServerAddress())
		args = append(args, databaseFlag, g.db.URL())
	}
	g.Cluster = harness.StartShardsWithFaults(t, g.lan, shards, args...)
	g.Shard = g.Shards[0]
	if g.db == nil {
		g.awaitLeaderOtherThan(g.Primary())
	}
	return g
}

// logf logs an event with the time of day, for comparison with the nodes' logs.
func (g *grayCluster) logf(format string, args ...any) {
	g.t.Helper()
	g.t.Log(time.Now().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

func (g *grayCluster) status() status.Cluster { return g.statusOf(g.Shard) }

// statusOf returns the primary's view of a shard.
func (g *grayCluster) statusOf(shard *harness.Shard) (s status.Cluster) {
	g.t.Helper()
	retry(g.t, "get the status", func() (err error) {
		s, err = shard.Primary().Status()
		return err
	})
	return s
}

// awaitLeaderOtherThan waits until the log has a leader other than the given node, which may be nil, and returns it.
func (g *grayCluster) awaitLeaderOtherThan(not *harness.Member) (leader *harness.Member) {
	g.t.Helper()
	retry(g.t, "wait for another log leader", func() error {
		name := g.status().Log.Leader
		for _, leader = range g.Shard.Members {
			if leader.Name == name && leader != not {
				return nil
			}
		}
		return fmt.Errorf("the leader is %q", name)
	})
	return leader
}

func (g *grayCluster) leader() *harness.Member { return g.awaitLeaderOtherThan(nil) }

// namePattern matches a text that mentions the node.
func namePattern(m *harness.Member) string { return `\b` + m.Name + `\b` }

// awaitProblem waits until one of the status's problems names the node and matches the pattern.
func (g *grayCluster) awaitProblem(m *harness.Member, pattern string) {
	g.t.Helper()
	name, cause := regexp.MustCompile(namePattern(m)), regexp.MustCompile(pattern)
	retry(g.t, "wait for a problem of "+m.Name+" that matches "+pattern, func() error {
		s, err := g.Primary(m).Status()
		if !slices.ContainsFunc(s.Problems, func(p string) bool { return name.MatchString(p) && cause.MatchString(p) }) {
			return fmt.Errorf("problems %q, error %v", s.Problems, err)
		}
		g.logf("problems: %q", s.Problems)
		return nil
	})
}

// setPaths gives the path between any two nodes the given properties. A path consists of two links.
func setPaths(l *harness.LAN, path harness.Link) {
	for i := range l.Names {
		l.SetLink(i, harness.Link{Mbits: path.Mbits, RTT: path.RTT / 2, Loss: path.Loss / 2})
	}
}

// setLogPaths gives the paths that the log's records take the given properties.
func (g *grayCluster) setLogPaths(path harness.Link) {
	if g.db != nil { // The path to the database has only one link.
		path.RTT, path.Loss = 2*path.RTT, 2*path.Loss
	}
	setPaths(g.lan, path)
}

// cutOneWay drops the packets that a node sends to the other nodes and the database, or else those that the other nodes
// send to it.
func (g *grayCluster) cutOneWay(m *harness.Member, outbound bool) (heal func()) {
	var cuts []func()
	for other := range g.lan.Names {
		switch {
		case other == m.Index():
		case outbound:
			cuts = append(cuts, g.lan.Cut(m.Index(), g.lan.Address(other)))
		default:
			cuts = append(cuts, g.lan.Cut(other, g.lan.Address(m.Index())))
		}
	}
	if outbound {
		cuts = append(cuts, g.lan.Cut(m.Index(), g.lan.ServerAddress()))
	}
	return func() {
		for _, undo := range cuts {
			undo()
		}
	}
}

// stallDisks hangs the disks of the nodes for the given time.
func (g *grayCluster) stallDisks(span time.Duration, nodes ...*harness.Member) {
	for _, m := range nodes {
		g.logf("stalling the disk of %s for %v", m.Name, span)
	}
	defer delayDisks(slowdisk.Hung, nodes...)()
	time.Sleep(span)
}

func delayDisks(delay time.Duration, nodes ...*harness.Member) (heal func()) {
	for _, m := range nodes {
		m.Disk.SetDelay(delay)
	}
	return func() { delayDisks(0, nodes...) }
}

// keepConnected runs session on a STOMP connection to the node, and reconnects until it returns nil or stop is called.
// Test cleanup calls stop.
func (g *grayCluster) keepConnected(m *harness.Member, session func(*harness.STOMPClient) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	connect := func() error {
		conn, err := new(net.Dialer).DialContext(ctx, "tcp", m.Addr("stomp"))
		if err != nil {
			return err
		}
		defer conn.Close()
		defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
		c, err := harness.ConnectSTOMP(conn)
		if err != nil {
			return err
		}
		return session(c)
	}
	var running sync.WaitGroup
	running.Go(func() {
		for connect() != nil && ctx.Err() == nil {
			time.Sleep(loadPause)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	g.t.Cleanup(stop)
	return stop
}

// probe measures the service that clients get. One client on each broker sends a small message, waits for the receipt
// and pauses.
type probe struct {
	g     *grayCluster
	epoch uint64 // at the last report
	stops []func()

	mu        sync.Mutex
	last      time.Time // of the latest receipt
	latencies []time.Duration
	result    probeResult
}

// probeResult covers the time between two reports.
type probeResult struct {
	promotions, disconnects int
	median                  time.Duration
	longestPause            time.Duration // between two receipts
}

// startProbe starts the clients, and returns once they are being served.
func (g *grayCluster) startProbe() *probe {
	g.t.Helper()
	p := &probe{g: g, epoch: g.status().Epoch, last: time.Now()}
	for _, m := range g.Brokers() {
		stop := g.keepConnected(m, func(c *harness.STOMPClient) error {
			for ; ; time.Sleep(probePause) {
				began := time.Now()
				err := c.Do("SEND", "x", "destination", "/queue/probe")
				p.record(began, err)
				if err != nil {
					return err
				}
			}
		})
		p.stops = append(p.stops, stop)
	}
	p.report("at the start")
	return p
}

func (p *probe) stop() {
	for _, stop := range p.stops {
		stop()
	}
}

func (p *probe) record(began time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err != nil {
		p.result.disconnects++
		return
	}
	p.latencies = append(p.latencies, time.Since(began))
	p.result.longestPause = max(p.result.longestPause, time.Since(p.last))
	p.last = time.Now()
}

func (p *probe) receipts() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.latencies)
}

// report waits for ten more receipts. It then logs and returns the results since the last report.
func (p *probe) report(when string) probeResult {
	p.g.t.Helper()
	awaitCount(p.g.t, "receipts", p.receipts, p.receipts()+10)
	s := p.g.status()
	p.mu.Lock()
	defer p.mu.Unlock()
	r := p.result
	r.promotions, r.median = int(s.Epoch-p.epoch), medianOf(p.latencies)
	p.epoch, p.latencies, p.result = s.Epoch, nil, probeResult{}
	p.g.logf("%s: %d promotions, %d disconnects, longest pause %v, median %v, primary %s, log leader %q, problems %q", when,
		r.promotions, r.disconnects, r.longestPause.Round(time.Millisecond), r.median.Round(10*time.Microsecond), s.Primary, s.Log.Leader, s.Problems)
	return r
}

// requireUninterrupted is like report, but fails the test after a promotion or a disconnect.
func (p *probe) requireUninterrupted(when string) {
	p.g.t.Helper()
	if r := p.report(when); r.promotions > 0 || r.disconnects > 0 {
		p.g.t.Errorf("%s: got %d promotions and %d disconnects, want none", when, r.promotions, r.disconnects)
	}
}

func medianOf(all []time.Duration) time.Duration {
	return slices.Sorted(slices.Values(all))[len(all)/2]
}

// awaitCount waits until a counter reaches want, for as long as it keeps growing.
func awaitCount(t testing.TB, what string, count func() int, want int) {
	t.Helper()
	for last, grew := 0, time.Now(); count() < want; time.Sleep(pollInterval) {
		if n := count(); n > last {
			last, grew = n, time.Now()
		} else if time.Since(grew) > clusterTimeout {
			t.Fatalf("no progress for %v after %d of %d %s", clusterTimeout, n, want, what)
		}
	}
}

// floodBody returns a new body that cannot be compressed.
func floodBody() []byte {
	body := make([]byte, floodBodyBytes)
	_, _ = rand.Read(body) // never fails
	return body
}

// flood keeps floodWindow large sends in flight to the primary until total are acknowledged or stop is called.
func (g *grayCluster) flood(total int) (acknowledged func() int, stop func()) {
	var count atomic.Int64
	acknowledged = func() int { return int(count.Load()) }
	return acknowledged, g.keepConnected(g.Primary(), func(c *harness.STOMPClient) error {
		for sent := acknowledged(); acknowledged() < total; count.Add(1) {
			for ; sent < min(total, acknowledged()+floodWindow); sent++ {
				if err := c.Write(harness.EncodeSTOMP("SEND", string(floodBody()), "destination", floodQueue, "receipt", "r")); err != nil {
					return err
				}
			}
			if _, err := c.Read(); err != nil {
				return err
			}
		}
		return nil
	})
}

// sendLarge floods the primary with the given number of messages, and logs the throughput.
func (g *grayCluster) sendLarge(total int) {
	g.t.Helper()
	began := time.Now()
	acknowledged, _ := g.flood(total)
	awaitCount(g.t, "large sends", acknowledged, total)
	g.logf("sent %d large messages at %.2f MB/s", total, floodRate(total, began))
}

// floodRate returns the throughput in MB/s.
func floodRate(messages int, since time.Time) float64 {
	return float64(messages) * floodBodyBytes / 1e6 / time.Since(since).Seconds()
}

// drainFlood consumes the large messages until the test ends.
func (g *grayCluster) drainFlood() {
	g.keepConnected(g.Primary(), func(c *harness.STOMPClient) error {
		err := c.Do("SUBSCRIBE", "", "id", "0", "destination", floodQueue, "ack", "auto")
		for err == nil {
			_, err = c.Read()
		}
		return err
	})
}
