package storage

import (
	"bufio"
	"errors"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// tableWriteBytes is the size of each write to a new table file.
const tableWriteBytes = 256 << 10

// tableWriter combines the blocks of a new table file into large, aligned writes. Linux handles those with about half
// the CPU time that it needs for one unaligned write per block.
//
// Pebble syncs a table before it reads the table or lists it in the manifest, so buffering does not affect durability.
type tableWriter struct {
	vfs.File
	buffer    *bufio.Writer // after one failed write, every Write and Flush returns the same error
	closeFile func() error  // closes File; later calls only repeat the result
}

func newTableWriter(f vfs.File) tableWriter {
	return tableWriter{f, bufio.NewWriterSize(f, tableWriteBytes), sync.OnceValue(f.Close)}
}

func (w tableWriter) Write(p []byte) (int, error) { return w.buffer.Write(p) }

func (w tableWriter) Sync() error { return w.afterFlush(w.File.Sync) }

func (w tableWriter) SyncData() error { return w.afterFlush(w.File.SyncData) }

func (w tableWriter) Close() error { return errors.Join(w.buffer.Flush(), w.closeFile()) }

// afterFlush writes the buffered data and then calls syncFile. If the write fails, afterFlush closes the file.
//
// Pebble syncs even a table that it abandons, and does not close the file if that sync fails. An open file would keep
// its disk space after Pebble deletes it, just when the disk is full.
func (w tableWriter) afterFlush(syncFile func() error) error {
	if err := w.buffer.Flush(); err != nil {
		return errors.Join(err, w.closeFile())
	}
	return syncFile()
}
