// Package storefiles searches the files of a store for data that the store itself no longer shows.
package storefiles

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Containing returns the names of the files in dir that contain text. It decompresses every entry of every table, including
// deleted ones and tables that the manifest does not list. Other files are not compressed, and are searched to their ends.
// A WAL has a header every 32 KiB, so a message must repeat the text to be found there for certain.
func Containing(t testing.TB, fs vfs.FS, dir, text string) (found []string) {
	t.Helper()
	names, err := fs.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		has, err := contains(fs, fs.PathJoin(dir, name), []byte(text))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		if has {
			found = append(found, name)
		}
	}
	return found
}

func contains(fs vfs.FS, path string, text []byte) (bool, error) {
	if info, err := fs.Stat(path); err != nil || info.IsDir() {
		return false, err
	}
	f, err := fs.Open(path)
	if err != nil {
		return false, err
	}
	defer f.Close()
	data, err := io.ReadAll(f)
	if err != nil {
		return false, err
	}
	if bytes.Contains(data, text) {
		return true, nil
	}
	if !strings.HasSuffix(path, ".sst") {
		return false, nil
	}
	return tableContains(f, text)
}

func tableContains(f vfs.File, text []byte) (found bool, _ error) {
	readable, err := sstable.NewSimpleReadable(f)
	if err != nil {
		return false, err
	}
	reader, err := sstable.NewReader(context.Background(), readable, sstable.ReaderOptions{})
	if err != nil {
		return false, err
	}
	it, err := reader.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles)
	if err != nil {
		return false, err
	}
	for kv := it.First(); kv != nil && !found && err == nil; kv = it.Next() {
		var value []byte
		value, _, err = kv.Value(nil)
		found = bytes.Contains(kv.K.UserKey, text) || bytes.Contains(value, text)
	}
	return found, errors.Join(err, it.Error(), it.Close())
}
