package offline

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/storage"
)

// crashedStore returns the directory of a store with one record, which was not shut down cleanly.
func crashedStore(t *testing.T, name, record string) string {
	dir := t.TempDir()
	db, boot, err := storage.Open(storage.Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	db.MarkUnclean()
	records := core.PrivateRecordsOf(core.Options{Store: db, Committer: db, Boot: boot})
	if err := records.Write(map[string][]byte{name: []byte(record)}); err != nil {
		t.Fatal(err)
	}
	return dir
}

func disableLogins(dir string) (bool, error) {
	return DisableCheck(dir, definitions.ClientChecks()[0], slog.Default(), func() error { return nil })
}

func TestDisableCheckDoesNotHideACrash(t *testing.T) {
	dir := crashedStore(t, "user/ann", `{"kind":"user","name":"ann"}`)
	if wasOn, err := disableLogins(dir); !wasOn || err != nil {
		t.Fatalf("got %v and error %v, want the check to be turned off", wasOn, err)
	}
	db, boot, err := storage.Open(storage.Options{Dir: dir})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close()
	if boot.Clean {
		t.Error("the next start would skip its recovery")
	}
}

func TestDisableCheckRefusesClustersAndFiles(t *testing.T) {
	shard := t.TempDir()
	if err := WriteShardFile(shard, 1); err != nil {
		t.Fatal(err)
	}
	backup := crashedStore(t, "seeded/user", `{"kind":"seeded","name":"user"}`)
	withFile := crashedStore(t, "configured/user", `{"kind":"configured","name":"user","source":{"file":"users"}}`)
	for dir, want := range map[string]string{shard: "a cluster cannot", backup: "a cluster cannot", withFile: "users turned the check on"} {
		if _, err := disableLogins(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want one with %q", err, want)
		}
	}
}

func TestRootCannotChangeAnotherUsersStore(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root")
	}
	dir := crashedStore(t, "user/ann", `{"kind":"user","name":"ann"}`)
	if err := os.Chown(filepath.Join(dir, lockFile), 1234, -1); err != nil {
		t.Fatal(err)
	}
	if _, err := disableLogins(dir); err == nil || !strings.Contains(err.Error(), "sudo -u '#1234'") {
		t.Errorf("disable logins: got error %v, want one that names the store's owner", err)
	}
	backup := crashedStore(t, "user/bob", `{"kind":"user","name":"bob"}`)
	restore := Restore{Dir: dir, Confirm: func() error { return nil }}
	if err := restore.FromDirectory(t.Context(), backup); err == nil || !strings.Contains(err.Error(), "sudo -u '#1234'") {
		t.Errorf("restore: got error %v, want one that names the store's owner", err)
	}
}
