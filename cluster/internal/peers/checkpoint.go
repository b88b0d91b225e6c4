package peers

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash"
	"io"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasemq/broker/core/change"
)

// Limits of checkpoint transfer.
const (
	maxChunkBytes = 512 << 10
	maxFiles      = 1 << 17
	maxFilesPage  = 1000
	maxNameBytes  = 255
	sumSliceBytes = 1 << 20
	maxPins       = 64
)

// checkpointStore manages the checkpoints that other nodes download.
type checkpointStore struct {
	o *Options

	mu     sync.Mutex
	closed bool
	// creating has one key for each checkpoint that is still being written. The key points to a sequence number, and
	// the log records after that number must not be trimmed.
	creating map[*uint64]struct{}
	byID     map[string]*checkpoint // by checkpoint ID
	pins     []pin
}

// pin protects the log records after seq from trimming for a limited time. A peer that has just downloaded a checkpoint
// needs those records to catch up, but takes a while to start reading them.
type pin struct {
	seq   uint64
	until time.Time
}

// checkpoint describes an immutable set of files on disk.
type checkpoint struct {
	dir   string
	at    change.LogPosition
	list  []fileInfo
	sizes map[string]int64
	bytes int64
	idle  *time.Timer
}

// fileInfo is a file of a checkpoint.
type fileInfo struct {
	Name  string `json:"name"`
	Bytes int64  `json:"bytes"`
}

// checkpointResponse describes a checkpoint that is ready for download.
type checkpointResponse struct {
	ID    string   `json:"id"`
	At    position `json:"at"`
	Files int      `json:"files"`
	Bytes int64    `json:"bytes"`
}

func newCheckpointStore(o *Options) *checkpointStore {
	return &checkpointStore{o: o, creating: map[*uint64]struct{}{}, byID: map[string]*checkpoint{}}
}

// close deletes all checkpoints.
func (s *checkpointStore) close() error {
	s.mu.Lock()
	s.closed = true
	kept := s.byID
	s.byID = map[string]*checkpoint{}
	s.mu.Unlock()
	var errs []error
	for _, k := range kept {
		k.idle.Stop()
		errs = append(errs, os.RemoveAll(k.dir))
	}
	return errors.Join(errs...)
}

// pinned returns the log position of the oldest checkpoint that another node may still restore, or nil.
func (s *checkpointStore) pinned() *uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	var lowest *uint64
	take := func(seq uint64) {
		if lowest == nil || seq < *lowest {
			lowest = &seq
		}
	}
	for seq := range s.creating {
		take(*seq)
	}
	for _, k := range s.byID {
		take(k.at.Seq)
	}
	now := time.Now()
	for _, h := range s.pins {
		if now.Before(h.until) {
			take(h.seq)
		}
	}
	return lowest
}

// create creates and registers a checkpoint, and returns the encoded checkpointResponse.
func (s *checkpointStore) create() ([]byte, error) {
	if s.o.Checkpoint == nil {
		return nil, fmt.Errorf("create checkpoint: %w", errors.ErrUnsupported)
	}
	// The peer will need all log records after the checkpoint's position, which is not known yet. That position cannot
	// be lower than the one applied now, so keep all records after the applied position from being trimmed.
	st := s.o.Status()
	if err := s.reserve(&st.Applied); err != nil {
		return nil, err
	}
	id := rand.Text()
	kept := false
	defer func() {
		s.mu.Lock()
		delete(s.creating, &st.Applied)
		s.mu.Unlock()
		if !kept {
			_ = os.RemoveAll(filepath.Join(s.o.Dir, id)) // if this fails, Serve removes the directory at the next start
		}
	}()
	k, err := s.write(filepath.Join(s.o.Dir, id))
	if err == nil {
		err = s.register(id, k)
	}
	if err != nil {
		return nil, fmt.Errorf("create checkpoint: %w", err)
	}
	kept = true
	return json.Marshal(checkpointResponse{ID: id, At: newPosition(k.at), Files: len(k.list), Bytes: k.bytes})
}

func (s *checkpointStore) register(id string, k *checkpoint) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return change.ErrStopped
	}
	s.byID[id] = k
	k.idle = time.AfterFunc(s.o.IdleTimeout, func() {
		if s.release(id) == nil {
			s.o.Logger.Warn("deleted a checkpoint whose download was abandoned", "idle", s.o.IdleTimeout)
		}
	})
	return nil
}

// reserve takes one of the maxCheckpoints slots for a new checkpoint. It also keeps the log records after sequence
// number *floor from being trimmed.
func (s *checkpointStore) reserve(floor *uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return change.ErrStopped
	}
	// A checkpoint that has just been written is briefly in both maps. It is then counted twice, which can only make
	// the limit stricter.
	if len(s.byID)+len(s.creating) >= maxCheckpoints {
		return fmt.Errorf("create checkpoint: %w: %d checkpoints are already being fetched", ErrBusy, maxCheckpoints)
	}
	s.creating[floor] = struct{}{}
	return nil
}

