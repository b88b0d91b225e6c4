package recovery

import (
	"cmp"
	"net/netip"
	"slices"
)

// LogMemberCount is the number of nodes that store the log.
const LogMemberCount = 3

// LogMember is a node that stores the log. Its JSON form is part of cluster.json.
type LogMember struct {
	Node    string `json:"node"`
	LogAddr string `json:"route"` // last known address of its cluster.listen
	Witness bool   `json:"witness,omitempty"`

	// The remaining fields say who holds the name. They are zero until the node that saves the list has been admitted,
	// and on added brokers.
	ID      string         `json:"id,omitempty"`     // the holder's data directory
	Version uint64         `json:"version,omitzero"` // increases when ID changes
	Address netip.AddrPort `json:"address,omitzero"` // the holder's gossip address
	Moves   uint64         `json:"moves,omitzero"`   // increases when only Address changes
}

// Newer reports whether l supersedes old. The order is total, so all nodes that merge the same entries agree.
func (l LogMember) Newer(old LogMember) bool {
	return cmp.Or(
		cmp.Compare(l.Version, old.Version),
		cmp.Compare(l.ID, old.ID),
		cmp.Compare(l.Moves, old.Moves),
		l.Address.Compare(old.Address),
	) > 0
}

// FindMember returns the entry with the given name, or the zero value.
func FindMember(list []LogMember, name string) LogMember {
	if i := slices.IndexFunc(list, func(l LogMember) bool { return l.Node == name }); i >= 0 {
		return list[i]
	}
	return LogMember{}
}

// MergeMembers returns a copy of list, updated with the entries that are newer.
func MergeMembers(list, entries []LogMember) []LogMember {
	list = slices.Clone(list)
	for i, l := range list {
		if e := FindMember(entries, l.Node); e.Newer(l) {
			list[i] = e
		}
	}
	return list
}
