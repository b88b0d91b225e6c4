package mqtt

import (
	"fmt"
	"maps"
	"sync"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/quota"
)

// sessionUsage counts the subscriptions of online and offline sessions toward their users' quotas. A persistent session
// takes up storage even if it has no subscriptions, so it always counts as at least one subscription.
//
// Lock a session's client ID in the registry before calling reserve or set.
type sessionUsage struct {
	loaded chan struct{} // closed once the stored sessions have been counted
	// maxSessions is each user's share of sessions that are persistent or have subscriptions; 0 means unlimited.
	maxSessions int

	mu       sync.Mutex
	charges  map[string]sessionCharge // by session key
	sessions map[quota.Account]int    // number of charges with a count above zero
}

// budgetPerSession sets each user's share: one session per this many bytes of the node's client budget. An offline
// session belongs to no connection, but its timer and its charge stay in memory.
const budgetPerSession = 1 << 10

func (u *sessionUsage) putLocked(key string, next sessionCharge) {
	if old := u.charges[key]; old.count > 0 {
		u.sessions[old.account]--
		if u.sessions[old.account] == 0 {
			delete(u.sessions, old.account)
		}
	}
	u.charges[key] = next
	if next.count > 0 {
		u.sessions[next.account]++
	}
}

type sessionCharge struct {
	account quota.Account
	count   int
}

// reserve is called when a session is about to have n subscriptions. If fewer than n are charged to the user's quota
// for this session, reserve charges one more. It returns core.ErrQuota if the quota is used up.
func (u *sessionUsage) reserve(key string, client *core.Client, n int) error {
	account := client.Account()
	if account.Limited(quota.Subscriptions) {
		<-u.loaded
	}
	u.mu.Lock()
	held := u.charges[key].count
	sessions := u.sessions[account]
	u.mu.Unlock()
	if n <= held {
		return nil
	}
	if held == 0 && u.maxSessions > 0 && sessions >= u.maxSessions {
		return fmt.Errorf("%w: user %.100q has %d MQTT sessions, the most that node.memory_limit allows one user",
			core.ErrQuota, client.Principal().Name, u.maxSessions)
	}
	err := client.TakeQuota(quota.Subscriptions)
	if err == nil {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.putLocked(key, sessionCharge{account, u.charges[key].count + 1})
	}
	return err
}

// set updates the number of subscriptions that are charged to a user's quota for one session. It does not enforce the
// limit.
func (u *sessionUsage) set(key string, next sessionCharge) {
	u.mu.Lock()
	defer u.mu.Unlock()
	old := u.charges[key]
	if old.account != next.account {
		old.account.Add(quota.Subscriptions, -int64(old.count))
		old.count = 0
	}
	next.account.Add(quota.Subscriptions, int64(next.count-old.count))
	u.putLocked(key, next)
	select {
	case <-u.loaded:
		if next.count == 0 {
			delete(u.charges, key)
		}
	default:
		// The stored sessions are still being counted at startup. Keep this session's entry even if its count is 0,
		// because u.restore skips sessions that have an entry. Without the entry, u.restore could count a session that
		// has just ended.
	}
}

// restore runs at startup and counts a stored session's subscriptions toward the user's quota. It skips a session that
// has already been resumed or erased, because that session's count is up to date.
func (u *sessionUsage) restore(key string, stored sessionCharge) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, known := u.charges[key]; !known {
		u.putLocked(key, stored)
		stored.account.Add(quota.Subscriptions, int64(stored.count))
	}
}

// finishLoading signals that all stored sessions have been counted. Call it after the last call to restore.
func (u *sessionUsage) finishLoading() {
	u.mu.Lock()
	defer u.mu.Unlock()
	maps.DeleteFunc(u.charges, func(_ string, c sessionCharge) bool { return c.count == 0 })
	close(u.loaded)
}

// reserveSubscription counts a filter toward the user's quota, unless the session already subscribes to it.
func (c *conn) reserveSubscription(filter string) error {
	c.Lock()
	exists := c.shared[filter] != nil || c.subs.find(filter) != nil
	n := c.subs.len() + len(c.shared)
	c.Unlock()
	if exists {
		return nil
	}
	return c.server.sessions.usage.reserve(c.session.key, c.Client, n+1)
}

// recountSubscriptions updates the user's quota after subscriptions were restored, removed or refused.
func (c *conn) recountSubscriptions() {
	c.Lock()
	n := c.subs.len() + len(c.shared)
	c.Unlock()
	if c.session.persistent {
		n = max(n, 1)
	}
	c.server.sessions.usage.set(c.session.key, sessionCharge{c.Client.Account(), n})
}
