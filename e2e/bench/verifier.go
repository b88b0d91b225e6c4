package main

import (
	"fmt"
	"sync"
	"sync/atomic"
)

// verifier detects lost, duplicated, misrouted and reordered messages. It needs one bit of memory per expected
// delivery. It is safe for concurrent use.
type verifier struct {
	o    *options
	sent []atomic.Int64 // Number of messages sent by each producer.
	// histories records the deliveries seen so far. There is one history per producer. With --fanout, there is one for
	// each pair of a producer and a subscriber.
	histories []history

	totalSent, received, duplicated, corrupt, reordered atomic.Int64
}

// history records which messages of one producer have reached one queue or subscription.
type history struct {
	mu   sync.Mutex
	seen []uint64 // Bit set of sequence numbers.
	// latest holds the highest sequence number seen so far, to detect reordering. With --fifo, it has one entry per
	// message group. Otherwise, it has one entry per consumer.
	latest map[int]int64
}

func newVerifier(o *options) *verifier {
	v := &verifier{o: o, sent: make([]atomic.Int64, o.Producers), histories: make([]history, o.Producers*o.copies())}
	for i := range v.histories {
		v.histories[i].latest = map[int]int64{}
	}
	return v
}

// recordSend registers a producer's next n messages as expected. Call it before sending them, because a consumer can
// receive a message before the server has acknowledged the send.
func (v *verifier) recordSend(producer, n int) {
	v.sent[producer].Add(int64(n))
	v.totalSent.Add(int64(n))
}

// recordDelivery records that a consumer received the message identified by s. It returns false if the message is
// unexpected or a duplicate.
func (v *verifier) recordDelivery(consumer int, s stamp) bool {
	o := v.o
	if s.producer >= o.Producers || s.seq >= v.sent[s.producer].Load() || (s.producer-consumer)%o.Destinations != 0 {
		v.corrupt.Add(1)
		return false
	}
	if o.Selectors && int(s.seq%int64(o.consumersPerDestination())) != consumer/o.Destinations {
		v.corrupt.Add(1)
		return false
	}
	h := &v.histories[s.producer]
	if o.Fanout {
		h = &v.histories[consumer/o.Destinations*o.Producers+s.producer]
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	word := int(s.seq / 64)
	bit := uint64(1) << (s.seq % 64)
	for len(h.seen) <= word {
		h.seen = append(h.seen, 0)
	}
	if h.seen[word]&bit != 0 {
		v.duplicated.Add(1)
		return false
	}
	h.seen[word] |= bit
	v.received.Add(1)
	if o.FIFO || o.ordered {
		key := consumer
		if o.FIFO {
			key = int(s.seq % int64(o.Groups))
		}
		if s.seq < h.latest[key] {
			v.reordered.Add(1)
		} else {
			h.latest[key] = s.seq
		}
	}
	return true
}

// check counts the messages that were sent, received, lost and so on. It covers the whole run, including the warmup.
type check struct {
	Sent       int64 `json:"sent"`
	Received   int64 `json:"received"`
	Lost       int64 `json:"lost"`
	Duplicated int64 `json:"duplicated"`
	Corrupt    int64 `json:"corrupt"` // Messages that were altered, misrouted or not sent by this run.
	Reordered  int64 `json:"reordered"`
}

func (v *verifier) check() check {
	sent := v.totalSent.Load()
	received := v.received.Load()
	return check{
		Sent: sent, Received: received, Lost: sent*int64(v.o.copies()) - received,
		Duplicated: v.duplicated.Load(), Corrupt: v.corrupt.Load(), Reordered: v.reordered.Load(),
	}
}

// String returns the counts on one line.
func (c check) String() string {
	return fmt.Sprintf("%d sent, %d received, %d lost, %d duplicated, %d corrupt, %d out of order",
		c.Sent, c.Received, c.Lost, c.Duplicated, c.Corrupt, c.Reordered)
}

func (c check) err() error {
	if c.Lost+c.Duplicated+c.Corrupt+c.Reordered > 0 {
		return fmt.Errorf("verification failed: %v", c)
	}
	return nil
}
