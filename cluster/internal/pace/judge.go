// Package pace decides which nodes of a cluster are persistently slow. It does no I/O and reads no clock: its types advance
// by one round per call, so that a simulation can drive them. They are not safe for concurrent use.
//
// Every duration that is compared is the minimum of several rounds. A busy CPU or a burst of traffic delays some
// measurements, whereas distance and a slow disk delay all of them.
package pace

import (
	"maps"
	"slices"
	"time"

	"github.com/leasemq/broker/cluster"
)

// Round is the time between measurements.
const Round = time.Second

const (
	// A duration is an outlier if it exceeds outlierFactor times that of the majority by a margin.
	outlierFactor = 3
	networkMargin = 20 * time.Millisecond
	diskMargin    = 50 * time.Millisecond
	maxLoss       = 0.03
	// busyTraffic is the rate, in bytes per second, above which a node's own traffic may be the cause of its delays.
	busyTraffic = 200_000

	persistRounds = 5 // see Condition
	// A node that has recovered receives no role for minHold rounds. Each relapse within forgetRounds doubles that time.
	minHold, maxHold = 30, 240
	forgetRounds     = 2 * maxHold
)

// Sample is what a node has measured about itself. A zero duration is unknown.
type Sample struct {
	// RoundTrip is the round trip to the nearest log replica on another machine, and Loss is the share of probes lost on the
	// best link to another node.
	RoundTrip time.Duration            `json:"rtt,omitzero"`
	Loss      float64                  `json:"loss,omitzero"`
	Links     map[string]time.Duration `json:"links,omitempty"` // round trips to the log members
	Fsync     time.Duration            `json:"fsync,omitzero"`
	Commit    time.Duration            `json:"commit,omitzero"` // of an append to a database
	Traffic   int64                    `json:"traffic"`         // in bytes per second; negative if unknown
	Primary   bool                     `json:"primary,omitzero"`
}

func (s Sample) busy() bool { return s.Traffic < 0 || s.Traffic > busyTraffic }

// Condition adds hysteresis to an observation. It begins to hold once the observation has been true in five more rounds
// than it was false, and ends after the reverse.
type Condition struct {
	score int
	holds bool
}

// Step adds a round, and reports whether the condition holds.
func (c *Condition) Step(observed bool) bool {
	if observed {
		c.score = min(c.score+1, persistRounds)
	} else {
		c.score = max(c.score-1, 0)
	}
	stillHolds := c.holds && c.score > 0
	c.holds = c.score == persistRounds || stillHolds
	return c.holds
}

// Verdict is the assessment of one node.
type Verdict struct {
	Sample
	// SlowDisk and SlowNetwork are set if that part is persistently slower than on the majority, or than Judge.Limit.
	SlowDisk, SlowNetwork bool
	SlowCommit            bool // commits persistently take longer than Judge.Limit
	Busy                  bool // the node recently had enough traffic to saturate a limited link
	Fitness               cluster.Fitness
}

// Judge compares the nodes.
type Judge struct {
	// Limit is the duration above which a part is reported as slow even if all nodes are alike. That moves no role.
	Limit time.Duration

	round int
	nodes map[string]*history
}

type history struct {
	disk, network, idleNetwork           Condition // relative to the majority
	diskLimit, networkLimit, commitLimit Condition

	seen         int // latest round with a sample
	busyAt       int // latest round with much traffic
	overloadedAt int // latest round in which it was a busy primary with a slow disk
	slow         bool
	loaded       bool // its latest slow period may have been caused by its traffic
	hold         int
	heldUntil    int
}

// Step assesses the nodes from which there is a current sample.
func (j *Judge) Step(samples map[string]Sample) map[string]Verdict {
	if j.nodes == nil {
		j.nodes = map[string]*history{}
	}
	j.round++
	maps.DeleteFunc(j.nodes, func(_ string, h *history) bool { return j.round-h.seen > forgetRounds })
	usual := majority(samples)
	verdicts := map[string]Verdict{}
	for name, s := range samples {
		if j.nodes[name] == nil {
			j.nodes[name] = &history{}
		}
		v := Verdict{Sample: s}
		for _, p := range samples {
			// If only one link of the primary is slow, attribute it to the other end, whose role is cheaper to move.
			if p.Primary && !s.Primary && outlier(p.Links[name], p.RoundTrip, networkMargin) {
				v.RoundTrip = max(v.RoundTrip, p.Links[name])
			}
		}
		verdicts[name] = j.assess(j.nodes[name], v, usual)
	}
	j.ignoreMovingCongestion(verdicts)
	j.ignoreMovingDiskLoad(verdicts)
	return verdicts
}

