package lanes

import (
	"container/list"

	"github.com/leasemq/broker/core/inspect"
)

// maxPeers is how many of the newest subscribers a receive compares itself with before it claims a message group.
const maxPeers = 64

// Subscriber is a consumer that competes with the queue's other ranked subscribers. See core.AttachOptions for the
// exported fields.
type Subscriber struct {
	Exclusive, InOrder bool
	Priority           int
	Receiver           *inspect.Client // set only if Exclusive is

	entry  *list.Element // in ranking.all
	paused bool          // has no room for messages
	blocks bool          // another subscriber is waiting in waitQueue.Standby until this one has had its turn

	// These fields describe the latest receive.
	seen   bool // there has been one
	waiter *Waiter
	cursor *SelectorCursor
	holder *GroupHolder
}

// preferential reports whether the subscriber is exclusive or has a priority other than the default.
func (s *Subscriber) preferential() bool { return s.Exclusive || s.Priority != 0 }

// ranking lists the ranked subscribers of a queue.
type ranking struct {
	all          list.List   // of *Subscriber, oldest first
	Preferential int         // number of exclusive or priority subscribers
	exclusive    *Subscriber // the oldest of the exclusive subscribers with the highest priority, or nil
	// yielded means that a subscriber is waiting in waitQueue.Standby until a poller has had its turn; see rivals.
	yielded bool
}

// Len returns the number of ranked subscribers.
func (r *ranking) Len() int { return r.all.Len() }

// Attach adds a subscriber.
func (dp *Dispatcher) Attach(s *Subscriber) {
	r := &dp.Ranking
	s.entry = r.all.PushBack(s)
	if s.preferential() {
		r.Preferential++
	}
	if s.Exclusive && (r.exclusive == nil || s.Priority > r.exclusive.Priority) {
		r.exclusive = s
		dp.handOver()
	}
}

// Detach removes a subscriber, and reports whether it was the last one.
func (dp *Dispatcher) Detach(s *Subscriber) (last bool) {
	r := &dp.Ranking
	r.all.Remove(s.entry)
	if s.preferential() {
		r.Preferential--
	}
	if r.exclusive == s {
		r.exclusive = nil
		for e := r.all.Front(); e != nil && (r.exclusive == nil || r.exclusive.Priority < s.Priority); e = e.Next() {
			if o := e.Value.(*Subscriber); o.Exclusive && (r.exclusive == nil || o.Priority > r.exclusive.Priority) {
				r.exclusive = o
			}
		}
		dp.handOver()
		s.blocks = r.exclusive == nil // makes EndReceive wake all subscribers on standby
		if r.exclusive != nil {
			dp.wakeSubscriber(r.exclusive)
		}
	}
	dp.EndReceive(s)
	return r.Len() == 0
}

// Resume is called at the start of a subscriber's receive, whose waiter w may be nil. It returns false if another
// subscriber has exclusive access.
func (dp *Dispatcher) Resume(s *Subscriber, w *Waiter) bool {
	s.paused = false
	s.waiter = w
	return dp.Ranking.exclusive == nil || dp.Ranking.exclusive == s
}

// Pause lets the other subscribers go first until the next call to Resume.
func (dp *Dispatcher) Pause(s *Subscriber) {
	s.paused = true
	dp.EndReceive(s)
}

// EndReceive is called at the end of a receive. It wakes the receives that have yielded to its subscriber, which may be nil.
func (dp *Dispatcher) EndReceive(s *Subscriber) {
	if s == nil || s.Priority >= 0 {
		dp.endYield()
	}
	if s != nil && s.blocks {
		s.blocks = false
		dp.Waiters.signalAll(&dp.Waiters.Standby)
		dp.Waiters.Wakeups.Skipped = true // in case a receive that yielded has been canceled since
		dp.WakeSkipped()
	}
}

// endYield wakes the subscribers with a negative priority that stood by so that a waiting long poll could receive first.
func (dp *Dispatcher) endYield() {
	if dp.Ranking.yielded {
		dp.Ranking.yielded = false
		dp.Waiters.signalAll(&dp.Waiters.Standby)
	}
}

// Standby makes w, which may be nil, wait until another subscriber no longer has precedence, or the queue is resumed.
// Pass the search if Admit returned Yield for it, and nil or an empty search if the receive was refused before that.
func (dp *Dispatcher) Standby(w *Waiter, s *Search) {
	if s != nil && s.rival != nil {
		s.rival.blocks = true
		dp.wakeSubscriber(s.rival)
		if s.cursor != nil {
			s.cursor.Waiters.Skipped = true
		}
	} else if s != nil && s.poller != nil {
		dp.Ranking.yielded = true
		dp.Waiters.signalOne(s.poller, 1)
	} else if w != nil && w.Woken && w.List != &dp.Waiters.Standby {
		dp.Forward(w)
	}
	dp.consumeWakeup(w)
	if w != nil && !w.Last {
		dp.Waiters.Park(&dp.Waiters.Standby, w)
	}
}

