package raftlog

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/raftlog/consensus"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/internal/wait"
)

var (
	errClosed  = fmt.Errorf("%w: the connection to the log is closed", cluster.ErrUnknown)
	errExpired = fmt.Errorf("%w: no leader with a quorum is reachable", cluster.ErrUnknown)
)

// Client sends a node's requests to the log's leader. It is safe for concurrent use.
type Client struct {
	o       Options
	local   *Replica     // nil on a node without a replica
	limited *slog.Logger // limits the rate of messages

	mu            sync.Mutex
	members       [consensus.Voters + 1]session // by ID
	leader        uint64                        // 0 if no connected member leads
	leaderChanged chan struct{}                 // closed and replaced when the leader or its session changes
	calls         []*call                       // without a response, oldest first
	lastID        uint64
	progressAt    time.Time // when the leader last responded to a change, or was in the middle of a response
	closed        bool
}

// session is the client's stream to one member.
type session struct {
	stream *stream // nil while disconnected
	term   uint64  // in which the member leads, or 0
}

// call is a request that waits for its response.
type call struct {
	request
	records [][]byte
	began   time.Time
	done    func(r *response, records [][]byte, err error)
}

// NewClient returns a client. The caller must call Run. The local argument is this node's replica, or nil.
func NewClient(o Options, local *Replica) *Client {
	return &Client{o: o, local: local, limited: loglimit.New(o.Logger), leaderChanged: make(chan struct{})}
}

// Run keeps the client connected until ctx ends, and then fails all requests.
func (c *Client) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer crash.Wait(&running)
	for i, member := range c.o.Members {
		dial := func() (net.Conn, error) {
			if member != c.o.Node {
				return c.o.Dial(ctx, member, ClientProtocol)
			}
			near, far := net.Pipe()
			running.Go(func() { c.local.ServeClient(far) })
			return near, nil
		}
		running.Go(func() { keepConnected(ctx, dial, func(conn net.Conn) { c.serve(uint64(i+1), conn) }) })
	}
	for wait.Tick(ctx.Done(), time.Second) {
		c.expire(time.Now().Add(-cluster.GraceLeases * c.o.Lease))
	}
	c.mu.Lock()
	c.closed = true
	calls := c.calls
	c.calls = nil
	c.mu.Unlock()
	for _, call := range calls {
		call.done(nil, nil, errClosed)
	}
}

// expire fails the calls that began before the given time, unless the log has made progress since then.
func (c *Client) expire(before time.Time) {
	c.mu.Lock()
	if s := c.members[c.leader].stream; s != nil && s.receiving.Swap(false) {
		c.progressAt = time.Now()
	}
	n := 0
	for n < len(c.calls) && c.calls[n].began.Before(before) && c.progressAt.Before(before) {
		n++
	}
	expired := slices.Clone(c.calls[:n])
	c.calls = slices.Delete(c.calls, 0, n)
	c.mu.Unlock()
	for _, call := range expired {
		call.done(nil, nil, errExpired)
	}
}

// serve handles the frames from one member until the connection fails.
func (c *Client) serve(id uint64, conn net.Conn) {
	s := newStream(conn)
	defer c.setSession(id, session{})
	err := s.run(func(frames []frame) {
		for _, f := range frames {
			switch body := f.body.(type) {
			case *leadership:
				c.setSession(id, session{s, body.Term})
			case *response:
				if call := c.takeCall(body.ID); call != nil {
					call.done(body, f.records, nil)
				}
			}
		}
	})
	logUndecodable(c.limited, c.o.Members[id-1], err)
}

// setSession records a member's state. If the leader has changed, it sends the pending requests again.
func (c *Client) setSession(id uint64, s session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.members[c.leader]
	c.members[id] = s
	c.leader = 0
	for id, m := range c.members {
		if m.term > c.members[c.leader].term {
			c.leader = uint64(id)
		}
	}
	if c.members[c.leader] == before {
		return
	}
	close(c.leaderChanged)
	c.leaderChanged = make(chan struct{})
	for _, call := range c.calls {
		c.sendLocked(call)
	}
}

// sendLocked sends a copy of the request to the leader, if there is one. Only the response to the latest copy counts,
// because that copy can succeed after an earlier one was refused.
func (c *Client) sendLocked(call *call) {
	if leader := c.members[c.leader]; leader.stream != nil {
		c.lastID++
		call.ID = c.lastID
		call.Term = leader.term
		leader.stream.send(frame{new(call.request), call.records})
		call.Resent = true
	}
}

// start sends a request as soon as there is a leader. It does not block. The done callback runs once, unless the call is
// abandoned.
func (c *Client) start(call *call) {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		call.done(nil, nil, errClosed)
		return
	}
	defer c.mu.Unlock()
	call.began = time.Now()
	c.calls = append(c.calls, call)
	c.sendLocked(call)
}

// takeCall removes and returns the call that a response belongs to, or nil.
func (c *Client) takeCall(id uint64) *call {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := slices.IndexFunc(c.calls, func(call *call) bool { return call.ID == id })
	if i < 0 {
		return nil
	}
	call := c.calls[i]
	c.calls = slices.Delete(c.calls, i, i+1)
	if call.changesLog() {
		c.progressAt = time.Now()
	}
	return call
}

// abandon stops sending a request again.
func (c *Client) abandon(abandoned *call) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.calls = slices.DeleteFunc(c.calls, func(call *call) bool { return call == abandoned })
}

// do sends a request and waits for the response. Any error wraps cluster.ErrUnknown.
func (c *Client) do(ctx context.Context, req request, records [][]byte) (*response, [][]byte, error) {
	type result struct {
		response *response
		records  [][]byte
		err      error
	}
	got := make(chan result, 1)
	call := &call{request: req, records: records, done: func(r *response, records [][]byte, err error) {
		got <- result{r, records, err}
	}}
	c.start(call)
	select {
	case r := <-got:
		return r.response, r.records, r.err
	case <-ctx.Done():
		c.abandon(call)
		return nil, nil, fmt.Errorf("%w: %w", cluster.ErrUnknown, ctx.Err())
	}
}

// currentLeader returns the leader's name, or "", and a channel that is closed when that may have changed.
func (c *Client) currentLeader() (string, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.leader == 0 {
		return "", c.leaderChanged
	}
	return c.o.Members[c.leader-1], c.leaderChanged
}

// awaitLeader waits for a leader other than the named one.
func (c *Client) awaitLeader(ctx context.Context, other string) (string, error) {
	for {
		leader, changed := c.currentLeader()
		if leader != "" && leader != other {
			return leader, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return "", fmt.Errorf("wait for the log to elect a leader: %w", ctx.Err())
		}
	}
}

// Generation returns the log's current generation. It waits for a quorum until ctx ends.
//
// It is a query that poses as a write: a reseed that the leader always refuses. A refusal stores nothing, and unlike the
// response to opInfo, it is never stale.
func (c *Client) Generation(ctx context.Context) (uint32, error) {
	const beforeFirstGeneration = 0
	r, err := c.reseed(ctx, consensus.OpReseed, beforeFirstGeneration)
	if err != nil {
		return 0, err
	}
	return r.Bounds.Generation, nil
}

// reseed repeats a request for a generation until the leader responds or ctx ends.
func (c *Client) reseed(ctx context.Context, op consensus.Op, generation uint32) (*response, error) {
	for first := true; ; first = false {
		r, _, err := c.do(ctx, request{Op: op, Generation: generation}, nil)
		if !errors.Is(err, errExpired) {
			return r, err
		}
		if first {
			c.o.Logger.Warn("waiting for the log to have a quorum")
		}
	}
}
