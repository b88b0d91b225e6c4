package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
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
	onFullDisk := func(test func(*testing.T, *DB, vfs.FS)) func(*testing.T) {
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
	t.Run("compacts the store", onFullDisk(func(t *testing.T, d *DB, fs vfs.FS) {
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
	t.Run("fails rather than fill the disk", onFullDisk(func(t *testing.T, d *DB, fs vfs.FS) {
		err := d.Backup(t.Context(), "backup", func(_ change.Store, write func(change.Edit) error) (err error) {
			for q := range change.QID(tables) {
				err = errors.Join(err, write(drop(ref(q+1, 1))))
			}
			return err
		})
		if !errors.Is(err, change.ErrDiskFull) || !strings.Contains(err.Error(), "try again") {
			t.Errorf("got %v, want ErrDiskFull with advice", err)
		}
		if _, err := fs.Stat("backup"); err == nil {
			t.Error("the incomplete backup remains")
		}
		mustCommit(t, d, drop(ref(1, 1)))
	}))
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
