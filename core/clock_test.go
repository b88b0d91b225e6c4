package core_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

const oneDay = 24 * time.Hour

// clockNode is a node whose wall clock can be shifted.
type clockNode struct {
	*aclNode
	shift atomic.Int64
	log   bytes.Buffer // read it only after synctest.Wait
}

func withClock(t *testing.T, test func(*testing.T, *clockNode)) {
	c := new(clockNode)
	tune := func(o *core.Options) {
		o.Wall = func(int64) (int64, bool) { return time.Now().UnixMilli() + c.shift.Load(), true }
		o.Logger = slog.New(slog.NewTextHandler(&c.log, nil))
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		c.aclNode = n
		test(t, c)
		n.audit()
	})
}

// startAhead restarts the node with a wall clock that is ahead, and corrects the wall clock after a write.
func (n *clockNode) startAhead(by time.Duration) {
	n.close()
	n.shift.Store(by.Milliseconds())
	n.open()
	n.ok(n.send("operator", "q", core.Message{}))
	time.Sleep(2 * time.Minute)
	n.shift.Store(0)
	time.Sleep(time.Second)
}

func (n *clockNode) resetClock() {
	n.t.Helper()
	n.ok(n.engine.ResetClock())
	<-n.engine.MustReopen()
	n.restart()
	if offset := n.engine.Now() - time.Now().UnixMilli(); offset != 0 {
		n.t.Fatalf("the time is off by %d ms after a reset", offset)
	}
}

// lease receives the given number of messages with the queue's visibility timeout.
func (n *clockNode) lease(queue string, total int) (all []core.Delivery) {
	n.t.Helper()
	for range total {
		var err error
		all, err = n.as("operator").Receive(context.Background(), queue, core.ReceiveOptions{Max: 1}, all)
		n.ok(err)
	}
	if len(all) != total {
		n.t.Fatalf("received %d of %d messages from %s", len(all), total, queue)
	}
	return all
}

// consumes deletes the ready messages, and compares their sorted bodies with want.
func (n *clockNode) consumes(queue, want string) {
	n.t.Helper()
	var bodies []string
	for {
		got, err := n.receive("operator", queue, nil)
		n.ok(err)
		if len(got) == 0 {
			break
		}
		for _, d := range got {
			bodies = append(bodies, string(bytes.TrimRight(d.Body, " ")))
			if now := n.engine.Now(); d.EnqueuedAt > now || d.ExpiresAt != 0 && d.ExpiresAt <= now {
				n.t.Errorf("%.20s was enqueued at %+d ms and expires at %+d ms", d.Body, d.EnqueuedAt-now, d.ExpiresAt-now)
			}
		}
		n.settleAll(queue, got, core.Settlement{}, false)
	}
	slices.Sort(bodies)
	if got := strings.Join(bodies, " "); got != want {
		n.t.Fatalf("consumed %q from %s, want %q", got, queue, want)
	}
}

func (n *clockNode) logged(pattern string) {
	n.t.Helper()
	synctest.Wait()
	if !regexp.MustCompile(pattern).Match(n.log.Bytes()) {
		n.t.Errorf("the log lacks %q:\n%s", pattern, &n.log)
	}
}

func TestRetentionStartsWhenAMessageIsDue(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindPriority} {
		withClock(t, func(t *testing.T, n *clockNode) {
			for _, name := range []string{"a-read", "a-unread"} {
				n.ok(n.declare("ann", name, settings.QueueConfig{Kind: kind, Retention: 2 * time.Minute, Delay: 10 * time.Minute}))
				n.ok(n.send("ann", name, core.Message{Body: []byte("m"), Group: "g", DedupID: "1"}))
			}
			time.Sleep(11 * time.Minute)
			n.lease("a-read", 1)
			n.restart()
			time.Sleep(45 * time.Second)
			n.consumes("a-read", "m")
			time.Sleep(2 * time.Minute)
			n.holds("a-unread", 0)
			n.discarded(discard.Retention, 1)
			n.logged("WARN.*discarded.*reason=retention destination=a-unread")
		})
	}
}

