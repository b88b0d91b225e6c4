// Package claim keeps track of names that only one session in a cluster can hold at a time, such as client IDs.
// Frontends reach it through core.Client.Claims.
package claim

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"
)

// Errors of [Table] and [Session].
var (
	ErrClaimed = errors.New("another session holds the claim")
	ErrNoClaim = errors.New("no session holds the claim")
)

// Key names a claim. A space is a set of related names. All frontends share the spaces, so each must start its
// spaces with its own name and a slash.
type Key struct{ Space, Name string }

// Claim is a name that one session at a time can hold, such as a client ID. Claims exist only in memory, on the home
// shard. The frontend must limit their number and size, and must authorize its clients to take them.
type Claim struct {
	Key
	Value string
	User  string // the holder's user name; set by Acquire
	// Announced makes the claim visible to [Table.Lookup] and [Table.Watch]. Every watcher has seen the claim when
	// Acquire returns, except for the watchers on a shard that the home shard cannot reach.
	Announced bool
	// Optional marks a claim that the holder can do without. While the home shard is unreachable, Acquire fails at once
	// instead of waiting. If the link to that shard ends, the claim is released without a call to [Holder.Lost]. To
	// make the claim required, acquire it again without this flag.
	Optional bool
}

// Session holds the claims of one connection. It is safe for concurrent use.
type Session interface {
	// Acquire takes a claim. It returns ErrClaimed if another session holds the claim, and nil if this session does.
	Acquire(ctx context.Context, c Claim) error
	// Reserve durably assigns a name to the session's user, until 24 hours after the last session that reserved the
	// name has closed. It returns access.ErrForbidden if the name is reserved for another user. An anonymous user gets
	// the same check, but no reservation. Reservations are independent of claims, and are stored as records named
	// Space+Name.
	Reserve(ctx context.Context, key Key) error
	// Release gives up a claim if the session holds it. Release does not block, and runs no callback unless the claim
	// is announced.
	Release(key Key)
	// Close releases all of the session's claims at once.
	Close()
}

// Holder receives the notifications for a [Session]. Its functions run without engine locks and must not block.
type Holder struct {
	// Challenged receives the arguments of [Table.Challenge]. It reports whether the holder is going to release the
	// claim.
	Challenged func(key Key, request string) bool
	// Lost must end the connection. It reports that the link to the home shard has ended, and runs before that shard
	// releases the session's claims.
	Lost func(reason error)
}

// Store keeps the reservations of a Table as named records.
type Store interface {
	// Load visits the records whose names have the prefix, until visit returns false.
	Load(ctx context.Context, prefix string, visit func(name string, value []byte) bool) error
	// Commit atomically writes and deletes records, in the order of the calls. If it returns nil, it calls done once,
	// when the change is durable or has failed.
	Commit(put map[string][]byte, drop []string, done func(error)) error
}

// Table holds the claims and reservations of one engine. It is safe for concurrent use.
type Table struct {
	store     Store
	announced func(context.Context)
	directory directory // take its lock before mu

	mu           sync.Mutex
	holders      map[string]map[string]*session // by space and name
	reservations map[string]*reservations       // by space
}

// NewTable returns an empty table. Acquire calls announced for an announced claim before it returns, so that the
// caller can wait until copies of the table have seen the claim.
func NewTable(store Store, announced func(context.Context)) *Table {
	return &Table{
		store: store, announced: announced,
		directory: directory{claims: map[Key]Claim{}, watchers: map[*func(Claim, bool)]struct{}{}},
		holders:   map[string]map[string]*session{}, reservations: map[string]*reservations{},
	}
}

// NewSession returns a session for the named user. The caller must close it.
func (t *Table) NewSession(user string, h Holder) Session {
	return &session{table: t, user: user, holder: h}
}

// List returns the names that are claimed in a space, in no particular order.
func (t *Table) List(space string) []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Keys(t.holders[space]))
}

