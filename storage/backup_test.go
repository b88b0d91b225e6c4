package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/storefiles"
)

func pruneNothing(change.Store, func(change.Edit) error) error { return nil }

// liveContents returns all keys and values but the node-local ones.
func liveContents(t *testing.T, d *DB) map[string]string {
	t.Helper()
	s, err := d.Snapshot(1 << 30)
	must(t, err)
	all := map[string]string{}
	for _, e := range s.entries {
		all[string(e.key)] = string(e.value)
	}
	return all
}

// churn writes, overwrites and deletes at random. Every value that it deletes or overwrites contains "secret". It returns
// the messages that remain.
func churn(t *testing.T, d *DB, random *rand.Rand) (kept []change.Ref) {
	secret := bytes.Repeat([]byte("secret "), 100)
	record := func(value []byte) change.Edit {
		return change.Edit{Kind: change.EditPutRecord, Key: []byte("task"), Value: value}
	}
	const purged = 4
	var doomed []change.Edit
	for seq := range change.Seq(1500) {
		r := ref(1+random.N[change.QID](purged), seq+1)
		value := secret
		switch {
		case r.QID == purged:
		case r.QID == 1 || random.N(3) > 0:
			value = bytes.Repeat(body(r.Seq), 50)
			kept = append(kept, r)
		default:
			doomed = append(doomed, drop(r))
		}
		counts := change.Edit{Kind: change.EditPutQueueState, Ref: ref(r.QID, 0), Value: body(seq)}
		mustCommit(t, d, put(r, value), counts)
		if seq%10 == 0 {
			recreated := change.Edit{Kind: change.EditPutRecord, Key: fmt.Append(nil, "again", random.N(20)), Value: body(seq)}
			if random.N(2) == 0 {
				recreated = change.Edit{Kind: change.EditDropRecord, Key: recreated.Key}
			}
			mustCommit(t, d, recreated)
		}
		switch random.N(150) {
		case 0:
			mustCommit(t, d, append(doomed, record(secret))...)
			doomed = nil
		case 1:
			must(t, d.pebble.Compact(t.Context(), appendQID(nil, spaceMessage, r.QID), []byte{0xff}, false))
		case 2:
			defer d.pebble.NewSnapshot().Close() // keeps deleted values in the same table as their deletions
		}
	}
	mustCommit(t, d, append(doomed, record([]byte("done")), change.Edit{Kind: change.EditReapQueue, Ref: ref(purged, 0)})...)
	return kept
}

// wantSalvageFinds checks that a salvage of dir recovers exactly the given contents.
func wantSalvageFinds(t *testing.T, fs vfs.FS, dir string, want map[string]string) {
	t.Helper()
	onDisk := filepath.Join(t.TempDir(), "store")
	_, err := vfs.Clone(fs, vfs.Default, dir, onDisk)
	must(t, err)
	s := &Salvage{DB: openForTest(t, Options{FS: vfs.NewMem(), Sync: SyncNever})}
	must(t, s.Read(t.Context(), onDisk))
	must(t, s.Finish())
	got := liveContents(t, s.DB)
	for key, value := range want {
		if key[0] != spaceMetadata && got[key] != value {
			t.Errorf("a salvage of %s has %.40q for the key %q, want %.40q", dir, got[key], key, value)
		}
	}
	if len(got) != len(want) || s.Damage != nil {
		t.Errorf("a salvage of %s has %d keys and the damage %q, want %d keys", dir, len(got), s.Damage, len(want))
	}
}

// The older table holds nothing secret, and the newer one is rewritten.
func TestSalvageOfABackupPrefersRewrittenEntries(t *testing.T) {
	counts := func(value string) change.Edit {
		return change.Edit{Kind: change.EditPutQueueState, Ref: ref(1, 0), Value: []byte(value)}
	}
	for name, edits := range map[string]struct{ older, newer change.Edit }{
		"overwritten count": {counts("old"), counts("new")},
		"recreated record": {
			change.Edit{Kind: change.EditDropRecord, Key: []byte("user")},
			change.Edit{Kind: change.EditPutRecord, Key: []byte("user"), Value: []byte("new")},
		},
	} {
		t.Run(name, func(t *testing.T) {
			o := onMem()
			d := openForTest(t, o)
			defer d.pebble.NewSnapshot().Close() // keeps compactions from resetting sequence numbers
			mustCommit(t, d, edits.older)
			must(t, d.pebble.Flush())
			mustCommit(t, d, edits.newer, put(ref(1, 1), body(1)))
			must(t, d.Backup(t.Context(), "backup", dropFirstMessages(1)))
			mustCommit(t, d, drop(ref(1, 1)))
			wantSalvageFinds(t, o.FS, "backup", liveContents(t, d))
		})
	}
}

