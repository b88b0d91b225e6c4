package gossip

import "testing"

func TestOnlyTheLatestProcessOfANodeIsListed(t *testing.T) {
	entry := func(id string, s State) Member { return Member{ID: id, State: s, Node: Node{Name: "b"}} }
	for name, c := range map[string]struct{ hidden, listed Member }{
		"moved before the crash is noticed": {entry("x", Alive), entry(MovedID("x", 1), Alive)},
		"moved many times":                  {entry(MovedID("x", 15), Dead), entry(MovedID("x", 16), Dead)},
		"a copy of the node has stopped":    {entry(MovedID("x", 1), Left), entry("x", Alive)},
		"replaced by an empty node":         {entry("y", Dead), entry("x", Alive)},
	} {
		g := &Gossip{members: map[string]Member{c.hidden.ID: c.hidden, c.listed.ID: c.listed}}
		if got := g.Members(); len(got) != 1 || got[0].ID != c.listed.ID {
			t.Errorf("%s: members = %+v, want only %s", name, got, c.listed.ID)
		}
	}
}
