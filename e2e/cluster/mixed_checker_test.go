package cluster

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// mixedKey identifies a message in the mixed-protocol workload. The queue is the one that the message was sent to. The
// group and number come from the message body. Numbers increase within a group.
type mixedKey struct {
	queue  string
	group  string
	number int
}

func (k mixedKey) String() string { return fmt.Sprintf("%s/%s/%d", k.queue, k.group, k.number) }

// mixedHolder is a recipient of messages, which holds the lease on each message delivered to it. It is one of:
//   - a STOMP or MQTT subscription
//   - a single SQS ReceiveMessage call
//
// Its fields are guarded by mixedChecker.mu.
type mixedHolder struct {
	name  string
	auto  bool      // auto-ack: messages are deleted on delivery
	until time.Time // earliest time at which this subscription or receive call may lose its leases; zero means never
	// gaveBack has the lowest number that this subscription has given back of each FIFO group.
	gaveBack map[mixedKey]int
}

// mixedLease records one delivery. While the lease is active, no other consumer may receive the message.
type mixedLease struct {
	entry    *mixedEntry
	holder   *mixedHolder
	queue    string    // name of the queue that delivered the message
	until    time.Time // earliest time at which the visibility timeout can expire; zero if there is no timeout
	released bool      // the client gave the message back, for example with a NACK
}

// active reports whether this lease is definitely still in effect at the given time. If it is, the broker must hide the
// message from other consumers.
func (h *mixedLease) active(now time.Time) bool {
	if h.mayBeRecalled() {
		return false
	}
	return !h.released && !h.holder.auto && (h.until.IsZero() || now.Before(h.until)) && (h.holder.until.IsZero() || now.Before(h.holder.until))
}

// giveBack ends the lease. In a FIFO queue, the broker then recalls the subscription's later messages of the group.
func (h *mixedLease) giveBack() {
	h.released = true
	if !isFIFO(h.queue) || !h.until.IsZero() {
		return
	}
	number := h.entry.key.number
	if h.queue != h.entry.key.queue {
		number = -1 // dead letters need not be in the order of their numbers
	}
	if h.holder.gaveBack == nil {
		h.holder.gaveBack = map[mixedKey]int{}
	}
	if lowest, ok := h.holder.gaveBack[h.group()]; !ok || number < lowest {
		h.holder.gaveBack[h.group()] = number
	}
}

// mayBeRecalled reports whether giveBack may have ended this lease, which can also be on its way to the client then.
func (h *mixedLease) mayBeRecalled() bool {
	lowest, ok := h.holder.gaveBack[h.group()]
	return ok && h.entry.key.number > lowest
}

func (h *mixedLease) group() mixedKey { return mixedKey{queue: h.queue, group: h.entry.key.group} }

// mixedArrival is a delivery as observed by a client.
type mixedArrival struct {
	queue       string // queue that delivered the message
	group       string
	number      int
	id          string        // message ID; empty if the protocol has none
	count       int           // receive count; 0 if the protocol has none
	intact      bool          // body and attributes match the sent message
	requestedAt time.Time     // when the client sent its receive request; zero for a message pushed over STOMP or MQTT
	lease       time.Duration // lease duration; 0 means that the lease lasts until it is released
	holder      *mixedHolder
}

// mixedEntry is the tracked state of one message.
type mixedEntry struct {
	key       mixedKey
	id        string
	sent      bool // the send was confirmed
	aborted   bool // the message was sent in a transaction that was aborted
	arrivals  int
	counts    map[int]bool // the receive counts seen so far, excluding deliveries from the dead-letter queue
	failures  int          // minimum number of failed deliveries that the broker has counted toward maxReceiveCount
	rejected  bool         // a client requested dead-lettering
	settling  bool         // a client requested deletion
	deletedAt time.Time    // when deletion was confirmed, or zero
	// purged is when the broker confirmed a purge that removed this message from the queue that it was sent to. It is
	// zero if there was no such purge.
	purged time.Time
	// leftAt is a time by which the message must have left the queue that it was sent to, for example by being
	// dead-lettered. A later delivery from that queue is a violation. It is zero if no such time is known.
	leftAt     time.Time
	leftReason string // the event that set leftAt; used in error reports
	leases     []*mixedLease
	seen       map[*mixedHolder]bool
}

