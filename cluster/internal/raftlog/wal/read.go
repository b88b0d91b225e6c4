package wal

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"iter"
	"math"
	"slices"
	"sort"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
)

// Term returns the term of an entry or of the snapshot. Its errors are those of raft.Storage. It does no I/O.
func (l *Log) Term(i uint64) (uint64, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	term, ok := l.index.term(i)
	switch {
	case ok:
		return term, nil
	case i > l.index.last.Index:
		return 0, raft.ErrUnavailable
	}
	return 0, raft.ErrCompacted
}

// Entries returns one or more consecutive entries, starting with the stored entry i. They take up to maxBytes, or are
// the rest of one block. The caller must not modify them. The error may be raft.ErrCompacted, or wrap ErrDamaged.
func (l *Log) Entries(i, maxBytes uint64) ([]*pb.Entry, error) {
	_, entries, err := l.read(maxBytes, func(p Point) bool { return p.Index < i })
	return entries, err
}

// Records returns consecutive records of a generation, starting with the one at sequence number from, and ending at or
// before to. All of them must have been applied. The size and the errors are those of Entries.
func (l *Log) Records(generation uint32, from, to, maxBytes uint64) (records [][]byte, err error) {
	_, entries, err := l.read(maxBytes, func(p Point) bool { return p.compare(generation, from) < 0 })
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		first, all, err := entryRecords(e.GetData(), generation)
		if err != nil {
			return nil, fmt.Errorf("%w: entry %d: %w", ErrDamaged, e.GetIndex(), err)
		}
		for i, r := range all {
			if seq := first + uint64(i); seq == from+uint64(len(records)) && seq <= to {
				records = append(records, r)
			}
		}
	}
	if records == nil {
		return nil, fmt.Errorf("%w: record %d is missing", ErrDamaged, from)
	}
	return records, nil
}

// pointAt returns the point of a stored entry or of the snapshot.
func (l *Log) pointAt(i uint64) (Point, error) {
	if last := l.Last(); i == last.Index {
		return last, nil
	}
	p, _, err := l.read(0, func(p Point) bool { return p.Index <= i })
	if err == nil && p.Index != i {
		err = fmt.Errorf("entry %d does not exist", i)
	}
	return p, err
}

// read finds the first entry whose point is not before the wanted one. It returns the preceding point, that entry and
// some of the following ones.
func (l *Log) read(maxBytes uint64, isBefore func(Point) bool) (after Point, entries []*pb.Entry, err error) {
	l.mu.Lock()
	cache := l.index.cache
	n := sort.Search(len(cache), func(n int) bool { return !isBefore(cache[n].point) })
	if n > 0 && n < len(cache) {
		defer l.mu.Unlock()
		return cache[n-1].point, l.index.cachedFrom(n, maxBytes), nil
	}
	b, last, ok := l.index.find(isBefore)
	l.mu.Unlock()
	if !ok {
		return Point{}, nil, raft.ErrCompacted
	}

	after = b.after
	entries, err = l.readBlock(b, last)
	if err != nil && l.Snapshot().Index >= last {
		err = raft.ErrCompacted // Prune may have removed the file
	}
	for len(entries) > 0 && isBefore(after.Next(entries[0])) {
		after = after.Next(entries[0])
		entries = entries[1:]
	}
	return after, entries, err
}

// readBlock returns the entries of a block, up to the given index. Any others have been replaced.
func (l *Log) readBlock(b block, last uint64) (entries []*pb.Entry, err error) {
	data, err := l.dir.read(segmentName(b.segment), b.offset, b.size, nil)
	if err != nil {
		return nil, err
	}
	var f frame
	for next := b.after.Index + 1; next <= last; data = data[f.size:] {
		intact := f.decode(data, l.salt.seed(b.segment))
		misplaced := f.kind == kindEntry && f.index != next
		if !intact || misplaced {
			return nil, fmt.Errorf("%w: entry %d in %s is unreadable", ErrDamaged, next, segmentName(b.segment))
		}
		if f.kind == kindEntry {
			entries = append(entries, &pb.Entry{Index: new(f.index), Term: new(f.term), Data: f.data})
			next++
		}
	}
	return entries, nil
}

// StoredRecords yields the sequence number and data of each intact record in a log that is not open, whether committed or
// not. It reads the given generation, or the newest one if generation is 0. It changes nothing, and skips whatever is
// unreadable, which leaves a gap in the sequence numbers.
func StoredRecords(dir string, generation uint32) iter.Seq2[uint64, []byte] {
	d := directory{fs: vfs.Default, path: dir}
	if generation == 0 {
		for data := range storedEntries(d) {
			bounds, _ := DecodeBounds(data)
			generation = max(generation, bounds.Generation)
		}
	}
	return func(yield func(uint64, []byte) bool) {
		for data := range storedEntries(d) {
			first, records, _ := entryRecords(data, generation)
			for i, r := range records {
				if !yield(first+uint64(i), r) {
					return
				}
			}
		}
	}
}

// storedEntries yields the data of the intact entries that no later segment has replaced. It yields none if every copy of
// the salt is lost, because it could then not tell a frame from a message body.
func storedEntries(d directory) iter.Seq[[]byte] {
	p, saltKnown, _ := readProgress(d)
	logSalt := p.Salt
	numbers, _ := d.segments()
	numbers = slices.DeleteFunc(numbers, func(number uint64) bool { return number < p.First })
	lastValid := make([]uint64, len(numbers))
	synced := make([]int64, len(numbers))
	limit := uint64(math.MaxUint64)
	length := int64(maxSegmentBytes) // unknown
	for i, number := range slices.Backward(numbers) {
		if i == len(numbers)-1 && number == p.Segment {
			length = p.Bytes
		}
		lastValid[i], synced[i] = limit, length
		length = maxSegmentBytes
		if h, err := d.readHeader(number); err == nil {
			limit = min(limit, h.After.Index)
			length = h.PreviousBytes
			logSalt = cmp.Or(logSalt, h.Salt)
			saltKnown = true
		}
	}
	if !saltKnown {
		numbers = nil
	}
	return func(yield func([]byte) bool) {
		for i, number := range numbers {
			b, _ := d.read(segmentName(number), 0, maxSegmentBytes, nil)
			for f := range intactFrames(b, logSalt.seed(number), synced[i]) {
				if f.kind == kindEntry && f.index <= lastValid[i] && !yield(f.data) {
					return
				}
			}
		}
	}
}

// intactFrames yields the frames of a segment that match the seed, and skips any others within the synced length, such as
// the header of a salted segment. In an unsalted one, a message can contain bytes that look like a frame, so it searches for
// the next frame only if the skipped one's length does not lead to it.
func intactFrames(b []byte, seed uint32, synced int64) iter.Seq[frame] {
	return func(yield func(frame) bool) {
		var f frame
		for at, searching := 0, false; at+frameOverhead <= len(b); {
			if f.decode(b[at:], seed) {
				if !yield(f) {
					return
				}
				at += f.size
				searching = false
				continue
			}
			if at > 0 && int64(at) >= synced {
				return // a torn write
			}
			end := int64(at+frameOverhead) + int64(binary.LittleEndian.Uint32(b[at+4:]))
			if !searching && end <= int64(len(b)) && (end == int64(len(b)) || f.decode(b[end:], seed)) {
				at = int(end)
			} else {
				at++
				searching = true
			}
		}
	}
}
