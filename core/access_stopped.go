package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/lifecycle"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/settings"
)

// AccessChange describes users and permissions that are not in effect yet.
type AccessChange struct {
	ACL *access.Policy // the whole new ACL; nil allows everything
	// Disabled and Removed hold the new state of users, by name. Other users keep their state.
	Disabled, Removed map[string]bool
	RefusesAnonymous  bool // the change makes Users.RefusesAnonymous true
	// IsOperator, if not nil, takes the place of Users.IsOperator.
	IsOperator func(access.User) bool
}

// FindStopped lists the stored subscriptions, forwarding rules and redrive policies that a change would stop, wholly or
// for some topics, and the users whose delayed topic messages it would discard. If the change is nil, it lists the
// subscriptions, rules and policies that are wholly stopped now, and the unattributed ones. After an error, the list is
// incomplete.
//
// The home shard has all of them, so no other shard takes part. FindStopped reads the record of every queue. For a new
// ACL, it may also read every delayed topic message, so ctx should have a deadline.
func (e *Engine) FindStopped(ctx context.Context, change *AccessChange) (inspect.Stopped, error) {
	s := stoppedScan{engine: e, change: change}
	err := e.visitWebhooks(s.visitWebhook)
	if err == nil {
		err = e.walkRevocable(ctx, s.visitBinding, s.visitQueue)
	}
	switch {
	case err != nil:
	case change != nil:
		err = s.visitDelayed(ctx)
	case e.users.ACL() != nil, e.users.RefusesAnonymous():
		var unattributed inspect.Stopped
		unattributed, err = e.findUnattributed(ctx)
		s.found.Unattributed = unattributed.Lines("")
	}
	return s.found, err
}

// FindStoppedByRemoval is like FindStopped for the removal of a listed user. It also reports whether the name must be
// disabled, because something was set up while the user was not listed (see Principal.Listed) and would keep working,
// or because the scan could not rule that out.
func (e *Engine) FindStoppedByRemoval(ctx context.Context, user string) (_ inspect.Stopped, disable bool, err error) {
	s := stoppedScan{engine: e, change: &AccessChange{
		ACL: e.users.ACL(), Disabled: map[string]bool{user: true}, Removed: map[string]bool{user: true},
	}}
	unlisted := func(u access.User) bool { return u.Name == user && !u.Listed }
	visitBinding := func(b *binding) {
		disable = disable || slices.ContainsFunc(b.users, unlisted)
		if u := b.subscribed.deadLetterUser(); u != nil {
			disable = disable || unlisted(*u)
		}
		s.visitBinding(b)
	}
	visitQueue := func(rec *record.Queue) {
		for _, g := range rec.Grants {
			disable = disable || unlisted(g.By)
		}
		s.visitQueue(rec)
	}
	if err := e.walkRevocable(ctx, visitBinding, visitQueue); err != nil {
		return s.found, true, err
	}
	s.change.Disabled[user] = disable
	err = s.visitDelayed(ctx)
	return s.found, disable, err
}

// StoppedRules reports which forwarding and dead-letter rules of the named queue have stopped because the user who set them is
// disabled, removed or lacks a permission. It maps each such rule's destination to that user's name. The result is empty if the
// queue cannot be loaded. The call writes nothing to the audit log.
func (e *Engine) StoppedRules(name string) map[settings.Destination]string {
	q, _, err := e.acquireAsIs(name)
	if err != nil {
		return nil
	}
	defer q.unref()
	stopped := map[settings.Destination]string{}
	for _, g := range q.shared.Load().Grants {
		if e.actAs(g.By).checkForward(name, g.To) != nil {
			stopped[g.To] = g.By.Name
		}
	}
	return stopped
}

// walkRevocable visits the stored bindings and queues that depend on the access of a user.
func (e *Engine) walkRevocable(ctx context.Context, visitBinding func(*binding), visitQueue func(*record.Queue)) error {
	interrupted := func() error { return cmp.Or(ctx.Err(), e.life.CheckServing()) }
	select {
	case <-e.bindings.ready:
	case <-ctx.Done():
		return ctx.Err()
	}
	for _, service := range e.services {
		if _, err := service.open(e); err != nil {
			return err
		}
	}
	for _, b := range e.bindings.revocable() {
		if err := interrupted(); err != nil {
			return err
		}
		visitBinding(b)
	}
	err := record.WalkQueues(e.store, func(qid QID) error {
		if rec := record.ReadIfGranted(e.store, qid, false); rec != nil {
			visitQueue(rec)
		}
		return interrupted()
	})
	return cmp.Or(err, e.bindings.err)
}

