package destination

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/push"
)

// MaxClientIDBytes is the maximum length of a client ID.
const MaxClientIDBytes = 1024

// A client may reconnect before its previous connection has released the client ID. These values control how long the
// new connection waits for the ID.
const (
	claimTimeout      = 5 * time.Second // longest wait if the previous connection is already closing
	claimGrace        = time.Second     // longest wait if the previous connection still appears to be open
	claimPollInterval = 50 * time.Millisecond
)

// ConnOptions describes a connection to [Server.NewConn].
type ConnOptions struct {
	// ResumeID is an optional ID that the client repeats when it reconnects, such as OpenWire's connection ID. A
	// connection takes over a client ID at once if the holder has the same ResumeID and the same user. The names of
	// the connection's temporary destinations must start with its ResumeID.
	ResumeID string
	// End closes the connection and must not block. The reason wraps [ErrReplaced], [ErrDeleted] or [ErrSlowConsumer].
	// End is called without the connection's lock, at any time after NewConn, and possibly more than once.
	End func(reason error)
}

// Conn holds the client ID, subscriptions and temporary destinations of one connection. After ClaimClientID has
// returned, its methods are safe for concurrent use.
type Conn struct {
	server   *Server
	conn     *push.Conn
	client   *core.Client
	options  ConnOptions
	user     string // empty if anonymous
	session  string
	released chan struct{} // closed by Release

	// Set by ClaimClientID.
	clientID  string
	claimKey  string // key in registry.clientIDs
	publisher string

	// Guarded by registry.mu.
	durables      map[string]struct{} // this connection's keys in registry.durables
	subscriptions map[*Subscription]struct{}
	memoryQueues  uint64 // number of queue names that have been generated for non-durable subscriptions

	temporaries map[Name]*temporary // guarded by temporaries.mu

	reserveMu   sync.Mutex
	reservation *reservation // of options.ResumeID; nil before the first temporary destination, or if anonymous
}

// NewConn returns the state for a connection whose client has authenticated. The caller must call [Conn.Release] when
// the connection ends, even if the login fails later.
func (s *Server) NewConn(conn *push.Conn, client *core.Client, o ConnOptions) *Conn {
	session := core.NewMessageID().String()
	return &Conn{
		server: s, conn: conn, client: client, options: o, user: client.Principal().Name,
		session: session, publisher: publisherPrefix + "/" + session, released: make(chan struct{}),
	}
}

// Session returns a unique ID of the connection. The caller may hold the connection's lock.
func (c *Conn) Session() string { return c.session }

// publisherPrefix is the same for all frontends, because it is stored in the bindings of durable subscriptions.
const publisherPrefix = "stomp:"

// Publisher returns the value for core.TopicPublish.From. The core uses it for no-local subscriptions, which must not
// receive the client's own messages. The caller may hold the connection's lock.
func (c *Conn) Publisher() string { return c.publisher }

// ClaimClientID takes exclusive use of a client ID among all frontends that use this package. If the ID is still held
// by a connection whose client has gone away, ClaimClientID ends that connection and waits for its Release call.
//
// Call ClaimClientID at most once. It does nothing if id is empty.
func (c *Conn) ClaimClientID(id string) error {
	if id == "" {
		return nil
	}
	if len(id) > MaxClientIDBytes {
		return fmt.Errorf("%w: the limit is %d bytes", ErrClientID, MaxClientIDBytes)
	}
	c.claimKey = EscapeName(id) + "/"
	// Only one connection can hold a client ID, so a user could lock out another user by taking the same ID first. To
	// prevent this, add the user name to c.claimKey, which gives each user a separate set of IDs.
	//
	// There is one exception. The ACL can allow a user to resume other users' durable subscriptions for this client ID.
	// All users with that permission reach the same subscriptions, so only one of them may hold the ID at a time. For
	// these users, c.claimKey does not include the user name.
	if c.client.CheckQueue(access.Read|access.Manage, DurablePrefix+c.claimKey) != nil {
		c.claimKey += "/" + c.user
	}
	inUse := fmt.Errorf("%w: another connection has the client ID %.200q", ErrClientIDInUse, id)
	r, began := c.server.shared, time.Now()
	timeout := time.NewTimer(claimTimeout)
	defer timeout.Stop()
	poll := time.NewTicker(claimPollInterval)
	defer poll.Stop()
	for {
		r.mu.Lock()
		old := r.clientIDs[c.claimKey]
		if old == nil {
			r.clientIDs[c.claimKey] = c
			r.mu.Unlock()
			c.clientID, c.publisher = id, publisherPrefix+id
			return nil
		}
		r.mu.Unlock()
		switch {
		case old.stopped():
		case c.resumes(old) || !frontends.PeerAlive(old.conn.Socket):
			old.options.End(ErrReplaced)
		case time.Since(began) >= claimGrace:
			return inUse
		}
		select {
		case <-old.released:
		case <-poll.C:
		case <-timeout.C:
			return inUse
		case <-c.conn.Context().Done():
			return c.conn.Context().Err()
		}
	}
}

// resumes reports whether c is a newer connection of the client that opened old.
func (c *Conn) resumes(old *Conn) bool {
	return c.options.ResumeID != "" && c.options.ResumeID == old.options.ResumeID && c.user == old.user &&
		!c.conn.LoginSupersededBy(old.conn)
}

func (c *Conn) stopped() bool {
	c.conn.Lock()
	defer c.conn.Unlock()
	return c.conn.StoppedLocked()
}

// CountDurable adds delta to the connection's number of consumers on a durable subscription's queue, and returns the
// new number. The sessions API uses these numbers. The caller may hold the connection's lock.
//
// [Conn.Subscribe] and [Subscription.Close] call CountDurable themselves.
func (c *Conn) CountDurable(queue string, delta int) int {
	r := c.server.shared
	r.mu.Lock()
	defer r.mu.Unlock()
	n := r.durables[queue][c] + delta
	c.setDurableLocked(queue, n)
	return n
}

func (c *Conn) setDurableLocked(queue string, consumers int) {
	all := c.server.shared.durables
	if consumers <= 0 {
		delete(c.durables, queue)
		if delete(all[queue], c); len(all[queue]) == 0 {
			delete(all, queue)
		}
		return
	}
	if all[queue] == nil {
		all[queue] = map[*Conn]int{}
	}
	if c.durables == nil {
		c.durables = map[string]struct{}{}
	}
	all[queue][c], c.durables[queue] = consumers, struct{}{}
}

// Release closes the connection's remaining subscriptions, removes its temporary destinations and frees its client ID.
// Call it once, after the connection's consumers have finished and its core.Owner has been released. Releasing the
// owner first requeues the unacknowledged messages, so the next consumer receives them in order.
func (c *Conn) Release() {
	for _, s := range c.openSubscriptions() {
		if err := s.Close(); err != nil && !c.conn.Draining() {
			c.server.options.Host.Logger.Warn("closing a subscription failed", "queue", s.Queue, "error", err)
		}
	}
	c.releaseTemporaries()
	c.releaseReservation()
	r := c.server.shared
	r.mu.Lock()
	defer r.mu.Unlock()
	for queue := range c.durables {
		c.setDurableLocked(queue, 0)
	}
	if r.clientIDs[c.claimKey] == c {
		delete(r.clientIDs, c.claimKey)
	}
	close(c.released)
}
