package consensus

import "math/rand/v2"

const (
	maxBackoff = 3 // limits how often the time for an election doubles
	// Ticks until the next campaign after the loss of a leader, for the survivor that goes first and for the other one.
	firstTurn, secondTurn = 1, 3
	retryTicks            = 2 // between pre-votes, plus at most one
	rivalTicks            = 2 // a node that campaigns for longer than this has not merely reconnected to the leader
	// bridgeTicks is how long a node keeps the leadership that it took to connect the other two. By then, their silent stream
	// has timed out, and they report that they are Apart.
	bridgeTicks = 60
)

// electionTimer decides when a node that does not lead campaigns. It replaces Raft's own timer, which cannot start an
// election early, back off or be seeded.
//
// A campaign begins with a pre-vote, which changes nothing and which a follower of a live leader ignores. It can therefore
// be repeated often. Only an election that has begun needs time.
type electionTimer struct {
	timeout int // Config.ElectionTicks
	rand    *rand.Rand

	silence   int // ticks since the leader was last heard
	remaining int // ticks until the next campaign, while there is no leader
	elections int // elections since the last leader

	// rivalSince and rivalAt are the times of the first and the last in a series of campaigns against a live leader.
	rivalSince, rivalAt int
}

// restart leaves time for a leader to make itself known.
func (t *electionTimer) restart() { t.remaining = t.timeout + t.rand.IntN(t.timeout) }

func (t *electionTimer) heardLeader() {
	t.silence = 0
	t.elections = 0
	t.restart()
}

// voted leaves time for the election in which the node has just voted. The time grows, so that an election also ends if
// all disks or links are slow.
func (t *electionTimer) voted() {
	t.restart()
	t.remaining <<= min(t.elections, maxBackoff)
	t.elections++
}

func (n *Node) tickElection() {
	t := &n.timer
	if n.leaderID != 0 {
		t.silence++
		if t.silence > t.timeout {
			n.replaceLeader(n.campaignsFirst(n.leaderID))
		}
		return
	}
	t.remaining--
	if t.remaining <= 0 {
		t.remaining = retryTicks + t.rand.IntN(2)
		_ = n.raft.Campaign() // returns no errors
	}
}

// replaceLeader gives up on the leader. The two other nodes campaign in turn, so that they do not split the vote. The first
// tries twice, because the second may not have noticed the loss yet.
func (n *Node) replaceLeader(first bool) {
	_ = n.raft.ForgetLeader() // returns no errors
	n.timer.remaining = secondTurn
	if first {
		n.timer.remaining = firstTurn
		_ = n.raft.Campaign()
	}
}

// observeCampaign handles a pre-vote that reaches a follower.
//
// If the third node keeps campaigning, it can reach this node but not the leader. This node then asks for the leadership,
// so that all three take part again. The third node may be the primary, which would otherwise lose its lease.
func (n *Node) observeCampaign(from uint64) {
	t := &n.timer
	switch n.leaderID {
	case 0, n.c.ID:
	case from:
		_ = n.raft.ForgetLeader() // it has stepped down
	default:
		if n.now-t.rivalAt > t.timeout {
			t.rivalSince = n.now
		}
		t.rivalAt = n.now
		if n.now-t.rivalSince >= rivalTicks && n.state.Fence == 0 {
			t.rivalAt = 0
			n.bridgeUntil = n.now + bridgeTicks
			n.raft.TransferLeader(n.c.ID)
		}
	}
}

// campaignsFirst reports whether this node comes before the other survivor of the lost one.
func (n *Node) campaignsFirst(lost uint64) bool {
	other := n.third(lost)
	if other == n.c.Preferred {
		return false
	}
	return n.c.ID == n.c.Preferred || n.c.ID < other
}

// third returns the replica that is neither this one nor the given peer.
func (n *Node) third(peer uint64) uint64 {
	const sumOfIDs = 1 + 2 + 3
	return sumOfIDs - n.c.ID - peer
}
