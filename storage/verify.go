package storage

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"slices"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core/change"
)

// Verify checks the manifest, the WAL and every table block of the closed database in dir, without modifying
// it. The error wraps change.ErrCorrupt if the database is damaged, ErrFormat if it has another format, and
// ErrLocked if another process uses it.
func Verify(ctx context.Context, dir string) error {
	lock, err := LockForReading(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := CheckFormat(dir); err != nil {
		return err
	}
	_, err = verifyDir(vfs.Default, dir, func(int) error { return ctx.Err() })
	return err
}

// CheckStandalone returns ErrReplicated if the closed database in dir belongs to a cluster. Unlike Open, it does not
// modify the database.
func CheckStandalone(dir string) (err error) {
	db, err := openReadOnly(vfs.Default, dir)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	v, closer, err := db.Get([]byte(keyPosition))
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	} else if err != nil {
		return err
	}
	defer closer.Close()
	last, err := decodePosition(v)
	if err == nil && last.log != nil {
		return ErrReplicated
	}
	return err
}

// unlockedFS keeps Pebble from writing a lock file. Pebble normally writes that file even in read-only mode.
type unlockedFS struct{ vfs.FS }

func (unlockedFS) Lock(string) (io.Closer, error) { return io.NopCloser(nil), nil }

// openReadOnly inspects a closed database and opens it without writing to dir. The WAL is replayed only in memory.
func openReadOnly(fs vfs.FS, dir string) (*pebble.DB, error) {
	if _, err := inspect(fs, dir); err != nil {
		return nil, err
	}
	o := Options{Profile: Profile{MemTableBytes: 4 << 20, MaxMemTables: 2, CacheBytes: 1 << 20}}
	p := o.pebbleOptions()
	p.ReadOnly = true
	p.FS = unlockedFS{fs}
	p.Logger = pebbleLogger{log: slog.New(slog.DiscardHandler)}
	// By default, Pebble treats a damaged block as fatal. With a handler, only the read fails.
	p.EventListener = &pebble.EventListener{DataCorruption: func(pebble.DataCorruptionInfo) {}}
	db, err := pebble.Open(dir, p)
	return db, openError(err)
}

// verifyDir checks a closed database for damage and returns the names of the table files that it uses.
func verifyDir(fs vfs.FS, dir string, pace func(bytes int) error) ([]string, error) {
	db, err := openReadOnly(fs, dir)
	if err != nil {
		return nil, err
	}
	tables, err := liveTables(db)
	return tables, errors.Join(err, verifyTables(db, fs, dir, pace), db.Close())
}

// liveTables returns the file names of the tables that db currently uses. There are no Pebble blob files to list,
// because this package does not enable them.
func liveTables(db *pebble.DB) (names []string, err error) {
	levels, err := db.SSTables()
	for _, t := range slices.Concat(levels...) {
		names = append(names, t.BackingSSTNum.String()+".sst")
	}
	return names, err
}

// verifyTables verifies the checksums of all tables in use and stops at the first error. It reads the files directly,
// bypassing Pebble's cache.
//
// The pace callback runs after each block. It can sleep to slow the check, or return an error to cancel it.
func verifyTables(db *pebble.DB, fs vfs.FS, dir string, pace func(bytes int) error) error {
	names, err := liveTables(db)
	for _, name := range names {
		err := verifyTable(fs, fs.PathJoin(dir, name), pace)
		if errors.Is(err, os.ErrNotExist) {
			if now, _ := liveTables(db); !slices.Contains(now, name) {
				continue // a compaction has replaced the table
			}
		}
		if isUnreadable(err) {
			err = corruptf("%w", err)
		}
		if err != nil {
			return fmt.Errorf("table %s: %w", name, err)
		}
	}
	return err
}

// isCorruption reports whether an error from Pebble means that a file is corrupt or truncated.
func isCorruption(err error) bool {
	return pebble.IsCorruptionError(err) || record.IsInvalidRecord(err) ||
		errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

// isUnreadable reports whether an error from reading a required file means that its data is lost.
func isUnreadable(err error) bool {
	return isCorruption(err) || errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.EIO)
}

// verifyTable verifies the checksums of one table file. It is used instead of Pebble's ValidateBlockChecksums because:
//   - It also checks the blocks that store values apart from their keys.
//   - It does not need to decompress the blocks.
//   - The pace callback can limit its read rate.
func verifyTable(fs vfs.FS, path string, pace func(bytes int) error) error {
	f, err := fs.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	_, layout, err := readLayout(f)
	if err != nil {
		return err
	}
	blocks := append(layout.ValueBlock, layout.RangeDel)
	for _, b := range layout.Filter {
		blocks = append(blocks, b.Handle)
	}
	for _, b := range layout.Data {
		blocks = append(blocks, b.Handle)
	}
	var buf []byte
	for _, h := range slices.DeleteFunc(blocks, func(h block.Handle) bool { return h.Length == 0 }) {
		if buf, err = readBlock(f, h, buf); err != nil {
			return err
		}
		if err := pace(len(buf)); err != nil {
			return err
		}
	}
	return nil
}

// readLayout reads and verifies a table's footer, properties and indexes. The caller must close f, but need not close
// the returned reader.
func readLayout(f vfs.File) (*sstable.Reader, *sstable.Layout, error) {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return nil, nil, err
	}
	r, err := sstable.NewReader(context.Background(), readable, sstable.ReaderOptions{})
	if err != nil {
		return nil, nil, err
	}
	layout, err := r.Layout()
	return r, layout, err
}

// readBlock reads a table block into buf and verifies its checksum. The last byte returned is the compression type.
func readBlock(f vfs.File, h block.Handle, buf []byte) ([]byte, error) {
	n := int(h.Length) + block.TrailerLen
	buf = slices.Grow(buf[:0], n)[:n]
	if _, err := f.ReadAt(buf, int64(h.Offset)); err != nil {
		return nil, fmt.Errorf("block at offset %d: %w", h.Offset, err)
	}
	if maskedCRC(buf[:n-4]) != binary.LittleEndian.Uint32(buf[n-4:]) {
		return nil, fmt.Errorf("checksum mismatch in the block of %d bytes at offset %d: %w",
			n, h.Offset, change.ErrCorrupt)
	}
	return buf[:n-4], nil
}
