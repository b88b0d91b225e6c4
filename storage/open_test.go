package storage

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestOpenCreatesPrivateDirectory(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "a", "b")
	openForTest(t, Options{Dir: dir})
	info, err := os.Stat(dir)
	if err != nil {
		t.Fatal(err)
	}
	if got := info.Mode().Perm(); got != 0o700 {
		t.Errorf("mode %o, want 700", got)
	}
}

// Each run injects an error into a different write operation of Open. The next Open must succeed and lose no
// messages. The test covers both a new database and one with a WAL to replay.
func TestOpenNeverHidesAFailure(t *testing.T) {
	tier.NoRace(t)
	used := vfs.NewCrashableMem()
	d, _ := mustOpen(t, small(Options{FS: used}))
	for i := range change.Seq(50) {
		mustCommit(t, d, put(ref(1, i+1), make([]byte, 2000)))
	}
	for name, fs := range map[string]*vfs.MemFS{"new": vfs.NewCrashableMem(), "used": used} {
		failures := 0
		for n := 1; ; n++ {
			fs := fs.CrashClone(vfs.CrashCloneCfg{})
			inject := newFailNth(n, errors.New("injected"), func(errorfs.Op) bool { return true })
			inject.set(true)
			o := small(Options{FS: faulty(fs, inject), Dir: "data", Logger: quiet()})
			d, _, err := Open(o)
			inject.set(false)
			crashed := fs.CrashClone(vfs.CrashCloneCfg{})
			if err != nil {
				failures++
			} else if err := d.Close(); err != nil && !errors.Is(err, change.ErrStopped) {
				t.Errorf("%s, n=%d: close: %v", name, n, err)
			}
			// The failed Open may have left a partially created database. The next Open must still succeed.
			again, _, openErr := Open(small(Options{FS: crashed, Dir: "data", Logger: quiet()}))
			if openErr != nil {
				t.Errorf("%s, n=%d: the first Open returned %v and the second %v; want the second to succeed",
					name, n, err, openErr)
				continue
			}
			if got := len(seqs(t, again, 1)); name == "used" && got != 50 {
				t.Errorf("%s, n=%d: found %d messages after reopening, want 50", name, n, got)
			}
			if err := again.Close(); err != nil {
				t.Error(err)
			}
			if !inject.failing() {
				break
			}
		}
		if failures < 20 {
			t.Errorf("%s: only %d opens failed, want at least 20", name, failures)
		}
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

func TestCleanOnlyAfterClose(t *testing.T) {
	fs := vfs.NewCrashableMem()
	d, boot := mustOpen(t, Options{FS: fs})
	if !boot.Clean {
		t.Error("Boot.Clean is false for a new database")
	}
	running := fs.CrashClone(vfs.CrashCloneCfg{})
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	closed := fs.CrashClone(vfs.CrashCloneCfg{})

	d, boot = mustOpen(t, Options{FS: running})
	if boot.Clean {
		t.Error("Boot.Clean is true after a crash")
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, boot = mustOpen(t, Options{FS: closed})
	if !boot.Clean {
		t.Error("Boot.Clean is false after Close")
	}
	reopened := closed.CrashClone(vfs.CrashCloneCfg{})
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, boot = mustOpen(t, Options{FS: reopened})
	defer d.Close()
	if boot.Clean {
		t.Error("Open did not remove the previous clean-shutdown marker")
	}
}

func TestPositionAndTimeSurviveReopen(t *testing.T) {
	fs := vfs.NewMem()
	d, boot := mustOpen(t, Options{FS: fs})
	if boot.LastTime != 0 {
		t.Errorf("LastTime of a new database = %d, want 0", boot.LastTime)
	}
	for want := change.Pos(1); want <= 3; want++ {
		pos, err := commit(d, &change.Change{Time: 1_700_000_000_000 + int64(want), Edits: []change.Edit{put(ref(1, change.Seq(want)), body(1))}})
		if pos != want || err != nil {
			t.Fatalf("position %d, %v; want %d", pos, err, want)
		}
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	d, boot = mustOpen(t, Options{FS: fs})
	defer d.Close()
	if boot.LastTime != 1_700_000_000_003 {
		t.Errorf("LastTime after reopening = %d, want the time of the last commit", boot.LastTime)
	}
	if pos := mustCommit(t, d); pos != 4 {
		t.Errorf("position %d after a reopen, want 4", pos)
	}
}

func TestForeignDatabaseIsRefused(t *testing.T) {
	fs := vfs.NewMem()
	p, err := pebble.Open("data", &pebble.Options{FS: fs, Logger: pebbleLogger{log: quiet()}})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(p.Set([]byte("k"), nil, pebble.Sync), p.Close()); err != nil {
		t.Fatal(err)
	}
	if _, _, err := Open(Options{FS: fs, Dir: "data", Logger: quiet()}); !errors.Is(err, ErrForeign) {
		t.Errorf("Open returned %v, want ErrForeign", err)
	}
}

func TestDirectoryInUseIsRefused(t *testing.T) {
	for _, o := range []Options{{Dir: t.TempDir()}, onMem()} {
		d, _ := mustOpen(t, o)
		again := d.opts
		if _, _, err := Open(again); !errors.Is(err, ErrLocked) {
			t.Errorf("second open: %v, want ErrLocked", err)
		}
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
		d, _ = mustOpen(t, again)
		if err := d.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// The test opens a database and then runs its own binary as a second process, which tries to open the same directory.
func TestDirectoryInUseByAnotherProcessIsRefused(t *testing.T) {
	const variable = "STORAGE_TEST_LOCKED_DIR"
	if dir := os.Getenv(variable); dir != "" {
		if _, _, err := Open(Options{Dir: dir, Logger: quiet()}); !errors.Is(err, ErrLocked) {
			t.Errorf("got %v, want ErrLocked", err)
		}
		return
	}
	dir := t.TempDir()
	openForTest(t, Options{Dir: dir})
	cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), variable+"="+dir)
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("the test subprocess did not pass: %v\n%s", err, out)
	}
}

func TestOptionsOutOfRangeAreRefused(t *testing.T) {
	for _, o := range []Options{
		{},
		{Dir: "d", Sync: 3},
		{Dir: "d", SyncInterval: -1},
		{Dir: "d", Profile: Profile{MaxMemTables: 1}},
		{Dir: "d", MinFreeFraction: 1},
	} {
		o.FS = vfs.NewMem()
		if d, _, err := Open(o); err == nil {
			t.Errorf("invalid options %+v were accepted", o)
			d.Close()
		}
	}
}

func TestMemTablesFitASmallDisk(t *testing.T) {
	for _, c := range []struct {
		total uint64
		want  int
	}{{1 << 40, 40 << 20}, {4 << 30, 40 << 20}, {2 << 30, 32 << 20}, {256 << 20, 4 << 20}, {16 << 20, 1 << 20}} {
		p := DefaultProfile()
		p.fitDisk(c.total)
		if p.MemTableBytes != c.want {
			t.Errorf("memtable size for a disk of %d bytes = %d, want %d", c.total, p.MemTableBytes, c.want)
		}
	}
	p := Profile{MemTableBytes: 64 << 10}
	p.fitDisk(1 << 20)
	if p.MemTableBytes != 64<<10 {
		t.Errorf("MemTableBytes after fitDisk = %d, want it unchanged at 64 KiB", p.MemTableBytes)
	}
}

func TestReadsAfterCloseAreRefused(t *testing.T) {
	d, _ := mustOpen(t, onMem())
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := d.Message(ref(1, 1)); !errors.Is(err, change.ErrStopped) {
		t.Errorf("Message after Close returned %v, want ErrStopped", err)
	}
	if err := d.Names("", "", func(string, change.QID) bool { return true }); !errors.Is(err, change.ErrStopped) {
		t.Errorf("Names after Close returned %v, want ErrStopped", err)
	}
	if _, err := d.Checkpoint("copy"); !errors.Is(err, change.ErrStopped) {
		t.Errorf("Checkpoint after Close returned %v, want ErrStopped", err)
	}
	if _, err := commit(d, changeOf(put(ref(1, 1), nil))); !errors.Is(err, change.ErrStopped) {
		t.Errorf("Submit after Close returned %v, want ErrStopped", err)
	}
	_ = d.Metrics()
}

func TestCloseWaitsForActiveReads(t *testing.T) {
	d, _ := mustOpen(t, onMem())
	mustCommit(t, d, put(ref(1, 1), body(1)), put(ref(1, 2), body(2)))
	closed := make(chan error, 1)
	var n int
	err := d.Messages(1, change.Place{}, 0, change.MaxSeq, func(s change.Seq, record []byte) bool {
		n++
		if n == 1 {
			go func() { closed <- d.Close() }()
			// Poll until new reads fail, which shows that Close is waiting for the current read.
			for {
				if _, err := d.Message(ref(1, 1)); errors.Is(err, change.ErrStopped) {
					break
				}
			}
		}
		if string(record) != string(body(s)) {
			t.Errorf("message %d has the wrong record %q", s, record)
		}
		return true
	})
	if n != 2 || err != nil {
		t.Errorf("the scan visited %d messages with error %v, want 2 messages", n, err)
	}
	if err := <-closed; err != nil {
		t.Error(err)
	}
}
