package storage

import (
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// openWithTable returns a database whose only table holds n messages of 1,000 bytes, and the table's path.
func openWithTable(t *testing.T, n change.Seq) (*DB, string) {
	t.Helper()
	d, _ := mustOpen(t, Options{Dir: t.TempDir(), Sync: SyncNever})
	noise := rand.NewChaCha8([32]byte{})
	for i := range n {
		record := make([]byte, 1000)
		_, _ = noise.Read(record)
		mustCommit(t, d, put(ref(1, i+1), record))
	}
	mustCommit(t, d, change.Edit{Kind: change.EditReapQueue, Ref: ref(2, 0)})
	flush(t, d)
	names, err := liveTables(d.pebble)
	if err != nil || len(names) != 1 {
		t.Fatal(names, err)
	}
	return d, filepath.Join(d.opts.Dir, names[0])
}

func TestVerifyCoversEveryByteOfATable(t *testing.T) {
	tier.Integration(t)
	d, table := openWithTable(t, 1)
	info, err := os.Stat(table)
	if err := errors.Join(err, d.Close(), Verify(t.Context(), d.opts.Dir)); err != nil {
		t.Fatal(err)
	}
	for at := range int(info.Size()) {
		if at%13 != 0 && os.Getenv("LEASEMQ_SOAK") == "" {
			continue
		}
		flipByte(t, table, at)
		if err := Verify(t.Context(), d.opts.Dir); !errors.Is(err, change.ErrCorrupt) {
			t.Errorf("with byte %d of %d corrupted, Verify returned %v, want ErrCorrupt", at, info.Size(), err)
		}
		flipByte(t, table, at)
	}
}

func TestScrubAndCheckpointFindDamageBehindTheCache(t *testing.T) {
	for name, damage := range map[string]func(*testing.T, string) error{
		"flip":     func(t *testing.T, table string) error { flipByte(t, table, 50_000); return nil },
		"truncate": func(_ *testing.T, table string) error { return os.Truncate(table, 50_000) },
		"delete":   func(_ *testing.T, table string) error { return os.Remove(table) },
	} {
		for _, finder := range []string{"scrub", "checkpoint"} {
			t.Run(name+"/"+finder, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					d, table := openWithTable(t, 100)
					defer d.Close()
					seqs(t, d, 1) // load the table into the block cache, which must not hide damage on disk
					time.Sleep(2 * scrubStartDelay)
					if m := d.Metrics(); m.ScrubPasses != 1 || m.Damaged {
						t.Fatalf("intact store: %d scrub passes, damage %v; want 1 pass and no damage", m.ScrubPasses, d.Damage())
					}
					if err := damage(t, table); err != nil {
						t.Fatal(err)
					}
					if finder == "scrub" {
						time.Sleep(minScrubInterval)
						if d.Damage() == nil {
							t.Error("the scrub missed the damage")
						}
					}
					dir := filepath.Join(t.TempDir(), "copy")
					if _, err := d.Checkpoint(dir); !errors.Is(err, change.ErrCorrupt) {
						t.Fatalf("checkpoint: got %v, want ErrCorrupt", err)
					}
					<-d.Damaged()
					if _, err := os.Stat(dir); err == nil {
						t.Error("the damaged checkpoint was kept")
					}
				})
			})
		}
	}
}

func TestScrubIsRateLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := openWithTable(t, 3000)
		defer d.Close()
		time.Sleep(scrubStartDelay + 10*time.Millisecond)
		if got := d.Metrics().ScrubbedBytes; got == 0 || got >= 2*scrubSliceBytes {
			t.Errorf("scrubbed %d bytes in 10 ms, want about %d", got, scrubSliceBytes)
		}
	})
}

