package storage

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// storeImage maps the names of a store's files to their contents.
type storeImage map[string][]byte

// imageOf reads the files in dir. For a store that is open and idle, the result is what killing the process would leave
// on disk.
func imageOf(t testing.TB, fs vfs.FS, dir string) storeImage {
	t.Helper()
	names, err := fs.List(dir)
	noError(t, err)
	image := storeImage{}
	for _, name := range names {
		b, err := readWholeFile(fs, fs.PathJoin(dir, name))
		if name != "LOCK" && !errors.Is(err, os.ErrNotExist) { // Pebble may have deleted an obsolete file since List
			noError(t, err)
			image[name] = b
		}
	}
	return image
}

// with returns a copy of the image with one file replaced, or deleted if contents is nil.
func (m storeImage) with(name string, contents []byte) storeImage {
	m = maps.Clone(m)
	m[name] = contents
	if contents == nil {
		delete(m, name)
	}
	return m
}

func (m storeImage) flipped(name string, offset, bit int) storeImage {
	b := slices.Clone(m[name])
	b[offset] ^= 1 << bit
	return m.with(name, b)
}

// used returns the size of a file, not counting trailing zeros.
func (m storeImage) used(name string) int { return len(bytes.TrimRight(m[name], "\x00")) }

// newest returns the file name that sorts last among those that match pattern.
func (m storeImage) newest(pattern string) (newest string) {
	for name := range m {
		if ok, _ := filepath.Match(pattern, name); ok {
			newest = max(newest, name)
		}
	}
	return newest
}

// options copies the image to a new in-memory file system and returns the Options for opening that copy.
func (m storeImage) options(t testing.TB) Options {
	fs := vfs.NewMem()
	noError(t, fs.MkdirAll("data", 0o700))
	for name, b := range m {
		f, err := fs.Create("data/"+name, vfs.WriteCategoryUnspecified)
		noError(t, err)
		_, err = f.Write(slices.Clone(b))
		noError(t, errors.Join(err, f.Close()))
	}
	return reopenOptions(fs)
}

// reopenOptions returns options that make Open fast on the in-memory file system.
//
// The store normally prefills each new WAL file with zeros, which is slow on that file system. These options skip the
// prefill by injecting a write error, which the store ignores.
func reopenOptions(fs vfs.FS) Options {
	noFill := fullDisk(errors.ErrUnsupported, ".log", errorfs.OpFileWriteAt)
	noFill.set(true)
	return small(Options{FS: faulty(fs, noFill), Dir: "data", Logger: quiet()})
}

// addMessages durably adds n messages of the given size to queue 1, one per change.
func addMessages(t *testing.T, d *DB, n, size int) {
	t.Helper()
	first := change.Seq(len(seqs(t, d, 1)) + 1)
	for seq := first; seq < first+change.Seq(n); seq++ {
		edit := put(ref(1, seq), bytes.Repeat([]byte{byte(seq) | 1}, size))
		if !d.opts.Replicated {
			mustCommit(t, d, edit)
			continue
		}
		mustApply(t, d, at(uint64(seq)), changeOf(edit))
		_, err := d.SyncApplied()
		noError(t, err)
	}
}

// sweepSize returns the number of cases to try: n normally, and many more in a soak run.
func sweepSize(n int) int {
	switch {
	case os.Getenv("LEASEMQ_SOAK") == "1":
		return 15 * n
	case testing.Short():
		n /= 4
	}
	return max(n/slowdown, 1)
}

