package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/storage"
)

func TestNewestStateWins(t *testing.T) {
	position := func(node string, generation, epoch uint32, seq uint64, hash byte) cluster.NodePosition {
		return cluster.NodePosition{Node: node, At: change.LogPosition{Generation: generation, Epoch: epoch, Seq: seq, Hash: [16]byte{hash}}}
	}
	for name, c := range map[string]struct {
		all  []cluster.NodePosition
		want string
		err  error
	}{
		"the most records":        {[]cluster.NodePosition{position("a", 1, 2, 9, 1), position("b", 1, 2, 10, 2), position("c", 1, 2, 8, 3)}, "b", nil},
		"a later epoch":           {[]cluster.NodePosition{position("a", 1, 2, 900, 1), position("b", 1, 3, 10, 2)}, "b", nil},
		"a later generation":      {[]cluster.NodePosition{position("a", 2, 2, 0, 1), position("b", 1, 3, 900, 2)}, "a", nil},
		"equal ones":              {[]cluster.NodePosition{position("b", 1, 2, 9, 1), position("a", 1, 2, 9, 1), position("c", 1, 2, 9, 1)}, "a", nil},
		"two histories":           {[]cluster.NodePosition{position("a", 1, 2, 9, 1), position("b", 1, 2, 9, 2)}, "", cluster.ErrDiverged},
		"two histories, and more": {[]cluster.NodePosition{position("a", 1, 2, 9, 1), position("b", 1, 2, 9, 2), position("c", 1, 2, 10, 3)}, "c", nil},
		"one without a state":     {[]cluster.NodePosition{{Node: "a"}, position("b", 1, 1, 1, 1)}, "b", nil},
		"no state":                {[]cluster.NodePosition{{Node: "a"}, {Node: "b"}}, "", change.ErrInvalidArgument},
		"nobody":                  {nil, "", change.ErrInvalidArgument},
	} {
		for range 10 {
			rand.Shuffle(len(c.all), func(i, j int) { c.all[i], c.all[j] = c.all[j], c.all[i] })
			got, err := cluster.Newest(c.all)
			if got.Node != c.want || !errors.Is(err, c.err) || (err == nil) != (c.err == nil) {
				t.Errorf("%s: Newest = %q, %v, want %q, %v", name, got.Node, err, c.want, c.err)
			}
		}
	}
}

// generation wraps a log so that it reports n as its generation number.
type generation struct {
	cluster.Log
	n uint32
}

func (g generation) Generation() uint32 { return g.n }

// reseedCluster is a cluster on real storage whose log can be replaced.
type reseedCluster struct {
	t   *testing.T
	log *clustertest.Server
	n   uint32 // generation of the log
	dbs []*storage.DB
}

func (w *reseedCluster) quiet() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// newLog starts the log of the next generation.
func (w *reseedCluster) newLog() {
	w.n++
	w.log = clustertest.NewServer(rand.New(rand.NewPCG(1, uint64(w.n))), testLease)
}

func (w *reseedCluster) open(fs vfs.FS, dir string) *storage.DB {
	w.t.Helper()
	db, _, err := storage.Open(storage.Options{FS: fs, Dir: dir, Replicated: true, Logger: w.quiet()})
	if err != nil {
		w.t.Fatal(err)
	}
	w.dbs = append(w.dbs, db)
	return db
}

func (w *reseedCluster) member(db *storage.DB, rank int, lead func(context.Context, *cluster.Lease) error) (*cluster.Member, error) {
	return cluster.New(cluster.Options{
		Node: fmt.Sprint("n", rank), Rank: rank, Store: db, Lead: lead, Lease: testLease, Logger: w.quiet(),
		Log: generation{w.log.Connect(&clustertest.Gate{}, clustertest.Faults{}), w.n},
	})
}

