package cluster

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

// Most faults of the gray soak last a few seconds. A long fault lasts three periods, which exceed 30 s.
const (
	longFaultInterval = 12 // faults
	longFaultPeriod   = 11 * time.Second
)

// TestGraySoak injects one random fault after another while clients of all protocols run. LEASEMQ_KILLS overrides the
// number of faults. Besides the clients' histories, it checks that:
//   - only a fault of the primary, the majority or the database causes a promotion
//   - every client is served after each fault, and during a long fault of one node
//   - the status names a node whose fault slows service for over 30 s
func TestGraySoak(t *testing.T) {
	requireSoak(t)
	for d, faults := range map[deployment]int{onEmbedded: 100, onPostgres: 30, onShards: 30} {
		t.Run(string(d), func(t *testing.T) {
			t.Parallel()
			startGraySoak(t, d).run(faultCount(t, faults))
		})
	}
}

// An isolated node may still know who the primary is: the database tells it, and it remembers the primary of shard 0. It
// must close the connections that it relays nevertheless.
func TestGrayIsolatedNodeReleasesItsClients(t *testing.T) {
	requireSoak(t)
	for _, d := range []deployment{onPostgres, onShards} {
		t.Run(string(d), func(t *testing.T) {
			t.Parallel()
			s := startGraySoak(t, d)
			s.awaitService()
			shard := s.Shards[len(s.Shards)-1]
			node := shard.Members[0] // on shard 1, it relays MQTT consumers to shard 0
			if d == onPostgres && node == shard.Primary() {
				node = shard.Members[1]
			}
			usual := s.medianSend(shard, clusterLease)
			heal := s.cutOneWay(node, false)
			if err := s.observeLongFault(shard, node, usual); err != nil {
				t.Error(err)
			}
			heal()
			s.run(0) // checks that no message was lost
		})
	}
}

// graySoak is the state of TestGraySoak on one deployment.
type graySoak struct {
	*grayCluster
	r       *rand.Rand
	sqs     soak             // holds the SQS clients and their histories
	streams [][]*queueStream // by shard
	epochs  []uint64         // by shard, after the last fault
}

func startGraySoak(t *testing.T, d deployment) *graySoak {
	args := []string{"--cluster-log-size", "256MiB"}
	if d == onShards {
		var policies []string
		for shard := range 2 {
			for _, queue := range []string{loadStandard, loadFIFO, "stomp", "mqtt", "openwire", "amqp"} {
				policies = append(policies, fmt.Sprintf(`{match: "s%d-%s", shards: [%[1]d]}`, shard, queue))
			}
		}
		args = append(args, "--set", "policies=["+strings.Join(policies, ",")+"]")
	}
	s := &graySoak{r: harness.NewRand(t), grayCluster: startGray(t, d, args...), sqs: soak{t: t}}
	var addrs []string
	for _, m := range s.Brokers() {
		addrs = append(addrs, m.SQS)
	}
	for i, shard := range s.Shards {
		observed := func(m *harness.Member) *member { return &member{t: t, name: m.Name, sqs: m.SQS, admin: m.Admin} }
		tc := &testCluster{t: t, a: observed(shard.Members[0]), b: observed(shard.Members[1]), recorder: history.NewRecorder(), watchInterval: time.Second}
		tc.watch(tc.a, tc.b)
		load := &clusterLoad{t: t, recorder: tc.recorder, addrs: addrs, queuePrefix: fmt.Sprintf("s%d-", i), producerPause: time.Second, maxBacklog: soakMaxBacklog}
		s.sqs.shards = append(s.sqs.shards, &soakShard{testCluster: tc, number: i, load: load.run()})
		var streams []*queueStream
		for first, protocol := range slices.Sorted(maps.Keys(streamProtocols())) {
			harness.DialSQS(t, shard.Primary().Node).CreateQueue(t, load.queuePrefix+protocol, nil)
			streams = append(streams, s.startStream(load.queuePrefix+protocol, protocol, first))
		}
		s.streams, s.epochs = append(s.streams, streams), append(s.epochs, s.statusOf(shard).Epoch)
	}
	return s
}

// grayFault is a kind of fault.
type grayFault struct {
	name   string
	shared bool // it affects the shard's majority or database, and not only the given node
	inject func(*harness.Shard, *harness.Member) (detail any, heal func())
}

