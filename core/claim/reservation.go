package claim

import (
	"container/list"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/leasemq/broker/core/access"
)

const (
	// reservationTTL is how long a reservation lasts without a session. The time restarts when reservations are
	// loaded, so clients keep their names through an outage of any length.
	reservationTTL = 24 * time.Hour
	// maxUserReservations is the number of reservations at which a user's new one replaces the user's oldest idle one.
	// Reservations in use are never replaced. The connection limit bounds their number.
	maxUserReservations = 10_000
	expiryBatch         = 256 // maximum number of expired reservations that one commit deletes
)

// reservations records which user owns each reserved name of one space; see Session.Reserve. Reservations are
// stored, so they survive a restart or failover.
type reservations struct {
	store  Store
	prefix string // a record is named prefix followed by the reserved name, and its value is the user name
	limit  int    // maxUserReservations, except in tests

	// mu is held until the store has accepted a write, so the records change in the same order as byID.
	mu      sync.Mutex
	byID    map[string]*reservation // nil until the records are loaded
	perUser map[string]int
	idle    list.List // the reservations without a session, oldest first
}

// reservation is guarded by reservations.mu.
type reservation struct {
	id, user  string
	durable   bool
	holders   int
	idle      *list.Element // position in reservations.idle; nil while there are holders
	idleSince time.Time
}

// acquire reserves a name for a user, and waits until the reservation is durable. It returns access.ErrForbidden
// if another user has reserved the name. The caller must pass the result to release when its session ends.
//
// An anonymous user, whose name is empty, has no identity to protect and gets a nil reservation.
func (all *reservations) acquire(ctx context.Context, id, user string) (*reservation, error) {
	committed := make(chan error, 1)
	r, err := all.hold(ctx, id, user, committed)
	if r == nil {
		return nil, err
	}
	select {
	case err = <-committed:
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil {
		all.release(r)
		return nil, err
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	r.durable = true
	return r, nil
}

// hold adds a holder to a new or existing reservation. If hold returns a reservation, committed receives the result of
// storing it.
func (all *reservations) hold(ctx context.Context, id, user string, committed chan<- error) (*reservation, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if err := all.loadLocked(ctx); err != nil {
		return nil, err
	}
	all.expireLocked()
	r := all.byID[id]
	switch {
	case r != nil && r.user != user:
		return nil, fmt.Errorf("%w: %.300q is reserved for another user", access.ErrForbidden, id)
	case user == "":
		return nil, nil
	case r != nil && r.durable:
		committed <- nil
	default:
		var replaced []*reservation
		if r == nil && all.perUser[user] >= all.limit {
			replaced = all.oldestIdleLocked(user)
		}
		put := map[string][]byte{all.prefix + id: []byte(user)}
		if err := all.commitLocked(put, replaced, func(err error) { committed <- err }); err != nil {
			return nil, err
		}
		if r == nil {
			r = all.addLocked(id, user)
		}
	}
	r.holders++
	if r.idle != nil {
		all.idle.Remove(r.idle)
		r.idle = nil
	}
	return r, nil
}

// release undoes one call to acquire. It does nothing if r is nil.
func (all *reservations) release(r *reservation) {
	if r == nil {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	r.holders--
	if r.holders == 0 {
		r.idle = all.idle.PushBack(r)
		r.idleSince = time.Now()
	}
}

// loadLocked reads the stored reservations on first use.
func (all *reservations) loadLocked(ctx context.Context) error {
	if all.byID != nil {
		return nil
	}
	all.byID = map[string]*reservation{}
	all.perUser = map[string]int{}
	err := all.store.Load(ctx, all.prefix, func(name string, user []byte) bool {
		all.addLocked(name[len(all.prefix):], string(user)).durable = true
		return true
	})
	if err != nil {
		all.byID = nil
		all.idle.Init()
		return fmt.Errorf("load reserved names: %w", err)
	}
	return nil
}

// addLocked adds an idle reservation.
func (all *reservations) addLocked(id, user string) *reservation {
	r := &reservation{id: id, user: user, idleSince: time.Now()}
	all.byID[id] = r
	r.idle = all.idle.PushBack(r)
	all.perUser[user]++
	return r
}

// oldestIdleLocked returns a slice with the user's oldest idle reservation, or nil if the user has none.
func (all *reservations) oldestIdleLocked(user string) []*reservation {
	for e := all.idle.Front(); e != nil; e = e.Next() {
		if r := e.Value.(*reservation); r.user == user {
			return []*reservation{r}
		}
	}
	return nil
}

// expireLocked deletes a batch of expired reservations. It does not wait for the commit.
func (all *reservations) expireLocked() {
	var expired []*reservation
	for e := all.idle.Front(); e != nil && len(expired) < expiryBatch; e = e.Next() {
		r := e.Value.(*reservation)
		if time.Since(r.idleSince) < reservationTTL {
			break
		}
		expired = append(expired, r)
	}
	if len(expired) > 0 {
		_ = all.commitLocked(nil, expired, func(error) {}) // after an error, the next call tries again
	}
}

// commitLocked stores some records and deletes some idle reservations. If commitLocked returns nil, done
// receives the result of the commit.
func (all *reservations) commitLocked(put map[string][]byte, drop []*reservation, done func(error)) error {
	names := make([]string, len(drop))
	for i, r := range drop {
		names[i] = all.prefix + r.id
	}
	if err := all.store.Commit(put, names, done); err != nil {
		return err
	}
	for _, r := range drop {
		all.idle.Remove(r.idle)
		delete(all.byID, r.id)
		all.perUser[r.user]--
		if all.perUser[r.user] == 0 {
			delete(all.perUser, r.user)
		}
	}
	return nil
}
