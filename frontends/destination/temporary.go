package destination

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/claim"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/wait"
)

// MaxTemporaries is the maximum number of temporary destinations per connection.
const MaxTemporaries = 1000

// NamedTemporaryPrefix starts the queue name of a temporary queue whose name was chosen by a client. The ACL uses the
// same form of name for temporary topics, so one rule covers both kinds.
const NamedTemporaryPrefix = TemporaryPrefix + "jms/"

// temporaryOverhead estimates the memory for one temporary destination, in bytes, not counting its name.
const temporaryOverhead = 1024

// budgetPerTemporary sets each user's share: one temporary destination per this many bytes of the node's client budget.
// A connection costs more than this, so the share is enough for one destination on every connection.
const budgetPerTemporary = 8 << 10

// temporaryRate limits how many temporary destinations one user can have announced per second. Further calls to
// [Conn.CreateTemporary] wait, so that the announcements cannot flood other users' connections.
const temporaryRate = 2000

// CountTemporary counts one temporary queue or topic toward the user's share and the user's quota of queues. A frontend
// calls it for the temporary destinations that it creates without [Conn.CreateTemporary].
func (c *Conn) CountTemporary() error {
	shares := &c.server.shared.temporaries
	if shares.Take(c.user, quota.Queues) != nil {
		return fmt.Errorf(
			"%w: user %.100q has %d temporary destinations, the most that node.memory_limit allows one user",
			core.ErrQuota, c.user, shares.Policy().Limit(c.user, quota.Queues))
	}
	err := c.client.TakeQuota(quota.Queues)
	if err != nil {
		shares.Add(c.user, quota.Queues, -1)
	}
	return err
}

// UncountTemporaries undoes n calls to [Conn.CountTemporary]. The caller may hold the connection's lock.
func (c *Conn) UncountTemporaries(n int) {
	c.server.shared.temporaries.Add(c.user, quota.Queues, -int64(n))
	c.client.Account().Add(quota.Queues, -int64(n))
}

// claimKey returns the key of a temporary destination's claim.
func (n Name) claimKey() claim.Key {
	switch n.Kind {
	case Topic:
		return claim.Key{Space: secretTopicSpace, Name: n.Text}
	case TempTopic:
		return claim.Key{Space: tempTopicSpace, Name: n.Text}
	}
	return claim.Key{Space: tempQueueSpace, Name: n.Text}
}

// ValidTemporaryName reports whether a client may give this name to a temporary destination. ActiveMQ clients use the
// form CONNECTION:NUMBER. The colon is required, because it distinguishes such a name from a token.
func ValidTemporaryName(text string) bool {
	return strings.Contains(text, ":") && settings.ValidQueueName(NamedTemporaryPrefix+text)
}

// CreateTemporary creates a destination of the kind TempQueue or TempTopic, which exists until it is deleted or the
// connection ends. It does nothing if this connection has already created the destination.
//
// The name must be the connection's ResumeID, a colon and a suffix without colons. The first call reserves the ResumeID
// for the connection's user. CreateTemporary returns core.ErrForbidden if another user has reserved that ID.
func (c *Conn) CreateTemporary(n Name) error {
	if n.Kind < TempQueue || !ValidTemporaryName(n.Text) {
		return fmt.Errorf("%w: the temporary destination %.300q must have a name of the form CONNECTION:NUMBER",
			ErrInvalid, n.Text)
	}
	// Compare everything before the last colon. A prefix check would let the ID "a" use the names of the ID "a:1".
	if id := c.options.ResumeID; id == "" || n.Text[:strings.LastIndexByte(n.Text, ':')] != id {
		return fmt.Errorf("%w: the temporary destination %.300q must be named after its connection, as in %.300q",
			core.ErrForbidden, n.Text, id+":1")
	}
	if !c.options.SharedID {
		if err := c.requireClientID(); err != nil {
			return err
		}
	}
	if err := c.reserveConnectionID(); err != nil {
		return fmt.Errorf("reserve the connection ID: %w", err)
	}
	c.temporaryMu.Lock()
	defer c.temporaryMu.Unlock()
	if _, exists := c.temporaries[n]; exists {
		return nil
	}
	if len(c.temporaries) >= MaxTemporaries {
		return fmt.Errorf("%w: a connection can have at most %d temporary destinations", ErrLimit, MaxTemporaries)
	}
	if err := c.CountTemporary(); err != nil {
		return err
	}
	for c.server.shared.temporaries.Publish(c.user, 1) != nil &&
		wait.For(c.conn.Context().Done(), 10*time.Millisecond) {
		// The user has exceeded temporaryRate.
	}
	c.awaitStandIn(n)
	target, err := c.declareTemporary(n)
	if err != nil {
		c.UncountTemporaries(1)
	}
	if errors.Is(err, claim.ErrClaimed) || errors.Is(err, core.ErrQueueExists) {
		return fmt.Errorf("%w: another connection has the temporary destination %.300q", ErrInUse, n.Text)
	} else if err != nil {
		return err
	}
	if c.temporaries == nil {
		c.temporaries = map[Name]Target{}
	}
	c.temporaries[n] = target
	c.conn.Account.Add(temporaryOverhead + len(n.Text))
	return nil
}

// reserveConnectionID reserves the ResumeID for the connection's user. A user without permissions may store nothing,
// and is treated like an anonymous client: the ID must be free, but it is not reserved.
func (c *Conn) reserveConnectionID() error {
	claims := c.claims
	if c.client.Check(core.OnQueue(access.See, access.AnyResource)) != nil {
		claims = c.server.client.Claims().NewSession(claim.Holder{Lost: func(error) {}})
		defer claims.Close()
	}
	return claims.Reserve(c.conn.Context(), claim.Key{Space: connectionSpace, Name: c.options.ResumeID})
}

