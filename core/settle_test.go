package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// settleCase is a session that consumes from a queue named "src".
type settleCase struct {
	*testing.T
	n     *node
	kind  settings.QueueKind
	inTx  bool // settle with Tx.SettleHeld instead of Client.Settle
	owner *core.Owner
}

// forEachSettleCase runs f for each kind of queue, with and without transactions.
func forEachSettleCase(t *testing.T, cfg settings.QueueConfig, f func(c *settleCase)) {
	for kind, name := range []string{"standard", "fifo", "priority", "memory"} {
		for _, inTx := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/tx=%v", name, inTx), func(t *testing.T) {
				onNode(t, &node{}, func(t *testing.T, n *node) {
					c := &settleCase{T: t, n: n, kind: settings.QueueKind(kind), inTx: inTx, owner: n.client.NewOwner()}
					cfg.Kind = c.kind
					var err error
					if c.kind == settings.KindMemory {
						_, err = n.client.DeclareMemory("src", cfg, c.owner, nil)
					} else {
						_, _, err = n.client.Declare(t.Context(), "src", cfg)
					}
					c.must(err)
					f(c)
				})
			})
		}
	}
}

func (c *settleCase) must(err error) {
	c.Helper()
	if err != nil {
		c.Fatal(err)
	}
}

func (c *settleCase) send(m core.Message) {
	c.Helper()
	m.Group, m.DedupID = "g", core.NewMessageID().String()
	_, err := c.n.client.Publish(c.Context(), "src", []core.Message{m}, nil)
	c.must(err)
}

// receive takes all ready messages, and checks their number.
func (c *settleCase) receive(queue string, want int) []core.Delivery {
	c.Helper()
	var got []core.Delivery
	var err error
	for before := -1; err == nil && len(got) > before; { // a receive stops early if it would have to read storage
		before = len(got)
		got, err = c.n.client.Receive(c.Context(), queue, core.ReceiveOptions{Max: 10, Owner: c.owner}, got)
	}
	if err != nil || len(got) != want {
		c.Fatalf("queue %s delivered %d messages (error %v), want %d", queue, len(got), err, want)
	}
	return got
}

// settle applies one action to each delivery, in a single commit.
func (c *settleCase) settle(queue string, got []core.Delivery, actions ...core.SettleAction) {
	c.Helper()
	var batch []core.Settlement
	for i, a := range actions {
		batch = append(batch, core.Settlement{Receipt: got[i].Receipt, Action: a, Fallback: "fallback", Cause: "boom\n" + queue})
	}
	if !c.inTx {
		errs, err := c.n.client.Settle(c.Context(), queue, batch, nil)
		c.must(errors.Join(append(errs, err)...))
		return
	}
	tx := c.n.client.Begin()
	for _, s := range batch {
		c.must(tx.SettleHeld(queue, s))
	}
	_, err := tx.Commit(c.Context())
	c.must(err)
}

// restart restarts the engine, cleanly or with a crash, and starts a new session.
func (c *settleCase) restart(crash bool) {
	if crash {
		c.n.crash()
	} else {
		c.n.close()
		c.n.open()
	}
	c.owner = c.n.client.NewOwner()
}

// named returns the name of a dead-letter queue for the kind of "src".
func (c *settleCase) named(base string) string {
	if c.kind == settings.KindFIFO {
		return base + ".fifo"
	}
	return base
}

func (c *settleCase) wantDiscarded(reason discard.Reason, want int64) {
	c.Helper()
	if got := c.n.engine.Discarded(reason); got != want {
		c.Errorf("discarded %d messages as %v, want %d", got, reason, want)
	}
}

func (c *settleCase) wantNoQueue(name string) {
	c.Helper()
	if _, err := c.n.client.Queue(c.Context(), name); !errors.Is(err, core.ErrNoQueue) {
		c.Errorf("looking up queue %s returned %v, want ErrNoQueue", name, err)
	}
}

func (c *settleCase) wantReceives(got []core.Delivery, receives uint32, redelivered bool) {
	c.Helper()
	if d := got[0]; d.State.Receives != receives || d.Redelivered != redelivered {
		c.Fatalf("receives = %d, redelivered = %v; want %d, %v", d.State.Receives, d.Redelivered, receives, redelivered)
	}
}

func failureCauses(d *core.Delivery) (causes string) {
	d.Attributes(func(a core.Attribute) bool {
		if a.Name == message.HeaderFailureCause {
			causes += string(a.Value)
		}
		return true
	})
	return causes
}

