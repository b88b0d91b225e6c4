package definitions

import (
	"errors"
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// shardedCluster has two shards and one user.
type shardedCluster struct {
	*testCluster
	home, shard *testNode
	copied      memoryStorage // of shard 1
}

// startSharded shifts the cluster's clock by the given years. The secret may be empty.
func startSharded(t *testing.T, user, secret string, years int) shardedCluster {
	c := shardedCluster{testCluster: newTestCluster(t), copied: memoryStorage{}}
	c.secrets, c.now = nil, c.now.AddDate(years, 0, 0)
	if secret != "" {
		c.secrets = [][]byte{[]byte(secret)}
	}
	c.home, c.shard = c.add(Cluster{Node: "a"}, nil), c.add(Cluster{Node: "a1", Shard: 1}, nil)
	set(t, c.home.Store, Key{KindUser, user}, "1")
	c.shard.lead(c.copied)
	c.shard.sync()
	c.shard.sync()
	return c
}

// restored returns a backup of shard 1 as it is after a restore.
func (c shardedCluster) restored() memoryStorage {
	storage := maps.Clone(c.copied)
	must(c.t, MarkRestored(storage))
	return storage
}

// emptyHome starts shard 0 without data, and with a file that lists eve.
func (c shardedCluster) emptyHome() {
	c.storage = memoryStorage{}
	c.home.content = content{{KindUser, "eve"}: "1"}
	c.home.restart()
}

func (n *testNode) expectOnly(user string) {
	t := n.cluster.t
	t.Helper()
	if users := n.List(KindUser); len(users) != 1 || users[0].Name != user {
		t.Fatalf("%s has the users %v, want only %s", n.place.Node, users, user)
	}
}

func (n *testNode) expectRefusal() {
	t := n.cluster.t
	t.Helper()
	if err := n.Sync(t.Context()); !errors.Is(err, errForeign) || n.CheckOrigin() == nil {
		t.Fatalf("%s: got %v, want a refusal", n.place.Node, err)
	}
}

// confirmReplacement returns the effects.
func (n *testNode) confirmReplacement() string {
	t := n.cluster.t
	t.Helper()
	effects, apply := n.PlanReplacement(t.Context())
	if apply == nil {
		t.Fatalf("%s has nothing to confirm", n.place.Node)
	}
	must(t, apply(t.Context()))
	return strings.Join(effects, "\n")
}

// withForeignClusters runs test for pairs of clusters, of which the first has the user ann and the second has eve.
func withForeignClusters(t *testing.T, test func(t *testing.T, c, foreign shardedCluster)) {
	for _, secrets := range [][2]string{{"same", "same"}, {"one", "other"}, {}} {
		for _, years := range []int{-1, 1} {
			t.Run(fmt.Sprint(secrets, years), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					test(t, startSharded(t, "ann", secrets[0], 0), startSharded(t, "eve", secrets[1], years))
				})
			})
		}
	}
}

func TestShardsRefuseAnotherClustersShardZeroUntilTheirOwnReturns(t *testing.T) {
	for _, standalone := range []bool{false, true} {
		withForeignClusters(t, func(t *testing.T, c, foreign shardedCluster) {
			if standalone {
				delete(foreign.storage, originKey().storedName())
			}
			standby, own := c.add(Cluster{Node: "b1", Shard: 1}, nil).withDir(), c.storage
			unlisted := c.add(Cluster{Node: "a2", Shard: 2}, nil) // the other cluster has no shard 2
			standby.sync()
			c.storage = foreign.storage
			c.home.restart()
			promoted := c.add(Cluster{Node: "c1", Shard: 1}, nil)
			promoted.lead(c.copied)
			nodes := []*testNode{c.shard, standby, promoted, unlisted}
			for range 3 {
				for _, n := range nodes {
					n.expectRefusal()
					n.expectOnly("ann")
				}
			}
			c.home.expectOnly("eve")

			c.storage = own
			c.home.restart()
			for _, n := range nodes {
				n.sync()
				must(t, n.CheckOrigin())
				n.expectOnly("ann")
			}
		})
	}
}