// Damage to any file of a store must either be detected or lose no messages.
//
// The test damages each file in four ways: it flips a bit, truncates the file, writes zeros or deletes the file. It
// does so for the store of a killed process, a cleanly closed store and a backup.
func TestDamageIsRefusedOrHarmless(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	for _, isReplicated := range []bool{false, true} {
		// The store records fsynced lengths in a file named SYNCED, which is memory-mapped in production. Use the real
		// file system, because the in-memory one cannot map files.
		o := Options{Dir: t.TempDir(), Replicated: isReplicated}
		sweep := func(state, dir string, messages int) {
			t.Run(fmt.Sprintf("%s, replicated=%v", state, isReplicated), func(t *testing.T) {
				sweepImage(t, imageOf(t, vfs.Default, dir), isReplicated, messages)
			})
		}
		d, _ := mustOpen(t, o)
		addMessages(t, d, 40, 1000)
		sweep("killed in its first WAL", o.Dir, 40)
		noError(t, d.Close())
		d, _ = mustOpen(t, o)
		for _, n := range []int{20, 20, 10} {
			flush(t, d)
			addMessages(t, d, n, 100)
		}
		sweep("killed in a recycled WAL", o.Dir, 90)
		backup := filepath.Join(t.TempDir(), "backup")
		_, err := d.Checkpoint(backup)
		noError(t, err)
		sweep("backup", backup, 90)
		addMessages(t, d, 10, 100)
		noError(t, d.Close())
		sweep("closed", o.Dir, 100)
	}
}

func TestDamageIsRefusedInEveryUnflushedWAL(t *testing.T) {
	release := make(chan struct{})
	fs := &countingFS{FS: vfs.NewMem(), create: func(category vfs.DiskWriteCategory) {
		if category == "pebble-memtable-flush" {
			<-release
		}
	}}
	d := openForTest(t, Options{FS: fs})
	defer close(release)
	for range 3 {
		addMessages(t, d, 10, 100)
		_, err := d.pebble.AsyncFlush()
		noError(t, err)
	}
	image := imageOf(t, fs, "data")
	if table := image.newest("*.sst"); table != "" {
		t.Fatalf("found table %s, want all flushes to be blocked", table)
	}
	sweepImage(t, image, false, 30)
}

func sweepImage(t *testing.T, image storeImage, isReplicated bool, messages int) {
	// try opens a damaged copy of the store and reports whether the damage was detected.
	try := func(what string, damaged storeImage, inTableBlock bool) bool {
		o := damaged.options(t)
		o.Replicated = isReplicated
		d, _, err := Open(o)
		if err != nil {
			if !errors.Is(err, change.ErrCorrupt) || !strings.Contains(err.Error(), "broker store salvage") {
				t.Errorf("%s: Open returned %q, want ErrCorrupt with advice on how to recover", what, err)
			}
			if !inTableBlock && !maps.EqualFunc(imageOf(t, o.FS, o.Dir), damaged, bytes.Equal) {
				t.Errorf("%s: Open rejected the damaged store but also modified its files", what)
			}
			lock, err := pebble.LockDirectory(o.Dir, o.FS)
			noError(t, err)
			noError(t, lock.Close())
			return true
		}
		defer d.Close()
		intact := 0
		err = d.Messages(1, change.Place{}, 0, change.MaxSeq, func(seq change.Seq, b []byte) bool {
			if len(b) > 0 && bytes.Count(b, []byte{byte(seq) | 1}) == len(b) {
				intact++
			}
			return true
		})
		if inTableBlock && errors.Is(err, change.ErrCorrupt) {
			return true
		}
		if err != nil || intact != messages {
			t.Errorf("%s: read %d of %d messages with error %v", what, intact, messages, err)
		}
		return false
	}
	if try("no damage", image, false) {
		t.Fatal("the intact store was refused")
	}
	rng := rand.New(rand.NewPCG(1, uint64(messages)))
	for _, name := range slices.Sorted(maps.Keys(image)) {
		try("delete "+name, image.with(name, nil), false)
		b, used, isTable := image[name], image.used(name), strings.HasSuffix(name, ".sst")
		for i := range min(sweepSize(8), used) {
			offset, bit := rng.IntN(used), rng.IntN(8)
			if i%4 == 1 { // aim at the last 64 bytes, which hold the last record or the table footer
				offset = used - 1 - offset%64
			}
			try(fmt.Sprintf("flip bit %d of %s at %d of %d", bit, name, offset, used), image.flipped(name, offset, bit), isTable)
			if i%2 == 0 {
				try(fmt.Sprintf("truncate %s at %d", name, offset), image.with(name, b[:offset]), false)
			} else {
				zeroed := slices.Concat(b[:offset], make([]byte, len(b)-offset))
				try(fmt.Sprintf("zero %s from %d", name, offset), image.with(name, zeroed), isTable)
			}
		}
		if used > 0 {
			try("empty "+name, image.with(name, []byte{}), false)
		}
	}
}

