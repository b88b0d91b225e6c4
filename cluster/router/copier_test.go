package router_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
)

// slowStore stands for a large catalog. It calls delay before it looks up a queue whose name starts with "slow".
type slowStore struct {
	core.Store
	delay *atomic.Pointer[func()]
}

func (s slowStore) QueueID(name string) (core.QID, error) {
	if delay := s.delay.Load(); delay != nil && strings.HasPrefix(name, "slow") {
		(*delay)()
	}
	return s.Store.QueueID(name)
}

func withSlowHome(delay *atomic.Pointer[func()]) func(*core.Options) {
	return func(o *core.Options) {
		if o.Shard == core.HomeShard {
			o.Store = slowStore{o.Store, delay}
		}
	}
}

func TestAddWaitsForLongComparisonThatMakesProgress(t *testing.T) {
	var delay atomic.Pointer[func()]
	f := newFixture(t, 1, withSlowHome(&delay))
	for _, name := range numbered("slow", 20) {
		f.declare(name, standard())
	}
	f.stop(0)
	f.restart(0) // unloads the queues
	began := time.Now()
	delay.Store(new(func() {
		if time.Since(began) < 2*routertest.Patience {
			time.Sleep(routertest.Patience / 10)
		}
	}))
	f.Start(1)
	f.Add(1)
}

func TestChangesDoNotWaitForComparisonOrReview(t *testing.T) {
	var delay atomic.Pointer[func()]
	f := newFixture(t, 2, withSlowHome(&delay))
	f.declare("slow", standard())
	f.stop(1)
	f.wantError(f.tryDeclare(0, "target", standard()), core.ErrShardUnavailable)
	f.stop(0) // the next term does not know that shard 1 lacks the target
	delay.Store(new(func() { <-t.Context().Done() }))
	f.Start(0)
	f.restart(1)
	f.declare("q", movingTo(standard(), "target"))
	f.send(1, "q", "a")
	f.wantStored("target", 0, 1)
	f.must(f.Client(1).Delete(t.Context(), "q"))
}

// failingStore cannot look up the queue "failing".
type failingStore struct{ core.Store }

func (s failingStore) QueueID(name string) (core.QID, error) {
	if name == "failing" {
		return 0, errors.New("input/output error")
	}
	return s.Store.QueueID(name)
}

func TestChangeDoesNotWaitForeverForShardThatKeepsFailing(t *testing.T) {
	f := newFixture(t, 2, func(o *core.Options) {
		if o.Shard == 1 {
			o.Store = failingStore{o.Store}
		}
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, _, err := f.Client(0).Declare(ctx, "failing", standard())
	f.wantError(err, core.ErrShardUnavailable)
}
