package core_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// withBroadcasts runs a test in which every publish to serviceTopic is a broadcast to the queue "q".
func withBroadcasts(t *testing.T, kind settings.QueueKind, tune func(*core.Options), test func(n *serviceNode)) {
	withService(t, func(n *serviceNode) {
		n.close()
		base := n.tune
		n.tune = func(o *core.Options) {
			base(o)
			if tune != nil {
				tune(o)
			}
		}
		n.opened = core.AlwaysBroadcast
		n.open()
		n.subscribeQueue("", "q", settings.QueueConfig{Kind: kind}, "")
		test(n)
	})
}

// failingLanes is a Store in which the next loads of the queue "q" fail if it has messages.
type failingLanes struct {
	core.Store
	failures atomic.Int64
}

func (s *failingLanes) install(o *core.Options) { s.Store, o.Store = o.Store, s }

func (s *failingLanes) Lanes(qid core.QID, from core.Place, visit func(core.Place, []byte) bool) error {
	if failing, _ := s.QueueID("q"); qid == failing && s.failures.Add(-1) >= 0 {
		return core.ErrCorrupt
	}
	return s.Store.Lanes(qid, from, visit)
}

func (n *serviceNode) sendAndUnload(body string) {
	n.send(body)
	synctest.Wait()
	core.Trim(n.engine)
}

func (n *serviceNode) unfinished(want int) {
	n.t.Helper()
	synctest.Wait()
	if got := core.Broadcasts(n.engine); got != want {
		n.t.Fatalf("%d broadcasts are unfinished, want %d", got, want)
	}
}

// sendAs publishes to a topic, and gives up after a minute.
func (n *serviceNode) sendAs(user, topic string, msgs ...core.Message) {
	c, done := n.as(user), make(chan struct{})
	c.Done = done
	defer time.AfterFunc(time.Minute, func() { close(done) }).Stop()
	if _, err := c.PublishTopic(n.t.Context(), core.TopicPublish{Topic: topic, Messages: msgs}, nil); err != nil {
		n.t.Errorf("publish to %s: %v", topic, err)
	}
}

func TestDamagedQueueDoesNotHoldUpBroadcasts(t *testing.T) {
	for _, reason := range []discard.Reason{discard.Purged, discard.QueueDeleted} {
		store := new(failingLanes)
		withBroadcasts(t, settings.KindStandard, store.install, func(n *serviceNode) {
			n.subscribe("other", "other", settings.QueueConfig{}, core.BindingOptions{})
			n.sendAndUnload("old")
			store.failures.Store(1 << 30)
			n.sendAs("", serviceTopic, make([]core.Message, 64)...)
			n.sendAs("", "other", text("m"))
			n.unfinished(64)
			_, err := n.try(text("refused"))
			n.fails(err, core.ErrCorrupt)
			if reason == discard.Purged {
				n.ok(n.client.Purge(n.t.Context(), "q"))
				n.holds("q")
			} else {
				n.ok(n.client.Delete(n.t.Context(), "q"))
			}
			n.unfinished(0)
			n.discarded(reason, 65)
		})
	}
}

func TestFailedCopyOfABroadcastIsNotOvertaken(t *testing.T) {
	store := new(failingLanes)
	withBroadcasts(t, settings.KindStandard, store.install, func(n *serviceNode) {
		n.sendAndUnload("old")
		n.stallWorker()
		store.failures.Store(1)
		_, err := n.client.Publish(n.t.Context(), "q", []core.Message{text("own")}, nil)
		n.fails(err, core.ErrCorrupt)
		store.failures.Store(1)
		n.ok(n.client.Purge(n.t.Context(), "q"))
		n.holds("q")
	})
}

func TestBroadcastReachesAUserWithoutMemory(t *testing.T) {
	withBroadcasts(t, settings.KindStandard, func(o *core.Options) { o.LeaseBytes = 1 << 20 }, func(n *serviceNode) {
		n.setACL("")
		n.send("old")
		_, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: time.Second}, nil)
		n.ok(err)
		time.Sleep(2 * time.Second)
		core.Overdraw(n.engine, "q")
		core.Trim(n.engine)
		n.send("new")
		n.unfinished(0)
		_, err = n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
		n.fails(err, core.ErrQuota)
		n.ok(n.client.Purge(n.t.Context(), "q"))
		n.discarded(discard.Purged, 2)
	})
}

func TestUsersShareTheRoomForBroadcasts(t *testing.T) {
	withBroadcasts(t, settings.KindStandard, nil, func(n *serviceNode) {
		n.stallWorker()
		var sends sync.WaitGroup
		defer sends.Wait()
		for user, want := range []int{1 + 48, 64} {
			resume := core.HoldAdmission(n.engine) // all publishes see room before the first one commits
			for range 70 {
				sends.Go(func() { n.sendAs(fmt.Sprint(user), serviceTopic, text("m")) })
			}
			synctest.Wait()
			resume()
			n.unfinished(want)
		}
		sends.Wait()
		if got := len(n.drain("q")); got != 141 {
			t.Errorf("got %d messages, want 141", got)
		}
	})
}

