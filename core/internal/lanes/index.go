package lanes

import (
	"container/heap"

	"github.com/leasemq/broker/core/change"
)

// laneIndex sorts group and priority lanes by their next message, so that a receive can find the queue's oldest message
// without looking at every lane. The dispatcher has one index for all messages, and each selector cursor has one for its
// matches.
//
// The index is lazy. A lane's key is only a lower bound, and a listed lane may have nothing to deliver. A search corrects
// both when the lane reaches the top; see Dispatcher.firstLane.
type laneIndex struct {
	free slotHeap                   // lanes that are assigned to no consumer
	held map[*GroupHolder]*slotHeap // the other lanes, by Lane.Holder
}

// slot is a lane's entry in a laneIndex.
type slot struct {
	lane  *Lane
	key   change.Seq // no ready message of a group's lane is older; for a priority lane, Place.N
	heap  *slotHeap  // nil unless the lane is listed
	index int
}

// Listed reports whether the lane is in the index.
func (s *slot) Listed() bool { return s.heap != nil }

// add lists a lane that may have a ready message with the sequence number seq or a higher one. It returns false if the
// lane was already listed.
func (x *laneIndex) add(s *slot, seq change.Seq) bool {
	if s.lane.Place.Kind == change.PlacePriority {
		seq = change.Seq(s.lane.Place.N)
	}
	if s.Listed() {
		s.setKey(min(s.key, seq))
		return false
	}
	s.key = seq
	s.heap = &x.free
	if c := s.lane.Holder; c != nil {
		if x.held == nil {
			x.held = make(map[*GroupHolder]*slotHeap)
		}
		if x.held[c] == nil {
			x.held[c] = new(slotHeap)
		}
		s.heap = x.held[c]
	}
	heap.Push(s.heap, s)
	return true
}

func (s *slot) setKey(key change.Seq) {
	if key != s.key {
		s.key = key
		heap.Fix(s.heap, s.index)
	}
}

// remove takes the lane out of its index, and reports whether it was listed.
func (s *slot) remove() bool {
	if !s.Listed() {
		return false
	}
	heap.Remove(s.heap, s.index)
	s.heap = nil
	return true
}

// first returns the slot with the lowest key among the lanes that consumer c may receive from, or nil. A nil c may
// receive from all lanes.
func (x *laneIndex) first(c *GroupHolder) *slot {
	top := x.free.lower(nil)
	if c != nil {
		return x.held[c].lower(top)
	}
	for _, h := range x.held {
		top = h.lower(top)
	}
	return top
}

// slotHeap implements heap.Interface.
type slotHeap []*slot

// lower returns s or the top of h, whichever has the lower key. Both h and s may be nil.
func (h *slotHeap) lower(s *slot) *slot {
	if h == nil || len(*h) == 0 {
		return s
	}
	if s != nil && s.key < (*h)[0].key {
		return s
	}
	return (*h)[0]
}

func (h slotHeap) Len() int           { return len(h) }
func (h slotHeap) Less(i, j int) bool { return h[i].key < h[j].key }

func (h slotHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *slotHeap) Push(s any) {
	s.(*slot).index = len(*h)
	*h = append(*h, s.(*slot))
}

func (h *slotHeap) Pop() any {
	n := len(*h) - 1
	(*h)[n] = nil
	if *h = (*h)[:n]; n == 0 && cap(*h) > 1024 {
		*h = nil
	}
	return nil
}
