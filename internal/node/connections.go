package node

import (
	"sync"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/plugins"
)

// connRegistry lists the open client connections, oldest first. It is a linked list because a map would allocate spare
// capacity and keep its memory after a spike in connections. The zero value is an empty list.
type connRegistry struct {
	mu         sync.Mutex
	head, tail *connEntry
	count      int
	lastID     uint64
}

type connEntry struct {
	prev, next *connEntry
	id         uint64
	plugin     *plugin
	conn       plugins.Conn // nil once removed
}

// track implements plugins.Host.Track. Calling the returned function more than once has no further effect.
func (r *connRegistry) track(p *plugin, c plugins.Conn) (untrack func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastID++
	r.count++
	e := &connEntry{id: r.lastID, plugin: p, conn: c}
	r.linkLocked(r.tail, e)
	r.tail = e
	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if e.conn != nil {
			r.linkLocked(e.prev, e.next)
			r.count--
			*e = connEntry{}
		}
	}
}

// linkLocked links b directly after a. If a is nil, b becomes the head. If b is nil, a becomes the tail.
func (r *connRegistry) linkLocked(a, b *connEntry) {
	if a == nil {
		r.head = b
	} else {
		a.next = b
	}
	if b == nil {
		r.tail = a
	} else {
		b.prev = a
	}
}

// list returns one page of the open connections for the admin API. It implements admin.Options.Connections.
func (r *connRegistry) list(after uint64, limit int) (admin.ConnectionList, error) {
	var page []connEntry
	r.mu.Lock()
	out := admin.ConnectionList{Total: r.count}
	for e := r.head; e != nil && out.Next == 0; e = e.next {
		if len(page) == limit {
			out.Next = e.prev.id
		} else if e.id > after {
			page = append(page, *e)
		}
	}
	// Unlock before calling Conn.Info, to avoid a deadlock. Info may need the connection's lock, and a closing
	// connection may hold that lock while it waits for r.mu.
	r.mu.Unlock()
	for _, e := range page {
		var info plugins.ConnInfo
		if err := e.plugin.do("Conn.Info", func() { info = e.conn.Info() }); err != nil {
			return out, err
		}
		out.Connections = append(out.Connections, admin.Connection{
			ID: e.id, Protocol: e.plugin.name, User: info.User, ClientID: info.ClientID, Remote: info.Remote,
			Subscriptions: info.Subscriptions, Unacked: info.Unacked,
		})
	}
	return out, nil
}
