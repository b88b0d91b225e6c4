package mqtt

import (
	"bytes"
	"slices"
	"sync/atomic"
	"unsafe"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/internal/bulk"
)

const (
	// maxWaitingBytes limits the memory of one client's waiting publishes, unless there is only one. It is enough for
	// an hour of five small messages per second, from a library that does not limit its publishes in flight.
	maxWaitingBytes = 16 << 20
	// The waiting publishes of all clients may take this many eighths of the memory for clients. The second limit is for
	// queues of up to budget.SmallBytes. Both are below four eighths, where deliveries to other clients slow down.
	largeQueueEighths = 2
	smallQueueEighths = 3
	// guaranteedWaitingBytes is the size up to which a client's first publish may wait whatever the others hold. It is
	// of the order of the connection's own memory, so the limit on connections bounds the total.
	guaranteedWaitingBytes = 4 << 10
	// waitingOverhead estimates the memory of a publish in the list and the maps of a waitingQueue.
	waitingOverhead = 128
)

// waitingPublish is an MQTT 3 publish that has not been stored, because there was no room for it or for an earlier one.
type waitingPublish struct {
	request  publishRequest
	message  core.TopicPublish // shares no memory with the connection's buffers
	bytes    int
	released bool // the client has sent PUBREL without waiting for PUBREC
}

// waitingID identifies a publish until it is acknowledged.
type waitingID struct {
	qos byte
	id  uint16
}

// waitingQueue holds one client's waiting publishes in order, and limits their memory.
type waitingQueue struct {
	account *budget.Account
	total   *atomic.Int64 // the bytes of all clients' queues

	publishes []*waitingPublish
	byID      map[waitingID]*waitingPublish // the newest publish with each ID
	retained  map[string]int                // the number of retained publishes, by topic
	bytes     int
}

func newWaitingQueue(account *budget.Account, total *atomic.Int64) waitingQueue {
	return waitingQueue{
		account: account, total: total, byID: map[waitingID]*waitingPublish{}, retained: map[string]int{},
	}
}

// add appends a copy of m, which has one message. It returns false if there is no memory for that.
func (q *waitingQueue) add(r publishRequest, m *core.TopicPublish) bool {
	size := waitingBytes(m)
	if !q.mayGrow(size) || !q.account.TryReserve(size) {
		return false
	}
	q.bytes += size
	q.total.Add(int64(size))
	w := &waitingPublish{request: r, message: clonePublish(m), bytes: size}
	q.publishes = append(q.publishes, w)
	q.byID[waitingID{r.qos, r.id}] = w
	if m.Retain {
		q.retained[m.Topic]++
	}
	return true
}

func (q *waitingQueue) mayGrow(size int) bool {
	eighths := int64(largeQueueEighths)
	switch {
	case q.bytes == 0 && size <= guaranteedWaitingBytes:
		return true
	case q.account.NearShare():
		return false
	case q.bytes+size <= budget.SmallBytes:
		eighths = smallQueueEighths
	case q.bytes > 0 && q.bytes+size > maxWaitingBytes:
		return false
	}
	return q.total.Load()+int64(size) <= q.account.Capacity()/8*eighths
}

// first returns the oldest publish, or nil.
func (q *waitingQueue) first() *waitingPublish {
	if len(q.publishes) == 0 {
		return nil
	}
	return q.publishes[0]
}

// removeFirst removes the oldest publish, and frees its memory.
func (q *waitingQueue) removeFirst() {
	w := q.publishes[0]
	q.publishes[0] = nil
	q.publishes = q.publishes[1:]
	if id := (waitingID{w.request.qos, w.request.id}); q.byID[id] == w {
		delete(q.byID, id)
	}
	if topic := w.message.Topic; w.message.Retain {
		q.retained[topic]--
		if q.retained[topic] == 0 {
			delete(q.retained, topic)
		}
	}
	q.bytes -= w.bytes
	q.total.Add(-int64(w.bytes))
	q.account.Add(-w.bytes)
}

// find returns the publish with the given QoS and packet ID, or nil.
func (q *waitingQueue) find(qos byte, id uint16) *waitingPublish { return q.byID[waitingID{qos, id}] }

// retains reports whether a publish in the queue sets or clears the topic's retained message.
func (q *waitingQueue) retains(topic string) bool { return q.retained[topic] > 0 }

// repeats reports whether a PUBLISH with the given DUP flag resends one that is in the queue. At QoS 1, an equal packet
// ID does not prove that, because simple clients use the same ID for every message.
func (q *waitingQueue) repeats(r publishRequest, m *core.TopicPublish, dup bool) bool {
	w := q.find(r.qos, r.id)
	switch {
	case w == nil || r.qos == 0:
		return false
	case r.qos == 2:
		return true
	}
	return dup && w.message.Topic == m.Topic && bytes.Equal(w.message.Messages[0].Body, m.Messages[0].Body)
}

// waitingBytes estimates the memory that m needs in a waitingQueue.
func waitingBytes(m *core.TopicPublish) int {
	message := &m.Messages[0]
	size := waitingOverhead + int(unsafe.Sizeof(waitingPublish{})+unsafe.Sizeof(*message))
	for _, a := range message.Attributes {
		size += int(unsafe.Sizeof(a)) + len(a.Value)
	}
	return size + len(m.Topic) + len(message.Body)
}

// clonePublish copies the parts of a decoded MQTT 3 publish that point into the connection's buffers.
func clonePublish(m *core.TopicPublish) core.TopicPublish {
	message := m.Messages[0]
	message.Body = bulk.Clone(message.Body)
	message.Attributes = slices.Clone(message.Attributes)
	clone := *m
	clone.Messages = []core.Message{message}
	return clone
}
