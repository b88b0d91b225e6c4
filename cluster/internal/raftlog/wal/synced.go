package wal

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/birthtime"
)

// The synced file holds a CRC-32C of the rest and a progress, padded to one disk sector. Overwriting a sector is atomic and
// needs no free space.
const (
	syncedName  = "synced"
	syncedBytes = 512
)

// progress is the content of the synced file.
type progress struct {
	Format uint32
	// Created is the creation time of the file itself, and Owner a hash of Options.Owner. They reveal a copy.
	Created birthtime.Time
	Owner   [sha256.Size]byte

	First   uint64 // oldest segment that belongs to the log
	Segment uint64 // newest segment that is known to be synced, or 0
	Bytes   int64  // synced length of that segment
	Commit  uint64 // index of an entry that is known to be committed

	Salt salt
}

// readProgress returns the content of the synced file, or false if the file is missing or damaged.
func readProgress(d directory) (p progress, ok bool, err error) {
	b, err := d.read(syncedName, 0, syncedBytes, nil)
	if err != nil && !errors.Is(err, ErrDamaged) {
		return p, false, err
	}
	if len(b) < syncedBytes || binary.LittleEndian.Uint32(b) != crc32.Checksum(b[4:], castagnoli) {
		return p, false, nil
	}
	_, _ = binary.Decode(b[4:], binary.LittleEndian, &p) // cannot fail, because a sector is large enough
	return p, true, checkFormat(d, p.Format)
}

func checkFormat(d directory, format uint32) error {
	if format == unsaltedFormat {
		return nil
	}
	return cluster.CheckFormat("the log in "+d.path, int(format), dirFormat)
}

// CheckFormat returns an error that wraps cluster.ErrFormat if dir holds a log of another format. It writes nothing, and
// leaves damage for [Open] to report.
func CheckFormat(dir string) error {
	if _, _, err := readProgress(directory{fs: vfs.Default, path: dir}); errors.Is(err, cluster.ErrFormat) {
		return err
	}
	return nil
}

// syncedFile is the open synced file. It is safe for concurrent use.
type syncedFile struct {
	file vfs.File

	mu       sync.Mutex
	progress progress
	sector   [syncedBytes]byte
}

// openSynced durably writes p to the synced file. Set create to replace the file, which a crash can then leave empty.
func openSynced(d directory, o *Options, p progress, create bool) (*syncedFile, error) {
	path := d.join(syncedName)
	if create {
		if err := d.fs.RemoveAll(path); err != nil {
			return nil, err
		}
	}
	file, err := d.fs.OpenReadWrite(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return nil, err
	}
	p.Format = dirFormat
	p.Created = o.Created(path)
	p.Owner = sha256.Sum256([]byte(o.Owner))
	s := &syncedFile{file: file}
	err = s.update(func(saved *progress) { *saved = p })
	if err = errors.Join(err, file.Sync(), d.sync()); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return s, nil
}

// update changes the progress and writes it, without an fsync.
func (s *syncedFile) update(edit func(*progress)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	edit(&s.progress)
	_, _ = binary.Encode(s.sector[4:], binary.LittleEndian, &s.progress) // cannot fail for this type
	binary.LittleEndian.PutUint32(s.sector[:], crc32.Checksum(s.sector[4:], castagnoli))
	_, err := s.file.WriteAt(s.sector[:], 0)
	return err
}