// Challenge asks the holder of a claim to release it, and then waits for the release for at most the given time. The
// holder decides from the request, whose format is up to the frontend. Challenge reports whether the claim is free or
// may soon be. To take over a claim, call Challenge and Acquire in turn.
func (t *Table) Challenge(ctx context.Context, key Key, request string, wait time.Duration) (bool, error) {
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

// Lookup returns an announced claim, or ErrNoClaim.
func (t *Table) Lookup(key Key) (Claim, error) {
	d := &t.directory
	d.mu.RLock()
	defer d.mu.RUnlock()
	if claim, ok := d.claims[key]; ok {
		return claim, nil
	}
	return Claim{}, ErrNoClaim
}

// Watch calls notify for each announced claim. It then calls notify whenever such a claim is acquired or released,
// until stop is called.
//
// The calls are never concurrent. The notify function must not block or use the table. If it takes a lock, do not hold
// that lock while calling Lookup, Watch or stop, while closing a session, or while changing an announced claim.
func (t *Table) Watch(notify func(c Claim, held bool)) (stop func()) {
	d := &t.directory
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

// Mirror adds or removes a claim in a table that copies the announced claims of another table.
func (t *Table) Mirror(claim Claim, held bool) {
	d := &t.directory
	d.mu.Lock()
	defer d.mu.Unlock()
	d.setLocked(claim, held)
}

// directory holds the announced claims. It has its own lock, because watchers run with that lock held.
type directory struct {
	mu       sync.RWMutex
	claims   map[Key]Claim
	watchers map[*func(Claim, bool)]struct{}
}

// setLocked adds or removes a claim, and notifies the watchers if that changes the directory.
func (d *directory) setLocked(c Claim, held bool) {
	old, exists := d.claims[c.Key]
	if held && exists && old == c {
		return
	}
	if exists {
		delete(d.claims, c.Key)
		for notify := range d.watchers {
			(*notify)(old, false)
		}
	}
	if held {
		d.claims[c.Key] = c
		for notify := range d.watchers {
			(*notify)(c, true)
		}
	}
}

// session is a Session whose claims are in a Table of this process.
type session struct {
	table  *Table
	user   string
	holder Holder

	// Guarded by Table.mu.
	held     map[Key]bool // the value is Claim.Announced
	reserved map[Key]func()
	released chan struct{} // closed when the session next releases a claim; nil until a challenger waits for that
	closed   bool
}

func (s *session) removeLocked(key Key) {
	holders := s.table.holders
	delete(holders[key.Space], key.Name)
	if len(holders[key.Space]) == 0 {
		delete(holders, key.Space)
	}
	if s.released != nil {
		close(s.released)
		s.released = nil
	}
}

// Acquire implements [Session].
func (s *session) Acquire(ctx context.Context, c Claim) error {
	if !c.Announced {
		_, err := s.add(c)
		return err
	}
	d := &s.table.directory
	d.mu.Lock()
	added, err := s.add(c)
	if added {
		c.User = s.user
		d.setLocked(c, true)
	}
	d.mu.Unlock()
	if err == nil {
		s.table.announced(ctx)
	}
	return err
}

func (s *session) add(c Claim) (added bool, err error) {
	t := s.table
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
		t.holders[c.Space] = map[string]*session{}
	}
	if s.held == nil {
		s.held = map[Key]bool{}
	}
	t.holders[c.Space][c.Name] = s
	s.held[c.Key] = c.Announced
	return true, nil
}

// Reserve implements [Session].
func (s *session) Reserve(ctx context.Context, key Key) error {
	t := s.table
	t.mu.Lock()
	all := t.reservations[key.Space]
	done := s.reserved[key] != nil
	if all == nil {
		all = &reservations{store: t.store, prefix: key.Space, limit: maxUserReservations}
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
			s.reserved = map[Key]func(){}
		}
		s.reserved[key] = func() { all.release(r) }
	}
	t.mu.Unlock()
	if !keep {
		all.release(r)
	}
	return nil
}

// Release implements [Session].
func (s *session) Release(key Key) {
	t := s.table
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
		t.directory.setLocked(Claim{Key: key}, false)
	}
}

// Close implements [Session].
func (s *session) Close() {
	t := s.table
	t.directory.mu.Lock()
	t.mu.Lock()
	held := s.held
	reserved := s.reserved
	s.held = nil
	s.reserved = nil
	s.closed = true
	for key := range held {
		s.removeLocked(key)
	}
	t.mu.Unlock()
	for key, announced := range held {
		if announced {
			t.directory.setLocked(Claim{Key: key}, false)
		}
	}
	t.directory.mu.Unlock()
	for _, release := range reserved {
		release()
	}
}
