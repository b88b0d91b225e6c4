package core

import "iter"

// leaseRun is how many consecutive sequences share an entry of a leaseIndex.
const leaseRun = 8

// leaseIndex finds the entry of a lease by its sequence. Messages are received
// and deleted in runs: entries of neighbours lie together, so that with many
// messages in flight a run costs one look into cold memory and not one each.
type leaseIndex struct {
	runs map[Seq]int32     // by sequence / leaseRun: where its run is in all
	all  [][leaseRun]int32 // entry + 1; 0: none
	free []int32           // of all
	n    int

	last  Seq // the run that was used last, if there is one
	lastI int32
}

// run returns the run that holds s, nil if there is none.
func (x *leaseIndex) run(s Seq) *[leaseRun]int32 {
	if x.n == 0 {
		return nil
	}
	if x.last != s/leaseRun || x.lastI < 0 {
		i, ok := x.runs[s/leaseRun]
		if !ok {
			return nil
		}
		x.last, x.lastI = s/leaseRun, i
	}
	return &x.all[x.lastI]
}

// get returns the entry of s, -1 if there is none.
func (x *leaseIndex) get(s Seq) int32 {
	if r := x.run(s); r != nil {
		return r[s%leaseRun] - 1
	}
	return -1
}

// put sets the entry of s, which has none.
func (x *leaseIndex) put(s Seq, i int32) {
	r := x.run(s)
	if r == nil {
		at := int32(len(x.all))
		if k := len(x.free); k > 0 {
			at, x.free = x.free[k-1], x.free[:k-1]
		} else {
			x.all = append(x.all, [leaseRun]int32{})
		}
		if x.runs == nil {
			x.runs = make(map[Seq]int32)
		}
		x.runs[s/leaseRun] = at
		x.last, x.lastI = s/leaseRun, at
		r = &x.all[at]
	}
	r[s%leaseRun] = i + 1
	x.n++
}

// remove forgets s, which has an entry.
func (x *leaseIndex) remove(s Seq) {
	r := x.run(s)
	r[s%leaseRun] = 0
	x.n--
	if *r == [leaseRun]int32{} {
		x.free = append(x.free, x.lastI)
		delete(x.runs, x.last)
		x.lastI = -1
	}
}

// each yields all sequences with their entries, in no order.
func (x *leaseIndex) each() iter.Seq2[Seq, int32] {
	return func(yield func(Seq, int32) bool) {
		for run, at := range x.runs {
			for k, i := range x.all[at] {
				if i != 0 && !yield(run*leaseRun+Seq(k), i-1) {
					return
				}
			}
		}
	}
}
