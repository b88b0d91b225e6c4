package bridge

import (
	"context"
	"slices"
	"sync"

	"github.com/leasemq/broker/plugins/bridge/internal/driver"
)

// subscriber makes the subscriptions of one connection to an MQTT remote.
type subscriber struct {
	*session
	conn *connection
	peer driver.Session
	// changing is held while the session's subscriptions differ from the links' filters.
	changing sync.Mutex
}

// run subscribes to the incoming links' filters. It returns when there is nothing left to do, or when ctx ends.
func (s *session) run(ctx context.Context, c *connection) {
	s.publishState(ctx, "1")
	sub := &subscriber{session: s, conn: c, peer: c.Conn.(driver.Session)}
	if err := sub.resume(ctx); err != nil {
		c.fail(err)
		return
	}
	var attempted, running sync.WaitGroup
	defer running.Wait()
	for _, l := range s.links {
		if l.incoming() {
			attempted.Add(1)
			running.Go(func() { sub.subscribe(ctx, l, sync.OnceFunc(attempted.Done)) })
		}
	}
	attempted.Wait()
	close(c.subscribed)
	sub.changing.Lock()
	defer sub.changing.Unlock()
	if err := sub.expect(ctx, nil); err != nil {
		c.fail(err)
	}
}

// resume waits for the messages that the remote has kept for the session. Retained messages must not be requested
// earlier, because those with QoS 0 would overtake older values.
func (s *subscriber) resume(ctx context.Context) error {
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
	backlog, cancel := context.WithTimeout(ctx, backlogPatience)
	defer cancel()
	_ = s.peer.AwaitBacklog(backlog) // fails only when its context ends
	return ctx.Err()
}

// subscribe repeats a link's subscription until the remote accepts it. It calls attempted after each attempt.
func (s *subscriber) subscribe(ctx context.Context, l *link, attempted func()) {
	defer attempted()
	for retry := backoff(0); ; {
		refusals, err := s.peer.Subscribe(ctx, driver.Subscription{Filter: l.remoteFilter(), QoS: l.maxQoS(), Retained: true})
		if err != nil {
			s.conn.fail(err)
			return
		}
		if refusals[0] == nil {
			l.status.unblock("")
			return
		}
		l.status.block("", refusals[0])
		attempted()
		if !retry.wait(ctx) {
			return
		}
	}
}

// expect removes the subscriptions that no link has, and records that the session may get the extra ones. The caller holds
// s.changing.
func (s *subscriber) expect(ctx context.Context, extra []string) error {
	filters, stored := s.filters(), s.stored().Subscriptions
	stale := slices.DeleteFunc(slices.Clone(stored), func(filter string) bool { return slices.Contains(filters, filter) })
	if err := s.peer.Unsubscribe(ctx, stale...); err != nil {
		return err
	}
	if wanted := append(filters, extra...); !slices.Equal(wanted, stored) {
		return s.update(ctx, func(r *sessionRecord) { r.Subscriptions = wanted })
	}
	return nil
}