// dropFirstMessages returns a PruneFunc that deletes message 1 from each of the first queues.
func dropFirstMessages(queues change.QID) PruneFunc {
	return func(_ change.Store, write func(change.Edit) error) (err error) {
		for q := range queues {
			err = errors.Join(err, write(drop(ref(q+1, 1))))
		}
		return err
	}
}

func TestBackupHasTheLiveDataAndNothingElse(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			o := small(onMem())
			d := openForTest(t, o)
			kept := churn(t, d, rand.New(rand.NewPCG(seed, 0)))
			want := liveContents(t, d)
			must(t, d.Backup(t.Context(), "backup", pruneNothing))
			if found := storefiles.Containing(t, o.FS, "backup", "secret"); found != nil {
				t.Errorf("deleted data is in %v", found)
			}
			if !maps.Equal(liveContents(t, d), want) {
				t.Error("the backup has changed the store")
			}
			wantSalvageFinds(t, o.FS, "backup", want)

			o.Dir = "backup"
			restored, boot := mustOpen(t, o)
			defer restored.Close()
			if got := liveContents(t, restored); !maps.Equal(got, want) || boot.Clean {
				t.Fatalf("the backup has %d keys, and clean is %v; want the store's %d, and false", len(got), boot.Clean, len(want))
			}
			// A message that the backup has stored twice would return after its single deletion.
			for _, r := range kept {
				mustCommit(t, restored, drop(r))
			}
			must(t, restored.Backup(t.Context(), "second", pruneNothing))
			wantSalvageFinds(t, o.FS, "second", liveContents(t, restored))
			must(t, restored.pebble.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
			for q := range change.QID(4) {
				if left := seqs(t, restored, q+1); len(left) > 0 {
					t.Errorf("%d deleted messages of queue %d have returned", len(left), q+1)
				}
			}
			if misused := restored.events.misusedDeletes.Load(); misused > 0 {
				t.Errorf("%d deletions matched no record", misused)
			}
			if found := storefiles.Containing(t, o.FS, "second", "body of 1body of"); found != nil {
				t.Errorf("deleted data is in %v of the second backup", found)
			}
		})
	}
}

// putTable writes a table of incompressible messages. The first one contains "secret".
func putTable(t *testing.T, d *DB, q change.QID, messages change.Seq) {
	t.Helper()
	random := rand.NewChaCha8([32]byte{byte(q)})
	edits := []change.Edit{put(ref(q, 1), bytes.Repeat([]byte("secret "), 10))}
	for seq := range messages {
		value := make([]byte, 64<<10)
		_, _ = random.Read(value)
		edits = append(edits, put(ref(q, seq+2), value))
	}
	mustCommit(t, d, edits...)
	must(t, d.pebble.Flush())
}

func TestBackupRewritesOnlyTablesWithDeletedData(t *testing.T) {
	o := onMem()
	d := openForTest(t, o)
	putTable(t, d, 1, 2)
	intact, err := liveTables(d.pebble)
	must(t, err)
	putTable(t, d, 2, 2)
	both, err := liveTables(d.pebble)
	must(t, err)
	must(t, d.Backup(t.Context(), "backup", func(_ change.Store, write func(change.Edit) error) error {
		return write(drop(ref(2, 1)))
	}))
	names, err := o.FS.List("backup")
	must(t, err)
	if linked := slices.DeleteFunc(both, func(name string) bool { return !slices.Contains(names, name) }); !slices.Equal(linked, intact) {
		t.Errorf("the backup shares %v with the store, want %v", linked, intact)
	}
	if got := seqs(t, d, 2); len(got) != 3 {
		t.Errorf("the store has the messages %v, want all 3", got)
	}
}

