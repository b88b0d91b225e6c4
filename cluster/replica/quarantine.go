package replica

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/leasemq/broker/internal/fsync"
)

// quarantineDir holds data that the node no longer uses but that might be the only copy of some writes. Only
// an operator deletes its contents.
const quarantineDir = "quarantine"

// quarantine durably moves dataDir/name to dataDir/quarantine/name-TIMESTAMP and returns the new path. The data must
// not be in use.
func quarantine(dataDir, name string) (path string, err error) {
	parent := filepath.Join(dataDir, quarantineDir)
	path = filepath.Join(parent, name+"-"+time.Now().UTC().Format("20060102T150405.000000Z"))
	if err = fsync.MkdirAll(parent); err == nil {
		err = os.Rename(filepath.Join(dataDir, name), path)
	}
	if err == nil {
		err = errors.Join(fsync.Dir(parent), fsync.Dir(dataDir))
	}
	if err != nil {
		return "", fmt.Errorf("quarantine %s: %w", name, err)
	}
	return path, nil
}
