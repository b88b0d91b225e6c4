package bridge

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/frontends/bridge/internal/driver"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
)

const (
	// maxRoutes limits a link's reply routes. Each takes a link at the remote.
	maxRoutes = 900
	// routeIdleTimeout ends a route that has seen no request and no reply.
	routeIdleTimeout   = time.Hour
	routeSweepInterval = time.Second
	// routeWait limits how long requests wait for their routes.
	routeWait = 15 * time.Second
)

var (
	errRouteEnded   = errors.New("the reply route is no longer needed")
	errDisconnected = errors.New("the link is disconnected")
)

// replies carries the replies to the requests that have crossed a link back to their temporary destinations.
//
// The routes have a connection of their own, which is opened on first use. On the link's connection, the response to an
// attach frame could be stuck behind the very messages that wait for it.
type replies struct {
	*link
	ctx     context.Context // ends with the term
	dial    func(ctx context.Context, address string, c *connection) (driver.Conn, error)
	running sync.WaitGroup

	dialMu   sync.Mutex
	conn     *connection
	connCtx  context.Context // nil before the first attempt; its cause says why there is no connection
	dialedAt time.Time

	mu     sync.Mutex
	routes map[routeKey]*route
}

// routeKey identifies a route.
type routeKey struct {
	name  destination.Name
	local bool // the destination is at this site, and its stand-in at the remote
}

// run ends the routes that are no longer needed. Once r.ctx has ended, it waits for all routes.
func (r *replies) run() {
	defer crash.Wait(&r.running)
	for tick := time.Tick(routeSweepInterval); ; {
		select {
		case <-tick:
			r.sweep()
		case <-r.ctx.Done():
			r.mu.Lock() // no route starts after this
			defer r.mu.Unlock()
			return
		}
	}
}

func (r *replies) sweep() {
	var local []*route
	r.mu.Lock()
	for _, t := range r.routes {
		if time.Since(t.usedAt) > routeIdleTimeout {
			r.endLocked(t, errRouteEnded)
		} else if t.local {
			local = append(local, t)
		}
	}
	r.mu.Unlock()
	for _, t := range local {
		found, err := destination.FindTemporary(r.ctx, r.client, t.name)
		replaced := err == nil && found != t.target
		if replaced || errors.Is(err, destination.ErrNotFound) {
			t.end(driver.ErrGone)
		}
	}
}

// replyName returns the temporary destination that a message's attributes name for replies.
func replyName(attributes func(func(core.Attribute) bool)) (n destination.Name, ok bool) {
	for a := range attributes {
		if a.Kind == core.AttributeUser && a.Name == message.HeaderReplyTo && a.Type == "" {
			n, ok = destination.ParseReplyTo(string(a.Value))
			return n, ok && n.Replyable()
		}
	}
	return n, false
}

// awaitedRoutes holds the attempts that a batch of messages waits for, by the messages' indexes.
type awaitedRoutes map[int]*attempt

// wait calls refuse for each message whose replies would reach the wrong user. A message whose route has failed otherwise
// must cross all the same, because the route may recover, and its consumer may not even reply.
func (a awaitedRoutes) wait(ctx context.Context, refuse func(i int, err error)) {
	if len(a) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, routeWait)
	defer cancel()
	for i, attempt := range a {
		select {
		case <-attempt.done:
			if errors.Is(attempt.err, destination.ErrOtherOwner) {
				refuse(i, driver.Poison("its reply address is not safe: %v", attempt.err))
			}
		case <-ctx.Done():
			return
		}
	}
}

// prepareIncoming creates the stand-ins that the messages need before they are stored. It sets Err if a message must not be.
func (r *replies) prepareIncoming(ctx context.Context, c *connection, batch []driver.Incoming) {
	if remote, ok := c.Conn.(driver.MeshConn); !ok || !remote.HasTemporaries() {
		return
	}
	awaited := awaitedRoutes{}
	for i := range batch {
		n, ok := replyName(slices.Values(batch[i].Message.Attributes))
		// Another broker would take the name of a STOMP client's destination for that of an ordinary one.
		if ok && batch[i].Err == nil && (n.Kind >= destination.TempQueue || c.trusted.Load()) {
			awaited[i] = r.open(routeKey{name: n}, destination.Temporary{})
		}
	}
	awaited.wait(ctx, func(i int, err error) { batch[i].Err = err })
}

