package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

// firstPebbleSeq is the sequence number of the first key written to a Pebble database.
const firstPebbleSeq = 10

// inspection is the result of checking a closed store for damage. It covers the manifest, the WALs and Pebble's
// marker.* and OPTIONS files.
type inspection struct {
	manifest       string // name of the current manifest; empty if the directory holds no store
	firstLiveWAL   uint64 // WALs with lower numbers have been flushed to tables
	nextSeq        uint64 // the Pebble sequence number expected in the next WAL record
	discardedBytes int64  // size of the incomplete WAL tail that replay will skip
	// synced holds how many bytes of each file are known to have been fsynced. found holds how many bytes the
	// inspection found intact.
	synced, found syncedLengths
	version       uint32 // the format version in the SYNCED file; 0 if that file is missing or damaged
}

// inspect checks the store in dir for damage, without modifying the store or reading its tables. Damage is reported as
// an error that wraps change.ErrCorrupt.
//
// Call inspect before Pebble opens the store, because opening a damaged store can destroy data. Pebble usually mistakes
// a damaged record for the end of the file and ignores all later records. Pebble then deletes files that seem unused
// but may still hold data.
func inspect(fs vfs.FS, dir string) (in inspection, err error) {
	if in.synced, in.version, err = readSynced(fs, dir); err == nil {
		err = in.check(fs, dir)
	}
	return in, err
}

// sealCheckpoint completes a new checkpoint in two steps:
//  1. It checks that the checkpoint has all the data that the original database had fsynced before the copy began.
//  2. It saves the lengths of the manifest and WALs in a file named SYNCED, so that later damage can be detected.
func sealCheckpoint(fs vfs.FS, dir string, version uint32, source syncedLengths) error {
	in := inspection{synced: source}
	if err := in.check(fs, dir); err != nil {
		return err
	}
	return writeSynced(fs, dir, version, &in.found)
}

func (in *inspection) check(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if err != nil {
		return err
	}
	desc, err := pebble.Peek(dir, fs)
	if err != nil {
		return openError(err)
	}
	// Pebble names its current manifest and format version in two files called marker.*. If one is missing, the store
	// is either damaged or was never fully created.
	//
	// When Pebble creates a store, it writes both markers before any options file or table. An options file or a table
	// therefore proves that the markers once existed, so a missing marker means damage.
	created := in.synced[0].num != 0 || desc.OptionsFilename != "" || len(fileNumbers(names, ".sst")) > 0
	wals := fileNumbers(names, ".log")
	switch {
	case !desc.Exists && slices.Contains(names, "CURRENT"): // used by LevelDB and RocksDB
		return ErrForeign
	case !desc.Exists && (created || len(wals) > 0):
		return corruptf("the file marker.manifest.* is missing")
	case !desc.Exists:
		return nil
	}
	in.manifest = fs.PathBase(desc.ManifestFilename)
	if err := in.checkManifest(fs, desc.ManifestFilename); err != nil {
		return err
	}
	if created && desc.FormatMajorVersion == pebble.FormatDefault {
		return corruptf("the file marker.format-version.* is missing")
	}
	for _, wal := range in.synced[1:] {
		wals = append(wals, wal.num)
	}
	wals = slices.DeleteFunc(wals, func(num uint64) bool { return num == 0 || num < in.firstLiveWAL })
	// If no WAL was found, decide whether one has been lost. Having no WAL is valid only if Pebble has flushed since it
	// last opened the store.
	//
	// File numbers show whether such a flush happened, because Pebble numbers all files in creation order. Each open
	// creates a WAL and then an options file. Until the next flush, the options file therefore has a higher number than
	// in.firstLiveWAL. A flush switches to a new WAL, which makes in.firstLiveWAL the higher number. So if the options
	// file's number is higher, there was no flush, and the WAL has been lost.
	if len(wals) == 0 && fileNumber(fs.PathBase(desc.OptionsFilename)) > in.firstLiveWAL {
		return corruptf("the write-ahead log is missing")
	}
	slices.Sort(wals)
	for _, num := range slices.Compact(wals) {
		if err := in.checkWAL(fs, fs.PathJoin(dir, fmt.Sprintf("%06d.log", num)), num); err != nil {
			return err
		}
	}
	return checkOptionsFile(fs, desc.OptionsFilename)
}

func (in *inspection) checkManifest(fs vfs.FS, path string) error {
	num := fileNumber(in.manifest)
	if num < in.synced[0].num {
		return corruptf("%s is outdated: the store last used MANIFEST-%06d", in.manifest, in.synced[0].num)
	}
	in.nextSeq = firstPebbleSeq
	// synced is how many bytes of the manifest must be intact. It is at least 1, because Pebble fsyncs a manifest
	// before making it the current one.
	synced := max(in.synced.find(num).length, 1)
	scan, err := scanRecords(fs, path, 0, func(r logRecord) {
		// Pebble fsyncs each manifest record before it writes the next, so everything before r has been fsynced.
		synced = max(synced, r.offset)
		if !r.afterGap {
			in.readVersionEdit(r.data)
		}
	})
	in.found[0] = syncedLength{num: num, length: scan.intactEnd}
	return checkLength(in.manifest, scan, synced, err)
}

