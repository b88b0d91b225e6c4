package cluster

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// mixedKey names a message of TestProtocolsShareQueues: where it was sent, and what
// its body says. The messages of a group have rising numbers.
type mixedKey struct {
	queue  string
	group  string
	number int
}

func (k mixedKey) String() string { return fmt.Sprintf("%s/%s/%d", k.queue, k.group, k.number) }

// mixedHolder is who is given messages in order: a subscription of a connection, or
// one answer of SQS. mixedBook.mu guards it.
type mixedHolder struct {
	name  string
	auto  bool      // what it is sent is deleted at once
	until time.Time // its leases may end then, unless they have ended before; zero: they do not end by themselves
}

// mixedHold is an arrival, and the lease that came with it.
type mixedHold struct {
	entry *mixedEntry
	by    *mixedHolder
	queue string    // that it came from
	until time.Time // a timed lease may end then; zero: it has none
	over  bool      // its holder has let go of it
}

// runs tells whether nobody else may have the message.
func (h *mixedHold) runs(now time.Time) bool {
	return !h.over && !h.by.auto && (h.until.IsZero() || now.Before(h.until)) && (h.by.until.IsZero() || now.Before(h.by.until))
}

// mixedArrival is a message as a client saw it.
type mixedArrival struct {
	queue  string // that it came from
	group  string
	number int
	id     string        // empty: the protocol has none
	count  int           // of receives; 0: the protocol does not tell
	whole  bool          // body and attributes are those that were sent
	asked  time.Time     // when the client asked for it; zero: it was pushed, by a lease that still runs
	lease  time.Duration // 0: until its holder lets go
	by     *mixedHolder
}

// mixedEntry is what is known of one message.
type mixedEntry struct {
	key      mixedKey
	id       string
	sent     bool // the send was confirmed
	void     bool // it was sent in a transaction that was aborted
	arrivals int
	counts   map[int]bool // receives in its own queue
	failures int          // that count against its own queue's limit, at least
	rejected bool         // somebody asked for it to be dead-lettered
	settling bool         // somebody asked for it to be deleted
	gone     time.Time    // that was confirmed; zero: it was not
	purged   time.Time    // a purge of its own queue was confirmed, which was asked for when it was there
	left     time.Time    // it must have left its own queue before; zero: that is not known
	why      string       // that is known
	holds    []*mixedHold
	seen     map[*mixedHolder]bool
}

// mixedBook books what clients of all protocols were told about messages that they
// share, and finds what must not be. Confirmed means must; unanswered means may. It is
// safe for concurrent use.
type mixedBook struct {
	now        func() time.Time
	receives   map[string]int  // by queue with a dead-letter queue: its maxReceiveCount
	cleared    map[string]bool // queues that were purged or deleted: what they gave may be refused
	moves      bool            // dead letters of standard queues are moved back: then they count as new
	mu         sync.Mutex
	entries    map[mixedKey]*mixedEntry
	groups     map[mixedKey][]*mixedEntry // FIFO: what may still be in the queue, by group, in order
	violations []string
}

func newMixedBook(receives map[string]int) *mixedBook {
	return &mixedBook{now: time.Now, receives: receives, entries: make(map[mixedKey]*mixedEntry), groups: make(map[mixedKey][]*mixedEntry), cleared: make(map[string]bool)}
}

// violate books what must not be. mu is held.
func (b *mixedBook) violate(format string, args ...any) {
	b.violations = append(b.violations, fmt.Sprintf(format, args...))
}

// trouble books an answer that there must not be.
func (b *mixedBook) trouble(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.violate(format, args...)
}

// troubles returns how much was found.
func (b *mixedBook) troubles() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.violations)
}

// sending books that messages go out.
func (b *mixedBook) sending(keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range keys {
		e := &mixedEntry{key: k, counts: make(map[int]bool), seen: make(map[*mixedHolder]bool)}
		b.entries[k] = e
		if isFIFO(k.queue) {
			lane := mixedKey{queue: k.queue, group: k.group}
			b.groups[lane] = append(b.groups[lane], e)
		}
	}
}

func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

// sent books that a send was confirmed. id is that of the first message; it is empty
// where the protocol has none.
func (b *mixedBook) sent(id string, keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, k := range keys {
		e := b.entries[k]
		e.sent = true
		if i > 0 || id == "" {
			continue
		}
		if e.id != "" && e.id != id {
			b.violate("%s was confirmed with id %s, but arrived with id %s", k, id, e.id)
		}
		b.learn(e, id)
	}
}

func (b *mixedBook) learn(e *mixedEntry, id string) {
	if e.id == "" {
		e.id = id
	}
}

// void books that sends will not happen: their transaction is to be aborted.
func (b *mixedBook) void(keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range keys {
		b.entries[k].void = true
	}
}

