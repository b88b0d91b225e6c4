package storage

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

func at(seq uint64) change.LogPosition {
	return change.LogPosition{Generation: 1, Epoch: 3, Seq: seq, Hash: [16]byte{byte(seq), 7}, Time: int64(1000 + seq)}
}

func replicated(o Options) Options {
	o.Replicated = true
	return o
}

func mustApply(t tb, d *DB, p change.LogPosition, changes ...*change.Change) {
	t.Helper()
	if err := d.Apply(p, changes); err != nil {
		t.Fatal(err)
	}
}

func TestLogPositionSurvivesRestart(t *testing.T) {
	o := replicated(onMem())
	d, _ := mustOpen(t, o)
	mustApply(t, d, at(2), changeOf(put(ref(1, 1), body(1))), changeOf(put(ref(1, 2), body(2))))
	mustApply(t, d, at(9))
	if got := d.Applied(); got != at(9) {
		t.Errorf("applied %+v, want %+v", got, at(9))
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, boot := mustOpen(t, o)
	defer d.Close()
	if got := d.Applied(); got != at(9) || d.Durable() != got {
		t.Errorf("after a restart: Applied = %+v and Durable = %+v, want both to be %+v", got, d.Durable(), at(9))
	}
	if boot.LastTime != at(9).Time {
		t.Errorf("LastTime = %d, want the log's time %d", boot.LastTime, at(9).Time)
	}
	if got := seqs(t, d, 1); fmt.Sprint(got) != fmt.Sprint([]change.Seq{1, 2}) {
		t.Errorf("unexpected messages: %v", got)
	}
}

func TestRecordIsAppliedOnce(t *testing.T) {
	d := openForTest(t, replicated(onMem()))
	mustApply(t, d, at(5), changeOf(put(ref(1, 1), body(1))))
	older := at(6)
	older.Generation = 0
	for _, p := range []change.LogPosition{at(5), at(4), older} {
		if err := d.Apply(p, []*change.Change{changeOf(drop(ref(1, 1)))}); !errors.Is(err, change.ErrInvalidArgument) {
			t.Errorf("Apply at the old position %+v returned %v, want ErrInvalidArgument", p, err)
		}
	}
	if got := seqs(t, d, 1); len(got) != 1 {
		t.Errorf("got messages %v, want exactly one", got)
	}
	next := at(1)
	next.Generation = 2
	mustApply(t, d, next)
}

func TestReplicatedAndStandaloneModesDoNotMix(t *testing.T) {
	o := onMem()
	d, _ := mustOpen(t, o)
	mustCommit(t, d, put(ref(1, 1), body(1)))
	if err := d.Apply(at(9), nil); !errors.Is(err, ErrStandalone) {
		t.Errorf("Apply on a standalone database: %v, want ErrStandalone", err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	o.Dir, o.Logger = "data", quiet()
	if _, _, err := Open(replicated(o)); !errors.Is(err, ErrStandalone) {
		t.Errorf("Open in replicated mode returned %v, want ErrStandalone", err)
	}

	o = onMem()
	d, _ = mustOpen(t, replicated(o))
	mustApply(t, d, at(1))
	if _, err := commit(d, changeOf(put(ref(1, 1), body(1)))); !errors.Is(err, ErrReplicated) {
		t.Errorf("submit to a replicated database: %v, want ErrReplicated", err)
	}
	if got := seqs(t, d, 1); len(got) != 0 {
		t.Errorf("a rejected change stored messages %v", got)
	}
	_ = d.Close() // Close repeats the error of the rejected commit
	o.FS = o.FS.(*vfs.MemFS)
	o.Dir, o.Logger = "other", quiet()
	d, _ = mustOpen(t, replicated(o))
	mustApply(t, d, at(1))
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Open(o); !errors.Is(err, ErrReplicated) {
		t.Errorf("Open in standalone mode returned %v, want ErrReplicated", err)
	}
}

// After MakeStandalone, the reopened database must hold the same data and report an unclean shutdown.
func TestMakeStandalone(t *testing.T) {
	o := onMem()
	d, _ := mustOpen(t, replicated(o))
	mustApply(t, d, at(7), changeOf(put(ref(1, 1), body(1))))
	if err := errors.Join(d.MakeStandalone(), d.Close()); err != nil {
		t.Fatal(err)
	}
	d, boot := mustOpen(t, o)
	defer d.Close()
	if boot.Clean || boot.LastTime != at(7).Time || d.pos != 7 {
		t.Errorf("the converted database opened with %+v at position %d, want an unclean start at position 7", boot, d.pos)
	}
	mustCommit(t, d, put(ref(1, 2), body(2)))
	if got := seqs(t, d, 1); fmt.Sprint(got) != fmt.Sprint([]change.Seq{1, 2}) {
		t.Errorf("unexpected messages: %v", got)
	}
	if err := d.MakeStandalone(); !errors.Is(err, ErrStandalone) {
		t.Errorf("MakeStandalone on a standalone database: %v, want ErrStandalone", err)
	}
}

// The test simulates a power failure at a random point. After recovery, the database reports a log position and must
// hold exactly the records up to that position. No record applied before the last SyncApplied may be lost.
func TestCrashLeavesAPrefixOfTheLog(t *testing.T) {
	for seed := range uint64(20 / slowdown) {
		rng := rand.New(rand.NewPCG(seed, 1))
		fs := vfs.NewCrashableMem()
		d, _ := mustOpen(t, replicated(small(Options{FS: fs})))
		synced, n := uint64(0), uint64(1+rng.IntN(200))
		for seq := uint64(1); seq <= n; seq++ {
			mustApply(t, d, at(seq), changeOf(put(ref(1, change.Seq(seq)), make([]byte, rng.IntN(4000)))))
			if rng.IntN(20) == 0 {
				p, err := d.SyncApplied()
				if err != nil || p != at(seq) || d.Durable() != p {
					t.Fatalf("seed %d: SyncApplied after record %d = %+v, %v; want that record to be durable", seed, seq, p, err)
				}
				synced = seq
			}
		}
		after := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: rng.IntN(101), RNG: rng})
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		d, _ = mustOpen(t, replicated(small(Options{FS: after})))
		p := d.Applied()
		if p.Seq < synced || p.Seq > n || p.Seq > 0 && p != at(p.Seq) {
			t.Errorf("seed %d: recovered position %+v, want one between %d (synced) and %d (applied)", seed, p, synced, n)
		}
		if got := seqs(t, d, 1); uint64(len(got)) != p.Seq {
			t.Errorf("seed %d: %d messages at position %d, want one message per position", seed, len(got), p.Seq)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
}
