package offline

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

var quiet = slog.New(slog.DiscardHandler)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error = %v, want %q", err, want)
	}
}

// withClient opens the store in dir for the duration of one call.
func withClient(t *testing.T, dir string, use func(*core.Client)) {
	t.Helper()
	db, boot, err := storage.Open(storage.Options{Dir: dir, Profile: copyProfile(), Logger: quiet})
	check(t, err)
	engine, err := core.Open(core.Options{Store: db, Committer: db, Boot: boot, Logger: quiet})
	check(t, err)
	defer func() { check(t, errors.Join(engine.Close(), db.Close())) }()
	use(engine.Client(core.Principal{}))
}

// newBackup returns a store with one message in the queue "q".
func newBackup(t *testing.T) string {
	dir := t.TempDir()
	withClient(t, dir, func(c *core.Client) {
		_, _, err := c.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard))
		check(t, err)
		_, err = c.Publish(t.Context(), "q", []core.Message{{Body: []byte("hello")}}, nil)
		check(t, err)
	})
	return dir
}

func TestMessageSurvivesSalvageAndRestore(t *testing.T) {
	salvaged := filepath.Join(t.TempDir(), "out")
	report, err := Salvage(t.Context(), newBackup(t), salvaged, quiet)
	check(t, err)
	if len(report.Damage) > 0 {
		t.Errorf("damage in an intact store: %q", report.Damage)
	}
	r := Restore{Dir: t.TempDir(), Logger: quiet}
	check(t, r.FromDirectory(t.Context(), salvaged))
	check(t, VerifyStore(t.Context(), r.Dir))
	check(t, CheckStandalone(r.Dir))
	withClient(t, r.Dir, func(c *core.Client) {
		stats, err := c.Stats(t.Context(), "q")
		check(t, err)
		if stats.Messages != 1 {
			t.Errorf("the queue has %d messages, want 1", stats.Messages)
		}
	})
}

func TestRestoredDirectoryBelongsToOneNodeAndShard(t *testing.T) {
	backup := newBackup(t)
	check(t, WriteShardFile(backup, 2))
	r := Restore{Dir: t.TempDir(), Node: "a", Logger: quiet}
	check(t, r.FromDirectory(t.Context(), backup))
	check(t, CheckShardFile(r.Dir, 2))
	check(t, CheckRestored(r.Dir, "a"))
	wantError(t, CheckShardFile(r.Dir, 1), "data of shard 2")
	wantError(t, CheckRestored(r.Dir, "b"), `cluster broker "a"`)
	wantError(t, CheckStandalone(backup), "data of shard 2")
}

func TestInterruptedRestoreMustBeRepeated(t *testing.T) {
	r := Restore{Dir: t.TempDir(), Logger: quiet}
	check(t, os.Mkdir(filepath.Join(r.Dir, restoreInstall), 0o700))
	wantError(t, CheckFormat(r.Dir), "interrupted")
	check(t, r.FromDirectory(t.Context(), newBackup(t)))
	check(t, CheckFormat(r.Dir))
}