// Open must detect most damage even without the SYNCED file, which records how much data has been fsynced. That file
// can be outdated after a power failure, or be lost itself.
func TestDamageIsRefusedWithoutSyncedFile(t *testing.T) {
	o := onMem()
	d := openForTest(t, o)
	addMessages(t, d, 100, 85)
	fresh := imageOf(t, o.FS, "data").with(syncedName, nil)
	for range 2 {
		flush(t, d)
		addMessages(t, d, 10, 85)
	}
	flush(t, d)
	addMessages(t, d, 10, 85)
	flushed := imageOf(t, o.FS, "data").with(syncedName, nil)
	wal, manifest := fresh.newest("*.log"), flushed.newest("MANIFEST-*")
	cases := map[string]storeImage{
		"deleted WAL":             fresh.with(wal, nil),
		"deleted manifest":        flushed.with(manifest, nil),
		"empty manifest":          flushed.with(manifest, []byte{}),
		"truncated manifest":      flushed.with(manifest, flushed[manifest][:50]),
		"flipped manifest":        flushed.flipped(manifest, 50, 0),
		"deleted manifest marker": flushed.with(flushed.newest("marker.manifest.*"), nil),
		"deleted format marker":   flushed.with(flushed.newest("marker.format-version.*"), nil),
	}
	for i := range sweepSize(40) {
		offset := i * 331 % (fresh.used(wal) * 9 / 10)
		cases[fmt.Sprint("flipped WAL at ", offset)] = fresh.flipped(wal, offset, i%8)
	}
	for name, image := range cases {
		if _, _, err := Open(image.options(t)); !errors.Is(err, change.ErrCorrupt) {
			t.Errorf("%s: Open returned %v, want ErrCorrupt", name, err)
		}
	}
}

func TestDiscardedTailIsLoggedAndCounted(t *testing.T) {
	o := onMem()
	d := openForTest(t, o)
	addMessages(t, d, 10, 100)
	before := imageOf(t, o.FS, "data")
	end := int(d.guard.tracker.snapshot()[1].length)
	addMessages(t, d, 1, 50_000)
	wal := before.newest("*.log")
	next := imageOf(t, o.FS, "data")[wal]
	flush(t, d)
	flush(t, d)
	addMessages(t, d, 1, 100)
	for name, c := range map[string]struct {
		image               storeImage
		messages, discarded int
	}{
		"zero fill":           {before, 10, 0},
		"stale recycled data": {imageOf(t, o.FS, "data"), 12, 0},
		"partial header":      {before.with(wal, next[:end+7]), 10, 7},
		"partial chunk":       {before.with(wal, next[:end+500]), 10, 500},
		"missing last chunk":  {before.with(wal, next[:recordBlockBytes]), 10, recordBlockBytes - end},
	} {
		var log bytes.Buffer
		o := c.image.options(t)
		o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		d, _ := mustOpen(t, o)
		messages, discarded := len(seqs(t, d, 1)), int(d.Metrics().DiscardedLogBytes)
		noError(t, d.Close())
		if messages != c.messages || discarded != c.discarded || strings.Contains(log.String(), "discarded") != (discarded > 0) {
			t.Errorf("%s: kept %d messages and discarded %d bytes, want %d and %d; log: %s",
				name, messages, discarded, c.messages, c.discarded, &log)
		}
	}
}