// assess adds this round to a node's history, and completes its verdict by comparing it with the usual sample.
func (j *Judge) assess(h *history, v Verdict, usual Sample) Verdict {
	diskNow := outlier(v.Fsync, usual.Fsync, diskMargin)
	distant := outlier(v.RoundTrip, usual.RoundTrip, networkMargin)
	if v.busy() {
		h.busyAt = j.round
	}
	// Traffic remains a possible cause for as long as the probes that it has affected still count.
	memory := lossRounds
	if distant {
		memory = minimumRounds
	}
	v.Busy = h.busyAt > 0 && j.round-h.busyAt <= memory
	networkNow := distant || v.Loss > outlierFactor*usual.Loss+maxLoss

	diskPersists := h.disk.Step(diskNow)
	networkPersists := h.network.Step(networkNow)
	idleNetworkNow := networkNow && !v.Busy
	idleNetworkPersists := h.idleNetwork.Step(idleNetworkNow)
	v.SlowDisk = h.diskLimit.Step(v.Fsync > j.Limit) || diskPersists
	v.SlowNetwork = h.networkLimit.Step(v.RoundTrip > j.Limit || v.Loss > maxLoss) || networkPersists
	v.SlowCommit = h.commitLimit.Step(v.Commit > j.Limit && !v.Busy)

	if j.round-h.heldUntil > forgetRounds {
		h.hold = 0
	}
	slow := diskPersists || networkPersists
	if slow {
		if !h.slow { // each relapse doubles the hold
			h.hold = min(max(2*h.hold, minHold), maxHold)
		}
		h.heldUntil = j.round + h.hold
		if diskNow || networkNow {
			h.loaded = !diskPersists && !idleNetworkPersists
		}
	}
	h.slow = slow
	h.seen = j.round

	switch {
	case diskPersists && diskNow, idleNetworkPersists && idleNetworkNow:
		v.Fitness = cluster.Slow
	case networkPersists && networkNow:
		v.Fitness = cluster.Congested
	case diskNow, networkNow, j.round < h.heldUntil:
		v.Fitness = cluster.Doubtful
	}
	return v
}

// ignoreMovingCongestion leaves a congested node its roles if another node was congested just before. The log leader sends the
// most, so if all links are limited, the congestion follows the leadership wherever it goes.
func (j *Judge) ignoreMovingCongestion(verdicts map[string]Verdict) {
	for name, v := range verdicts {
		if v.Fitness != cluster.Congested {
			continue
		}
		for other, h := range j.nodes {
			if other != name && h.loaded && j.round < h.heldUntil {
				h.heldUntil = max(h.heldUntil, j.round+minHold)
				v.Fitness = cluster.Doubtful
			}
		}
		verdicts[name] = v
	}
}

// ignoreMovingDiskLoad leaves a busy primary its role despite a slow disk if the same happened to its predecessor. Only the
// primary reads messages, so the load of a limited disk follows that role.
func (j *Judge) ignoreMovingDiskLoad(verdicts map[string]Verdict) {
	for name, v := range verdicts {
		if v.Fitness != cluster.Slow || !v.Primary || !v.Busy {
			continue
		}
		j.nodes[name].overloadedAt = j.round
		for other, h := range j.nodes {
			if other != name && h.overloadedAt > 0 && j.round-h.overloadedAt < 2*minHold {
				h.overloadedAt = j.round
				v.Fitness = cluster.Congested
			}
		}
		verdicts[name] = v
	}
}

func outlier(d, usual, margin time.Duration) bool { return d > outlierFactor*usual+margin }

// majority returns the measurements that at least half of the nodes achieve.
func majority(samples map[string]Sample) Sample {
	var trips, fsyncs []time.Duration
	var losses []float64
	for _, s := range samples {
		if s.RoundTrip > 0 {
			trips = append(trips, s.RoundTrip)
			losses = append(losses, s.Loss)
		}
		if s.Fsync > 0 {
			fsyncs = append(fsyncs, s.Fsync)
		}
	}
	return Sample{RoundTrip: median(trips), Fsync: median(fsyncs), Loss: median(losses)}
}

func median[T time.Duration | float64](values []T) T {
	if len(values) == 0 {
		return 0
	}
	slices.Sort(values)
	return values[(len(values)-1)/2]
}
