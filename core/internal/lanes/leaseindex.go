package lanes

import (
	"iter"

	"github.com/leasemq/broker/core/change"
)

// leaseRun is the number of consecutive sequence numbers per leaseIndex block.
const leaseRun = 8

// leaseIndex finds a message's slot in LeaseTable.Slab by its sequence number.
//
// It stores its entries in small arrays, called blocks, that each cover a range of sequence numbers. Consecutive
// messages are usually received and deleted together, so their lookups cost one CPU cache miss per block instead of one
// per message.
type leaseIndex struct {
	// runs finds the block for a sequence number. The key is seq/leaseRun, and the value is an index into x.All.
	runs map[change.Seq]int32
	// all holds the blocks. Each entry is a lease's index in LeaseTable.Slab plus one, so that 0 can mean "no lease".
	all  [][leaseRun]int32
	free []int32 // indexes of unused blocks
	n    int

	// last and lastI cache the key and the value of the most recent lookup in x.runs.
	last  change.Seq
	lastI int32
}

// run returns the block that covers sequence number s, or nil.
func (x *leaseIndex) run(s change.Seq) *[leaseRun]int32 {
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

// get finds the lease on message s and returns the lease's index in LeaseTable.Slab, or -1 if s is not leased.
func (x *leaseIndex) get(s change.Seq) int32 {
	if r := x.run(s); r != nil {
		return r[s%leaseRun] - 1
	}
	return -1
}

// put records that the lease of message s is in slot i. The message must not be in the index yet.
func (x *leaseIndex) put(s change.Seq, i int32) {
	r := x.run(s)
	if r == nil {
		at := int32(len(x.all))
		if k := len(x.free); k > 0 {
			at, x.free = x.free[k-1], x.free[:k-1]
		} else {
			x.all = append(x.all, [leaseRun]int32{})
		}
		if x.runs == nil {
			x.runs = make(map[change.Seq]int32)
		}
		x.runs[s/leaseRun] = at
		x.last, x.lastI = s/leaseRun, at
		r = &x.all[at]
	}
	r[s%leaseRun] = i + 1
	x.n++
}

// remove deletes s, which must be present.
func (x *leaseIndex) remove(s change.Seq) {
	r := x.run(s)
	r[s%leaseRun] = 0
	x.n--
	if *r == [leaseRun]int32{} {
		x.free = append(x.free, x.lastI)
		delete(x.runs, x.last)
		x.lastI = -1
	}
}

// Each yields the sequence number of every leased message and its index in LeaseTable.Slab, in no particular order.
func (x *leaseIndex) Each() iter.Seq2[change.Seq, int32] {
	return func(yield func(change.Seq, int32) bool) {
		for run, at := range x.runs {
			for k, i := range x.all[at] {
				if i != 0 && !yield(run*leaseRun+change.Seq(k), i-1) {
					return
				}
			}
		}
	}
}
