package history

import (
	"bytes"
	"cmp"
	"encoding/json"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// Queue names and visibility timeout for the hand-written histories in this file. The tests pass those histories to the
// Violations function, to check that it accepts the valid ones and rejects the invalid ones.
const (
	plainQueue     = "q"
	groupQueue     = "q.fifo"
	syntheticLease = 10 * time.Second
)

// historyBuilder builds a synthetic history of client operations. Its clock advances by 100 ms whenever an operation
// starts or returns.
type historyBuilder struct {
	now       int64
	sequences map[string]uint64 // FIFO sequence number of each message, assigned when a client first sees it
	ops       []Op
}

func (h *historyBuilder) tick() int64 {
	h.now += int64(100 * time.Millisecond)
	return h.now
}

func (h *historyBuilder) advance(d time.Duration) { h.now += int64(d) }

// do appends an operation that starts after all earlier operations have returned.
func (h *historyBuilder) do(o Op) *historyBuilder {
	o.Outcome = cmp.Or(o.Outcome, OK)
	o.Call, o.Return = h.tick(), h.tick()
	h.ops = append(h.ops, o)
	return h
}

// during simulates concurrent requests. It keeps the most recently added operation in progress while f runs. That
// operation then overlaps every operation that f adds.
func (h *historyBuilder) during(f func()) {
	i := len(h.ops) - 1
	f()
	h.ops[i].Return = h.tick()
}

func (h *historyBuilder) send(id string, o ...Outcome) *historyBuilder {
	return h.do(Op{Kind: Send, Queue: plainQueue, ID: id, MessageID: "m-" + id, Outcome: cmp.Or(o...)})
}

func (h *historyBuilder) receive(id, receipt string) *historyBuilder {
	return h.do(Op{Kind: Receive, Queue: plainQueue, ID: id, MessageID: "m-" + id, Receipt: receipt, Visibility: syntheticLease})
}

func (h *historyBuilder) delete(id, receipt string, o ...Outcome) *historyBuilder {
	return h.do(Op{Kind: Delete, Queue: plainQueue, ID: id, Receipt: receipt, Outcome: cmp.Or(o...)})
}

// fifo changes the most recently added operation so that it targets message group "g" of the FIFO queue.
func (h *historyBuilder) fifo() *historyBuilder {
	o := &h.ops[len(h.ops)-1]
	o.Queue = groupQueue
	if o.ID != "" {
		o.Group = "g"
	}
	if o.Kind == Delete || o.Outcome != OK {
		return h
	}
	if h.sequences == nil {
		h.sequences = make(map[string]uint64)
	}
	if h.sequences[o.ID] == 0 {
		h.sequences[o.ID] = uint64(len(h.sequences) + 1)
	}
	o.Sequence = h.sequences[o.ID]
	return h
}

func (h *historyBuilder) lostReceive() *historyBuilder {
	return h.do(Op{Kind: Receive, Queue: plainQueue, Outcome: Unknown})
}

func (h *historyBuilder) fault() *historyBuilder { return h.do(Op{Kind: Fault}) }

func (h *historyBuilder) claim(node string, epoch uint64) *historyBuilder {
	return h.do(Op{Kind: Claim, Node: node, Epoch: epoch})
}

func (h *historyBuilder) last() *Op { return &h.ops[len(h.ops)-1] }

func TestChecksAcceptValidHistories(t *testing.T) {
	cases := validHistories()
	maps.Copy(cases, validFIFOHistories())
	for name, build := range cases {
		t.Run(name, func(t *testing.T) {
			h := new(historyBuilder)
			build(h)
			if v := Violations(h.ops); len(v) > 0 {
				t.Errorf("a valid history produced violations: %q", v)
			}
		})
	}
}

func validHistories() map[string]func(h *historyBuilder) {
	return map[string]func(h *historyBuilder){
		"nothing":                          func(*historyBuilder) {},
		"send, receive, delete":            func(h *historyBuilder) { h.send("a").receive("a", "1").delete("a", "1") },
		"unacknowledged send is lost":      func(h *historyBuilder) { h.send("a", Unknown) },
		"unacknowledged send takes effect": func(h *historyBuilder) { h.send("a", Unknown).receive("a", "1").delete("a", "1") },
		"unacknowledged send takes effect late": func(h *historyBuilder) {
			h.send("a", Unknown).advance(time.Hour)
			h.receive("a", "1").delete("a", "1")
		},
		"a failed send":                      func(h *historyBuilder) { h.send("a", Failed) },
		"a receive that waits for the send":  func(h *historyBuilder) { h.receive("a", "1").during(func() { h.send("a") }); h.delete("a", "1") },
		"received before the send returns":   func(h *historyBuilder) { h.send("a").during(func() { h.receive("a", "1") }); h.delete("a", "1") },
		"unacknowledged delete takes effect": func(h *historyBuilder) { h.send("a").receive("a", "1").delete("a", "1", Unknown) },
		"repeated delete":                    func(h *historyBuilder) { h.send("a").receive("a", "1").delete("a", "1").delete("a", "1") },
		"receive overlaps the delete":        func(h *historyBuilder) { h.send("a").receive("a", "1").during(func() { h.delete("a", "1") }) },
		"standard queue reorders messages": func(h *historyBuilder) {
			h.send("a").send("b").receive("b", "2").receive("a", "1").delete("a", "1").delete("b", "2")
		},
		"increasing epochs":                  func(h *historyBuilder) { h.claim("a", 1).claim("a", 1).claim("b", 2).claim("a", 3) },
		"resumed node reports a stale epoch": func(h *historyBuilder) { h.claim("a", 1).claim("b", 2).claim("a", 1) },
		"redelivery after the lease": func(h *historyBuilder) {
			h.send("a").receive("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		},
		"unacknowledged delete has no effect": func(h *historyBuilder) {
			h.send("a").receive("a", "1").delete("a", "1", Unknown).advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		},
		"an old receipt does nothing": func(h *historyBuilder) {
			h.send("a").receive("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "1").advance(syntheticLease)
			h.receive("a", "3").delete("a", "3")
		},
		"delete after lease expiry may have no effect": func(h *historyBuilder) {
			h.send("a").receive("a", "1").advance(syntheticLease)
			h.lostReceive().delete("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		},
		"an old receipt works after a fault": func(h *historyBuilder) {
			h.send("a").receive("a", "1").fault().receive("a", "2").delete("a", "1")
		},
		"lease lost in a fault": func(h *historyBuilder) { h.send("a").receive("a", "1").fault().receive("a", "2").delete("a", "2") },
		"a receipt survives a fault": func(h *historyBuilder) {
			h.send("a").receive("a", "1").fault().delete("a", "1")
		},
		"receipt superseded by a receive whose response was lost": func(h *historyBuilder) {
			h.send("a").receive("a", "1").fault().lostReceive().delete("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		},
	}
}

func validFIFOHistories() map[string]func(h *historyBuilder) {
	return map[string]func(h *historyBuilder){
		"a group in order": func(h *historyBuilder) {
			h.send("a").fifo().send("b").fifo()
			h.receive("a", "1").fifo().delete("a", "1").fifo().receive("b", "2").fifo().delete("b", "2").fifo()
		},
		"concurrent sends may be ordered either way": func(h *historyBuilder) {
			h.send("a").fifo().during(func() { h.send("b").fifo() })
			h.sequences["a"], h.sequences["b"] = 2, 1
			h.ops[0].Sequence, h.ops[1].Sequence = 2, 1
			h.receive("b", "1").fifo().delete("b", "1").fifo().receive("a", "2").fifo().delete("a", "2").fifo()
		},
		"lost unacknowledged send does not block its group": func(h *historyBuilder) {
			h.send("a").fifo().send("b", Unknown).fifo().send("c").fifo()
			h.receive("a", "1").fifo().delete("a", "1").fifo().receive("c", "2").fifo().delete("c", "2").fifo()
		},
		"unacknowledged FIFO send is stored late": func(h *historyBuilder) {
			h.send("b", Unknown).fifo().send("c").fifo()
			h.receive("c", "2").fifo().delete("c", "2").fifo().receive("b", "1").fifo().delete("b", "1").fifo()
		},
		"group head is redelivered after lease expiry": func(h *historyBuilder) {
			h.send("a").fifo().send("b").fifo().receive("a", "1").fifo().fault().advance(syntheticLease)
			h.receive("a", "2").fifo().delete("a", "1", Failed).fifo().last().Rejection = expiredReceipt
			h.delete("a", "2").fifo().receive("b", "3").fifo().delete("b", "3").fifo()
		},
		"unacknowledged delete unblocks the group": func(h *historyBuilder) {
			h.send("a").fifo().send("b").fifo().receive("a", "1").fifo().delete("a", "1", Unknown).fifo()
			h.receive("b", "2").fifo().delete("b", "2").fifo()
		},
		"stale receipt for a deleted message": func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().advance(syntheticLease)
			h.receive("a", "2").fifo().delete("a", "2").fifo().delete("a", "1").fifo()
		},
	}
}

// invalidHistory is a test case whose history must fail the checks. The want field is a substring of the expected
// violation.
type invalidHistory struct {
	build func(h *historyBuilder)
	want  string
}

func TestChecksRejectInvalidHistories(t *testing.T) {
	cases := invalidHistories()
	maps.Copy(cases, invalidFIFOHistories())
	maps.Copy(cases, invalidEpochHistories())
	for name, f := range cases {
		t.Run(name, func(t *testing.T) {
			h := new(historyBuilder)
			f.build(h)
			if v := Violations(h.ops); !strings.Contains(strings.Join(v, "\n"), f.want) {
				t.Errorf("violations %q do not contain %q", v, f.want)
			}
		})
	}
}

const notLinearizable = "history is not linearizable for "

func invalidHistories() map[string]invalidHistory {
	return map[string]invalidHistory{
		"lost":                       {func(h *historyBuilder) { h.send("a") }, "lost: never received"},
		"lost after a lease":         {func(h *historyBuilder) { h.send("a").receive("a", "1") }, "lost: not deleted"},
		"lost after a failed delete": {func(h *historyBuilder) { h.send("a").receive("a", "1").delete("a", "1", Failed) }, "lost: not deleted"},
		"lost after a delete with a stale receipt": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "1")
		}, "lost: not deleted"},
		"never sent":          {func(h *historyBuilder) { h.receive("a", "1").delete("a", "1") }, "received before it was sent"},
		"a failed send works": {func(h *historyBuilder) { h.send("a", Failed).receive("a", "1").delete("a", "1") }, "received before it was sent"},
		"received too early":  {func(h *historyBuilder) { h.receive("a", "1").send("a").delete("a", "1") }, notLinearizable + "a"},
		"redelivered after delete": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").delete("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		}, "received after its delete"},
		"redelivered after an ACK": {func(h *historyBuilder) {
			h.send("a").receive("a", "1")
			h.last().Visibility, h.last().Session = 0, true
			h.delete("a", "1").receive("a", "2").delete("a", "2")
		}, "received after its delete"},
		"redelivered after delete (model check)": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").delete("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		}, notLinearizable + "a"},
		"redelivered after delete and a fault": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").delete("a", "1").fault().receive("a", "2").delete("a", "2")
		}, "received after its delete"},
		"receipt from before a fault is ignored": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").fault().delete("a", "1").advance(syntheticLease)
			h.receive("a", "2").delete("a", "2")
		}, "received after its delete"},
		"leased twice": {func(h *historyBuilder) { h.send("a").receive("a", "1").receive("a", "2").delete("a", "2") }, notLinearizable + "a"},
		"leased twice later": {func(h *historyBuilder) {
			h.fault().send("a").receive("a", "1").receive("a", "2").delete("a", "2").fault()
		}, notLinearizable + "a"},
		"one receipt twice": {func(h *historyBuilder) {
			h.send("a").send("b").receive("a", "1").receive("b", "1").delete("a", "1").delete("b", "1")
		}, "duplicate receipt"},
		"valid receipt is rejected": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").fault().delete("a", "1", Failed).last().Rejection = expiredReceipt
		}, "receipt of an active lease was rejected"},
		"stored twice": {func(h *historyBuilder) {
			h.send("a").receive("a", "1").delete("a", "1").receive("a", "2").last().MessageID = "other"
			h.delete("a", "2")
		}, "send was stored twice"},
		"unacknowledged send is stored twice": {func(h *historyBuilder) {
			h.send("a", Unknown).last().MessageID = ""
			h.receive("a", "1").receive("a", "2").last().MessageID = "other"
		}, "send was stored twice"},
		"a send is refused":                         {func(h *historyBuilder) { h.send("a", Failed).last().Rejection = "no such queue" }, "unexpected rejection: "},
		"standard queue rejects an expired receipt": {func(h *historyBuilder) { h.delete("a", "1", Failed).last().Rejection = expiredReceipt }, "unexpected rejection: "},
	}
}