// write runs a member on db until it has become the primary and committed n changes.
func (w *reseedCluster) write(db *storage.DB, n int) {
	w.t.Helper()
	ctx, stop := context.WithCancel(w.t.Context())
	m, err := w.member(db, 0, func(_ context.Context, l *cluster.Lease) error {
		defer stop()
		for i := range n {
			done := make(chan error, 1)
			key := fmt.Sprintf("g%d/%d/%d", w.n, l.Epoch(), i)
			l.Submit(&change.Change{Time: 1, Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte(key), Value: []byte(key)}}},
				func(_ change.Pos, err error) { done <- err })
			if err := <-done; err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = m.Run(ctx)
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// follow runs a standby for a short time, and returns the error that stopped it, if any.
func (w *reseedCluster) follow(db *storage.DB) error {
	w.t.Helper()
	m, err := w.member(db, 9, func(context.Context, *cluster.Lease) error { return nil })
	if err != nil {
		return err
	}
	ctx, stop := context.WithTimeout(w.t.Context(), testLease/2)
	defer stop()
	return m.Run(ctx)
}

func (w *reseedCluster) digest(db *storage.DB) [32]byte {
	w.t.Helper()
	_, sum, err := db.DigestAt(w.t.Context(), 0, 0)
	if err != nil {
		w.t.Fatal(err)
	}
	return sum
}

// After the log is lost, Reseed starts a new log generation from the node with the newest data. Nodes with different
// data must not be able to follow the new log.
func TestReseedBeginsAGeneration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &reseedCluster{t: t}
		w.newLog()
		fs := vfs.NewCrashableMem()
		base, behind, other := w.open(fs, "base"), w.open(fs, "behind"), w.open(fs, "other")
		w.write(base, 20)
		if err := w.follow(behind); err != nil {
			t.Fatal(err)
		}
		if err := w.follow(other); err != nil {
			t.Fatal(err)
		}
		w.write(base, 20)

		w.newLog() // the old log is lost
		for name, db := range map[string]*storage.DB{"from the previous generation": base, "that is empty": w.open(fs, "empty")} {
			if _, err := w.member(db, 1, func(context.Context, *cluster.Lease) error { return nil }); !errors.Is(err, cluster.ErrGeneration) {
				t.Errorf("case \"store %s\": creating a member returned %v, want ErrGeneration", name, err)
			}
		}
		newest, err := cluster.Newest([]cluster.NodePosition{{Node: "behind", At: behind.Applied()}, {Node: "base", At: base.Applied()}})
		if err != nil || newest.Node != "base" {
			t.Fatalf("Newest = %+v, %v, want node base", newest, err)
		}
		before := w.digest(base)
		at, err := cluster.Reseed(base, 2)
		if err != nil || at.Generation != 2 || at.Seq != 0 || at.Epoch != newest.At.Epoch || at.Time != newest.At.Time || at.Hash == newest.At.Hash {
			t.Fatalf("Reseed = %+v, %v, want the start of generation 2 with a new hash and the epoch and time of %+v", at, err, newest.At)
		}
		if w.digest(base) != before {
			t.Error("reseeding changed the state")
		}
		fs = fs.CrashClone(vfs.CrashCloneCfg{}) // simulate a power failure
		base = w.open(fs, "base")
		if again, err := cluster.Reseed(base, 2); err != nil || again != at || base.Applied() != at {
			t.Errorf("repeated Reseed after a crash = %+v, %v, want an unchanged position", again, err)
		}
		if _, err := base.Checkpoint("copy"); err != nil {
			t.Fatal(err)
		}
		if _, err := cluster.Reseed(other, 2); err != nil { // simulate an operator also reseeding from an outdated node
			t.Fatal(err)
		}
		w.write(base, 10)
		if base.Applied().Epoch <= newest.At.Epoch {
			t.Errorf("epoch after the reseed = %d, want more than %d", base.Applied().Epoch, newest.At.Epoch)
		}
		if err := w.follow(other); !errors.Is(err, cluster.ErrDiverged) {
			t.Errorf("node reseeded from a different state stopped with %v, want ErrDiverged", err)
		}
		if err := w.follow(behind); !errors.Is(err, cluster.ErrGeneration) {
			t.Errorf("node from the previous generation stopped with %v, want ErrGeneration", err)
		}
		copied := w.open(fs, "copy")
		if err := w.follow(copied); err != nil {
			t.Fatal(err)
		}
		if w.digest(copied) != w.digest(base) || copied.Applied().Hash != base.Applied().Hash {
			t.Errorf("the copy (at %+v) differs from the original store (at %+v)", copied.Applied(), base.Applied())
		}
		for _, db := range w.dbs {
			if err := db.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

// Of a promotion and a seal that assume the same end of the log, only the first succeeds.
func TestSealExcludesAPromotion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &reseedCluster{t: t}
		w.newLog()
		db := w.open(vfs.NewMem(), "data")
		defer db.Close()
		log := w.log.Connect(&clustertest.Gate{}, clustertest.Faults{})
		w.write(db, 1)
		if err := cluster.Seal(t.Context(), log, 0, cluster.MinSealRecords); err == nil {
			t.Fatal("Seal succeeded after a promotion")
		}
		w.write(db, 1)
		last, err := cluster.LastSeq(t.Context(), log)
		if err := errors.Join(err, cluster.Seal(t.Context(), log, last, last+cluster.MinSealRecords)); err != nil {
			t.Fatal(err)
		}
		m, err := w.member(db, 0, func(context.Context, *cluster.Lease) error { return errors.New("promoted") })
		if err != nil {
			t.Fatal(err)
		}
		if err := m.Run(t.Context()); !errors.Is(err, cluster.ErrDiverged) {
			t.Errorf("on a sealed log, Run = %v, want ErrDiverged", err)
		}
	})
}

func TestReseedIsRefused(t *testing.T) {
	w := &reseedCluster{t: t}
	db := w.open(vfs.NewMem(), "data")
	defer db.Close()
	if _, err := cluster.Reseed(db, 2); !errors.Is(err, change.ErrInvalidArgument) {
		t.Errorf("Reseed of an empty store returned %v, want ErrInvalidArgument", err)
	}
	if err := db.Apply(change.LogPosition{Generation: 3, Epoch: 1, Seq: 7}, nil); err != nil {
		t.Fatal(err)
	}
	for _, to := range []uint32{0, 2, 3} {
		if at, err := cluster.Reseed(db, to); !errors.Is(err, change.ErrInvalidArgument) || db.Applied() != at {
			t.Errorf("Reseed from generation 3 to %d = %+v, %v, want ErrInvalidArgument", to, at, err)
		}
	}
}
