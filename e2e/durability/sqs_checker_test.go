package durability

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// key identifies a test message. The producer writes the key into the message body. Within a FIFO message group, each
// message has a higher number than the previous one.
type key struct {
	queue  string
	group  int
	number int
}

func (k key) String() string { return fmt.Sprintf("%s/%d/%d", k.queue, k.group, k.number) }

// groupKey identifies a message group, the scope of FIFO ordering.
type groupKey struct {
	queue string
	group int
}

// delivery is a received message as observed by the client.
type delivery struct {
	key    key
	id     string
	handle string
	count  int  // ApproximateReceiveCount
	intact bool // body and attributes match the sent message
}

// entry is the tracked state of one message.
type entry struct {
	id          string // message ID from the send response; empty if the broker never confirmed the send
	seenID      string // message ID seen on delivery
	acked       bool
	deliveries  int
	count       int       // receive count of the last delivery
	run         int       // number of broker restarts before the last delivery; see sqsChecker.run
	handle      string    // receipt handle of the last delivery
	requestedAt time.Time // when the last delivery was requested
	visible     time.Time // earliest time at which the lease can expire
	deleting    bool      // a delete was sent
	deletedAt   time.Time // when the message was confirmed to be deleted; zero if that is not certain
	skippedBy   key       // a later message of the same FIFO group that was delivered before this one
	skippedSet  bool
}

// sqsChecker records the responses that SQS clients receive and detects violations. An acknowledged operation must take
// effect, while an unacknowledged operation may or may not. The checker is safe for concurrent use.
//
// A client cannot know exactly when the broker processed a request, so some methods take timestamps that bound that
// moment. The requestedAt argument must be a time before the request was sent. The argument named now must be a time
// after the response was read.
type sqsChecker struct {
	mu         sync.Mutex
	visibility time.Duration
	fifo       map[string]bool // set of FIFO queue names
	run        int             // number of broker restarts so far
	entries    map[key]*entry
	pending    map[groupKey][]key // for each FIFO message group, the messages still expected, in send order
	violations []string
}

// newSQSChecker returns a checker for queues with the given visibility timeout. The fifo argument names the FIFO
// queues.
func newSQSChecker(visibility time.Duration, fifo ...string) *sqsChecker {
	l := &sqsChecker{
		visibility: visibility, fifo: make(map[string]bool),
		entries: make(map[key]*entry), pending: make(map[groupKey][]key),
	}
	for _, q := range fifo {
		l.fifo[q] = true
	}
	return l
}

func (l *sqsChecker) violateLocked(format string, args ...any) {
	l.violations = append(l.violations, fmt.Sprintf("run %d: ", l.run)+fmt.Sprintf(format, args...))
}

// restarted records a broker restart. No request may be in flight.
func (l *sqsChecker) restarted() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.run++
}

// sending records that a send is about to start. It may be called again for the same message, because on a queue with
// deduplication the client retries a send that got no response.
func (l *sqsChecker) sending(k key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.entries[k] != nil {
		return
	}
	l.entries[k] = &entry{}
	if l.fifo[k.queue] {
		l.pending[k.groupKey()] = append(l.pending[k.groupKey()], k)
	}
}

func (k key) groupKey() groupKey { return groupKey{k.queue, k.group} }

// sent records an acknowledged send.
func (l *sqsChecker) sent(k key, id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entries[k]
	e.acked, e.id = true, id
	if e.seenID != "" && e.seenID != id {
		l.violateLocked("%s was acknowledged with id %s, but arrived with id %s", k, id, e.seenID)
	}
}

// received checks and records each message of one ReceiveMessage response, in the order in which they were returned.
func (l *sqsChecker) received(requestedAt, now time.Time, batch []delivery) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, a := range batch {
		e := l.entries[a.key]
		if e == nil {
			l.violateLocked("%s arrived, but was never sent", a.key)
			continue
		}
		l.checkContent(e, a)
		l.checkLease(e, a, requestedAt, now)
		if l.fifo[a.key.queue] {
			l.checkOrder(e, a, batch[:i])
		}
		e.deliveries++
		e.count, e.run, e.handle, e.requestedAt = a.count, l.run, a.handle, requestedAt
		e.visible = requestedAt.Add(l.visibility)
	}
}

func (l *sqsChecker) checkContent(e *entry, a delivery) {
	if !a.intact {
		l.violateLocked("%s arrived with an altered body or attributes", a.key)
	}
	if e.acked && e.id != a.id {
		l.violateLocked("%s arrived with id %s, but was acknowledged with id %s", a.key, a.id, e.id)
	}
	if e.seenID != "" && e.seenID != a.id {
		l.violateLocked("%s arrived with id %s, but previously with id %s", a.key, a.id, e.seenID)
	}
	e.seenID = a.id
}

