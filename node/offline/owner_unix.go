//go:build unix

package offline

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// checkOwner keeps root from opening another user's store. That would leave files which the broker cannot link into a
// backup, or cannot read at all. It examines the lock file, because a mounted directory often belongs to root.
func checkOwner(dir string) error {
	if info, err := os.Stat(filepath.Join(dir, lockFile)); err == nil && os.Geteuid() == 0 {
		if owner := info.Sys().(*syscall.Stat_t).Uid; owner != 0 {
			return fmt.Errorf("the store in %s belongs to another user; run the command with sudo -u '#%d'", dir, owner)
		}
	}
	return nil
}
