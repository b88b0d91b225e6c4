package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// maxRoster limits the entries of a Roster, so that it fits in a Status.
const maxRoster = 96

// RosterEntry records that a broker has joined the cluster or was removed from it.
type RosterEntry struct {
	Node string `json:"node"`
	ID   string `json:"id"` // identifies the broker's data directory
	// Version orders the entries for one broker: when rosters are merged, the higher version wins. It grows with each
	// change to the entry. A removal raises it to at least the current time in Unix milliseconds.
	Version int64 `json:"version"`
	Removed bool  `json:"removed,omitzero"`
}

func (e RosterEntry) invalid() bool { return !isNode(e.Node) || !isNode(e.ID) }

// Roster lists the added brokers, which joined the cluster without a log replica. It also keeps entries for brokers
// that were removed. The list is sorted by name. Nodes exchange and merge their rosters.
type Roster []RosterEntry

// Find returns the named broker's entry, or the zero value.
func (r Roster) Find(node string) RosterEntry {
	if i := slices.IndexFunc(r, func(e RosterEntry) bool { return e.Node == node }); i >= 0 {
		return r[i]
	}
	return RosterEntry{}
}

// Merge returns a new roster that combines r with the given entries. For each broker name, it keeps the entry with the
// highest Version, so the order of merges does not matter. A roster holds at most maxRoster entries. To stay within
// that limit, Merge first drops the entries of removed brokers, starting with the oldest.
func (r Roster) Merge(entries ...RosterEntry) Roster {
	removed := func(e RosterEntry) int {
		if e.Removed {
			return 1
		}
		return 0
	}
	byName := func(a, b RosterEntry) int {
		return cmp.Or(
			strings.Compare(a.Node, b.Node),
			cmp.Compare(b.Version, a.Version),
			removed(b)-removed(a),
			strings.Compare(a.ID, b.ID),
		)
	}
	all := slices.Concat(r, entries)
	slices.SortFunc(all, byName)
	all = slices.CompactFunc(all, func(a, b RosterEntry) bool { return a.Node == b.Node })
	if len(all) > maxRoster {
		slices.SortStableFunc(all, func(a, b RosterEntry) int {
			return cmp.Or(removed(a)-removed(b), cmp.Compare(b.Version, a.Version))
		})
		all = all[:maxRoster]
		slices.SortFunc(all, byName)
	}
	return all
}

// Remove asks a node to record a broker's removal durably.
func (p *Peers) Remove(ctx context.Context, node string, removal RosterEntry) error {
	_, err := p.call(ctx, node, &request{Op: opRemove, Removal: removal}, p.o.Wait)
	return err
}

func (s *Server) remove(removal RosterEntry) error {
	switch {
	case s.o.Remove == nil:
		return fmt.Errorf("remove: %w", errors.ErrUnsupported)
	case removal.invalid() || !removal.Removed:
		return fmt.Errorf("%w: invalid removal", errRequest)
	}
	return s.o.Remove(removal)
}
