package gossip

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"
)

const (
	bootstrapPoll   = 50 * time.Millisecond
	bootstrapSettle = 200 * time.Millisecond // once enough nodes are found, how long to wait for more
	ballotBytes     = 8
)

// Bootstrap returns the sorted names of the n nodes that store the log. This node is not necessarily one of them.
//
// If a peer has already published such a list, that list is returned. Otherwise, the nodes with RoleLog agree on one:
//  1. The node with the lowest name waits until no seed is missing, because a missing seed may belong to an existing
//     cluster. It then proposes a list, identified by a random ID (the ballot).
//  2. Each node on the list accepts the ballot, and accepts no other until the proposal is withdrawn.
//  3. Once all have accepted, the proposer publishes the list.
//
// Step 2 ensures that two lists with a node in common cannot both be published, because that node accepts only one of
// them. This holds even if the proposers see different peers.
//
// Bootstrap fails if two nodes share a name or were given different values of n.
func (g *Gossip) Bootstrap(ctx context.Context, n int) ([]string, error) {
	if n < 1 {
		return nil, fmt.Errorf("invalid number of log members %d", n)
	}
	if err := g.Update(func(node *Node) { node.Expect = n }); err != nil {
		return nil, err
	}
	for tooFewAt := time.Now(); ; {
		members, changed := g.Watch()
		if names := publishedLogMembers(members); names != nil {
			return names, g.Update(func(node *Node) {
				node.Ballot = ""
				node.Proposal = nil
			})
		}
		found, err := candidates(members, g.Self(), n)
		if err != nil {
			return nil, err
		}
		if len(found) < n {
			tooFewAt = time.Now()
		}
		if names, err := g.negotiate(found, n, time.Since(tooFewAt)); names != nil || err != nil {
			return names, err
		}
		select {
		case <-changed:
		case <-time.After(bootstrapPoll):
		case <-ctx.Done():
			return nil, fmt.Errorf("wait for %d log members: %w", n, ctx.Err())
		case <-g.ctx.Done():
			return nil, ErrClosed
		}
	}
}

// negotiate runs one round of Bootstrap. It returns the names of the log members, or nil if they are not decided yet.
// found lists the candidates, and waited is how long there have been at least n of them.
func (g *Gossip) negotiate(found []Member, n int, waited time.Duration) (decided []string, err error) {
	var preferred []string
	if len(found) >= n && waited >= bootstrapSettle && found[0].ID == g.o.ID && g.MissingSeeds() == nil {
		preferred = g.choose(found, n)
	}
	err = g.Update(func(self *Node) {
		self.vote(found, preferred)
		decided = self.LogMembers
	})
	return decided, err
}

// vote runs one round of choosing the log members. It updates the node's Ballot, Proposal and LogMembers from the
// candidates found so far. If the preferred list is not nil, the node proposes that list. Otherwise, the node can only
// accept another node's proposal.
func (n *Node) vote(found []Member, preferred []string) {
	accepted := 0
	offered := ""
	for _, m := range found {
		if slices.Contains(n.Proposal, m.Node.Name) && m.Node.Ballot == n.Ballot {
			accepted++
		}
		if m.Node.Name != n.Name && slices.Contains(m.Node.Proposal, n.Name) {
			if m.Node.Ballot == n.Ballot {
				return // the proposal that this node accepted still stands
			}
			offered = cmp.Or(offered, m.Node.Ballot)
		}
	}
	switch {
	case preferred == nil:
		n.Ballot = offered
		n.Proposal = nil
	case !slices.Equal(preferred, n.Proposal):
		n.Ballot = rand.Text()[:ballotBytes]
		n.Proposal = preferred
	case accepted == len(preferred):
		n.Ballot = ""
		n.Proposal = nil
		n.LogMembers = preferred
	}
}

// choose selects n of the candidates to store the log. Witnesses come first, because storing the log is their only
// purpose. The seeds (the nodes in cluster.join) come next.
func (g *Gossip) choose(found []Member, n int) []string {
	var seeds []netip.AddrPort
	for _, seed := range g.o.Seeds {
		addresses, _ := g.resolve(seed) // a seed that does not resolve gets no preference
		seeds = append(seeds, addresses...)
	}
	rank := func(m Member) int {
		switch {
		case len(m.Node.Roles) == 1: // a witness has only RoleLog
			return 0
		case slices.Contains(seeds, m.Address):
			return 1
		}
		return 2
	}
	ranked := slices.SortedStableFunc(slices.Values(found), func(a, b Member) int { return rank(a) - rank(b) })
	return sortedNames(ranked[:n])
}

func sortedNames(members []Member) (names []string) {
	for _, m := range members {
		names = append(names, m.Node.Name)
	}
	slices.Sort(names)
	return names
}

// candidates returns the live nodes that can store the log, sorted by name.
func candidates(members []Member, self Member, n int) (found []Member, err error) {
	ids := map[string]string{}
	for _, m := range members {
		if m.ID == self.ID {
			m = self // self has this node's latest metadata, which may not be gossiped yet
		}
		if m.State != Alive || m.Node.Leaving || !slices.Contains(m.Node.Roles, RoleLog) {
			continue
		}
		if x := m.Node.Expect; x != 0 && x != n {
			return nil, fmt.Errorf("node %s expects %d log members, but this node expects %d", m.Node.Name, x, n)
		}
		if id, ok := ids[m.Node.Name]; ok {
			return nil, fmt.Errorf("%w: %s is the name of %s and %s", ErrConflict, m.Node.Name, id, m.ID)
		}
		ids[m.Node.Name] = m.ID
		found = append(found, m)
	}
	slices.SortFunc(found, func(a, b Member) int { return strings.Compare(a.Node.Name, b.Node.Name) })
	return found, nil
}

// NotMemberError reports that a node tries to store the log, but its name is not one of the cluster's log members.
type NotMemberError struct {
	Node       string
	LogMembers []string
}

// Error describes the problem and its remedy.
func (e NotMemberError) Error() string {
	return fmt.Sprintf("node %s is not a member of this cluster's log, which is stored on %s: "+
		"to replace a lost node, use its name (--node) and an empty data directory; "+
		"to add a broker, use an empty data directory and omit --witness",
		e.Node, strings.Join(e.LogMembers, ", "))
}

// publishedLogMembers returns the names of the nodes that store the log, according to the gossip metadata in members.
// Each live node may publish its own list of log members. If the lists differ, the one that the most nodes publish is
// returned. The result is nil if no list has been published.
func publishedLogMembers(members []Member) (names []string) {
	votes := map[string]int{}
	most := 0
	for _, m := range members {
		if key := strings.Join(m.Node.LogMembers, ","); key != "" && m.State == Alive {
			votes[key]++
			if votes[key] > most {
				names = m.Node.LogMembers
				most = votes[key]
			}
		}
	}
	return names
}
