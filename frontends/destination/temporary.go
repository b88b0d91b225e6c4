package destination

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/quota"
)

// MaxTemporaries is the maximum number of temporary destinations per connection.
const MaxTemporaries = 1000

// namedPrefix starts the queue name of a temporary queue whose name was chosen by a client. The ACL uses the same form
// of name for temporary topics, so one rule covers both kinds.
const namedPrefix = TemporaryPrefix + "jms/"

// temporaryOverhead estimates the memory for one temporary destination, in bytes, not counting its name.
const temporaryOverhead = 256

// temporaries is the node's directory of the temporary destinations that clients have named.
type temporaries struct {
	mu       sync.RWMutex // held while watchers run, so never take it under a connection's lock
	byName   map[Name]*temporary
	watchers map[*watcher]struct{}
}

type temporary struct {
	owner  *Conn
	target Target
}

type watcher struct{ notify func(n Name, exists bool) }

// ValidTemporaryName reports whether a client may give this name to a temporary destination. ActiveMQ clients use the
// form CONNECTION:NUMBER. The colon is required, because it distinguishes such a name from a token.
func ValidTemporaryName(text string) bool {
	return strings.Contains(text, ":") && ValidName(namedPrefix+text)
}

// CreateTemporary creates a destination of the kind TempQueue or TempTopic, which exists until it is deleted or the
// connection ends. It does nothing if this connection has already created the destination.
//
// The name must be the connection's ResumeID, a colon and a suffix without colons. The first call reserves the ResumeID
// for the connection's user. CreateTemporary returns core.ErrForbidden if another user has reserved that ID.
func (c *Conn) CreateTemporary(n Name) error {
	if n.Kind < TempQueue || !ValidTemporaryName(n.Text) {
		return fmt.Errorf("%w: the temporary destination %.300q must have a name of the form CONNECTION:NUMBER", ErrInvalid, n.Text)
	}
	// Compare everything before the last colon. A prefix check would let the ID "a" use the names of the ID "a:1".
	if id := c.options.ResumeID; id == "" || n.Text[:strings.LastIndexByte(n.Text, ':')] != id {
		return fmt.Errorf("%w: the temporary destination %.300q must be named after its connection, as in %.300q",
			core.ErrForbidden, n.Text, id+":1")
	}
	if err := c.reserve(); err != nil {
		return err
	}
	all := &c.server.shared.temporaries
	all.mu.Lock()
	defer all.mu.Unlock()
	switch old := all.byName[n]; {
	case old != nil && old.owner == c:
		return nil
	case old != nil:
		return fmt.Errorf("%w: another connection has the temporary destination %.300q", ErrInUse, n.Text)
	case len(c.temporaries) >= MaxTemporaries:
		return fmt.Errorf("%w: a connection can have at most %d temporary destinations", ErrLimit, MaxTemporaries)
	}
	t := &temporary{owner: c, target: Target{Temporary: true}}
	if n.Kind == TempTopic {
		// The core lets anyone publish to a temporary topic. A secret name forces senders through temporaryTarget.
		t.target.Topic = TemporaryTopicPrefix + NewToken()
	} else {
		t.target.Queue = namedPrefix + n.Text
		if err := c.client.TakeQuota(quota.Queues); err != nil {
			return err
		}
		if err := c.DeclareMemory(t.target.Queue, n.Text, nil); err != nil {
			c.client.Account().Add(quota.Queues, -1)
			return err
		}
	}
	if c.temporaries == nil {
		c.temporaries = map[Name]*temporary{}
	}
	all.byName[n], c.temporaries[n] = t, t
	c.conn.Account.Add(temporaryOverhead + len(n.Text))
	for w := range all.watchers {
		w.notify(n, true)
	}
	return nil
}

// reserve reserves the connection's ResumeID for its user, unless the connection has already done so.
func (c *Conn) reserve() (err error) {
	c.reserveMu.Lock()
	defer c.reserveMu.Unlock()
	if c.reservation == nil {
		c.reservation, err = c.server.reservations.acquire(c.conn.Context(), c.options.ResumeID, c.user)
	}
	return err
}

