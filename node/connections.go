package node

import (
	"cmp"
	"crypto/tls"
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/internal/connlimit"
	"github.com/leasemq/broker/node/pluginhost"
	"github.com/leasemq/broker/plugins"
)

// connRegistry lists the open client connections, oldest first. It is a linked list because a map would allocate spare
// capacity and never shrink after a spike in connections.
//
// Calling a connection's methods while holding mu can deadlock. The methods may need the connection's lock, and a
// closing connection may hold that lock while waiting for mu.
type connRegistry struct {
	quotas quota.Ledger     // counts the connections of each user
	shares connlimit.Shares // Max is the maximum number of connections; 0 means no limit
	onFull func(protocol string, info plugins.ConnInfo)
	// anonymousShare, if set, is the user whose share anonymous clients count toward, so that they cannot lock out the
	// clients that log in.
	anonymousShare string
	// disabled, if set, reports whether a user is disabled. It also covers frontends that authenticate clients themselves.
	disabled func(user string) bool
	now      func() time.Time // see plugins.Host.Now

	checksPasswords func() bool

	mu         sync.Mutex
	head, tail *connEntry
	counts     map[string]int // number of open connections, by plugin name
	open       int
	lastID     uint64
}

// connEntry is the registry's record of one open connection. It implements admin.Conn.
type connEntry struct {
	registry *connRegistry
	plugin   *pluginhost.Plugin
	conn     plugins.Conn
	socket   *frontends.Conn   // nil if the frontend does not report it
	traffic  *traffic.Counters // used if socket is nil
	user     string
	id       uint64
	since    int64 // Unix milliseconds

	// Guarded by the registry's lock.
	prev, next *connEntry
	expiry     *time.Timer // fires when the client's credentials expire; nil if they never do
	removed    bool
}

// track registers a client connection and counts it toward the connection limits. Plugins call it as Host.Track. It
// returns a function that unregisters the connection. Calling the returned function more than once has no further
// effect.
func (r *connRegistry) track(p *pluginhost.Plugin, c plugins.Conn) (untrack func(), err error) {
	e := &connEntry{registry: r, plugin: p, conn: c, since: time.Now().UnixMilli()}
	info, err := e.Info()
	if err != nil {
		return nil, err
	}
	e.user = info.Principal.Name
	e.socket = frontends.Accepted(info.Socket)
	e.traffic = info.Traffic
	if err := r.quotas.Take(e.user, quota.Connections); err != nil {
		return nil, err
	}
	if !r.add(e, info.Principal.Expires) {
		r.quotas.Add(e.user, quota.Connections, -1)
		r.onFull(p.Name(), info)
		return nil, fmt.Errorf("%w: max_connections or the limit on open files allows %d connections, "+
			"and user %.100q has used its share",
			core.ErrQuota, r.shares.Max, e.user)
	}
	// Check the credentials only after adding the entry, because a concurrent configuration reload may be revoking
	// them. If the reload came first, this check fails. If the reload comes later, it finds the entry and closes the
	// connection.
	if err := e.checkCredentials(info.Principal); err != nil {
		e.remove()
		return nil, err
	}
	if c, ok := c.(interface{ SetID(uint64) }); ok {
		_ = p.Do("Conn.SetID", func() { c.SetID(e.id) }) // fails only on a plugin panic, which is already logged
	}
	if e.socket != nil {
		e.socket.Activity().LoggedIn(e.id, e.user, info.ClientID, loginDetail(info))
	}
	return e.remove, nil
}

// loginDetail names the protocol version and the encryption of a connection.
func loginDetail(info plugins.ConnInfo) string {
	var parts []string
	if info.Version != "" {
		parts = append(parts, "version "+info.Version)
	}
	if state := frontends.TLSState(info.Socket); state != nil {
		parts = append(parts, tls.VersionName(state.Version))
	}
	return strings.Join(parts, ", ")
}

