package core_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/internal/wait"
)

// largeBytes is a message size that must wait for the store.
const largeBytes = 200 << 10

// leaseAll receives the given number of messages.
func (n *aclNode) leaseAll(queue string, total int) (all []core.Delivery) {
	n.t.Helper()
	for len(all) < total {
		got, err := n.receive("operator", queue, nil)
		if err != nil || len(got) == 0 {
			n.t.Fatalf("received %d of %d messages from %s (error %v)", len(all), total, queue, err)
		}
		all = append(all, got...)
	}
	return all
}

// settleAll applies s to all deliveries, in one call or one transaction.
func (n *aclNode) settleAll(queue string, all []core.Delivery, s core.Settlement, transacted bool) {
	n.t.Helper()
	c := n.as("operator")
	tx := c.Begin()
	var settlements []core.Settlement
	for _, d := range all {
		s.Receipt = d.Receipt
		settlements = append(settlements, s)
		n.ok(tx.Settle(queue, s))
	}
	if transacted {
		_, err := tx.Commit(context.Background())
		n.ok(err)
		return
	}
	errs, err := c.Settle(context.Background(), queue, settlements, nil)
	n.ok(errors.Join(append(errs, err)...))
}

// withBusyStore runs a test in which large writes wait for the store while busy is set.
func withBusyStore(t *testing.T, test func(t *testing.T, n *aclNode, busy *atomic.Bool)) {
	var busy atomic.Bool
	await := func(cancel <-chan struct{}, _ int) {
		for busy.Load() && wait.For(cancel, 100*time.Millisecond) {
		}
	}
	withUsers(t, func(o *core.Options) { o.AwaitStore = await }, func(t *testing.T, n *aclNode) { test(t, n, &busy) })
}

func (n *aclNode) hasNoRejections() {
	n.t.Helper()
	n.ok(n.db.Records("rejection/", "", func(name string, _ []byte) bool {
		n.t.Errorf("the record %s is left", name)
		return true
	}))
}

func withDeadLetters() settings.QueueConfig {
	return settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 1}}
}

func TestRejectingManyMessagesKeepsCommitsSmall(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	for _, size := range []int{100 << 10, largeBytes} {
		for _, transacted := range []bool{false, true} {
			withUsers(t, nil, func(t *testing.T, n *aclNode) {
				const total = 80
				n.ok(n.declare("ann", "a-q", withDeadLetters()))
				n.sendNumbered("a-q", core.Message{}, total, size)
				held := n.leaseAll("a-q", total)
				synctest.Wait()
				n.gate.seen = func(c *change.Change) {
					bytes := 0
					for _, e := range c.Edits {
						bytes += len(e.Value)
					}
					if bytes > 6<<20 {
						t.Errorf("size %d, transacted %t: one commit has %d bytes", size, transacted, bytes)
					}
				}
				n.settleAll("a-q", held, core.Settlement{Action: core.SettleReject}, transacted)
				n.holds("a-q", 0)
				for i, d := range n.leaseAll("a-dead", total) {
					if d.Body[0] != byte(i) {
						t.Fatalf("dead letter %d is message %d", i, d.Body[0])
					}
				}
				n.hasNoRejections()
			})
		}
	}
}

// An acknowledged rejection is final, although its messages have not moved yet. The restart also shows that a shutdown
// cancels the wait for the store.
func TestRejectionSurvivesRestart(t *testing.T) {
	forEachLane(t, func(t *testing.T, cfg settings.QueueConfig, m core.Message) {
		withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
			n.ok(n.declare("ann", "a-q", cfg))
			n.sendNumbered("a-q", m, 3, largeBytes)
			busy.Store(true)
			held := n.leaseAll("a-q", 3)
			n.settleAll("a-q", held, core.Settlement{Action: core.SettlePoison, Fallback: "poison", Cause: "broken"}, true)
			for range 2 {
				_, _ = n.as("ann").Settle(t.Context(), "a-q", []core.Settlement{
					{Receipt: held[0].Receipt}, {Receipt: held[1].Receipt, Action: core.SettleExtend},
				}, nil)
				time.Sleep(5 * time.Minute)
				if got, err := n.receive("ann", "a-q", nil); len(got) > 0 || err != nil {
					t.Fatalf("received %d rejected messages (error %v)", len(got), err)
				}
				n.holds("a-q", 3)
				n.restart()
			}
			busy.Store(false)
			n.audit()
			name := "poison"
			if cfg.Kind == settings.KindFIFO {
				name += ".fifo"
			}
			for i, d := range n.leaseAll(name, 3) {
				if !bytes.Equal(d.Body, held[i].Body) || d.ID != held[i].ID || d.DeadLetter.Reason != core.DeadLetterRejected || string(d.FailureCause()) != "broken" {
					t.Errorf("dead letter %d has the wrong body or ID, reason %v or cause %q", i, d.DeadLetter.Reason, d.FailureCause())
				}
			}
			n.holds("a-q", 0)
			n.hasNoRejections()
		})
	})
}

