// Package routertest runs several shards in one process, for tests. Each shard is a real engine with a store in memory.
// The shards are connected by real links over a network that can be cut, paused and made to lose frames.
package routertest

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/internal/link/linktest"
	"github.com/leasemq/broker/cluster/natsserver"
	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/storage"
)

// Patience is the router.Options.Patience of every shard.
const Patience = 1500 * time.Millisecond

// Cluster is a set of shards. Only the test's goroutine may start and stop them.
type Cluster struct {
	Network *linktest.Network

	t      testing.TB
	tune   []func(*core.Options)
	shards map[int]*Shard
}

// Shard is one shard. Its fields are nil while it is stopped, and change when it is started again.
type Shard struct {
	Generation, Epoch uint32 // see router.Options; each start raises Epoch by one
	Continues         bool   // see router.Options

	Origin router.DefinitionStore // see router.Options

	Engine *core.Engine
	Router *router.Router

	disk vfs.FS
	db   *storage.DB
}

// New starts the shards from 0 to n-1 and adds them. The tune functions adjust the options of every engine; see
// core.Options.Shard. The shards stop when the test ends.
func New(t testing.TB, n int, tune ...func(*core.Options)) *Cluster {
	t.Helper()
	c := &Cluster{Network: linktest.NewNetwork(), t: t, tune: tune, shards: map[int]*Shard{}}
	t.Cleanup(func() {
		for shard := range c.shards {
			c.Stop(shard)
		}
	})
	for shard := range n {
		c.Start(shard)
	}
	for shard := range n {
		c.Add(shard)
	}
	return c
}

// Shard returns a shard that has been started.
func (c *Cluster) Shard(shard int) *Shard { return c.shards[shard] }

// Client returns a client that is connected to the shard, bypasses the ACL and may use every internal queue.
func (c *Cluster) Client(shard int) *core.Client {
	return c.shards[shard].Engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{""}})
}

// Add adds a running shard to the cluster, and waits until all running shards can reach it.
func (c *Cluster) Add(shard int) {
	c.t.Helper()
	if err := c.shards[core.HomeShard].Router.Add(c.t.Context(), shard); err != nil {
		c.t.Fatalf("add shard %d: %v", shard, err)
	}
	for from, s := range c.shards {
		if s.Router != nil {
			c.AwaitLink(from, shard, true)
		}
	}
}

// AwaitLink waits until one shard can, or can no longer, call another.
func (c *Cluster) AwaitLink(from, to int, reachable bool) {
	c.t.Helper()
	for began := time.Now(); c.shards[from].Router.Reaches(to) != reachable; time.Sleep(2 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			c.t.Fatalf("shard %d reaches shard %d: got %v, want %v", from, to, !reachable, reachable)
		}
	}
}

// Start starts a new shard, or a stopped one with its data. It does not add the shard, and does not wait for links.
func (c *Cluster) Start(shard int) {
	c.t.Helper()
	if c.shards[shard] == nil {
		c.shards[shard] = &Shard{disk: vfs.NewMem()}
	}
	s := c.shards[shard]
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{
		Dir: "data", FS: s.disk, Logger: log, Profile: storage.Profile{MemTableBytes: 1 << 20, CacheBytes: 4 << 20},
	})
	c.check(err)
	s.db = db
	s.Epoch = s.Epoch + 1
	o := core.Options{Store: db, Committer: db, Boot: boot, Logger: log, Shard: shard, HoldDiscards: true}
	for _, f := range c.tune {
		f(&o)
	}
	s.Engine, err = core.Open(o)
	c.check(err)
	s.Router, err = router.Open(c.t.Context(), router.Options{
		StartNATS:  natsserver.Start,
		Engine:     s.Engine,
		Generation: s.Generation,
		Epoch:      s.Epoch,
		Patience:   Patience,
		Memory:     o.Memory,
		Logger:     o.Logger,
		Continues:  s.Continues,
		Origin:     s.Origin,
		AwaitStore: o.AwaitStore,
		Dial:       func(ctx context.Context, to int) (net.Conn, error) { return c.Network.Dial(ctx, shard, to) },
	})
	c.check(err)
	s.Router.Serve(c.Network.Listen(shard))
}

// Stop stops a shard and keeps its data. It does nothing if the shard is not running.
func (c *Cluster) Stop(shard int) {
	c.t.Helper()
	s := c.shards[shard]
	if s.Router == nil {
		return
	}
	s.Router.Close()
	c.check(s.Engine.Close())
	c.check(s.db.Close())
	s.Engine = nil
	s.Router = nil
}

// Handover replaces a shard's primary in the same steps as a planned handover.
func (c *Cluster) Handover(shard int) {
	c.t.Helper()
	s := c.shards[shard]
	s.Engine.Drain()
	s.Router.Leave()
	c.check(s.Engine.Close())
	c.Stop(shard)
	c.Start(shard)
}

// Backup returns a function that replaces the shard's data with the data that the shard has now. The shard must be
// stopped both times.
func (c *Cluster) Backup(shard int) (restore func()) {
	c.t.Helper()
	s := c.shards[shard]
	saved := vfs.NewMem()
	_, err := vfs.Clone(s.disk, saved, "data", "data")
	c.check(err)
	return func() { s.disk = saved }
}

// Empty removes the data of a stopped shard.
func (c *Cluster) Empty(shard int) { c.shards[shard].disk = vfs.NewMem() }

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}
