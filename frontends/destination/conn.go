package destination

import (
	"sync"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/frontends/push"
)

// The spaces of this package's core claims.
const (
	clientIDSpace = "destination/client-id"
	// Each durable subscription has the space subscriberSpace followed by its queue name. Every connection that consumes
	// from the subscription claims its session ID there.
	subscriberSpace = "destination/subscribers/"
	// A temporary destination is an announced claim, whose value is the name of its core queue or topic.
	tempQueueSpace = "destination/temp-queue"
	tempTopicSpace = "destination/temp-topic"
	// connectionSpace holds reservations of connection IDs. Clients choose these IDs, and advisories reveal them. Without
	// a reservation, another user could log in with the same ID and receive the owner's replies.
	connectionSpace = "destination/c/"
)

// ConnOptions describes a connection to [Server.NewConn].
type ConnOptions struct {
	// ResumeID is an optional ID that the client repeats when it reconnects, such as OpenWire's connection ID. A
	// connection takes over a client ID at once if the holder has the same ResumeID and the same user. The names of
	// the connection's temporary destinations must start with its ResumeID.
	ResumeID string
	// GeneratedID means that the client ID was made up by the client library, so no other client is expected to use it.
	// The connection can then work while the home shard is down. The ID is only guaranteed to be exclusive once the
	// connection has used a durable subscription or a temporary destination.
	GeneratedID bool
	// SharedID means that other connections may have the same client ID. The connection takes exclusive use of the ID only
	// when it uses a durable subscription.
	SharedID bool
	// End closes the connection and must not block. The reason wraps [ErrReplaced], [ErrDeleted], [ErrSlowConsumer] or
	// core.ErrShardUnavailable. End is called without the connection's lock, at any time after NewConn, and possibly
	// more than once.
	End func(reason error)
}

// Conn holds the client ID, subscriptions and temporary destinations of one connection. After ClaimClientID has
// returned, its methods are safe for concurrent use.
type Conn struct {
	server  *Server
	conn    *push.Conn
	client  *core.Client
	claims  claim.Session
	options ConnOptions
	user    string // empty if anonymous
	session string

	// Set by ClaimClientID.
	clientID  string
	clientKey string // the client ID with the user's scope; see userScope
	publisher string // for core.TopicPublish.From, by which no-local subscriptions skip the client's own messages

	openTxs    atomic.Int32
	described  atomic.Uint64 // number of consumer IDs that have been generated
	idOptional atomic.Bool   // the client ID's claim is optional, and may be missing

	mu            sync.Mutex     // may be taken under the connection's lock
	durables      map[string]int // number of consumers, by the durable subscription's queue
	subscriptions map[*Subscription]struct{}
	memoryQueues  uint64 // number of queue names that have been generated for non-durable subscriptions

	temporaryMu sync.Mutex // held while calling the core, so never take it under a connection's lock
	temporaries map[Name]Target
}

// NewConn returns the state for a connection whose client has authenticated. The caller must call [Conn.Release] when
// the connection ends, even if the login fails later.
func (s *Server) NewConn(conn *push.Conn, client *core.Client, o ConnOptions) *Conn {
	session := core.NewMessageID().String()
	c := &Conn{
		server: s, conn: conn, client: client, options: o, user: client.Principal().Name,
		session: session, publisher: publisherPrefix + "/" + session,
	}
	c.claims = client.Claims().NewSession(claim.Holder{Challenged: c.challenged, Lost: o.End})
	return c
}

// challenged ends the connection if another connection may take its client ID, or if an operator has deleted one of its
// durable subscriptions. It reports whether the connection is ending.
func (c *Conn) challenged(key claim.Key, request string) bool {
	if key.Space == clientIDSpace {
		return c.yieldClientID(request)
	}
	c.options.End(ErrDeleted)
	return true
}

// Session returns a unique ID of the connection. The caller may hold the connection's lock.
func (c *Conn) Session() string { return c.session }

// publisherPrefix names no frontend, because a client can resume a no-local durable subscription through another one.
const publisherPrefix = "destination:"

// addSubscriber records that the connection has a new consumer on a durable subscription's queue, for the sessions API.
func (c *Conn) addSubscriber(queue string) error {
	c.mu.Lock()
	if c.durables == nil {
		c.durables = map[string]int{}
	}
	c.durables[queue]++
	c.mu.Unlock()
	err := c.claims.Acquire(c.conn.Context(), claim.Claim{Key: c.subscriberKey(queue)})
	if err != nil {
		c.removeSubscriber(queue)
	}
	return err
}

// removeSubscriber undoes one successful call to addSubscriber.
func (c *Conn) removeSubscriber(queue string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.durables[queue]--
	if c.durables[queue] <= 0 {
		delete(c.durables, queue)
		c.claims.Release(c.subscriberKey(queue))
	}
}

func (c *Conn) subscriberKey(queue string) claim.Key {
	return claim.Key{Space: subscriberSpace + queue, Name: c.session}
}

func (c *Conn) subscribesTo(queue string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.durables[queue] > 0
}

// Release closes the connection's remaining subscriptions, removes its temporary destinations and frees its client ID.
// Call it once, after the connection's consumers have finished and its core.Owner has been released. Releasing the
// owner first requeues the unacknowledged messages, so the next consumer receives them in order.
func (c *Conn) Release() {
	for _, s := range c.openSubscriptions() {
		// The queue of a non-durable subscription was deleted when the owner was released.
		s.closeGroups()
		s.release(s.private || !c.conn.Draining())
	}
	c.releaseTemporaries()
	c.claims.Close()
}
