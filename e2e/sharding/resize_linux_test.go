package sharding

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// maxFaultTime is the longest that a fault lasts. It is three times the lease of a primary.
const maxFaultTime = 6 * time.Second

// TestResizingSurvivesRandomFaults goes from two shards to four and back to two, under SQS and STOMP load. Meanwhile, it
// kills, pauses and isolates single nodes and whole shards. LEASEMQ_KILLS sets the number of faults, which is at least
// seven: one for each size of the cluster, and one during each "shard add" and "shard drain".
func TestResizingSurvivesRandomFaults(t *testing.T) {
	if os.Getenv("LEASEMQ_SOAK") == "" {
		t.Skip("requires LEASEMQ_SOAK=1")
	}
	faults, err := strconv.Atoi(cmp.Or(os.Getenv("LEASEMQ_KILLS"), "10"))
	if err != nil {
		t.Fatalf("invalid LEASEMQ_KILLS: %v", err)
	}
	r := harness.NewRand(t)
	c := harness.StartShardsOnLAN(t, harness.NewLAN(t, "198.18.82.", 12), 2, "--set", onAllShards)
	awaitReachable(t, c.Shards[0], 0, 1)
	x := &resizeTest{t: t, r: r, cluster: c, shards: slices.Clone(c.Shards), load: startLoad(t, r, c.Brokers())}
	for _, s := range x.shards {
		x.watchFailovers(s)
	}
	steady := func(shards ...int) {
		x.load.awaitCoverage(shards...)
		for range max(1, (faults-4)/3) {
			x.injectFault(x.randomShard(), func() {})
		}
	}
	steady(0, 1)
	for range 2 {
		s := c.StartShard()
		x.watchFailovers(s)
		x.setShards(append(x.shards, s))
		x.change("add", s)
	}
	steady(0, 1, 2, 3)
	for _, s := range c.Shards[2:] {
		x.load.sendDelayed(s.Primary()) // consumers would otherwise empty the shard in time even if it retired too early
		x.change("drain", s)
		// Any message that is still on the retired shard now counts as lost.
		x.setShards(slices.DeleteFunc(x.shards, func(other *harness.Shard) bool { return other == s }))
		s.Kill()
	}
	steady(0, 1)
	x.load.finish()
	for _, s := range x.shards {
		await(t, "the replicas to match", func() error { return run(t.Context(), s.Primary(), "cluster", "verify") })
	}
}

// resizeTest is the state of TestResizingSurvivesRandomFaults.
type resizeTest struct {
	t       *testing.T
	r       *rand.Rand
	cluster *harness.Cluster
	shards  []*harness.Shard // the shards that should be running
	load    *load
	faults  []fault // the kinds of faults that remain before any kind is repeated
}

func (x *resizeTest) logf(format string, args ...any) {
	x.t.Helper()
	x.t.Logf("%.1f s: %s", time.Duration(x.load.recorder.Now()).Seconds(), fmt.Sprintf(format, args...))
}

func (x *resizeTest) randomShard() *harness.Shard { return x.shards[x.r.IntN(len(x.shards))] }

// setShards directs the faults and the clients to the given shards.
func (x *resizeTest) setShards(shards []*harness.Shard) {
	var brokers []*harness.Member
	for _, s := range shards {
		brokers = append(brokers, s.Members[:2]...)
	}
	x.shards = shards
	x.load.use(brokers)
}

// change runs "broker shard add" or "broker shard drain" during a fault on one of the shards that take part in it. Like
// an operator, it repeats the command until it succeeds.
func (x *resizeTest) change(command string, s *harness.Shard) {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(x.t.Context(), 2*waitTimeout)
	var operator sync.WaitGroup
	defer operator.Wait()
	defer cancel()
	var err error
	via := x.randomShard().Members[x.r.IntN(2)]
	x.injectFault([]*harness.Shard{x.shards[0], s}[x.r.IntN(2)], func() {
		x.logf("shard %s %d through %s", command, s.Number, via.Name)
		operator.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				if err = run(ctx, via, "shard", command, strconv.Itoa(s.Number)); err == nil {
					return
				}
				x.logf("%v", err)
			}
		})
	})
	operator.Wait()
	must(x.t, err)
	x.logf("shard %s %d has finished", command, s.Number)
}

