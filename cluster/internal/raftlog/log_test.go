package raftlog_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/internal/raftlog"
	"github.com/leasemq/broker/cluster/internal/raftlog/wal"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

const logBytes = 64 << 20

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// testCluster runs the members a, b and w, and any added brokers, on connections in memory.
type testCluster struct {
	t       *testing.T
	members []string
	dir     string
	// readDelay slows down the connections of the added broker: it precedes each read of up to 16 KiB.
	readDelay atomic.Int64

	mu    sync.Mutex
	nodes map[string]*node // the running ones
}

type node struct {
	replica *raftlog.Replica
	client  *raftlog.Client
	full    atomic.Bool
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func startCluster(t *testing.T) *testCluster {
	c := &testCluster{t: t, members: []string{"a", "b", "w"}, dir: t.TempDir(), nodes: map[string]*node{}}
	for _, name := range []string{"a", "b", "w", "added"} {
		c.start(name)
		t.Cleanup(func() { c.stop(name) })
	}
	return c
}

// withCluster runs a test with fake time.
func withCluster(t *testing.T, test func(*testing.T, *testCluster)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, startCluster(t)) })
}

func (c *testCluster) start(name string) { c.startNode(name, &node{}) }

func (c *testCluster) startNode(name string, n *node) {
	n.ctx, n.cancel = context.WithCancel(context.Background())
	o := raftlog.Options{
		Node: name, Members: c.members, Preferred: "w", Lease: cluster.DefaultLease, Logger: slog.New(slog.DiscardHandler),
		Dial: func(_ context.Context, member, protocol string) (net.Conn, error) {
			return c.dial(name, member, protocol)
		},
	}
	if name != "added" {
		dir := filepath.Join(c.dir, name)
		n.replica = raftlog.NewReplica(o, raftlog.Disk{
			Dir:        dir,
			HasRoom:    func(bool) bool { return !n.full.Load() },
			Quarantine: func() (string, error) { return dir + ".damaged", os.Rename(dir, dir+".damaged") },
		})
		n.running.Go(func() { n.replica.Run(n.ctx) })
	}
	n.client = raftlog.NewClient(o, n.replica)
	n.running.Go(func() { n.client.Run(n.ctx) })
	c.mu.Lock()
	defer c.mu.Unlock()
	c.nodes[name] = n
}

func (c *testCluster) dial(from, to, protocol string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := c.nodes[to]
	if n == nil {
		return nil, errors.New("connection refused")
	}
	near, far := net.Pipe()
	n.running.Go(func() {
		defer context.AfterFunc(n.ctx, func() { _ = far.Close() })()
		if protocol == raftlog.ReplicaProtocol {
			n.replica.ServeReplica(from, far)
		} else {
			n.replica.ServeClient(far)
		}
	})
	if from == "added" {
		return slowConn{near, &c.readDelay}, nil
	}
	return near, nil
}

type slowConn struct {
	net.Conn
	delay *atomic.Int64
}

func (c slowConn) Read(b []byte) (int, error) {
	time.Sleep(time.Duration(c.delay.Load()))
	return c.Conn.Read(b[:min(len(b), 16<<10)])
}

func (c *testCluster) stop(name string) {
	c.mu.Lock()
	n := c.nodes[name]
	delete(c.nodes, name)
	c.mu.Unlock()
	if n != nil {
		n.cancel()
		n.running.Wait()
	}
}

func (c *testCluster) node(name string) *node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nodes[name]
}

func (c *testCluster) context() context.Context {
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	c.t.Cleanup(cancel)
	return ctx
}

func (c *testCluster) open(name string, generation uint32) *raftlog.Log {
	c.t.Helper()
	l, err := c.node(name).client.Open(c.context(), generation, false, logBytes)
	must(c.t, err)
	return l
}

func (c *testCluster) await(what string, condition func() bool) {
	c.t.Helper()
	for ctx := c.context(); !condition(); time.Sleep(50 * time.Millisecond) {
		if ctx.Err() != nil {
			c.t.Fatalf("timed out waiting for %s", what)
		}
	}
}

func (c *testCluster) awaitHealthy(l *raftlog.Log) {
	c.t.Helper()
	c.await("three current replicas", func() bool {
		_, err := l.Info(c.context())
		for _, name := range c.members {
			if err != nil || l.Replicas()[name] != status.ReplicaCurrent || c.node(name).replica.Problem() != "" {
				return false
			}
		}
		return true
	})
}

func (c *testCluster) leader(l *raftlog.Log) string {
	c.t.Helper()
	leader, err := l.Leader(c.context())
	must(c.t, err)
	return leader
}

func record(seq uint64) []byte { return fmt.Appendf(bytes.Repeat([]byte{'.'}, 20<<10), "%d", seq) }

// write appends the records in the range [from, to], with several in flight.
func write(t *testing.T, l *raftlog.Log, from, to uint64) {
	var pending sync.WaitGroup
	window := make(chan struct{}, cluster.DefaultDepth)
	for seq := from; seq <= to; seq++ {
		window <- struct{}{}
		pending.Add(1)
		l.Append(seq-1, record(seq), func(got uint64, err error) {
			if got != seq || err != nil {
				t.Errorf("append of record %d = %d, %v", seq, got, err)
			}
			<-window
			pending.Done()
		})
	}
	pending.Wait()
}