func TestUnseenUndoesDelivery(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
		c.send(text("a"))
		c.send(text("b"))
		for _, pause := range []time.Duration{0, time.Second, 0} { // the pause lets the delivery record be written
			got := c.receive("src", 2)
			c.wantReceives(got, 1, false)
			if string(got[0].Body) != "a" {
				c.Fatalf("first message is %q, want a", got[0].Body)
			}
			time.Sleep(pause)
			c.settle("src", got, core.SettleUnseen, core.SettleUnseen)
		}
		if c.kind != settings.KindMemory {
			c.restart(false)
		}
		c.settle("src", c.receive("src", 2), core.SettleRelease, core.SettleUnseen)
		for range 2 {
			got := c.receive("src", 2)
			c.wantReceives(got, 2, true)
			c.wantReceives(got[1:], 1, false)
			c.settle("src", got, core.SettleUnseen, core.SettleUnseen)
		}
	})
}

func TestUnseenKeepsRedeliveredFlagOfCrash(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
		if c.kind == settings.KindMemory {
			return
		}
		c.send(text("a"))
		c.settle("src", c.receive("src", 1), core.SettleUnseen)
		c.receive("src", 1) // the crash loses the record of this delivery
		c.restart(true)
		for range 2 {
			got := c.receive("src", 1)
			c.wantReceives(got, 1, true)
			c.settle("src", got, core.SettleUnseen)
		}
	})
}

func TestUnseenIsNotAFailure(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{Redelivery: settings.Redelivery{MaxReceives: 1, DeadLetterQueue: "{queue}-dead"}}, func(c *settleCase) {
		c.send(text("a"))
		for range 3 {
			got, err := c.n.client.Receive(c.Context(), "src", core.ReceiveOptions{Max: 1, Visibility: time.Minute}, nil)
			if err != nil || len(got) != 1 || got[0].State.Failures != 1 {
				c.Fatalf("Receive = %v, %v; want the message on its first attempt", got, err)
			}
			c.settle("src", got, core.SettleUnseen)
		}
	})
}

func TestUnseenMessageStillExpires(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
		c.send(core.Message{TTL: time.Second})
		c.settle("src", c.receive("src", 1), core.SettleUnseen)
		time.Sleep(2 * time.Second)
		c.receive("src", 0)
	})
}

func TestPoisonMovesToFallback(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
		for _, body := range []string{"rejected", "poison", "expired"} {
			c.send(text(body))
		}
		// The fallback must not attract the other messages of the same commit.
		c.settle("src", c.receive("src", 3), core.SettleDeadLetter, core.SettlePoison, core.SettleExpired)
		c.wantDiscarded(discard.Rejected, 1)
		c.wantDiscarded(discard.Expired, 1)
		c.receive("src", 0)
		c.restart(true)
		fallback := c.named("fallback")
		got := c.receive(fallback, 1)
		if d := &got[0]; string(d.Body) != "poison" || d.DeadLetter.Source != "src" || failureCauses(d) != "boom src" {
			c.Fatalf("dead letter has body %q, source %q and cause %q", d.Body, d.DeadLetter.Source, failureCauses(d))
		}
		c.settle(fallback, got, core.SettlePoison)
		c.receive(fallback, 0)
		time.Sleep(11 * time.Second)
		c.settle(fallback, c.receive(fallback, 1), core.SettleRelease)
		if c.kind == settings.KindMemory {
			return
		}
		_, err := c.n.client.StartMove(c.Context(), core.MoveOptions{Source: fallback})
		c.must(err)
		time.Sleep(time.Second)
		c.settle("src", c.receive("src", 1), core.SettlePoison)
		if cause := failureCauses(&c.receive(fallback, 1)[0]); cause != "boom src" {
			c.Errorf("cause after a redrive = %q, want only the latest", cause)
		}
	})
}

func TestPoisonPrefersConfiguredQueue(t *testing.T) {
	policy := settings.Redelivery{MaxReceives: 5, DeadLetterQueue: "{queue}-dead", PersistentOnly: true}
	forEachSettleCase(t, settings.QueueConfig{Redelivery: policy}, func(c *settleCase) {
		c.send(text("a"))
		c.send(core.Message{Attributes: []core.Attribute{{Kind: core.AttributeProperty, Name: message.PropertyQoS, Value: []byte("0")}}})
		c.settle("src", c.receive("src", 2), core.SettlePoison, core.SettlePoison)
		c.wantDiscarded(discard.Rejected, 1)
		c.wantNoQueue(c.named("fallback"))
		// A dead letter stays where it is, so that it can still be redriven to its source.
		c.settle("src-dead", c.receive("src-dead", 1), core.SettlePoison)
		time.Sleep(11 * time.Second)
		if d := &c.receive("src-dead", 1)[0]; d.DeadLetter.Source != "src" || failureCauses(d) != "boom src" {
			c.Errorf("dead letter has source %q and cause %q", d.DeadLetter.Source, failureCauses(d))
		}
	})
}

