package durability

import (
	"errors"
	"maps"
	"strings"
	"testing"
	"time"
)

// history feeds synthetic events to an sqsChecker, using a manual clock.
type history struct {
	*sqsChecker
	now time.Time
}

func newHistory() *history {
	return &history{newSQSChecker(10*time.Second, "f"), time.Unix(1_000_000, 0)}
}

func (h *history) advance(d time.Duration) { h.now = h.now.Add(d) }

// send records an acknowledged send.
func (h *history) send(k key) {
	h.sending(k)
	h.sent(k, "id-"+k.String())
}

// receive advances the clock by a second and records one batch of deliveries. The count argument is the receive count
// of each message.
func (h *history) receive(count int, keys ...key) {
	h.advance(time.Second)
	var batch []delivery
	for _, k := range keys {
		batch = append(batch, delivery{key: k, id: "id-" + k.String(), handle: k.String(), count: count, intact: true})
	}
	h.received(h.now, h.now, batch)
}

// delete records a delete that the broker acknowledged. The delete uses the receipt handle that history.receive
// generates for message k.
func (h *history) delete(k key) {
	h.advance(time.Second)
	h.deleting(k)
	h.deleted(k, k.String(), h.now)
}

var errRejected = errors.New("rejected")

func TestCheckerAcceptsValidHistories(t *testing.T) {
	cases := validHistories()
	maps.Copy(cases, validOrderHistories())
	for name, build := range cases {
		t.Run(name, func(t *testing.T) {
			h := newHistory()
			build(h)
			if v := h.finish(); len(v) > 0 {
				t.Errorf("a valid history produced violations: %q", v)
			}
		})
	}
}

// validHistories returns histories that the checker must accept. They cover sends, redeliveries and crashes for
// individual messages.
func validHistories() map[string]func(h *history) {
	s1, s2, f1 := key{"s", 0, 1}, key{"s", 0, 2}, key{"f", 0, 1}
	return map[string]func(h *history){
		"send, receive, delete": func(h *history) { h.send(s1); h.receive(1, s1); h.delete(s1) },
		"a standard queue may reorder": func(h *history) {
			h.send(s1)
			h.send(s2)
			h.receive(1, s2, s1)
			h.delete(s1)
			h.delete(s2)
		},
		"an unacknowledged send may be lost":     func(h *history) { h.sending(s1) },
		"an unacknowledged send may have worked": func(h *history) { h.sending(s1); h.receive(1, s1); h.delete(s1) },
		"redelivery after the lease": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.advance(10 * time.Second)
			h.receive(2, s1)
			h.delete(s1)
		},
		"redelivery after a release": func(h *history) {
			h.send(f1)
			h.receive(1, f1)
			h.released(f1, f1.String(), h.now)
			h.receive(2, f1)
			h.delete(f1)
		},
		"a standard queue may lose a delivery record in a crash": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.restarted()
			h.receive(1, s1)
			h.delete(s1)
		},
	}
}

// validOrderHistories returns histories that the checker must accept. Some of them test the order within FIFO message
// groups. The others contain a delete that may not have removed its message.
func validOrderHistories() map[string]func(h *history) {
	s1 := key{"s", 0, 1}
	f1, f2, f3 := key{"f", 0, 1}, key{"f", 0, 2}, key{"f", 0, 3}
	return map[string]func(h *history){
		"an unacknowledged delete may not have worked": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.deleting(s1)
			h.restarted()
			h.advance(10 * time.Second)
			h.receive(2, s1)
			h.delete(s1)
		},
		"a delete after lease expiry may have no effect": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.advance(10 * time.Second)
			h.delete(s1)
			h.receive(2, s1)
		},
		"a delete with a stale handle may have no effect": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.restarted()
			h.advance(time.Second)
			h.received(h.now, h.now, []delivery{{s1, "id-" + s1.String(), "newer", 1, true}})
			h.delete(s1)
			h.advance(10 * time.Second)
			h.receive(2, s1)
		},
		"a receive that overlaps the delete may return the message": func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			requestedAt := h.now
			h.restarted()
			h.delete(s1)
			h.received(requestedAt, h.now, []delivery{{s1, "id-" + s1.String(), "x", 1, true}})
		},
		"a group in one batch": func(h *history) {
			h.send(f1)
			h.send(f2)
			h.receive(1, f1, f2)
			h.delete(f1)
			h.delete(f2)
		},
		"a lost send leaves a gap in its group": func(h *history) {
			h.send(f1)
			h.sending(f2)
			h.restarted()
			h.send(f3)
			h.receive(1, f1, f3)
			h.delete(f1)
			h.delete(f3)
		},
		"a send retried with the same deduplication ID": func(h *history) {
			h.sending(f1)
			h.restarted()
			h.send(f1)
			h.receive(1, f1)
			h.delete(f1)
		},
	}
}

// invalidHistory is a test case whose history must fail the checks. The want field is a substring of the expected
// violation.
type invalidHistory struct {
	build func(h *history)
	want  string
}

