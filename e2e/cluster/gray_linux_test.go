package cluster

import (
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/slowdisk"
	"github.com/leasemq/broker/internal/testing/tier"
)

// diskProblem matches a problem that blames a disk.
const diskProblem = "disk|fsync"

func onEachLog(t *testing.T, test func(*testing.T, deployment)) {
	for _, d := range []deployment{onEmbedded, onPostgres} {
		t.Run(string(d), func(t *testing.T) { test(t, d) })
	}
}

// slowPaths returns limited and distant network paths.
func slowPaths() []harness.Link {
	return []harness.Link{{Mbits: 20}, {Mbits: 50}, {Mbits: 100}, {RTT: 30 * time.Millisecond}, {RTT: 100 * time.Millisecond}}
}

func pathName(k harness.Link) string {
	switch {
	case k.Mbits > 0:
		return fmt.Sprint(k.Mbits, "Mbit")
	case k.Loss > 0:
		return "lossy"
	}
	return k.RTT.String()
}

// TestGrayFaultsTakeEffect tests the harness. It checks only lower bounds on times, which a busy machine cannot violate.
func TestGrayFaultsTakeEffect(t *testing.T) {
	tier.Integration(t)
	g := startGray(t, onEmbedded)
	m := g.Standby()
	atLeast := func(what string, want time.Duration, f func()) {
		began := time.Now()
		f()
		took := time.Since(began)
		g.logf("%s took %v", what, took)
		if took < want {
			t.Errorf("want at least %v", want)
		}
	}
	c := harness.DialSTOMP(t, m.STOMP)
	send := func() { c.Must(t, "SEND", string(floodBody()), "destination", floodQueue) }
	heal := delayDisks(100*time.Millisecond, g.Shard.Members...)
	atLeast("a send to slow disks", 100*time.Millisecond, send)
	heal()
	g.lan.SetLink(m.Index(), harness.Link{Mbits: 10})
	atLeast("sending 512 KiB at 10 Mbit/s", 300*time.Millisecond, func() {
		for range 8 {
			send()
		}
	})
	g.lan.SetLink(m.Index(), harness.Link{RTT: 100 * time.Millisecond})
	atLeast("two round trips", 160*time.Millisecond, func() { must(t, m.Get("/livez", nil)) })
	g.lan.SetLink(m.Index(), harness.Link{Loss: 1})
	if conn, err := net.DialTimeout("tcp", m.Admin, 200*time.Millisecond); err == nil {
		_ = conn.Close()
		t.Error("connected through a link that loses every packet")
	}
	g.lan.SetLink(m.Index(), harness.Link{})
	if harness.CanShiftClock {
		m = g.Standby()
		m.ShiftClock(time.Hour)
		g.awaitProblem(m, "clock")
		m.ShiftClock(0)
	}
	g.AwaitHealthy()
}

func TestGrayHungPrimaryClosesConnections(t *testing.T) {
	requireSoak(t)
	onEachLog(t, func(t *testing.T, d deployment) {
		g := startGray(t, d)
		if first := g.Brokers()[0]; g.Primary() == first { // the old primary must not win by being listed last
			first.Stop()
			g.Primary(first)
			first.Start()
			g.AwaitHealthy()
		}
		p, old := g.startProbe(), g.Primary()
		subscriber := harness.DialSTOMP(t, old.STOMP, "heart-beat", "0,1000")
		subscriber.Subscribe(t, "q", "auto")
		device := harness.DialMQTT(t, old.MQTT, harness.MQTTSession{ID: "device", NoKeepAlive: true})
		g.logf("hanging the disk of %s", old.Name)
		old.Disk.SetDelay(slowdisk.Hung)
		c := harness.DialSTOMP(t, g.Primary(old).STOMP)
		g.logf("the standby has been promoted")
		for range 10 {
			c.Must(t, "SEND", "x", "destination", "/queue/q")
		}
		for name, conn := range map[string]net.Conn{"STOMP": subscriber.Conn, "MQTT": device.Conn} {
			must(t, conn.SetReadDeadline(time.Now().Add(clusterTimeout)))
			if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
				t.Fatalf("the old primary keeps its %s client connected", name)
			}
			g.logf("the %s connection is closed", name)
		}
		c.Subscribe(t, "q", "auto")
		for range 10 {
			c.Next(t)
		}
		harness.DialSTOMP(t, old.STOMP).Must(t, "SEND", "x", "destination", "/queue/relayed")
		g.logf("the old primary relays a new client")
		p.report("after the failover")
		(&member{t: t, name: old.Name, admin: old.Admin}).awaitAdminText("/metrics", "\nbroker_cluster_primary 0")
		g.awaitProblem(old, diskProblem)
		retry(t, "wait for /livez to fail", func() error {
			if old.Get("/livez", nil) == nil {
				return errors.New("the node reports that it is live")
			}
			return nil
		})
		g.logf("/livez fails")
		old.Disk.SetDelay(0)
		g.AwaitHealthy()
	})
}

