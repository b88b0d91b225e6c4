package storage

import (
	"bytes"
	"slices"
	"sort"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/batchrepr"
)

// region is a key range with a lower bound on its live data. The bound saves reading a backlog again after every few
// deletions.
type region struct {
	start, end []byte // end is exclusive; neither is ever modified

	measured int64 // uncompressed bytes of live keys and values at the last measurement
	largest  int64 // size of the largest of those entries

	// Deletions since the measurement. A region that was never measured counts as having one range deletion.
	points, ranges int64
}

func (r *region) isChanged() bool { return r.points > 0 || r.ranges > 0 }

// live returns a lower bound on the bytes of live data.
func (r *region) live() int64 {
	if r.ranges > 0 {
		return 0
	}
	return max(r.measured-r.points*r.largest, 0)
}

// excess returns by how much size bytes of tables may exceed 5/3 of the live data. The ratio leaves a margin to the
// documented factor of two.
func (r *region) excess(size uint64) int64 { return max(int64(size)-r.live()*5/3, 0) }

// regions divides all keys into adjacent regions. Any goroutine may call record. The other methods belong to the
// shrinker's goroutine.
type regions struct {
	mu   sync.Mutex
	list []region
}

func (rs *regions) init() { rs.list = []region{{start: []byte{0}, end: []byte{0xff}, ranges: 1}} }

// indexLocked returns the index of the region that contains key.
func (rs *regions) indexLocked(key []byte) int {
	return sort.Search(len(rs.list)-1, func(i int) bool { return bytes.Compare(key, rs.list[i].end) < 0 })
}

// record counts the deletions in an encoded batch, and reports whether there are any.
func (rs *regions) record(batch []byte) (deleted bool) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for reader := batchrepr.Read(batch); ; {
		kind, key, end, ok, _ := reader.Next() // Pebble has accepted the batch, so it is well formed
		switch {
		case !ok:
			return deleted
		case kind == pebble.InternalKeyKindRangeDelete:
			for i := rs.indexLocked(key); i < len(rs.list) && bytes.Compare(rs.list[i].start, end) < 0; i++ {
				rs.list[i].ranges++
			}
			deleted = true
		case kind != pebble.InternalKeyKindSet,
			len(key) > 0 && key[0] == spaceRecord: // a record may replace a much larger one
			rs.list[rs.indexLocked(key)].points++
			deleted = true
		}
	}
}

// changed returns copies of the regions that have had deletions since they were measured.
func (rs *regions) changed() (out []region) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	for _, r := range rs.list {
		if r.isChanged() {
			out = append(out, r)
		}
	}
	return out
}

// at returns a copy of the region that contains key.
func (rs *regions) at(key []byte) region {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	return rs.list[rs.indexLocked(key)]
}

// update stores a measurement. Deletions since the copy before was taken still count, because the measurement may have
// missed them.
func (rs *regions) update(before, measured region) {
	rs.mu.Lock()
	defer rs.mu.Unlock()
	r := &rs.list[rs.indexLocked(before.start)]
	measured.points = r.points - before.points
	measured.ranges = r.ranges - before.ranges
	*r = measured
}

// resize joins neighbors that have little live data, which keeps the number of regions proportional to the size of the
// store. It then splits each changed region that may have an excess into parts with about target bytes of tables.
func (rs *regions) resize(levels [][]pebble.SSTableInfo, target int64) {
	var tables []*pebble.SSTableInfo
	for _, level := range levels {
		for i := range level {
			tables = append(tables, &level[i])
		}
	}
	slices.SortFunc(tables, func(a, b *pebble.SSTableInfo) int {
		return bytes.Compare(a.Largest.UserKey, b.Largest.UserKey)
	})
	rs.mu.Lock()
	defer rs.mu.Unlock()
	var list []region
	for _, r := range joinSmall(rs.list, target/2) {
		n := 0
		size := uint64(0)
		for ; n < len(tables) && bytes.Compare(tables[n].Largest.UserKey, r.end) < 0; n++ {
			size += tables[n].Size
		}
		if r.isChanged() && r.excess(size) > 0 {
			list = append(list, r.split(tables[:n], target)...)
		} else {
			list = append(list, r)
		}
		tables = tables[n:]
	}
	rs.list = list
}

// joinSmall joins neighbors that together are known to have less than limit bytes of live data. It reuses list.
func joinSmall(list []region, limit int64) []region {
	out := list[:1]
	for _, r := range list[1:] {
		last := &out[len(out)-1]
		if last.live()+r.live() >= limit {
			out = append(out, r)
			continue
		}
		last.end = r.end
		last.measured = last.measured + r.measured
		last.largest = max(last.largest, r.largest)
		last.points = last.points + r.points
		last.ranges = last.ranges + r.ranges
	}
	return out
}

// split divides r into unmeasured regions. The tables are those that end in r, ordered by their last key.
func (r *region) split(tables []*pebble.SSTableInfo, target int64) (parts []region) {
	start := r.start
	size := int64(0)
	for _, t := range tables {
		size += int64(t.Size)
		if size < target {
			continue
		}
		end := append(bytes.Clone(t.Largest.UserKey), 0)
		if bytes.Compare(start, end) < 0 && bytes.Compare(end, r.end) < 0 {
			parts = append(parts, region{start: start, end: end, ranges: 1})
			start = end
			size = 0
		}
	}
	return append(parts, region{start: start, end: r.end, ranges: 1})
}
