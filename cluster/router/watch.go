package router

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster/internal/link"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
)

// wakeTimeout is how long a shard reserves messages for a watch that has fired. If no receive follows, the next waiter
// is woken, so that a stalled router cannot block the queue.
const wakeTimeout = 250 * time.Millisecond

// watchState is the state of one watch on one remote partition.
type watchState uint8

const (
	watchReady     watchState = iota // the partition may have messages
	watchReceiving                   // a receive is pending
	watchParked                      // the partition was empty, and sends a wakeEvent when that changes
	watchRefused                     // the receive was refused; a timer makes the watch ready again
)

// remoteWatch is the calling side of a watch on one partition. It is guarded by conn.mu.
type remoteWatch struct {
	id       uint64
	watch    *core.Watch
	state    watchState
	woken    bool // a wakeEvent has arrived since the last receive was sent; it can overtake the response
	served   bool // the other shard has a servedWatch with this ID
	canceled bool // the watch was canceled during the pending receive
}

// watchState returns the state of w, which may be nil.
func (k *conn) watchState(w *core.Watch) watchState {
	if w == nil {
		return watchReady
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if rw := k.watches[w]; rw != nil {
		return rw.state
	}
	return watchReady
}

// serves reports whether the other shard has a servedWatch for w.
func (k *conn) serves(w *core.Watch) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	rw := k.watches[w]
	return rw != nil && rw.served
}

// watchLocked returns the state for w, and creates it if necessary.
func (k *conn) watchLocked(w *core.Watch) *remoteWatch {
	rw := k.watches[w]
	if rw == nil {
		rw = &remoteWatch{id: k.peer.router.lastID.Add(1), watch: w}
		k.watches[w] = rw
		k.watchByID[rw.id] = rw
	}
	return rw
}

// refuseLocked keeps the watch from asking the partition again for a short time.
func (k *conn) refuseLocked(rw *remoteWatch) {
	rw.state = watchRefused
	time.AfterFunc(retryInterval, func() { k.wake(rw.id) })
}

// wake marks a watch's partition as ready and fires the watch.
func (k *conn) wake(id uint64) {
	k.mu.Lock()
	rw := k.watchByID[id]
	if rw != nil {
		rw.woken = true
		if rw.state != watchReceiving {
			rw.state = watchReady
		}
	}
	k.mu.Unlock()
	if rw != nil {
		rw.watch.Wake()
	}
}

func (k *conn) cancelWatch(w *core.Watch) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if rw := k.watches[w]; rw != nil {
		k.cancelWatchLocked(rw)
	}
}

// cancelWatchLocked forgets a watch. If a receive is pending, the watch is forgotten only when the response arrives.
// A subscriber could otherwise use the watch again, and overtake the messages of the abandoned receive.
func (k *conn) cancelWatchLocked(rw *remoteWatch) {
	rw.canceled = true
	if rw.state == watchReceiving {
		return
	}
	delete(k.watches, rw.watch)
	delete(k.watchByID, rw.id)
	if rw.served {
		cancelWatchMethod.notify(k, k.peer.router.broker, rw.id)
	}
}

// servedWatches holds the watches that one link has on this shard.
type servedWatches struct {
	mu   sync.Mutex
	byID map[uint64]*servedWatch
}

// get returns the watch with the given ID, and creates it if necessary. It returns nil for ID 0.
func (ws *servedWatches) get(peer *link.Peer, id uint64) *servedWatch {
	if id == 0 {
		return nil
	}
	ws.mu.Lock()
	defer ws.mu.Unlock()
	w := ws.byID[id]
	if w == nil {
		w = &servedWatch{wakeCaller: func() { wakeEvent.send(peer, id) }}
		w.watch = core.NewWatch(func() {
			w.woken.Store(true)
			if old := w.timer.Swap(time.AfterFunc(wakeTimeout, w.passOn)); old != nil {
				old.Stop()
			}
			w.wakeCaller()
		})
		ws.byID[id] = w
	}
	return w
}

func (ws *servedWatches) cancel(id uint64) {
	ws.mu.Lock()
	w := ws.byID[id]
	delete(ws.byID, id)
	ws.mu.Unlock()
	if w != nil {
		w.close()
	}
}

// cancelAll cancels every watch. No other method may be running.
func (ws *servedWatches) cancelAll() {
	for id := range ws.byID {
		ws.cancel(id)
	}
}

// servedWatch is the serving side of a watch.
type servedWatch struct {
	mu     sync.Mutex // serializes the use of watch; the watch's callback must not take it
	watch  *core.Watch
	timer  atomic.Pointer[time.Timer] // runs passOn
	woken  atomic.Bool                // the watch has fired, and no receive has followed
	closed atomic.Bool

	wakeCaller   func()
	refusedSince time.Time // when the wait for memory for a lease began, or zero; guarded by mu
}

// receive receives with the watch, which may be nil.
func (w *servedWatch) receive(
	ctx context.Context, c *core.Client, name string, o core.ReceiveOptions,
) ([]core.Delivery, error) {
	if w == nil {
		out, _, err := receiveWithinBudget(ctx, c, name, o)
		return out, err
	}
	w.mu.Lock()
	defer w.unlock()
	w.forgetWakeup()
	o.Watch = w.watch
	out, refused, err := receiveWithinBudget(ctx, c, name, o)
	if len(out) > 0 {
		w.refusedSince = time.Time{}
	}
	if refused {
		if w.refusedSince.IsZero() {
			w.refusedSince = time.Now()
		}
		time.AfterFunc(budget.RetryPause(w.refusedSince), w.wakeCaller)
	}
	return out, err
}

// receiveWithinBudget limits a session's leases by the memory of this shard, which holds them. If it refuses the first
// lease, it returns no error, and o.Watch does not fire.
func receiveWithinBudget(
	ctx context.Context, c *core.Client, name string, o core.ReceiveOptions,
) (out []core.Delivery, refused bool, err error) {
	o.LimitLeases = true
	out, err = c.Receive(ctx, name, o, nil)
	if !errors.Is(err, core.ErrLeaseNotGranted) {
		return out, false, err
	}
	o.Attachment.Pause() // let subscribers of lower priority have the messages
	return nil, true, nil
}

func (w *servedWatch) forgetWakeup() {
	w.woken.Store(false)
	if t := w.timer.Load(); t != nil {
		t.Stop()
	}
}

// passOn gives the wakeup to the queue's next waiter.
func (w *servedWatch) passOn() {
	w.mu.Lock()
	defer w.unlock()
	if w.woken.Swap(false) {
		w.watch.Cancel()
	}
}

// close cancels the watch without waiting. If a receive is using the watch, that receive cancels it when it ends.
func (w *servedWatch) close() {
	w.closed.Store(true)
	if w.mu.TryLock() {
		defer w.mu.Unlock()
		w.watch.Cancel()
		w.forgetWakeup()
	}
}

func (w *servedWatch) unlock() {
	w.mu.Unlock()
	if w.closed.Load() {
		w.close()
	}
}