// mixedChecker records the responses and deliveries seen by clients of all protocols and detects violations.
// A confirmed operation must take effect, while an unconfirmed operation may or may not. The checker is safe
// for concurrent use.
type mixedChecker struct {
	now         func() time.Time
	maxReceives map[string]int // maxReceiveCount of each queue that has a dead-letter queue
	// cleared is the set of queues that were purged or deleted. For these queues, it is not a violation if the broker
	// rejects a receipt handle.
	cleared    map[string]bool
	redrives   bool // the test may move dead letters back to standard queues, where they arrive as new messages
	mu         sync.Mutex
	inFailover bool // see failoverBegins
	entries    map[mixedKey]*mixedEntry
	groups     map[mixedKey][]*mixedEntry // for each FIFO message group, the ordered list of messages that may still be queued
	violations []string
}

func newMixedChecker(receives map[string]int) *mixedChecker {
	return &mixedChecker{now: time.Now, maxReceives: receives, entries: make(map[mixedKey]*mixedEntry), groups: make(map[mixedKey][]*mixedEntry), cleared: make(map[string]bool)}
}

// violateLocked records a violation. The caller holds mu.
func (b *mixedChecker) violateLocked(format string, args ...any) {
	b.violations = append(b.violations, fmt.Sprintf(format, args...))
}

// errorf records an unexpected response as a violation.
func (b *mixedChecker) errorf(format string, args ...any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.violateLocked(format, args...)
}

// violationCount returns the number of violations so far.
func (b *mixedChecker) violationCount() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.violations)
}

// sending records that messages are about to be sent.
func (b *mixedChecker) sending(keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range keys {
		e := &mixedEntry{key: k, counts: make(map[int]bool), seen: make(map[*mixedHolder]bool)}
		b.entries[k] = e
		if isFIFO(k.queue) {
			groupKey := mixedKey{queue: k.queue, group: k.group}
			b.groups[groupKey] = append(b.groups[groupKey], e)
		}
	}
}

func isFIFO(queue string) bool { return strings.HasSuffix(queue, ".fifo") }

// sent records that the broker confirmed a send. The caller passes one key for each queue that the message should
// reach.
//
// The id argument is the message ID that the broker returned. It applies only to the queue of the first key. It is
// empty if the protocol does not return message IDs.
func (b *mixedChecker) sent(id string, keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, k := range keys {
		e := b.entries[k]
		e.sent = true
		if i > 0 || id == "" {
			continue
		}
		if e.id != "" && e.id != id {
			b.violateLocked("%s was confirmed with id %s, but arrived with id %s", k, id, e.id)
		}
		b.rememberID(e, id)
	}
}

func (b *mixedChecker) rememberID(e *mixedEntry, id string) {
	if e.id == "" {
		e.id = id
	}
}

// aborting records that the transaction containing these sends is about to be aborted.
func (b *mixedChecker) aborting(keys ...mixedKey) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, k := range keys {
		b.entries[k].aborted = true
	}
}

// deadLetterQueue returns the name of a queue's dead-letter queue.
func deadLetterQueue(queue string) string {
	if name, fifo := strings.CutSuffix(queue, ".fifo"); fifo {
		return name + "-dead.fifo"
	}
	return queue + "-dead"
}

// sourceQueue returns the queue that feeds a dead-letter queue, such as "limited" for "limited-dead". It returns any
// other queue name unchanged.
func sourceQueue(queue string) string { return strings.Replace(queue, "-dead", "", 1) }

