package lanes

// pacedLines holds the receives that wait for the queue's delivery rate. The queue decides which line goes first.
type pacedLines struct {
	Singles waiterList // receives that get evenly spaced messages
	Batches waiterList // receives that get their messages at once
	// vacated holds Waiter.parkedAt of the receives that have left Batches before their turn, the latest last. A poll that
	// times out usually returns at once, so each new receive takes such a place. Otherwise, a poll that waits for less than a
	// round of batches would never get a turn.
	vacated []uint64
}

// Len returns the number of receives in both lines.
func (l *pacedLines) Len() int { return l.Singles.Len + l.Batches.Len }

func (l *pacedLines) line(batch bool) *waiterList {
	if batch {
		return &l.Batches
	}
	return &l.Singles
}

// Next returns the receive that has the next turn, or nil, and reports whether it is in the line of batches.
func (l *pacedLines) Next(singlesFirst bool) (w *Waiter, batch bool) {
	singlesGo := singlesFirst && l.Singles.Len > 0
	batch = l.Batches.Len > 0 && !singlesGo
	return l.line(batch).First, batch
}

// LastHeldBatch reports whether w, which must not be parked, last waited in the line of batches. It needs no lock.
func (l *pacedLines) LastHeldBatch(w *Waiter) bool { return w.List == &l.Batches }

// StartsBatches reports whether a receive, whose waiter w may be nil, would be the first to join the line of batches.
func (l *pacedLines) StartsBatches(w *Waiter) bool {
	returns := w != nil && w.Woken && l.LastHeldBatch(w)
	return l.Batches.Len == 0 && !returns
}

// HasTurn reports whether a receive may use the delivery rate's current allowance. Its waiter w may be nil. Receives
// that have been waiting go first, unless they are in the other line and that line comes second.
func (dp *Dispatcher) HasTurn(w *Waiter, batch, singlesFirst bool) bool {
	if w != nil && w.Woken {
		return true
	}
	lines := &dp.Waiters.Paced
	ahead := lines.Len()
	if ownLineFirst := batch != singlesFirst; ownLineFirst {
		ahead = lines.line(batch).Len
	}
	return ahead+dp.Waiters.Wakeups.Waiters == 0
}

// AwaitRate makes w, which may be nil, wait for WakePaced, after the search s has ended with OverRate.
func (dp *Dispatcher) AwaitRate(w *Waiter, s *Search, batch bool) {
	dp.skipPoison = s.skipPoison // only deliveries count for the alternation in Next
	line := dp.Waiters.Paced.line(batch)
	woken := w != nil && w.Woken
	if woken && !dp.Waiters.heldBack(w) {
		dp.Forward(w) // the other waiters must get in line too, because w may leave before its turn
	}
	switch {
	case w == nil || w.Last:
	case woken && w.List == line:
		dp.Waiters.ParkAgain(line, w)
	default:
		dp.Waiters.Park(line, w)
		if batch {
			dp.Waiters.Paced.fillVacancy(w)
		}
	}
	dp.WakeSkipped()
}

// Leave takes w out of its list before it has been woken.
func (wq *waitQueue) Leave(w *Waiter) {
	if w.List == &wq.Paced.Batches {
		wq.Paced.vacated = append(wq.Paced.vacated, w.parkedAt)
	}
	w.List.Remove(w)
}

// fillVacancy moves w, which is last in the line of batches, to the place that was vacated most recently.
func (l *pacedLines) fillVacancy(w *Waiter) {
	n := len(l.vacated)
	if n == 0 {
		return
	}
	w.parkedAt = l.vacated[n-1]
	l.vacated = l.vacated[:n-1]
	line := &l.Batches
	next := line.First
	for next != w && next.parkedAt < w.parkedAt {
		next = next.Next
	}
	if next == w {
		return
	}
	line.last = w.prev
	line.last.Next = nil
	w.prev, w.Next = next.prev, next
	next.prev = w
	if w.prev == nil {
		line.First = w
	} else {
		w.prev.Next = w
	}
}

// WakePaced gives w, which waits for the delivery rate, its turn.
func (dp *Dispatcher) WakePaced(w *Waiter) { dp.Waiters.signalOne(w, 1) }
