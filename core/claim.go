package core

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// Errors of [Claims] and [ClaimSession].
var (
	ErrClaimed = errors.New("another session holds the claim")
	ErrNoClaim = errors.New("no session holds the claim")
)

// ClaimKey names a claim. A space is a set of related names. All frontends share the spaces, so each must start its
// spaces with its own name and a slash.
type ClaimKey struct{ Space, Name string }

// Claim is a name that one session at a time can hold, such as a client ID. Claims exist only in memory, on the home
// shard. The frontend must limit their number and size, and must authorize its clients to take them.
type Claim struct {
	ClaimKey
	Value string
	User  string // the holder's user name; set by Acquire
	// Announced makes the claim visible to [Claims.Lookup] and [Claims.Watch]. Every watcher has seen the claim when
	// Acquire returns, except for the watchers on a shard that the home shard cannot reach.
	Announced bool
	// Optional marks a claim that the holder can do without. While the home shard is unreachable, Acquire fails at once
	// instead of waiting. If the link to that shard ends, the claim is released without a call to [ClaimHolder.Lost]. To
	// make the claim required, acquire it again without this flag.
	Optional bool
}

// ClaimSession holds the claims of one connection. It is safe for concurrent use.
type ClaimSession interface {
	// Acquire takes a claim. It returns ErrClaimed if another session holds the claim, and nil if this session does.
	Acquire(ctx context.Context, c Claim) error
	// Reserve durably assigns a name to the session's user, until 24 hours after the last session that reserved the name
	// has closed. It returns ErrForbidden if the name is reserved for another user. An anonymous user gets the same
	// check, but no reservation. Reservations are independent of claims, and are stored as records named Space+Name.
	Reserve(ctx context.Context, key ClaimKey) error
	// Release gives up a claim if the session holds it. Release does not block, and runs no callback unless the claim
	// is announced.
	Release(key ClaimKey)
	// Close releases all of the session's claims at once.
	Close()
}

// ClaimHolder receives the notifications for a [ClaimSession]. Its functions run without engine locks and must not block.
type ClaimHolder struct {
	// Challenged receives the arguments of [Claims.Challenge]. It reports whether the holder is going to release the
	// claim.
	Challenged func(key ClaimKey, request string) bool
	// Lost must end the connection. It reports that the link to the home shard has ended, and runs before that shard
	// releases the session's claims.
	Lost func(reason error)
}

// ClaimRouter is the part of a [Router] that implements [Claims] across shards.
type ClaimRouter interface {
	NewClaimSession(c *Client, h ClaimHolder) ClaimSession
	ListClaims(ctx context.Context, space string) ([]string, error)
	Challenge(ctx context.Context, key ClaimKey, request string, wait time.Duration) (bool, error)
	// AwaitDirectory waits for a limited time for a link to the home shard. It returns an error unless this shard's
	// directory, which is its copy of the announced claims, is current.
	AwaitDirectory(ctx context.Context) error
	// AwaitWatchers waits for a limited time until the other shards have seen the claims announced so far. It is the only
	// method that is used on the home shard.
	AwaitWatchers(ctx context.Context)
}

// Claims gives access to the claims of all sessions.
type Claims struct{ client *Client }

// Claims returns the broker's claims.
func (c *Client) Claims() Claims { return Claims{c} }

// NewSession returns a session for the client's user. The caller must close it.
func (c Claims) NewSession(h ClaimHolder) ClaimSession {
	if r := c.client.homeRouter(); r != nil {
		return r.NewClaimSession(c.client, h)
	}
	return &claimSession{engine: c.client.engine, user: c.client.principal.Name, holder: h}
}

// List returns the names that are claimed in a space, in no particular order.
func (c Claims) List(ctx context.Context, space string) ([]string, error) {
	if r := c.client.homeRouter(); r != nil {
		return r.ListClaims(ctx, space)
	}
	t := &c.client.engine.claims
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.holders[space])), nil
}

