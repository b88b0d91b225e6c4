package natsserver

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/minio/highwayhash"
	"github.com/nats-io/nats-server/v2/server"
)

// The file formats of NATS; see its filestore.go and raft.go. Integers are little-endian.
const (
	groupsDir  = "jetstream/$SYS/_js_"
	streamsDir = "jetstream/$G/streams"
	termFile   = "tav.idx" // holds the Raft term (8 bytes) and an optional vote (8), without a checksum

	checksumSize = 8
	recordHeader = 22      // size in bytes: length (4), sequence number (8), time (8), subject length (2)
	hasHeaders   = 1 << 31 // bit of a record's length field that is set if the record has headers
	erased       = 1 << 63 // bit of a record's sequence number that is set if the record has been overwritten
	tombstone    = 1 << 62 // bit of a record's sequence number that is set if the record deletes an earlier one
	// Size in bytes: leader, term, commit index, previous term and index (8 each), item count (2).
	entryHeader    = 42
	snapshotHeader = 20 // size in bytes: term (8), index (8), length of the peer list (4)

	previousIndexOffset = 32 // in the header of an entry

	opMessage, opPurge, opCompressed, opBatch, opBatchCommit = 4, 5, 14, 16, 17

	pageSize    = 4096
	maxTermJump = 1 << 20 // elections cannot plausibly raise the Raft term by more than this
)

// inspection is the result of checking a stopped server's files.
//
// The check is needed because NATS silently drops unreadable records. If the loss went unnoticed, the server would vote
// in elections as if it had never acknowledged those records.
type inspection struct {
	dir    string
	damage string // describes the first data loss that was found; empty if there is none
	// suspect is set if the end of a Raft log looks incomplete. The cause may be data loss or just an interrupted
	// write.
	suspect   bool
	shortened bool // a Raft log ends before the position saved in the progress file
	empty     bool // the server has no state
	// reindex lists the NATS index files to delete before the server starts. Without an index, NATS rescans the data
	// and notices any unreadable records.
	reindex []string
	err     error // the first I/O error; if set, the other fields are unreliable
}

// raftLog summarizes the files of one Raft group. They hold:
//   - A snapshot of the stream's state.
//   - The Raft entries written after that snapshot. These append records to the stream or delete old ones.
type raftLog struct {
	position
	snapshot    []byte // the stream's encoded state; nil if there is no snapshot
	newSnapshot bool   // the Raft snapshot is ahead of the position saved in the progress file
	messages    uint64 // number of append operations since the snapshot; each adds at most one record
	purgedBelow uint64 // records below this sequence number may have been trimmed since the snapshot
}

// inspect looks for damage in dir without modifying any file. It checks that:
//   - The checksums are valid.
//   - The files agree with each other.
//   - The Raft logs reach the positions recorded in p.
//
// It also deletes from p.Groups any Raft group that a reseed has replaced.
func inspect(dir string, p progress) *inspection {
	in := &inspection{dir: dir}
	groups := append(in.list(groupsDir), metaGroup)
	isReplacement := func(name string) bool {
		unrecorded := p.Groups[name].Term == 0 && name != metaGroup
		return unrecorded && len(in.list(filepath.Join(groupsDir, name, "msgs"))) > 0
	}
	if slices.ContainsFunc(groups, isReplacement) {
		maps.DeleteFunc(p.Groups, func(name string, _ groupProgress) bool { return !slices.Contains(groups, name) })
	}
	groups = slices.AppendSeq(groups, maps.Keys(p.Groups))
	slices.Sort(groups)

	unchecked := in.list(streamsDir)
	hasEntries := false
	for _, group := range slices.Compact(groups) {
		log := in.checkGroup(group, p.Groups[group])
		if group == metaGroup {
			in.empty = log.PIndex == 0
			continue
		}
		if log.PIndex == 0 {
			continue
		}
		hasEntries = true
		// log.newSnapshot says that the Raft snapshot is ahead of the position saved in the progress file. Clear
		// the flag if the progress file holds no positions, because there was then nothing to compare the snapshot
		// with.
		log.newSnapshot = log.newSnapshot && len(p.Groups) > 0
		stream := in.checkConfig(filepath.Join(groupsDir, group))
		unchecked = slices.DeleteFunc(unchecked, func(name string) bool { return name == stream })
		if !p.Groups[group].Installing {
			in.checkStream(stream, log)
		}
	}

	for _, stream := range unchecked {
		if !strings.HasPrefix(stream, ".") { // NATS adds a dot to the name of a stream that it is deleting
			in.checkStream(stream, raftLog{})
		}
	}
	if in.empty && hasEntries {
		in.damaged(groupsDir, "the log of the meta group is missing")
	}
	return in
}

func (in *inspection) damaged(path, format string, args ...any) {
	in.damage = cmp.Or(in.damage, path+": "+fmt.Sprintf(format, args...))
}

func (in *inspection) read(dir, name string) []byte {
	b, err := readOptional(in.dir, dir, name)
	in.err = cmp.Or(in.err, err)
	return b
}

