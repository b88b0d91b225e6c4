package router_test

import (
	"context"
	"sync/atomic"
	"testing"
)

func TestAddContinuesAfterItsCallerGivesUp(t *testing.T) {
	var delay atomic.Pointer[func()]
	f := newFixture(t, 1, withSlowHome(&delay))
	f.declare("slow", standard())
	f.stop(0)
	f.restart(0) // unloads the queue
	f.Start(1)
	home := f.Shard(0).Router
	f.eventually("shard 1 has the catalog", func() bool {
		shards := f.status(0).Shards
		return len(shards) == 2 && shards[1].CatalogCurrent
	})

	// The caller gives up while the queue is being placed on the new shard.
	ctx, giveUp := context.WithCancel(t.Context())
	blocked, release := context.WithCancel(t.Context())
	defer release()
	delay.Store(new(func() {
		if len(home.Links()) > 0 { // the shard is active
			giveUp()
			<-blocked.Done()
		}
	}))
	var err atomic.Pointer[error]
	go func() { err.Store(new(home.Add(ctx, 1))) }()
	f.eventually("Add returns", func() bool { return err.Load() != nil })
	f.wantError(*err.Load(), context.Canceled)
	release()
	f.wantPlacement(1, "slow", []int{0, 1}, []int{0, 1})
	f.must(home.Add(t.Context(), 1))
}