// Challenge asks the holder of a claim to release it, and then waits for the release for at most the given time. The
// holder decides from the request, whose format is up to the frontend. Challenge reports whether the claim is free or
// may soon be. To take over a claim, call Challenge and Acquire in turn.
func (c Claims) Challenge(ctx context.Context, key ClaimKey, request string, wait time.Duration) (bool, error) {
	if r := c.client.homeRouter(); r != nil {
		return r.Challenge(ctx, key, request, wait)
	}
	t := &c.client.engine.claims
	t.mu.Lock()
	s := t.holders[key.Space][key.Name]
	if s == nil {
		t.mu.Unlock()
		return true, nil
	}
	if s.released == nil {
		s.released = make(chan struct{})
	}
	released := s.released
	t.mu.Unlock()
	yields := s.holder.Challenged(key, request)
	select {
	case <-released:
		return true, nil
	case <-time.After(wait):
		return yields, nil
	case <-ctx.Done():
		return false, ctx.Err()
	}
}

// Lookup returns an announced claim, or ErrNoClaim. Every shard has a copy of these claims, so Lookup is cheap enough to
// call for every message. While that copy may be outdated, a missing claim yields ErrShardUnavailable instead.
func (c Claims) Lookup(ctx context.Context, key ClaimKey) (Claim, error) {
	d := &c.client.engine.claims.directory
	claim, err := d.lookup(key)
	if r := c.client.homeRouter(); r != nil && err != nil {
		if err = r.AwaitDirectory(ctx); err == nil {
			return d.lookup(key)
		}
	}
	return claim, err
}

// Watch calls notify for each announced claim. It then calls notify whenever such a claim is acquired or released, until
// stop is called.
//
// The calls are never concurrent. The notify function must not block or use Claims. If it takes a lock, do not hold
// that lock while calling Lookup, Watch or stop, while closing a session, or while changing an announced claim.
func (c Claims) Watch(notify func(c Claim, held bool)) (stop func()) {
	d := &c.client.engine.claims.directory
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, claim := range d.claims {
		notify(claim, true)
	}
	d.watchers[&notify] = struct{}{}
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		delete(d.watchers, &notify)
	}
}

// Mirror adds or removes a claim in this shard's copy of the announced claims. Only a [Router] calls it.
func (c Claims) Mirror(claim Claim, held bool) {
	d := &c.client.engine.claims.directory
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setLocked(claim, held)
}

// claimTable holds an engine's claims and reservations. Take directory.mu before mu.
type claimTable struct {
	directory claimDirectory
	records   *Client // stores the reservations

	mu           sync.Mutex
	holders      map[string]map[string]*claimSession // by space and name
	reservations map[string]*reservations            // by space
}

func (t *claimTable) init(records *Client) {
	t.records, t.holders, t.reservations = records, map[string]map[string]*claimSession{}, map[string]*reservations{}
	t.directory.claims, t.directory.watchers = map[ClaimKey]Claim{}, map[*func(Claim, bool)]struct{}{}
}

// claimDirectory holds the announced claims. It has its own lock, because watchers run with that lock held.
type claimDirectory struct {
	mu       sync.RWMutex
	claims   map[ClaimKey]Claim
	watchers map[*func(Claim, bool)]struct{}
}

func (d *claimDirectory) lookup(key ClaimKey) (Claim, error) {
	d.mu.RLock()
	defer d.mu.RUnlock()
	if claim, ok := d.claims[key]; ok {
		return claim, nil
	}
	return Claim{}, ErrNoClaim
}

// setLocked adds or removes a claim, and notifies the watchers if that changes the directory.
func (d *claimDirectory) setLocked(c Claim, held bool) {
	old, exists := d.claims[c.ClaimKey]
	if held && exists && old == c {
		return
	}
	if exists {
		delete(d.claims, c.ClaimKey)
		for notify := range d.watchers {
			(*notify)(old, false)
		}
	}
	if held {
		d.claims[c.ClaimKey] = c
		for notify := range d.watchers {
			(*notify)(c, true)
		}
	}
}