// declareTemporary creates the queue or topic behind a temporary destination, and then announces the destination.
func (c *Conn) declareTemporary(n Name) (Target, error) {
	claim := claim.Claim{Key: n.claimKey(), Announced: true}
	if n.Kind == TempTopic {
		// The core lets anyone publish to a temporary topic. A secret name forces senders through temporaryTarget.
		claim.Value = TemporaryTopicPrefix + NewToken()
		return Target{Topic: claim.Value, Temporary: true}, c.claims.Acquire(c.conn.Context(), claim)
	}
	claim.Value = NamedTemporaryPrefix + n.Text
	err := c.DeclareMemory(claim.Value, n.Text, nil)
	if err == nil {
		if err = c.claims.Acquire(c.conn.Context(), claim); err != nil {
			_ = c.client.Delete(context.Background(), claim.Value) // if this fails, the queue ends with the connection
		}
	}
	return Target{Queue: claim.Value, Temporary: true}, err
}

// DeleteTemporary deletes a temporary destination of this connection with its messages. It returns [ErrInUse] if the
// destination has a subscription. It does nothing if the destination does not exist.
func (c *Conn) DeleteTemporary(n Name) error {
	c.temporaryMu.Lock()
	defer c.temporaryMu.Unlock()
	target, err := c.ownTemporaryLocked(n)
	switch {
	case errors.Is(err, ErrNotFound):
		return nil
	case err != nil:
		return err
	case slices.ContainsFunc(c.openSubscriptions(), func(s *Subscription) bool { return s.temporary == n }):
		return fmt.Errorf("%w: the temporary destination %.300q has an active consumer", ErrInUse, n.Text)
	case n.Kind == TempQueue:
		if err := ignoreNoQueue(c.client.Delete(context.Background(), target.Queue)); err != nil {
			return err
		}
	}
	c.forgetLocked(n)
	return nil
}

// forgetLocked withdraws one of the connection's temporary destinations.
func (c *Conn) forgetLocked(n Name) {
	delete(c.temporaries, n)
	c.conn.Account.Add(-temporaryOverhead - len(n.Text))
	c.UncountTemporaries(1)
	c.claims.Release(n.claimKey())
}

// releaseTemporaries withdraws the connection's temporary destinations. Their queues were deleted when the connection's
// core.Owner was released.
func (c *Conn) releaseTemporaries() {
	c.temporaryMu.Lock()
	defer c.temporaryMu.Unlock()
	for n := range c.temporaries {
		c.forgetLocked(n)
	}
}

// findTemporary returns the claim of any connection's temporary destination.
func (c *Conn) findTemporary(n Name) (claim.Claim, error) {
	found, err := c.client.Claims().Lookup(c.conn.Context(), n.claimKey())
	if errors.Is(err, claim.ErrNoClaim) {
		err = temporaryNotFound(n)
	}
	return found, err
}

func temporaryNotFound(n Name) error {
	return fmt.Errorf("%w: the temporary destination %.300q does not exist", ErrNotFound, n.Text)
}

// ownTemporary returns the queue or topic behind a temporary destination, if this connection created the destination.
func (c *Conn) ownTemporary(n Name) (Target, error) {
	c.temporaryMu.Lock()
	defer c.temporaryMu.Unlock()
	return c.ownTemporaryLocked(n)
}

func (c *Conn) ownTemporaryLocked(n Name) (Target, error) {
	if target, own := c.temporaries[n]; own {
		return target, nil
	}
	if _, err := c.findTemporary(n); err != nil {
		return Target{}, err
	}
	return Target{}, fmt.Errorf("%w: the temporary destination %.300q belongs to another connection",
		core.ErrForbidden, n.Text)
}

// temporaryTarget returns the queue or topic behind a temporary destination, if the client may send to it.
//
// A client can guess the name, so knowing the name is not enough. A user other than
// the destination's creator needs the write permission on the queue name temp/jms/NAME.
func (c *Conn) temporaryTarget(n Name) (Target, error) {
	c.temporaryMu.Lock()
	target, own := c.temporaries[n]
	c.temporaryMu.Unlock()
	if own {
		return target, nil
	}
	claim, err := c.findTemporary(n)
	if err == nil && (c.user == "" || c.user != claim.User) {
		err = c.client.Authorize(core.OnQueue(access.Write, NamedTemporaryPrefix+n.Text))
	}
	switch {
	case err != nil:
		return Target{}, err
	case n.Kind == TempTopic:
		return Target{Topic: claim.Value, Temporary: true}, nil
	}
	return Target{Queue: claim.Value, Temporary: true}, nil
}

// SeesTemporary reports whether the client should be told about a temporary destination that the named user created.
// The caller may hold the connection's lock.
func (c *Conn) SeesTemporary(n Name, creator string) bool {
	return c.user == creator || c.client.Check(core.OnQueue(access.Write, NamedTemporaryPrefix+n.Text)) == nil
}

// WatchTemporaries calls notify for each existing temporary destination that a client has named. It then calls notify
// whenever such a destination is created or deleted, until stop is called.
//
// The calls are never concurrent, and a new destination is reported before CreateTemporary returns. The notify
// function runs under a lock that all connections need. It must only record the change.
func (s *Server) WatchTemporaries(notify func(n Name, creator string, exists bool)) (stop func()) {
	return s.client.Claims().Watch(func(c claim.Claim, held bool) {
		switch c.Space {
		case tempQueueSpace:
			notify(Name{Kind: TempQueue, Text: c.Name}, c.User, held)
		case tempTopicSpace:
			notify(Name{Kind: TempTopic, Text: c.Name}, c.User, held)
		}
	})
}
