package natsserver

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/birthtime"
	"github.com/leasemq/broker/internal/fsync"
)

// The progress file records how far each Raft log has been written, so that lost data can be detected at startup.
//
// It holds a CRC-32 and a JSON document, padded to one disk sector. Overwriting that sector in place is atomic and
// needs no free space.
const (
	progressName = "progress"
	progressSize = 512
	// dirFormat is the format of a server's directory, including the log records in it. No other format is read.
	dirFormat = 2
)

// position identifies the last entry of a Raft log.
type position struct {
	PTerm  uint64 `json:"pterm"`
	PIndex uint64 `json:"pindex"`
}

// before reports whether a log that ends at p is less up to date than one that ends at q.
func (p position) before(q position) bool {
	if p.PTerm != q.PTerm {
		return p.PTerm < q.PTerm
	}
	return p.PIndex < q.PIndex
}

// progress is the content of the progress file, which is used to detect lost data. For each Raft log, it holds a
// position up to which the log is known to have been fsynced.
//
// A log may extend past its saved position. A log that is found to be shorter at startup has had files truncated or
// deleted.
type progress struct {
	Format int                      `json:"format"`          // always dirFormat; set by write
	Fence  string                   `json:"fence,omitempty"` // why the replica must not vote; empty if it may
	Groups map[string]groupProgress `json:"groups,omitempty"`
	// Created is the creation time of the file itself. It reveals a copy, which may be older than the original.
	Created birthtime.Time `json:"created,omitempty"`
	// OnlyPeer names the connected peer while this server is connected to exactly one.
	//
	// Suppose this server then loses Raft entries that are newer than the positions in Groups. Only the connected peer
	// can have a copy of those entries, so recovery need not wait for the other, disconnected peer.
	OnlyPeer string `json:"only_peer,omitempty"`
}

type groupProgress struct {
	position
	Term      uint64 `json:"term"`
	Committed uint64 `json:"committed"`
	// Installing is set if the replica has received a Raft snapshot, but may not yet have fetched all the stream
	// records that the snapshot covers.
	Installing bool `json:"installing,omitempty"`
}

// readProgress loads the progress file. A missing file is not damage, because a new replica has none. Without the file,
// the log's files are still checked against each other.
func readProgress(dir string) (progress, error) {
	p := progress{Groups: map[string]groupProgress{}}
	b, err := readOptional(dir, progressName)
	if b == nil || err != nil {
		return p, err
	}
	if len(b) < progressSize || binary.LittleEndian.Uint32(b) != crc32.ChecksumIEEE(b[4:]) {
		p.Fence = "has a damaged progress file"
		return p, nil
	}
	err = json.Unmarshal(b[4:], &p)
	if p.Created.Differs(birthtime.Of(filepath.Join(dir, progressName))) {
		p.Fence = cmp.Or(p.Fence, "is a copy and may be outdated")
		p.OnlyPeer = ""
	}
	return p, cmp.Or(cluster.CheckFormat("the log in "+dir, p.Format, dirFormat), err)
}

// fenceIncompleteTail is the value of progress.Fence for a log that ends in an incomplete write.
const fenceIncompleteTail = "may have lost its last records"

// Rebuilding reports whether the replica in dir is missing, or has not caught up since it was found to be empty, damaged
// or a copy. An incomplete last write, which any power failure can leave, does not count.
func Rebuilding(dir string) bool {
	p, err := readProgress(dir)
	if err != nil || len(p.Groups) == 0 {
		return true
	}
	return p.Fence != "" && p.Fence != fenceIncompleteTail
}

// CheckFormat returns an error that wraps cluster.ErrFormat if dir holds a log replica of another format. It writes
// nothing, and leaves damage for Start to handle.
func CheckFormat(dir string) error {
	if _, err := readProgress(dir); errors.Is(err, cluster.ErrFormat) {
		return err
	}
	return nil
}

// write saves p, with an optional fsync. Without the fsync, a power failure can bring back the previous contents. That
// is safe, because the file is allowed to lag behind the Raft logs.
func (p progress) write(dir string, sync bool) error {
	f, err := os.OpenFile(filepath.Join(dir, progressName), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	p.Format = dirFormat
	p.Created = birthtime.Of(f.Name())
	text, _ := json.Marshal(p) // cannot fail for this type
	info, err := f.Stat()
	if err == nil {
		text = append(text, bytes.Repeat([]byte(" "), max(max(progressSize, int(info.Size()))-4-len(text), 0))...)
		_, err = f.Write(append(binary.LittleEndian.AppendUint32(nil, crc32.ChecksumIEEE(text)), text...))
	}
	if err == nil && sync {
		err = errors.Join(f.Sync(), fsync.Dir(dir))
	}
	return errors.Join(err, f.Close())
}

// readOptional returns a file's contents, or nil if it does not exist.
func readOptional(path ...string) ([]byte, error) {
	b, err := os.ReadFile(filepath.Join(path...))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return b, err
}