func (l *sqsChecker) checkLease(e *entry, a delivery, requestedAt, now time.Time) {
	if !e.deletedAt.IsZero() && requestedAt.After(e.deletedAt) {
		l.violateLocked("%s arrived after its delete was acknowledged", a.key)
	}
	if e.deliveries == 0 {
		return
	}
	// The checks below verify the receive count and the visibility timeout. A FIFO queue must preserve both across a
	// crash, but a standard queue may forget them. For a standard queue, skip the checks if the broker has restarted
	// since the message was last delivered.
	exact := e.run == l.run || l.fifo[a.key.queue]
	if exact && a.count <= e.count {
		l.violateLocked("%s arrived with receive count %d, after %d", a.key, a.count, e.count)
	}
	if exact && now.Before(e.visible.Add(-harness.LeaseSlack)) {
		l.violateLocked("%s arrived again while it was leased", a.key)
	}
}

// checkOrder verifies FIFO order for one delivery. Every earlier message of the same group must either be deleted or
// come earlier in the same batch.
//
// A message whose send was never acknowledged may be missing. Once a later message has been delivered, however, the
// missing one must never arrive.
func (l *sqsChecker) checkOrder(e *entry, a delivery, before []delivery) {
	if e.skippedSet {
		l.violateLocked("%s arrived after %s of the same group", a.key, e.skippedBy)
	}
	open := l.pending[a.key.groupKey()]
	for i := 0; i < len(open) && open[i].number < a.key.number; i++ {
		k := open[i]
		if slices.ContainsFunc(before, func(b delivery) bool { return b.key == k }) {
			continue
		}
		earlier := l.entries[k]
		if earlier.acked {
			l.violateLocked("%s arrived while %s of the same group was neither deleted nor in the same batch", a.key, k)
			continue
		}
		earlier.skippedBy, earlier.skippedSet = a.key, true
		open = slices.Delete(open, i, i+1)
		i--
	}
	l.pending[a.key.groupKey()] = open
	// Messages within a batch must also be in order.
	for _, b := range before {
		if b.key.groupKey() == a.key.groupKey() && b.key.number > a.key.number {
			l.violateLocked("%s arrived after %s in one batch", a.key, b.key)
		}
	}
}

// released records that a consumer is making a message visible again before its visibility timeout ends. It reports
// whether the receipt handle is still valid, in which case the broker must accept the request.
func (l *sqsChecker) released(k key, handle string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entries[k]
	leased := e.handle == handle && now.Before(e.visible.Add(-time.Second))
	if e.handle == handle {
		e.visible = time.Time{}
	}
	return leased
}

// deleting records that a delete is about to be sent.
func (l *sqsChecker) deleting(k key) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[k].deleting = true
	open := l.pending[k.groupKey()]
	if i := slices.Index(open, k); i >= 0 {
		l.pending[k.groupKey()] = slices.Delete(open, i, i+1)
	}
}

// deleted records a successful response to a delete.
//
// A delete with a stale receipt handle can succeed without removing anything. The message therefore counts as deleted
// only if both of these hold:
//   - The handle is the newest one that any client has seen.
//   - The visibility timeout has not expired. Once it expires, a newer handle may exist in a response that was lost.
func (l *sqsChecker) deleted(k key, handle string, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entries[k]
	if e.handle == handle && now.Before(e.visible) && l.run-e.run <= 1 && e.deletedAt.IsZero() {
		e.deletedAt = now
	}
}

// deleteRejected records that the broker rejected a delete. That is a violation if the receipt handle was still valid.
func (l *sqsChecker) deleteRejected(k key, handle string, now time.Time, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := l.entries[k]
	if e.handle == handle && now.Before(e.visible) && l.run-e.run <= 1 {
		l.violateLocked("the delete of %s with a valid handle was rejected: %v", k, err)
	}
}

// errorf records an unexpected response as a violation.
func (l *sqsChecker) errorf(format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.violateLocked(format, args...)
}

// finish checks that no acknowledged message is missing and returns all violations. Drain the queues first.
func (l *sqsChecker) finish() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	for k, e := range l.entries {
		if e.acked && e.deliveries == 0 {
			l.violateLocked("%s was acknowledged, but never arrived", k)
		} else if e.acked && !e.deleting {
			l.violateLocked("%s was acknowledged and never deleted, but is missing from the final drain", k)
		}
	}
	return l.violations
}

// totals summarizes the messages for the test log.
func (l *sqsChecker) totals() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var acked, unknown, deliveries, gone, deleting int
	for _, e := range l.entries {
		deliveries += e.deliveries
		if e.acked {
			acked++
		} else {
			unknown++
		}
		if e.deleting {
			deleting++
		}
		if !e.deletedAt.IsZero() {
			gone++
		}
	}
	return fmt.Sprintf("%d sends acknowledged, %d unacknowledged, %d deliveries, %d deletes sent, %d definitely applied",
		acked, unknown, deliveries, deleting, gone)
}