func TestBroadcastsOfOneOperationAreLimited(t *testing.T) {
	withBroadcasts(t, settings.KindStandard, nil, func(n *serviceNode) {
		_, err := n.try(make([]core.Message, 4097)...)
		n.fails(err, core.ErrTooLarge)
	})
}

func TestBodiesOfBroadcastsAreSplitAmongCommits(t *testing.T) {
	withBroadcasts(t, settings.KindStandard, nil, func(n *serviceNode) {
		n.stallWorker()
		n.gate.seen = func(c *change.Change) {
			if encoded, _ := c.AppendBinary(nil); len(encoded) > 6<<20 {
				t.Errorf("a commit has %d bytes", len(encoded))
			}
		}
		for range 7 {
			n.send(strings.Repeat("x", 1<<20))
		}
		if got := len(n.drain("q")); got != 8 {
			t.Errorf("got %d messages, want 8", got)
		}
	})
}

func TestBroadcastKeepsItsTTLWhenTheClockIsAhead(t *testing.T) {
	for _, reset := range []bool{false, true} {
		var shift atomic.Int64
		shift.Store(oneDay.Milliseconds())
		tune := func(o *core.Options) {
			o.Wall = func(int64) (int64, bool) { return time.Now().UnixMilli() + shift.Load(), true }
		}
		withBroadcasts(t, settings.KindFIFO, tune, func(n *serviceNode) {
			time.Sleep(2 * time.Minute)
			shift.Store(0)
			time.Sleep(time.Second)
			n.stallWorker()
			n.holds("q", "first")
			n.sendAs("", serviceTopic, core.Message{TTL: time.Hour})
			if reset {
				n.ok(n.engine.ResetClock())
				n.crash()
			}
			got, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
			n.ok(err)
			if left := time.Duration(got[0].ExpiresAt-n.engine.Now()) * time.Millisecond; left.Round(time.Minute) != time.Hour {
				t.Errorf("reset=%t: the copy expires in %v, want 1h", reset, left)
			}
		})
	}
}

func TestRepairKeepsBroadcasts(t *testing.T) {
	for _, damaged := range []string{"queue", "binding", "broadcast"} {
		t.Run(damaged, func(t *testing.T) {
			withBroadcasts(t, settings.KindStandard, nil, func(n *serviceNode) {
				n.subscribeQueue("", "served", settings.QueueConfig{}, "")
				n.ok(n.client.Purge(n.t.Context(), "q")) // its QID now differs from its ID
				n.stallWorker()
				n.holds("served", "first")
				n.ok(n.engine.Close())
				edit := change.Edit{Kind: change.EditPutRecord, Key: []byte("broadcast/0000000000000001"), Value: []byte{1}}
				switch damaged {
				case "queue":
					qid, err := n.db.QueueID("q")
					n.ok(err)
					edit = change.Edit{Kind: change.EditPutQueue, Ref: core.Ref{QID: qid}, Value: []byte{0}}
				case "binding":
					n.ok(n.db.Records(bindingsPrefix, "", func(name string, _ []byte) bool {
						edit = change.Edit{Kind: change.EditDropRecord, Key: []byte(name)}
						return false
					}))
				}
				store := &storage.Salvage{DB: n.db}
				n.ok(store.Commit([]change.Edit{edit}))
				_, err := repair.Repair(store)
				n.ok(errors.Join(err, n.db.Close()))
				n.open()
				n.unfinished(0)
				n.holds("q", "first")
				n.holds("served")
			})
		})
	}
}

func TestBroadcastSurvivesACrashAfterEveryCommit(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	withService(t, func(n *serviceNode) {
		n.addFleet("", fleetSize)
		n.stallWorker()
		large := strings.Repeat("large", 200)
		n.send(large)
		n.send("last")
		n.opened = func(*core.Engine) { n.gate.hold() }
		crashes := 0
		for ; core.Broadcasts(n.engine) > 0 && crashes < 200; crashes++ {
			n.crash()
			synctest.Wait()
			n.gate.allow(1)
			synctest.Wait()
		}
		t.Logf("%d crashes", crashes)
		n.opened = nil
		n.crash()
		for i := range fleetSize {
			n.holds(device(i), "first", large, "last")
		}
	})
}

