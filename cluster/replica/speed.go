package replica

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/gossip"
	"github.com/leasemq/broker/cluster/internal/pace"
	"github.com/leasemq/broker/cluster/internal/recovery"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// sampleLifetime is how long the sample of a silent node still counts.
const sampleLifetime = 3 * pace.Round

// speedMonitor measures this node's disk and network, exchanges the results with the other nodes of the shard, and has a
// pace.Judge compare them. It is safe for concurrent use, and no method waits for the disk or the log.
type speedMonitor struct {
	opts    *Options
	members *membership
	log     *logClient
	started time.Time
	disk    diskProbe
	traffic trafficMeter // used only by run

	mu       sync.Mutex
	round    int
	fsync    pace.Series
	external pace.Series // round trips to the database
	commits  pace.Series // appends to the database
	links    map[string]*peerLink
	judge    pace.Judge
	verdicts map[string]pace.Verdict // replaced in each round
}

// peerLink is what a speedMonitor knows about another node.
type peerLink struct {
	address netip.AddrPort
	trips   pace.Series
	sample  pace.Sample
	heard   time.Time // when sample arrived
}

// ping is a datagram that measures a round trip. The reply repeats Round and Sent, and has no Sample.
type ping struct {
	From   string        `json:"from"`
	Round  int           `json:"round"`
	Sent   time.Duration `json:"sent"` // since speedMonitor.started
	Sample *pace.Sample  `json:"sample,omitempty"`
}

func newSpeedMonitor(o *Options, members *membership, log *logClient) *speedMonitor {
	m := &speedMonitor{opts: o, members: members, log: log, started: time.Now(), disk: diskProbe{dir: o.Dir}}
	m.judge.Limit = max(o.Lease, cluster.DefaultLease) * 3 / 40 // 150 ms by default
	members.gossip.OnDatagram(m.receive)
	return m
}

// run measures until ctx is canceled. Unless the nodes store the log themselves, it also pings the database.
func (m *speedMonitor) run(ctx context.Context) {
	var probes sync.WaitGroup
	defer m.disk.close()
	defer crash.Wait(&probes)
	probes.Go(func() { m.repeat(ctx, &m.fsync, m.disk.sync) })
	if !m.opts.embeddedLog() {
		probes.Go(func() { m.repeat(ctx, &m.external, func() error { return m.log.ping(ctx) }) })
	}
	for m.awaitRound(ctx) {
		before := m.current()
		p, targets := m.step(m.members.nodes(), m.traffic.rate())
		for _, to := range targets {
			p.Sent = time.Since(m.started)
			m.send(to, p)
		}
		logChanges(m.opts.Logger, before, m.current())
	}
}

// awaitRound waits for the next round. All probes start together, so that an idle process wakes only once.
func (m *speedMonitor) awaitRound(ctx context.Context) bool {
	return wait.For(ctx.Done(), pace.Round-time.Since(m.started)%pace.Round)
}

// repeat times a probe once per round. Failures are left to the code that does the real work.
func (m *speedMonitor) repeat(ctx context.Context, s *pace.Series, probe func() error) {
	for m.awaitRound(ctx) {
		began := time.Now()
		if probe() == nil {
			m.add(s, time.Since(began))
		}
	}
}

func (m *speedMonitor) add(s *pace.Series, took time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s.Add(0, took)
}

func (m *speedMonitor) observeCommit(took time.Duration) { m.add(&m.commits, took) }

// step judges the round that has ended. It returns the next ping, and an address for each copy to send.
func (m *speedMonitor) step(nodes []gossip.Member, traffic int64) (p ping, targets []netip.AddrPort) {
	m.mu.Lock()
	defer m.mu.Unlock()
	own := m.sampleLocked()
	own.Traffic = traffic
	samples := map[string]pace.Sample{m.opts.Node: own}
	links := map[string]*peerLink{}
	copies := 1
	for _, l := range m.links {
		if l.trips.Lossy() {
			copies = pace.Burst
		}
	}
	for _, n := range nodes {
		name := n.Node.Name
		if name == m.opts.Node || n.State != gossip.Alive {
			continue
		}
		l := m.links[name]
		if l == nil || l.address != n.Address {
			l = &peerLink{address: n.Address}
		}
		if time.Since(l.heard) < sampleLifetime {
			samples[name] = l.sample
		}
		l.trips.Begin(copies)
		links[name] = l
		targets = append(targets, l.address)
	}
	for _, s := range []*pace.Series{&m.fsync, &m.external, &m.commits} {
		s.Begin(1)
	}
	m.round++
	m.links = links
	m.verdicts = m.judge.Step(samples)
	return ping{From: m.opts.Node, Round: m.round, Sample: &own}, slices.Repeat(targets, copies)
}