func TestPoisonIsKeptWhileFallbackIsUnusable(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
		fallback := c.named("fallback") // a memory queue cannot hold dead letters
		_, err := c.n.client.DeclareMemory(fallback, settings.QueueConfig{Kind: settings.KindMemory}, c.n.client.NewOwner(), nil)
		c.must(err)
		c.send(text("a"))
		c.settle("src", c.receive("src", 1), core.SettlePoison)
		c.receive("src", 0)
		c.must(c.n.client.Delete(c.Context(), fallback))
		time.Sleep(11 * time.Second)
		c.settle("src", c.receive("src", 1), core.SettlePoison)
		c.receive(fallback, 1)
		c.wantDiscarded(discard.Rejected, 0)
	})
}

func TestPoisonKeepsSharedBodyAndShortensCause(t *testing.T) {
	forEachSettleCase(t, settings.QueueConfig{ContentDedup: true}, func(c *settleCase) {
		_, _, err := c.n.client.Declare(c.Context(), "other", settings.QueueConfig{}, core.Binding{Filter: "t"})
		c.must(err)
		for _, queue := range []string{"src", "q"} {
			c.must(c.n.client.Bind(c.Context(), core.Binding{Filter: "t", Queue: queue}))
		}
		body := bytes.Repeat([]byte("x"), 64<<10)
		publishTo(c.T, c.n, core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: body, Group: "g"}}})
		poison := core.Settlement{Receipt: c.receive("src", 1)[0].Receipt, Action: core.SettlePoison, Cause: strings.Repeat("€", 1000)}
		unnamed := poison
		poison.Fallback = "fallback"
		errs, err := c.n.client.Settle(c.Context(), "src", []core.Settlement{unnamed, poison}, nil)
		if err != nil || !errors.Is(errs[0], core.ErrInvalidArgument) || errs[1] != nil {
			c.Fatalf("Settle = %v, %v; want only the settlement without a fallback to fail", errs, err)
		}
		takeBody(c.T, c.n, "q", body, core.SettleDelete)
		takeBody(c.T, c.n, "other", body, core.SettleDelete)
		time.Sleep(time.Minute)
		c.restart(true)
		if d := &c.receive(c.named("fallback"), 1)[0]; !bytes.Equal(d.Body, body) || failureCauses(d) != strings.Repeat("€", 341) {
			c.Errorf("dead letter has a body of %d bytes and a cause of %d bytes", len(d.Body), len(failureCauses(d)))
		}
	})
}

func TestExpiredSettlementFollowsPolicy(t *testing.T) {
	cfg := settings.QueueConfig{Redelivery: settings.Redelivery{MaxReceives: 5, DeadLetterQueue: "{queue}-dead"}}
	forEachSettleCase(t, cfg, func(c *settleCase) {
		c.send(core.Message{TTL: time.Hour})
		c.settle("src", c.receive("src", 1), core.SettleExpired)
		c.wantDiscarded(discard.Expired, 1)
		c.wantNoQueue("src-dead")
		_, err := c.n.client.Configure(c.Context(), "src", func(cfg *settings.QueueConfig) error {
			cfg.ExpiredToDLQ = true
			return nil
		})
		c.must(err)
		c.send(core.Message{TTL: time.Hour})
		c.settle("src", c.receive("src", 1), core.SettleExpired)
		c.wantDiscarded(discard.Expired, 1)
		c.receive("src", 0)
		c.restart(true)
		if d := c.receive("src-dead", 1)[0]; d.DeadLetter.Reason != core.DeadLetterExpired || d.ExpiresAt != 0 {
			c.Errorf("dead letter has reason %v and expiry time %d", d.DeadLetter.Reason, d.ExpiresAt)
		}
	})
}

