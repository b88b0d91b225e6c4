package admin

import (
	"context"
	"net/http"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// statesHeader takes the place of the parameter "states" in a repeated request, because a shard of an earlier release
// refuses the parameter.
const statesHeader = "Leasemq-States"

// A count of states that takes longer than slowCount is reused for recountFactor times its duration.
const (
	slowCount     = 20 * time.Millisecond
	recountFactor = 20
)

// stateCounter limits the share of time that a shard spends counting the states of its messages.
type stateCounter struct {
	mu         sync.Mutex
	counts     core.StateCounts
	validUntil time.Time
}

// count returns the states of the engine's messages, whose current number is given.
func (c *stateCounter) count(ctx context.Context, e *core.Engine, messages int64) (*adminapi.MessageStates, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if began := time.Now(); !began.Before(c.validUntil) {
		counts, err := e.CountStates(ctx)
		if err != nil {
			return nil, err
		}
		c.counts = counts
		if took := time.Since(began); took > slowCount {
			c.validUntil = began.Add(recountFactor * took)
		}
	}
	n := c.counts
	return &adminapi.MessageStates{
		Ready:    max(0, messages-n.Blocked-n.InFlight-n.Delayed),
		Blocked:  n.Blocked,
		InFlight: n.InFlight,
		Backoff:  n.Backoff,
		Delayed:  n.Delayed,
	}, nil
}

// wantsStates reports whether a request for the overview asks for states. It also returns the request to repeat on
// other shards.
func wantsStates(r *http.Request) (bool, *http.Request, error) {
	wanted, err := queryFlag(r, "states")
	repeated := r.Clone(r.Context())
	query := r.URL.Query()
	query.Del("states")
	repeated.URL.RawQuery = query.Encode()
	if wanted {
		repeated.Header.Set(statesHeader, "1")
	}
	return repeated.Header.Get(statesHeader) != "", repeated, err
}

// addStates adds the states of another shard's messages to sum.
func addStates(sum *adminapi.MessageStates, other *adminapi.Overview) {
	s := other.States
	if s == nil {
		sum.Partial = true
		return
	}
	sum.Ready += s.Ready
	sum.Blocked += s.Blocked
	sum.InFlight += s.InFlight
	sum.Backoff += s.Backoff
	sum.Delayed += s.Delayed
}