// Open must not mistake an outdated SYNCED file for damage. The file records how much of each WAL was fsynced. It
// becomes outdated if updates to it fail.
func TestOutdatedSyncedFileIsAccepted(t *testing.T) {
	o := onMem()
	var outdated []byte
	for range 3 {
		d, _ := mustOpen(t, o)
		addMessages(t, d, 10, 100)
		noError(t, d.Close())
		if outdated == nil {
			outdated = imageOf(t, o.FS, "data")[syncedName]
		}
	}
	d := openForTest(t, imageOf(t, o.FS, "data").with(syncedName, outdated).options(t))
	if got := len(seqs(t, d, 1)); got != 30 {
		t.Errorf("found %d messages, want 30", got)
	}
}

// After each fsync, the store updates a memory-mapped file named SYNCED. If that file has been truncated, the update
// causes a memory fault. Commits must succeed despite the fault.
func TestCommitsSurviveAnUnwritableSyncedFile(t *testing.T) {
	dir := t.TempDir()
	d := openForTest(t, Options{Dir: dir})
	noError(t, os.Truncate(filepath.Join(dir, syncedName), 0))
	addMessages(t, d, 3, 100)
}

// Open must accept any store that a power failure can leave behind.
//
// The test simulates a power failure before every file system write during creation, recovery, commits, flushes and
// Close. It runs several rounds, most of which start from a store that crashed in the previous round.
func TestPowerFailureIsNeverMistakenForDamage(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	type crash struct {
		fs        *vfs.MemFS
		op        errorfs.Op
		committed int64
	}
	rng := rand.New(rand.NewPCG(1, 0))
	var start crash
	for round := range 1 + sweepSize(4) {
		if round%4 == 0 {
			start = crash{fs: vfs.NewCrashableMem()}
		}
		var mu sync.Mutex
		var crashes []crash
		var committed atomic.Int64
		committed.Store(start.committed)
		d, _ := mustOpen(t, small(Options{FS: faulty(start.fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
			mu.Lock()
			defer mu.Unlock()
			if n := committed.Load(); op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
				cfg := vfs.CrashCloneCfg{UnsyncedDataPercent: []int{0, 50, 80, 100}[rng.IntN(4)], RNG: rng}
				if op.Kind == errorfs.OpRemove && strings.Contains(op.Path, "marker.manifest.") {
					// Pebble is switching to a new manifest, which takes several file operations. Simulate extra
					// crashes at this point, each of which keeps a different random part of the unsynced data.
					for range 10 {
						half := vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rng}
						crashes = append(crashes, crash{start.fs.CrashClone(half), op, n})
					}
				}
				crashes = append(crashes, crash{start.fs.CrashClone(cfg), op, n})
			}
			return nil
		}))}))
		for i := range 6 {
			addMessages(t, d, 1, 100+i%2*20_000)
			committed.Add(1)
			if i == 1 || i == 3 {
				flush(t, d)
			}
		}
		noError(t, d.Close())
		for _, c := range crashes {
			d, _, err := Open(reopenOptions(c.fs.CrashClone(vfs.CrashCloneCfg{})))
			if err != nil {
				t.Fatalf("round %d, crash before %+v: %v\n%s", round, c.op, err, c.fs)
			}
			if got := len(seqs(t, d, 1)); got < int(c.committed) {
				t.Errorf("round %d, crash before %+v: found %d of %d messages", round, c.op, got, c.committed)
			}
			noError(t, d.Close())
		}
		start = crashes[rng.IntN(len(crashes))]
	}
}

func TestUnreadableTableIsNotRetriedInABusyLoop(t *testing.T) {
	o := onMem()
	d, _ := mustOpen(t, o)
	flush(t, d)
	// Put this key in a table of its own. Open does not read that table, so Open succeeds even if the table is damaged.
	noError(t, d.pebble.Set([]byte("n"), nil, nil))
	flush(t, d)
	noError(t, d.Close())
	image := imageOf(t, o.FS, "data")
	table, began := image.newest("*.sst"), time.Now()
	d = openForTest(t, image.flipped(table, len(image[table])-3, 0).options(t))
	waitFor(t, func() bool { return d.Metrics().BackgroundErrors >= 4 })
	if took := time.Since(began); took < 2*spaceRetryDelay {
		t.Errorf("4 attempts took %v, want pauses of %v between them", took, spaceRetryDelay)
	}
}