func TestGrayFastProducerKeepsThePrimary(t *testing.T) {
	requireSoak(t)
	onEachLog(t, func(t *testing.T, d deployment) {
		for _, path := range []harness.Link{{Mbits: 50}, {Mbits: 100}} {
			t.Run(pathName(path), func(t *testing.T) {
				g := startGray(t, d)
				g.setLogPaths(path)
				p := g.startProbe()
				g.drainFlood()
				began := time.Now()
				acknowledged, stop := g.flood(math.MaxInt)
				time.Sleep(10 * clusterLease)
				g.logf("%.2f MB/s", floodRate(acknowledged(), began))
				awaitCount(t, "large sends", acknowledged, floodWindow)
				stop()
				p.requireUninterrupted("under load")
			})
		}
	})
}

func TestGrayBurstKeepsThePrimary(t *testing.T) {
	requireSoak(t)
	onEachLog(t, func(t *testing.T, d deployment) {
		for _, path := range append(slowPaths(), harness.Link{RTT: 30 * time.Millisecond, Loss: 0.01}) {
			t.Run(pathName(path), func(t *testing.T) { testBurst(t, d, path) })
		}
	})
}

func TestGrayLimitedLinkKeepsThePrimary(t *testing.T) {
	tier.Integration(t)
	testBurst(t, onEmbedded, harness.Link{Mbits: 30})
}

func testBurst(t *testing.T, d deployment, path harness.Link) {
	g := startGray(t, d)
	g.setLogPaths(path)
	p := g.startProbe()
	g.sendLarge(floodWindow)
	p.requireUninterrupted("during the burst")
}

// slowness is a fault of one node's link or disk.
type slowness struct{ rtt, fsync time.Duration }

func (s slowness) String() string {
	if s.fsync > 0 {
		return "fsync" + s.fsync.String()
	}
	return "rtt" + s.rtt.String()
}

func (g *grayCluster) slowDown(m *harness.Member, s slowness) {
	g.logf("slowing down %s: %v", m.Name, s)
	g.lan.SetLink(m.Index(), harness.Link{RTT: s.rtt})
	m.Disk.SetDelay(s.fsync)
}

func TestGraySlowLogLeaderIsReplaced(t *testing.T) {
	requireSoak(t)
	const ms = time.Millisecond
	for _, s := range []slowness{{rtt: 70 * ms}, {rtt: 200 * ms}, {rtt: 500 * ms}, {fsync: 250 * ms}} {
		t.Run(s.String(), func(t *testing.T) {
			g := startGray(t, onEmbedded)
			p, slow := g.startProbe(), g.leader()
			g.slowDown(slow, s)
			g.awaitLeaderOtherThan(slow)
			p.requireUninterrupted("until the leadership moved")
			for range 15 {
				time.Sleep(time.Second)
				if g.leader() == slow {
					t.Fatal("the slow node leads the log again")
				}
			}
			p.requireUninterrupted("afterward")
			g.awaitProblem(slow, "")
		})
	}
}

func TestGraySlowPrimaryIsReplaced(t *testing.T) {
	requireSoak(t)
	g := startGray(t, onEmbedded)
	p, slow := g.startProbe(), g.Primary()
	g.slowDown(slow, slowness{fsync: 400 * time.Millisecond})
	g.Primary(slow)
	p.report("until the role moved")
	time.Sleep(5 * clusterLease)
	if p.report("afterward").promotions > 0 {
		t.Error("the role moved again")
	}
	g.awaitProblem(slow, diskProblem)
}

