package wal

import (
	"slices"
	"sort"

	pb "go.etcd.io/raft/v3/raftpb"
)

// cachedEntryOverhead estimates the memory that a cached entry takes in addition to its data.
const cachedEntryOverhead = 200

// block locates a run of frames in one segment. It is the unit of reading and of compaction.
type block struct {
	after        Point // the entry that precedes the block's first one
	segment      uint64
	offset, size int64
}

// termStart is the first entry of a term, or the oldest one that the log knows.
type termStart struct{ index, term uint64 }

type cachedEntry struct {
	entry *pb.Entry
	point Point
}

// index is what memory holds of the log. It does no I/O.
type index struct {
	blockBytes int64
	cacheBytes int

	blocks []block // in the order of their entries; the first one follows the log's snapshot
	bytes  int64   // total size of the blocks
	terms  []termStart
	last   Point

	cache  []cachedEntry // consecutive entries that end with the last one
	cached int           // estimated memory of cache
}

// snapshot returns the entry that precedes the oldest stored one.
func (x *index) snapshot() Point { return x.blocks[0].after }

// term returns the term of an entry, or false if it lies outside the log and its snapshot.
func (x *index) term(i uint64) (uint64, bool) {
	if len(x.blocks) == 0 || i < x.snapshot().Index || i > x.last.Index {
		return 0, false
	}
	n := sort.Search(len(x.terms), func(n int) bool { return x.terms[n].index > i })
	return x.terms[n-1].term, true
}

// beginSegment continues the log after the given entry, or replaces the log if it lacks that entry.
func (x *index) beginSegment(after Point, segment uint64, offset int64) {
	if term, ok := x.term(after.Index); !ok || term != after.Term {
		x.blocks = nil
		x.bytes = 0
		x.terms = []termStart{{after.Index, after.Term}}
	}
	for n := len(x.blocks) - 1; n >= 0 && x.blocks[n].after.Index >= after.Index; n-- {
		x.bytes -= x.blocks[n].size
		x.blocks = x.blocks[:n]
	}
	for x.terms[len(x.terms)-1].index > after.Index {
		x.terms = x.terms[:len(x.terms)-1]
	}
	if after.Index != x.last.Index || after.Term != x.last.Term {
		x.cache = nil
		x.cached = 0
	}
	x.last = after
	x.blocks = append(x.blocks, block{after: after, segment: segment, offset: offset})
}

// addFrame extends the last block.
func (x *index) addFrame(size int) {
	x.blocks[len(x.blocks)-1].size += int64(size)
	x.bytes += int64(size)
}

// addEntry records the frame of the next entry.
func (x *index) addEntry(term uint64, data []byte) {
	if b := x.blocks[len(x.blocks)-1]; b.size >= x.blockBytes && b.after.Index < x.last.Index {
		x.blocks = append(x.blocks, block{after: x.last, segment: b.segment, offset: b.offset + b.size})
	}
	x.addFrame(frameOverhead + entryOverhead + len(data))
	if term != x.last.Term {
		x.terms = append(x.terms, termStart{x.last.Index + 1, term})
	}
	x.last = x.last.next(term, data)
}

// addCached is like addEntry, and also keeps the entry in memory.
func (x *index) addCached(e *pb.Entry) {
	x.addEntry(e.GetTerm(), e.GetData())
	x.cache = append(x.cache, cachedEntry{e, x.last})
	x.cached += len(e.GetData()) + cachedEntryOverhead
	for x.cached > x.cacheBytes {
		x.evict()
	}
}

func (x *index) evict() {
	x.cached -= len(x.cache[0].entry.GetData()) + cachedEntryOverhead
	x.cache[0] = cachedEntry{}
	x.cache = x.cache[1:]
}

// compact drops the blocks that end at or before the applied entry and hold only trimmed records.
func (x *index) compact(applied Point) {
	n := 0
	for n+1 < len(x.blocks) {
		end := x.blocks[n+1].after
		if end.Index > applied.Index || end.compare(applied.Generation, applied.Trimmed) > 0 {
			break
		}
		x.bytes -= x.blocks[n].size
		n++
	}
	x.blocks = slices.Delete(x.blocks, 0, n)
	for len(x.terms) > 1 && x.terms[1].index <= x.snapshot().Index {
		x.terms = x.terms[1:]
	}
	for len(x.cache) > 0 && x.cache[0].entry.GetIndex() <= x.snapshot().Index {
		x.evict()
	}
}

// find returns the last block whose preceding entry is before the wanted one, and the index of that block's last entry.
// It returns false if the wanted entry has been compacted.
func (x *index) find(isBefore func(Point) bool) (b block, last uint64, ok bool) {
	n := sort.Search(len(x.blocks), func(n int) bool { return !isBefore(x.blocks[n].after) })
	switch n {
	case 0:
		return block{}, 0, false
	case len(x.blocks):
		return x.blocks[n-1], x.last.Index, true
	}
	return x.blocks[n-1], x.blocks[n].after.Index, true
}

// cachedFrom returns up to maxBytes of entries, but at least one, starting with element n of the cache.
func (x *index) cachedFrom(n int, maxBytes uint64) (entries []*pb.Entry) {
	size := uint64(0)
	for _, c := range x.cache[n:] {
		size += uint64(len(c.entry.GetData())) + entryOverhead
		if size > maxBytes && entries != nil {
			break
		}
		entries = append(entries, c.entry)
	}
	return entries
}
