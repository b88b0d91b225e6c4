package core_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// deadLetters puts four messages in queue "dead":
//   - "a" and "c" are dead-lettered from queue "from".
//   - "b" is dead-lettered from a queue that is then deleted.
//   - "stray" is sent directly.
func deadLetters(t *testing.T, n *node, kind settings.QueueKind) {
	t.Helper()
	send := func(queue, body string) {
		m := core.Message{Body: []byte(body), DedupID: body}
		if kind == settings.KindFIFO {
			m.Group = "of " + body
		}
		if _, err := n.client.Publish(t.Context(), queue, []core.Message{m}, nil); err != nil {
			t.Fatal(err)
		}
	}
	cfg := settings.DefaultQueueConfig(kind)
	for _, name := range []string{"dead", "from", "gone"} {
		if _, _, err := n.client.Declare(t.Context(), name, cfg); err != nil {
			t.Fatal(err)
		}
		cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 1}
	}
	reject := func(queue, body string) {
		send(queue, body)
		got, err := n.client.Receive(t.Context(), queue, core.ReceiveOptions{Max: 1}, nil)
		if err != nil || len(got) != 1 {
			t.Fatal(got, err)
		}
		errs, err := n.client.Settle(t.Context(), queue, []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleDeadLetter}}, nil)
		if err != nil || errs[0] != nil {
			t.Fatal(errs, err)
		}
	}
	reject("from", "a")
	send("dead", "stray")
	reject("gone", "b")
	reject("from", "c")
	if err := n.client.Delete(t.Context(), "gone"); err != nil {
		t.Fatal(err)
	}
}

// readyIn receives all ready messages and checks that each is a first delivery.
func readyIn(t *testing.T, n *node, queue string) []string {
	t.Helper()
	var list []string
	for {
		got, err := n.client.Receive(t.Context(), queue, core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if len(got) == 0 {
			slices.Sort(list)
			return list
		}
		for i := range got {
			if st := got[i].State; st.Receives != 1 || st.FirstReceived != n.engine.Now() {
				t.Errorf("%s is not a first delivery: %+v", got[i].Body, st)
			}
			list = append(list, string(got[i].Body))
		}
	}
}

// A move task without a destination returns each message to the queue it was dead-lettered from. A message that has no
// such queue is unroutable.
//
// With SkipUnroutable, the task leaves unroutable messages in place. Consumers must be able to receive them once the
// task ends, even after a crash.
func TestMoveSkipsUnroutableMessages(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO} {
		for _, crash := range []bool{false, true} {
			t.Run(fmt.Sprintf("kind=%d/crash=%t", kind, crash), func(t *testing.T) {
				onNode(t, new(node), func(t *testing.T, n *node) {
					deadLetters(t, n, kind)
					mustStartMove(t, n, core.MoveOptions{Source: "dead", SkipUnroutable: true})
					synctest.Wait()
					if task := newestMove(t, n, "dead"); task.State != core.MoveCompleted || task.Moved != 2 || task.ToMove != 4 {
						t.Errorf("the task is %+v, want it completed with 2 of 4 messages moved", task)
					}
					if crash {
						n.crash()
					}
					if got := readyIn(t, n, "from"); fmt.Sprint(got) != "[a c]" {
						t.Errorf("moved messages = %v, want [a c]", got)
					}
					if got := readyIn(t, n, "dead"); fmt.Sprint(got) != "[b stray]" {
						t.Errorf("remaining messages = %v, want [b stray]", got)
					}
				})
			})
		}
	}
}

// Without SkipUnroutable, a move task fails at the first message that has no queue to return to.
func TestMoveFailsOnUnroutableMessage(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		deadLetters(t, n, settings.KindStandard)
		mustStartMove(t, n, core.MoveOptions{Source: "dead"})
		synctest.Wait()
		if task := newestMove(t, n, "dead"); task.State != core.MoveFailed || task.Failure != core.MoveFailureNoOrigin || task.Moved != 1 {
			t.Errorf("the task is %+v, want MoveFailureNoOrigin after 1 move", task)
		}
	})
}

// A move task counts each skipped message once, however many there are and however long it runs.
func TestMoveCountsSkippedMessages(t *testing.T) {
	for _, c := range []struct {
		unroutable, letters, rate int
	}{{10_001, 0, 0}, {1000, 400, 1}} {
		onNode(t, new(node), func(t *testing.T, n *node) {
			deadLetters(t, n, settings.KindStandard)
			for _, queue := range []struct {
				name string
				n    int
			}{{"dead", c.unroutable}, {"from", c.letters}} {
				for i := 0; i < queue.n; i += 100 {
					if _, err := n.client.Publish(t.Context(), queue.name, numbered(i, min(100, queue.n-i)), nil); err != nil {
						t.Fatal(err)
					}
				}
			}
			for range c.letters / 100 {
				got, err := n.client.Receive(t.Context(), "from", core.ReceiveOptions{Max: 100}, nil)
				if err != nil {
					t.Fatal(err)
				}
				var settle []core.Settlement
				for i := range got {
					settle = append(settle, core.Settlement{Receipt: got[i].Receipt, Action: core.SettleDeadLetter})
				}
				if _, err := n.client.Settle(t.Context(), "from", settle, nil); err != nil {
					t.Fatal(err)
				}
			}
			mustStartMove(t, n, core.MoveOptions{Source: "dead", Rate: c.rate, SkipUnroutable: true})
			time.Sleep(time.Duration(c.letters+60) * time.Second)
			if task := newestMove(t, n, "dead"); task.State != core.MoveCompleted || task.Moved != int64(c.letters+2) || task.Skipped != int64(c.unroutable+2) {
				t.Errorf("with %d unroutable messages, the task has the wrong state or count: %+v", c.unroutable, task)
			}
		})
	}
}
