// Package offline works on data directories that no node is running on. It restores backups, verifies and salvages
// stores, turns off access checks, and checks whether a node may start on the result.
package offline

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster/replica"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/node/format5"
	"github.com/leasemq/broker/storage"
)

// Folders of a data directory that a restore leaves in place.
const (
	BackupsDir     = "backups"   // the broker's own backups
	AddressBookDir = "addresses" // the advertised addresses of the brokers that share the directory
)

// CheckFormat returns an error if dir holds data of another format: a standalone store, or a cluster node's store,
// metadata or log replica. It also refuses an interrupted restore or conversion. Call it before anything writes to dir.
func CheckFormat(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, restoreInstall)); err == nil {
		return fmt.Errorf("a restore into %s was interrupted; run 'broker restore' again", dir)
	}
	if format5.Interrupted(vfs.Default, dir) {
		return fmt.Errorf("the conversion of the store in %s was interrupted; start the standalone broker to finish it", dir)
	}
	store, _ := replica.Paths(dir)
	if err := storage.CheckFormat(dir); err != nil {
		return err
	}
	if err := storage.CheckFormat(store); err != nil {
		return err
	}
	return replica.CheckFormat(dir)
}

// CheckStandalone returns an error if a standalone broker must not start on dir.
func CheckStandalone(dir string) error {
	if err := CheckFormat(dir); err != nil {
		return err
	}
	if err := replica.CheckStandalone(dir); err != nil {
		return err
	}
	if err := CheckShardFile(dir, core.HomeShard); err != nil {
		return err
	}
	return CheckRestored(dir, "")
}

// HasStore reports whether dir directly contains a store.
func HasStore(dir string) bool {
	found, _ := os.ReadDir(dir)
	return slices.ContainsFunc(found, func(e fs.DirEntry) bool { return strings.HasPrefix(e.Name(), "MANIFEST-") })
}

// copyProfile has small caches, for a copy of a store that is opened only to convert it.
func copyProfile() storage.Profile {
	return storage.Profile{MemTableBytes: 4 << 20, MaxMemTables: 2, CacheBytes: 8 << 20}
}