func invalidFIFOHistories() map[string]invalidHistory {
	two := func(h *historyBuilder) *historyBuilder { return h.send("a").fifo().send("b").fifo() }
	return map[string]invalidHistory{
		"group out of order": {func(h *historyBuilder) {
			two(h).receive("b", "1").fifo().delete("b", "1").fifo().receive("a", "2").fifo().delete("a", "2").fifo()
		}, notLinearizable + "g"},
		"group out of order before any delete": {func(h *historyBuilder) {
			two(h).receive("b", "1").fifo().advance(syntheticLease)
			h.receive("a", "2").fifo().delete("a", "2").fifo().receive("b", "3").fifo().delete("b", "3").fifo()
		}, notLinearizable + "g"},
		"two messages in flight in one group": {func(h *historyBuilder) {
			two(h).receive("a", "1").fifo().receive("b", "2").fifo().delete("a", "1").fifo().delete("b", "2").fifo()
		}, notLinearizable + "g"},
		"the head leased twice": {func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().receive("a", "2").fifo().delete("a", "2").fifo()
		}, notLinearizable + "g"},
		"FIFO lease lost in a fault": {func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().fault().receive("a", "2").fifo().delete("a", "2").fifo()
		}, notLinearizable + "g"},
		"FIFO message lost": {func(h *historyBuilder) {
			two(h).receive("b", "2").fifo().delete("b", "2").fifo()
		}, notLinearizable + "g"},
		"stale receipt is accepted": {func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().advance(syntheticLease)
			h.receive("a", "2").fifo().delete("a", "1").fifo()
		}, "stale receipt was accepted"},
		"stale receipt is accepted (model check)": {func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().advance(syntheticLease)
			h.receive("a", "2").fifo().delete("a", "1").fifo()
		}, notLinearizable + "g"},
		"a group's message redelivered after delete": {func(h *historyBuilder) {
			h.send("a").fifo().receive("a", "1").fifo().delete("a", "1").fifo().receive("a", "2").fifo().delete("a", "2").fifo()
		}, "received after its delete"},
	}
}

