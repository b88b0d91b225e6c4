package cluster

import (
	"strings"
	"testing"
	"time"
)

// mixedHistory feeds synthetic events to a mixedChecker, using a manual clock.
type mixedHistory struct {
	*mixedChecker
	clock time.Time
}

func newMixedHistory() *mixedHistory {
	h := &mixedHistory{newMixedChecker(map[string]int{"l": 2, "l.fifo": 2}), time.Unix(1_000_000, 0)}
	h.now = func() time.Time { return h.clock }
	return h
}

func (h *mixedHistory) advance(d time.Duration) { h.clock = h.clock.Add(d) }

func (h *mixedHistory) send(queue string, numbers ...int) {
	for _, n := range numbers {
		k := mixedKey{queue, "g", n}
		h.sending(k)
		h.sent("", k)
	}
}

// push records that the broker delivered a message to a STOMP or MQTT subscription.
func (h *mixedHistory) push(holder *mixedHolder, queue string, number int) *mixedLease {
	return h.arrived(mixedArrival{queue: queue, group: "g", number: number, intact: true, holder: holder})
}

// receive records an SQS receive with a 10-second lease.
func (h *mixedHistory) receive(queue string, count int, numbers ...int) (got []*mixedLease) {
	holder := &mixedHolder{name: "sqs"}
	for _, n := range numbers {
		got = append(got, h.arrived(mixedArrival{
			queue: queue, group: "g", number: n, count: count, intact: true, requestedAt: h.clock, lease: 10 * time.Second, holder: holder,
		}))
	}
	return got
}

// delete tells the checker that a client deleted these messages and the broker confirmed it.
func (h *mixedHistory) delete(leases ...*mixedLease) {
	h.settling(leases...)
	h.settled(leases...)
}

func TestMixedCheckerAcceptsValidHistories(t *testing.T) {
	for name, build := range map[string]func(h *mixedHistory, a, b *mixedHolder){
		"from SQS to STOMP and back": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.releasing(h.push(a, "q", 1))
			h.delete(h.receive("q", 2, 1)...)
		},
		"a subscriber reads a purged message after its group has moved on": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1)
			h.purged("q.fifo", h.purging("q.fifo"))
			h.send("q.fifo", 2)
			h.delete(h.push(b, "q.fifo", 2))
			h.push(a, "q.fifo", 1)
		},
		"lease expires": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.receive("q", 1, 1)
			h.advance(10 * time.Second)
			h.delete(h.push(a, "q", 1))
		},
		"delete after lease expiry may have no effect": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			late := h.receive("q", 1, 1)
			h.advance(10 * time.Second)
			h.delete(late...)
			h.delete(h.push(a, "q", 1))
		},
		"response read late": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			requestedAt := h.clock
			h.advance(20 * time.Second)
			h.delete(h.push(a, "q", 1))
			h.arrived(mixedArrival{queue: "q", group: "g", number: 1, count: 1, intact: true, requestedAt: requestedAt, lease: 10 * time.Second, holder: &mixedHolder{}})
		},
		"dead letters": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("l.fifo", 1, 2)
			for count := range 2 {
				h.receive("l.fifo", count+1, 1, 2)
				h.advance(10 * time.Second)
			}
			h.delete(h.receive("l-dead.fifo", 3, 1)...)
			h.delete(h.push(a, "l-dead.fifo", 2))
		},
		"FIFO message seen by a subscription may be redelivered": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.releasing(h.push(a, "q.fifo", 1))
			h.releasing(h.push(b, "q.fifo", 1))
			h.delete(h.push(a, "q.fifo", 2))
			h.delete(h.push(b, "q.fifo", 1))
		},
		"new primary delivers while a client of the old one is still connected": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q", 1)
			h.push(a, "q", 1)
			h.failoverBegins()
			h.delete(h.push(b, "q", 1))
		},
		"an aborted send": func(h *mixedHistory, _, _ *mixedHolder) {
			k := mixedKey{"q", "g", 1}
			h.sending(k)
			h.aborting(k)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newMixedHistory()
			build(h, &mixedHolder{name: "a"}, &mixedHolder{name: "b"})
			if v := h.finish(); len(v) > 0 {
				t.Errorf("a valid history produced violations: %q", v)
			}
		})
	}
}

