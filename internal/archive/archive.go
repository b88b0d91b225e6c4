// Package archive converts between the files of a store and a backup archive.
//
// An archive is a USTAR file that holds only regular files, without directories. Its last entry, SHA256, contains the
// hexadecimal SHA-256 hash of every byte before that entry's contents.
package archive

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"sync"
	"time"
)

// ErrInvalid means that an archive is truncated or damaged, or is not a backup.
var ErrInvalid = errors.New("invalid backup archive")

const (
	sumName    = "SHA256"
	blockBytes = 512
	// trailerBytes is the length of all that follows the last header: the hash, and the two blocks that end a tar file.
	trailerBytes = 3 * blockBytes
	maxFiles     = 1 << 20
)

// storeFiles matches the names of the files that make up a store; see storage/FORMAT.md.
// Its counted repetitions are too costly to compile at every start.
var storeFiles = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^(\d{1,20}\.(sst|log)|(MANIFEST|OPTIONS)-\d{1,20}|marker\.[\w.-]{1,80}|SYNCED|SHARD)$`)
})

// IsStoreFile reports whether a file of this name is part of a store, and so of its archive.
func IsStoreFile(name string) bool { return storeFiles().MatchString(name) }

// Source is a store that can be written as an archive.
type Source struct {
	Size  int64 // length of the archive in bytes
	dir   string
	files []fs.FileInfo
}

// List finds the files of the store in dir, and ignores everything else. The store must not change while the result is
// in use.
func List(dir string) (*Source, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	s := &Source{Size: blockBytes + trailerBytes, dir: dir}
	for _, e := range entries {
		if !storeFiles().MatchString(e.Name()) {
			continue
		}
		info, err := os.Stat(filepath.Join(dir, e.Name()))
		if err != nil {
			return nil, err
		}
		s.files = append(s.files, info)
		s.Size += blockBytes + (info.Size()+blockBytes-1)/blockBytes*blockBytes
	}
	return s, nil
}

// Write writes the archive to w.
func (s *Source) Write(w io.Writer) error {
	sum := sha256.New()
	tw := tar.NewWriter(io.MultiWriter(w, sum))
	begin := func(name string, size int64) error {
		return tw.WriteHeader(&tar.Header{
			Name:    name,
			Size:    size,
			Mode:    0o600,
			ModTime: time.Now().Truncate(time.Second),
			Format:  tar.FormatUSTAR,
		})
	}
	for _, info := range s.files {
		if err := begin(info.Name(), info.Size()); err != nil {
			return err
		}
		f, err := os.Open(filepath.Join(s.dir, info.Name()))
		if err != nil {
			return err
		}
		_, err = io.Copy(tw, f)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
	}
	if err := begin(sumName, 2*sha256.Size+1); err != nil {
		return err
	}
	_, err := w.Write(trailer(sum))
	return err
}

func trailer(sum hash.Hash) []byte {
	b := make([]byte, trailerBytes)
	copy(b, fmt.Sprintf("%x\n", sum.Sum(nil)))
	return b
}

// Check reads an archive to its end and verifies every byte.
func Check(r io.Reader) error {
	return read(r, func(_ string, contents io.Reader) error {
		_, err := io.Copy(io.Discard, contents)
		return err
	})
}

// Extract verifies an archive as Check does, and writes and syncs its files in the empty directory dir. After an error,
// the caller must discard the directory.
func Extract(r io.Reader, dir string) error {
	return read(r, func(name string, contents io.Reader) error {
		f, err := os.OpenFile(filepath.Join(dir, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if err != nil {
			return err
		}
		_, err = io.Copy(f, contents)
		return errors.Join(err, f.Sync(), f.Close())
	})
}

func read(r io.Reader, visit func(name string, contents io.Reader) error) error {
	sum := sha256.New()
	seen := map[string]bool{}
	expected := func(name string) bool {
		known := name == sumName || storeFiles().MatchString(name)
		return known && !seen[name]
	}
	tr := tar.NewReader(io.TeeReader(r, sum))
	for {
		h, err := tr.Next()
		switch {
		case err != nil:
			// The other tar formats have sparse files, with which a small archive could fill the disk.
		case h.Format != tar.FormatUSTAR || h.Typeflag != tar.TypeReg || len(seen) == maxFiles || !expected(h.Name):
			return fmt.Errorf("%w: unexpected entry %.100q", ErrInvalid, h.Name)
		case h.Name == sumName:
			rest, err := io.ReadAll(io.LimitReader(r, trailerBytes+1))
			if err == nil && !bytes.Equal(rest, trailer(sum)) {
				err = fmt.Errorf("%w: it is damaged or truncated (checksum mismatch)", ErrInvalid)
			}
			return err
		default:
			seen[h.Name] = true
			err = visit(h.Name, tr)
		}
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return fmt.Errorf("%w: it is truncated", ErrInvalid)
		case errors.Is(err, tar.ErrHeader), errors.Is(err, tar.ErrFieldTooLong):
			return fmt.Errorf("%w: it is damaged or is not an uncompressed tar file", ErrInvalid)
		case err != nil:
			return err
		}
	}
}