// arrived checks and records a delivery. It returns nil if the message was never sent.
func (b *mixedChecker) arrived(a mixedArrival) *mixedLease {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.now()
	k := mixedKey{sourceQueue(a.queue), a.group, a.number}
	e := b.entries[k]
	if e == nil || e.aborted {
		b.violateLocked("%s got %s from %s, which was never sent", a.holder.name, k, a.queue)
		return nil
	}
	h := &mixedLease{entry: e, holder: a.holder, queue: a.queue}
	if a.lease > 0 {
		h.until = a.requestedAt.Add(a.lease - harness.LeaseSlack)
	}
	e.arrivals++
	b.checkContent(e, &a)
	if !e.purged.IsZero() && a.queue == k.queue && a.requestedAt.After(e.purged) && !b.mayRedrive(k.queue) {
		b.violateLocked("%s got %s after its queue was purged", a.holder.name, k)
	}
	// A message can arrive after its deletion without the broker being at fault: the broker may have sent it earlier,
	// and a slow client reads it only now. The checks below must not report such a late arrival as a violation.
	//
	// after(t) reports whether the broker definitely still had the message after time t. That is so in two cases:
	//   - The lease of this delivery is still active.
	//   - The client sent its receive request after t.
	after := func(t time.Time) bool { return !t.IsZero() && (b.held(h, now) || a.requestedAt.After(t)) }
	if after(e.deletedAt) || a.holder.auto && !e.deletedAt.IsZero() && !b.inFailover {
		b.violateLocked("%s got %s from %s after its deletion was confirmed", a.holder.name, k, a.queue)
	}
	// A purge ends leases without notice, so it can remove a message that is on its way to a subscriber. The group's next
	// message may then arrive first.
	maybePurged := b.cleared[k.queue] && e.settling && a.requestedAt.IsZero()
	if a.queue == k.queue && after(e.leftAt) && !maybePurged {
		b.violateLocked("%s got %s after %s", a.holder.name, k, e.leftReason)
	}
	for _, other := range e.leases {
		if b.held(other, now) && (h.active(now) || a.holder.auto) {
			b.violateLocked("%s got %s from %s while %s had it from %s", a.holder.name, k, a.queue, other.holder.name, other.queue)
		}
	}
	if a.queue == k.queue && isFIFO(a.queue) {
		b.checkOrder(e, a.holder, now)
	}
	b.checkCounts(e, &a)
	e.seen[a.holder] = true
	e.leases = append(e.leases, h)
	e.settling = e.settling || a.holder.auto
	return h
}

// held reports whether the current primary definitely honors a lease.
func (b *mixedChecker) held(h *mixedLease, now time.Time) bool { return !b.inFailover && h.active(now) }

func (b *mixedChecker) checkContent(e *mixedEntry, a *mixedArrival) {
	if !a.intact {
		b.violateLocked("%s got %s from %s with an altered body or attributes", a.holder.name, e.key, a.queue)
	}
	if a.id != "" && e.id != "" && a.id != e.id && !b.mayRedrive(e.key.queue) {
		b.violateLocked("%s got %s from %s with id %s, not %s", a.holder.name, e.key, a.queue, a.id, e.id)
	}
	b.rememberID(e, a.id)
}

// checkOrder checks FIFO order when a message is delivered. Every earlier message in the same message group must
// already be deleted or dead-lettered.
//
// An earlier message is exempt if it went to the same subscription or was part of the same SQS response. Such a
// recipient can hold several messages of a group at once, so the earlier message may still be in flight. The broker may
// later redeliver it to any consumer.
func (b *mixedChecker) checkOrder(e *mixedEntry, holder *mixedHolder, now time.Time) {
	groupKey := mixedKey{queue: e.key.queue, group: e.key.group}
	kept := b.groups[groupKey][:0]
	for _, before := range b.groups[groupKey] {
		if before.key.number >= e.key.number || before.seen[holder] {
			kept = append(kept, before)
			continue
		}
		before.leftAt, before.leftReason = now, e.key.String()+" from the same group arrived"
		for _, h := range before.leases {
			if h.queue == e.key.queue && b.held(h, now) && !before.settling {
				b.violateLocked("%s got %s while %s had %s from the same group", holder.name, e.key, h.holder.name, before.key)
			}
		}
	}
	b.groups[groupKey] = kept
}