// grayFaults returns the faults that leave one node running but impaired.
func (s *graySoak) grayFaults() []grayFault {
	const ms = time.Millisecond
	link := func(name string, choices ...harness.Link) grayFault {
		return grayFault{name: name, inject: func(_ *harness.Shard, m *harness.Member) (any, func()) {
			k := oneOf(s.r, choices)
			s.lan.SetLink(m.Index(), k)
			_, stop := s.flood(floodWindow / 2) // The other clients would never fill the link.
			return k, func() {
				stop()
				s.lan.SetLink(m.Index(), harness.Link{})
			}
		}}
	}
	return []grayFault{
		link("bandwidth", harness.Link{Mbits: 10}, harness.Link{Mbits: 20}, harness.Link{Mbits: 50}),
		link("delay", harness.Link{RTT: 70 * ms}, harness.Link{RTT: 200 * ms}, harness.Link{RTT: 500 * ms}),
		link("loss", harness.Link{RTT: 30 * ms, Loss: 0.01}, harness.Link{Loss: 0.05}),
		{name: "one-way partition", inject: func(_ *harness.Shard, m *harness.Member) (any, func()) {
			direction := oneOf(s.r, []string{"inbound", "outbound"})
			return direction, s.cutOneWay(m, direction == "outbound")
		}},
		{name: "slow disk", inject: func(_ *harness.Shard, m *harness.Member) (any, func()) {
			delay := oneOf(s.r, []time.Duration{100 * ms, 250 * ms, 400 * ms})
			return delay, delayDisks(delay, m)
		}},
		{name: "hung disk", inject: func(_ *harness.Shard, m *harness.Member) (any, func()) { return "", delayDisks(slowdisk.Hung, m) }},
	}
}

// allFaults adds the faults that are always short.
func (s *graySoak) allFaults() []grayFault {
	faults := append(s.grayFaults(),
		grayFault{name: "crash", inject: func(_ *harness.Shard, m *harness.Member) (any, func()) {
			m.Kill()
			return "", m.Start
		}},
		grayFault{name: "all disks hung", shared: true, inject: func(shard *harness.Shard, _ *harness.Member) (any, func()) {
			return "", delayDisks(slowdisk.Hung, shard.Members...)
		}})
	if harness.CanShiftClock {
		faults = append(faults, grayFault{name: "clock step", inject: func(_ *harness.Shard, m *harness.Member) (any, func()) {
			step := oneOf(s.r, []time.Duration{-time.Hour, -time.Minute, time.Minute, 5 * 24 * time.Hour})
			m.ShiftClock(step)
			return step, func() { m.ShiftClock(0) }
		}})
	}
	if s.db != nil {
		faults = append(faults, grayFault{name: "database crash", shared: true, inject: func(*harness.Shard, *harness.Member) (any, func()) {
			s.db.Crash()
			return "", s.db.Start
		}})
	}
	return faults
}

// shuffled returns a function that yields each fault once, in random order, before it repeats any.
func (s *graySoak) shuffled(faults []grayFault) (next func() grayFault) {
	var left []int
	return func() grayFault {
		if len(left) == 0 {
			left = s.r.Perm(len(faults))
		}
		f := faults[left[0]]
		left = left[1:]
		return f
	}
}

func (s *graySoak) run(faults int) {
	counts, drained := map[string]int{}, false
	defer func() {
		s.logf("faults: %v", counts)
		s.sqs.verify(drained)
	}()
	nextShort, nextLong := s.shuffled(s.allFaults()), s.shuffled(s.grayFaults())
	s.awaitService()
	for i := 1; i <= faults; i++ {
		next, long := nextShort, i%longFaultInterval == 3
		if long {
			next = nextLong
		}
		f := next()
		s.step(i, f, long)
		counts[f.name]++
	}
	streams := slices.Concat(s.streams...)
	for _, stream := range streams {
		stream.draining.Store(true)
	}
	for _, sh := range s.sqs.shards {
		sh.load.drain()
		sh.verifyReplicas(sh.a)
	}
	drained = true
	for _, stream := range streams {
		retry(s.t, "drain "+stream.queue, stream.checkDeliveries)
	}
}

// step injects a fault into a random node, heals it, and waits for the cluster to recover.
func (s *graySoak) step(number int, f grayFault, long bool) {
	shard := oneOf(s.r, s.Shards)
	m, before := oneOf(s.r, shard.Members), s.statusOf(shard)
	target := m.Name
	if f.shared {
		target = fmt.Sprint("shard ", shard.Number)
	}
	var usual time.Duration
	if long {
		usual = s.medianSend(shard, clusterLease)
	}
	began := time.Now()
	detail, heal := f.inject(shard, m)
	what := fmt.Sprintf("fault %d, on %s (primary %s, log leader %q): %s %+v", number, target, before.Primary, before.Log.Leader, f.name, detail)
	s.logf("%s", what)
	var failure error
	if long {
		failure = s.observeLongFault(shard, m, usual)
	} else {
		time.Sleep(time.Second + time.Duration(s.r.Int64N(int64(2*clusterLease))))
	}
	if failure != nil {
		s.t.Errorf("VIOLATION in %s: %v", what, failure)
	}
	heal()
	healed := time.Now()
	s.awaitService()
	var promotions uint64
	for i, other := range s.Shards {
		epoch := s.statusOf(other).Epoch
		if excused := other == shard && (f.shared || m.Name == before.Primary); epoch != s.epochs[i] && !excused {
			s.t.Errorf("VIOLATION in %s: shard %d went from epoch %d to %d although its primary and majority were healthy", what, i, s.epochs[i], epoch)
		}
		promotions += epoch - s.epochs[i]
		s.epochs[i] = epoch
	}
	s.logf("  lasted %.1f s, recovered in %.1f s, %d promotions", healed.Sub(began).Seconds(), time.Since(healed).Seconds(), promotions)
}

