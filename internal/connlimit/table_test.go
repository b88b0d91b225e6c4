package connlimit

import (
	"net"
	"slices"
	"strings"
	"testing"
)

type evictFunc func()

func (f evictFunc) Evict() { f() }

func TestAdmission(t *testing.T) {
	ips := map[byte]string{
		'a': "192.0.2.1", 'b': "192.0.2.2", 'c': "192.0.2.3", 'x': "2001:db8::1", 'y': "2001:db8::2", 'z': "2001:db8:0:1::1",
	}
	// Each case lists the connections that arrive, in order, and those that must be evicted or refused. A connection
	// has a name such as "a1", whose first letter selects the client's IP address from the ips map. A trailing "!"
	// means that the client logs in.
	for name, c := range map[string]struct {
		table                      *Table
		arrivals, evicted, refused string
	}{
		"the busiest address loses":    {&Table{Max: 3}, "b1 a1 a2 c1", "a1", ""},
		"a flood evicts only itself":   {&Table{Max: 2}, "b1 a1 a2 a3", "a1 a2", ""},
		"the oldest loses a tie":       {&Table{Max: 2}, "b1 a1 c1 x1", "b1 a1", ""},
		"logged-in clients stay":       {&Table{Max: 3}, "a1! a2! b1 c1! b2", "b1", "b2"},
		"per address":                  {&Table{Max: 2, PerAddress: 1}, "a1! b1 a2", "", "a2"},
		"IPv6 is counted by prefix":    {&Table{PerAddress: 1}, "x1 y1 z1", "", "y1"},
		"eviction frees the address":   {&Table{Max: 1, PerAddress: 1}, "a1 b1 a2", "a1 b1", ""},
		"only other addresses evicted": {&Table{Max: 2, OnlyEvictOthers: true}, "a1 a2 a3 b1", "a1", "a3"},
	} {
		var evicted, refused []string
		arrivals := strings.Fields(c.arrivals)
		slots := make([]Slot, len(arrivals))
		for i, id := range arrivals {
			remote := &net.TCPAddr{IP: net.ParseIP(ips[id[0]])}
			if c.table.Admit(&slots[i], remote, evictFunc(func() { evicted = append(evicted, id) })) != nil {
				refused = append(refused, id)
			}
			c.table.SetEvictable(&slots[i], !strings.HasSuffix(id, "!"))
		}
		if !slices.Equal(evicted, strings.Fields(c.evicted)) || !slices.Equal(refused, strings.Fields(c.refused)) {
			t.Errorf("%s: evicted %v and refused %v, want [%s] and [%s]", name, evicted, refused, c.evicted, c.refused)
		}
		for i := range slots {
			c.table.Release(&slots[i])
		}
		if c.table.open != 0 || len(c.table.addresses) != 0 || c.table.EvictOne() {
			t.Errorf("%s: the table is not empty after all slots were released", name)
		}
	}
}
