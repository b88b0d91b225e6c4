package lanes

import (
	"cmp"
	"iter"
	"maps"
	"runtime"
	"slices"
	"sync"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/inspect"
)

// examineBatch is how many leases or lanes a report examines before it lets other goroutines have the queue.
const examineBatch = 4096

// inBatches yields the values of all, and briefly releases mu, the queue lock, after each batch. It stops early if the queue
// is purged or closed meanwhile.
func inBatches[T any](ls *Set, mu sync.Locker, all iter.Seq[T]) iter.Seq[T] {
	return func(yield func(T) bool) {
		n := 0
		tail := ls.Tail
		for v := range all {
			if !yield(v) {
				return
			}
			n++
			if n%examineBatch == 0 {
				mu.Unlock()
				runtime.Gosched()
				mu.Lock()
			}
			if ls.Tail != tail {
				return
			}
		}
	}
}

// Blocker returns the lease that keeps message s of lane l from being delivered, or nil. The lane may be nil. A message
// that is being deleted does not count, because it blocks its group only until the next commit.
func (ls *Set) Blocker(l *Lane, s change.Seq) *Lease {
	for i := 0; l != nil && i < len(l.InFlight) && l.InFlight[i] < s; i++ {
		if _, le := ls.Leases.Find(l.InFlight[i]); le != nil && le.Status != LeaseDeleting {
			return le
		}
	}
	return nil
}

// slots yields the entries of the slab, including the free ones. The table may change between two entries.
func (t *LeaseTable) slots(yield func(*Lease) bool) {
	for i := 0; i < len(t.Slab); i++ {
		if !yield(&t.Slab[i]) {
			return
		}
	}
}

// heldLanes yields the lanes that are assigned to a consumer.
func (s *stickyGroups) heldLanes(yield func(*Lane) bool) {
	for c := range s.Consumers {
		for l := range c.Held {
			if !yield(l) {
				return
			}
		}
	}
}

// BlockedGroups returns the number of waiting messages in each lane that has a blocking message or belongs to a consumer.
// The number may be zero. It may release mu, the queue lock.
func (dp *Dispatcher) BlockedGroups(mu sync.Locker) map[*Lane]int64 {
	ls := dp.lanes
	mayBlock := ls.FIFO() || dp.Sticky != nil
	if !ls.MultiLane() || !mayBlock {
		return nil
	}
	waiting := make(map[*Lane]int64)
	if dp.Sticky != nil {
		for l := range inBatches(ls, mu, dp.Sticky.heldLanes) {
			waiting[l] = l.Count
		}
	}
	// Start from each blocked lane's total, and subtract its leased messages. A returned message still counts as waiting
	// if the lane belongs to a consumer, or if it does not precede the lane's first message in flight.
	for le := range inBatches(ls, mu, ls.Leases.slots) {
		l := le.Lane
		blocked := l != nil && (len(l.InFlight) > 0 || l.Holder != nil)
		if !blocked || le.Status == LeaseDeleting {
			continue // Lane.Count already excludes a message that is being deleted
		}
		if _, known := waiting[l]; !known {
			waiting[l] = l.Count
		}
		waits := le.Status == LeaseReturned && (l.Holder != nil || le.Seq >= l.InFlight[0])
		if !waits {
			waiting[l]--
		}
	}
	return waiting
}

// Explain fills in the facts that the lanes and leases provide, without affecting delivery. The groups lack their name
// and message. For each of f.Groups, the result gives the position at or after which that message is stored.
// Explain may release mu, the queue lock.
func (dp *Dispatcher) Explain(mu sync.Locker, f *inspect.Facts) []change.Ref {
	ls := dp.lanes
	ls.explainLeases(mu, f)
	if len(dp.Selectors.Cursors) > 0 && ls.Leases.Len() >= MaxLeases {
		f.InFlightLimit = MaxLeases
	} else if ls.Leases.InFlight >= MaxInFlight && f.PolledAt != 0 {
		f.InFlightLimit = MaxInFlight // does not apply to subscriptions
	}
	f.NoLeaseMemory = !ls.AdmitLease()
	if dp.stalled {
		f.Lookahead = lookahead
	}
	if s := dp.Ranking.exclusive; s != nil {
		f.Exclusive = s.Receiver
	}
	for text, v := range dp.Selectors.Cursors {
		if v.Waiters.Len > 0 && !v.available(nil) {
			f.Unmatched = append(f.Unmatched, text)
		}
	}
	slices.Sort(f.Unmatched)
	f.Unmatched = f.Unmatched[:min(len(f.Unmatched), inspect.MaxExamples)]
	return dp.explainGroups(mu, f)
}

