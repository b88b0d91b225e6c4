package mqtt

import (
	"container/heap"
	"context"
	"sync"
	"time"
)

// maxTimerSleep is the longest sleep while waiting for a timer. The broker's clock may be adjusted during a sleep, so
// the time must be checked again regularly.
const maxTimerSleep = time.Minute

// timer schedules one of these jobs: publishing a will, expiring a session or deleting an unused $share group.
//
// Timers are never canceled, so the job may no longer be needed when its timer fires.
type timer struct {
	at    int64 // Unix milliseconds
	group bool
	name  string // the $share group's queue name if group is true; otherwise the session's key (see state.Key)
}

// timers holds the scheduled timers, earliest first. If a session or $share group has several timers, only the earliest
// one fires.
type timers struct {
	wake chan struct{}

	mu       sync.Mutex
	heap     timerHeap
	earliest map[string]int64
}

func newTimers() *timers { return &timers{wake: make(chan struct{}, 1), earliest: map[string]int64{}} }

func (q *timers) add(t timer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if at, ok := q.earliest[t.name]; ok && at <= t.at {
		return
	}
	q.earliest[t.name] = t.at
	if heap.Push(&q.heap, t); q.heap[0] == t {
		select {
		case q.wake <- struct{}{}:
		default:
		}
	}
}

// wait blocks until a timer is due. It returns false when ctx is canceled.
func (q *timers) wait(ctx context.Context, now func() int64) (timer, bool) {
	for ctx.Err() == nil {
		t, sleep := q.pop(now())
		if sleep == 0 {
			return t, true
		}
		select {
		case <-time.After(sleep):
		case <-q.wake:
		case <-ctx.Done():
		}
	}
	return timer{}, false
}

// pop removes the earliest due timer and returns (timer, 0). If no timer is due, the second result is positive and says
// how long to sleep before calling pop again.
func (q *timers) pop(now int64) (timer, time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for len(q.heap) > 0 {
		if at := q.heap[0].at; at > now {
			return timer{}, min(maxTimerSleep, time.Duration(at-now)*time.Millisecond)
		}
		if t := heap.Pop(&q.heap).(timer); q.earliest[t.name] == t.at {
			delete(q.earliest, t.name)
			return t, 0
		}
	}
	return timer{}, maxTimerSleep
}

type timerHeap []timer

// Len implements heap.Interface.
func (h timerHeap) Len() int { return len(h) }

// Less implements heap.Interface.
func (h timerHeap) Less(i, j int) bool { return h[i].at < h[j].at }

// Swap implements heap.Interface.
func (h timerHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *timerHeap) Push(x any) { *h = append(*h, x.(timer)) }

// Pop implements heap.Interface.
func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	t := (*h)[last]
	*h = (*h)[:last]
	return t
}
