// Package due tracks the deadlines of many stored names in little memory, by keeping one deadline per range of names.
package due

import (
	"math"
	"slices"
	"sort"
	"sync"
)

// Never is the deadline of a range in which nothing is scheduled.
const Never int64 = math.MaxInt64

const maxRanges = 1 << 16

// A Range holds the names in [From, To). An empty To means no upper bound.
type Range struct{ From, To string }

// Ranges divides all names into ranges, each with the earliest deadline of its names. It is safe for concurrent use. The
// zero value has one range, which is due.
type Ranges struct {
	mu      sync.Mutex
	entries []entry // sorted by name
}

type entry struct {
	from string
	at   int64
}

func (r *Ranges) findLocked(name string) int {
	if r.entries == nil {
		r.entries = []entry{{}}
	}
	return sort.Search(len(r.entries), func(i int) bool { return r.entries[i].from > name }) - 1
}

// Schedule makes the range that holds name due no later than the given time.
func (r *Ranges) Schedule(name string, at int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	i := r.findLocked(name)
	r.entries[i].at = min(r.entries[i].at, at)
}

// Take returns the ranges that are due, in order, and clears their deadlines. The caller must schedule the names that
// remain in them.
func (r *Ranges) Take(now int64) []Range {
	r.mu.Lock()
	defer r.mu.Unlock()
	var taken []Range
	for i := r.findLocked(""); i < len(r.entries); i++ {
		if r.entries[i].at > now {
			continue
		}
		r.entries[i].at = Never
		next := Range{From: r.entries[i].from}
		if i+1 < len(r.entries) {
			next.To = r.entries[i+1].from
		}
		taken = append(taken, next)
	}
	return taken
}

// Split starts a new range at name, unless there are too many ranges. Both parts keep the deadline.
func (r *Ranges) Split(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := r.findLocked(name); r.entries[i].from != name && len(r.entries) < maxRanges {
		r.entries = slices.Insert(r.entries, i+1, entry{name, r.entries[i].at})
	}
}

// Merge joins the range that holds name to the previous range, if there is one.
func (r *Ranges) Merge(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := r.findLocked(name); i > 0 {
		r.entries[i-1].at = min(r.entries[i-1].at, r.entries[i].at)
		r.entries = slices.Delete(r.entries, i, i+1)
	}
}