func (ls *Set) explainLeases(mu sync.Locker, f *inspect.Facts) {
	// The key is a value, because a client has several equal descriptions if it uses the REST API or another shard.
	holders := make(map[inspect.Client]inspect.Holder)
	for le := range inBatches(ls, mu, ls.Leases.slots) {
		switch le.Status {
		case LeaseHidden:
			f.Backoff++
			f.BackoffUntil = clock.Earliest(f.BackoffUntil, le.Deadline)
		case LeaseInFlight:
			key := *cmp.Or(le.Receiver, &inspect.Client{Protocol: "unknown"})
			h := holders[key]
			holders[key] = inspect.Holder{
				Receiver: le.Receiver, Messages: h.Messages + 1,
				Since: clock.Earliest(h.Since, le.ReceivedAt), Until: clock.Earliest(h.Until, le.Deadline),
			}
		}
	}
	f.Holders = firstExamples(maps.Values(holders), func(a, b inspect.Holder) int {
		return cmp.Or(cmp.Compare(a.Since, b.Since), cmp.Compare(b.Messages, a.Messages))
	})
	f.MoreHolders = len(holders) - len(f.Holders)
}

// explainGroups adds the blocked groups with the most waiting messages to f, and returns one message of each.
func (dp *Dispatcher) explainGroups(mu sync.Locker, f *inspect.Facts) (refs []change.Ref) {
	ls := dp.lanes
	waiting := dp.BlockedGroups(mu)
	// If only receives with a selector are waiting, a FIFO group is also blocked by a first message that none matches.
	if ls.FIFO() && len(f.Unmatched) > 0 && dp.Waiters.Plain.Len+dp.Waiters.Paced.Len() == 0 {
		for _, l := range ls.Ring[:min(len(ls.Ring), maxHeads)] {
			if len(l.InFlight) == 0 && !l.Asleep && !ls.IsPlaceholder(l) {
				waiting[l] = l.Count
			}
		}
	}

	many := len(waiting) > examineBatch
	if many {
		mu.Unlock() // the ranking needs only each lane's place, which never changes
	}
	maps.DeleteFunc(waiting, func(_ *Lane, n int64) bool { return n <= 0 })
	largest := firstExamples(maps.Keys(waiting), func(a, b *Lane) int {
		return cmp.Or(cmp.Compare(waiting[b], waiting[a]), cmp.Compare(a.Place.N, b.Place.N))
	})
	if many {
		mu.Lock()
	}

	for _, l := range largest {
		if !ls.Contains(l) {
			continue
		}
		group, seq := dp.explainGroup(l)
		group.Waiting = waiting[l]
		f.Groups = append(f.Groups, group)
		refs = append(refs, change.Ref{Place: l.Place, Seq: seq})
	}
	f.MoreGroups = len(waiting) - len(f.Groups)
	return refs
}

// explainGroup returns why the group of lane l is blocked, and the message that blocks it or else its first message.
func (dp *Dispatcher) explainGroup(l *Lane) (inspect.Group, change.Seq) {
	ls := dp.lanes
	first, _ := ls.head(l)
	if le := ls.Blocker(l, ls.DurableTail+1); le != nil {
		reason := inspect.GroupInFlight
		if le.Status == LeaseHidden {
			reason = inspect.GroupBackoff
		}
		holder := inspect.Holder{Receiver: le.Receiver, Since: le.ReceivedAt, Until: le.Deadline}
		return inspect.Group{Reason: reason, Holder: holder}, le.Seq
	}
	if l.Holder == nil {
		return inspect.Group{Reason: inspect.GroupNoMatch}, first
	}

	group := inspect.Group{Reason: inspect.GroupConsumer, Holder: inspect.Holder{Receiver: l.Holder.Receiver}}
	if w := l.Holder.Waiter; w != nil && w.Demand.Selector != nil && !dp.Waiters.heldBack(w) {
		group.Reason = inspect.GroupSelector
		group.Selector = w.Demand.Selector.Text()
	}
	return group, first
}

// firstExamples returns the inspect.MaxExamples smallest values in order, without sorting all values.
func firstExamples[T any](all iter.Seq[T], compare func(a, b T) int) (first []T) {
	for v := range all {
		if len(first) < inspect.MaxExamples || compare(v, first[len(first)-1]) < 0 {
			i, _ := slices.BinarySearchFunc(first, v, compare)
			first = slices.Insert(first, i, v)
			first = first[:min(len(first), inspect.MaxExamples)]
		}
	}
	return first
}
