package storage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// fullDisk returns an error injector. After set(true), it fails write operations on files with the given suffix. If
// kinds is not empty, only those kinds of operation fail.
func fullDisk(err error, suffix string, kinds ...errorfs.OpKind) *failNth {
	return newFailNth(1, err, func(op errorfs.Op) bool {
		return strings.HasSuffix(op.Path, suffix) && (len(kinds) == 0 || slices.Contains(kinds, op.Kind))
	})
}

func TestLogWaitsForSpace(t *testing.T) {
	for _, errno := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE} {
		synctest.Test(t, func(t *testing.T) {
			fs := vfs.NewCrashableMem()
			full := fullDisk(errno, ".log", errorfs.OpFileWrite, errorfs.OpCreate, errorfs.OpReuseForWrite)
			d, _ := mustOpen(t, small(Options{FS: faulty(fs, full)}))
			mustCommit(t, d, put(ref(1, 1), body(1)))
			full.set(true)
			var a commitResults
			for i := change.Seq(2); i <= 4; i++ {
				a.submit(d, changeOf(put(ref(1, i), body(i))))
			}
			time.Sleep(10 * time.Second)
			if len(a.pos) != 0 || d.Err() != nil {
				t.Errorf("%d commits completed on a full disk, err=%v; want commits to wait without an error",
					len(a.pos), d.Err())
			}
			if n := d.Metrics().SpaceWaits; n < 90 || n > 110 {
				t.Errorf("%d retries in 10 s, want about 100", n)
			}
			full.set(false)
			a.all.Wait()
			for i, err := range a.errs {
				if err != nil {
					t.Errorf("commit %d failed: %v", i, err)
				}
			}
			crashed := fs.CrashClone(vfs.CrashCloneCfg{})
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			d, _ = mustOpen(t, Options{FS: crashed})
			if got := seqs(t, d, 1); !slices.Equal(got, []change.Seq{1, 2, 3, 4}) {
				t.Errorf("unexpected messages: %v", got)
			}
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// When flushes fail for lack of space, commits must continue until all memtables are full. They must then wait until
// space is freed.
//
// Pebble starts a new WAL file with each new memtable. The test therefore also covers switching to a new WAL file while
// flushes are failing.
func TestFlushWithoutSpaceStallsAndResumes(t *testing.T) {
	tier.NoRace(t)
	for _, kind := range []errorfs.OpKind{errorfs.OpCreate, errorfs.OpFileWrite, errorfs.OpFileSync} {
		synctest.Test(t, func(t *testing.T) {
			full := fullDisk(syscall.ENOSPC, ".sst", kind, kind+1)
			d, _ := mustOpen(t, small(Options{FS: faulty(vfs.NewMem(), full)}))
			full.set(true)
			const n = 400
			var a commitResults
			go func() {
				for i := range change.Seq(n) {
					a.submit(d, changeOf(put(ref(1, i+1), make([]byte, 2000))))
				}
			}()
			time.Sleep(20 * time.Second)
			a.mu.Lock()
			stalledAt := len(a.errs)
			a.mu.Unlock()
			if stalledAt == 0 || stalledAt == n {
				t.Errorf("%d commits completed, want writes to continue until the memtables are full", stalledAt)
			}
			if e := d.Metrics().BackgroundErrors; e == 0 || e > 201 {
				t.Errorf("%d retries in 20 s, want periodic retries without a busy loop", e)
			}
			full.set(false)
			time.Sleep(10 * time.Second)
			a.all.Wait()
			if got := len(seqs(t, d, 1)); got != n || d.Err() != nil {
				t.Errorf("%d messages, want %d; %v", got, n, d.Err())
			}
			if err := d.Close(); err != nil {
				t.Error(err)
			}
		})
	}
}

// If a commit is waiting for disk space when Close is called, the commit fails and Close returns.
func TestCloseDoesNotWaitForSpace(t *testing.T) {
	full := fullDisk(syscall.ENOSPC, ".log", errorfs.OpFileWrite)
	d, _ := mustOpen(t, small(Options{FS: faulty(vfs.NewMem(), full)}))
	full.set(true)
	var a commitResults
	a.submit(d, changeOf(put(ref(1, 1), body(1))))
	if err := d.Close(); !errors.Is(err, change.ErrStopped) || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("close returned %v, want ErrStopped and ENOSPC", err)
	}
	a.all.Wait()
	if !errors.Is(a.errs[0], change.ErrStopped) {
		t.Errorf("unexpected commit result: %v", a.errs[0])
	}
}

// Close returns even if the memtables are full and cannot be flushed.
func TestCloseOfAStalledNodeIsBounded(t *testing.T) {
	full := fullDisk(syscall.ENOSPC, ".sst")
	d, _ := mustOpen(t, small(Options{FS: faulty(vfs.NewMem(), full)}))
	d.drainWait = 10 * time.Millisecond
	full.set(true)
	var a commitResults
	go func() {
		for i := change.Seq(1); d.Err() == nil; i++ {
			a.submit(d, changeOf(put(ref(1, i), make([]byte, 2000))))
		}
	}()
	for d.Metrics().WriteStalls == 0 {
		runtime.Gosched()
	}
	if err := d.Close(); !errors.Is(err, change.ErrStopped) || !strings.Contains(err.Error(), "stalled") {
		t.Errorf("close returned %v, want ErrStopped caused by stalled commits", err)
	}
}

func TestWatermarkCrossingsAreReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const total = 1 << 30
		fs := vfs.NewMem()
		free := func(n uint64) {
			fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: n, TotalBytes: total, UsedBytes: total - n})
		}
		var reported []string
		var mu sync.Mutex
		free(500 << 20)
		d, _ := mustOpen(t, Options{FS: fs, MinFreeBytes: 10 << 20, OnDisk: func(full bool, n uint64) {
			mu.Lock()
			defer mu.Unlock()
			reported = append(reported, fmt.Sprint(full, n>>20))
		}})
		expect := func(step string, want ...string) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			if !slices.Equal(reported, want) {
				t.Errorf("%s: OnDisk reported %v, want %v", step, reported, want)
			}
		}
		expect("plenty")
		free(9 << 20)
		time.Sleep(time.Minute)
		expect("nobody writes")
		mustCommit(t, d, put(ref(1, 1), body(1)))
		expect("full", "true 9")
		if !d.Metrics().DiskFull {
			t.Error("the metrics do not reflect the disk state")
		}
		free(11 << 20)
		time.Sleep(time.Minute)
		expect("hardly more", "true 9")
		free(20 << 20)
		time.Sleep(time.Second)
		expect("space freed externally", "true 9", "false 20")
		free(1 << 20)
		mustCommit(t, d, put(ref(1, 2), body(2)))
		time.Sleep(2 * time.Second)
		mustCommit(t, d, put(ref(1, 3), body(3)))
		expect("full again", "true 9", "false 20", "true 1")
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestWatermarkIsTheSmallerOfBytesAndFraction(t *testing.T) {
	o := Options{}.withDefaults()
	for _, c := range []struct{ total, want uint64 }{{1 << 40, 5 << 30}, {10 << 30, 512 << 20}, {1 << 30, 144 << 20}, {64 << 20, 16 << 20}} {
		if got := o.watermark(c.total); got != c.want {
			t.Errorf("watermark for a disk of %d bytes = %d, want %d", c.total, got, c.want)
		}
	}
}

func TestLiveLogIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		o := onMem()
		o.Profile = Profile{MemTableBytes: 16 << 20, MaxLiveLogBytes: 1 << 20}
		d, _ := mustOpen(t, o)
		limit := uint64(0)
		for i := range change.Seq(400) {
			mustCommit(t, d, put(ref(1, i+1), make([]byte, 20_000)))
			synctest.Wait()
			limit = max(limit, d.Metrics().LiveLogBytes)
		}
		if limit > 1<<20+1<<19 {
			t.Errorf("the live WAL grew to %d bytes, want at most 1.5 MiB", limit)
		}
		if d.Metrics().Flushes == 0 {
			t.Error("nothing was flushed")
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestExplicitWatermarkIsUsed(t *testing.T) {
	o := Options{MinFreeBytes: 1 << 20}.withDefaults()
	if got := o.watermark(64 << 20); got != 1<<20 {
		t.Errorf("watermark = %d, want 1 MiB", got)
	}
}

// While writes fail with ENOSPC, the disk counts as full even if the file system reports free space. The space may be
// free only briefly, because a failing compaction repeatedly fills the disk and then deletes its output.
func TestDiskIsFullWhileWritesFindNoSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 30, TotalBytes: 2 << 30})
		full := fullDisk(syscall.ENOSPC, ".log", errorfs.OpFileWrite)
		d, _ := mustOpen(t, small(Options{FS: faulty(fs, full)}))
		full.set(true)
		var a commitResults
		a.submit(d, changeOf(put(ref(1, 1), body(1))))
		time.Sleep(10 * time.Second)
		if !d.Metrics().DiskFull {
			t.Error("the disk is not reported full while the WAL waits for space")
		}
		full.set(false)
		time.Sleep(time.Second)
		if !d.Metrics().DiskFull {
			t.Error("the disk-full state cleared too early")
		}
		time.Sleep(5 * time.Second)
		if d.Metrics().DiskFull {
			t.Error("the disk-full state never cleared")
		}
		a.all.Wait()
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// When disk space is low, compactions run only occasionally. This leaves the remaining space for the WAL and for
// flushes.
func TestCompactionsLeaveSpaceForLogAndFlushes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		free := func(n uint64) { fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: n, TotalBytes: 1 << 30}) }
		var mu sync.Mutex
		outputs := 0
		d, _ := mustOpen(t, small(Options{MinFreeBytes: 100 << 20, MinFreeFraction: 0.5, FS: &countingFS{FS: fs, create: func(category vfs.DiskWriteCategory) {
			mu.Lock()
			defer mu.Unlock()
			if category == "pebble-compaction" {
				outputs++
			}
		}}}))
		free(10 << 20)
		for i := range change.Seq(2000) {
			mustCommit(t, d, put(ref(change.QID(i%7), i+1), make([]byte, 2000)))
		}
		mu.Lock()
		if outputs > 2 {
			t.Errorf("compactions wrote %d tables despite low disk space, want at most 2", outputs)
		}
		before := outputs
		mu.Unlock()
		if d.Metrics().Flushes < 20 {
			t.Errorf("got %d flushes, want flushing to continue", d.Metrics().Flushes)
		}
		free(1 << 30)
		for i := range change.Seq(500) { // write more, so that there is certainly something left to compact
			mustCommit(t, d, put(ref(change.QID(i%7), 2001+i), make([]byte, 2000)))
		}
		time.Sleep(10 * time.Second)
		mu.Lock()
		if outputs == before {
			t.Error("compactions did not resume after space was freed")
		}
		mu.Unlock()
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// countingFS is a file system that runs a callback each time a file is created.
type countingFS struct {
	vfs.FS
	create func(vfs.DiskWriteCategory)
}