func TestAnotherClustersShardChangesNothingUntilItGivesUpItsDefinitions(t *testing.T) {
	for _, shard := range []int{1, 2} {
		for _, variant := range []string{"volumes", "volumes while cut off", "backup", "backup while cut off"} {
			withForeignClusters(t, func(t *testing.T, c, foreign shardedCluster) {
				storage, n := foreign.copied, c.add(Cluster{Node: "x", Shard: shard}, nil)
				if strings.HasPrefix(variant, "backup") {
					storage = foreign.restored()
				}
				if strings.HasSuffix(variant, "cut off") {
					n.restart()
				}
				n.lead(storage)
				n.expectRefusal()
				n.expectOnly("eve")
				c.home.expectOnly("ann")
				if c.home.CheckOrigin() == nil {
					t.Error("shard 0 reports nothing")
				}

				if effect := n.confirmReplacement(); !strings.Contains(effect, "user: 1 added, 0 changed, 1 removed") {
					t.Errorf("the effect is %q", effect)
				}
				set(t, c.home.Store, Key{KindPolicy, "later"}, "1")
				n.sync()
				must(t, errors.Join(n.CheckOrigin(), c.home.CheckOrigin()))
				n.restart()
				n.lead(storage)
				n.expectOnly("ann")
				n.expect(Key{KindPolicy, "later"}, "1")
				n.sync()
				c.home.expectOnly("ann")
			})
		}
	}
}

func TestAStandbyKeepsItsOriginUntilItsPrimaryHasChanged(t *testing.T) {
	withForeignClusters(t, func(t *testing.T, c, foreign shardedCluster) {
		standby := foreign.add(Cluster{Node: "b1", Shard: 1}, nil).withDir()
		standby.sync()
		standby.cluster = c.testCluster // whose own shard 1 has just been in contact
		c.shard.restart()
		c.shard.lead(foreign.copied)
		for range 3 {
			standby.expectRefusal()
			c.shard.expectRefusal()
		}
		c.shard.confirmReplacement()
		c.shard.sync()
		standby.sync()
		standby.expectOnly("ann")
	})
}

func TestAConfirmationRebuildsShardZeroWhateverItsClock(t *testing.T) {
	for _, years := range []int{-1, 0, 1} {
		for _, shard := range []string{"running", "restarted", "restored", "restored while cut off"} {
			c := startSharded(t, "ann", "same", 0)
			set(t, c.home.Store, Key{KindUser, "eve"}, "1")
			set(t, c.home.Store, Key{KindUser, "eve"}, "")
			c.shard.sync()
			absent := c.add(Cluster{Node: "a2", Shard: 2}, nil)
			absent.lead(memoryStorage{})
			if strings.HasPrefix(shard, "restored") {
				c.copied = c.restored()
			}
			c.now = c.now.AddDate(years, 0, 0)
			c.emptyHome()
			c.home.restart()
			standby := c.add(Cluster{Node: "b"}, nil).withDir()
			standby.sync()
			if shard != "running" {
				c.shard.restart()
				if shard != "restored while cut off" {
					c.shard.sync()
				}
				c.shard.lead(c.copied)
			}
			c.shard.expectRefusal()
			c.home.confirmReplacement()
			for _, n := range []*testNode{c.shard, c.home, standby, absent} {
				n.sync()
				n.expectOnly("ann")
				if n.MayBeForeign() {
					t.Errorf("%s still counts as restored", n.place.Node)
				}
			}
			for _, n := range []*testNode{c.home, standby} {
				n.restart()
				n.sync()
				n.expectOnly("ann")
			}
		}
	}
}

func TestAnEmptiedShardZeroNeedsAConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSharded(t, "ann", "same", 0)
		c.emptyHome()
		standby := c.add(Cluster{Node: "b"}, nil)
		c.shard.expectRefusal()
		c.home.expectOnly("eve")
		c.shard.expectOnly("ann")

		time.Sleep(2 * offerLifetime)
		if _, apply := c.home.PlanReplacement(t.Context()); apply != nil {
			t.Error("shard 0 would take the definitions of a shard that has stopped")
		}
		c.shard.expectRefusal()
		c.home.confirmReplacement()
		standby.promote() // before it has heard of the change
		for _, n := range []*testNode{standby, c.home, c.shard} {
			n.sync()
			n.expectOnly("ann")
			must(t, n.CheckOrigin())
		}
	})
}

func TestDataWrittenUnderAnotherSecretMayBeForeign(t *testing.T) {
	for secret, want := range map[string]bool{"same": false, "other": true, "": true} {
		c := startSharded(t, "ann", "same", 0)
		c.shard.restart()
		c.shard.lead(startSharded(t, "eve", secret, 0).copied)
		if got := c.shard.MayBeForeign(); got != want {
			t.Errorf("secret %q: got %v, want %v", secret, got, want)
		}
	}
}

