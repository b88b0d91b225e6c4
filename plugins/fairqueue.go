package plugins

import (
	"container/list"
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	maxWaiters       = 1 << 16
	maxWaitersPerKey = 1 << 13

	// turnLength is the duration of one turn. Waiting logins are grouped by a key, such as the client address, and the
	// groups take turns. During a group's turn, a login that finishes passes its slot to the next login of the same
	// group.
	//
	// A turn is a length of time rather than a single login, so that many fast logins, such as cache hits, fit in one
	// turn. If a turn were a single login, each fast login could have to wait for one slow login from every other
	// group.
	turnLength = 10 * time.Millisecond
)

// A FairQueue limits how many logins an [Authenticator] checks at once. Client addresses take turns, so that one
// address cannot delay the others by sending many logins. It is safe for concurrent use.
type FairQueue struct {
	mu       sync.Mutex
	free     int // unused slots; 0 while any login is waiting
	waiting  int
	lanes    map[string]*lane // contains only lanes with waiters
	rotation list.List        // the same lanes, in the order of their next turn
}

// A lane holds the waiting logins that have the same key, such as a client address. It is unrelated to the lanes of a
// message queue.
type lane struct {
	key      string
	position *list.Element // this lane's element in FairQueue.rotation
	// waiters holds one channel per waiting login, oldest first. To give a login a slot, FairQueue.release sends on
	// that login's channel. The value sent is the time at which the lane's current turn started.
	waiters list.List
}

// priorityKey identifies the lane that is served before all others.
const priorityKey = ""

// NewFairQueue returns a queue that admits the given number of logins at once.
func NewFairQueue(slots int) *FairQueue {
	return &FairQueue{free: slots, lanes: make(map[string]*lane)}
}

// Acquire waits for a slot. The caller must call release exactly once. If the queue is full or ctx ends first, the
// error wraps [ErrBusy].
//
// A login gets priority over other waiting logins if [Guard] found that the user's previous login from the same address
// succeeded.
func (q *FairQueue) Acquire(ctx context.Context, c Credentials) (release func(), err error) {
	if c.returning {
		return q.acquire(ctx, priorityKey)
	}
	return q.acquire(ctx, c.source().String())
}

func (q *FairQueue) acquire(ctx context.Context, key string) (release func(), err error) {
	turn, err := q.wait(ctx, key)
	if err != nil {
		return nil, err
	}
	if err := ctx.Err(); err != nil {
		q.release(key, turn)
		return nil, fmt.Errorf("%w: %w", ErrBusy, err)
	}
	return func() { q.release(key, turn) }, nil
}

// wait blocks until a slot is available for the given key, and takes the slot. It returns the start time of the key's
// current turn (see turnLength).
func (q *FairQueue) wait(ctx context.Context, key string) (turn time.Time, err error) {
	q.mu.Lock()
	l := q.lanes[key]
	switch {
	case q.free > 0:
		q.free--
		q.mu.Unlock()
		return time.Now(), nil
	case q.waiting == maxWaiters, l != nil && l.waiters.Len() == maxWaitersPerKey:
		q.mu.Unlock()
		return turn, ErrBusy
	case l == nil:
		l = &lane{key: key}
		q.lanes[key] = l
		l.position = q.rotation.PushBack(l)
	}
	granted := make(chan time.Time, 1)
	waiter := l.waiters.PushBack(granted)
	q.waiting++
	q.mu.Unlock()

	select {
	case turn = <-granted:
		return turn, nil
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(granted) > 0 {
		return <-granted, nil
	}
	q.removeLocked(l, waiter)
	return turn, fmt.Errorf("%w: %w", ErrBusy, ctx.Err())
}

// release frees a slot that was taken for key, in the turn that began at the given time. While that turn lasts, the
// slot goes to the next login with the same key, if there is one. Otherwise it goes to the lane whose turn is next.
func (q *FairQueue) release(key string, turn time.Time) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.waiting == 0 {
		q.free++
		return
	}
	next := q.lanes[key]
	if next == nil || time.Since(turn) >= turnLength {
		// The priority lane gets at most every second turn, so that it cannot starve the other lanes.
		if next = q.lanes[priorityKey]; next == nil || key == priorityKey {
			next = q.rotation.Front().Value.(*lane)
		}
		q.rotation.MoveToBack(next.position)
		turn = time.Now()
	}
	q.removeLocked(next, next.waiters.Front()) <- turn
}

func (q *FairQueue) removeLocked(l *lane, waiter *list.Element) chan time.Time {
	q.waiting--
	if l.waiters.Len() == 1 {
		q.rotation.Remove(l.position)
		delete(q.lanes, l.key)
	}
	return l.waiters.Remove(waiter).(chan time.Time)
}
