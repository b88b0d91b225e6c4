package offline

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/node/format5"
	"github.com/leasemq/broker/storage"
)

// Upgrade converts a standalone broker's store to the current format, if it has storage.ConvertibleFormat. It uses the
// directory and the logger in o. Call it before CheckStandalone.
func Upgrade(ctx context.Context, o storage.Options) (err error) {
	if !convertible(o.Dir) {
		return nil
	}
	if err := CheckShardFile(o.Dir, core.HomeShard); err != nil {
		return err
	}
	if err := checkOwner(o.Dir); err != nil {
		return err
	}
	lock, err := o.Lock()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if !convertible(o.Dir) { // another broker was faster
		return nil
	}
	o.Logger.Warn("converting the store to the current format", "dir", o.Dir)
	original, err := format5.Convert(ctx, vfs.Default, o.Dir, o.Logger)
	if err != nil {
		return fmt.Errorf("convert the store in %s from format 5: %w", o.Dir, err)
	}
	o.Logger.Warn("converted the store; delete the original unless you may go back to the earlier version",
		"original", original)
	return nil
}

func convertible(dir string) bool {
	return !exists(filepath.Join(dir, restoreInstall)) && format5.Needed(vfs.Default, dir)
}

// upgradeCopy converts the private copy of a backup in dir, if necessary.
func upgradeCopy(ctx context.Context, dir string, log *slog.Logger) error {
	if !convertible(dir) {
		return nil
	}
	original, err := format5.Convert(ctx, vfs.Default, dir, log)
	if err != nil {
		return fmt.Errorf("convert the backup from format 5: %w", err)
	}
	return os.RemoveAll(original)
}