// add registers a connection. It returns false if the node's connection limit or the user's share has been reached.
func (r *connRegistry) add(e *connEntry, expires int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	full := r.shares.Max > 0 && r.open >= r.shares.Max
	if full || !r.shares.Take(cmp.Or(e.user, r.anonymousShare)) {
		return false
	}
	r.open++
	if r.counts == nil {
		r.counts = map[string]int{}
		// Start the connection IDs at a random number. Otherwise, an ID that an operator noted before a restart or
		// failover could now refer to a different client. The starting number is far below 2^53, so that JavaScript
		// clients of the admin API can represent every ID exactly.
		r.lastID = (1 + rand.Uint64N(1e7)) * 1e7
	}
	r.lastID++
	r.counts[e.plugin.Name()]++
	e.id = r.lastID
	r.linkLocked(r.tail, e)
	r.tail = e
	if expires != 0 {
		e.expiry = time.AfterFunc(time.UnixMilli(expires).Sub(r.now()), func() {
			e.revoke(plugins.ErrCredentialsExpired)
		})
	}
	return true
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

// list returns all registered connections, for the admin API.
func (r *connRegistry) list() (all []admin.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	all = make([]admin.Conn, 0, r.open)
	for e := r.head; e != nil; e = e.next {
		all = append(all, e)
	}
	return all
}

// countByProtocol maps each frontend's name to its number of open connections. Frontends with none are omitted.
func (r *connRegistry) countByProtocol() map[string]int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return maps.Clone(r.counts)
}

// hasUser reports whether the user has a connection, or is about to have one.
func (r *connRegistry) hasUser(name string) bool { return r.quotas.Used(name, quota.Connections) > 0 }

// closeRevoked closes the connections whose credentials are no longer valid. It checks only those of the given users, unless
// the set is nil.
func (r *connRegistry) closeRevoked(users map[string]bool) {
	for _, c := range r.list() {
		e := c.(*connEntry)
		if users != nil && !users[e.user] {
			continue
		}
		info, err := e.Info()
		if err == nil {
			err = e.checkCredentials(info.Principal)
		}
		if err != nil {
			e.revoke(err)
		}
	}
}

func (e *connEntry) checkCredentials(p core.Principal) error {
	return e.plugin.Call("Principal.Valid", func() error {
		switch {
		case p.Expires != 0 && p.Expires <= e.registry.now().UnixMilli():
			return plugins.ErrCredentialsExpired
		case p.Valid != nil && !p.Valid(), e.registry.disabled != nil && e.registry.disabled(p.Name),
			e.socket != nil && e.socket.Revoked(), e.needsLogin(p):
			return plugins.ErrCredentialsRevoked
		}
		return nil
	})
}

// needsLogin reports whether the client was admitted without a check, by a listener that a reload has closed to such clients.
func (e *connEntry) needsLogin(p core.Principal) bool {
	if e.socket == nil || !e.socket.AnonymousRevoked() {
		return false
	}
	nameUnchecked := e.socket.TrustsNames() && !e.registry.checksPasswords()
	return p.Name == "" || nameUnchecked
}

func (e *connEntry) revoke(reason error) {
	info, _ := e.Info() // Info fails only on a plugin panic, which is already logged
	info.Principal.LimitPermissions()
	e.Close(reason)
	e.plugin.Logger().Info("connection closed",
		"protocol", e.plugin.Name(), "user", info.Principal.Name, "remote", info.Remote, "reason", reason)
}

func (e *connEntry) remove() {
	r := e.registry
	r.mu.Lock()
	defer r.mu.Unlock()
	if e.removed {
		return
	}
	r.linkLocked(e.prev, e.next)
	r.open--
	r.shares.Release(cmp.Or(e.user, r.anonymousShare))
	r.quotas.Add(e.user, quota.Connections, -1)
	e.prev = nil
	e.next = nil
	e.removed = true
	r.counts[e.plugin.Name()]--
	if r.counts[e.plugin.Name()] == 0 {
		delete(r.counts, e.plugin.Name())
	}
	if e.expiry != nil {
		e.expiry.Stop()
	}
}

func (e *connEntry) ID() uint64       { return e.id }
func (e *connEntry) Protocol() string { return e.plugin.Name() }
func (e *connEntry) Since() int64     { return e.since }

func (e *connEntry) Info() (info plugins.ConnInfo, err error) {
	err = e.plugin.Do("Conn.Info", func() { info = e.conn.Info() })
	return info, err
}

func (e *connEntry) Traffic() *traffic.Counters {
	if e.socket == nil {
		return e.traffic
	}
	return e.socket.Traffic()
}

func (e *connEntry) Close(reason error) {
	if e.socket != nil {
		e.socket.Activity().SetCause(reason)
	}
	if e.plugin.Do("Conn.Close", func() { e.conn.Close(reason) }) == nil {
		e.remove()
	}
}