func (f *countingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	f.create(category)
	return f.FS.Create(name, category)
}

// Deleted data takes up disk space until the deletion is flushed. On a full disk, the database therefore flushes
// without waiting for the memtable to fill.
func TestFullDiskFlushesEarly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 1 << 30})
		d, _ := mustOpen(t, Options{FS: fs})
		for i := range change.Seq(200) {
			mustCommit(t, d, put(ref(1, i+1), make([]byte, 20_000)))
			synctest.Wait()
		}
		if n := d.Metrics().LiveLogBytes; n > 1<<20+1<<19 {
			t.Errorf("the WAL holds %d unflushed bytes on a full disk, want an early flush", n)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Flushes are normally triggered by writes. On a full disk, deletes must be flushed even if no more writes follow.
func TestFullDiskFlushesTheLastDeletes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewMem()
		fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 20, TotalBytes: 1 << 30})
		d, _ := mustOpen(t, Options{FS: fs})
		mustCommit(t, d, put(ref(1, 1), make([]byte, 1000)))
		mustCommit(t, d, drop(ref(1, 1)))
		time.Sleep(2 * fullFlushDelay)
		synctest.Wait()
		if n := d.Metrics().LiveLogBytes; n > 0 {
			t.Errorf("%d WAL bytes are not flushed, want 0", n)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

// Compactions are normally triggered by new table files. On a full disk, the space of deleted data must be reclaimed
// even if no more tables are written.
func TestFullDiskReclaimsDeletedData(t *testing.T) {
	record := make([]byte, 100<<10)
	one := func(i int) change.Ref { return ref(change.QID(1+i%3), change.Seq(i+1)) }
	delayed := func(i int) change.Ref {
		return change.Ref{QID: 1, Place: change.Place{Kind: change.PlaceDelayed, N: 7}, Seq: change.Seq(i + 1)}
	}
	epoch := func(i int) change.Ref { return change.Ref{QID: change.QID(i + 1), Seq: change.Seq(i + 1)} }
	for name, edits := range map[string]struct{ put, drop func(i int) change.Edit }{
		"messages":         {func(i int) change.Edit { return put(one(i), record) }, func(i int) change.Edit { return drop(one(i)) }},
		"delayed messages": {func(i int) change.Edit { return put(delayed(i), record) }, func(i int) change.Edit { return drop(delayed(i)) }},
		"queues": {func(i int) change.Edit { return put(one(i), record) }, func(i int) change.Edit {
			return change.Edit{Kind: change.EditReapQueue, Ref: one(i)}
		}},
		"bodies": {func(i int) change.Edit { return change.Edit{Kind: change.EditPutBody, Ref: epoch(i), Value: record} }, func(i int) change.Edit {
			return change.Edit{Kind: change.EditReapSegments, Ref: epoch(i)}
		}},
	} {
		t.Run(name, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { emptyOnFullDisk(t, edits.put, edits.drop) }) })
	}
}

