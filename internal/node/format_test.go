package node_test

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"testing"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker"
	internal "github.com/leasemq/broker/internal/node"
	"github.com/leasemq/broker/storage"
)

// writeStoreOfFormat writes a store whose format record is only in the WAL, and an incomplete backup, which a broker
// would remove when it starts.
func writeStoreOfFormat(t *testing.T, dir string, version byte) {
	db, err := pebble.Open(dir, &pebble.Options{FormatMajorVersion: pebble.FormatValueSeparation})
	noError(t, err)
	noError(t, errors.Join(db.Set([]byte("!v"), []byte{1, 0, 0, 0, version}, pebble.Sync), db.Close()))
	noError(t, os.Remove(filepath.Join(dir, "LOCK")))
	noError(t, os.MkdirAll(filepath.Join(dir, "backups", ".partial"), 0o700))
}

// treeOf returns the modification time and contents of everything below dir, by path.
func treeOf(t *testing.T, dir string) map[string]string {
	tree := map[string]string{}
	noError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err != nil {
			return err
		}
		var data []byte
		if !info.IsDir() {
			data, err = os.ReadFile(path)
		}
		tree[path] = fmt.Sprint(info.ModTime(), string(data))
		return err
	}))
	return tree
}

func TestDataOfAnotherFormatIsRefusedAndLeftUntouched(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	secret := filepath.Join(t.TempDir(), "secret")
	noError(t, os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef0123456789abcdef"), 0o600))
	for _, version := range []byte{storage.FormatVersion - 1, storage.FormatVersion + 1} {
		for layout, store := range map[string]string{"standalone": ".", "cluster": "store"} {
			root := t.TempDir()
			dir, out := filepath.Join(root, "data"), filepath.Join(root, "out")
			writeStoreOfFormat(t, filepath.Join(dir, store), version)
			before := treeOf(t, root)
			_, salvageErr := internal.Salvage(t.Context(), dir, out, log)
			for command, err := range map[string]error{
				"serve":              startError(t, broker.Data(dir)),
				"serve in a cluster": startError(t, broker.Data(dir), broker.Set("cluster.node", "a"), broker.Set("cluster.join", "127.0.0.1:1"), broker.Set("cluster.secret_file", secret)),
				"verify":             internal.VerifyStore(t.Context(), dir),
				"salvage":            salvageErr,
				"adopt":              internal.Adopt(dir, out, log),
			} {
				if !errors.Is(err, storage.ErrFormat) {
					t.Errorf("%s on %s data of format %d returned %v, want ErrFormat", command, layout, version, err)
				}
			}
			if !maps.Equal(before, treeOf(t, root)) {
				t.Errorf("%s data of format %d was changed", layout, version)
			}
		}
	}
}
