package router_test

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// fixture is a cluster with shortcuts that fail the test on an error.
type fixture struct {
	*routertest.Cluster
	t *testing.T
}

// newFixture starts n shards and runs the test in parallel with others.
func newFixture(t *testing.T, n int, tune ...func(*core.Options)) *fixture {
	t.Parallel()
	return &fixture{routertest.New(t, n, append(tune, func(o *core.Options) {
		o.ReservedQueuePrefixes = append(o.ReservedQueuePrefixes, "internal/")
	})...), t}
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) wantError(err, want error) {
	f.t.Helper()
	if !errors.Is(err, want) {
		f.t.Fatalf("got error %v, want %v", err, want)
	}
}

// eventually polls until the condition holds.
func (f *fixture) eventually(what string, condition func() bool) {
	f.t.Helper()
	for began := time.Now(); !condition(); time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			f.t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// standard returns the settings of a standard queue on the given shards. Without any, the queue is on all shards.
func standard(shards ...int) settings.QueueConfig {
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	cfg.Shards, cfg.VisibilityTimeout = settings.ShardSet{All: len(shards) == 0, List: shards}, time.Hour
	return cfg
}

// fifo is like standard, for a FIFO queue.
func fifo(shards ...int) settings.QueueConfig {
	cfg := standard(shards...)
	cfg.Kind, cfg.DedupScope, cfg.ContentDedup = settings.KindFIFO, settings.DedupGroup, true
	return cfg
}

func (f *fixture) tryDeclare(via int, name string, cfg settings.QueueConfig) error {
	_, _, err := f.Client(via).Declare(f.t.Context(), name, cfg)
	return err
}

func (f *fixture) declare(name string, cfg settings.QueueConfig) {
	f.t.Helper()
	f.must(f.tryDeclare(core.HomeShard, name, cfg))
	// A shard without a partition may be skipped if it is slow to respond.
	f.eventually("every running shard has the queue", func() bool {
		for shard := 0; f.Shard(shard) != nil; shard++ {
			if s := f.Shard(shard); s.Engine != nil && f.Shard(core.HomeShard).Router.Reaches(shard) {
				if _, err := s.Engine.Catalog().Route(name); err != nil {
					return false
				}
			}
		}
		return true
	})
}

func (f *fixture) trySend(via int, queue, group, body string) error {
	_, err := f.Client(via).Publish(f.t.Context(), queue, []core.Message{{Body: []byte(body), Group: group}}, nil)
	return err
}

// send publishes each body separately through one shard.
func (f *fixture) send(via int, queue string, bodies ...string) {
	f.t.Helper()
	for _, body := range bodies {
		f.must(f.trySend(via, queue, "", body))
	}
}

// receive waits for at least one message.
func (f *fixture) receive(via int, queue string, max int) []core.Delivery {
	f.t.Helper()
	out, err := f.Client(via).Receive(f.t.Context(), queue, core.ReceiveOptions{Max: max, Wait: time.Minute}, nil)
	if err != nil || len(out) == 0 {
		f.t.Fatalf("receive from %s through shard %d: got %d messages, error %v", queue, via, len(out), err)
	}
	return out
}

// trySettle applies an action to deliveries by their receipt handles, and returns one result per delivery.
func (f *fixture) trySettle(via int, queue string, action core.SettleAction, handles ...string) []error {
	var all []core.Settlement
	for _, h := range handles {
		all = append(all, core.Settlement{Handle: h, Action: action, Fallback: "fallback"})
	}
	errs, err := f.Client(via).Settle(f.t.Context(), queue, all, nil)
	if err != nil {
		return slices.Repeat([]error{err}, len(handles))
	}
	return errs
}

func (f *fixture) handles(via int, deliveries ...core.Delivery) (handles []string) {
	for _, d := range deliveries {
		handles = append(handles, string(f.Client(via).AppendHandle(nil, d.Receipt)))
	}
	return handles
}

// consume receives and deletes n messages, and returns their bodies in the order of delivery.
func (f *fixture) consume(via int, queue string, n int) (bodies []string) {
	f.t.Helper()
	for len(bodies) < n {
		got := f.receive(via, queue, min(10, n-len(bodies)))
		f.must(errors.Join(f.trySettle(via, queue, core.SettleDelete, f.handles(via, got...)...)...))
		for _, d := range got {
			bodies = append(bodies, string(d.Body))
		}
	}
	return bodies
}

// local returns the counters of one partition.
func (f *fixture) local(shard int, queue string) core.QueueStats {
	f.t.Helper()
	stats, err := f.Client(shard).Local().Stats(f.t.Context(), queue)
	f.must(err)
	return stats
}

// wantStored checks the number of messages on each shard, starting with shard 0.
func (f *fixture) wantStored(queue string, want ...int64) {
	f.t.Helper()
	got := make([]int64, len(want))
	for shard := range want {
		if f.Shard(shard).Engine != nil {
			got[shard] = f.local(shard, queue).Messages
		}
	}
	if !slices.Equal(got, want) {
		f.t.Fatalf("messages of %s by shard: got %v, want %v", queue, got, want)
	}
}

// stop stops a shard, and waits until the others have noticed.
func (f *fixture) stop(shard int) {
	f.Stop(shard)
	f.awaitLinks(shard, false)
}

// restart starts a stopped shard, and waits until it is connected.
func (f *fixture) restart(shard int) {
	f.Start(shard)
	f.awaitLinks(shard, true)
}

func (f *fixture) awaitLinks(shard int, reachable bool) {
	for other := 0; f.Shard(other) != nil; other++ {
		if other != shard && f.Shard(other).Router != nil {
			f.AwaitLink(other, shard, reachable)
			if reachable {
				f.AwaitLink(shard, other, true)
			}
		}
	}
}

func numbered(prefix string, n int) (bodies []string) {
	for i := range n {
		bodies = append(bodies, fmt.Sprintf("%s%03d", prefix, i))
	}
	return bodies
}