// damagedRejections is a Store whose rejection records cannot be decoded.
type damagedRejections struct{ core.Store }

func (s damagedRejections) Record(name string) ([]byte, error) {
	if strings.HasPrefix(name, "rejection/") {
		return []byte{0xff}, nil
	}
	return s.Store.Record(name)
}

func TestDamagedRejectionStillMovesItsMessages(t *testing.T) {
	withUsers(t, func(o *core.Options) { o.Store = damagedRejections{o.Store} }, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", withDeadLetters()))
		n.sendNumbered("a-q", core.Message{}, 2, largeBytes)
		n.settleAll("a-q", n.leaseAll("a-q", 2), core.Settlement{Action: core.SettleReject}, false)
		n.holds("a-dead", 2)
		n.hasNoRejections()
	})
}

// Otherwise every queue with a pending rejection would load a large message at the same time.
func TestResumedRejectionLoadsNothingBeforeItsTurn(t *testing.T) {
	store := new(countingStore)
	tune := func(o *core.Options) {
		store.Store, o.Store = o.Store, store
		o.AwaitStore = func(cancel <-chan struct{}, _ int) { wait.For(cancel, time.Second) }
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", withDeadLetters()))
		n.sendNumbered("a-q", core.Message{}, 2, largeBytes)
		n.settleAll("a-q", n.leaseAll("a-q", 2), core.Settlement{Action: core.SettleReject}, false)
		store.takeReads()
		n.restart()
		synctest.Wait()
		if got := store.takeReads(); got != 0 {
			t.Errorf("read %d messages while the store was busy", got)
		}
		time.Sleep(5 * time.Second)
		n.holds("a-dead", 2)
	})
}

// A consumer of an auto-delete queue can reject a message and unsubscribe at once.
func TestDeleteAndPurgeSpareRejectedMessages(t *testing.T) {
	for _, remove := range []func(*core.Client, context.Context, string) error{(*core.Client).Delete, (*core.Client).Purge} {
		withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
			n.ok(n.declare("ann", "a-q", withDeadLetters()))
			n.sendNumbered("a-q", core.Message{}, 2, largeBytes)
			busy.Store(true)
			n.settleAll("a-q", n.leaseAll("a-q", 2), core.Settlement{Action: core.SettleReject}, false)
			time.AfterFunc(time.Second, n.engine.Drain)
			n.fails(remove(n.as("ann"), t.Context(), "a-q"), core.ErrDraining)
			n.restart()
			time.AfterFunc(time.Second, func() { busy.Store(false) })
			n.ok(remove(n.as("ann"), t.Context(), "a-q"))
			n.holds("a-dead", 2)
			n.hasNoRejections()
		})
	}
}

func TestDeleteAndPurgeSpareMessagesRejectedWhileTheyWait(t *testing.T) {
	slowStore := func(o *core.Options) {
		o.AwaitStore = func(cancel <-chan struct{}, _ int) { wait.For(cancel, time.Second) }
	}
	for _, remove := range []func(*core.Client, context.Context, string) error{(*core.Client).Delete, (*core.Client).Purge} {
		withUsers(t, slowStore, func(t *testing.T, n *aclNode) {
			n.ok(n.declare("ann", "a-q", withDeadLetters()))
			n.sendNumbered("a-q", core.Message{}, 2, largeBytes)
			held := n.leaseAll("a-q", 2)
			n.sendNumbered("a-q", core.Message{}, 1, 10)
			n.settleAll("a-q", held[:1], core.Settlement{Action: core.SettleReject}, false)
			removed := make(chan error, 1)
			go func() { removed <- remove(n.as("ann"), t.Context(), "a-q") }()
			synctest.Wait()
			n.settleAll("a-q", held[1:], core.Settlement{Action: core.SettleReject}, false)
			if got, err := n.receive("ann", "a-q", nil); len(got) > 0 || err != nil {
				t.Errorf("received %d messages (error %v), whose rejection would prolong the wait", len(got), err)
			}
			n.ok(<-removed)
			n.audit()
			n.holds("a-dead", 2)
			n.hasNoRejections()
		})
	}
}

// Large dead letters that wait for the store must neither hold up the receive that found them nor make the queue drop others.
func TestReceiveLeavesLargeDeadLettersToTheBackground(t *testing.T) {
	withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
		cfg := withDeadLetters()
		cfg.MaxBytes, cfg.Overflow = 2*largeBytes, settings.OverflowDropOldest
		n.ok(n.declare("ann", "a-q", cfg))
		n.sendNumbered("a-q", core.Message{}, 2, largeBytes)
		n.settleAll("a-q", n.leaseAll("a-q", 2), core.Settlement{Action: core.SettleRelease}, false)
		busy.Store(true)
		_, err := n.receive("ann", "a-q", nil)
		n.ok(err)
		n.sendNumbered("a-q", core.Message{}, 5, 100)
		n.holds("a-dead", 0)
		n.leaseAll("a-q", 5)
		busy.Store(false)
		n.audit()
		n.holds("a-dead", 2)
	})
}

