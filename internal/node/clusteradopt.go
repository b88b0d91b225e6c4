package node

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/leasemq/broker/cluster/peers"
	"github.com/leasemq/broker/storage"
)

// Adopt copies the data in a directory, of a node that has stood alone and does not run,
// to another one, for a node of a cluster to begin with. On one file system the copy takes
// next to no space. The data stay what they are.
//
// The node does not serve before Reseed is called on it: the log of the cluster has to
// begin with its state.
func Adopt(from, to string, log *slog.Logger) error {
	if err := checkAlone(from); err != nil {
		return err
	}
	if found, err := filepath.Glob(filepath.Join(from, "MANIFEST-*")); err != nil || len(found) == 0 {
		return errors.Join(err, fmt.Errorf("%w: %s has no messages of a node that stands alone", errForeignData, from))
	}
	if there, err := os.ReadDir(to); err == nil && len(there) > 0 || err != nil && !errors.Is(err, os.ErrNotExist) {
		return errors.Join(err, fmt.Errorf("%s is not an empty directory", to))
	}
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	store := filepath.Join(to, clusterStoreDir)
	if err := adoptInto(store+copySuffix, from, log); err != nil {
		return errors.Join(err, os.RemoveAll(store+copySuffix))
	}
	return peers.Replace(store, store+copySuffix)
}

// adoptInto makes the store of a node of a cluster of that of one that stood alone.
func adoptInto(to, from string, log *slog.Logger) error {
	o := storage.Options{Dir: from, Profile: storage.DefaultProfile(), Logger: log}
	db, _, err := storage.Open(o)
	if err != nil {
		return err
	}
	_, err = db.Checkpoint(to)
	if err = errors.Join(err, db.Close()); err != nil {
		return err
	}
	o.Dir = to
	db, boot, err := storage.Open(o)
	if err != nil {
		return err
	}
	return errors.Join(db.Adopt(boot.Term), db.Close())
}