func TestAPrimaryKeepsItsOriginWhileItsEngineStarts(t *testing.T) {
	c, foreign := startSharded(t, "ann", "same", 0), startSharded(t, "eve", "same", 0)
	n := c.add(Cluster{Node: "b1", Shard: 1}, nil)
	must(t, n.Open(t.Context(), foreign.copied))
	for range 3 {
		n.expectRefusal()
		c.shard.sync()
	}
}

func TestAnEmptyShardDoesNotStoreAnOriginThatShardZeroHasGivenUp(t *testing.T) {
	c := startSharded(t, "ann", "same", 0)
	c.emptyHome()
	n := c.add(Cluster{Node: "a2", Shard: 2}, nil)
	c.shard.expectRefusal()
	c.home.confirmReplacement()
	n.expectRefusal()
	n.lead(memoryStorage{})
	n.sync()
	n.expectOnly("ann")
}

func TestAReplacementNamesTheRevocationsThatItUndoes(t *testing.T) {
	c := startSharded(t, "ann", "same", 0)
	set(t, c.home.Store, Key{KindDisabled, "eve"}, "1")
	c.shard.sync()
	c.emptyHome()
	c.shard.expectRefusal()
	if effects := c.shard.confirmReplacement(); !strings.Contains(effects, `can log in again: "eve"`) {
		t.Errorf("the effects are:\n%s", effects)
	}
}

func TestACopyUnderAnotherNameIsAnotherCluster(t *testing.T) {
	for wrong := range 2 {
		c, clone := startSharded(t, "ann", "same", 0), startSharded(t, "ann", "same", 0)
		clone.name, clone.storage, clone.copied = "staging", maps.Clone(c.storage), c.restored()
		for range 2 {
			clone.home.restart()
			clone.shard.restart()
			clone.shard.lead(clone.copied)
			set(t, clone.home.Store, Key{KindUser, "eve"}, "1")
			clone.shard.sync()
			clone.shard.expect(Key{KindUser, "eve"}, "1")
		}
		intact := c.home
		if wrong == 0 {
			c.storage, intact = clone.storage, c.shard
			c.home.restart()
		} else {
			c.shard.restart()
			c.shard.lead(clone.restored())
		}
		c.shard.expectRefusal()
		intact.expectOnly("ann")
	}
}

// failingStorage fails every write after the given number.
type failingStorage struct {
	memoryStorage
	writes int
}

func (f *failingStorage) Write(records map[string][]byte) error {
	if f.writes == 0 {
		return syscall.ENOSPC
	}
	f.writes--
	return f.memoryStorage.Write(records)
}

func TestAnInterruptedReplacementChangesNothing(t *testing.T) {
	c, foreign := startSharded(t, "ann", "same", 0), startSharded(t, "eve", "same", 0)
	const policies = 6
	for i := range policies {
		set(t, c.home.Store, Key{KindPolicy, fmt.Sprint(i)}, strings.Repeat("x", chunkBytes/2))
	}
	n := c.shard
	for writes := 0; ; writes++ {
		n.restart()
		n.lead(foreign.copied)
		n.expectOnly("eve")
		if n.Count(KindPolicy) > 0 {
			t.Fatalf("a failure after %d writes has left policies behind", writes)
		}
		n.expectRefusal()
		n.Attach(&failingStorage{foreign.copied, writes})
		if _, apply := n.PlanReplacement(t.Context()); apply(t.Context()) == nil {
			break
		}
	}
	must(t, MarkRestored(foreign.copied))
	n.restart()
	n.lead(foreign.copied)
	n.expectOnly("ann")
	if n.Count(KindPolicy) != policies || !n.MayBeForeign() {
		t.Errorf("got %d policies and the restore mark %v", n.Count(KindPolicy), n.MayBeForeign())
	}
}

func TestARestoredShardNeedsTheWriterOnce(t *testing.T) {
	c := startSharded(t, "ann", "same", 0)
	c.shard.cutOff = true
	c.shard.restart()
	c.shard.lead(c.restored())
	if c.shard.SyncIfNew(t.Context()) == nil {
		t.Error("a restored backup passes for current")
	}
	for _, c.shard.cutOff = range []bool{false, true} {
		must(t, c.shard.SyncIfNew(t.Context()))
		c.shard.expectOnly("ann")
	}
}
