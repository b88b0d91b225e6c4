package offline

import (
	"errors"
	"fmt"
	"log/slog"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/storage"
)

// DisableCheck turns off a check without entries in the data directory of a stopped standalone broker, unless confirm
// fails. It reports whether the data had kept the check on.
func DisableCheck(
	dir string, check definitions.ClientCheck, log *slog.Logger, confirm func() error,
) (wasOn bool, err error) {
	if err := CheckFormat(dir); err != nil {
		return false, err
	}
	errCluster := fmt.Errorf("%s holds the data of a cluster, and a cluster cannot turn off a check", dir)
	if CheckStandalone(dir) != nil {
		return false, errCluster
	}
	if !HasStore(dir) {
		return false, fmt.Errorf("%s contains no store; specify a broker's data directory", dir)
	}
	if err := checkOwner(dir); err != nil {
		return false, err
	}
	db, boot, err := storage.Open(storage.Options{Dir: dir, Logger: log, Profile: copyProfile()})
	switch {
	case errors.Is(err, storage.ErrLocked):
		return false, fmt.Errorf("%s: %w; stop the broker first", dir, storage.ErrLocked)
	case errors.Is(err, storage.ErrReplicated):
		return false, errCluster
	case err != nil:
		return false, err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	if !boot.Clean {
		db.MarkUnclean()
	}
	records := core.PrivateRecordsOf(core.Options{Store: db, Committer: db, Boot: boot})
	disable, err := definitions.PlanDisableCheck(records, check.Kind)
	if disable == nil {
		return false, err
	}
	if err := confirm(); err != nil {
		return true, err
	}
	return true, disable()
}
