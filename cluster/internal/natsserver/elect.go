package natsserver

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/leasemq/broker/internal/wait"
)

// Timing of the elections that this package starts. Without these elections, a Raft group would have no leader for 4 to
// 9 s in two cases:
//   - The leader is lost. NATS takes that long to notice.
//   - A server rejoins after being down for longer than NATS's election timeout.
const (
	electGrace      = 100 * time.Millisecond // time for a planned leadership transfer to finish
	electStagger    = 200 * time.Millisecond // the remaining servers start their first elections this far apart
	electRetry      = time.Second            // time between election attempts, plus up to 50% jitter
	maxCampaignTime = 5 * time.Second        // stop starting elections after this long and rely on NATS's timers
	stallCooldown   = 2 * time.Second        // after an election, slow appends do not trigger another one for this long
	pauseThreshold  = time.Second            // a longer gap between checks means this process was paused
	peersInterval   = time.Second            // the cached list of connected peers expires after this long
	metaGroup       = "_meta_"               // NATS's cluster-wide Raft group; it assigns streams to servers
)

// Elect speeds up the elections of a stream's Raft group, and of the metadata group, until done is closed.
//
// When the leader is lost or steps down, Elect makes the server start an election right away, provided that a
// majority is reachable. An extra election cannot lose data, because Raft never elects a server that lacks committed
// records.
//
// The callbacks concern the stream's group, and must not block:
//   - isStalled reports whether the leader has stopped responding.
//   - leading is called repeatedly while this server is the leader.
//   - elected is called when a lost leader has been replaced.
func (s *Server) Elect(
	done <-chan struct{}, group string, isStalled func(now time.Time) bool, leading, elected func(),
) {
	groups := map[string]*election{group: {}, metaGroup: {}}
	lastPoll := time.Now()
	var quietUntil time.Time        // no election starts before this time
	var ignoreStallsUntil time.Time // see stallCooldown
	var peers []string              // cached for peersInterval, or until the number of peer connections changes
	var peersAt time.Time
	routes := 0
	names := map[string]string{} // server names by Raft ID
	for wait.For(done, s.untilPoll()) {
		now := time.Now()
		if now.Sub(lastPoll) > pauseThreshold {
			// This process was paused, so it may not know yet that a new leader was elected. Hold off on starting
			// elections for a while.
			quietUntil = now.Add(maxCampaignTime)
			for _, e := range groups {
				e.postpone(quietUntil)
			}
		}
		lastPoll = now
		if n := s.nats().NumRoutes(); n != routes || now.Sub(peersAt) > peersInterval {
			routes = n
			peersAt = now
			peers = s.peers()
		}

		stalled := now.After(ignoreStallsUntil) && isStalled(now)
		for name, e := range groups {
			node := s.raftNode(name)
			if node == nil {
				continue
			}
			isStream := name == group
			if isStream && node.Leader() {
				leading()
			}
			if now.Before(quietUntil) {
				continue
			}

			leader := node.GroupLeader()
			if leader != "" && names[leader] == "" {
				names[leader] = s.nameOf(s.groups()[name], leader)
				if names[leader] == "" {
					continue // this server has not learned the group's members yet
				}
			}
			view := groupView{
				self:    s.Name(),
				leader:  names[leader],
				peers:   peers,
				quorum:  node.QuorumNeeded(),
				stalled: stalled && isStream,
			}
			view.deposed = e.led && view.leader == "" && s.groups()[name].Vote == ""

			wasLost := e.leaderLost()
			campaign := e.shouldCampaign(now, view) // updates e.leaderLost
			justLost := !wasLost && e.leaderLost()
			justReplaced := wasLost && !e.leaderLost()
			if delay, quick := view.campaignDelay(); quick && justLost {
				campaignAfter(node, delay)
				e.next = now.Add(delay + electRetry)
				s.o.Logger.Info("log leader lost, starting an election", "group", name, "delay", delay)
			} else if campaign && node.Campaign() == nil {
				s.o.Logger.Info("log leader lost, starting an election", "group", name)
			}
			if justReplaced && isStream {
				ignoreStallsUntil = now.Add(stallCooldown)
				elected()
			}
		}
	}
}

// startupElections speeds up the first election of each Raft group after a server starts. Its keys are the names of the
// groups that have not had a leader yet.
type startupElections map[string]*election

