package gossip

import (
	"fmt"
	"slices"
	"strings"
)

// undecryptable is the text with which memberlist reports a message under an unknown key. It has no error value for that.
const undecryptable = "no installed keys could decrypt the message"

// SecretMismatch returns an error if this node is alone, and seeds have responded under another cluster secret. Only
// responses to this node's own requests count, because anyone can send it a packet.
func (g *Gossip) SecretMismatch() error {
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.members {
		if m.ID != g.o.ID && m.State == Alive {
			return nil
		}
	}
	const remedy = "give all nodes the same cluster secret, and keep their data"
	switch seeds := strings.Join(g.otherSecret, ", "); len(g.otherSecret) {
	case 0:
		return nil
	case 1: // either node may have the wrong one
		return fmt.Errorf("this node and the node at %s have different cluster secrets: %s", seeds, remedy)
	default:
		return fmt.Errorf("this node's cluster secret differs from that of the nodes at %s: %s", seeds, remedy)
	}
}

// noteOtherSecret records the addresses of the seeds that have responded under another secret, and logs a change.
func (g *Gossip) noteOtherSecret(seeds []string) {
	slices.Sort(seeds)
	seeds = slices.Compact(seeds)
	g.mu.Lock()
	unchanged := slices.Equal(seeds, g.otherSecret)
	g.otherSecret = seeds
	g.mu.Unlock()
	if unchanged || len(seeds) == 0 {
		return
	}
	if err := g.SecretMismatch(); err != nil {
		g.log.Error("cannot join the cluster", "error", err)
	} else {
		g.log.Warn("another node has a different cluster secret", "addresses", strings.Join(seeds, ", "))
	}
}
