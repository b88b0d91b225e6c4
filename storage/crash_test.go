package storage

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

var (
	crashSeed  = flag.Uint64("crash.seed", 0, "run only this seed of the crash test")
	crashSeeds = flag.Int("crash.seeds", 50, "run this many seeds of the crash test (fewer with -race or -short)")
)

// The test simulates crashes at random points. Each crash keeps a random part of the unsynced data.
//
// After recovery, the database must hold every acknowledged change. It may also hold later changes, but only complete
// ones, with no gaps in submission order.
func TestCommittedChangesSurviveACrash(t *testing.T) {
	tier.NoRace(t)
	first := uint64(1)
	n := tier.Size(t, 8, *crashSeeds)
	if *crashSeed != 0 {
		first, n = *crashSeed, 1
	} else if testing.Short() {
		n /= 5
	}
	n = max(1, n/slowdown)
	for seed := first; seed < first+uint64(n); seed++ {
		if err := crashRun(t, seed, SyncCommit); err != nil {
			t.Fatalf("-crash.seed=%d: %v", seed, err)
		}
	}
}

// This test checks that the crash test can fail. When commits do not wait for fsync, a crash loses some of them, and
// crashRun must notice.
func TestCrashTestSeesLostCommits(t *testing.T) {
	for _, policy := range []SyncPolicy{SyncNever, SyncInterval} {
		for seed := uint64(1); ; seed++ {
			if err := crashRun(t, seed, policy); err != nil {
				break
			}
			if seed == 10 {
				t.Errorf("sync policy %d lost no commits in %d seeds, want the crash test to detect a loss", policy, seed)
				break
			}
		}
	}
}

// crashRun crashes and recovers a database several times. It returns an error if an acknowledged change was
// lost; any other problem fails t.
func crashRun(t *testing.T, seed uint64, policy SyncPolicy) error {
	t.Helper()
	rng := rand.New(rand.NewPCG(seed, 0))
	w := newWorkload(func(n int, _ string) int { return rng.IntN(n) })
	fs := vfs.NewCrashableMem()
	history := []*change.Change{nil} // history[p] is the change at commit position p; positions start at 1
	for range 4 {
		o := small(Options{FS: fs, Sync: policy})
		d, _ := mustOpen(t, o)
		if int(d.pos) != len(history)-1 {
			t.Errorf("seed %d: commit position after closing and reopening = %d, want %d", seed, d.pos, len(history)-1)
		}
		w.restart(w.model)
		node := &crashNode{t: t, rng: rng, d: d, w: w, fs: fs, history: history}
		clone, survivors := node.run()
		if err := d.Close(); err != nil {
			t.Errorf("seed %d: close: %v", seed, err)
		}
		var err error
		if history, err = node.recover(o, clone, survivors); err != nil {
			return err
		}
		fs = clone
	}
	return nil
}

// crashNode is one run of a database, from open to crash.
type crashNode struct {
	t       *testing.T
	rng     *rand.Rand
	d       *DB
	w       *workload
	fs      *vfs.MemFS
	history []*change.Change
}

// run submits changes and simulates a crash at a random point by cloning the file system. It returns the clone and the
// position of the last change that was acknowledged before the crash.
func (n *crashNode) run() (*vfs.MemFS, change.Pos) {
	var committed atomic.Uint64
	committed.Store(uint64(len(n.history) - 1))
	changes := 1 + n.rng.IntN(60)
	crashAt := n.rng.IntN(changes)
	percent := []int{0, 30, 70, 100}[n.rng.IntN(4)]
	cloneSeed := n.rng.Uint64()
	var clone *vfs.MemFS
	var survivors change.Pos
	var crashed, pending sync.WaitGroup
	for i := range changes {
		if i == crashAt {
			// Clone the file system in another goroutine, so that the simulated crash can happen in the middle of a
			// commit.
			crashed.Go(func() {
				survivors = change.Pos(committed.Load())
				clone = n.fs.CrashClone(vfs.CrashCloneCfg{
					UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(cloneSeed, 0)),
				})
			})
		}
		c := n.w.change(12)
		n.history = append(n.history, c)
		pending.Add(1)
		n.d.Submit(c, func(pos change.Pos, err error) {
			if err != nil {
				n.t.Errorf("commit: %v", err)
			}
			committed.Store(uint64(pos))
			pending.Done()
		})
		if n.rng.IntN(5) > 0 {
			pending.Wait()
		}
		if n.rng.IntN(20) == 0 {
			if _, err := n.d.pebble.AsyncFlush(); err != nil {
				n.t.Error(err)
			}
		}
	}
	pending.Wait()
	crashed.Wait()
	return clone, survivors
}

// recover opens the database on the crashed file system and reads its last commit position. It checks that the contents
// match the changes submitted up to that position, and returns those changes.
func (n *crashNode) recover(o Options, clone *vfs.MemFS, survivors change.Pos) ([]*change.Change, error) {
	o.FS = clone
	d, boot := mustOpen(n.t, o)
	defer func() {
		if err := d.Close(); err != nil {
			n.t.Error(err)
		}
	}()
	if boot.Clean {
		n.t.Error("Boot.Clean is true after a crash")
	}
	if d.pos < survivors {
		return nil, fmt.Errorf("%d changes were committed, but only %d survived", survivors, d.pos)
	}
	if int(d.pos) >= len(n.history) {
		n.t.Fatalf("the store recovered up to change %d, but only %d changes were submitted", d.pos, len(n.history)-1)
	}
	history := n.history[:d.pos+1]
	truth := newModel()
	for _, c := range history[1:] {
		truth.apply(c)
	}
	own := metadataKeys
	if d.pos == 0 {
		own-- // the position key does not exist until the first commit
	}
	truth.check(n.t, d, own)
	if d.pos > 0 && boot.LastTime != history[d.pos].Time {
		n.t.Errorf("Boot.LastTime = %d, want %d, the time of the last surviving change", boot.LastTime, history[d.pos].Time)
	}
	n.w.restart(truth)
	return history, nil
}