// Every table has a deleted message, and the disk has room to rewrite only a few.
func TestBackupOnANearlyFullDisk(t *testing.T) {
	const tables, messages = 16, 32
	onFullDisk := func(test func(*testing.T, *DB, *smallDisk)) func(*testing.T) {
		return func(t *testing.T) {
			disk := newSmallDisk(t, vfs.NewMem(), 256<<20)
			d := openForTest(t, Options{FS: disk})
			for q := range change.QID(tables) {
				putTable(t, d, q+1, messages)
				must(t, d.pebble.Compact(t.Context(), appendQID(nil, spaceMessage, q+1), []byte{0xff}, false))
			}
			d.awaitTableDeletions(t.Context())
			disk.total.Add(24<<20 - int64(disk.free()))
			test(t, d, disk)
		}
	}
	t.Run("compacts the store", onFullDisk(func(t *testing.T, d *DB, fs *smallDisk) {
		for q := range change.QID(tables) {
			// Give each deletion a narrow table. The store is so small that a wide one would be compacted with all of it.
			must(t, d.pebble.SingleDelete(appendMessageKey(nil, ref(q+1, 1)), nil))
			must(t, d.pebble.Flush())
		}
		must(t, d.Backup(t.Context(), "backup", pruneNothing))
		if found := storefiles.Containing(t, fs, "backup", "secret"); found != nil {
			t.Errorf("deleted data is in %v", found)
		}
		if got := seqs(t, openForTest(t, Options{FS: fs, Dir: "backup"}), tables); len(got) != messages {
			t.Errorf("a queue has %d messages in the backup, want %d", len(got), messages)
		}
	}))
	t.Run("compacts no span that is too large", onFullDisk(func(t *testing.T, d *DB, _ *smallDisk) {
		before, err := liveTables(d.pebble)
		must(t, err)
		must(t, d.pebble.SingleDelete(appendMessageKey(nil, ref(tables/2, 1)), nil))
		d.compactForBackup(t.Context(), []staleTable{{deleted: wholeSpan(spaceMessage, 1, tables), liveBytes: 1}})
		after, err := liveTables(d.pebble)
		must(t, err)
		if gone := slices.DeleteFunc(before, func(name string) bool { return slices.Contains(after, name) }); len(gone) > 0 {
			t.Errorf("%v were compacted", gone)
		}
	}))
	t.Run("fails rather than fill the disk", onFullDisk(func(t *testing.T, d *DB, fs *smallDisk) {
		err := d.Backup(t.Context(), "backup", dropFirstMessages(tables))
		if !errors.Is(err, change.ErrDiskFull) || !strings.Contains(err.Error(), "try again") {
			t.Errorf("got %v, want ErrDiskFull with advice", err)
		}
		if _, err := fs.Stat("backup"); err == nil {
			t.Error("the incomplete backup remains")
		}
		mustCommit(t, d, drop(ref(1, 1)))
	}))
}

func TestBackupLeavesRoomForSends(t *testing.T) {
	const tables, watermark = 8, 32 << 20
	disk := newSmallDisk(t, vfs.NewMem(), 256<<20)
	d := openForTest(t, Options{FS: disk, MinFreeBytes: watermark, MinFreeFraction: 0.5})
	for q := range change.QID(tables) {
		putTable(t, d, q+1, 32) // 2 MiB
	}
	must(t, d.pebble.Compact(t.Context(), []byte{0}, []byte{0xff}, false))
	d.awaitTableDeletions(t.Context())
	disk.total.Add(watermark + 10<<20 - int64(disk.free()))
	if err := d.Backup(t.Context(), "backup", dropFirstMessages(tables)); !errors.Is(err, change.ErrDiskFull) {
		t.Errorf("got %v with %d MiB free, want ErrDiskFull", err, disk.free()>>20)
	}
}

func TestBackupChecksTheRoomForEachTable(t *testing.T) {
	disk := newSmallDisk(t, vfs.NewMem(), 256<<20)
	d := openForTest(t, Options{FS: disk})
	putTable(t, d, 1, 1)
	levels, err := d.pebble.SSTables()
	must(t, err)
	underestimated := staleTable{SSTableInfo: slices.Concat(levels...)[0], liveBytes: 1, maxBytes: 16 << 20}
	err = d.ingestReplacements(t.Context(), []staleTable{underestimated}, disk.free()-8<<20)
	if !errors.Is(err, change.ErrDiskFull) {
		t.Errorf("got %v, want ErrDiskFull", err)
	}
}

func TestBackupFailsIfTheDiskFillsUp(t *testing.T) {
	for _, size := range []int{1, 1 << 20} { // the WAL has room for the smaller record, so only the flush fails
		disk := newSmallDisk(t, vfs.NewMem(), 256<<20)
		d := openForTest(t, Options{FS: disk})
		err := d.Backup(t.Context(), "backup", func(_ change.Store, write func(change.Edit) error) error {
			disk.losesFreed.Store(true) // Pebble may still be removing the copy's old WAL
			disk.fill()
			return write(change.Edit{Kind: change.EditPutRecord, Key: []byte("task"), Value: make([]byte, size)})
		})
		disk.total.Add(256 << 20)
		if _, statErr := disk.Stat("backup"); !errors.Is(err, change.ErrDiskFull) || statErr == nil {
			t.Errorf("the backup returned %v, and its directory %v; want ErrDiskFull and no directory", err, statErr)
		}
		mustCommit(t, d, drop(ref(1, 1)))
	}
}

func TestCommitsContinueWhileABackupIsCleaned(t *testing.T) {
	o := onMem()
	d := openForTest(t, o)
	putTable(t, d, 1, 1)
	ctx, cancel := context.WithCancel(t.Context())
	err := d.Backup(ctx, "backup", func(change.Store, func(change.Edit) error) error {
		mustCommit(t, d, put(ref(2, 1), body(1)))
		cancel()
		return nil
	})
	if _, statErr := o.FS.Stat("backup"); !errors.Is(err, context.Canceled) || statErr == nil {
		t.Errorf("the canceled backup returned %v, and its directory %v; want it to be removed", err, statErr)
	}
}