func TestGrayLaggingStandbyIsNotReady(t *testing.T) {
	requireSoak(t)
	onEachLog(t, func(t *testing.T, d deployment) {
		g := startGray(t, d)
		primary, standby := g.Primary(), g.Standby()
		standby.Stop()
		g.drainFlood()
		g.sendLarge(400_000_000 / floodBodyBytes)
		missed := g.status().Log.Last
		p := g.startProbe()
		standby.Start()
		var s status.Cluster
		retry(t, "wait for the standby to be ready", func() (err error) {
			if err = standby.Get("/readyz", nil); err == nil {
				s, err = standby.Status()
			}
			return err
		})
		var applied uint64
		for _, n := range s.Nodes {
			if n.Node == standby.Name {
				applied = n.Applied
			}
		}
		g.logf("the standby is ready at record %d and had missed those up to %d; peak memory %d MiB", applied, missed, g.peakMemory(standby)>>20)
		if applied < missed*9/10 {
			t.Error("the standby is ready although it is far behind")
		}
		g.AwaitHealthy()
		p.report("while the standby caught up")
		primary.Stop()
		p.report("after SIGTERM")
	})
}

func (g *grayCluster) peakMemory(m *harness.Member) int64 {
	used, err := harness.ProcessMemory(m.PID())
	must(g.t, err)
	return used.Peak
}

func TestGrayHungStandbyKeepsItsMemoryLimit(t *testing.T) {
	requireSoak(t)
	const limit = 256 << 20
	onEachLog(t, func(t *testing.T, d deployment) {
		g := startGray(t, d, "--set", "node.memory_limit="+strconv.Itoa(limit))
		check := func(when string) {
			for _, m := range g.Shard.Members {
				peak := g.peakMemory(m)
				g.logf("%s: the peak memory of %s is %d MiB", when, m.Name, peak>>20)
				if peak > limit {
					t.Errorf("%s exceeds its limit of %d MiB", m.Name, limit>>20)
				}
			}
		}
		p, standby := g.startProbe(), g.Standby()
		g.logf("hanging the disk of %s", standby.Name)
		standby.Disk.SetDelay(slowdisk.Hung)
		g.drainFlood()
		g.sendLarge(350_000_000 / floodBodyBytes)
		p.report("with the hung disk")
		check("with the hung disk")
		standby.Disk.SetDelay(0)
		g.AwaitHealthy()
		check("after the recovery")
	})
}

func TestGrayRepeatedLeaderStallsDisconnectNobody(t *testing.T) {
	requireSoak(t)
	g := startGray(t, onEmbedded)
	p := g.startProbe()
	g.stallDisks(time.Second, g.leader())
	p.requireUninterrupted("first stall")
	time.Sleep(5 * time.Second)
	g.stallDisks(3*time.Second, g.awaitLeaderOtherThan(g.Primary()))
	p.requireUninterrupted("second stall")
}

func TestGrayOneWayPartitionOfLeaderDisconnectsNobody(t *testing.T) {
	requireSoak(t)
	g := startGray(t, onEmbedded)
	leader, p := g.witnessAsLeader(), g.startProbe() // A standby that is cut off would lose the clients that it relays.
	g.logf("dropping the packets from %s", leader.Name)
	heal := g.cutOneWay(leader, true)
	time.Sleep(4 * clusterLease)
	p.requireUninterrupted("during the partition")
	heal()
	g.AwaitHealthy()
	p.requireUninterrupted("after the partition")
}

// witnessAsLeader restarts the standby until the witness leads the log, and returns the witness.
func (g *grayCluster) witnessAsLeader() *harness.Member {
	g.t.Helper()
	for range 5 {
		leader := g.awaitLeaderOtherThan(g.Primary())
		if leader.Witness {
			return leader
		}
		leader.Stop()
		g.awaitLeaderOtherThan(leader)
		leader.Start()
		g.AwaitHealthy()
	}
	g.t.Fatal("the witness does not become the log's leader")
	return nil
}

func TestGrayStallOfAllDisksDisconnectsNobody(t *testing.T) {
	requireSoak(t)
	g := startGray(t, onEmbedded)
	p := g.startProbe()
	g.stallDisks(clusterLease, g.Shard.Members...)
	time.Sleep(clusterLease)
	p.requireUninterrupted("during the stall")
}
