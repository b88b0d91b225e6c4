package sqs

import (
	"sync"
	"time"
)

// maxCooldowns limits how many recently purged queues the server remembers. The same limit applies separately to
// recently deleted queues. A queue that does not fit is not remembered, so it can be purged again or recreated without
// the usual one-minute wait.
const maxCooldowns = 10_000

// cooldownMillis is how long clients must wait before purging a queue again or recreating a deleted queue. Earlier
// attempts fail with PurgeQueueInProgress or QueueDeletedRecently.
const cooldownMillis = int64(time.Minute / time.Millisecond)

// cooldowns tracks the queues that were purged or deleted in the last minute. During that minute, AWS refuses to purge
// the queue again or to recreate it.
//
// This state is kept only in memory. Losing it in a restart is harmless, because the wait exists only to mimic AWS.
type cooldowns struct {
	mu sync.Mutex
	at map[string]int64 // when each queue was purged or deleted, in Unix milliseconds
}

// start begins a cooldown for the named queue. It returns false if the queue is already in a cooldown.
func (r *cooldowns) start(name string, now int64) (fresh bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.activeLocked(name, now) {
		return false
	}
	if r.at == nil {
		r.at = make(map[string]int64)
	}
	if len(r.at) >= maxCooldowns {
		for n := range r.at {
			if !r.activeLocked(n, now) {
				delete(r.at, n)
			}
		}
	}
	if len(r.at) < maxCooldowns {
		r.at[name] = now
	}
	return true
}

// active reports whether the named queue is in its cooldown period.
func (r *cooldowns) active(name string, now int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.activeLocked(name, now)
}

func (r *cooldowns) activeLocked(name string, now int64) bool {
	at, ok := r.at[name]
	return ok && now-at < cooldownMillis
}

// forget ends the cooldown for the named queue.
func (r *cooldowns) forget(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.at, name)
}