func TestCheckerRejectsInvalidHistories(t *testing.T) {
	cases := invalidContentHistories()
	maps.Copy(cases, invalidLeaseHistories())
	for name, f := range cases {
		t.Run(name, func(t *testing.T) {
			h := newHistory()
			f.build(h)
			v := h.finish()
			if len(v) == 0 || !strings.Contains(strings.Join(v, "\n"), f.want) {
				t.Errorf("violations %q do not contain %q", v, f.want)
			}
		})
	}
}

// invalidContentHistories covers messages that are lost, altered, or delivered again after being deleted.
func invalidContentHistories() map[string]invalidHistory {
	s1, f1 := key{"s", 0, 1}, key{"f", 0, 1}
	return map[string]invalidHistory{
		"lost":               {func(h *history) { h.send(s1) }, "acknowledged, but never arrived"},
		"lost after a lease": {func(h *history) { h.send(s1); h.receive(1, s1) }, "is missing from the final drain"},
		"never sent":         {func(h *history) { h.receive(1, s1) }, "never sent"},
		"altered body": {func(h *history) {
			h.send(s1)
			h.received(h.now, h.now, []delivery{{s1, "id-" + s1.String(), "h", 1, false}})
			h.delete(s1)
		}, "altered body"},
		"another id": {func(h *history) {
			h.send(s1)
			h.received(h.now, h.now, []delivery{{s1, "other", "h", 1, true}})
			h.delete(s1)
		}, "arrived with id other"},
		"two ids of an unacknowledged send": {func(h *history) {
			h.sending(s1)
			h.receive(1, s1)
			h.advance(20 * time.Second)
			h.received(h.now, h.now, []delivery{{s1, "other", "h", 2, true}})
			h.delete(s1)
		}, "but previously with id"},
		"stored twice by a repeated send": {func(h *history) {
			h.sending(f1)
			h.receive(1, f1)
			h.sent(f1, "other")
			h.delete(f1)
		}, "acknowledged with id other, but arrived"},
		"redelivered after delete": {func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.delete(s1)
			h.restarted()
			h.advance(20 * time.Second)
			h.receive(2, s1)
		}, "arrived after its delete was acknowledged"},
		"redelivered after a delete with a pre-crash handle": {func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.restarted()
			h.delete(s1)
			h.advance(20 * time.Second)
			h.receive(2, s1)
		}, "arrived after its delete was acknowledged"},
		"valid handle rejected": {func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.restarted()
			h.deleting(s1)
			h.deleteRejected(s1, s1.String(), h.now, errRejected)
		}, "with a valid handle was rejected"},
	}
}

// invalidLeaseHistories covers violations of leases, receive counts and FIFO order.
func invalidLeaseHistories() map[string]invalidHistory {
	s1 := key{"s", 0, 1}
	f1, f2, f3, g1 := key{"f", 0, 1}, key{"f", 0, 2}, key{"f", 0, 3}, key{"f", 1, 1}
	return map[string]invalidHistory{
		"leased twice": {func(h *history) {
			h.send(s1)
			h.receive(1, s1)
			h.receive(2, s1)
			h.delete(s1)
		}, "arrived again while it was leased"},
		"a FIFO lease forgotten in a crash": {func(h *history) {
			h.send(f1)
			h.receive(1, f1)
			h.restarted()
			h.receive(2, f1)
			h.delete(f1)
		}, "arrived again while it was leased"},
		"a FIFO count forgotten in a crash": {func(h *history) {
			h.send(f1)
			h.receive(1, f1)
			h.restarted()
			h.advance(20 * time.Second)
			h.receive(1, f1)
			h.delete(f1)
		}, "receive count 1, after 1"},
		"receive count decreases": {func(h *history) {
			h.send(s1)
			h.receive(3, s1)
			h.advance(20 * time.Second)
			h.receive(2, s1)
			h.delete(s1)
		}, "receive count 2, after 3"},
		"two batches in flight in one group": {func(h *history) {
			h.send(f1)
			h.send(f2)
			h.receive(1, f1)
			h.receive(1, f2)
			h.delete(f1)
			h.delete(f2)
		}, "neither deleted nor in the same batch"},
		"a group out of order in one batch": {func(h *history) {
			h.send(f1)
			h.send(f2)
			h.receive(1, f2, f1)
			h.delete(f1)
			h.delete(f2)
		}, "after f/0/2 in one batch"},
		"a skipped FIFO message arrives late": {func(h *history) {
			h.send(f1)
			h.sending(f2)
			h.send(f3)
			h.receive(1, f1, f3)
			h.delete(f1)
			h.delete(f3)
			h.receive(1, f2)
			h.delete(f2)
		}, "arrived after f/0/3 of the same group"},
		"unexpected response": {func(h *history) { h.send(g1); h.receive(1, g1); h.delete(g1); h.errorf("status %d", 500) }, "status 500"},
	}
}