func TestStuckBroadcastsWaitInTheStore(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			store := new(failingLanes)
			tune := func(o *core.Options) {
				store.install(o)
				o.CommitBytes = 64 << 10
			}
			withBroadcasts(t, settings.KindStandard, tune, func(n *serviceNode) {
				n.subscribe("other", "other", settings.QueueConfig{}, core.BindingOptions{})
				n.sendAndUnload("old")
				n.subscribeQueue("", "healthy", settings.QueueConfig{}, "")
				store.failures.Store(1 << 30)
				want := []string{"old"}
				var msgs []core.Message
				for i := range 110 {
					want = append(want, fmt.Sprintf("%0300d", i))
					msgs = append(msgs, text(want[i+1]))
				}
				n.sendAs("", serviceTopic, msgs...)
				n.holds("healthy", want[1:]...)
				if restart {
					n.crash()
				}
				n.unfinished(110)
				n.sendAs("", "other", text("m"))
				n.unfinished(110) // the worker has served "other", and has unloaded it if it had to load it
				n.holds("other", "m")
				_, err := n.try(text("refused"))
				n.fails(err, core.ErrCorrupt)
				if messages, targets := core.BroadcastMemory(n.engine); messages != 0 || targets != 110 {
					t.Errorf("%d messages and %d targets are in memory, want 0 and 110", messages, targets)
				}
				store.failures.Store(0)
				time.Sleep(3 * time.Second)
				n.unfinished(0)
				n.crash()
				n.holds("q", want...)
				n.holds("healthy")
			})
		})
	}
}

// undecodableQueue is a Store that damages the record or the state of one QID.
type undecodableQueue struct {
	core.Store
	part string
	qid  atomic.Uint64
}

func (s *undecodableQueue) install(o *core.Options) { s.Store, o.Store = o.Store, s }

func (s *undecodableQueue) damage(n *serviceNode, name string) {
	synctest.Wait()
	core.Trim(n.engine)
	qid, err := s.QueueID(name)
	n.ok(err)
	s.qid.Store(uint64(qid))
}

func (s *undecodableQueue) QueueRecord(qid core.QID) ([]byte, error) {
	if s.part == "record" && uint64(qid) == s.qid.Load() {
		return []byte{0}, nil
	}
	return s.Store.QueueRecord(qid)
}

func (s *undecodableQueue) QueueState(qid core.QID) ([]byte, error) {
	if s.part == "state" && uint64(qid) == s.qid.Load() {
		return []byte{0}, nil
	}
	return s.Store.QueueState(qid)
}

func TestUndecodableQueueCanBeDeleted(t *testing.T) {
	for _, part := range []string{"record", "state"} {
		for _, restart := range []bool{false, true} {
			t.Run(fmt.Sprint(part, "/restart=", restart), func(t *testing.T) {
				store := &undecodableQueue{part: part}
				withBroadcasts(t, settings.KindStandard, store.install, func(n *serviceNode) {
					ctx := n.t.Context()
					n.declare(settings.QueueConfig{}, "dead")
					_, err := n.client.Configure(ctx, "q", func(c *settings.QueueConfig) error {
						c.Redelivery.DeadLetterQueue, c.Redelivery.MaxReceives = "dead", 3
						return nil
					})
					n.ok(err)
					n.ok(n.client.Purge(ctx, "q")) // its QID now differs from its ID
					n.send(strings.Repeat("shared", 200))
					store.damage(n, "q")
					n.send("stuck")
					if restart {
						n.crash()
					}
					n.unfinished(1)
					n.ok(n.client.Delete(ctx, "q"))
					n.unfinished(0)
					n.discarded(discard.QueueDeleted, map[string]int64{"record": 2, "state": 1}[part])
					n.fails(n.client.Delete(ctx, "q"), core.ErrNoQueue)
					n.send("unrouted")
					n.crash()
					for _, prefix := range []string{bindingsPrefix, "broadcast/", "source/"} {
						n.ok(n.db.Records(prefix, "", func(name string, _ []byte) bool {
							n.t.Errorf("record %q remains", name)
							return true
						}))
					}
					n.subscribeQueue("", "q", settings.QueueConfig{}, "")
					n.send("new")
					n.holds("q", "new")
				})
			})
		}
	}
}

func TestUndecodableQueueRefusesOnlyWhatItSelects(t *testing.T) {
	store := &undecodableQueue{part: "record"}
	withBroadcasts(t, settings.KindStandard, store.install, func(n *serviceNode) {
		n.subscribeQueue("", "bad", settings.QueueConfig{}, "JMSXGroupID = 'bad'")
		store.damage(n, "bad")
		for _, n.opened = range []func(*core.Engine){core.AlwaysBroadcast, nil} {
			n.crash()
			_, err := n.try(text("refused"), core.Message{Group: "bad"})
			n.fails(err, core.ErrCorrupt)
			n.send("m")
			n.holds("q", "m")
		}
	})
}