// write writes a checkpoint to dir and lists its files.
func (s *checkpointStore) write(dir string) (*checkpoint, error) {
	at, err := s.o.Checkpoint(dir)
	if err != nil {
		return nil, err
	}
	k := &checkpoint{dir: dir, at: at, sizes: map[string]int64{}}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		info, err := e.Info()
		if err != nil {
			return nil, err
		}
		if !info.Mode().IsRegular() || !isFile(e.Name()) {
			return nil, fmt.Errorf("%q is not a regular file with a portable name", e.Name())
		}
		k.list = append(k.list, fileInfo{e.Name(), info.Size()})
		k.sizes[e.Name()] = info.Size()
		k.bytes += info.Size()
	}
	if len(k.list) < 1 || len(k.list) > maxFiles {
		return nil, fmt.Errorf("found %d files, expected 1 to %d", len(k.list), maxFiles)
	}
	return k, nil
}

// isFile reports whether name is a safe file name on every system: letters, digits, -, _ and dots, with no
// leading dot.
func isFile(name string) bool {
	if name == "" || len(name) > maxNameBytes || name[0] == '.' {
		return false
	}
	for i := range len(name) {
		if name[i] != '.' && !isWordByte(name[i]) {
			return false
		}
	}
	return filepath.IsLocal(name)
}

// find returns a checkpoint and resets its idle timer.
func (s *checkpointStore) find(id string) (*checkpoint, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	k := s.byID[id]
	if k == nil {
		return nil, ErrGone
	}
	k.idle.Reset(s.o.IdleTimeout)
	return k, nil
}

// release deletes a checkpoint. The peer that fetched it still has to catch up, so log records newer than the
// checkpoint are kept for pinAfterRelease.
func (s *checkpointStore) release(id string) error {
	s.mu.Lock()
	k := s.byID[id]
	if k == nil {
		s.mu.Unlock()
		return ErrGone
	}
	k.idle.Stop()
	delete(s.byID, id)
	now := time.Now()
	pins := s.pins[:0]
	for _, h := range s.pins {
		if now.Before(h.until) {
			pins = append(pins, h)
		}
	}
	s.pins = append(pins, pin{k.at.Seq, now.Add(pinAfterRelease)})
	if len(s.pins) > maxPins {
		// Drop the oldest pin. The peer that it protects has had the most time to catch up.
		s.pins = s.pins[1:]
	}
	s.mu.Unlock()
	return os.RemoveAll(k.dir)
}

// files returns one page of a checkpoint's file list.
func (s *checkpointStore) files(r *request) ([]byte, error) {
	k, err := s.find(r.Checkpoint)
	if err != nil {
		return nil, err
	}
	if r.From < 0 || r.From >= len(k.list) {
		return nil, fmt.Errorf("%w: file index %d is out of range for %d files", errRequest, r.From, len(k.list))
	}
	return json.Marshal(k.list[r.From:min(r.From+maxFilesPage, len(k.list))])
}

// open opens the requested file, which must be in the checkpoint's file list.
func (s *checkpointStore) open(r *request) (*os.File, int64, error) {
	k, err := s.find(r.Checkpoint)
	if err != nil {
		return nil, 0, err
	}
	size, ok := k.sizes[r.File]
	if !ok {
		return nil, 0, fmt.Errorf("%w: file %.100q is not in the checkpoint", errRequest, r.File)
	}
	f, err := os.Open(filepath.Join(k.dir, r.File))
	if errors.Is(err, os.ErrNotExist) {
		err = ErrGone
	}
	return f, size, err
}

// chunk returns the requested byte range of a file.
func (s *checkpointStore) chunk(r *request) ([]byte, error) {
	f, size, err := s.open(r)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	if r.Bytes < 1 || r.Bytes > maxChunkBytes || r.Offset < 0 || r.Offset > size-int64(r.Bytes) {
		return nil, fmt.Errorf("%w: cannot read %d bytes at offset %d from a file of %d bytes",
			errRequest, r.Bytes, r.Offset, size)
	}
	b := make([]byte, r.Bytes)
	if _, err := f.ReadAt(b, r.Offset); err != nil {
		return nil, fmt.Errorf("read checkpoint: %w", err)
	}
	return b, nil
}

// sumResponse holds the hash of a file.
type sumResponse struct {
	SHA256 string `json:"sha256"`
}

// sum answers a request for the SHA-256 hash of a checkpoint file. It returns an encoded sumResponse.
func (s *checkpointStore) sum(ctx context.Context, r *request) ([]byte, error) {
	f, size, err := s.open(r)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	h := sha256.New()
	if err := hashFile(ctx, f, size, h); err != nil {
		return nil, fmt.Errorf("read checkpoint: %w", err)
	}
	return json.Marshal(sumResponse{hex.EncodeToString(h.Sum(nil))})
}

// hashFile writes the given number of bytes from f to h. It stops early if ctx ends.
func hashFile(ctx context.Context, f io.Reader, size int64, h hash.Hash) error {
	for size > 0 {
		n := min(size, sumSliceBytes)
		if _, err := io.CopyN(h, f, n); err != nil {
			return err
		}
		size -= n
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}
