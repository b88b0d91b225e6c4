package storage

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestCallbacksRunInOrder(t *testing.T) {
	for name, o := range map[string]Options{
		"commit":   {Sync: SyncCommit},
		"interval": {Sync: SyncInterval},
		"never":    {Sync: SyncNever},
		"memory":   {Memory: true},
	} {
		t.Run(name, func(t *testing.T) {
			if !o.Memory {
				o.FS = vfs.NewMem()
			}
			d := openForTest(t, small(o))
			var a commitResults
			const n = 500
			for i := range change.Seq(n) {
				a.submit(d, changeOf(put(ref(1, i+1), make([]byte, 1000))))
			}
			a.all.Wait()
			for i := range n {
				if a.pos[i] != change.Pos(i+1) || a.errs[i] != nil {
					t.Fatalf("commit %d returned position %d, error %v; want consecutive positions and no error", i, a.pos[i], a.errs[i])
				}
			}
			if got := seqs(t, d, 1); len(got) != n {
				t.Errorf("%d messages, want %d", len(got), n)
			}
			if m := d.Metrics(); m.Commits != n || (m.Syncs > 0) == o.Memory {
				t.Errorf("metrics report %d commits and %d fsyncs; want every commit counted, and fsyncs unless the store is in memory", m.Commits, m.Syncs)
			}
		})
	}
}

func TestChangeIsVisibleInCallback(t *testing.T) {
	d := openForTest(t, onMem())
	seen := make(chan error, 1)
	d.Submit(changeOf(put(ref(1, 1), body(1))), func(change.Pos, error) {
		v, err := d.Message(ref(1, 1))
		if string(v) != string(body(1)) {
			err = fmt.Errorf("message reads %q, %v", v, err)
		}
		seen <- err
	})
	if err := <-seen; err != nil {
		t.Error(err)
	}
}

func TestSubmitDoesNotRetainChange(t *testing.T) {
	d := openForTest(t, onMem())
	var a commitResults
	record := make([]byte, 10)
	c := changeOf()
	for i := range change.Seq(100) {
		copy(record, fmt.Sprintf("%010d", i))
		c.Edits = append(c.Edits[:0], put(ref(1, i+1), record))
		a.submit(d, c)
	}
	a.all.Wait()
	var n change.Seq
	err := d.Messages(1, change.Place{}, 0, change.MaxSeq, func(s change.Seq, v []byte) bool {
		if string(v) != fmt.Sprintf("%010d", n) {
			t.Errorf("record %d is %q, want the value at the time of Submit", s, v)
		}
		n++
		return true
	})
	if n != 100 || err != nil {
		t.Errorf("read %d records with error %v, want 100 records", n, err)
	}
}

// Pebble has a separate code path for batches that do not fit in a memtable. Such batches must also survive a crash.
func TestChangeLargerThanAMemTable(t *testing.T) {
	fs := vfs.NewCrashableMem()
	d, _ := mustOpen(t, small(Options{FS: fs}))
	big := make([]byte, 1<<20)
	for i := range change.Seq(5) {
		mustCommit(t, d, put(ref(1, 2*i+1), big), put(ref(1, 2*i+2), body(i)))
	}
	crashed := fs.CrashClone(vfs.CrashCloneCfg{})
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, _ = mustOpen(t, small(Options{FS: crashed}))
	defer d.Close()
	if got := len(seqs(t, d, 1)); got != 10 {
		t.Errorf("%d messages, want 10", got)
	}
}

func TestLargeBatchIsNotRoundedUp(t *testing.T) {
	d, _ := mustOpen(t, small(Options{FS: vfs.NewMem()}))
	defer d.Close()
	const size = 8 << 20
	b, _, err := d.encode(&change.Change{Edits: []change.Edit{put(ref(1, 1), make([]byte, size))}})
	if err != nil {
		t.Fatal(err)
	}
	if got := cap(b.Repr()); got > size+size/8 {
		t.Errorf("the batch for a value of %d bytes has a capacity of %d bytes", size, got)
	}
}

func TestSubmitBlocksWhenThePipelineIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := mustOpen(t, onMem())
		hold, completed := make(chan struct{}), 0
		submitted := 0
		go func() {
			for i := range change.Seq(2 * pipelineDepth) {
				d.Submit(changeOf(put(ref(1, i+1), nil)), func(change.Pos, error) {
					<-hold
					completed++
				})
				submitted++
			}
		}()
		synctest.Wait()
		if submitted != pipelineDepth {
			t.Errorf("%d changes are pending, want %d", submitted, pipelineDepth)
		}
		close(hold)
		synctest.Wait()
		if submitted != 2*pipelineDepth || completed != submitted {
			t.Errorf("%d changes submitted, %d completed; want %d of each", submitted, completed, 2*pipelineDepth)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
}

func TestIntervalSyncRunsOnlyAfterWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfs.NewCrashableMem()
		d, _ := mustOpen(t, Options{FS: fs, Sync: SyncInterval, SyncInterval: time.Minute})
		before := d.Metrics().Syncs
		time.Sleep(time.Hour)
		if got := d.Metrics().Syncs; got != before {
			t.Errorf("%d fsyncs while nothing was committed, want 0", got-before)
		}
		mustCommit(t, d, put(ref(1, 1), body(1)))
		mustCommit(t, d, put(ref(1, 2), body(2)))
		early := fs.CrashClone(vfs.CrashCloneCfg{})
		time.Sleep(time.Minute)
		synctest.Wait()
		deadline := fs.CrashClone(vfs.CrashCloneCfg{})
		if got := d.Metrics().Syncs; got != before+1 {
			t.Errorf("%d fsyncs for one interval, want 1", got-before)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		for _, c := range []struct {
			fs   vfs.FS
			want int
		}{{early, 0}, {deadline, 2}} {
			d, _ := mustOpen(t, Options{FS: c.fs})
			if got := len(seqs(t, d, 1)); got != c.want {
				t.Errorf("%d messages after a crash, want %d", got, c.want)
			}
			if err := d.Close(); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestInvalidChangeFailsDatabase(t *testing.T) {
	d, _ := mustOpen(t, onMem())
	mustCommit(t, d, put(ref(1, 1), body(1)))
	_, err := commit(d, changeOf(change.Edit{Kind: 99}))
	if !errors.Is(err, change.ErrStopped) || !strings.Contains(err.Error(), "unknown kind") {
		t.Errorf("commit of an invalid change returned %v, want ErrStopped for an unknown edit kind", err)
	}
	<-d.Failed()
	if _, again := commit(d, changeOf(put(ref(1, 2), body(2)))); again != err {
		t.Errorf("a commit after the failure returned %v, want the same error as the failed commit", again)
	}
	if got := seqs(t, d, 1); !slices.Equal(got, []change.Seq{1}) {
		t.Errorf("got messages %v, want the committed ones to remain readable", got)
	}
	if got := d.Close(); !errors.Is(got, change.ErrStopped) {
		t.Errorf("Close returned %v, want ErrStopped", got)
	}
	// Although Close returned an error, it must have released the directory lock, because no goroutine was stuck in
	// Pebble. Check this by reopening the database.
	d, boot := mustOpen(t, d.opts)
	defer d.Close()
	if boot.Clean {
		t.Error("Boot.Clean is true after a failure")
	}
}

// failNth injects file system errors. After set(true), the first n-1 matching write operations succeed, and all later
// ones fail.
type failNth struct {
	match func(errorfs.Op) bool
	n     int
	err   error

	mu   sync.Mutex
	on   bool
	seen int
}

func newFailNth(n int, err error, match func(errorfs.Op) bool) *failNth {
	return &failNth{match: match, n: n, err: err}
}

func (f *failNth) String() string { return "failNth" }

func (f *failNth) set(on bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.on = on
}

// failing reports whether an error has been injected.
func (f *failNth) failing() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.seen >= f.n
}

func (f *failNth) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite || op.Kind == errorfs.OpRemove || op.Kind == errorfs.OpFilePreallocate || !f.match(op) {
		return nil
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.on {
		return nil
	}
	f.seen++
	if f.seen >= f.n {
		return f.err
	}
	return nil
}

func logOrManifest(op errorfs.Op) bool {
	return strings.HasSuffix(op.Path, ".log") || strings.Contains(op.Path, "MANIFEST") ||
		strings.Contains(op.Path, "marker.") || op.Path == "data"
}

// A change must not be reported as committed after a file operation on the WAL or manifest has failed.
//
// The first run fails the first operation, the second run fails the second, and so on. This covers create, write,
// fsync, close and rotate. With -short, only every fifth operation is tested.
func TestFailedLogNeverReportsACommit(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	for name, c := range map[string]struct{ together, minFailures int }{
		"one at a time": {1, 190},
		"pipelined":     {pipelineDepth, 40},
	} {
		t.Run(name, func(t *testing.T) {
			failures, step := 0, 1
			if testing.Short() {
				// Writes and fsyncs alternate. The step is odd, so that failures still hit both kinds of operation.
				step = 5
			}
			for n := 1; failsAt(t, n, c.together); n += step {
				failures++
			}
			if failures < c.minFailures/step {
				t.Errorf("only %d failures were injected, too few for a meaningful test", failures)
			}
		})
	}
}

// failsAt commits 100 changes and makes the nth file operation on the WAL or manifest fail. It returns false if there
// were fewer than n such operations.
func failsAt(t *testing.T, n, together int) bool {
	fs := vfs.NewCrashableMem()
	inject := newFailNth(n, errors.New("injected"), logOrManifest)
	d, _ := mustOpen(t, small(Options{FS: faulty(fs, inject)}))
	inject.set(true)
	var a commitResults
	for i := range change.Seq(100) {
		a.submit(d, changeOf(put(ref(1, i+1), make([]byte, 2000))))
		if (int(i)+1)%together == 0 {
			a.all.Wait()
		}
	}
	a.all.Wait()
	failed := d.Err() != nil
	_, err := commit(d, changeOf())
	if failed && !errors.Is(err, change.ErrStopped) {
		t.Errorf("n=%d: commit after the failure returned %v, want ErrStopped", n, err)
	}
	good := checkFailedResults(t, n, &a)
	crashed := fs.CrashClone(vfs.CrashCloneCfg{})
	if err := d.Close(); failed && err == nil {
		t.Errorf("n=%d: Close did not report the failure", n)
	}
	checkSurvivors(t, n, crashed, good)
	return inject.failing()
}

// checkFailedResults checks that no success follows an error, and returns the number of successes.
func checkFailedResults(t *testing.T, n int, a *commitResults) int {
	t.Helper()
	good := len(a.errs)
	for i, err := range a.errs {
		if err != nil && good == len(a.errs) {
			good = i
		}
		if err == nil && i > good {
			t.Errorf("n=%d: change %d was committed after a failure", n, i)
		}
	}
	return good
}

func checkSurvivors(t *testing.T, n int, fs vfs.FS, committed int) {
	t.Helper()
	d, _ := mustOpen(t, small(Options{FS: fs}))
	defer d.Close()
	got := seqs(t, d, 1)
	if len(got) < committed {
		t.Errorf("n=%d: %d messages survived the crash, want at least the %d committed", n, len(got), committed)
	}
	for i, s := range got {
		if s != change.Seq(i+1) {
			t.Errorf("n=%d: the message at index %d has sequence number %d, want %d", n, i, s, i+1)
			return
		}
	}
}

func TestFailedFsyncStopsTheNodeUnderEachPolicy(t *testing.T) {
	for _, policy := range []SyncPolicy{SyncCommit, SyncInterval, SyncNever} {
		inject := newFailNth(1, errors.New("injected"), func(op errorfs.Op) bool {
			return strings.HasSuffix(op.Path, ".log") && op.Kind == errorfs.OpFileSyncData
		})
		d, _ := mustOpen(t, small(Options{FS: faulty(vfs.NewMem(), inject), Sync: policy}))
		inject.set(true)
		for i := change.Seq(1); ; i++ {
			if _, err := commit(d, changeOf(put(ref(1, i), make([]byte, 2000)))); err != nil {
				break
			}
		}
		<-d.Failed()
		if err := d.Close(); !errors.Is(err, change.ErrStopped) || !strings.Contains(err.Error(), "fsync") {
			t.Errorf("policy %d: close returned %v, want ErrStopped caused by fsync", policy, err)
		}
	}
}

func TestFailedTableWriteStopsTheNode(t *testing.T) {
	inject := newFailNth(1, errors.New("injected"), func(op errorfs.Op) bool { return strings.HasSuffix(op.Path, ".sst") })
	d, _ := mustOpen(t, small(Options{FS: faulty(vfs.NewMem(), inject)}))
	inject.set(true)
	var last error
	for i := change.Seq(1); last == nil; i++ {
		_, last = commit(d, changeOf(put(ref(1, i), make([]byte, 2000))))
	}
	if !errors.Is(last, change.ErrStopped) || !strings.Contains(last.Error(), ".sst") {
		t.Errorf("the last commit returned %v, want ErrStopped naming the table file", last)
	}
	if err := d.Close(); !errors.Is(err, change.ErrStopped) {
		t.Errorf("Close returned %v, want ErrStopped", err)
	}
}

// Close must not leak goroutines.
func TestNothingRunsAfterClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// synctest fails the test if any goroutine remains.
		d, _ := mustOpen(t, small(Options{FS: vfs.NewMem(), Sync: SyncInterval}))
		for i := range change.Seq(200) {
			mustCommit(t, d, put(ref(1, i+1), make([]byte, 2000)))
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
		runtime.Gosched()
	})
}