func TestSettleHeldFailsTransactionIfDeliveryIsLost(t *testing.T) {
	for name, lose := range map[string]func(c *settleCase, got []core.Delivery){
		"deleted":  func(c *settleCase, got []core.Delivery) { c.settle("src", got, core.SettleDelete) },
		"released": func(c *settleCase, got []core.Delivery) { c.settle("src", got, core.SettleRelease) },
		"redelivered": func(c *settleCase, got []core.Delivery) {
			c.settle("src", got, core.SettleUnseen)
			c.receive("src", 1)
		},
		"session ended": func(c *settleCase, _ []core.Delivery) { c.must(c.owner.Release(nil)) },
		"purged":        func(c *settleCase, _ []core.Delivery) { c.must(c.n.client.Purge(c.Context(), "src")) },
		"queue deleted": func(c *settleCase, _ []core.Delivery) { c.must(c.n.client.Delete(c.Context(), "src")) },
		"restarted":     func(c *settleCase, _ []core.Delivery) { c.restart(true) },
	} {
		t.Run(name, func(t *testing.T) {
			forEachSettleCase(t, settings.QueueConfig{}, func(c *settleCase) {
				c.send(text("a"))
				got := c.receive("src", 1)
				lose(c, got)
				tx := c.n.client.Begin()
				c.must(tx.Publish("q", text("reply")))
				c.must(tx.SettleHeld("src", core.Settlement{Receipt: got[0].Receipt}))
				if _, err := tx.Commit(c.Context()); !errors.Is(err, core.ErrNotHeld) {
					c.Errorf("Commit returned %v, want ErrNotHeld", err)
				}
				c.owner = c.n.client.NewOwner()
				c.receive("q", 0)
			})
		})
	}
}

// A memory queue deletes an at-most-once message as it delivers it, and frees its memory. A stored queue must not,
// because the deletion would not be durable.
func TestAtMostOnceReceiveNeedsNoSettlement(t *testing.T) {
	testQuotas(t, func(t *testing.T, n *quotaNode) {
		owner := n.client.NewOwner()
		_, err := n.client.DeclareMemory("memory", settings.DefaultQueueConfig(settings.KindMemory), owner, nil)
		requireOK(t, err)
		_, _, err = n.client.Declare(t.Context(), "stored", settings.DefaultQueueConfig(settings.KindStandard))
		requireOK(t, err)
		for queue, left := range map[string]int64{"memory": 0, "stored": 2} {
			msgs := messagesWithBodies("a", "expired", "b")
			msgs[1].ExpiresAt = 1
			_, err := n.client.Publish(t.Context(), queue, msgs, nil)
			requireOK(t, err)
			got, err := n.client.Receive(t.Context(), queue, core.ReceiveOptions{Max: 9, Owner: owner, AtMostOnce: true}, nil)
			requireOK(t, err)
			if len(got) != 2 || string(got[1].Body) != "b" || got[0].Deleted() != (left == 0) || got[1].Deleted() != (left == 0) {
				t.Errorf("%s: received %+v", queue, got)
			}
			synctest.Wait()
			stats, err := n.client.Stats(t.Context(), queue)
			requireOK(t, err)
			if stats.Messages != left || stats.InFlight != left || left == 0 && stats.Bytes != 0 {
				t.Errorf("%s: got %+v, want %d messages, all in flight", queue, stats, left)
			}
		}
	})
}

func TestOlderReceiptDeletesAMessageThatWasOnlyViewedSince(t *testing.T) {
	for name, c := range map[string]struct {
		later []time.Duration // visibility timeouts of the later receives
		left  int64
	}{
		"viewed twice":       {[]time.Duration{core.Immediately, core.Immediately}, 0},
		"held by another":    {[]time.Duration{core.Immediately, time.Hour}, 1},
		"taken, then viewed": {[]time.Duration{time.Second, core.Immediately}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			onNode(t, &node{}, func(t *testing.T, n *node) {
				client := n.client
				_, _, err := client.Declare(t.Context(), "q", settings.QueueConfig{})
				if err == nil {
					_, err = client.Publish(t.Context(), "q", []core.Message{{Body: []byte("x")}}, nil)
				}
				var got []core.Delivery
				for _, timeout := range append([]time.Duration{time.Second}, c.later...) {
					if err == nil {
						got, err = client.Receive(t.Context(), "q", core.ReceiveOptions{Visibility: timeout}, got)
					}
					time.Sleep(2 * time.Second)
				}
				if err != nil || len(got) != 3 {
					t.Fatalf("received %d messages, %v; want 3", len(got), err)
				}
				if errs, err := client.Settle(t.Context(), "q", []core.Settlement{{Receipt: got[0].Receipt}}, nil); err != nil || errs[0] != nil {
					t.Fatalf("delete: %v, %v", errs, err)
				}
				if stats, err := client.Stats(t.Context(), "q"); err != nil || stats.Messages != c.left {
					t.Errorf("%d messages left, %v; want %d", stats.Messages, err, c.left)
				}
			})
		})
	}
}