// stoppedScan is one call of Engine.FindStopped.
type stoppedScan struct {
	engine *Engine
	change *AccessChange // may be nil
	found  inspect.Stopped
}

// concerns reports whether the scan can find anything for a user.
func (s *stoppedScan) concerns(u access.User) bool {
	c := s.change
	if c == nil || c.ACL != s.engine.users.ACL() {
		return true
	}
	return c.Disabled[u.Name] || c.Removed[u.Name] || c.RefusesAnonymous
}

func (s *stoppedScan) visitBinding(b *binding) {
	add := func(part, user string) {
		s.found.Add(fmt.Sprintf("%sthe subscription of queue %.200q to topic %.200q (user %.100q)",
			part, b.Queue, match.HideToken(b.Filter), user))
	}
	if slices.ContainsFunc(b.users, s.concerns) {
		before := b.currentAccess(s.engine)
		after := before
		if s.change != nil {
			if before.stopped() {
				return
			}
			after = b.accessAfter(s.engine, s.change, before.version)
		}
		switch {
		case after.stopped():
			add("", b.users[0].Name)
			return
		case !after.readsAllOf(before, b.Filter):
			add("some topics of ", b.users[0].Name)
			return
		}
	}
	if u := b.subscribed.deadLetterUser(); u != nil && s.concerns(*u) && s.denies(*u, b.subscribed.checkDeadLetters) {
		add("the dead letters of ", u.Name)
	}
}

func (s *stoppedScan) visitQueue(rec *record.Queue) {
	for _, g := range rec.Grants {
		if !s.denies(g.By, func(c *Client) error { return c.checkForward(rec.Name, g.To) }) {
			continue
		}
		s.found.Add(fmt.Sprintf("%s (user %.100q)", describeRule(rec, g.To), g.By.Name))
	}
}

// describeRule names the forwarding rule or redrive policy that leads from a queue to a destination.
func describeRule(rec *record.Queue, to settings.Destination) string {
	rule := "forwarding rule"
	kind := "queue"
	if to.Filter != "" {
		kind = "topic"
	} else if to.Queue == settings.DeadLetterName(rec.Config.Redelivery.DeadLetterQueue, rec.Name) {
		rule = "redrive policy"
	}
	return fmt.Sprintf("the %s from queue %.200q to %s %.200q", rule, rec.Name, kind, cmp.Or(to.Filter, to.Queue))
}

// visitDelayed adds an entry for each user who would lose a delayed topic message or the runs of a schedule. A disabled
// user loses none.
func (s *stoppedScan) visitDelayed(ctx context.Context) error {
	e := s.engine
	ofRemovedUser := make(map[string]bool) // by queue
	for user, removed := range s.change.Removed {
		if removed {
			ofRemovedUser[userQueueName(delayedPublishQueue, user)] = true
			ofRemovedUser[userQueueName(scheduleQueue, user)] = true
		}
	}
	var queues []string
	err := e.store.Names(settings.ScheduledPrefix, "", func(name string, _ QID) bool {
		ofScheduler := strings.HasPrefix(name, delayedPublishQueue) || holdsSchedules(name)
		if ofScheduler && (ofRemovedUser[name] || s.change.ACL != e.users.ACL()) {
			queues = append(queues, name)
		}
		return true
	})
	if err != nil {
		return err
	}
	defer e.store.HoldCache()()
	for _, name := range queues {
		if err := s.visitScheduleQueue(ctx, name); err != nil && !errors.Is(err, ErrNoQueue) {
			return err
		}
	}
	return nil
}

// visitScheduleQueue reads one user's delayed topic messages or schedules, up to the first one that the change would stop.
func (s *stoppedScan) visitScheduleQueue(ctx context.Context, name string) (err error) {
	for page := (SearchPage{More: true}); page.More; {
		page, err = s.engine.search(ctx, name, SearchOptions{After: page.Next, Limit: schedulerBatch, Browse: true})
		if err != nil {
			return err
		}
		for i := range page.Messages {
			if stored, _, ok := decodeSchedule(&page.Messages[i].Stored); ok && s.stopsSchedule(&stored) {
				s.found.Add(fmt.Sprintf("schedules in queue %.200q (user %.100q)", name, stored.by.Name))
				return nil
			}
			p := s.engine.scheduler.decodeDelayedPublish(&page.Messages[i].Stored)
			if p == nil || p.by.principal.Broker || checkDue(p) != nil {
				continue
			}
			p.by.assumed = s.change // decode has created this client
			if checkDue(p) != nil {
				s.found.Add(fmt.Sprintf("delayed topic messages in queue %.200q, and discards them when due (user %.100q)",
					name, p.by.principal.Name))
				return nil
			}
		}
	}
	return nil
}