func TestCompactingDeletesOverDamageDoesNotPanic(t *testing.T) {
	tier.Integration(t)
	for _, truncate := range []bool{false, true} {
		d, table := openWithTable(t, 100)
		_, err := d.Message(ref(1, 1)) // make Pebble open the table now, before the test damages it
		noError(t, err)
		flipByte(t, table, 50_000)
		if truncate {
			noError(t, os.Truncate(table, 50_000))
		}
		for i := range change.Seq(100) {
			mustCommit(t, d, drop(ref(1, i+1)))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var compaction sync.WaitGroup
		compaction.Go(func() { _ = d.pebble.Compact(ctx, []byte{0}, []byte{0xff}, false) })
		<-d.Damaged()
		cancel()
		compaction.Wait()
		mustCommit(t, d, put(ref(1, 101), body(101)))
		noError(t, d.Close())

		// A cluster node would now replace the damaged store with a new one in the same directory. Do the same, to
		// check that Close released the directory lock.
		noError(t, os.RemoveAll(d.opts.Dir))
		openForTest(t, Options{Dir: d.opts.Dir})
	}
}

// A compaction removes the last key of one table, and then finds damage in the index of the next table. Reads of that
// table must still return, and other tables must still be compacted.
func TestCompactionContinuesAroundDamage(t *testing.T) {
	tier.Integration(t)
	o := onMem()
	d, _ := mustOpen(t, o)
	compact := func(ctx context.Context, q change.QID) error {
		return d.pebble.Compact(ctx, appendQID(nil, spaceLane, q), appendQID(nil, spaceLane, q+1), false)
	}
	// Write directly to Pebble, so that no table holds metadata, which Open and every commit would touch.
	key := func(q change.QID, n byte) []byte { return append(appendQID(nil, spaceLane, q), n) }
	flush(t, d)
	for n := range byte(2) {
		noError(t, d.pebble.Set(key(1, n), nil, nil))
		noError(t, compact(t.Context(), 1))
	}
	noError(t, d.Close())
	image := imageOf(t, o.FS, "data")
	table := image.newest("*.sst")
	_, layout, err := readLayout(vfs.NewMemFile(image[table]))
	noError(t, err)
	d = openForTest(t, image.flipped(table, int(layout.Index[0].Offset), 0).options(t))

	noError(t, d.pebble.SingleDelete(key(1, 0), nil))
	noError(t, d.pebble.Set(key(1, 2), nil, nil))
	ctx, cancel := context.WithCancel(t.Context())
	var compaction sync.WaitGroup
	compaction.Go(func() { _ = compact(ctx, 1) })
	waitFor(t, func() bool { return d.damage.blockedCompactions.Load() == 1 })
	cancel()
	compaction.Wait()

	if _, _, err := d.pebble.Get(key(1, 1)); !pebble.IsCorruptionError(err) {
		t.Errorf("reading the damaged table: got %v, want corruption", err)
	}
	noError(t, d.pebble.Set(key(2, 0), nil, nil))
	ctx, cancel = context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if err := compact(ctx, 2); err != nil {
		t.Errorf("compacting an intact queue: %v", err)
	}
}

// Replaying the WAL adds a table, which makes a compaction of the damaged table due while the store is being opened.
func TestOpenDoesNotWaitForACompactionOverDamage(t *testing.T) {
	tier.Integration(t)
	d, table := openWithTable(t, 100)
	for i := range change.Seq(100) {
		mustCommit(t, d, drop(ref(1, i+1)))
	}
	noError(t, d.Close())
	flipByte(t, table, 50_000)

	d = openForTest(t, Options{Dir: d.opts.Dir, Profile: Profile{CompactionBytes: 1}}) // compact at two sublevels
	waitFor(t, func() bool { return d.damage.blockedCompactions.Load() == 1 })
	mustCommit(t, d, put(ref(1, 101), body(101)))
}

func TestDamageToACheckpointAloneDoesNotMarkTheSource(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "copy")
	d, _ := mustOpen(t, Options{Dir: t.TempDir(), FS: badLinkFS{vfs.Default}})
	defer d.Close()
	mustCommit(t, d, put(ref(1, 1), body(1)))
	if _, err := d.Checkpoint(dir); err == nil || errors.Is(err, change.ErrCorrupt) || d.Damage() != nil {
		t.Fatalf("got error %v and damage %v, want a failed checkpoint of an intact store", err, d.Damage())
	}
}

// badLinkFS simulates a faulty backup disk by writing an empty file instead of each hard link.
type badLinkFS struct{ vfs.FS }

func (badLinkFS) Link(_, name string) error { return os.WriteFile(name, nil, 0o600) }