// run starts an election in each Raft group that appears to have no leader, as happens after all nodes restart. A
// leader may exist and just not have contacted this server yet. To give such a leader time, run starts no election
// until a peer has been connected for longer than the Raft heartbeat interval.
func (waiting startupElections) run(s *Server, groups map[string]server.RaftzGroup) {
	now := time.Now()
	for name, g := range groups {
		switch e := waiting[name]; {
		case g.EverHadLeader || s.nats().NumRoutes() == 0:
			delete(waiting, name)
		case e == nil:
			waiting[name] = &election{since: now, next: now.Add(electRetry)}
		case now.After(e.next) && now.Sub(e.since) < maxCampaignTime:
			e.next = now.Add(electRetry + rand.N(electRetry/2))
			if node := s.raftNode(name); node != nil {
				_ = node.Campaign() // fails only if the node is already the leader
			}
		}
	}
}

// peers returns the names of the connected servers.
func (s *Server) peers() []string {
	routes, err := s.nats().Routez(nil)
	if err != nil {
		return nil
	}
	var all []string
	for _, r := range routes.Routes {
		if !slices.Contains(all, r.RemoteName) {
			all = append(all, r.RemoteName)
		}
	}
	return all
}

// nameOf returns the name of the server that has the given Raft ID in group g, or "" if it is unknown.
func (s *Server) nameOf(g server.RaftzGroup, id string) string {
	if id == g.ID {
		return s.Name()
	}
	return g.Peers[id].Name
}

// Reaches reports whether the named server is s itself or has a connection to s. This detects a crash sooner than
// JetStream's replica status, which lists a crashed server as current for a few more seconds.
func (s *Server) Reaches(name string) bool {
	return name == s.Name() || slices.ContainsFunc(s.systemRoutes(), func(r *server.RouteInfo) bool {
		return r.RemoteName == name
	})
}

// Electing reports whether this server is known to be waiting for the Raft group to replace the named leader.
func (s *Server) Electing(group, old string) bool {
	g, running := s.groups()[group]
	return running && (g.Leader == "" || s.nameOf(g, g.Leader) == old)
}

// election tracks whether a Raft group has lost its leader.
type election struct {
	led   bool      // this server was the leader at the last check
	known bool      // this server has seen the group have a leader at least once
	since time.Time // when the leader was lost
	next  time.Time // earliest time at which this server may start another election
}

// groupView is the state of a Raft group as one server sees it. Servers are identified by name.
type groupView struct {
	self    string
	leader  string   // empty if no leader is known
	peers   []string // connected servers
	quorum  int
	stalled bool // the leader is not responding, even if it is connected
	// deposed is set if this server was the leader and just had to step down, because a candidate with an outdated log
	// announced a higher Raft term.
	deposed bool
}

// campaignDelay returns how soon to start an election after the leader is lost.
//
// It returns false if a quick election could be disruptive: another election or a leadership transfer may be in
// progress, or the leader may just be slow. The caller then uses a longer, random delay.
func (o groupView) campaignDelay() (delay time.Duration, ok bool) {
	if o.deposed { // this server was just the leader, so its log is current and it need not wait
		return 0, true
	}
	for _, peer := range o.peers { // the servers take turns, so that they do not split the vote
		if peer < o.self {
			delay += electStagger
		}
	}
	return delay, o.leader != "" && !slices.Contains(o.peers, o.leader)
}

// leaderLost reports whether the group had a leader and now has none.
func (e *election) leaderLost() bool { return !e.since.IsZero() }

// postpone restarts the time limit of a running election at the end of a period without checks. The limit would otherwise
// pass unnoticed, and the server would not campaign if the leader came back and then crashed during that period.
func (e *election) postpone(until time.Time) {
	if e.leaderLost() {
		e.since = until
	}
}

// shouldCampaign reports whether this server should start an election now, and updates e with the group's current
// state. It returns false for a server that is cut off from the majority or has just rejoined. Such a server may lack
// records, and its election would disrupt the current leader.
func (e *election) shouldCampaign(now time.Time, o groupView) (campaign bool) {
	leaderResponds := !o.stalled && slices.Contains(o.peers, o.leader)
	switch {
	case o.leader != "" && (o.leader == o.self || leaderResponds):
		*e = election{known: true, led: o.leader == o.self}
		return false
	case !e.known:
		return false
	case len(o.peers)+1 < o.quorum, e.leaderLost() && now.Sub(e.since) > maxCampaignTime:
		*e = election{}
		return false
	case e.led:
		// This server has stepped down, perhaps because it is slow. It then hears of its successor late, and must not
		// depose it.
		e.led = false
		e.since = now
		e.next = now.Add(electRetry)
	case !e.leaderLost():
		e.since = now
		e.next = now.Add(electGrace)
	}
	if now.Before(e.next) {
		return false
	}
	e.next = now.Add(electRetry + rand.N(electRetry/2))
	return true
}