func TestMixedCheckerRejectsInvalidHistories(t *testing.T) {
	expectMixedViolations(t, map[string]func(h *mixedHistory, a, b *mixedHolder){
		"never arrived": func(h *mixedHistory, _, _ *mixedHolder) { h.send("q", 1) },
		"missing from the final drain": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.push(a, "q", 1)
		},
		"was never sent": func(h *mixedHistory, a, _ *mixedHolder) {
			k := mixedKey{"q", "g", 1}
			h.sending(k)
			h.aborting(k)
			h.push(a, "q", 1)
		},
		"altered body": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.arrived(mixedArrival{queue: "q", group: "g", number: 1, holder: a})
		},
		"after its deletion was confirmed": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q", 1)
			h.delete(h.push(a, "q", 1))
			h.push(b, "q", 1)
		},
		"while a had it": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q", 1)
			h.push(a, "q", 1)
			h.push(b, "q", 1)
		},
		"while sqs had it": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.receive("q", 1, 1)
			h.advance(9 * time.Second)
			h.push(a, "q", 1)
		},
		"the limit is 2": func(h *mixedHistory, _, _ *mixedHolder) {
			h.send("l", 1)
			for count := range 3 {
				h.receive("l", count+1, 1)
				h.advance(10 * time.Second)
			}
		},
		"after 1 receives": func(h *mixedHistory, _, _ *mixedHolder) {
			h.send("l", 1)
			h.delete(h.receive("l-dead", 2, 1)...)
		},
		"it was dead-lettered": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("l", 1)
			m := h.push(a, "l", 1)
			h.rejecting(m)
			h.rejected(m)
			h.push(b, "l", 1)
		},
		"twice with receive count 1": func(h *mixedHistory, _, _ *mixedHolder) {
			h.send("q", 1)
			h.receive("q", 1, 1)
			h.advance(10 * time.Second)
			h.receive("q", 1, 1)
		},
	})
}

func TestMixedCheckerRejectsViolationsOfFIFOOrder(t *testing.T) {
	expectMixedViolations(t, map[string]func(h *mixedHistory, a, b *mixedHolder){
		"from the same group arrived": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.delete(h.push(a, "q.fifo", 2))
			h.delete(h.push(b, "q.fifo", 1))
		},
		"g/1 after q.fifo/g/2": func(h *mixedHistory, a, b *mixedHolder) { // both were sent after the purge
			h.purged("q.fifo", h.purging("q.fifo"))
			h.send("q.fifo", 1, 2)
			h.delete(h.push(a, "q.fifo", 2))
			h.delete(h.push(b, "q.fifo", 1))
		},
		"g/1 from the same group": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.push(a, "q.fifo", 1)
			h.push(b, "q.fifo", 2)
		},
	})
}

// expectMixedViolations checks that each history produces a violation that contains its key.
func expectMixedViolations(t *testing.T, histories map[string]func(h *mixedHistory, a, b *mixedHolder)) {
	for want, build := range histories {
		t.Run(want, func(t *testing.T) {
			h := newMixedHistory()
			build(h, &mixedHolder{name: "a"}, &mixedHolder{name: "b"})
			if v := strings.Join(h.finish(), "\n"); !strings.Contains(v, want) {
				t.Errorf("violations %q do not contain %q", v, want)
			}
		})
	}
}

func TestMixedCheckerRemembersDeletionsDuringAFailover(t *testing.T) {
	h := newMixedHistory()
	h.send("q", 1)
	lease := h.push(&mixedHolder{name: "a"}, "q", 1)
	h.failoverBegins()
	h.delete(lease)
	h.crashed()
	h.push(&mixedHolder{name: "b"}, "q", 1)
	if v := h.finish(); len(v) != 1 || !strings.Contains(v[0], "after its deletion was confirmed") {
		t.Errorf("violations = %q, want one about the deleted message", v)
	}
}