// deadQueue is the dead-letter queue of a queue.
func deadQueue(queue string) string {
	if name, fifo := strings.CutSuffix(queue, ".fifo"); fifo {
		return name + "-dead.fifo"
	}
	return queue + "-dead"
}

// sourceQueue is the queue whose dead letters are in queue, or queue itself.
func sourceQueue(queue string) string { return strings.Replace(queue, "-dead", "", 1) }

// arrived books a message that came. It returns nil for one that nobody sent.
func (b *mixedBook) arrived(a mixedArrival) *mixedHold {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.now()
	k := mixedKey{sourceQueue(a.queue), a.group, a.number}
	e := b.entries[k]
	if e == nil || e.void {
		b.violate("%s got %s from %s, which nobody sent", a.by.name, k, a.queue)
		return nil
	}
	h := &mixedHold{entry: e, by: a.by, queue: a.queue}
	if a.lease > 0 {
		h.until = a.asked.Add(a.lease - harness.LeaseSlack)
	}
	e.arrivals++
	b.checkContent(e, &a)
	if !e.purged.IsZero() && a.queue == k.queue && a.asked.After(e.purged) && !b.renews(k.queue) {
		b.violate("%s got %s after its queue was purged", a.by.name, k)
	}
	// What was leased before that, and read late, is no fault.
	after := func(t time.Time) bool { return !t.IsZero() && (h.runs(now) || a.asked.After(t)) }
	if after(e.gone) || a.by.auto && !e.gone.IsZero() {
		b.violate("%s got %s from %s after its deletion was confirmed", a.by.name, k, a.queue)
	}
	if a.queue == k.queue && after(e.left) {
		b.violate("%s got %s after %s", a.by.name, k, e.why)
	}
	for _, other := range e.holds {
		if other.runs(now) && (h.runs(now) || a.by.auto) {
			b.violate("%s got %s from %s while %s had it from %s", a.by.name, k, a.queue, other.by.name, other.queue)
		}
	}
	if a.queue == k.queue && isFIFO(a.queue) {
		b.checkOrder(e, a.by, now)
	}
	b.checkCounts(e, &a)
	e.seen[a.by] = true
	e.holds = append(e.holds, h)
	e.settling = e.settling || a.by.auto
	return h
}

func (b *mixedBook) checkContent(e *mixedEntry, a *mixedArrival) {
	if !a.whole {
		b.violate("%s got %s from %s with another body or other attributes than were sent", a.by.name, e.key, a.queue)
	}
	if a.id != "" && e.id != "" && a.id != e.id && !b.renews(e.key.queue) {
		b.violate("%s got %s from %s with id %s, not %s", a.by.name, e.key, a.queue, a.id, e.id)
	}
	b.learn(e, a.id)
}

// checkOrder takes it that all before e in its group have left the queue: they are
// deleted or dead-lettered. What the same holder was given before may come back to
// whomever.
func (b *mixedBook) checkOrder(e *mixedEntry, by *mixedHolder, now time.Time) {
	lane := mixedKey{queue: e.key.queue, group: e.key.group}
	kept := b.groups[lane][:0]
	for _, before := range b.groups[lane] {
		if before.key.number >= e.key.number || before.seen[by] {
			kept = append(kept, before)
			continue
		}
		before.left, before.why = now, e.key.String()+" of its group came"
		for _, h := range before.holds {
			if h.queue == e.key.queue && h.runs(now) && !before.settling {
				b.violate("%s got %s while %s had %s of its group", by.name, e.key, h.by.name, before.key)
			}
		}
	}
	b.groups[lane] = kept
}

// checkCounts checks how often a message was received, and when it went to the
// dead-letter queue.
func (b *mixedBook) checkCounts(e *mixedEntry, a *mixedArrival) {
	if b.renews(e.key.queue) {
		return
	}
	most, limited := b.receives[e.key.queue]
	if a.queue != e.key.queue {
		// SQS alone counts the receives of all queues.
		if a.lease > 0 && a.count <= most && !e.rejected {
			b.violate("%s is in %s after %d receives; the limit is %d", e.key, a.queue, a.count-1, most)
		}
		return
	}
	if a.count > 0 && e.counts[a.count] {
		b.violate("%s arrived twice with receive count %d", e.key, a.count)
	}
	e.counts[a.count] = true
	if a.lease > 0 {
		b.fail(e, most, limited)
	}
}

// renews tells whether messages may come back to a queue as new ones.
func (b *mixedBook) renews(queue string) bool {
	_, limited := b.receives[queue]
	return b.moves && limited && !isFIFO(queue)
}

func (b *mixedBook) fail(e *mixedEntry, most int, limited bool) {
	if e.failures++; limited && e.failures > most {
		b.violate("%s has failed %d times in its queue; the limit is %d", e.key, e.failures, most)
	}
}

