package cluster

import (
	"strings"
	"testing"
	"time"
)

// mixedHistory plays a story to a mixedBook. Its clock stands still unless told.
type mixedHistory struct {
	*mixedBook
	clock time.Time
}

func newMixedHistory() *mixedHistory {
	h := &mixedHistory{newMixedBook(map[string]int{"l": 2, "l.fifo": 2}), time.Unix(1_000_000, 0)}
	h.now = func() time.Time { return h.clock }
	return h
}

func (h *mixedHistory) pass(d time.Duration) { h.clock = h.clock.Add(d) }

func (h *mixedHistory) send(queue string, numbers ...int) {
	for _, n := range numbers {
		k := mixedKey{queue, "g", n}
		h.sending(k)
		h.sent("", k)
	}
}

// push is a delivery by STOMP or MQTT.
func (h *mixedHistory) push(by *mixedHolder, queue string, number int) *mixedHold {
	return h.arrived(mixedArrival{queue: queue, group: "g", number: number, whole: true, by: by})
}

// get is an answer of SQS with a lease of 10 seconds.
func (h *mixedHistory) get(queue string, count int, numbers ...int) (got []*mixedHold) {
	by := &mixedHolder{name: "sqs"}
	for _, n := range numbers {
		got = append(got, h.arrived(mixedArrival{
			queue: queue, group: "g", number: n, count: count, whole: true, asked: h.clock, lease: 10 * time.Second, by: by,
		}))
	}
	return got
}

// drop is a deletion that is confirmed.
func (h *mixedHistory) drop(holds ...*mixedHold) {
	h.settling(holds...)
	h.settled(holds...)
}

func TestSoundMixedHistoriesPass(t *testing.T) {
	for name, story := range map[string]func(h *mixedHistory, a, b *mixedHolder){
		"from SQS to STOMP and back": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.letGo(h.push(a, "q", 1))
			h.drop(h.get("q", 2, 1)...)
		},
		"a lease ends": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.get("q", 1, 1)
			h.pass(10 * time.Second)
			h.drop(h.push(a, "q", 1))
		},
		"a deletion after the lease proves nothing": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			late := h.get("q", 1, 1)
			h.pass(10 * time.Second)
			h.drop(late...)
			h.drop(h.push(a, "q", 1))
		},
		"an answer that is read late": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			asked := h.clock
			h.pass(20 * time.Second)
			h.drop(h.push(a, "q", 1))
			h.arrived(mixedArrival{queue: "q", group: "g", number: 1, count: 1, whole: true, asked: asked, lease: 10 * time.Second, by: &mixedHolder{}})
		},
		"dead letters": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("l.fifo", 1, 2)
			for count := range 2 {
				h.get("l.fifo", count+1, 1, 2)
				h.pass(10 * time.Second)
			}
			h.drop(h.get("l-dead.fifo", 3, 1)...)
			h.drop(h.push(a, "l-dead.fifo", 2))
		},
		"what a subscription has of a group may come back": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.letGo(h.push(a, "q.fifo", 1))
			h.letGo(h.push(b, "q.fifo", 1))
			h.drop(h.push(a, "q.fifo", 2))
			h.drop(h.push(b, "q.fifo", 1))
		},
		"an aborted send": func(h *mixedHistory, _, _ *mixedHolder) {
			k := mixedKey{"q", "g", 1}
			h.sending(k)
			h.void(k)
		},
	} {
		t.Run(name, func(t *testing.T) {
			h := newMixedHistory()
			story(h, &mixedHolder{name: "a"}, &mixedHolder{name: "b"})
			if v := h.finish(); len(v) > 0 {
				t.Errorf("violations: %q", v)
			}
		})
	}
}

func TestForgedMixedHistoriesAreFound(t *testing.T) {
	for want, story := range map[string]func(h *mixedHistory, a, b *mixedHolder){
		"never arrived": func(h *mixedHistory, _, _ *mixedHolder) { h.send("q", 1) },
		"did not arrive in the end": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.push(a, "q", 1)
		},
		"nobody sent": func(h *mixedHistory, a, _ *mixedHolder) {
			k := mixedKey{"q", "g", 1}
			h.sending(k)
			h.void(k)
			h.push(a, "q", 1)
		},
		"another body": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.arrived(mixedArrival{queue: "q", group: "g", number: 1, by: a})
		},
		"after its deletion was confirmed": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q", 1)
			h.drop(h.push(a, "q", 1))
			h.push(b, "q", 1)
		},
		"while a had it": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q", 1)
			h.push(a, "q", 1)
			h.push(b, "q", 1)
		},
		"while sqs had it": func(h *mixedHistory, a, _ *mixedHolder) {
			h.send("q", 1)
			h.get("q", 1, 1)
			h.pass(9 * time.Second)
			h.push(a, "q", 1)
		},
		"of its group came": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.drop(h.push(a, "q.fifo", 2))
			h.drop(h.push(b, "q.fifo", 1))
		},
		"g/1 of its group": func(h *mixedHistory, a, b *mixedHolder) {
			h.send("q.fifo", 1, 2)
			h.push(a, "q.fifo", 1)
			h.push(b, "q.fifo", 2)
		},
		"the limit is 2": func(h *mixedHistory, _, _ *mixedHolder) {
			h.send("l", 1)
			for count := range 3 {
				h.get("l", count+1, 1)
				h.pass(10 * time.Second)
			}
		},
		"after 1 receives": func(h *mixedHistory, _, _ *mixedHolder) {
			h.send("l", 1)
			h.drop(h.get("l-dead", 2, 1)...)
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
			h.get("q", 1, 1)
			h.pass(10 * time.Second)
			h.get("q", 1, 1)
		},
	} {
		t.Run(want, func(t *testing.T) {
			h := newMixedHistory()
			story(h, &mixedHolder{name: "a"}, &mixedHolder{name: "b"})
			if v := strings.Join(h.finish(), "\n"); !strings.Contains(v, want) {
				t.Errorf("violations %q lack %q", v, want)
			}
		})
	}
}
