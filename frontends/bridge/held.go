package bridge

import (
	"hash/maphash"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
)

const (
	// maxHeldTopics is the number of refused topics at which a link stops trying further ones.
	maxHeldTopics = 100_000
	// maxKept is the number of leases on held messages at which a flow releases them and searches its queue again.
	maxKept = 10_000
	// scanSlice is how long a receive may search the queue before the flow attends to its other work.
	scanSlice = 20 * time.Millisecond
	// restFactor is how many times longer a flow rests than it has worked on held topics.
	restFactor = 4
)

// topicState says what happens to the next message of a held topic.
type topicState uint8

const (
	topicWaiting  topicState = iota // it waits for the next round
	topicDue                        // it is sent as a probe
	topicAccepted                   // it waits for the next restart, which ends the hold
)

// heldTopics tracks the topics that the target of a topic link refuses, so that the link's other topics can continue.
//
// The messages of a held topic stay in the link's queue, where a selector passes over them. In each round of retries, a
// second selector finds the oldest message of each held topic, which is sent as a probe. The core tests a message only once
// per selector, so a flow also receives messages that matched before their topic was held or probed. It keeps their leases
// until the next restart, which replaces the selectors. Memory thus depends on the number of topics, not of messages.
//
// Only the flow's goroutine calls the methods. The zero value holds no topic.
type heldTopics struct {
	mu       sync.Mutex // guards the fields that the selectors read
	seed     maphash.Seed
	topics   map[uint64]topicState // by hash
	branches *branches             // of the topics; a topic in a closed branch waits like a held one
	others   *selector.Selector    // selects the topics that are not held; nil if none is held
	probes   *selector.Selector    // selects the topics that are due; nil between rounds

	due      int            // topics in the state topicDue
	kept     []core.Receipt // of held messages
	outdated bool           // others has selected a held message, or has passed over a topic that is now accepted
	began    time.Time      // of the current round; zero between rounds
	nextAt   time.Time      // of the next round
	pause    time.Duration  // between the latest two rounds, not counting rest
}

func (h *heldTopics) empty() bool { return len(h.topics) == 0 }

// admit reports whether a message may be sent, and whether it is the probe of a held topic.
func (h *heldTopics) admit(topic []byte) (send, probe bool) {
	if h.empty() {
		return true, false
	}
	key := maphash.Bytes(h.seed, topic)
	state, held := h.topics[key]
	if state == topicDue {
		h.set(key, topicWaiting)
		return true, true
	}
	return !held && h.branches.isOpen(string(topic)), false
}

func (h *heldTopics) set(key uint64, state topicState) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.topics[key] == topicDue {
		h.due--
	}
	h.topics[key] = state
}

// hold records that the target has refused a topic.
func (h *heldTopics) hold(topic []byte) {
	if h.empty() {
		h.mu.Lock()
		h.seed = maphash.MakeSeed()
		h.topics = map[uint64]topicState{}
		h.branches = newBranches()
		h.selectOthersLocked()
		h.mu.Unlock()
		h.schedule(0)
	}
	key := maphash.Bytes(h.seed, topic)
	h.set(key, topicWaiting)
	h.mu.Lock()
	defer h.mu.Unlock()
	h.branches.add(key, string(topic))
}

// accept records that a topic's probe was not refused.
func (h *heldTopics) accept(topic []byte) {
	h.set(maphash.Bytes(h.seed, topic), topicAccepted)
	h.pause = 0
}

// keep takes the lease of a held message, which one of the two selectors has found.
func (h *heldTopics) keep(r core.Receipt, byProbes bool) {
	h.kept = append(h.kept, r)
	h.outdated = h.outdated || !byProbes
}

// acceptRest ends the hold on the topics that are still due, because the queue has no more of their messages.
func (h *heldTopics) acceptRest() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.changeLocked(topicDue, topicAccepted)
	h.due = 0
}

func (h *heldTopics) changeLocked(from, to topicState) {
	for key, state := range h.topics {
		if state == from {
			h.topics[key] = to
		}
	}
}

// needsRestart reports whether a round must begin or end, or too many leases have been kept.
func (h *heldTopics) needsRestart() bool {
	switch {
	case h.empty():
		return false
	case len(h.kept) >= maxKept:
		return true
	case h.began.IsZero():
		return !time.Now().Before(h.nextAt)
	}
	return h.due == 0
}

// restart ends the hold on the accepted topics, begins or ends a round if it is time, and replaces the selectors. The flow
// must have no leases, so that the next message of each topic is its oldest.
func (h *heldTopics) restart() {
	h.mu.Lock()
	defer h.mu.Unlock()
	before := len(h.topics)
	for key, state := range h.topics {
		if state == topicAccepted {
			delete(h.topics, key)
			h.branches.remove(key)
		}
	}
	switch {
	case h.empty():
		h.topics = nil
		h.branches = nil
		h.others = nil
		h.began = time.Time{}
	case h.began.IsZero() && !time.Now().Before(h.nextAt):
		h.changeLocked(topicWaiting, topicDue)
		h.due = len(h.topics)
		h.began = time.Now()
	case !h.began.IsZero() && h.due == 0:
		h.schedule(time.Since(h.began))
		h.began = time.Time{}
	}
	if !h.empty() && (h.outdated || len(h.topics) < before) {
		h.selectOthersLocked()
	}
	h.outdated = false
	h.probes = nil
	if h.due > 0 {
		h.selectLocked(&h.probes, func(state topicState, _ bool) bool { return state == topicDue })
	}
}

// schedule sets the time of the next round, given how long the last one took.
func (h *heldTopics) schedule(worked time.Duration) {
	h.pause = min(max(2*h.pause, 2*minRetry), maxRetry)
	h.nextAt = time.Now().Add(h.pause/2 + rand.N(h.pause/2))
	h.rest(worked)
}

// rest postpones the next round after some work on held topics. The limit keeps a slow round from delaying recovery.
func (h *heldTopics) rest(worked time.Duration) {
	h.nextAt = time.Now().Add(min(time.Until(h.nextAt)+restFactor*worked, maxRetry))
}

func (h *heldTopics) selectOthersLocked() {
	h.selectLocked(&h.others, func(_ topicState, held bool) bool { return !held })
}

// selectLocked stores a new selector in a field. The core remembers a selector for a while, so one that has been replaced
// selects nothing.
func (h *heldTopics) selectLocked(field **selector.Selector, accept func(state topicState, held bool) bool) {
	var s *selector.Selector
	s = selector.ByTopic(core.NewMessageID().String(), func(topic string) bool {
		h.mu.Lock()
		defer h.mu.Unlock()
		state, held := h.topics[maphash.String(h.seed, topic)]
		return *field == s && accept(state, held || !h.branches.isOpen(topic))
	})
	*field = s
}
