package node_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"testing"
	"testing/fstest"

	"github.com/cockroachdb/pebble/v2"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/node/offline"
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
	for _, version := range []byte{storage.BaseFormat - 1, storage.FormatVersion + 1} {
		for layout, store := range map[string]string{"standalone": ".", "cluster": "store"} {
			root := t.TempDir()
			dir, out := filepath.Join(root, "data"), filepath.Join(root, "out")
			writeStoreOfFormat(t, filepath.Join(dir, store), version)
			before := treeOf(t, root)
			_, salvageErr := offline.Salvage(t.Context(), dir, out, log)
			for command, err := range map[string]error{
				"serve":              startError(t, broker.Data(dir)),
				"serve in a cluster": startError(t, broker.Data(dir), broker.Set("node.name", "a"), broker.Set("cluster.join", "127.0.0.1:1"), broker.Set("cluster.secret_file", secret)),
				"verify":             offline.VerifyStore(t.Context(), dir),
				"salvage":            salvageErr,
				"restore":            restoreTo(out, "a").FromDirectory(t.Context(), dir),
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

// A witness has no store, and neither has a broker that is waiting for a snapshot. Their other files show the format.
func TestClusterFilesOfAnotherFormatAreRefusedAndLeftUntouched(t *testing.T) {
	metadata := func(fields string) *fstest.MapFile {
		rest := fmt.Sprintf("\n  %s, \"cluster\": \"leasemq\", \"node\": \"a\", \"id\": \"X\", \"generation\": 1\n}\n", fields)
		return &fstest.MapFile{Data: fmt.Appendf(nil, "{\n  \"checksum\": \"%08x\",%s", crc32.ChecksumIEEE([]byte(rest)), rest)}
	}
	sector := binary.LittleEndian.AppendUint32(nil, 99) // the format
	sector = append(sector, make([]byte, 504)...)
	checksum := crc32.Checksum(sector, crc32.MakeTable(crc32.Castagnoli))
	synced := &fstest.MapFile{Data: append(binary.LittleEndian.AppendUint32(nil, checksum), sector...)}
	onNATS := metadata(`"version": 4, "backend": "NATS"`)
	member := metadata(`"version": 1, "backend": "NATS", "log": [{"node": "a"}, {"node": "b"}, {"node": "w"}]`)
	added := metadata(`"version": 2, "shard": 1, "log": [{"node": "b"}, {"node": "c"}, {"node": "w"}]`)
	for name, c := range map[string]struct {
		files fstest.MapFS
		edit  func(*configs.Cluster)
	}{
		"log member":           {files: fstest.MapFS{"cluster.json": member, "cluster.json.copy": member, "log/synced": synced}},
		"only the copy intact": {files: fstest.MapFS{"cluster.json": {Data: []byte("damaged")}, "cluster.json.copy": member}},
		"newer metadata":       {files: fstest.MapFS{"cluster.json": metadata(`"version": 99, "log": "of another type"`)}},
		"added broker":         {fstest.MapFS{"cluster.json": added}, func(c *configs.Cluster) { c.Shard = 1 }},
		"witness":              {fstest.MapFS{"cluster.json": member, "log/synced": synced}, func(c *configs.Cluster) { c.Witness = true }},
		"metadata lost":        {fstest.MapFS{"log/synced": synced}, func(c *configs.Cluster) { c.Witness = true }},
		"JetStream log":        {files: fstest.MapFS{"log/jetstream/$SYS/_js_/_meta_/tav.idx": {}}},
		"broker without a replica of a JetStream log": {files: fstest.MapFS{"cluster.json": onNATS}},
		"PostgreSQL": {
			fstest.MapFS{"cluster.json": metadata(`"version": 1, "backend": "PostgreSQL"`)},
			func(c *configs.Cluster) { c.DatabaseURL = "postgres://127.0.0.1:1/unused" },
		},
	} {
		dir := filepath.Join(t.TempDir(), "data")
		noError(t, os.CopyFS(dir, c.files))
		before := treeOf(t, dir)
		err := startError(t, broker.Data(dir), broker.Edit(func(config *configs.Config) {
			config.Node.Name, config.Cluster.Join = "a", []string{"127.0.0.1:1"}
			if c.edit != nil {
				c.edit(&config.Cluster)
			}
		}))
		if !errors.Is(err, cluster.ErrFormat) {
			t.Errorf("%s: starting the node returned %v, want ErrFormat", name, err)
		}
		if !maps.Equal(before, treeOf(t, dir)) {
			t.Errorf("%s: the data directory was changed", name)
		}
	}
}