func (c *Conn) releaseReservation() {
	c.reserveMu.Lock()
	defer c.reserveMu.Unlock()
	c.server.reservations.release(c.reservation)
	c.reservation = nil
}

// DeleteTemporary deletes a temporary destination of this connection with its messages. It returns [ErrInUse] if the
// destination has a subscription. It does nothing if the destination does not exist.
func (c *Conn) DeleteTemporary(n Name) error {
	all := &c.server.shared.temporaries
	all.mu.Lock()
	defer all.mu.Unlock()
	t := all.byName[n]
	switch {
	case t == nil:
		return nil
	case t.owner != c:
		return notOwner(n)
	case slices.ContainsFunc(c.openSubscriptions(), func(s *Subscription) bool { return s.temporary == n }):
		return fmt.Errorf("%w: the temporary destination %.300q has an active consumer", ErrInUse, n.Text)
	case n.Kind == TempQueue:
		if err := ignoreNoQueue(c.client.Delete(context.Background(), t.target.Queue)); err != nil {
			return err
		}
	}
	c.forgetLocked(n)
	return nil
}

// forgetLocked removes one of the connection's temporary destinations from the directory.
func (c *Conn) forgetLocked(n Name) {
	all := &c.server.shared.temporaries
	delete(all.byName, n)
	delete(c.temporaries, n)
	c.conn.Account.Add(-temporaryOverhead - len(n.Text))
	if n.Kind == TempQueue {
		c.client.Account().Add(quota.Queues, -1)
	}
	for w := range all.watchers {
		w.notify(n, false)
	}
}

// releaseTemporaries removes the connection's temporary destinations from the directory. Their queues were deleted when
// the connection's core.Owner was released.
func (c *Conn) releaseTemporaries() {
	all := &c.server.shared.temporaries
	all.mu.Lock()
	defer all.mu.Unlock()
	for n := range c.temporaries {
		c.forgetLocked(n)
	}
}

func notOwner(n Name) error {
	return fmt.Errorf("%w: the temporary destination %.300q belongs to another connection", core.ErrForbidden, n.Text)
}

func (all *temporaries) find(n Name) (*temporary, error) {
	all.mu.RLock()
	defer all.mu.RUnlock()
	if t := all.byName[n]; t != nil {
		return t, nil
	}
	return nil, fmt.Errorf("%w: the temporary destination %.300q does not exist", ErrNotFound, n.Text)
}

// ownTemporary returns the queue or topic behind a temporary destination, if this connection created the destination.
func (c *Conn) ownTemporary(n Name) (Target, error) {
	t, err := c.server.shared.temporaries.find(n)
	if err != nil {
		return Target{}, err
	}
	if t.owner != c {
		return Target{}, notOwner(n)
	}
	return t.target, nil
}

// temporaryTarget returns the queue or topic behind a temporary destination, if the client may send to it.
//
// Any client can learn the name from [Server.WatchTemporaries], so knowing the name is not enough. A user other than
// the destination's creator needs the write permission on the queue name temp/jms/NAME.
func (c *Conn) temporaryTarget(n Name) (Target, error) {
	t, err := c.server.shared.temporaries.find(n)
	if err != nil {
		return Target{}, err
	}
	if t.owner != c && (c.user == "" || c.user != t.owner.user) {
		if err := c.client.AuthorizeQueue(access.Write, namedPrefix+n.Text); err != nil {
			return Target{}, err
		}
	}
	return t.target, nil
}

// WatchTemporaries calls notify for each existing temporary destination that a client has named. It then calls notify
// whenever such a destination is created or deleted, until stop is called.
//
// The calls are never concurrent, and each one finishes before the operation that caused it returns. The notify
// function may take a connection's lock, but must not block or call this package. Call stop without that lock.
func (s *Server) WatchTemporaries(notify func(n Name, exists bool)) (stop func()) {
	all, w := &s.shared.temporaries, &watcher{notify}
	all.mu.Lock()
	defer all.mu.Unlock()
	for n := range all.byName {
		notify(n, true)
	}
	all.watchers[w] = struct{}{}
	return func() {
		all.mu.Lock()
		defer all.mu.Unlock()
		delete(all.watchers, w)
	}
}
