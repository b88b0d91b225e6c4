package router_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestShardThatRefusesTheHomeShardEndsItsOwnLinks(t *testing.T) {
	f := newFixture(t, 3)
	f.Stop(core.HomeShard)
	f.Stop(1)
	f.Shard(1).CheckHome = func() error { return errors.New("foreign") }
	f.Start(1)
	f.AwaitLink(1, 2, true)
	f.Start(core.HomeShard)
	f.AwaitLink(1, 2, false)
}

func TestShardCallsNoShardWithAnotherOrigin(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard(2))
	f.send(1, "q", "first")
	for shard := range 3 {
		f.Stop(shard)
	}
	var origin atomic.Value
	origin.Store("theirs")
	f.Shard(1).Origin = func() string { return origin.Load().(string) }
	f.Shard(2).Origin = func() string { return "ours" }
	f.Start(1)
	f.Start(2)
	f.eventually("the error names the cause", func() bool {
		err := f.trySend(1, "q", "", "foreign")
		f.wantError(err, core.ErrShardUnavailable)
		return strings.Contains(err.Error(), "different clusters")
	})

	origin.Store("ours")
	f.AwaitLink(1, 2, true)
	f.send(1, "q", "second")
	if got := strings.Join(f.consume(1, "q", 2), " "); got != "first second" {
		t.Errorf("received %q, want only the messages that were sent with the same origin", got)
	}
}
