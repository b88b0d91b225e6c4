package bridge

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

// subscriber makes the subscriptions of one connection to an MQTT remote.
type subscriber struct {
	*session
	conn *connection
	peer driver.Session
	// changing is held while the session's subscriptions differ from the links' filters, and to update its record.
	changing sync.Mutex
}

// run subscribes to the incoming links' filters, and brings the retained messages of both sides into agreement. It returns
// when ctx ends.
func (s *session) run(ctx context.Context, c *connection) {
	var subscribing, running sync.WaitGroup
	defer crash.Wait(&running)
	running.Go(func() { c.fail(s.agreements.run(ctx)) })
	running.Go(func() { s.turns.run(ctx, c) })
	s.publishState(ctx, "1")
	sub := &subscriber{session: s, conn: c, peer: c.Conn.(driver.Session)}
	if err := sub.resume(ctx); err != nil {
		c.fail(err)
		return
	}
	pulled := map[*link]chan struct{}{}
	for _, l := range s.links {
		if l.incoming() {
			done := make(chan struct{})
			pulled[l] = done
			subscribing.Add(1)
			running.Go(func() {
				sub.runIncoming(ctx, l, sync.OnceFunc(subscribing.Done), sync.OnceFunc(func() { close(done) }))
			})
		}
	}
	subscribing.Wait()
	for _, l := range s.links {
		if !l.incoming() {
			running.Go(func() { sub.runOutgoing(ctx, l, pulled) })
		}
	}
	if err := sub.tidy(ctx); err != nil {
		c.fail(err)
		return
	}
	for _, done := range pulled { // the replays need the histories, however long the outage was
		<-done
	}
	for more := true; more; more = wait.For(ctx.Done(), historyPruneInterval) {
		if err := s.agreements.pruneHistories(ctx); err != nil {
			c.fail(err)
		}
	}
}

// filters returns the filters of the incoming links, as the remote knows them.
func (s *subscriber) filters() (filters []string) {
	for _, l := range s.links {
		if l.incoming() {
			filters = append(filters, l.remoteFilter())
		}
	}
	return filters
}

// recordFilters stores new filters before they are subscribed to, so that a later configuration can always remove them.
func (s *subscriber) recordFilters(ctx context.Context) error {
	stored := s.stored().Subscriptions
	added := slices.DeleteFunc(s.filters(), func(filter string) bool { return slices.Contains(stored, filter) })
	if len(added) == 0 {
		return nil
	}
	return s.update(ctx, func(r *sessionRecord) { r.Subscriptions = slices.Concat(stored, added) })
}

// resume waits for the messages that the remote has kept for the session. Retained messages must not be requested
// earlier, because those with QoS 0 would overtake older values.
func (s *subscriber) resume(ctx context.Context) error {
	if err := s.recordFilters(ctx); err != nil {
		return err
	}
	var subscriptions []driver.Subscription
	for _, l := range s.links {
		if l.incoming() {
			subscriptions = append(subscriptions, driver.Subscription{Filter: l.remoteFilter(), QoS: l.maxQoS()})
		}
	}
	if !s.peer.Resumed() || subscriptions == nil {
		return nil
	}
	if _, err := s.peer.Subscribe(ctx, subscriptions...); err != nil { // a new link need not wait
		return err
	}
	patience, cancel := context.WithTimeout(ctx, backlogPatience)
	defer cancel()
	s.peer.AwaitBacklog(patience)
	return ctx.Err()
}

// subscription returns an incoming link's subscription.
func (l *link) subscription() driver.Subscription {
	return driver.Subscription{Filter: l.remoteFilter(), QoS: l.maxQoS(), Retained: true}
}

// runIncoming subscribes for a link and applies the remote's retained messages, until both have succeeded. It calls
// responded once the remote has responded, and finished once the first attempt has ended.
func (s *subscriber) runIncoming(ctx context.Context, l *link, responded, finished func()) {
	for retry := backoff(0); ; {
		l.replay.begin(s.conn.account)
		refusals, err := s.peer.Subscribe(ctx, l.subscription())
		responded()
		if err == nil {
			err = s.noteResponse(ctx, l, refusals[0])
		}
		if err == nil {
			l.status.subscribed()
			err = s.pull(ctx, l)
		}
		l.replay.end()
		finished()
		if err == nil || ctx.Err() != nil {
			return
		}
		l.status.block("", err)
		if !retry.wait(ctx) {
			return
		}
	}
}

// noteResponse records whether the remote has downgraded a link's subscription. It returns any other refusal.
func (s *subscriber) noteResponse(ctx context.Context, l *link, refusal error) error {
	downgraded := errors.Is(refusal, driver.ErrDowngraded)
	if downgraded {
		l.status.setWarning(refusal.Error() + ", so the link misses messages while it is disconnected; " +
			"allow QoS 1 at the remote, or set qos: 0 on the link")
	} else if refusal != nil {
		return refusal
	}
	s.changing.Lock()
	defer s.changing.Unlock()
	filter := l.remoteFilter()
	if downgraded == slices.Contains(s.stored().Downgraded, filter) {
		return nil
	}
	return s.update(ctx, func(r *sessionRecord) {
		r.Downgraded = slices.DeleteFunc(slices.Clone(r.Downgraded), func(f string) bool { return f == filter })
		if downgraded {
			r.Downgraded = append(r.Downgraded, filter)
		}
	})
}

// runOutgoing lets a link start, and sends the retained messages that the remote lacks, once the incoming links for the same
// topics have shown what it has.
func (s *subscriber) runOutgoing(ctx context.Context, l *link, pulled map[*link]chan struct{}) {
	for other, done := range pulled {
		if match.Overlap(l.Topic, other.Topic) {
			<-done
		}
	}
	close(s.conn.mayStart[l])
	for retry := backoff(0); ctx.Err() == nil; retry.wait(ctx) {
		err := l.push(ctx, s.conn.collectingSince)
		if err == nil || ctx.Err() != nil {
			return
		}
		l.status.note(fmt.Errorf("copy the retained messages: %w", err))
	}
}

// tidy removes the subscriptions and agreements that no link needs.
func (s *subscriber) tidy(ctx context.Context) error {
	s.changing.Lock()
	err := s.expect(ctx, nil)
	s.changing.Unlock()
	if err != nil {
		return err
	}
	return s.agreements.pages(ctx, func(page []*agreement) error { return s.agreements.prune(ctx, page) })
}

// expect removes the subscriptions that no link has, and records that the session may get the extra ones. The caller holds
// s.changing.
func (s *subscriber) expect(ctx context.Context, extra []string) error {
	filters := s.filters()
	stored := s.stored().Subscriptions
	stale := slices.DeleteFunc(slices.Clone(stored), func(filter string) bool {
		return slices.Contains(filters, filter)
	})
	if _, err := s.peer.Unsubscribe(ctx, stale...); err != nil {
		return err
	}
	if wanted := append(filters, extra...); !slices.Equal(wanted, stored) {
		return s.update(ctx, func(r *sessionRecord) { r.Subscriptions = wanted })
	}
	return nil
}