func TestGracePeriodFollowsAnOutageOrRestore(t *testing.T) {
	for _, restore := range []bool{false, true} {
		withClock(t, func(t *testing.T, n *clockNode) {
			n.ok(n.declare("ann", "a-q", settings.QueueConfig{Retention: 30 * time.Second}))
			n.ok(n.declare("ann", "a-idle", settings.QueueConfig{IdleExpiry: 30 * time.Second, DiscardIdle: true}))
			n.sendGroups("a-q", 50, core.Message{})
			n.sendGroups("a-idle", 3, core.Message{})
			time.Sleep(time.Second)
			if restore {
				n.ok(n.engine.Close())
				expiring, err := core.MarkRestored(t.Context(), core.Options{Store: n.db, Committer: n.db, Boot: core.Boot{LastTime: n.engine.Now()}})
				if expiring != 50 || err != nil {
					t.Errorf("MarkRestored() = %d, %v, want 50", expiring, err)
				}
			}
			n.close()
			time.Sleep(map[bool]time.Duration{false: 5 * oneDay, true: 31 * time.Second}[restore])
			n.open()
			n.logged("WARN.*expiry suspended.*messages=53 idle_queues=1.*--retention 0s")
			n.ok(n.send("ann", "a-q", core.Message{})) // it is not protected
			time.Sleep(30 * time.Minute)
			n.restart()
			time.Sleep(29 * time.Minute)
			n.holds("a-q", 50)
			n.holds("a-idle", 3)
			n.lease("a-q", 50)
			time.Sleep(3 * time.Minute)
			n.holds("a-q", 0)
			_, err := n.as("ann").Queue(t.Context(), "a-idle")
			n.fails(err, core.ErrNoQueue)
		})
	}
}

func TestRestartOfAnIdleBrokerStartsNoGracePeriod(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		time.Sleep(time.Hour)
		n.restart()
		if s := n.engine.ClockStatus(); s.GraceEnd != 0 {
			t.Errorf("got the status %+v", s)
		}
	})
}

func TestTimeThatIsAheadExpiresNothingEarly(t *testing.T) {
	for _, ahead := range []time.Duration{10 * time.Minute, 5 * oneDay, 365 * oneDay} {
		withClock(t, func(t *testing.T, n *clockNode) {
			n.ok(n.declare("ann", "a-q", settings.QueueConfig{Retention: 3 * time.Hour}))
			n.ok(n.send("ann", "a-q", core.Message{Body: []byte("old")}))
			n.startAhead(ahead)
			n.restart()
			time.Sleep(175 * time.Minute)
			n.ok(n.send("ann", "a-q",
				core.Message{Body: []byte("alive"), ExpiresAt: time.Now().Add(time.Minute).UnixMilli()},
				core.Message{Body: []byte("absolute"), ExpiresAt: time.Now().Add(time.Second).UnixMilli()},
				core.Message{Body: []byte("relative"), TTL: time.Second}))
			time.Sleep(2 * time.Second)
			n.consumes("a-q", "alive old")
		})
	}
}

func TestResetClockKeepsMessagesAndRemainingTimes(t *testing.T) {
	for _, ahead := range []time.Duration{10 * time.Minute, 365 * oneDay} {
		withClock(t, func(t *testing.T, n *clockNode) {
			cfg := settings.QueueConfig{Retention: 4 * oneDay, VisibilityTimeout: 5 * time.Minute}
			for _, name := range []string{"a-q", "a-old", "a-copy"} {
				n.ok(n.declare("operator", name, cfg))
			}
			n.bindAs("operator", "t", "a-old")
			n.bindAs("operator", "t", "a-copy")
			n.ok(n.declare("ann", "a-fifo", settings.QueueConfig{Kind: settings.KindFIFO, Delay: time.Second}))
			n.ok(n.send("ann", "a-old", core.Message{Body: []byte("old")}))
			n.startAhead(ahead)

			n.ok(n.send("ann", "a-q", core.Message{Body: []byte("settled"), Delay: time.Second}, core.Message{Body: []byte("hidden"), Delay: time.Second}))
			time.Sleep(2 * time.Second)
			held := n.lease("a-q", 2)
			n.ok(n.send("ann", "a-q", core.Message{Body: []byte("delayed"), Delay: 2 * time.Minute},
				core.Message{Body: []byte("alive"), TTL: time.Minute, Group: "g"}, core.Message{Body: []byte("expired"), TTL: time.Second}))
			n.ok(n.publish("operator", "t", core.Message{Body: fmt.Appendf(nil, "%-20000s", "shared")}))
			n.ok(n.send("ann", "a-fifo", core.Message{Body: []byte("first"), Group: "g", DedupID: "1"}))
			n.resetClock()

			n.settleAll("a-q", held[:1], core.Settlement{}, false)
			n.ok(n.send("ann", "a-q", core.Message{Body: []byte("new"), Delay: time.Second}))
			time.Sleep(2 * time.Second)
			n.consumes("a-fifo", "first")
			n.consumes("a-q", "alive new")
			time.Sleep(2 * time.Minute)
			n.consumes("a-q", "delayed")
			time.Sleep(3 * time.Minute)
			n.consumes("a-q", "hidden")
			time.Sleep(6 * time.Minute) // with the smaller error, the time is now back at the first send
			n.restart()
			n.ok(n.send("ann", "a-fifo", core.Message{Body: []byte("second"), Group: "g", DedupID: "1"}))
			time.Sleep(2 * time.Hour)
			n.consumes("a-fifo", "second")
			n.consumes("a-old", "old shared")
			n.consumes("a-copy", "shared")
			n.restart()
			n.holds("a-q", 0)
		})
	}
}