func invalidEpochHistories() map[string]invalidHistory {
	return map[string]invalidHistory{
		"two primaries": {func(h *historyBuilder) { h.claim("a", 1).claim("b", 1) }, "two primaries in one epoch"},
		"sequence number reused": {func(h *historyBuilder) {
			h.send("a").fifo().send("b").fifo().last().Sequence = 1
		}, "duplicate sequence number"},
		"a deposed primary acknowledges": {func(h *historyBuilder) {
			h.send("a").fifo().last().Sequence = 2<<40 + 1
			h.send("b").fifo().last().Sequence = 1<<40 + 99
		}, "sequence number decreased"},
	}
}

// TestHistoryFileRoundTrip writes a history to a file and reads it back.
func TestHistoryFileRoundTrip(t *testing.T) {
	h := new(historyBuilder).send("a").receive("a", "1")
	path := filepath.Join(t.TempDir(), "history.jsonl")
	if err := writeOps(path, h.ops); err != nil {
		t.Fatal(err)
	}
	if got, err := readOps(path); err != nil || !slices.Equal(got, h.ops) {
		t.Errorf("read back %v, error %v; want %v", got, err, h.ops)
	}
}

// TestChecksScale runs the history checks on a generated history that is as large as the history of a real
// cluster test. The complete history must pass the checks. With one send or delete removed, it must fail them.
func TestChecksScale(t *testing.T) {
	r := harness.NewRand(t)
	ops := simulate(r, 8, 40)
	if v := Violations(ops); len(v) > 0 {
		t.Fatalf("%d violations in a valid history of %d operations; first: %s", len(v), len(ops), v[0])
	}
	// Removing a delete from the history must be reported as message loss. Removing a send must be reported
	// as the delivery of a message that was never sent.
	for _, kind := range []Kind{Delete, Send} {
		i := r.IntN(len(ops))
		for ops[i].Kind != kind {
			i = (i + 1) % len(ops)
		}
		if v := Violations(slices.Delete(slices.Clone(ops), i, i+1)); len(v) == 0 {
			t.Errorf("the history still passed the checks after operation %v was removed, want a violation", &ops[i])
		}
	}
}

