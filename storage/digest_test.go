package storage

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/leasemq/broker/core/change"
)

func mustDigest(t tb, d *DB) (change.LogPosition, [32]byte) {
	t.Helper()
	p, sum, err := d.DigestAt(context.Background(), 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	return p, sum
}

// Databases that have applied the same changes have the same digest, regardless of batching, flushes and restarts.
func TestDigestDependsOnlyOnState(t *testing.T) {
	rng := rand.New(rand.NewPCG(5, 5))
	w := newWorkload(func(n int, _ string) int { return rng.IntN(n) })
	one, many := openForTest(t, replicated(small(onMem()))), openForTest(t, replicated(small(onMem())))
	o := replicated(small(onMem()))
	other, _ := mustOpen(t, o)
	var held []*change.Change
	seen := map[[32]byte]bool{}
	for seq := uint64(1); seq <= 300; seq++ {
		c := w.change(10)
		mustApply(t, one, at(seq), c)
		mustApply(t, other, at(seq), c)
		held = append(held, c)
		if seq%30 == 0 {
			mustApply(t, many, at(seq), held...)
			held = nil
			pa, a := mustDigest(t, one)
			pb, b := mustDigest(t, many)
			if pa != at(seq) || pb != pa || a != b {
				t.Fatalf("after log record %d: the databases are at positions %+v and %+v with digests %x and %x, want both to match", seq, pa, pb, a, b)
			}
			seen[a] = true
		}
		if seq%100 == 0 {
			if err := errors.Join(other.flush(t.Context()), other.Close()); err != nil {
				t.Fatal(err)
			}
			other, _ = mustOpen(t, o)
		}
	}
	defer other.Close()
	_, a := mustDigest(t, one)
	if _, b := mustDigest(t, other); a != b || len(seen) < 5 {
		t.Errorf("the first database has digest %x and the restarted one has %x, want them equal; the run produced %d distinct digests, want at least 5", a, b, len(seen))
	}
	mustApply(t, other, at(301), changeOf(put(ref(1<<40, 1), body(1))))
	if _, b := mustDigest(t, other); a == b {
		t.Error("adding a message did not change the digest")
	}
	mustApply(t, one, at(301)) // advances the log position without changing any data
	if _, b := mustDigest(t, one); a != b {
		t.Error("advancing the log position without changing any data changed the digest")
	}
}

// Moving a byte from a value to its key must change the digest.
func TestDigestSeparatesKeysFromValues(t *testing.T) {
	record := func(key, value string) *change.Change {
		return changeOf(change.Edit{Kind: change.EditPutRecord, Key: []byte(key), Value: []byte(value)})
	}
	a, b := openForTest(t, replicated(onMem())), openForTest(t, replicated(onMem()))
	mustApply(t, a, at(1), record("k", "vw"))
	mustApply(t, b, at(1), record("kv", "w"))
	_, x := mustDigest(t, a)
	if _, y := mustDigest(t, b); x == y {
		t.Error("moving a byte from a value to its key did not change the digest")
	}
}

// Two databases that apply the same records at different times agree on the digest at a given position.
func TestDigestAtABatchUnderLoad(t *testing.T) {
	a, b := openForTest(t, replicated(small(onMem()))), openForTest(t, replicated(small(onMem())))
	type digest struct {
		at  change.LogPosition
		sum [32]byte
		err error
	}
	const last = 400
	got := make(chan digest, 2)
	for _, d := range []*DB{a, b} {
		go func() {
			var g digest
			g.at, g.sum, g.err = d.DigestAt(context.Background(), 202, time.Hour)
			got <- g
		}()
	}
	waitFor(t, func() bool { return waiting(a) == 1 && waiting(b) == 1 })
	for seq := uint64(5); seq <= last; seq += 5 { // batches end at multiples of 5, so DigestAt(202) must use 205
		c := changeOf(put(ref(1, change.Seq(seq)), make([]byte, 3000)))
		mustApply(t, a, at(seq), c)
		mustApply(t, b, at(seq), c)
	}
	x, y := <-got, <-got
	if x.err != nil || y.err != nil || x.at != at(205) || x != y {
		t.Errorf("DigestAt returned %+v and %+v, want equal digests at log position 205", x, y)
	}
	if p, sum, err := a.DigestAt(context.Background(), 100, time.Hour); err != nil || p != at(last) || sum == x.sum {
		t.Errorf("digest at a past position: %+v, %v; want the current position and digest", p, err)
	}
	if p, _, err := a.DigestAt(context.Background(), 1000, time.Millisecond); err != nil || p != at(last) || waiting(a) != 0 {
		t.Errorf("DigestAt for a log position that is never reached returned %+v, %v; want it to time out, return the current position and leave no digestWaiter behind", p, err)
	}
}

func waiting(d *DB) int {
	d.applied.mu.Lock()
	defer d.applied.mu.Unlock()
	return len(d.applied.digests.waiting)
}

func waitFor(t *testing.T, cond func() bool) {
	t.Helper()
	for range 5000 {
		if cond() {
			return
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatal("timed out waiting for the condition")
}

func TestDigestCancellationAndLimit(t *testing.T) {
	d, _ := mustOpen(t, replicated(onMem()))
	for seq := uint64(1); seq <= 20; seq++ {
		mustApply(t, d, at(seq), changeOf(put(ref(1, change.Seq(seq)), make([]byte, digestSliceBytes))))
	}
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	if _, _, err := d.DigestAt(gone, 0, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("DigestAt with a canceled context returned %v, want context.Canceled", err)
	}
	if _, _, err := d.DigestAt(gone, 100, time.Hour); !errors.Is(err, context.Canceled) {
		t.Errorf("DigestAt with a canceled context returned %v, want context.Canceled", err)
	}
	done := make(chan error)
	for range maxDigests {
		go func() {
			_, _, err := d.DigestAt(context.Background(), 100, time.Hour)
			done <- err
		}()
	}
	waitFor(t, func() bool { return waiting(d) == maxDigests })
	if _, _, err := d.DigestAt(context.Background(), 0, 0); !errors.Is(err, errTooManyDigests) {
		t.Errorf("with %d digests already running: %v, want errTooManyDigests", maxDigests, err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	for range maxDigests {
		if err := <-done; !errors.Is(err, change.ErrStopped) {
			t.Errorf("a digest interrupted by Close returned %v, want ErrStopped", err)
		}
	}
	if _, _, err := d.DigestAt(context.Background(), 0, 0); !errors.Is(err, change.ErrStopped) {
		t.Errorf("DigestAt after Close returned %v, want ErrStopped", err)
	}
}

func TestDigestReportsCorruption(t *testing.T) {
	d := openForTest(t, replicated(onMem()))
	mustApply(t, d, at(1), changeOf(put(ref(1, 1), body(1))))
	// Write a malformed record.
	if err := d.pebble.Set([]byte(keyPosition), []byte{99}, nil); err != nil {
		t.Fatal(err)
	}
	if _, _, err := d.DigestAt(context.Background(), 0, 0); !errors.Is(err, change.ErrCorrupt) {
		t.Errorf("DigestAt returned %v, want ErrCorrupt", err)
	}
	if _, err := d.Checkpoint("copy"); !errors.Is(err, change.ErrCorrupt) {
		t.Errorf("Checkpoint returned %v, want ErrCorrupt", err)
	}
}
