package core_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
)

// mixedHistory records what the clients of TestMixedTraffic did and saw, and fails the test at the first broken promise.
// It is safe for concurrent use.
type mixedHistory struct {
	t *testing.T

	mu       sync.Mutex
	messages []*mixedMessage         // the body of each starts with its index
	newest   map[mixedStream]int     // index of the newest message that has been delivered
	awaited  map[int][]*mixedMessage // by client: persistent messages to stored queues that are not durable yet

	// Purges are numbered from 1, and run one at a time.
	purgesBegun, purgesEnded, lastPurge int
}

// mixedStream identifies messages that must be delivered in the order in which they were sent.
type mixedStream struct {
	consumer *mixedConsumer
	client   int
	group    string
}

type mixedMessage struct {
	index, client int
	group         string
	persistent    bool
	copies        map[string]*mixedCopy // by queue

	durable, acked bool
	purgesEnded    int // before the send
	purgesBegun    int // before the acknowledgement
}

type mixedCopy struct{ delivered, leased, deleting, deleted bool }

func inMemory(queue string) bool { return strings.HasPrefix(queue, "memory") }

func (m *mixedMessage) stored() bool {
	for queue := range m.copies {
		if !inMemory(queue) {
			return true
		}
	}
	return false
}

// failf reports only the first failure, because later ones are usually its consequences.
func (h *mixedHistory) failf(format string, args ...any) {
	if !h.t.Failed() {
		h.t.Errorf(format, args...)
	}
}

// send records a message that is about to be sent to the queues, and puts its index at the start of its body.
func (h *mixedHistory) send(client int, msg *core.Message, queues ...string) *mixedMessage {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := &mixedMessage{
		index: len(h.messages), client: client, group: msg.Group, persistent: !msg.NonPersistent,
		copies: map[string]*mixedCopy{}, purgesEnded: h.purgesEnded,
	}
	for _, queue := range queues {
		m.copies[queue] = new(mixedCopy)
	}
	h.messages = append(h.messages, m)
	if m.persistent && m.stored() {
		h.awaited[client] = append(h.awaited[client], m)
	}
	msg.Body = slices.Concat(fmt.Appendf(nil, "%d ", m.index), msg.Body)
	return m
}

func (h *mixedHistory) findLocked(body []byte) *mixedMessage {
	text, _, _ := strings.Cut(string(body[:min(len(body), 10)]), " ")
	index, err := strconv.Atoi(text)
	if err != nil {
		h.failf("a body starts with %q, want the index of a message", text)
	}
	return h.messages[index]
}

// committed records that c is durable. The engine must not have been told yet.
func (h *mixedHistory) committed(c *change.Change) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, e := range c.Edits {
		if e.Kind != change.EditPutMessage {
			continue
		}
		s, err := core.DecodeRecord(e.Value)
		if err != nil {
			h.failf("decode a stored message: %v", err)
			return
		}
		m := h.findLocked(s.Body)
		m.durable = true
		h.awaited[m.client] = slices.DeleteFunc(h.awaited[m.client], func(m *mixedMessage) bool { return m.durable })
	}
}

func (h *mixedHistory) acknowledged(m *mixedMessage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if m.stored() && !m.durable {
		h.failf("message %d was acknowledged before it was durable", m.index)
	}
	m.acked, m.purgesBegun = true, h.purgesBegun
}

// delivered checks a delivery. The purge with number lastPurge succeeded before the receive began.
func (h *mixedHistory) delivered(to *mixedConsumer, d *core.Delivery, lastPurge int) *mixedCopy {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.findLocked(d.Body)
	c, awaited := m.copies[to.queue], h.awaited[m.client]
	stream := mixedStream{consumer: to, client: m.client, group: m.group}
	problem := ""
	switch {
	case c == nil:
		problem, c = "was not sent there", new(mixedCopy)
	case c.leased:
		problem = "is still leased"
	case c.deleted:
		problem = "has been deleted"
	case len(awaited) > 0 && awaited[0].index <= m.index:
		problem = fmt.Sprintf("must wait until the persistent message %d of its client is durable", awaited[0].index)
	case !c.delivered && m.index < h.newest[stream]:
		problem = fmt.Sprintf("was overtaken by message %d of its client", h.newest[stream])
	case to.queue == purgedQueue && m.acked && m.purgesBegun < lastPurge:
		problem = "has been purged"
	}
	if problem != "" {
		h.failf("%s delivered message %d (persistent=%t), which %s", to.queue, m.index, m.persistent, problem)
	}
	c.delivered, c.leased = true, true
	h.newest[stream] = max(h.newest[stream], m.index)
	return c
}

// update runs f with the history locked.
func (h *mixedHistory) update(f func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f()
}

// purged returns the number of the newest purge that has succeeded.
func (h *mixedHistory) purged() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.lastPurge
}

// crashed forgets what a crash may lose: memory queues, leases, and messages that were not durable.
func (h *mixedHistory) crashed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.awaited)
	for _, m := range h.messages {
		for queue, c := range m.copies {
			c.leased = false
			c.deleted = c.deleted || inMemory(queue) || !m.durable
		}
	}
}

// unconsumed returns an error if an acknowledged message has not been consumed.
func (h *mixedHistory) unconsumed() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range h.messages {
		for queue, c := range m.copies {
			mayBePurged := queue == purgedQueue && m.purgesEnded < h.purgesBegun
			if m.acked && !c.deleting && !c.deleted && !mayBePurged {
				return fmt.Errorf("%s has not delivered the acknowledged message %d (persistent=%t, %+v)",
					queue, m.index, m.persistent, *c)
			}
		}
	}
	return nil
}