// simulate generates the history of a correct FIFO queue with concurrent clients. The history is deliberately hard to
// check: sends overlap in time, and the receives that reveal their order come much later.
func simulate(r *rand.Rand, groups, messages int) (ops []Op) {
	for g := range groups {
		clock := int64(g)
		at := func(o Op) {
			o.Outcome, o.Group, o.Queue = OK, "g"+strconv.Itoa(g), groupQueue
			// The operation takes effect at the new clock value. Its request is sent a random time before that, and its
			// response arrives a random time after.
			clock += 10
			o.Call, o.Return = clock-r.Int64N(30), clock+r.Int64N(30)
			ops = append(ops, o)
		}
		id := func(m int) string { return strconv.Itoa(g) + "-" + strconv.Itoa(m) }
		sequence := func(m int) uint64 { return uint64(m*groups + g + 1) }
		for m := range messages {
			at(Op{Kind: Send, ID: id(m), MessageID: id(m), Sequence: sequence(m)})
		}
		for m := range messages {
			at(Op{Kind: Receive, ID: id(m), MessageID: id(m), Sequence: sequence(m), Receipt: id(m), Visibility: time.Hour})
			at(Op{Kind: Delete, ID: id(m), Receipt: id(m)})
		}
	}
	return ops
}

// readOps reads a history file written by writeOps.
func readOps(path string) ([]Op, error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	var ops []Op
	for d := json.NewDecoder(bytes.NewReader(b)); ; {
		var o Op
		if err := d.Decode(&o); err == io.EOF {
			return ops, nil
		} else if err != nil {
			return nil, err
		}
		ops = append(ops, o)
	}
}
