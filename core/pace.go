package core

import (
	"sort"
	"time"
)

const (
	// paceCredit is how long unused allowance is kept. It makes up for late timers and consumers, and adds at most a
	// tenth to the deliveries of any second.
	paceCredit = 100 * time.Millisecond
	// paceWindowMS is the period whose deliveries pace.limit bounds, and how far batches may run ahead of the rate.
	paceWindowMS = 1000
	// paceMarginMS lengthens that period for a receive that can wait. If batches were exactly a second apart, any delay
	// of the first on its way to the consumer would put both into one second there.
	paceMarginMS = 50
)

// pace computes when a queue's delivery rate allows deliveries. Its methods take and return Unix milliseconds.
//
// Each delivery uses one slot, and the slots are evenly spaced. A single delivery waits for its slot. A batch may use
// the slots of the next second in advance, as long as no second holds more than limit deliveries.
type pace struct {
	interval time.Duration // between two slots
	limit    int           // the most deliveries in any second

	all     slot         // the latest slot that a delivery has used
	singles slot         // like all, but counts only single deliveries
	recent  []paceRecord // the deliveries of the last window and its margin, oldest first
	total   int64        // deliveries so far

	// owed is how many more messages each batch consumer has had than each other consumer. While it is positive,
	// single deliveries go first, and need not wait for the slots that batches have used in advance.
	owed        float64
	batchTurnAt int64 // when the first batch in line began to wait for its allowance
	shortBatch  int   // the size of the latest batch if it found fewer messages than it was allowed, and otherwise 0

	turnAt    int64 // when the timer last gave a receive its turn
	limitedAt int64 // when the rate last ended a receive
}

// slot is a time in Unix nanoseconds.
type slot int64

// paceRecord stands for the deliveries of one millisecond.
type paceRecord struct {
	at     int64
	before int64 // pace.total before them
}

// burst returns how many slots fit into a period, if the allowance was unused before it.
func burst(period, interval time.Duration) int { return int((period+paceCredit)/interval) + 1 }

// slotAt returns the time of the nth slot after s, rounded up.
func (p *pace) slotAt(s slot, n int) int64 {
	return time.Unix(0, int64(s)).Add(time.Duration(n)*p.interval + time.Millisecond - 1).UnixMilli()
}

// advance returns the latest slot once n more deliveries have happened now.
func (p *pace) advance(s slot, n int, now int64) slot {
	oldest := slot(time.UnixMilli(now).Add(-paceCredit).UnixNano())
	return max(s+slot(p.interval), oldest) + slot(n-1)*slot(p.interval)
}

// batchAt returns when n messages may be delivered at once. The caller must keep n within the limit.
func (p *pace) batchAt(n int, marginMS int64) int64 {
	at := p.slotAt(p.all, n) - paceWindowMS
	mustLeave := p.total + int64(n-p.limit) // this many of all deliveries must have left the window
	i := sort.Search(len(p.recent), func(i int) bool { return p.recent[i].before >= mustLeave })
	if i == 0 {
		return at
	}
	return max(at, p.recent[i-1].at+paceWindowMS+marginMS)
}

// waitingBatchAt returns when a receive that waits for n messages is served. If the limit keeps them from being allowed
// in the time of their slots, it gets fewer. Otherwise, a rate of 15/s could deliver only one batch of 10 per second. It
// waits longer as long as that loses no allowance, unless it would hold up single deliveries.
func (p *pace) waitingBatchAt(n int) int64 {
	giveUpAt := p.batchTurnAt + (time.Duration(n) * p.interval).Milliseconds()
	if hasSingles := p.slotAt(p.singles, 1)+paceWindowMS > p.batchTurnAt; !hasSingles {
		giveUpAt = max(giveUpAt, p.slotAt(p.all, 1)+paceCredit.Milliseconds())
	}
	return min(p.batchAt(n, paceMarginMS), max(giveUpAt+paceMarginMS, p.batchAt(1, paceMarginMS)))
}

// singlesAt returns when the nth next single delivery is allowed.
func (p *pace) singlesAt(n int) int64 {
	at := p.slotAt(p.all, n) // deliveries that wait for their slots cannot exceed the limit
	if p.owed > 0 {
		at = min(at, max(p.slotAt(p.singles, n), p.batchAt(n, paceMarginMS)))
	}
	return at
}

// batchAllowance returns how many messages a batch may have now.
func (p *pace) batchAllowance(now, marginMS int64) int {
	return sort.Search(p.limit, func(i int) bool { return p.batchAt(i+1, marginMS) > now })
}

// singlesAllowance returns how many single deliveries are allowed now.
func (p *pace) singlesAllowance(now int64) int {
	return sort.Search(burst(0, p.interval), func(i int) bool { return p.singlesAt(i+1) > now })
}

// countBatch records a batch of n messages, for one of the given number of batch consumers.
func (p *pace) countBatch(n, consumers int, now int64) {
	p.count(n, now)
	p.batchTurnAt = now
	most := max(p.owed, float64(n)) // the other consumers may be absent, and must not save up turns
	p.owed = min(p.owed+float64(n)/float64(consumers), most)
}

// countSingles records n single deliveries, for one of the given number of such consumers.
func (p *pace) countSingles(n, consumers int, now int64) {
	p.count(n, now)
	p.singles = p.advance(p.singles, n, now)
	if p.owed > 0 {
		p.owed -= float64(n) / float64(consumers)
		p.batchTurnAt = now
	}
}

func (p *pace) count(n int, now int64) {
	p.all = p.advance(p.all, n, now)
	for len(p.recent) > 0 && p.recent[0].at+paceWindowMS+paceMarginMS <= now {
		p.recent = p.recent[1:]
	}
	if last := len(p.recent) - 1; last < 0 || p.recent[last].at < now {
		p.recent = append(p.recent, paceRecord{at: now, before: p.total})
	}
	p.total += int64(n)
}

// remembers reports whether an earlier delivery still limits the next ones. A nil pace remembers nothing.
func (p *pace) remembers(now int64) bool {
	return p != nil && now < max(p.slotAt(p.all, 1), p.batchAt(p.limit, 0))
}