func (m *speedMonitor) sampleLocked() pace.Sample {
	s := pace.Sample{
		RoundTrip: m.external.Min(), Fsync: m.fsync.Min(), Commit: m.commits.Min(),
		Primary: m.members.leading.Load() != 0, Links: map[string]time.Duration{},
	}
	if stall := m.diskStall(); stall > pace.Round/2 {
		s.Fsync = max(s.Fsync, stall)
	}
	var losses []float64
	for name, l := range m.links {
		trip := l.trips.Min()
		if trip == 0 {
			continue
		}
		losses = append(losses, l.trips.Loss())
		if recovery.FindMember(m.members.meta.get().Log, name).Node != "" {
			s.Links[name] = trip
			s.RoundTrip = pace.Shorter(s.RoundTrip, trip)
		}
	}
	if losses != nil {
		s.Loss = slices.Min(losses)
	}
	return s
}

func (m *speedMonitor) send(to netip.AddrPort, p ping) {
	if body, err := json.Marshal(p); err == nil {
		m.members.gossip.SendDatagram(to, body)
	}
}

func (m *speedMonitor) receive(body []byte) {
	now := time.Now()
	var p ping
	if json.Unmarshal(body, &p) != nil {
		return
	}
	m.mu.Lock()
	l := m.links[p.From]
	switch {
	case l == nil:
	case p.Sample == nil:
		l.trips.Add(m.round-p.Round, now.Sub(m.started)-p.Sent)
	default:
		l.sample = *p.Sample
		l.heard = now
	}
	m.mu.Unlock()
	if l != nil && p.Sample != nil {
		m.send(l.address, ping{From: m.opts.Node, Round: p.Round, Sent: p.Sent})
	}
}

// current returns the latest verdicts by node. The caller must not modify them.
func (m *speedMonitor) current() map[string]pace.Verdict {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.verdicts
}

// unfit implements cluster.Options.Unfit.
func (m *speedMonitor) unfit() map[string]cluster.Fitness {
	m.mu.Lock()
	defer m.mu.Unlock()
	nodes := map[string]cluster.Fitness{}
	for name, l := range m.links {
		// A node that was never heard is not doubtful, because a firewall may block UDP.
		if !l.heard.IsZero() && time.Since(l.heard) >= sampleLifetime {
			nodes[name] = cluster.Doubtful
		}
	}
	for name, v := range m.verdicts {
		if v.Fitness != cluster.Fit {
			nodes[name] = v.Fitness
		}
	}
	return nodes
}

// delayed reports whether a node is running and in contact, but has a reason to respond late.
func (m *speedMonitor) delayed(name string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	l := m.links[name]
	measured := l != nil && time.Since(l.heard) < 2*pace.Round && l.trips.Min() > 0
	return measured && (l.trips.Impaired() || l.sample.Fsync > m.judge.Limit)
}

// diskStall returns the age of the oldest read, write or fsync that has not returned.
func (m *speedMonitor) diskStall() time.Duration {
	stall := max(m.disk.pending(), m.opts.Storage.DiskStall())
	if replica := m.log.replica(); replica != nil {
		stall = max(stall, replica.DiskStall())
	}
	return stall
}

func logChanges(log *slog.Logger, before, after map[string]pace.Verdict) {
	for _, name := range slices.Sorted(maps.Keys(after)) {
		old := before[name]
		v := after[name]
		if v.SlowDisk && !old.SlowDisk {
			log.Warn("disk is slow", "member", name, "fsync", v.Fsync)
		}
		if v.SlowNetwork && !old.SlowNetwork {
			log.Warn("network is slow",
				"member", name, "round_trip", v.RoundTrip, "loss", v.Loss, "bytes_per_second", v.Traffic)
		}
		if (old.SlowDisk || old.SlowNetwork) && !v.SlowDisk && !v.SlowNetwork {
			log.Info("node is no longer slow", "member", name)
		}
	}
}