// wakeSubscriber wakes a subscriber that is waiting for messages, or for exclusive access that it now has.
func (dp *Dispatcher) wakeSubscriber(s *Subscriber) {
	if w := s.waiter; w != nil && w.Parked && (w.List != &dp.Waiters.Standby || s == dp.Ranking.exclusive) {
		dp.Waiters.signalOne(w, 1)
	}
}

// rivals caches what a search has found out about the other subscribers that are ready to receive.
type rivals struct {
	rival  *Subscriber // the subscriber that the search yields to
	poller *Waiter     // the waiting receive that it yields to instead, such as a long poll

	knowsHigher, knowsPeer bool
	higher                 *Subscriber // the subscriber with a higher priority whose next message comes first
	higherWants            orderKey    // that message
	peer                   *Subscriber // the subscriber with the same priority and selector that has the fewest groups
}

// findRival reports whether another subscriber must get the chance to take c first. As in ActiveMQ, a message goes to the
// ready subscriber with the highest priority that can take it. Among equals, a new group goes to the one with the fewest.
// A subscriber with a negative priority also yields to a waiting receive that is neither sticky nor passive.
func (dp *Dispatcher) findRival(s *Search, c *Candidate, claims bool) bool {
	r := &dp.Ranking
	s.rival = nil
	if s.Subscriber != nil && r.exclusive != nil {
		s.rival = r.exclusive // may have attached while this receive was reading from storage
		return s.rival != s.Subscriber
	}
	if s.Subscriber == nil || !s.Waits {
		return false
	}

	s.poller = nil
	// A poll could not take c while the queue is at a limit.
	if s.Subscriber.Priority < 0 && !dp.limited() && dp.lanes.Leases.InFlight < MaxInFlight {
		s.poller = dp.Waiters.firstPoller()
	}
	if s.poller != nil {
		return true
	}
	if r.Len() == 1 {
		return false
	}

	if r.Preferential > 0 && !s.knowsHigher {
		dp.findHigher(s)
	}
	if s.higher != nil && !dp.lanes.keyOf(c, FoundOne).before(s.higherWants) {
		s.rival = s.higher
	} else if claims {
		if !s.knowsPeer {
			dp.findPeer(s)
		}
		// Tolerate a small difference, so that consumers with many groups can claim several in one receive.
		held := s.Holder.groups()
		if s.peer != nil && s.peer.holder.groups() < held-held/8 {
			s.rival = s.peer
		}
	}
	return s.rival != nil && !dp.limited()
}

// findHigher sets s.higher and s.higherWants; see rivals.
func (dp *Dispatcher) findHigher(s *Search) {
	s.knowsHigher = true
	for e := dp.Ranking.all.Front(); e != nil; e = e.Next() {
		if s.higher != nil && s.higherWants == (orderKey{}) {
			return // no key is lower
		}
		other := e.Value.(*Subscriber)
		if other.paused || other.Priority <= s.Subscriber.Priority {
			continue
		}
		wants, ok := dp.nextWanted(other, s.Now)
		if !ok {
			continue
		}
		if s.higher == nil || wants.before(s.higherWants) {
			s.higher = other
			s.higherWants = wants
		}
	}
}

// nextWanted returns the key of the message that sub would take next, or false if there is none. If only the
// subscriber's own receive can tell, it returns the zero key, which comes before every message.
func (dp *Dispatcher) nextWanted(sub *Subscriber, now int64) (orderKey, bool) {
	cursorUnusable := sub.cursor != nil && (!sub.cursor.Started || sub.cursor.full)
	if !sub.seen || cursorUnusable {
		return orderKey{}, true
	}

	search := Search{Now: now, cursor: sub.cursor}
	if sub.holder != nil && sub.holder.Joined() {
		search.Holder = sub.holder
	}
	if sub.cursor != nil && !sub.cursor.available(search.Holder) {
		return orderKey{}, false
	}
	c, f := dp.nextOrdered(&search)
	return dp.lanes.keyOf(&c, f), f != FoundNone
}

// findPeer sets s.peer; see rivals.
func (dp *Dispatcher) findPeer(s *Search) {
	s.knowsPeer = true
	for e, n := dp.Ranking.all.Back(), 0; e != nil && n < maxPeers; e, n = e.Prev(), n+1 {
		other := e.Value.(*Subscriber)
		isPeer := other != s.Subscriber && other.Priority == s.Subscriber.Priority && other.cursor == s.cursor
		if !isPeer || other.paused || other.holder == nil || !other.holder.Joined() {
			continue
		}
		if s.peer == nil || other.holder.groups() < s.peer.holder.groups() {
			s.peer = other
		}
	}
}

// limited reports whether a limit on leases may keep a receive from taking a ready message. Waking a particular receive
// for a message could then start an endless exchange of wakeups.
func (dp *Dispatcher) limited() bool { return dp.Selectors.Limited || !dp.lanes.AdmitLease() }
