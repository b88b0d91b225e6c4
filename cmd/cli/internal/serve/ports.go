package serve

import (
	"encoding/json/v2"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// WritePorts writes addrs as JSON atomically, so that readers never see a partial file.
func WritePorts(path string, addrs any) error {
	b, err := json.Marshal(addrs, json.Deterministic(true))
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*")
	if err != nil {
		return fmt.Errorf("write ports file: %w", err)
	}
	_, err = f.Write(append(b, '\n'))
	if err == nil {
		err = f.Chmod(0o644)
	}
	if e := f.Close(); err == nil {
		err = e
	}
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		_ = os.Remove(f.Name())
		return fmt.Errorf("write ports file: %w", err)
	}
	return nil
}

// RemoveStalePorts removes the file in which a previous run saved its listener addresses (--ports-file). A reader that
// waits for the file would otherwise get the old addresses.
func RemoveStalePorts(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove old ports file: %w", err)
	}
	return nil
}
