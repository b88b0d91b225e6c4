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
)

const (
	// maxFaultTime is the longest that a fault of nodes lasts. It is three times the lease of a primary.
	maxFaultTime = 6 * time.Second
	// maxPartitionTime is the longest that a partition between shards lasts. That is enough for their link to time out.
	maxPartitionTime = 15 * time.Second
	// nodeDelay is the mean time that a packet takes from one node to another. The jitter is 20%.
	nodeDelay = 1500 * time.Microsecond
	// maxNodes is the number of nodes in four shards.
	maxNodes = 12
)

// TestResizingSurvivesRandomFaults goes from two shards to four and back to two, under SQS and STOMP load. Each node
// has its own network namespace, with a delay to the others. Meanwhile, the test kills, pauses and isolates single nodes
// and whole shards, and cuts the network between two shards. LEASEMQ_KILLS sets the number of faults, which is at least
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
	lan := harness.NewFreeLAN(t, maxNodes)
	for i := range maxNodes {
		lan.SetLink(i, harness.Link{RTT: nodeDelay}) // a packet crosses two links, and each adds half of this
	}
	c := harness.StartShardsOnLAN(t, lan, 2, "--set", onAllShards)
	awaitReachable(t, c.Shards[0], 0, 1)
	x := &resizeTest{t: t, r: r, cluster: c, shards: slices.Clone(c.Shards), load: startLoad(t, r, c.Brokers())}
	x.injected = map[string]int{}
	for _, s := range x.shards {
		x.load.watchFailovers(s)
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
		x.load.watchFailovers(s)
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
	t.Logf("faults: %v", x.injected)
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

	injected map[string]int // by the name of the fault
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
		x.load.logf("shard %s %d through %s", command, s.Number, via.Name)
		operator.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(time.Second) {
				if err = run(ctx, via, "shard", command, strconv.Itoa(s.Number)); err == nil {
					return
				}
				x.load.logf("%v", err)
			}
		})
	})
	operator.Wait()
	must(x.t, err)
	x.load.logf("shard %s %d has finished", command, s.Number)
}

// fault is a kind of fault.
type fault struct {
	name       string
	wholeShard bool
	maxTime    time.Duration
	inject     func(s *harness.Shard, nodes []*harness.Member) (repair func())
}

func (x *resizeTest) allFaults() (all []fault) {
	kill := func(s *harness.Shard, nodes []*harness.Member) func() {
		for _, m := range nodes {
			m.Kill()
		}
		return s.Start
	}
	pause := func(s *harness.Shard, nodes []*harness.Member) func() {
		for _, m := range nodes {
			m.Pause()
		}
		return s.Resume
	}
	isolate := func(_ *harness.Shard, nodes []*harness.Member) func() { return x.cluster.Isolate(nodes...) }
	for _, whole := range []bool{false, true} {
		all = append(all,
			fault{"kill", whole, maxFaultTime, kill},
			fault{"pause", whole, maxFaultTime, pause},
			fault{"isolate", whole, maxFaultTime, isolate},
			fault{"partition", whole, maxPartitionTime, x.partition},
			fault{"one-way partition", whole, maxPartitionTime, x.partitionOneWay})
	}
	return all
}

// otherShard returns the nodes of a random shard other than s.
func (x *resizeTest) otherShard(s *harness.Shard) []*harness.Member {
	other := x.randomShard()
	for other == s {
		other = x.randomShard()
	}
	return other.Members
}

// partition cuts the network between some nodes of s and one other shard. Both sides still reach all remaining nodes.
func (x *resizeTest) partition(s *harness.Shard, nodes []*harness.Member) (repair func()) {
	others := x.otherShard(s)
	healOutbound := x.block(nodes, others)
	healInbound := x.block(others, nodes)
	return func() {
		healOutbound()
		healInbound()
	}
}

// partitionOneWay is like partition, but drops the packets of only one direction.
func (x *resizeTest) partitionOneWay(s *harness.Shard, nodes []*harness.Member) (repair func()) {
	if x.r.IntN(2) == 0 {
		return x.block(nodes, x.otherShard(s))
	}
	return x.block(x.otherShard(s), nodes)
}

func (x *resizeTest) block(from, to []*harness.Member) (heal func()) {
	x.load.logf("dropping the packets from %v to %v", names(from), names(to))
	return x.cluster.Block(from, to)
}

func names(nodes []*harness.Member) (all []string) {
	for _, m := range nodes {
		all = append(all, m.Name)
	}
	return all
}

// injectFault calls before, injects a fault into the shard shortly afterward, and waits for the cluster to recover.
func (x *resizeTest) injectFault(s *harness.Shard, before func()) {
	x.t.Helper()
	if len(x.faults) == 0 {
		x.faults = x.allFaults()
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
	duration := time.Duration(x.r.Int64N(int64(f.maxTime))).Round(time.Millisecond)
	before()
	time.Sleep(time.Duration(x.r.Int64N(int64(300 * time.Millisecond))))
	x.load.logf("%s %s for %v", f.name, victim, duration)
	repair := f.inject(s, nodes)
	x.injected[f.name]++
	time.Sleep(duration)
	repair()
	for _, s := range x.shards {
		s.AwaitHealthy()
	}
	x.load.awaitProgress()
}