func (in *inspection) list(dir string) (names []string) {
	entries, err := os.ReadDir(filepath.Join(in.dir, dir))
	if !errors.Is(err, fs.ErrNotExist) {
		in.err = cmp.Or(in.err, err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// checkGroup checks the files of one Raft group against its saved progress, and summarizes them.
func (in *inspection) checkGroup(group string, known groupProgress) raftLog {
	le := binary.LittleEndian
	dir := filepath.Join(groupsDir, group)
	log := in.checkSnapshot(group)
	log.newSnapshot = log.PIndex > known.PIndex
	snapshotIndex := log.PIndex
	intact := in.scan(dir, func(index uint64, entry []byte) {
		if index&tombstone != 0 {
			// NATS deletes entries once a snapshot covers them. It never reads them again, even if they remain in the block.
			index &^= tombstone
			if snapshotIndex < index && index <= log.PIndex {
				in.damaged(dir, "the snapshot that replaced Raft entry %d is missing", index)
			}
			return
		}
		if index > log.PIndex+1 {
			in.damaged(dir, "Raft entries %d to %d are missing", log.PIndex+1, index-1)
		}
		if index > log.PIndex && len(entry) >= entryHeader {
			log.position = position{le.Uint64(entry[8:]), index}
			log.addItems(entry)
		}
	})

	if log.PIndex < known.Committed {
		in.damaged(dir, "the Raft log ends at entry %d, but entry %d was committed", log.PIndex, known.Committed)
	}
	in.shortened = in.shortened || log.before(known.position)
	in.suspect = in.suspect || !intact || in.shortened
	if log.PIndex == 0 {
		return log
	}

	termBytes := in.read(dir, termFile)
	validSize := len(termBytes) == 8 || len(termBytes) == 16
	if !validSize || le.Uint64(termBytes) > max(known.Term, log.PTerm)+maxTermJump {
		in.damaged(dir, "the term file is missing or invalid")
	} else if le.Uint64(termBytes) < known.Term {
		in.suspect = true
	}

	// Check only the structure of peers.idx. A wrong peer ID in it is harmless, because the IDs in the Raft snapshot
	// and log take precedence.
	// The file holds the cluster size (4 bytes), the number of peers (4), their IDs (8 each) and a trailer (2).
	peerBytes := in.read(dir, "peers.idx")
	complete := len(peerBytes) >= 10 && int64(len(peerBytes)) == 10+8*int64(le.Uint32(peerBytes[4:]))
	if !complete || le.Uint32(peerBytes) < 2 {
		in.damaged(dir, "the peer file is missing or invalid")
	}
	return log
}

// checkSnapshot verifies and reads a Raft group's newest snapshot. NATS writes snapshots atomically, so a wrong
// checksum always means damage.
func (in *inspection) checkSnapshot(group string) (log raftLog) {
	dir := filepath.Join(groupsDir, group, "snapshots")
	newest := ""
	for _, name := range in.list(dir) {
		var at position
		if _, err := fmt.Sscanf(name+"\n", "snap.%d.%d\n", &at.PTerm, &at.PIndex); err == nil && log.before(at) {
			log.position = at
			newest = name
		}
	}
	if newest == "" {
		return log
	}
	b := in.read(dir, newest)
	if end := len(b) - checksumSize; end < snapshotHeader || !bytes.Equal(b[end:], checksummer(group)(b[:end])) {
		in.damaged(dir, "%s has a wrong checksum", newest)
	} else {
		log.snapshot = b[min(snapshotHeader+int(binary.LittleEndian.Uint32(b[16:])), end):end]
	}
	return log
}

// addItems scans one Raft entry. It counts the published messages in log.messages, and notes how far the stream was
// purged in log.purgedBelow.
//
// An entry is a list of items. Each item starts with a length, a type and an opcode.
func (log *raftLog) addItems(entry []byte) {
	le := binary.LittleEndian
	rest := entry[entryHeader:]
	for range le.Uint16(entry[entryHeader-2:]) {
		if len(rest) < 4 || uint64(le.Uint32(rest)) > uint64(len(rest)-4) {
			return
		}
		item := rest[4 : 4+le.Uint32(rest)]
		rest = rest[4+len(item):]
		if len(item) < 2 || server.EntryType(item[0]) != server.EntryNormal {
			continue
		}
		switch item[1] {
		case opMessage, opCompressed, opBatch, opBatchCommit:
			log.messages++
		case opPurge:
			var purge struct{ Request struct{ Seq uint64 } }
			if json.Unmarshal(item[2:], &purge) == nil {
				log.purgedBelow = max(log.purgedBelow, purge.Request.Seq)
			}
		}
	}
}

// checkConfig verifies the configuration file in dir, the directory of a stream or Raft group. For a Raft group, it
// returns the name of the stream that the group replicates. NATS keeps the configuration's checksum in a second file. A
// missing checksum file is not damage, because a crash can prevent its creation.
func (in *inspection) checkConfig(dir string) (stream string) {
	var config struct{ Metadata struct{ Stream string } }
	b := in.read(dir, server.JetStreamMetaFile)
	sum := in.read(dir, server.JetStreamMetaFileSum)
	wrongSum := sum != nil && string(sum) != hex.EncodeToString(checksummer(filepath.Base(dir))(b))
	if json.Unmarshal(b, &config) != nil || wrongSum {
		in.damaged(dir, "%s is missing or has a wrong checksum", server.JetStreamMetaFile)
	}
	return config.Metadata.Stream
}

// checkStream compares the stream's records with its Raft log. It reports damage in two cases:
//   - A record covered by the Raft snapshot is missing from the stream.
//   - The stream has more records than the Raft log accounts for, so the Raft log has lost entries.
//
// A missing record that is newer than the snapshot is not damage. NATS does not fsync such records, and restores them
// from the Raft log.
func (in *inspection) checkStream(stream string, log raftLog) {
	dir := filepath.Join(streamsDir, stream)
	state, err := server.DecodeStreamState(log.snapshot)
	if err != nil {
		state = &server.StreamReplicatedState{} // there is no snapshot
	}
	next := max(state.FirstSeq, log.purgedBelow, 1)
	last := uint64(0)
	in.scan(dir, func(seq uint64, _ []byte) {
		if seq&tombstone != 0 {
			return
		}
		last = max(last, seq)
		if seq == next {
			next++
		}
	})
	switch {
	case next <= state.LastSeq && last < next && log.newSnapshot:
		// The stream lacks records that the Raft snapshot covers, but this is not damage. The snapshot had just arrived
		// from the leader, and the server stopped before it had fetched all those records. NATS will fetch the rest.
	case next <= state.LastSeq:
		in.damaged(dir, "record %d is missing or unreadable", next)
	case last > state.LastSeq+log.messages:
		in.damaged(dir, "the Raft log has lost the entry for record %d", last)
	case last > 0:
		in.checkConfig(dir)
	}
}

// scan visits the records of a stream or Raft log in order, including tombstones, and reports whether all were readable.
//
// NATS stores records in files called blocks. Like NATS, scan skips the rest of a block after an unreadable record.
//
// A block whose size is a multiple of pageSize always counts as readable. Killing the process during a large write
// often cuts a block off at such a size, and an interrupted write is not damage.
func (in *inspection) scan(dir string, visit func(seq uint64, data []byte)) (intact bool) {
	msgs := filepath.Join(dir, "msgs")
	var blocks []int
	for _, name := range in.list(msgs) {
		if n, err := strconv.Atoi(strings.TrimSuffix(name, ".blk")); err == nil {
			blocks = append(blocks, n)
		}
	}
	slices.Sort(blocks)
	// An index that a full disk has cut off is harmless, but NATS would report it as corrupt.
	index := filepath.Join(in.dir, msgs, "index.db")
	if info, err := os.Stat(index); err == nil && info.Mode().IsRegular() && info.Size()%pageSize == 0 {
		in.reindex = append(in.reindex, index)
	}
	intact = true
	for _, n := range blocks {
		b := in.read(msgs, fmt.Sprintf("%d.blk", n))
		if !scanRecords(b, fmt.Sprintf("%s-%d", filepath.Base(dir), n), visit) {
			intact = intact && len(b)%pageSize == 0
			in.reindex = append(in.reindex, index)
		}
	}
	return intact
}

// scanRecords calls visit for each record in b, the contents of a NATS block file. It returns false as soon as a record
// is unreadable, and true at the end of the file.
func scanRecords(b []byte, key string, visit func(seq uint64, data []byte)) bool {
	le := binary.LittleEndian
	checksum := checksummer(key)
	for len(b) >= recordHeader {
		size := int(le.Uint32(b) &^ hasHeaders)
		start := recordHeader + int(le.Uint16(b[20:]))
		if size > len(b) || size < start+checksumSize {
			return false
		}
		data := b[start : size-checksumSize]
		headers := 0
		if le.Uint32(b)&hasHeaders != 0 {
			if len(data) < 4 {
				return false
			}
			// The record's checksum does not cover the field that holds the length of the headers. Verify that length
			// separately: the empty line that ends the headers must be exactly where the length says.
			headers = int(le.Uint32(data))
			data = data[4:]
			if headers < 4 || bytes.Index(data, []byte("\r\n\r\n")) != headers-4 {
				return false
			}
		}
		if !bytes.Equal(b[size-checksumSize:size], checksum(b[4:20], b[recordHeader:start], data)) {
			return false
		}
		if seq := le.Uint64(b[4:]); seq&erased == 0 {
			visit(seq, data[headers:])
		}
		b = b[size:]
	}
	return len(b) == 0
}

// checksummer returns the checksum function that NATS uses for the named stream, group or block.
func checksummer(name string) func(parts ...[]byte) []byte {
	key := sha256.Sum256([]byte(name))
	h, _ := highwayhash.New64(key[:]) // cannot fail: the key has the required 32 bytes
	return func(parts ...[]byte) []byte {
		h.Reset()
		for _, p := range parts {
			h.Write(p)
		}
		return h.Sum(nil)
	}
}