// readVersionEdit updates in.firstLiveWAL and in.nextSeq from a manifest record, which Pebble calls a version edit.
//
// The record is a list of fields, each starting with a numeric tag. Decoding stops at the first tag not listed below.
func (in *inspection) readVersionEdit(b []byte) {
	next := func() uint64 {
		v, n := binary.Uvarint(b)
		b = b[max(n, 0):]
		return v
	}
	for {
		tag := next()
		v := next()
		switch tag {
		case 1: // skip the name of the key comparison function, which is v bytes long
			b = b[min(v, uint64(len(b))):]
		case 2:
			in.firstLiveWAL = v
		case 4:
			in.nextSeq = max(in.nextSeq, v+1)
		case 3, 9, 106: // skip a file number: the next unused one (3), the previous WAL (9) or a removed table (106)
		case 105: // skip the number and size of a new table file
			next()
		default:
			return
		}
	}
}

func (in *inspection) checkWAL(fs vfs.FS, path string, num uint64) error {
	want := in.synced.find(num)
	name := fs.PathBase(path)
	var lastSeq uint64
	var skipped bool
	scan, err := scanRecords(fs, path, num, func(r logRecord) {
		batch, _ := batchrepr.ReadHeader(r.data)
		if seq := uint64(batch.SeqNum); !r.afterGap {
			skipped = skipped || seq > in.nextSeq
			lastSeq = seq
			in.nextSeq = max(in.nextSeq, seq+uint64(batch.Count))
		} else if r.syncOffset <= r.offset && seq >= lastSeq && seq <= in.nextSeq+uint64(r.offset) {
			// There are unreadable bytes before this record. Decide whether they are damage or just a write that a
			// crash interrupted. r.syncOffset is how much of the WAL had been fsynced when this record was written. A
			// crash cannot affect fsynced bytes, so require the WAL to be intact up to that offset.
			//
			// r.syncOffset is trusted only because the enclosing if statement has checked that r's offset and sequence
			// number are plausible. Without that check, r could be a piece of a message body that merely looks like a
			// WAL record.
			want.length = max(want.length, r.syncOffset)
		}
	})
	if err := checkLength(name, scan, want.length, err); err != nil {
		return err
	}
	if skipped {
		return corruptf("changes before those in %s are missing: an earlier WAL or %s is damaged", name, in.manifest)
	}
	if want.num != 0 && scan.nonZeroEnd > want.recycled {
		scan.writtenEnd = max(scan.writtenEnd, scan.nonZeroEnd)
	}
	in.discardedBytes += max(scan.writtenEnd-scan.replayEnd, 0)
	in.found.setWAL(syncedLength{num: num, length: scan.intactEnd, recycled: scan.nonZeroEnd})
	return nil
}

// checkLength reports corruption if a WAL or manifest is missing, or is damaged within the part known to have been
// fsynced. The synced argument is the length of that part; scan and err are the results of scanRecords.
func checkLength(name string, scan recordScan, synced int64, err error) error {
	switch {
	case errors.Is(err, os.ErrNotExist):
		return corruptf("%s is missing", name)
	case isUnreadable(err):
		return corruptf("%s: %w", name, err)
	case err == nil && scan.intactEnd < synced:
		return corruptf("%s is damaged or truncated at byte %d of at least %d", name, scan.intactEnd, synced)
	}
	return err
}

// checkOptionsFile returns an error if Pebble's options file is so damaged that Pebble would reject it. Lesser damage
// is harmless, because Pebble replaces the file each time it opens the store.
func checkOptionsFile(fs vfs.FS, path string) error {
	if path == "" {
		return nil
	}
	b, err := readWholeFile(fs, path)
	if err != nil {
		return err
	}
	o := pebble.Options{Comparer: pebble.DefaultComparer, Merger: pebble.DefaultMerger}
	if err := o.CheckCompatibility(fs.PathDir(path), string(b)); err != nil {
		return corruptf("%s is damaged (it holds no data and can safely be deleted): %w", fs.PathBase(path), err)
	}
	return nil
}

// openError marks an error from pebble.Open as change.ErrCorrupt if the cause is a damaged store.
//
// It checks more than pebble.IsCorruptionError, because Pebble reports a missing or truncated table as an ordinary
// error. When Pebble finds such a table, it fails without modifying the store.
func openError(err error) error {
	if err != nil && (pebble.IsCorruptionError(err) || errors.Is(err, os.ErrNotExist) ||
		errors.Is(err, pebble.ErrDBNotPristine) || strings.Contains(err.Error(), "object size mismatch")) {
		return corruptf("%w", err)
	}
	return err
}

func corruptf(format string, args ...any) error {
	return fmt.Errorf("%w: %w", change.ErrCorrupt, plainError{fmt.Errorf(format, args...)})
}

// plainError presents an error from Pebble on one line, without the marker that Pebble adds for its own use.
type plainError struct{ error }

func (e plainError) Error() string {
	return strings.NewReplacer("\n<corruption detail carrier>", "", "\n", "; ").Replace(e.error.Error())
}

func (e plainError) Unwrap() error { return e.error }

// fileNumber returns the number in a name such as 000012.log or MANIFEST-000012, or 0 if there is none.
func fileNumber(name string) uint64 {
	name, _, _ = strings.Cut(strings.TrimPrefix(strings.TrimPrefix(name, "MANIFEST-"), "OPTIONS-"), ".")
	num, _ := strconv.ParseUint(name, 10, 64)
	return num
}

// fileNumbers returns the numbers of Pebble's files with the given extension.
func fileNumbers(names []string, extension string) (nums []uint64) {
	for _, name := range names {
		if num := fileNumber(name); name == fmt.Sprintf("%06d%s", num, extension) {
			nums = append(nums, num)
		}
	}
	return nums
}
