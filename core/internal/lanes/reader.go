package lanes

import (
	"slices"

	"github.com/leasemq/broker/core/change"
)

// A GroupReader is a subscriber that holds FIFO groups. It holds a group from the delivery of one of its messages until
// none of them is in flight. A group is blocked meanwhile, but its reader may ask for more of it; see NextHeld.
type GroupReader struct {
	unread map[*Lane]struct{} // held groups that may have another message
	waiter *Waiter            // of the latest receive, if that asks for more of the held groups
}

// Expect is called at the start of a receive. Pass its waiter if it will call NextHeld, and otherwise nil.
func (r *GroupReader) Expect(w *Waiter) { r.waiter = w }

func (r *GroupReader) markUnread(l *Lane) {
	if r.unread == nil {
		r.unread = map[*Lane]struct{}{}
	}
	r.unread[l] = struct{}{}
}

// NoteReader records who has received a message of a FIFO group. Call it before BlockGroup. The reader may be nil.
func (l *Lane) NoteReader(r *GroupReader) {
	if len(l.InFlight) == 0 {
		l.dropReader()
		l.reader = r
	}
	if l.reader != r {
		l.interrupted = true
	} else if r != nil {
		r.markUnread(l)
	}
}

func (l *Lane) dropReader() {
	if l.reader != nil {
		delete(l.reader.unread, l)
	}
	l.reader = nil
	l.interrupted = false
}

// interruptGroup keeps a group's reader from getting more of it, because le blocks the group without being delivered.
func interruptGroup(le *Lease) {
	if l := le.Lane; l != nil && l.reader != nil {
		l.interrupted = true
	}
}

// wakeReader lets the reader of a group know that the group may have another message.
func (dp *Dispatcher) wakeReader(l *Lane) {
	r := l.reader
	if r == nil || l.interrupted {
		return
	}
	if _, more := dp.lanes.head(l); !more {
		return
	}
	r.markUnread(l)
	if w := r.waiter; w != nil && w.Parked && !dp.Waiters.heldBack(w) {
		dp.Waiters.signalOne(w, 1)
	}
}

// NextHeld is like Next for the groups that r holds. Its result needs no call to Admit.
func (dp *Dispatcher) NextHeld(s *Search, r *GroupReader) (Candidate, FindResult) {
	ls := dp.lanes
	for l := range r.unread {
		if l.interrupted || !ls.Contains(l) {
			delete(r.unread, l)
			continue
		}
		c, f := ls.NextInLane(l)
		if f == FoundOne && ls.delayed(l, &c, s.Now) {
			f = FoundNone
		}
		if f == FoundOne && s.cursor != nil {
			c, f = dp.Selectors.testHead(s.cursor.laneOf(l), c, s.Now)
		}
		if f != FoundNone {
			return c, f
		}
		delete(r.unread, l) // wakeReader adds it again
	}
	return Candidate{}, FoundNone
}

// HeldAfter returns the messages of a reader's group that are in flight and follow message s, oldest first.
func (l *Lane) HeldAfter(s change.Seq) []change.Seq {
	if l.reader == nil {
		return nil
	}
	i, _ := slices.BinarySearch(l.InFlight, s+1)
	return slices.Clone(l.InFlight[i:])
}