func emptyOnFullDisk(t *testing.T, put, drop func(i int) change.Edit) {
	const messages = 30
	fs := vfs.NewMem()
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 1 << 30, TotalBytes: 1 << 30})
	d, _ := mustOpen(t, Options{FS: fs, MinFreeBytes: 100 << 20, MinFreeFraction: 0.5})
	for i := range messages {
		mustCommit(t, d, put(i))
	}
	fs.TestingSetDiskUsage(vfs.DiskUsage{AvailBytes: 50 << 20, TotalBytes: 1 << 30})
	d.watch.wake()
	time.Sleep(2 * fullFlushDelay) // wait for the messages to be flushed
	if !d.Metrics().DiskFull {
		t.Fatal("the disk is not full")
	}
	for i := range messages {
		mustCommit(t, d, drop(i))
	}
	time.Sleep(4 * reclaimDelay)
	synctest.Wait()
	if m := d.Metrics(); m.TombstoneCount > 0 || m.Compactions == 0 {
		t.Errorf("after %d compactions, %d tombstones remain; want at least one compaction and no tombstones",
			m.Compactions, m.TombstoneCount)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

// The keySpans type remembers one range of deleted keys per queue, to be compacted later. To bound the number of
// ranges, it merges the ranges of queues with neighboring IDs. The test checks that the merged ranges still cover every
// deleted key.
func TestReclaimSpansAreBounded(t *testing.T) {
	const queues = 5 * maxReclaimSpans
	var s keySpans
	key := func(q int) []byte { return appendMessageKey(nil, ref(change.QID(q), 1)) }
	for q := range queues {
		s.add(uint64(q), keySpan{key(q), key(q)})
	}
	if n := len(s.spans); n > maxReclaimSpans || n < maxReclaimSpans/4 {
		t.Errorf("tracking %d spans, want between maxReclaimSpans/4 and maxReclaimSpans", n)
	}
	for q := range queues {
		span := s.spans[spanID{spaceMessage, uint64(q) >> s.shift}]
		if bytes.Compare(span.first, key(q)) > 0 || bytes.Compare(key(q), span.last) > 0 {
			t.Fatalf("the key of queue %d is outside the key range recorded for that queue", q)
		}
	}
}

// The WAL file is filled with zeros ahead of the writes. A commit then does not change the file's size, so fsync has no
// file metadata to write.
func TestWALIsPreallocated(t *testing.T) {
	fs := vfs.NewMem()
	d, _ := mustOpen(t, Options{FS: fs})
	sizes := func() (out []int64) {
		t.Helper()
		names, err := fs.List("data")
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			if !strings.HasSuffix(name, ".log") {
				continue
			}
			info, err := fs.Stat(fs.PathJoin("data", name))
			if err != nil {
				t.Fatal(err)
			}
			out = append(out, info.Size())
		}
		return out
	}
	mustCommit(t, d, put(ref(1, 1), body(1)))
	before := sizes()
	if len(before) != 1 || before[0] != logAheadBytes {
		t.Errorf("after a small commit, the WAL files have the sizes %d, want a single file of %d bytes", before, logAheadBytes)
	}
	for i := change.Seq(2); i <= 100; i++ {
		mustCommit(t, d, put(ref(1, i), body(i)))
	}
	if after := sizes(); !slices.Equal(after, before) {
		t.Errorf("WAL files grew from %d to %d bytes although the writes fit in preallocated space", before, after)
	}
	mustCommit(t, d, put(ref(1, 101), make([]byte, 3*logAheadBytes)))
	large := false
	for _, n := range sizes() {
		large = large || n == 4*logAheadBytes
	}
	if !large {
		t.Errorf("after a large commit, the WAL file sizes are %d, want one file of %d bytes", sizes(), 4*logAheadBytes)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
}

func TestWholeStoreIsCompactedInSteps(t *testing.T) {
	d := openForTest(t, onMem())
	for seq := range change.Seq(3) {
		key := appendMessageKey(nil, ref(1, seq+1))
		if err := errors.Join(d.pebble.Set(key, nil, nil), d.pebble.Compact(t.Context(), key, append(key, 0), false)); err != nil {
			t.Fatal(err)
		}
	}
	r := reclaimer{db: d}
	r.recordAll()
	spans := slices.Collect(maps.Values(r.take().spans))
	for seq := range change.Seq(3) {
		key := appendMessageKey(nil, ref(1, seq+1))
		covers := func(s *keySpan) bool { return bytes.Compare(s.first, key) <= 0 && bytes.Compare(key, s.last) <= 0 }
		if len(spans) < 2 || !slices.ContainsFunc(spans, covers) {
			t.Errorf("got %d key ranges to compact, want at least two, one of which contains the key %x", len(spans), key)
		}
	}
}
