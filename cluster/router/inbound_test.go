package router_test

import (
	"errors"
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