// denies reports whether the user fails a check: because of the change if there is one, and otherwise now.
func (s *stoppedScan) denies(u access.User, check func(*Client) error) bool {
	if check(s.engine.actAfter(u, s.change)) == nil {
		return false
	}
	return s.change == nil || check(s.engine.actAs(u)) == nil
}

const (
	stoppedWait = 500 * time.Millisecond // for a new list, before Engine.Stopped returns the previous one
	// A list with entries expires, because clients can delete them or take them over. It lasts for stoppedMinAge, or for
	// stoppedAgeFactor times the duration of its scan if that is longer.
	stoppedMinAge      = 2 * time.Second
	stoppedAgeFactor   = 50
	stoppedPauseFactor = 4 // the ratio of the pause after a scan to its duration
)

// stoppedCache holds a recent result of Engine.FindStopped, and renews it in the background on request.
type stoppedCache struct {
	life   *lifecycle.State
	latest *atomic.Pointer[aclVersion]
	find   func(context.Context, *AccessChange) (inspect.Stopped, error) // Engine.FindStopped
	wake   chan struct{}                                                 // has a value while a scan is requested

	mu        sync.Mutex
	requested chan struct{} // closed after the next scan; nil if none is requested
	list      inspect.Stopped
	version   *aclVersion // under which the list was made
	expires   time.Time
}

// Stopped returns a recent list of what is stopped; see [Engine.FindStopped]. It is empty except on the home shard.
func (e *Engine) Stopped() inspect.Stopped {
	list, current := e.stopped.get(e.aclVersion.Load())
	if !current && e.shard == HomeShard {
		e.life.Sleep(stoppedWait, e.stopped.request())
		list, _ = e.stopped.get(nil)
	}
	return list
}

// LogStopped makes the home shard log, in the background, what has stopped since the last list was made.
func (e *Engine) LogStopped() {
	if e.shard == HomeShard {
		e.stopped.request()
	}
}

func (c *stoppedCache) get(version *aclVersion) (list inspect.Stopped, current bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	hasEntries := c.list.Total > 0 || len(c.list.Unattributed) > 0
	expired := hasEntries && time.Now().After(c.expires)
	return c.list, c.version == version && !expired
}

// request asks for a scan, and returns a channel that is closed when it has ended.
func (c *stoppedCache) request() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.requested == nil {
		c.requested = make(chan struct{})
		c.wake <- struct{}{}
	}
	return c.requested
}

// scanOnce makes the requested scan. It then pauses, so that scans take a small part of the processor time.
func (c *stoppedCache) scanOnce() {
	c.mu.Lock()
	done := c.requested
	c.requested = nil
	c.mu.Unlock()
	start := time.Now()
	if err := c.renew(); err != nil && c.life.CheckServing() == nil {
		c.life.LogError("failed to list stopped subscriptions", err)
	}
	close(done)
	c.life.Sleep(stoppedPauseFactor*time.Since(start), nil)
}

// renew replaces the list, and logs its new entries.
func (c *stoppedCache) renew() error {
	version := c.latest.Load()
	old, current := c.get(version)
	if current {
		return nil
	}
	start := time.Now()
	list, err := c.find(context.Background(), nil)
	if err != nil {
		return err
	}
	added := slices.DeleteFunc(slices.Clone(list.First), func(s string) bool { return slices.Contains(old.First, s) })
	if len(added) > 0 || list.Total > old.Total {
		c.life.Log.Warn("subscriptions or rules stopped because their users lack access",
			"stopped", added, "total", list.Total)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.list = list
	c.version = version
	c.expires = time.Now().Add(max(stoppedMinAge, stoppedAgeFactor*time.Since(start)))
	return nil
}

// stopsSchedule reports whether the change takes away the permission that a schedule's runs need.
func (s *stoppedScan) stopsSchedule(stored *storedSchedule) bool {
	if stored.by == nil || stored.checkRun(s.engine.actAs(*stored.by)) != nil {
		return false
	}
	return stored.checkRun(s.engine.actAfter(*stored.by, s.change)) != nil
}
