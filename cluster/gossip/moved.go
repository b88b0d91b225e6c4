package gossip

import (
	"fmt"
	"strings"
)

const moveSeparator = ".moved-"

// MovedID returns the ID for a node whose address has changed the given number of times.
//
// After a crash, memberlist rejects a known ID at a new address until it has declared the old process dead, which can
// take 20 seconds. A new ID is accepted at once, and [Gossip.Watch] then omits the node's earlier IDs.
func MovedID(id string, moves uint32) string {
	if moves == 0 {
		return id
	}
	return fmt.Sprintf("%s%s%08x", id, moveSeparator, moves) // the fixed width makes later IDs sort last
}

// OriginalID returns the ID that the member had before any move.
func (m Member) OriginalID() string {
	id, _, _ := strings.Cut(m.ID, moveSeparator)
	return id
}

// replaces reports whether m is a later process of the same node as old, because the node was moved or replaced.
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
