package storage

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// The versions of the format in FORMAT.md. This package reads no others; see docs/reference/compatibility.md.
const (
	// BaseFormat is the format of v0.1.0. A store has it until change.EditRaiseFormat is applied, so that v0.1.0 can read
	// the snapshots and backups of a cluster that is being upgraded.
	BaseFormat = 7
	// FormatVersion is the newest format.
	FormatVersion = 8
)

// ConvertibleFormat is the earlier version that package node/format5 converts.
const ConvertibleFormat = 5

// convertibleSyncedVersion is the version in the SYNCED file of such a store. The file's layout has not changed.
const convertibleSyncedVersion = 1

// ErrFormat means that a store has a format that this package does not read. Such a store is not damaged, and
// may be the only copy of its data, so the caller must not replace it.
var ErrFormat = errors.New("unsupported storage format")

// CheckFormat returns an error that wraps ErrFormat if dir holds a store of another format. It writes nothing, not even
// a lock file. It returns nil if there is no store, or if the store is too damaged to show its format.
//
// Open and Verify make this check themselves. Call CheckFormat before any other step that writes to or near the store.
func CheckFormat(dir string) error {
	if err := checkDirFormat(vfs.Default, dir); err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	return nil
}

// checkDirFormat implements CheckFormat. It refuses a store only if a version number with a valid checksum says so, and
// never because something is missing. Errors are left to the caller's next step, which reads the same files.
func checkDirFormat(fs vfs.FS, dir string) error { return checkVersion(FormatOf(fs, dir)) }

// FormatOf returns the format version of the store in dir, or 0 if it is unknown. It writes nothing.
//
// A store records its version twice. The SYNCED file is cheap to read, and readable even if Pebble cannot open the
// store. The format record requires reading the WAL, but is always present.
func FormatOf(fs vfs.FS, dir string) uint32 {
	_, version, _ := readSynced(fs, dir)
	switch version {
	case BaseFormat, FormatVersion:
		return version
	case convertibleSyncedVersion:
		version = ConvertibleFormat
	}
	if db, err := openReadOnly(fs, dir); err == nil {
		defer db.Close()
		if recorded, err := readFormat(db); err == nil && recorded != 0 {
			version = recorded
		}
	}
	return version
}

// readable reports whether this package reads the given format.
func readable(version uint32) bool { return version >= BaseFormat && version <= FormatVersion }

// checkVersion returns an error unless version is readable or 0, which means unknown.
func checkVersion(version uint32) error {
	switch {
	case version > FormatVersion:
		return fmt.Errorf("%w: a newer version of the broker wrote this data in format %d, "+
			"and this version reads only formats %d to %d; "+
			"run the newer version, or use another data directory", ErrFormat, version, BaseFormat, FormatVersion)
	case version == ConvertibleFormat:
		return fmt.Errorf("%w: an earlier version of the broker wrote this data in format %d; "+
			"a standalone broker converts its data directory when it starts, and 'broker restore' converts a copy; "+
			"for a cluster or a database, run 'broker backup create' with the earlier version, "+
			"and then 'broker restore --node' with this one into an empty data directory", ErrFormat, version)
	case version != 0 && version < BaseFormat:
		return fmt.Errorf("%w: an earlier version of the broker wrote this data, "+
			"and this version reads only formats %d to %d; "+
			"use an empty data directory, and run the earlier version to consume any messages that you still need",
			ErrFormat, BaseFormat, FormatVersion)
	}
	return nil
}

// readFormat returns the version in the format record, or 0 if there is no such record.
func readFormat(db *pebble.DB) (uint32, error) {
	v, closer, err := db.Get([]byte(keyFormat))
	if errors.Is(err, pebble.ErrNotFound) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer closer.Close()
	// Decode only the version number, because later versions may append fields.
	if len(v) < 5 {
		return 0, corruptf("format record is too short (%d bytes)", len(v))
	}
	return binary.BigEndian.Uint32(v[1:]), nil
}

// putFormat writes the format record.
func putFormat(b Batch, version uint32) error {
	return b.Set([]byte(keyFormat), appendNumber(nil, formatVersion, version), nil)
}

// checkFormat returns the format of the open database, or 0 if it is empty. It fails if the format is unsupported.
func (d *DB) checkFormat() (version uint32, err error) {
	version, err = readFormat(d.pebble)
	if err != nil {
		return 0, d.readError(err)
	}
	if version != 0 {
		return version, checkVersion(version)
	}
	it, err := d.pebble.NewIter(nil)
	if err != nil {
		return 0, d.readError(err)
	}
	empty := !it.First()
	if err := errors.Join(d.readError(it.Error()), it.Close()); err != nil {
		return 0, err
	}
	if !empty {
		return 0, ErrForeign
	}
	return 0, nil
}