// prepareOutgoing has the remote create the stand-ins that the messages need before they are sent. It returns the messages
// that may be sent, and reports the others as done.
func (r *replies) prepareOutgoing(ctx context.Context, c *connection, batch []*driver.Outgoing) []*driver.Outgoing {
	if _, ok := c.Conn.(driver.MeshConn); !ok || !c.trusted.Load() {
		return batch
	}
	awaited := awaitedRoutes{}
	for i, m := range batch {
		n, ok := replyName(m.AttributeViews)
		if !ok {
			continue
		}
		if target, err := destination.FindTemporary(ctx, r.client, n); err == nil {
			awaited[i] = r.open(routeKey{name: n, local: true}, target)
		}
	}
	awaited.wait(ctx, func(i int, err error) {
		batch[i].Done(err)
		batch[i] = nil
	})
	return slices.DeleteFunc(batch, func(m *driver.Outgoing) bool { return m == nil })
}

// open starts a route if necessary, and returns the attempt that a request must wait for.
func (r *replies) open(key routeKey, target destination.Temporary) *attempt {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.ctx.Err(); err != nil {
		failed := newAttempt()
		failed.finish(err)
		return failed
	}
	t := r.routes[key]
	if t != nil && t.target != target {
		r.endLocked(t, driver.ErrGone)
		t = nil
	}
	if t == nil {
		if len(r.routes) >= maxRoutes {
			r.evictLocked()
		}
		t = &route{replies: r, routeKey: key, target: target, owner: target.Owner, attempt: newAttempt()}
		var ctx context.Context
		ctx, t.end = context.WithCancelCause(r.ctx)
		r.routes[key] = t
		r.running.Go(func() { t.run(ctx) })
	}
	t.usedAt = time.Now()
	wait.Signal(t.needed)
	return t.attempt
}

// evictLocked ends the least recently used route of the user who has the most.
func (r *replies) evictLocked() {
	counts := map[string]int{}
	for _, t := range r.routes {
		counts[t.owner]++
	}
	var victim *route
	for _, t := range r.routes {
		if victim == nil ||
			cmp.Or(cmp.Compare(counts[t.owner], counts[victim.owner]), victim.usedAt.Compare(t.usedAt)) > 0 {
			victim = t
		}
	}
	r.endLocked(victim, errRouteEnded)
	victim.note(fmt.Errorf("the link serves %d temporary destinations, so replies to %.200q no longer cross",
		maxRoutes, victim.name.Text))
}

func (r *replies) endLocked(t *route, reason error) {
	t.end(reason)
	if r.routes[t.routeKey] == t {
		delete(r.routes, t.routeKey)
	}
}

// connect returns the routes' connection, and a context that ends with it.
func (r *replies) connect() (*connection, context.Context, error) {
	began := time.Now()
	r.dialMu.Lock()
	defer r.dialMu.Unlock()
	if r.connCtx != nil && (r.connCtx.Err() == nil || r.dialedAt.After(began)) { // routes share a failed attempt too
		return r.conn, r.connCtx, context.Cause(r.connCtx)
	}
	address := r.status.snapshot().URL
	if address == "" {
		return nil, nil, errDisconnected
	}
	ctx, fail := context.WithCancelCause(r.ctx)
	c := &connection{fail: fail, account: r.openAccount(fail)}
	var err error
	if c.Conn, err = r.dial(ctx, address, c); err != nil {
		fail(err)
		c.account.Close()
	} else {
		r.running.Go(func() {
			<-ctx.Done()
			c.Close()
			c.account.Close()
		})
	}
	r.conn = c
	r.connCtx = ctx
	r.dialedAt = time.Now()
	return c, ctx, err
}
