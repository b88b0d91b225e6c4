package gossip

import (
	"fmt"
	"strings"
)

const moveSeparator = ".moved-"

// MovedID returns the ID for a node whose address has changed the given number of times.
//
// A new ID lets a moved node rejoin at once after a crash. The memberlist library rejects the old ID at a new address
// until the old process has been declared dead, which can take 20 seconds. [Gossip.Watch] omits the node's earlier IDs.
func MovedID(id string, moves uint32) string {
	if moves == 0 {
		return id
	}
	// Pad the move count to a fixed width, so that a node's newer IDs sort after its older ones.
	return fmt.Sprintf("%s%s%08x", id, moveSeparator, moves)
}

// OriginalID returns the member's ID without the suffix that is added when a node is moved.
func (m Member) OriginalID() string {
	id, _, _ := strings.Cut(m.ID, moveSeparator)
	return id
}

// replaces reports whether m supersedes old, an earlier entry for the same node name. A node has several entries after
// it has moved to a new address or has been replaced.
func (m Member) replaces(old Member) bool {
	if m.Node.Name != old.Node.Name {
		return false
	}
	if (m.State == Alive) != (old.State == Alive) {
		return m.State == Alive
	}
	return strings.HasPrefix(m.ID, old.OriginalID()+moveSeparator) && m.ID > old.ID
}

// replacedLocked reports whether another member replaces old. This node itself is never replaced.
func (g *Gossip) replacedLocked(old Member) bool {
	for _, m := range g.members {
		if m.replaces(old) {
			return old.ID != g.o.ID
		}
	}
	return false
}
