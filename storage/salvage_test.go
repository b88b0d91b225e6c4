package storage

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"

	"github.com/leasemq/broker/core/change"
)

// After a flush, Pebble keeps a few old WAL files for reuse. These are not necessarily the newest files, so they may
// hold outdated values. A salvage must not let those values replace newer data.
func TestSalvageDoesNotRevertToAFlushedWAL(t *testing.T) {
	for _, damaged := range []string{"table", "WAL", "manifest"} {
		t.Run(damaged, func(t *testing.T) {
			d, _ := mustOpen(t, Options{Dir: t.TempDir()})
			newestWAL := func() string {
				return filepath.Join(d.opts.Dir, fmt.Sprintf("%06d.log", d.guard.tracker.snapshot()[1].num))
			}
			settings := func(value string) change.Edit {
				return change.Edit{Kind: change.EditPutQueue, Ref: ref(1, 0), Value: []byte(value)}
			}
			mustCommit(t, d, settings("old"), put(ref(1, 1), body(1)))
			stalePath := newestWAL()
			stale, err := os.ReadFile(stalePath)
			noError(t, err)
			flush(t, d)
			mustCommit(t, d, settings("new"), drop(ref(1, 1)))
			noError(t, d.pebble.Compact(t.Context(), []byte{0}, []byte{0xff}, false)) // Pebble resets the sequence numbers of compacted keys to zero
			mustCommit(t, d, put(ref(1, 2), body(2)))
			flush(t, d)
			tables, err := liveTables(d.pebble)
			noError(t, err)
			noError(t, d.Close())

			wals, _ := filepath.Glob(filepath.Join(d.opts.Dir, "*.log"))
			for _, path := range wals[:len(wals)-1] {
				noError(t, os.Remove(path))
			}
			noError(t, os.WriteFile(stalePath, stale, 0o600))
			flipByte(t, map[string]string{
				"table": filepath.Join(d.opts.Dir, slices.Max(tables)), "WAL": newestWAL(), "manifest": filepath.Join(d.opts.Dir, "MANIFEST-000001"),
			}[damaged], 20)

			out, _ := mustOpen(t, Options{Dir: t.TempDir(), Sync: SyncNever})
			defer out.Close()
			s := &Salvage{DB: out}
			noError(t, s.Read(t.Context(), d.opts.Dir))
			var got string
			noError(t, s.Scan(change.EditPutQueue, func(_ change.Ref, value []byte) error { got = string(value); return nil }))
			if got != "new" || len(s.Damage) == 0 {
				t.Errorf("got settings %q and damage %q, want the new settings and some damage", got, s.Damage)
			}
			// Message 1 now exists only in the old, flushed WAL. If a table or the manifest is damaged, the salvage
			// must fall back to the old WAL and find the message. If only the current WAL is damaged, the salvage must
			// not read the old WAL.
			if m, err := s.Message(ref(1, 1)); err != nil || (m != nil) != (damaged != "WAL") {
				t.Errorf("reading the message from the old WAL returned %q, %v; want it only if a table or the manifest was damaged", m, err)
			}
		})
	}
}

// If a block of a WAL is missing or misplaced, parts of different records are joined, and each has a valid checksum.
func TestSalvageSkipsRecordsThatCannotBeDecoded(t *testing.T) {
	const batches, size = 40, 5
	text := func(s change.Seq) []byte { return bytes.Repeat(fmt.Appendf(nil, "Message %3d", s), 90) }
	for name, edit := range map[string]func(b []byte) []byte{
		"overwritten": func(b []byte) []byte { copy(b[recordBlockBytes:2*recordBlockBytes], b[2*recordBlockBytes:]); return b },
		"cut out":     func(b []byte) []byte { return slices.Delete(b, recordBlockBytes, 2*recordBlockBytes) },
	} {
		d, _ := mustOpen(t, Options{Dir: t.TempDir(), Sync: SyncNever})
		for i := range change.Seq(batches) {
			var edits []change.Edit
			for s := i*size + 1; s <= (i+1)*size; s++ {
				edits = append(edits, put(ref(1, s), text(s)))
			}
			mustCommit(t, d, edits...)
		}
		noError(t, d.Close())
		path := filepath.Join(d.opts.Dir, "000002.log")
		wal, err := os.ReadFile(path)
		noError(t, err)
		noError(t, os.WriteFile(path, edit(wal), 0o600))

		s := &Salvage{DB: openForTest(t, Options{Dir: t.TempDir(), Sync: SyncNever})}
		noError(t, s.Read(t.Context(), d.opts.Dir))
		found := 0
		noError(t, s.Scan(change.EditPutMessage, func(r change.Ref, value []byte) error {
			found++
			if !bytes.Equal(value, text(r.Seq)) {
				t.Errorf("%s: message %d has the wrong contents", name, r.Seq)
			}
			return nil
		}))
		// One block holds parts of at most eight batches.
		if damage := fmt.Sprint(s.Damage); found < (batches-8)*size || !strings.Contains(damage, "000002.log: the record at offset") {
			t.Errorf("%s: recovered %d messages with damage %s, want all that are in other blocks", name, found, damage)
		}
	}
}

// A client can guess a WAL's number, and send a body that consists of valid records.
func TestSalvageTakesNoMessageBodyForRecords(t *testing.T) {
	var batch pebble.Batch
	noError(t, Encode(changeOf(put(ref(9, 1), []byte("forged"))), &batch))
	var forged bytes.Buffer
	w := record.NewLogWriter(&forged, 2, record.LogWriterConfig{WriteWALSyncOffsets: func() bool { return true }})
	for range 3 {
		_, err := w.WriteRecord(batch.Repr())
		noError(t, err)
	}
	noError(t, w.Close())

	d, _ := mustOpen(t, Options{Dir: t.TempDir()})
	mustCommit(t, d, put(ref(1, 1), body(1)))
	start := d.guard.tracker.snapshot()[1].length
	mustCommit(t, d, put(ref(1, 2), forged.Bytes()))
	mustCommit(t, d, put(ref(1, 3), body(3)))
	noError(t, d.Close())
	path := filepath.Join(d.opts.Dir, "000002.log")
	intact, err := os.ReadFile(path)
	noError(t, err)

	for name, c := range map[string]struct {
		damage func(chunk []byte)
		want   []change.Ref
	}{
		"checksum":     {func(b []byte) { b[0]++ }, []change.Ref{ref(1, 1), ref(1, 3)}},
		"length":       {func(b []byte) { b[4]++ }, []change.Ref{ref(1, 1), ref(1, 3)}},
		"payload":      {func(b []byte) { b[walHeaderBytes]++ }, []change.Ref{ref(1, 1), ref(1, 3)}},
		"whole header": {func(b []byte) { clear(b[:walHeaderBytes]) }, []change.Ref{ref(1, 1)}},
	} {
		wal := slices.Clone(intact)
		c.damage(wal[start:])
		noError(t, os.WriteFile(path, wal, 0o600))

		s := &Salvage{DB: openForTest(t, Options{Dir: t.TempDir(), Sync: SyncNever})}
		noError(t, s.Read(t.Context(), d.opts.Dir))
		var got []change.Ref
		noError(t, s.Scan(change.EditPutMessage, func(r change.Ref, _ []byte) error {
			got = append(got, r)
			return nil
		}))
		if !slices.Equal(got, c.want) || len(s.Damage) == 0 {
			t.Errorf("damaged %s: recovered %v with damage %q, want %v and some damage", name, got, s.Damage, c.want)
		}
	}
}