// letGo books that holders are about to give up what they have.
func (b *mixedBook) letGo(holds ...*mixedHold) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range holds {
		h.over = true
	}
}

// settling books that messages are about to be deleted.
func (b *mixedBook) settling(holds ...*mixedHold) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range holds {
		h.entry.settling = true
	}
}

// settled books that deletions were confirmed. They must have worked where the lease
// still runs. It returns whether that is so of all.
func (b *mixedBook) settled(holds ...*mixedHold) (sure bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.now()
	sure = true
	for _, h := range holds {
		if !h.runs(now) && !h.by.auto {
			sure = false
			continue
		}
		h.over, h.entry.gone = true, now
	}
	return sure
}

// owed tells whether what is asked for a message has to be done: its lease runs.
func (b *mixedBook) owed(h *mixedHold) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return h.runs(b.now()) && !b.cleared[h.queue]
}

// extended books that a timed lease was changed by a request of that time.
func (b *mixedBook) extended(h *mixedHold, asked time.Time, lease time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h.over, h.until = false, asked.Add(lease-harness.LeaseSlack)
}

// rejecting books that messages are about to be dead-lettered, or, where there is no
// such queue, deleted.
func (b *mixedBook) rejecting(holds ...*mixedHold) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range holds {
		h.over, h.entry.rejected = true, true
		if _, dead := b.receives[h.queue]; !dead {
			h.entry.settling = true
		}
	}
}

// rejected books that this was confirmed.
func (b *mixedBook) rejected(holds ...*mixedHold) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range holds {
		if _, dead := b.receives[h.queue]; !dead {
			h.entry.gone = b.now()
		} else if !b.renews(h.queue) {
			h.entry.left, h.entry.why = b.now(), "it was dead-lettered"
		}
	}
}

// failed books that it was confirmed that messages count as failed.
func (b *mixedBook) failed(holds ...*mixedHold) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range holds {
		if h.queue == h.entry.key.queue && !b.renews(h.queue) {
			most, limited := b.receives[h.queue]
			b.fail(h.entry, most, limited)
		}
	}
}

// ended books that holders get no more, and may lose what they have at that time.
func (b *mixedBook) ended(until time.Time, holders ...*mixedHolder) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, by := range holders {
		if by.until.IsZero() || until.Before(by.until) {
			by.until = until
		}
	}
}

// purging books that a queue is about to be purged, or may have been: all that is in it
// may go. purged books that it was.
func (b *mixedBook) purging(queue string) (there []*mixedEntry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cleared[queue] = true
	for k, e := range b.entries {
		if k.queue == queue {
			e.settling = true
			if e.sent {
				there = append(there, e)
			}
		}
	}
	return there
}

func (b *mixedBook) purged(queue string, there []*mixedEntry) {
	b.purging(queue)
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range there {
		e.purged = b.now()
	}
}

// shown books a message that was looked at by a request of that time.
func (b *mixedBook) shown(a mixedArrival) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[mixedKey{sourceQueue(a.queue), a.group, a.number}]
	switch {
	case e == nil || e.void:
		b.violate("%s was shown %s/%d in %s, which nobody sent", a.by.name, a.group, a.number, a.queue)
	case !e.gone.IsZero() && a.asked.After(e.gone):
		b.violate("%s was shown %s in %s after its deletion was confirmed", a.by.name, e.key, a.queue)
	default:
		b.checkContent(e, &a)
	}
}

// crashed books that the broker was killed, when no client is left. Leases of
// connections have ended, and others may be forgotten, as counts may.
func (b *mixedBook) crashed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range b.entries {
		e.holds, e.counts, e.failures = nil, make(map[int]bool), 0
	}
}

// finish wants, after all queues were drained, that nothing confirmed is missing, if
// nothing was wrong before. It returns all violations.
func (b *mixedBook) finish() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.violations) > 0 {
		return b.violations
	}
	for k, e := range b.entries {
		switch {
		case !e.sent || e.void || e.settling:
		case e.arrivals == 0:
			b.violate("%s was confirmed, and never arrived", k)
		default:
			b.violate("%s was confirmed, and not deleted by anybody, and did not arrive in the end", k)
		}
	}
	return b.violations
}

// totals counts for the log of a test.
func (b *mixedBook) totals() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	sent, arrivals, again, gone, dead := 0, 0, 0, 0, 0
	for _, e := range b.entries {
		arrivals += e.arrivals
		if e.sent {
			sent++
		}
		if e.arrivals > 1 {
			again++
		}
		if !e.gone.IsZero() {
			gone++
		}
		for _, h := range e.holds {
			if h.queue != e.key.queue {
				dead++
				break
			}
		}
	}
	return fmt.Sprintf("%d messages, %d confirmed; %d arrivals, %d came again, %d were dead letters, %d deletions were confirmed",
		len(b.entries), sent, arrivals, again, dead, gone)
}