// claimSession is a ClaimSession whose claims are in this engine.
type claimSession struct {
	engine *Engine
	user   string
	holder ClaimHolder

	// Guarded by claimTable.mu.
	held     map[ClaimKey]bool // the value is Claim.Announced
	reserved map[ClaimKey]func()
	released chan struct{} // closed when the session next releases a claim; nil until a challenger waits for that
	closed   bool
}

func (s *claimSession) removeLocked(key ClaimKey) {
	holders := s.engine.claims.holders
	if delete(holders[key.Space], key.Name); len(holders[key.Space]) == 0 {
		delete(holders, key.Space)
	}
	if s.released != nil {
		close(s.released)
		s.released = nil
	}
}

// Acquire implements [ClaimSession].
func (s *claimSession) Acquire(ctx context.Context, c Claim) error {
	if !c.Announced {
		_, err := s.add(c)
		return err
	}
	d := &s.engine.claims.directory
	d.mu.Lock()
	added, err := s.add(c)
	if added {
		c.User = s.user
		d.setLocked(c, true)
	}
	d.mu.Unlock()
	if r := s.engine.currentRouter(); r != nil && err == nil {
		r.AwaitWatchers(ctx)
	}
	return err
}

func (s *claimSession) add(c Claim) (added bool, err error) {
	t := &s.engine.claims
	t.mu.Lock()
	defer t.mu.Unlock()
	switch holder := t.holders[c.Space][c.Name]; {
	case s.closed:
		return false, context.Canceled
	case holder == s:
		return false, nil
	case holder != nil:
		return false, ErrClaimed
	}
	if t.holders[c.Space] == nil {
		t.holders[c.Space] = map[string]*claimSession{}
	}
	if s.held == nil {
		s.held = map[ClaimKey]bool{}
	}
	t.holders[c.Space][c.Name], s.held[c.ClaimKey] = s, c.Announced
	return true, nil
}

// Reserve implements [ClaimSession].
func (s *claimSession) Reserve(ctx context.Context, key ClaimKey) error {
	t := &s.engine.claims
	t.mu.Lock()
	all, done := t.reservations[key.Space], s.reserved[key] != nil
	if all == nil {
		all = &reservations{client: t.records, prefix: key.Space, limit: maxUserReservations}
		t.reservations[key.Space] = all
	}
	t.mu.Unlock()
	if done {
		return nil
	}
	r, err := all.acquire(ctx, key.Name, s.user)
	if r == nil {
		return err
	}
	t.mu.Lock()
	keep := !s.closed && s.reserved[key] == nil
	if keep {
		if s.reserved == nil {
			s.reserved = map[ClaimKey]func(){}
		}
		s.reserved[key] = func() { all.release(r) }
	}
	t.mu.Unlock()
	if !keep {
		all.release(r)
	}
	return nil
}

// Release implements [ClaimSession].
func (s *claimSession) Release(key ClaimKey) {
	t := &s.engine.claims
	t.mu.Lock()
	announced := s.held[key]
	t.mu.Unlock()
	if announced {
		t.directory.mu.Lock()
		defer t.directory.mu.Unlock()
	}
	t.mu.Lock()
	_, held := s.held[key]
	if held {
		delete(s.held, key)
		s.removeLocked(key)
	}
	t.mu.Unlock()
	if held && announced {
		t.directory.setLocked(Claim{ClaimKey: key}, false)
	}
}

// Close implements [ClaimSession].
func (s *claimSession) Close() {
	t := &s.engine.claims
	t.directory.mu.Lock()
	t.mu.Lock()
	held, reserved := s.held, s.reserved
	s.held, s.reserved, s.closed = nil, nil, true
	for key := range held {
		s.removeLocked(key)
	}
	t.mu.Unlock()
	for key, announced := range held {
		if announced {
			t.directory.setLocked(Claim{ClaimKey: key}, false)
		}
	}
	t.directory.mu.Unlock()
	for _, release := range reserved {
		release()
	}
}