// failingCommitter fails every commit but the first.
type failingCommitter struct {
	core.Committer
	used bool
}

func (f *failingCommitter) Submit(c *change.Change, done func(change.Pos, error)) {
	if f.used {
		go done(0, errNoDisk)
		return
	}
	f.used = true
	f.Committer.Submit(c, done)
}

func TestInterruptedClockResetIsCompleted(t *testing.T) {
	tier.SlowRace(t)
	withClock(t, func(t *testing.T, n *clockNode) {
		n.startAhead(5 * oneDay)
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.sendGroups("a-q", 100, core.Message{Body: make([]byte, 100<<10), Delay: time.Minute, TTL: time.Hour})
		n.ok(n.engine.ResetClock())
		n.ok(n.engine.Close())
		_, err := core.Open(core.Options{
			Store: n.db, Committer: &failingCommitter{Committer: n.db}, Boot: core.Boot{LastTime: n.engine.Now()}, Logger: slog.New(slog.DiscardHandler),
		})
		n.fails(err, errNoDisk)
		n.restart()
		n.consumes("a-q", "")
		time.Sleep(61 * time.Second)
		n.lease("a-q", 100)
		if s := n.engine.ClockStatus(); s.Offset != 0 {
			t.Errorf("got the status %+v", s)
		}
	})
}

// The broker takes a message while its clock is slow, and the correction overshoots.
func TestCorrectingASlowClockKeepsTheAgeOfMessages(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{Retention: oneDay}))
		n.ok(n.send("ann", "a-q", core.Message{Body: []byte("m"), TTL: oneDay}))
		n.shift.Store((5*oneDay + 10*time.Minute).Milliseconds())
		time.Sleep(time.Second)
		n.restart()
		n.shift.Store((5 * oneDay).Milliseconds())
		time.Sleep(time.Second)
		n.ok(n.engine.ResetClock())
		n.restart()
		time.Sleep(2 * time.Hour)
		if got, _, err := n.as("ann").Peek(t.Context(), "a-q", core.PeekPos{}, 1); len(got) != 1 || got[0].ExpiresAt <= n.engine.Now() {
			t.Errorf("peeked %+v (error %v), want a message that has not expired", got, err)
		}
		mustStartMove(t, &node{client: n.as("operator")}, core.MoveOptions{Source: "a-q", Destination: "q"})
		time.Sleep(time.Minute)
		n.consumes("q", "m")
	})
}

// unreadableDelays is a Store whose delayed lanes are damaged.
type unreadableDelays struct{ core.Store }

func (unreadableDelays) Delayed(core.QID, uint64, core.Seq, uint64, func(uint64, core.Seq, []byte) bool) error {
	return core.ErrCorrupt
}

func TestClockResetSkipsDamagedMessages(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.startAhead(oneDay)
		tune := n.tune
		n.tune = func(o *core.Options) {
			tune(o)
			o.Store = unreadableDelays{o.Store}
		}
		n.resetClock()
		n.logged("ERROR.*failed to correct stored times")
		n.tune = tune
		n.restart()
	})
}