// checkCounts checks a delivery's receive count. It also checks that a message is dead-lettered after the configured
// number of receives.
func (b *mixedChecker) checkCounts(e *mixedEntry, a *mixedArrival) {
	if b.mayRedrive(e.key.queue) || b.inFailover {
		return
	}
	limit, limited := b.maxReceives[e.key.queue]
	if a.queue != e.key.queue {
		// The message came from a dead-letter queue, so it must have been rejected by a client or have reached the
		// source queue's maxReceiveCount.
		//
		// Only SQS deliveries (a.lease > 0) can be checked against that limit. STOMP and MQTT report a different
		// receive count for a dead-lettered message, which omits the receives from the source queue.
		if a.lease > 0 && a.count <= limit && !e.rejected {
			b.violateLocked("%s is in %s after %d receives; the limit is %d", e.key, a.queue, a.count-1, limit)
		}
		return
	}
	if a.count > 0 && e.counts[a.count] {
		b.violateLocked("%s arrived twice with receive count %d", e.key, a.count)
	}
	e.counts[a.count] = true
	if a.lease > 0 {
		b.fail(e, limit, limited)
	}
}

// mayRedrive reports whether the test may redrive this queue's dead letters, that is, move them back to the queue. A
// redriven message arrives as a new message.
func (b *mixedChecker) mayRedrive(queue string) bool {
	_, limited := b.maxReceives[queue]
	return b.redrives && limited && !isFIFO(queue)
}

func (b *mixedChecker) fail(e *mixedEntry, limit int, limited bool) {
	e.failures++
	if limited && e.failures > limit && !b.inFailover {
		b.violateLocked("delivery of %s failed %d times without dead-lettering; the limit is %d", e.key, e.failures, limit)
	}
}

// releasing records that a client is about to give these messages back to their queue, for example with a NACK.
func (b *mixedChecker) releasing(leases ...*mixedLease) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range leases {
		h.giveBack()
	}
}

// anyRecalled reports whether the broker may have recalled one of these deliveries; see mixedLease.giveBack.
func (b *mixedChecker) anyRecalled(leases []*mixedLease) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(leases, (*mixedLease).mayBeRecalled)
}

// settling records that a client is about to delete or acknowledge these messages.
func (b *mixedChecker) settling(leases ...*mixedLease) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range leases {
		h.entry.settling = true
	}
}

// settled records that the broker confirmed the deletion of these messages. It reports whether all of them are
// definitely gone.
//
// A confirmation is not always proof: if the lease has already ended, the broker may confirm a delete that removed
// nothing. A message is therefore definitely gone only if its lease was still active or its subscription uses auto-ack.
func (b *mixedChecker) settled(leases ...*mixedLease) (definite bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := b.now()
	definite = true
	for _, h := range leases {
		if !h.active(now) && !h.holder.auto {
			definite = false
			continue
		}
		h.released, h.entry.deletedAt = true, now
	}
	return definite
}

// receiptValid reports whether the broker must still accept the receipt handle of delivery h.
func (b *mixedChecker) receiptValid(h *mixedLease) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return h.active(b.now()) && !b.cleared[h.queue]
}

// extended records that a client changed the visibility timeout of delivery h. The client sent that request at
// requestedAt.
func (b *mixedChecker) extended(h *mixedLease, requestedAt time.Time, lease time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	h.released, h.until = false, requestedAt.Add(lease-harness.LeaseSlack)
}

// rejecting records that a client is about to reject these deliveries. The broker will move the messages to the
// dead-letter queue, or delete them if the queue has none.
func (b *mixedChecker) rejecting(leases ...*mixedLease) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range leases {
		h.released, h.entry.rejected = true, true
		if _, dead := b.maxReceives[h.queue]; !dead {
			h.entry.settling = true
		}
	}
}

// rejected records that the broker confirmed a client's request to dead-letter these messages.
func (b *mixedChecker) rejected(leases ...*mixedLease) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range leases {
		if h.mayBeRecalled() {
			continue
		}
		if _, dead := b.maxReceives[h.queue]; !dead {
			h.entry.deletedAt = b.now()
		} else if !b.mayRedrive(h.queue) {
			h.entry.leftAt, h.entry.leftReason = b.now(), "it was dead-lettered"
		}
	}
}

