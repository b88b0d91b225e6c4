package storage

import (
	"bytes"
	"errors"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
)

// One bit of a table file is flipped. Reading a message from the damaged block returns ErrCorrupt, but the messages in
// other blocks remain readable.
func TestUnreadableTableIsCorrupt(t *testing.T) {
	tier.Integration(t)
	dir := t.TempDir()
	d, _ := mustOpen(t, Options{Dir: dir, Sync: SyncNever})
	const n = 500
	noise := rand.NewChaCha8([32]byte{})
	for i := range change.Seq(n) {
		record := make([]byte, 1000)
		_, _ = noise.Read(record)
		mustCommit(t, d, put(ref(1, i+1), record))
	}
	flush(t, d)
	compactAll(t, d)
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	tables, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	if err != nil || len(tables) == 0 {
		t.Fatal(tables, err)
	}
	for _, name := range tables {
		if info, err := os.Stat(name); err == nil && info.Size() > n*500 {
			flipByte(t, name, int(info.Size()/2))
		}
	}

	var logged bytes.Buffer
	d, _ = mustOpen(t, Options{Dir: dir, Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	defer func() {
		_ = d.Close()
		if strings.Contains(logged.String(), "carrier") || strings.Contains(logged.String(), `\n`) {
			t.Errorf("the log has a line break or Pebble's internal marker in an error: %s", &logged)
		}
	}()
	before := d.Metrics().Corruptions
	walked := 0
	err = d.Messages(1, change.Place{}, 0, change.MaxSeq, func(change.Seq, []byte) bool { walked++; return true })
	if !errors.Is(err, change.ErrCorrupt) || walked == 0 {
		t.Errorf("scan ended after %d messages with %v, want ErrCorrupt", walked, err)
	}
	lost := 0
	// Read only a sample, because Pebble is slow to diagnose a corrupt block.
	for i := change.Seq(1); i <= n; i += 20 {
		v, err := d.Message(ref(1, i))
		switch {
		case errors.Is(err, change.ErrCorrupt):
			lost++
			if strings.ContainsAny(err.Error(), "\n<") {
				t.Errorf("error %q has a line break or Pebble's internal marker", err)
			}
		case err != nil || len(v) != 1000:
			t.Errorf("reading message %d returned %d bytes, error %v; want 1000 bytes", i, len(v), err)
		}
	}
	if lost == 0 || lost > 3 {
		t.Errorf("%d of %d messages are lost, want only one block's worth", lost, n/20)
	}
	if got := d.Metrics().Corruptions; got <= before {
		t.Errorf("%d corruptions counted, want at least 1", got-before)
	}
	if d.Err() != nil {
		t.Errorf("reading a corrupt block marked the whole database as failed: %v", d.Err())
	}
	mustCommit(t, d, put(ref(2, n+1), body(1)))
}

func flipByte(t *testing.T, name string, at int) {
	t.Helper()
	b, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	b[at] ^= 0x40
	if err := os.WriteFile(name, b, 0o600); err != nil {
		t.Fatal(err)
	}
}

// Malformed keys and values are reported as ErrCorrupt.
func TestUnreadableRecordsAreCorrupt(t *testing.T) {
	d := openForTest(t, onMem())
	for key, value := range map[string]string{
		string(appendStateKey(nil, ref(1, 1))):   "\x02",
		string(appendQID(nil, spaceReap, 1))[:2]: "\x01",
		"nname":                                  "\x01short",
		"x\x00":                                  "\x01",
		string(appendQID(nil, spaceLane, 1)) + "\x07":    "\x01",
		string(appendQID(nil, spaceDelayed, 1)) + "\x07": "\x01",
	} {
		if err := d.pebble.Set([]byte(key), []byte(value), pebble.Sync); err != nil {
			t.Fatal(err)
		}
	}
	_, _, stateErr := d.State(ref(1, 1))
	_, nameErr := d.QueueID("name")
	_, _, dedupErr := d.DedupFrom()
	for what, err := range map[string]error{
		"State":     stateErr,
		"States":    d.States(change.Ref{QID: 1}, func(change.Ref, change.MessageState) bool { return true }),
		"QueueID":   nameErr,
		"Names":     d.Names("", "", func(string, change.QID) bool { return true }),
		"Reaps":     d.Reaps(func(change.QID) bool { return true }),
		"DedupFrom": dedupErr,
		"Lanes":     d.Lanes(1, change.Place{}, func(change.Place, []byte) bool { return true }),
		"Delayed":   d.Delayed(1, 0, 0, maxDue, func(uint64, change.Seq, []byte) bool { return true }),
	} {
		if !errors.Is(err, change.ErrCorrupt) {
			t.Errorf("%s: %v, want ErrCorrupt", what, err)
		}
	}
	if got := d.Metrics().Corruptions; got != 8 {
		t.Errorf("%d corruptions counted, want 8", got)
	}
}

// Recovery tolerates an incomplete record at the end of the WAL, because a crash can interrupt a write. Damage in the
// middle of the WAL affects committed data, so Open must fail.
func TestDamagedLogIsRefused(t *testing.T) {
	dir := t.TempDir()
	d, _ := mustOpen(t, Options{Dir: dir})
	for i := range change.Seq(20) {
		mustCommit(t, d, put(ref(1, i+1), make([]byte, 25_000)))
	}
	copied := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	logs, err := filepath.Glob(filepath.Join(copied, "*.log"))
	if err != nil || len(logs) == 0 {
		t.Fatal(logs, err)
	}
	flipByte(t, logs[0], 100_000)
	if _, _, err := Open(Options{Dir: copied, Logger: quiet()}); !errors.Is(err, change.ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
}

// The power fails before each file operation of the very first start. The next start must not warn of damage.
func TestInterruptedFirstStartIsNotReported(t *testing.T) {
	fs := vfs.NewCrashableMem()
	var mu sync.Mutex
	var images []*vfs.MemFS
	d, _ := mustOpen(t, small(Options{FS: errorfs.Wrap(fs, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			images = append(images, fs.CrashClone(vfs.CrashCloneCfg{}))
		}
		return nil
	}))}))
	noError(t, d.Close())
	for i, image := range images {
		var logged bytes.Buffer
		d, _ := mustOpen(t, small(Options{FS: image, Logger: slog.New(slog.NewTextHandler(&logged, nil))}))
		noError(t, d.Close())
		if strings.Contains(logged.String(), "damaged") {
			t.Errorf("power failure at operation %d of %d: %s", i, len(images), &logged)
		}
	}
}