// observeLongFault waits for three periods, and checks the service during a fault of node m. The clients have the first
// period to leave that node.
func (s *graySoak) observeLongFault(shard *harness.Shard, m *harness.Member, usual time.Duration) error {
	var medians []time.Duration
	for range 3 {
		medians = append(medians, s.medianSend(shard, longFaultPeriod))
	}
	err := s.checkProgress(time.Now().Add(-2 * longFaultPeriod))
	var problems []string
	for _, other := range shard.Members {
		if other != m {
			st, statusErr := other.Status()
			problems, err = append(problems, st.Problems...), errors.Join(err, statusErr)
		}
	}
	s.logf("  median send %v, before the fault %v; problems %q", medians, usual, problems)
	return errors.Join(err, checkSlownessIsReported(m, usual, medians, problems))
}

// checkSlownessIsReported returns an error if sends were slow in every period, and no problem names the node.
func checkSlownessIsReported(m *harness.Member, usual time.Duration, medians []time.Duration, problems []string) error {
	const noise = 100 * time.Millisecond // of a busy machine
	if slices.Min(medians) > 2*usual+noise && !slices.ContainsFunc(problems, regexp.MustCompile(namePattern(m)).MatchString) {
		return fmt.Errorf("service is slow, but no problem names %s", m.Name)
	}
	return nil
}

// medianSend waits for the period, and returns the median duration of the sends to the shard. Without any, it returns the
// period.
func (s *graySoak) medianSend(shard *harness.Shard, period time.Duration) time.Duration {
	take := func() (all []time.Duration) {
		for _, stream := range s.streams[shard.Number] {
			all = append(all, stream.takeLatencies()...)
		}
		return all
	}
	take()
	time.Sleep(period)
	return medianOf(append(take(), period)).Round(time.Millisecond)
}

func (s *graySoak) checkProgress(since time.Time) (err error) {
	for _, stream := range slices.Concat(s.streams...) {
		err = errors.Join(err, stream.checkProgress(since))
	}
	return err
}

// awaitService waits until the cluster is healthy and serves every client.
func (s *graySoak) awaitService() {
	for _, shard := range s.Shards {
		shard.AwaitHealthy()
	}
	healthy := time.Now()
	for _, sh := range s.sqs.shards {
		sh.load.awaitProgress(loadProducers)
	}
	retry(s.t, "wait until every client is served", func() error { return s.checkProgress(healthy) })
}

func TestGrayChecksFindViolations(t *testing.T) {
	now, node := time.Now(), &harness.Member{Name: "w0"}
	served, slow := streamClient{progress: now.Add(time.Second)}, []time.Duration{time.Second, time.Second}
	for name, c := range map[string]struct {
		err  error
		want bool
	}{
		"lost message":        {(&queueStream{sent: map[string]bool{"1": true}}).checkDeliveries(), true},
		"unacknowledged send": {(&queueStream{sent: map[string]bool{"1": false}}).checkDeliveries(), false},
		"unknown message":     {(&queueStream{received: map[string]bool{"1": true}}).checkDeliveries(), true},
		"stranded producer":   {(&queueStream{consumer: served}).checkProgress(now), true},
		"stranded consumer":   {(&queueStream{producer: served}).checkProgress(now), true},
		"served clients":      {(&queueStream{producer: served, consumer: served}).checkProgress(now), false},
		"wrong node named":    {checkSlownessIsReported(node, 0, slow, []string{"a0 is slow"}), true},
		"slow node named":     {checkSlownessIsReported(node, 0, slow, []string{"w0 is slow"}), false},
		"service recovered":   {checkSlownessIsReported(node, 0, []time.Duration{time.Second, 0}, nil), false},
	} {
		if (c.err != nil) != c.want {
			t.Errorf("%s: got %v, want a violation: %t", name, c.err, c.want)
		}
	}
}
