package definitions

import (
	"cmp"
	"maps"
	"slices"
)

// PolicyOrder is the value of a KindPolicyOrder entry. It names a policy's neighbors in its file. Unlike an index, they do not
// change when a policy is added or removed elsewhere in the file.
type PolicyOrder struct {
	After  string `json:"after,omitempty"`
	Before string `json:"before,omitempty"`
}

// Policies returns the policies that the given changes would leave, by precedence. A lower order comes first. Among equal
// orders, the policies that no file lists come first, by name, and the others follow in the order of their file.
func (s *Store) Policies(changed ...Entry) []Entry {
	policies := map[string]Entry{}
	neighbors := map[string]PolicyOrder{}
	for _, e := range slices.Concat(s.List(KindPolicy), s.List(KindPolicyOrder), changed) {
		switch e.Kind {
		case KindPolicy:
			policies[e.Name] = e
		case KindPolicyOrder:
			neighbors[e.Name] = Decode[PolicyOrder](e)
			if e.Removed() {
				delete(neighbors, e.Name)
			}
		}
	}
	list := slices.DeleteFunc(slices.Collect(maps.Values(policies)), Entry.Removed)
	order := map[string]int{}
	rank := rankByNeighbors(neighbors)
	for _, e := range list {
		order[e.Name] = Decode[Policy](e).Order
		if _, listed := neighbors[e.Name]; !listed {
			delete(rank, e.Name)
		}
	}
	slices.SortFunc(list, func(a, b Entry) int {
		return cmp.Or(
			cmp.Compare(order[a.Name], order[b.Name]),
			cmp.Compare(rank[a.Name], rank[b.Name]),
			cmp.Compare(a.Name, b.Name),
		)
	})
	return list
}

// rankByNeighbors numbers the names from 1 by a topological sort. If stored entries contradict each other, the
// result is arbitrary, but the same on every node.
func rankByNeighbors(neighbors map[string]PolicyOrder) map[string]int {
	names := slices.Sorted(maps.Keys(neighbors))
	earlier := map[string][]string{}
	for _, name := range names {
		n := neighbors[name]
		earlier[name] = append(earlier[name], n.After)
		earlier[n.Before] = append(earlier[n.Before], name)
	}
	rank := map[string]int{}
	visited := map[string]bool{"": true}
	var visit func(names []string)
	visit = func(names []string) {
		for _, name := range names {
			if !visited[name] {
				visited[name] = true
				visit(earlier[name])
				rank[name] = len(rank) + 1
			}
		}
	}
	visit(names)
	return rank
}
