package definitions

import (
	"errors"
	"maps"
	"testing"
)

// shardedCluster has two shards and one user.
type shardedCluster struct {
	*testCluster
	home, shard *testNode
	copied      memoryStorage // of shard 1
}

func startSharded(t *testing.T, user, secret string, years int) shardedCluster {
	c := shardedCluster{testCluster: newTestCluster(t), copied: memoryStorage{}}
	c.secrets, c.now = [][]byte{[]byte(secret)}, c.now.AddDate(years, 0, 0)
	c.home, c.shard = c.add(Cluster{Node: "a"}, nil), c.add(Cluster{Node: "a1", Shard: 1}, nil)
	set(t, c.home.Store, Key{KindUser, user}, "1")
	c.shard.lead(c.copied)
	c.shard.sync()
	c.shard.sync()
	return c
}

// restored returns a backup of storage as it is after a restore.
func (c shardedCluster) restored(storage memoryStorage, shard int) memoryStorage {
	storage = maps.Clone(storage)
	must(c.t, MarkRestored(storage, shard, c.now, c.now.AddDate(5, 0, 0)))
	return storage
}

func (n *testNode) expectOnlyAnn() {
	n.cluster.t.Helper()
	n.expect(Key{KindUser, "ann"}, "1")
	n.expect(Key{KindUser, "eve"}, "")
}

func TestShardsRefuseAnotherClustersBackupAsShardZero(t *testing.T) {
	standalone := startSharded(t, "eve", "other", 0)
	delete(standalone.storage, originKey().storedName())
	for _, foreign := range []shardedCluster{startSharded(t, "eve", "same", -1), startSharded(t, "eve", "other", 1), standalone} {
		c := startSharded(t, "ann", "same", 0)
		standby, backup := c.add(Cluster{Node: "b1", Shard: 1}, nil).withDir(), c.storage
		standby.sync()
		c.storage = foreign.restored(foreign.storage, 0)
		c.home.restart()
		standby.restart()
		promoted := c.add(Cluster{Node: "c1", Shard: 1}, nil)
		promoted.lead(c.copied)
		nodes := []*testNode{c.shard, standby, promoted}
		for _, n := range nodes {
			n.expectRefusal()
			n.expectOnlyAnn()
		}
		c.home.expect(Key{KindUser, "ann"}, "")

		c.storage = c.restored(backup, 0)
		c.home.restart()
		for _, n := range nodes {
			n.sync()
			must(t, n.CheckWriter())
			n.expectOnlyAnn()
		}
	}
}

func TestAnotherClustersBackupAsANewShardAddsNoDefinitions(t *testing.T) {
	for _, years := range []int{-1, 1} {
		for _, cutOff := range []bool{false, true} {
			foreign, c := startSharded(t, "eve", "same", years), startSharded(t, "ann", "same", 0)
			n := c.add(Cluster{Node: "a2", Shard: 2}, nil)
			if cutOff {
				n.restart()
			}
			n.lead(foreign.restored(foreign.copied, 2))
			n.sync()
			n.expectOnlyAnn()
			c.home.expectOnlyAnn()
		}
	}
}

func TestAnEmptiedShardZeroIsRebuiltAfterRestores(t *testing.T) {
	for _, shard := range []string{"running", "restarted", "restored", "restored while cut off"} {
		c := startSharded(t, "ann", "same", 0)
		c.storage = c.restored(c.storage, 0)
		c.home.restart()
		c.shard.sync()
		if shard != "running" && shard != "restarted" {
			must(t, MarkRestored(c.copied, 1, c.now, c.now))
		}
		c.storage = memoryStorage{} // its clock is earlier than its own restore
		c.home.restart()
		if shard != "running" {
			c.shard.restart()
			if shard != "restored while cut off" {
				c.shard.sync()
			}
			c.shard.lead(c.copied)
		}
		c.shard.sync()
		c.shard.sync()
		c.home.expectOnlyAnn()
		c.shard.expectOnlyAnn()
	}
}

func (n *testNode) expectRefusal() {
	t := n.cluster.t
	t.Helper()
	if _, err := n.Sync(t.Context()); !errors.Is(err, errForeignWriter) {
		t.Errorf("%s: got %v, want a refusal", n.place.Node, err)
	}
}

func TestShardsRefuseAnotherClustersVolumesAsShardZero(t *testing.T) {
	for _, secret := range []string{"same", "other"} {
		for _, years := range []int{-1, 1} {
			foreign, c := startSharded(t, "eve", secret, years), startSharded(t, "ann", "same", 0)
			unlisted, own := c.add(Cluster{Node: "a2", Shard: 2}, nil), c.storage // the other cluster has no shard 2
			c.storage, c.now = foreign.storage, c.now.AddDate(2, 0, 0)
			c.home.restart()
			promoted := c.add(Cluster{Node: "b1", Shard: 1}, nil)
			promoted.lead(c.copied)
			nodes := []*testNode{c.shard, unlisted, promoted}
			for _, n := range nodes {
				n.expectRefusal()
				n.expectOnlyAnn()
			}
			c.storage = own
			c.home.restart()
			for _, n := range nodes {
				n.sync()
				n.expectOnlyAnn()
			}
		}
	}
}

func TestAShardKeepsItsDefinitionsAfterAStartWithoutAnyVolumes(t *testing.T) {
	c := startSharded(t, "ann", "same", 0)
	own := c.storage
	c.storage = memoryStorage{}
	c.home.restart()
	c.shard.restart()
	c.shard.lead(memoryStorage{})
	c.shard.sync()
	c.shard.sync()

	c.shard.restart()
	c.shard.lead(c.copied)
	c.shard.expectRefusal()
	c.shard.expectOnlyAnn()
	c.storage = own
	c.home.restart()
	c.shard.sync()
	c.shard.expectOnlyAnn()
}

func TestAnOlderBackupAsTheFirstShardAddsNoDefinitions(t *testing.T) {
	foreign, c := startSharded(t, "eve", "first", -1), newTestCluster(t)
	home := c.add(Cluster{Node: "a"}, content{{KindUser, "ann"}: "1"})
	n := c.add(Cluster{Node: "a1", Shard: 1}, nil)
	n.lead(foreign.restored(foreign.copied, 1))
	if n.CheckWriter() == nil {
		t.Error("the backup's users can reach shard 0 until the next exchange")
	}
	n.expectRefusal()
	home.expectOnlyAnn()
}

func TestARestoredShardNeedsTheWriterOnce(t *testing.T) {
	c := startSharded(t, "ann", "same", 0)
	for _, source := range []shardedCluster{c, startSharded(t, "eve", "other", 0)} {
		c.shard.cutOff = true
		c.shard.restart()
		c.shard.lead(source.restored(source.copied, 1))
		if c.shard.SyncIfNew(t.Context()) == nil {
			t.Error("a restored backup passes for current")
		}
		for _, c.shard.cutOff = range []bool{false, true} {
			must(t, c.shard.SyncIfNew(t.Context()))
			c.shard.expectOnlyAnn()
		}
	}
}
