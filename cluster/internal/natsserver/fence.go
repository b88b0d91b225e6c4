package natsserver

import (
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
)

const (
	raftQueryWait = 500 * time.Millisecond
	groupLoadWait = 30 * time.Second // time for a connected server to load its Raft groups
)

// denyVotes returns NATS permissions that stop a server from sending or receiving Raft vote requests.
func denyVotes() *server.RoutePermissions {
	deny := &server.SubjectPermission{Deny: []string{"$NRG.V.*"}}
	return &server.RoutePermissions{Import: deny, Export: deny}
}

// groupState is a server's state in one Raft group, as reported by RAFTZ, the NATS monitoring endpoint for Raft.
type groupState struct {
	position
	Term  uint64 `json:"term"`
	State string `json:"state"`
}

func (g groupState) leads() bool { return g.State == server.Leader.String() }

// peerState is the state of another log server.
type peerState struct {
	name   string
	groups map[string]groupState
	fenced bool
}

// systemRoutes returns the connections that carry Raft traffic, one for each connected peer.
func (s *Server) systemRoutes() []*server.RouteInfo {
	all, err := s.nats().Routez(nil)
	if err != nil {
		return nil
	}
	return slices.DeleteFunc(all.Routes, func(r *server.RouteInfo) bool {
		return r.Account != server.DEFAULT_SYSTEM_ACCOUNT
	})
}

// queryPeers returns the Raft state of each peer that responds. Each NATS server answers for itself, so the query needs
// no quorum.
func (s *Server) queryPeers(system *nats.Conn) []peerState {
	byName := map[string]peerState{}
	for _, r := range s.systemRoutes() {
		var response struct {
			Data map[string]map[string]groupState
		}
		m, err := system.Request("$SYS.REQ.SERVER."+r.RemoteID+".RAFTZ", nil, raftQueryWait)
		if err != nil || json.Unmarshal(m.Data, &response) != nil {
			continue
		}
		p := peerState{r.RemoteName, response.Data[server.DEFAULT_SYSTEM_ACCOUNT], r.Export != nil}
		if _, ok := p.groups[metaGroup]; !ok {
			continue
		}
		m, err = system.Request("$SYS.REQ.SERVER."+r.RemoteID+".RAFTZ", []byte(`{"account":"$G"}`), raftQueryWait)
		if err == nil && json.Unmarshal(m.Data, &response) == nil {
			maps.Copy(p.groups, response.Data[server.DEFAULT_GLOBAL_ACCOUNT])
			byName[r.RemoteName] = p
		}
	}
	return slices.Collect(maps.Values(byName))
}

// fence keeps a replica out of elections if it may have lost acknowledged entries. The replica still receives entries
// from a leader.
//
// Suppose replicas A and B acknowledged an entry while C was down, and B then lost it. Without the fence, B and C could
// elect a leader that lacks the entry. See ADR 14.
type fence struct {
	// onlyPeer, if set, names the one peer that can have a copy of the entries that this replica lost. See
	// progress.OnlyPeer.
	onlyPeer string
	// targets holds a position for each Raft group. Once the replica reaches that position, it has all of the group's
	// committed entries.
	targets map[string]position
	// votes holds a subscription for each Raft group in which the fenced replica may vote. See admitVotes.
	votes    map[string]*nats.Subscription
	complete time.Time // since when all peers have been answering queries without interruption
}

func newFence() *fence {
	return &fence{targets: map[string]position{}, votes: map[string]*nats.Subscription{}}
}

// decide reports whether the fenced replica has caught up. It also returns the Raft groups in which the replica may
// vote despite the fence.
//
// If fenced replicas never voted, a cluster with several of them could not elect a leader. A fenced replica may
// therefore vote in a group if every unfenced replica has that group's newest entries. The vote is safe, because only
// an unfenced replica can win, so the winner lacks no entries.
func (f *fence) decide(now time.Time, own map[string]groupState, peers []peerState) (caughtUp bool, vote []string) {
	hasOnlyPeer := len(peers) == 1 && peers[0].name == f.onlyPeer
	allResponded := len(peers) >= replicas-1 || hasOnlyPeer
	if allResponded {
		vote = append(vote, metaGroup)
	}
	if !allResponded || f.complete.IsZero() {
		f.complete = now
	}

	groups := maps.Clone(own)
	for _, p := range peers {
		maps.Copy(groups, p.groups)
	}
	delete(groups, metaGroup)
	if len(groups) == 0 {
		// No server has reported a Raft group for a stream. There are two possible reasons. If the cluster is new, this
		// replica has nothing to catch up on. If a peer is still loading its streams, the replica must keep waiting.
		// The metadata group tells the cases apart: in a new cluster, no peer is ahead of this replica, and any peer
		// that has entries is itself fenced.
		hasHistory := func(p peerState) bool {
			meta := p.groups[metaGroup]
			established := meta.PIndex > 0 && !p.fenced
			return own[metaGroup].before(meta.position) || established
		}
		return allResponded && !slices.ContainsFunc(peers, hasHistory), vote
	}

	caughtUp = true
	for name := range groups {
		newest := position{}
		allKnown := allResponded
		hasLeader := false
		for _, p := range peers {
			g, loaded := p.groups[name]
			loadOverdue := p.fenced && now.Sub(f.complete) > groupLoadWait
			known := loaded || p.groups[metaGroup].PIndex == 0 || loadOverdue
			allKnown = allKnown && known
			if g.leads() && g.Term >= own[name].Term {
				hasLeader = true
			}
			if newest.before(g.position) {
				newest = g.position
			}
		}

		// The target never moves forward, so that the replica can reach it while the log grows.
		target, hasTarget := f.targets[name]
		includesCommitted := allKnown || hasLeader
		if includesCommitted && (!hasTarget || newest.before(target)) {
			target = newest
			hasTarget = true
			f.targets[name] = newest
		}
		if !hasTarget || own[name].before(target) {
			caughtUp = false
		}

		unfencedAndBehind := func(p peerState) bool { return !p.fenced && p.groups[name].before(newest) }
		if allKnown && !slices.ContainsFunc(peers, unfencedAndBehind) {
			vote = append(vote, name)
		}
	}
	return caughtUp, vote
}

// admitVotes lets a fenced server receive vote requests for exactly the given Raft groups; "*" matches all groups.
//
// It works around denyVotes as follows:
//   - A peer forwards a message to this server only if it sees a matching subscription here.
//   - Vote requests use the subject "$NRG.V.GROUP". denyVotes hides subscriptions to that subject from peers.
//   - admitVotes subscribes to "*.V.GROUP", which matches the same requests but is not hidden.
//
// The obvious alternative, changing the denyVotes permissions at run time, does not work. NATS sends such a change to
// only one of the peers.
func (f *fence) admitVotes(system *nats.Conn, groups ...string) (err error) {
	for _, name := range groups {
		if f.votes[name] == nil {
			sub, err := system.Subscribe("*.V."+name, func(*nats.Msg) {})
			if err != nil {
				return err
			}
			f.votes[name] = sub
		}
	}
	for name, sub := range f.votes {
		if !slices.Contains(groups, name) {
			err = errors.Join(err, sub.Unsubscribe())
			delete(f.votes, name)
		}
	}
	return err
}