func TestShutdownCancelsWaitsForTheStore(t *testing.T) {
	withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
		cfg := withDeadLetters()
		cfg.ExpiredToDLQ = true
		for _, name := range []string{"a-1", "a-2"} {
			n.ok(n.declare("ann", name, cfg))
			n.sendNumbered(name, core.Message{TTL: time.Second}, 1, largeBytes)
		}
		n.ok(n.declare("ann", "a-moved", settings.QueueConfig{}))
		n.sendNumbered("a-moved", core.Message{}, 10, largeBytes)
		busy.Store(true)
		mustStartMove(t, &node{client: n.as("operator")}, core.MoveOptions{Source: "a-moved", Destination: "q"})
		var publishers sync.WaitGroup
		for range 2 {
			publishers.Go(func() { _ = n.send("operator", "session/s", core.Message{Body: make([]byte, largeBytes)}) })
		}
		time.Sleep(5 * time.Second)
		n.holds("a-dead", 0)
		n.holds("q", 6) // the first step of the move
		n.close()
		publishers.Wait()
		busy.Store(false)
		n.open()
		time.Sleep(2 * time.Minute)
		n.holds("a-dead", 2)
		n.holds("q", 10)
	})
}

// After a restart, the queue does not know the sizes of the rejected messages until it has read them.
func TestRestoredRejectionsDoNotMakeTheQueueDropOthers(t *testing.T) {
	withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
		const total = 20
		cfg := withDeadLetters()
		cfg.MaxBytes, cfg.Overflow = total*largeBytes, settings.OverflowDropOldest
		n.ok(n.declare("ann", "a-q", cfg))
		n.sendNumbered("a-q", core.Message{}, total, largeBytes)
		busy.Store(true)
		n.settleAll("a-q", n.leaseAll("a-q", total), core.Settlement{Action: core.SettleReject}, false)
		n.sendNumbered("a-q", core.Message{}, 2*total, largeBytes/2)
		n.restart()
		busy.Store(false)
		n.audit()
		n.holds("a-dead", total)
		n.holds("a-q", 2*total)
		n.sendNumbered("a-q", core.Message{}, 1, largeBytes/2)
		n.holds("a-q", 2*total) // the limit still applies
	})
}

// A small dead letter that waits behind a large one can still return to its group.
func TestWaitingDeadLetterBlocksItsFIFOGroup(t *testing.T) {
	for _, sameReceive := range []bool{false, true} {
		withBusyStore(t, func(t *testing.T, n *aclNode, busy *atomic.Bool) {
			cfg := settings.QueueConfig{Kind: settings.KindFIFO, ContentDedup: true}
			n.ok(n.declare("ann", "a-dead", cfg))
			cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "a-dead", ClientTarget: "a-dead", MaxReceives: 1}
			n.ok(n.declare("ann", "a-q", cfg))
			n.ok(n.send("ann", "a-q", core.Message{Group: "large", Body: make([]byte, largeBytes)}, core.Message{Group: "g", Body: []byte("1")}))
			held := n.leaseAll("a-q", 2)
			n.ok(n.send("ann", "a-q", core.Message{Group: "g", Body: []byte("2")}))
			busy.Store(true)
			for i := range held {
				n.settleAll("a-q", held[i:i+1], core.Settlement{Action: core.SettleRelease}, false)
				if i == 0 && sameReceive {
					continue
				}
				if got, err := n.receive("ann", "a-q", nil); len(got) > 0 || err != nil {
					t.Fatalf("%d messages overtook one that is still in the queue (error %v)", len(got), err)
				}
			}
			n.ok(n.as("ann").Delete(t.Context(), "a-dead"))
			busy.Store(false)
			time.Sleep(time.Second)
			n.leaseAll("a-q", 3)
		})
	}
}

func TestExpiredMessageDoesNotOvertakeRejectedOnesOfItsGroup(t *testing.T) {
	slowStore := func(o *core.Options) {
		o.AwaitStore = func(cancel <-chan struct{}, _ int) { wait.For(cancel, time.Second) }
	}
	withUsers(t, slowStore, func(t *testing.T, n *aclNode) {
		cfg := withDeadLetters()
		cfg.Kind, cfg.ContentDedup, cfg.ExpiredToDLQ = settings.KindFIFO, true, true
		n.ok(n.declare("ann", "a-dead", settings.QueueConfig{Kind: settings.KindFIFO}))
		n.ok(n.declare("ann", "a-q", cfg))
		n.sendNumbered("a-q", core.Message{Group: "g"}, 4, largeBytes)
		held := n.leaseAll("a-q", 4)
		n.ok(n.send("ann", "a-q", core.Message{Group: "g", Body: []byte{4}, TTL: time.Second / 2}))
		for i := range held {
			n.settleAll("a-q", held[i:i+1], core.Settlement{Action: core.SettleReject}, false)
		}
		time.Sleep(3 * time.Minute)
		for i, d := range n.leaseAll("a-dead", 5) {
			if d.Body[0] != byte(i) {
				t.Errorf("dead letter %d is message %d", i, d.Body[0])
			}
		}
	})
}
