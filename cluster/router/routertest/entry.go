package routertest

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// EntryAndOwner starts three shards, and returns the engines of the two that are not the home shard. It fits
// frontendtest.Suite.Shards.
func EntryAndOwner(t testing.TB, tune ...func(*core.Options)) (entry, owner *core.Engine) {
	t.Helper()
	c := New(t, 3, tune...)
	return c.Shard(1).Engine, c.Shard(2).Engine
}

// Fill declares a queue on the given shards, and sends each body through the next of those shards in turn.
func (c *Cluster) Fill(queue string, shards []int, bodies ...string) {
	c.t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Shards.List = shards
	_, _, err := c.Client(core.HomeShard).Declare(c.t.Context(), queue, cfg)
	for i, body := range bodies {
		client := c.Client(shards[i%len(shards)])
		_, sendErr := client.Publish(c.t.Context(), queue, []core.Message{{Body: []byte(body)}}, nil)
		err = errors.Join(err, sendErr)
	}
	c.check(err)
}

// AwaitRequeued waits until a partition has no message in flight, and returns how many failed deliveries its messages
// have in total.
func (c *Cluster) AwaitRequeued(shard int, queue string) (failures int) {
	c.t.Helper()
	local := c.Client(shard).Local()
	for began := time.Now(); ; time.Sleep(2 * time.Millisecond) {
		stats, err := local.Stats(c.t.Context(), queue)
		c.check(err)
		if stats.InFlight == 0 {
			break
		}
		if time.Since(began) > time.Minute {
			c.t.Fatalf("queue %s still has %d messages in flight on shard %d", queue, stats.InFlight, shard)
		}
	}
	page, _, err := local.Peek(c.t.Context(), queue, core.PeekPos{}, 100)
	c.check(err)
	for i := range page {
		failures += int(page[i].State.Failures)
	}
	return failures
}
