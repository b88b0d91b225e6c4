package mqtt

import (
	"container/heap"
	"context"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/internal/wait"
)

// maxTimerSleep is the longest sleep while waiting for a timer. The broker's clock may be adjusted during a sleep, so
// the time must be checked again regularly.
const maxTimerSleep = time.Minute

// firingPollInterval is how often an advance of the time checks whether the due timers have fired.
const firingPollInterval = 50 * time.Microsecond

// maxTimerWorkers limits the number of users whose timers run at once.
const maxTimerWorkers = 16

// timer schedules one of these jobs: publishing a will, expiring a session or deleting an unused $share group.
//
// The job may no longer be needed when its timer fires.
type timer struct {
	at    int64 // Unix milliseconds
	group bool
	name  string // the $share group's queue name if group is true; otherwise the session's key (see state.SessionKey)
}

// timers holds the scheduled timers, earliest first. A session or $share group has at most one timer.
type timers struct {
	wake chan struct{}

	mu   sync.Mutex
	heap timerHeap
	// due holds the timers that wait for a worker, by user. A user has an entry while the worker runs.
	due map[string][]timer
	// firing counts the timers that have left the heap, and whose jobs have not finished.
	firing int
}

func newTimers() *timers {
	return &timers{wake: make(chan struct{}, 1), heap: timerHeap{index: map[string]int{}}, due: map[string][]timer{}}
}

// add schedules t, unless its name has an earlier timer.
func (q *timers) add(t timer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i, ok := q.heap.index[t.name]; ok && q.heap.all[i].at <= t.at {
		return
	} else if ok {
		heap.Remove(&q.heap, i)
	}
	heap.Push(&q.heap, t)
	if q.heap.all[0] == t {
		wait.Signal(q.wake)
	}
}

func (q *timers) cancel(name string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if i, ok := q.heap.index[name]; ok {
		heap.Remove(&q.heap, i)
	}
}

// run calls fire for each timer when it is due, until ctx is canceled. One user's timers fire in order, on a worker of
// their own, so that many expiring sessions cannot delay another user's will. All $share groups count as one user.
func (q *timers) run(ctx context.Context, now func() int64, fire func(timer)) {
	var workers errgroup.Group
	workers.SetLimit(maxTimerWorkers)
	defer func() { _ = workers.Wait() }() // the workers return no errors
	for ctx.Err() == nil {
		t, sleep := q.pop(now())
		if sleep == 0 {
			if user := t.name[:strings.IndexByte(t.name, '/')+1]; q.enqueue(user, t) {
				workers.Go(func() error { q.drain(ctx, user, fire); return nil })
			}
			continue
		}
		select {
		case <-time.After(sleep):
		case <-q.wake:
		case <-ctx.Done():
		}
	}
}

// enqueue adds a due timer, and reports whether the user needs a worker.
func (q *timers) enqueue(user string, t timer) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	waiting, running := q.due[user]
	q.due[user] = append(waiting, t)
	return !running
}

func (q *timers) drain(ctx context.Context, user string, fire func(timer)) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.due[user]) > 0 && ctx.Err() == nil {
		t := q.due[user][0]
		q.due[user] = q.due[user][1:]
		q.mu.Unlock()
		fire(t)
		q.mu.Lock()
		q.firing--
	}
	delete(q.due, user)
}

// pop removes the earliest due timer and returns (timer, 0). If no timer is due, the second result is positive and says
// how long to sleep before calling pop again.
func (q *timers) pop(now int64) (timer, time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.heap.Len() == 0 {
		return timer{}, maxTimerSleep
	}
	if at := q.heap.all[0].at; at > now {
		return timer{}, min(maxTimerSleep, time.Duration(at-now)*time.Millisecond)
	}
	q.firing++
	return heap.Pop(&q.heap).(timer), 0
}

// awaitDue is a core.AdvanceFunc. It waits until run has fired the timers that are due.
func (q *timers) awaitDue(ctx context.Context, now int64) (next int64) {
	for {
		wait.Signal(q.wake) // the current sleep is too long
		q.mu.Lock()
		next = 0
		if q.heap.Len() > 0 {
			next = q.heap.all[0].at
		}
		finished := q.firing == 0 && (next == 0 || next > now)
		q.mu.Unlock()
		if finished || !wait.For(ctx.Done(), firingPollInterval) {
			return next
		}
	}
}

type timerHeap struct {
	all   []timer
	index map[string]int // position in all, by name
}

// Len implements heap.Interface.
func (h *timerHeap) Len() int { return len(h.all) }

// Less implements heap.Interface.
func (h *timerHeap) Less(i, j int) bool { return h.all[i].at < h.all[j].at }

// Swap implements heap.Interface.
func (h *timerHeap) Swap(i, j int) {
	h.all[i], h.all[j] = h.all[j], h.all[i]
	h.index[h.all[i].name] = i
	h.index[h.all[j].name] = j
}

// Push implements heap.Interface.
func (h *timerHeap) Push(x any) {
	t := x.(timer)
	h.index[t.name] = len(h.all)
	h.all = append(h.all, t)
}

// Pop implements heap.Interface.
func (h *timerHeap) Pop() any {
	t := h.all[len(h.all)-1]
	h.all = h.all[:len(h.all)-1]
	delete(h.index, t.name)
	return t
}