// fault is a kind of fault.
type fault struct {
	name       string
	wholeShard bool
	inject     func(c *harness.Cluster, s *harness.Shard, nodes []*harness.Member) (repair func())
}

func allFaults() (all []fault) {
	kill := func(_ *harness.Cluster, s *harness.Shard, nodes []*harness.Member) func() {
		for _, m := range nodes {
			m.Kill()
		}
		return s.Start
	}
	pause := func(_ *harness.Cluster, s *harness.Shard, nodes []*harness.Member) func() {
		for _, m := range nodes {
			m.Pause()
		}
		return s.Resume
	}
	isolate := func(c *harness.Cluster, _ *harness.Shard, nodes []*harness.Member) func() { return c.Isolate(nodes...) }
	for _, whole := range []bool{false, true} {
		all = append(all, fault{"kill", whole, kill}, fault{"pause", whole, pause}, fault{"isolate", whole, isolate})
	}
	return all
}

// injectFault calls before, injects a fault into the shard shortly afterward, and waits for the cluster to recover.
func (x *resizeTest) injectFault(s *harness.Shard, before func()) {
	x.t.Helper()
	if len(x.faults) == 0 {
		x.faults = allFaults()
		x.r.Shuffle(len(x.faults), func(i, j int) { x.faults[i], x.faults[j] = x.faults[j], x.faults[i] })
	}
	f, nodes, victim := x.faults[0], s.Members, fmt.Sprint("shard ", s.Number)
	x.faults = x.faults[1:]
	if !f.wholeShard {
		m := s.Primary()
		if i := x.r.IntN(3 * len(nodes)); i < len(nodes) { // two in three faults are aimed at the primary
			m = nodes[i]
		}
		nodes, victim = []*harness.Member{m}, m.Name
	}
	duration := time.Duration(x.r.Int64N(int64(maxFaultTime))).Round(time.Millisecond)
	before()
	time.Sleep(time.Duration(x.r.Int64N(int64(300 * time.Millisecond))))
	x.logf("%s %s for %v", f.name, victim, duration)
	repair := f.inject(x.cluster, s, nodes)
	time.Sleep(duration)
	repair()
	for _, s := range x.shards {
		s.AwaitHealthy()
	}
	x.load.awaitProgress()
}

// watchFailovers records an outage whenever the shard has a new primary, until the test ends. Only then may a standard
// queue forget a delivery. Polling also finds the failovers that an overloaded machine causes.
func (x *resizeTest) watchFailovers(s *harness.Shard) {
	recorder := x.load.recorder
	var mu sync.Mutex
	var epoch uint64
	var seen int64 // the last time at which the epoch was certainly current
	var pollers sync.WaitGroup
	for _, m := range s.Members[:2] {
		pollers.Go(func() {
			for ; x.t.Context().Err() == nil; time.Sleep(3 * pollInterval) {
				called := recorder.Now()
				status, err := m.Status()
				if err != nil || status.Role != "primary" {
					continue
				}
				mu.Lock()
				if epoch > 0 && status.Epoch > epoch {
					recorder.Add(history.Op{Kind: history.Fault, Outcome: history.OK, Node: fmt.Sprintf("epoch %d of %s", status.Epoch, m.Name), Call: seen})
					// A router can lose the response to a receive without its client noticing.
					for _, queue := range []string{workQueue, deadQueue} {
						recorder.Add(history.Op{Kind: history.Receive, Outcome: history.Unknown, Queue: queue, Call: seen})
					}
				}
				if status.Epoch >= epoch {
					epoch, seen = status.Epoch, called
				}
				mu.Unlock()
			}
		})
	}
	x.t.Cleanup(pollers.Wait)
}
