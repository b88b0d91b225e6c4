package dedup

import (
	"cmp"
	"encoding/binary"
	"slices"

	"github.com/leasemq/broker/core/change"
)

// maxRuns limits the size of a window.
const maxRuns = 128

// run is a range of consecutive sequence numbers, including both ends.
type run struct{ first, last uint64 }

// window is a set of sequence numbers, held as ascending runs with gaps between them. A producer numbers its messages
// consecutively, so its window is usually a single run. A gap is a message that was not committed through the Store.
type window []run

// find returns the index of the first run that ends at or after seq, and reports whether that run contains seq.
func (w window) find(seq uint64) (int, bool) {
	i, _ := slices.BinarySearchFunc(w, seq, func(r run, seq uint64) int { return cmp.Compare(r.last, seq) })
	return i, i < len(w) && w[i].first <= seq
}

// add inserts seq, modifying w in place. If the window then has too many runs, add forgets the lowest one. Closing a
// gap instead would make a refused message look like a duplicate.
func (w window) add(seq uint64) window {
	i, found := w.find(seq)
	extendsPrevious := i > 0 && w[i-1].last+1 == seq
	extendsNext := i < len(w) && w[i].first-1 == seq
	switch {
	case found:
	case extendsPrevious && extendsNext:
		w[i-1].last = w[i].last
		w = slices.Delete(w, i, i+1)
	case extendsPrevious:
		w[i-1].last = seq
	case extendsNext:
		w[i].first = seq
	default:
		w = slices.Insert(w, i, run{seq, seq})
	}
	return slices.Delete(w, 0, max(len(w)-maxRuns, 0))
}

// union returns a new window with the numbers of both windows. Like add, it forgets the lowest runs if there are too many.
func (w window) union(other window) (merged window) {
	runs := slices.Concat(w, other)
	slices.SortFunc(runs, func(a, b run) int { return cmp.Compare(a.first, b.first) })
	for _, r := range runs {
		if n := len(merged) - 1; n >= 0 && (r.first <= merged[n].last || r.first-1 == merged[n].last) {
			merged[n].last = max(merged[n].last, r.last)
		} else {
			merged = append(merged, r)
		}
	}
	return slices.Delete(merged, 0, max(len(merged)-maxRuns, 0))
}

// encode returns a producer's record, which is a list of uvarints. The first is the time of the latest send, in minutes
// since the Unix epoch. Each run follows as two numbers: its distance from the previous run, and last minus first.
func (w window) encode(minute int64) []byte {
	b := binary.AppendUvarint(make([]byte, 0, 12+4*len(w)), uint64(minute))
	end := uint64(0)
	for _, r := range w {
		b = binary.AppendUvarint(binary.AppendUvarint(b, r.first-end), r.last-r.first)
		end = r.last
	}
	return b
}

// decode is the inverse of window.encode. It returns false if the record is malformed.
func decode(b []byte) (w window, minute int64, ok bool) {
	r := change.Reader{Rest: b}
	minute = int64(r.Uvarint())
	for end := uint64(0); len(r.Rest) > 0 && !r.Failed; {
		first := end + r.Uvarint()
		last := first + r.Uvarint()
		touchesPrevious := len(w) > 0 && (first <= end || first == end+1)
		if len(w) == maxRuns || last < first || touchesPrevious {
			return nil, 0, false
		}
		w = append(w, run{first, last})
		end = last
	}
	return w, minute, !r.Failed && len(w) > 0
}