func (c *testCluster) expectRecords(l *raftlog.Log, from, to uint64) {
	c.t.Helper()
	next := from
	must(c.t, l.Read(c.context(), from, to, func(e cluster.Entry) error {
		if e.Seq != next || !bytes.Equal(e.Data, record(next)) {
			return fmt.Errorf("got the wrong record %d in place of %d", e.Seq, next)
		}
		next++
		return nil
	}))
}

func TestConformance(t *testing.T) {
	t.Parallel()
	for _, nodes := range [][]string{{"a", "b"}, {"w", "added"}} {
		c := startCluster(t)
		clustertest.Conform(t, func() cluster.Log {
			name := nodes[0]
			nodes = nodes[1:]
			return c.open(name, 1)
		})
	}
}

func TestAppendsSurviveTheLossAndTransferOfTheLeadership(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("added", 1)
		last := uint64(0)
		for round := range 6 {
			c.awaitHealthy(l)
			leader := c.leader(l)
			var writer sync.WaitGroup
			writer.Go(func() { write(t, l, last+1, last+50) })
			c.expectRecords(l, last+1, last+10)
			if round%2 == 0 {
				c.stop(leader)
				c.start(leader)
			} else {
				to := c.members[(slices.Index(c.members, leader)+1)%3]
				must(t, l.MoveLeader(c.context(), leader, to))
			}
			writer.Wait()
			last += 50
		}
		for _, name := range c.members {
			c.expectRecords(c.open(name, 1), 1, last)
		}
	})
}

func TestAppendWithoutAQuorumFailsAfterTheGracePeriod(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("a", 1)
		c.awaitHealthy(l)
		c.stop("b")
		c.stop("w")
		began := time.Now()
		result := make(chan error)
		l.Append(0, record(1), func(_ uint64, err error) { result <- err })
		if err := <-result; !errors.Is(err, cluster.ErrUnknown) || time.Since(began) < cluster.GraceLeases*cluster.DefaultLease {
			t.Errorf("the append returned %v after %v", err, time.Since(began))
		}
		if !l.Isolated() || l.Replicas() != nil {
			t.Errorf("Isolated = %t and Replicas = %v, want true and nil", l.Isolated(), l.Replicas())
		}
	})
}

func TestMemberWithAFullDiskUsesTheOtherReplicas(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		name := c.leader(c.open("a", 1))
		l, n := c.open(name, 1), c.node(name)
		c.awaitHealthy(l)
		n.full.Store(true)
		c.await("the replica to stop", func() bool { return strings.Contains(n.replica.Problem(), "disk is full") })
		write(t, l, 1, 20)
		c.expectRecords(l, 1, 20)
		n.full.Store(false)
		c.awaitHealthy(l)
	})
}

func TestRebuiltLeaderHasEveryUntrimmedRecord(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("added", 1)
		write(t, l, 1, 100)
		must(t, l.Trim(c.context(), 50))
		c.stop("w")
		segment := filepath.Join(c.dir, "w", "0000000001.seg")
		must(t, os.Truncate(segment, 10))
		c.start("w")
		c.awaitHealthy(l)
		if _, err := os.Stat(filepath.Join(c.dir, "w.damaged")); err != nil {
			t.Errorf("the damaged log was not kept: %v", err)
		}
		if leader := c.leader(l); leader != "w" {
			to, err := l.NextLeader(c.context(), leader, nil)
			must(t, err)
			must(t, l.MoveLeader(c.context(), leader, to))
		}
		if leader := c.leader(l); leader != "w" {
			t.Fatalf("%s leads, want the preferred member w", leader)
		}
		c.expectRecords(l, 51, 100)
	})
}

func TestDamageFoundByAReaderRebuildsTheLog(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("a", 1)
		write(t, l, 1, 20)
		c.awaitHealthy(l)
		c.stop("a") // empties the cache
		c.start("a")
		l = c.open("a", 1)
		c.awaitHealthy(l)
		must(t, os.Truncate(filepath.Join(c.dir, "a", "0000000001.seg"), 1000))
		c.expectRecords(l, 1, 20)
		c.awaitHealthy(l)
		if _, err := os.Stat(filepath.Join(c.dir, "a.damaged")); err != nil {
			t.Errorf("the damaged log was not kept: %v", err)
		}
	})
}

func TestFailingDiskIsNotFilledWithDamagedLogs(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("a", 1)
		write(t, l, 1, 500) // more than the cache holds
		dir := filepath.Join(c.dir, "a")
		for range 4 {
			c.awaitHealthy(l)
			must(t, os.RemoveAll(dir+".damaged"))
			must(t, os.Truncate(filepath.Join(dir, "0000000001.seg"), 1000))
			c.expectRecords(l, 1, 500)
		}
		c.await("the replica to give up", func() bool { return strings.Contains(c.node("a").replica.Problem(), "replace the disk") })
	})
}