// failed records that the broker has processed a negative acknowledgement for these deliveries: a STOMP NACK, or an
// MQTT PUBACK with an error code. Each delivery counts toward the queue's maxReceiveCount.
func (b *mixedChecker) failed(leases ...*mixedLease) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, h := range leases {
		if h.queue == h.entry.key.queue && !b.mayRedrive(h.queue) && !h.mayBeRecalled() {
			limit, limited := b.maxReceives[h.queue]
			b.fail(h.entry, limit, limited)
		}
	}
}

// ended records that the given subscriptions are ending. From the given time onward, the broker may redeliver their
// unacknowledged messages to other consumers.
func (b *mixedChecker) ended(until time.Time, holders ...*mixedHolder) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, holder := range holders {
		if holder.until.IsZero() || until.Before(holder.until) {
			holder.until = until
		}
	}
}

// purging records that a queue is about to be purged, so any of its messages may disappear.
//
// It returns the messages that the purge must remove: those whose sends are already confirmed. If the purge succeeds,
// pass them to [mixedChecker.purged].
func (b *mixedChecker) purging(queue string) (queued []*mixedEntry) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.cleared[queue] = true
	for k, e := range b.entries {
		if k.queue == queue {
			e.settling = true
			if e.sent {
				queued = append(queued, e)
			}
		}
	}
	return queued
}

func (b *mixedChecker) purged(queue string, queued []*mixedEntry) {
	b.purging(queue)
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, e := range queued {
		e.purged = b.now()
	}
}

// browsed checks a message that a STOMP client saw while browsing a queue, that is, reading it without consuming.
func (b *mixedChecker) browsed(a mixedArrival) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[mixedKey{sourceQueue(a.queue), a.group, a.number}]
	switch {
	case e == nil || e.aborted:
		b.violateLocked("%s was shown %s/%d in %s, which was never sent", a.holder.name, a.group, a.number, a.queue)
	case !e.deletedAt.IsZero() && a.requestedAt.After(e.deletedAt):
		b.violateLocked("%s was shown %s in %s after its deletion was confirmed", a.holder.name, e.key, a.queue)
	default:
		b.checkContent(e, &a)
	}
}

// failoverBegins records that the primary may change from now until crashed is called. A client that connects in that
// time can reach the new primary and receive a message, while a client of the old primary has not yet noticed that its
// lease on the message has ended.
func (b *mixedChecker) failoverBegins() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFailover = true
}

// crashed records that the broker was killed. Call it after all clients have stopped.
//
// The checker forgets all leases and receive counts. STOMP and MQTT leases ended with their connections. SQS leases and
// receive counts may have been lost in the crash.
func (b *mixedChecker) crashed() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inFailover = false
	for _, e := range b.entries {
		e.leases, e.counts, e.failures = nil, make(map[int]bool), 0
	}
}

// finish returns all recorded violations. If there are none, it checks for lost messages and returns a violation for
// each. Call it after draining the queues.
func (b *mixedChecker) finish() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.violations) > 0 {
		return b.violations
	}
	for k, e := range b.entries {
		switch {
		case !e.sent || e.aborted || e.settling:
		case e.arrivals == 0:
			b.violateLocked("%s was confirmed but never arrived", k)
		default:
			b.violateLocked("%s was confirmed and never deleted, but is missing from the final drain", k)
		}
	}
	return b.violations
}

// totals summarizes the messages for the test log.
func (b *mixedChecker) totals() string {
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
		if !e.deletedAt.IsZero() {
			gone++
		}
		for _, h := range e.leases {
			if h.queue != e.key.queue {
				dead++
				break
			}
		}
	}
	return fmt.Sprintf("%d messages, %d confirmed; %d deliveries, %d redelivered, %d dead-lettered, %d confirmed deletions",
		len(b.entries), sent, arrivals, again, dead, gone)
}
