package consensus

import pb "go.etcd.io/raft/v3/raftpb"

const (
	// graceTicks is how long a silent or lagging follower still counts as up to date.
	graceTicks = 30
	// sampleTicks is how often the leader samples its commit index. A follower lags if it lacks the previous sample, because
	// under load it always lacks the last few entries.
	sampleTicks = 10
	// maxCandidateLag is how many entries a follower may lack and still be offered the leadership.
	maxCandidateLag = 16
)

// ReplicaState is the leader's view of a replica. The values are sent between nodes.
type ReplicaState uint8

// Replica states.
const (
	Offline   ReplicaState = iota // does not respond
	Behind                        // responds, but has not caught up
	Current                       // has recently been up to date
	Candidate                     // could take over the leadership at once, or leads
	Apart                         // like Current, but the two followers cannot reach each other, so neither could lead both
)

// follower is what the leader knows of a follower.
type follower struct {
	heardAt, caughtUpAt int  // according to Node.now; zero means never
	apart               bool // it has no stream to the other follower
}

// observe records the follower's response to an append or a heartbeat.
func (f *follower) observe(m *pb.Message, now int) {
	f.heardAt = now
	if m.GetType() == pb.MsgHeartbeatResp {
		f.apart = m.GetReject()
	}
}

// followerTracker holds what a leader has observed of its followers.
type followerTracker struct {
	followers        [Voters + 1]follower
	previous, latest uint64 // samples of the commit index
}

// tickLeader samples the followers' progress, and hands the leadership over if this node's disk holds up the log.
func (n *Node) tickLeader() {
	l := n.leader
	commit := n.raft.BasicStatus().GetCommit()
	if n.now%sampleTicks == 0 {
		l.previous = l.latest
		l.latest = commit
	}
	for id := uint64(1); id <= Voters; id++ {
		if n.keepsUp(id) {
			l.followers[id].caughtUpAt = n.now
		}
	}
	// If an entry is committed without this node, both followers have stored it, and they can do without this node.
	if n.savingTicks > n.c.ElectionTicks && commit > n.c.Log.Last().Index {
		successor := n.c.ID%Voters + 1
		if n.c.Preferred != 0 && n.c.Preferred != n.c.ID {
			successor = n.c.Preferred
		}
		n.raft.TransferLeader(successor)
	}
}

func (n *Node) keepsUp(id uint64) bool {
	return n.progress(id).Match >= max(n.leader.previous, 1)
}

// Replicas returns the state of each replica, in the order of their IDs. The node must lead.
func (n *Node) Replicas() (states [Voters]ReplicaState) {
	for id := uint64(1); id <= Voters; id++ {
		states[id-1] = n.replicaState(id)
	}
	one := n.c.ID%Voters + 1
	other := n.third(one)
	upToDate := states[one-1] >= Current && states[other-1] >= Current
	reported := n.leader.followers[one].apart || n.leader.followers[other].apart
	if upToDate && reported {
		states[one-1] = Apart
		states[other-1] = Apart
	}
	return states
}

// replicaState returns the state of a replica, regardless of the link between the followers.
func (n *Node) replicaState(id uint64) ReplicaState {
	l := n.leader
	silence := n.now - l.followers[id].heardAt
	prompt := silence <= n.c.ElectionTicks && n.progress(id).Match+maxCandidateLag >= l.end.Index
	switch {
	case id == n.c.ID, prompt && n.keepsUp(id) && n.now >= n.bridgeUntil:
		return Candidate
	case !n.connected[id], silence > graceTicks:
		return Offline
	case n.keepsUp(id), n.now-l.followers[id].caughtUpAt <= graceTicks:
		return Current
	}
	return Behind
}

// Transfer asks the given replica to take over the leadership. It does nothing unless this node leads.
func (n *Node) Transfer(to uint64) {
	if n.leader != nil {
		n.raft.TransferLeader(to)
	}
}