func TestStoppedReplicaFreesTheSpaceOfTrimmedRecords(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				l, n := c.open("w", 1), c.node("w")
				write(t, l, 1, 900) // fills the first segment
				c.expectRecords(l, 900, 900)
				if restart {
					c.stop("w")
					n = &node{}
					n.full.Store(true)
					c.startNode("w", n)
					l = c.open("w", 1)
				}
				n.full.Store(true)
				c.await("the replica to stop", func() bool { return strings.Contains(n.replica.Problem(), "disk is full") })
				must(t, l.Trim(c.context(), 890))
				c.await("the segment to be removed", func() bool {
					_, err := l.Info(c.context())
					must(t, err)
					_, err = os.Stat(filepath.Join(c.dir, "w", "0000000001.seg"))
					return err != nil
				})
				n.full.Store(false)
				c.awaitHealthy(l)
				c.expectRecords(l, 891, 900)
			})
		})
	}
}

func TestReadSurvivesALinkThatSlowsDown(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		l := c.open("added", 1)
		write(t, l, 1, 350)
		must(t, l.Read(c.context(), 1, 350, func(e cluster.Entry) error {
			if e.Seq == 200 { // by now, a response is 2 MiB, which then takes 13 s
				c.readDelay.Store(int64(100 * time.Millisecond))
			}
			return nil
		}))
		c.readDelay.Store(0)
	})
}

func TestLogThatIsRemovedWhileOpenIsRebuilt(t *testing.T) {
	for _, full := range []bool{false, true} {
		t.Run(fmt.Sprint("full=", full), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				l, n := c.open("w", 1), c.node("w")
				write(t, l, 1, 5)
				c.awaitHealthy(l)
				n.full.Store(full)
				time.Sleep(time.Second)
				must(t, os.RemoveAll(filepath.Join(c.dir, "w")))
				c.await("the log to stop counting as checked", func() bool {
					checked, _ := n.replica.Condition()
					return !checked
				})
				n.full.Store(false)
				c.awaitHealthy(l)
				if got := maps.Collect(wal.StoredRecords(filepath.Join(c.dir, "w"), 1)); len(got) != 5 {
					t.Errorf("the new log has %d records, want 5", len(got))
				}
			})
		})
	}
}

func TestReseed(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		old, reader := c.open("a", 1), c.open("added", 1)
		write(t, old, 1, 3)
		c.awaitHealthy(old)
		c.stop("b") // a quorum is enough
		client := c.node("a").client
		if _, err := client.Open(c.context(), 2, false, logBytes); !errors.Is(err, raftlog.ErrOlder) {
			t.Errorf("opening a later generation over records returned %v, want ErrOlder", err)
		}
		for last := range uint64(2) { // the repeated reseed changes nothing
			l, err := client.Open(c.context(), 2, true, logBytes)
			must(t, err)
			write(t, l, last+1, last+1)
		}
		_, appendErr := old.AppendAtomic(c.context(), 2, [][]byte{record(3)})
		_, openErr := client.Open(c.context(), 1, true, logBytes)
		for name, err := range map[string]error{
			"append":      appendErr,
			"open":        openErr,
			"trim":        old.Trim(c.context(), 1),
			"local tail":  old.Tail(c.context(), 4, nil),
			"remote tail": reader.Tail(c.context(), 4, nil),
		} {
			if !errors.Is(err, cluster.ErrSuperseded) {
				t.Errorf("%s in the old generation returned %v, want ErrSuperseded", name, err)
			}
		}
		c.expectRecords(c.open("w", 2), 1, 2)
	})
}

func TestEmptyLogMovesToTheSavedGeneration(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.open("a", 7)
		if generation, err := c.node("b").client.Generation(c.context()); generation != 7 || err != nil {
			t.Errorf("Generation = %d, %v, want 7", generation, err)
		}
	})
}

// A standby that is down keeps the log from being trimmed. All three replicas share this process's memory.
func TestMemoryDoesNotFollowTheSizeOfTheLog(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	size := uint64(64 << 20)
	if os.Getenv("LEASEMQ_SOAK") != "" {
		size = 2 << 30
	}
	c := startCluster(t)
	l := c.open("a", 1)
	data := make([]byte, 200)
	count := size / uint64(len(data))
	window := make(chan struct{}, 1000)
	for seq := range count {
		window <- struct{}{}
		l.Append(seq, data, func(_ uint64, err error) {
			if err != nil {
				t.Errorf("append of record %d: %v", seq+1, err)
			}
			<-window
		})
	}
	checkHeap := func(when string) {
		must(t, l.Read(c.context(), count, count, func(cluster.Entry) error { return nil }))
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		t.Logf("%s, the heap has %d MiB", when, stats.HeapAlloc>>20)
		if stats.HeapAlloc > 64<<20 {
			t.Error("want at most 64 MiB")
		}
	}
	checkHeap(fmt.Sprint("with ", count, " records"))

	c.stop("b")
	began := time.Now()
	c.start("b")
	c.awaitHealthy(l)
	checkHeap(fmt.Sprint("after a restart that took ", time.Since(began)))
}
