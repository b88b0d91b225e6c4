package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

func addSchedule(c *core.Client, s core.Schedule, m core.Message) error {
	tx := c.Begin()
	if err := tx.AddSchedule(s, m); err != nil {
		return err
	}
	_, err := tx.Commit(context.Background())
	return err
}

// everySecond returns a schedule without an end.
func everySecond(name, queue string) core.Schedule {
	return core.Schedule{Name: name, Queue: queue, Period: time.Second, Repeats: -1}
}

// after sleeps, and then requires the queue to hold the given number of messages.
func (n *aclNode) after(d time.Duration, queue string, want int64) {
	n.t.Helper()
	time.Sleep(d)
	synctest.Wait()
	n.holds(queue, want)
}

func (n *aclNode) putSchedule(s core.Schedule, body string) (created bool) {
	n.t.Helper()
	created, err := n.as("operator").PutSchedule(context.Background(), s, core.Message{Body: []byte(body)})
	n.ok(err)
	return created
}

func (n *aclNode) schedules() []core.NamedSchedule {
	n.t.Helper()
	all, err := n.engine.Client(core.Principal{Broker: true, Operator: true}).Schedules(context.Background())
	n.ok(err)
	return all
}

func TestSchedulesRunExactlyOnceThroughCrashes(t *testing.T) {
	withScheduleNode(t, func(n *scheduleNode) {
		const schedules, runs = 20, 800
		n.subscribe("q", "t", settings.QueueConfig{}, core.BindingOptions{})
		for i := range schedules {
			s := core.Schedule{Name: fmt.Sprint(i), Queue: "q", Period: 10 * time.Millisecond, Repeats: runs - 1}
			if i%2 == 0 {
				s.Queue = ""
				s.Topic = "t"
			}
			n.ok(addSchedule(n.client, s, core.Message{}))
		}
		for i := range 3 {
			time.Sleep(2 * time.Second)
			n.gate.hold()
			n.gate.allow(i)
			time.Sleep(50 * time.Millisecond)
			n.crash()
		}
		time.Sleep(time.Minute)
		counts := map[string]int{}
		ids := map[core.MessageID]bool{}
		for range schedules * runs / 100 {
			got, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 200, Visibility: time.Hour}, nil)
			n.ok(err)
			for _, d := range got {
				ids[d.ID] = true
				counts[string(slices.Collect(d.Attributes)[0].Value)]++
			}
		}
		for i := range schedules {
			if got := counts[fmt.Sprint(i)]; got != runs {
				n.t.Errorf("schedule %d ran %d times, want %d", i, got, runs)
			}
		}
		if left, err := n.client.Schedules(n.t.Context()); len(ids) != schedules*runs || len(left) > 0 || err != nil {
			n.t.Errorf("got %d IDs and %d remaining schedules (%v)", len(ids), len(left), err)
		}
	})
}

func TestNamedScheduleIsReplacedAndRemoved(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		s := core.Schedule{Name: "nightly", Queue: "q", Cron: "30 2 * * *", Zone: "Europe/Berlin"}
		if !n.putSchedule(s, "old") || n.putSchedule(s, "new") {
			t.Error("only the first call must create the schedule")
		}
		n.restart()
		all := n.schedules()
		first := time.Now().Add(90 * time.Minute).UnixMilli()
		if len(all) != 1 || all[0].Schedule != s || all[0].Next != first || string(all[0].Message.Body) != "new" {
			t.Fatalf("got %+v", all)
		}
		n.after(90*time.Minute-time.Millisecond, "q", 0)
		n.after(time.Millisecond, "q", 1)
		n.after(2*oneDay+time.Second, "q", 3)
		runs, _, err := n.as("operator").Peek(t.Context(), "q", core.PeekPos{}, 3)
		n.ok(err)
		for i, run := range runs {
			if late := run.EnqueuedAt - first - int64(i)*oneDay.Milliseconds(); late != 0 {
				t.Errorf("run %d is %d ms late", i, late)
			}
		}

		_, err = n.as("ann").PutSchedule(t.Context(), s, core.Message{})
		n.fails(err, core.ErrForbidden)
		n.fails(n.as("").RemoveSchedule(t.Context(), "nightly"), core.ErrNoSchedule)
		n.ok(n.as("operator").RemoveSchedule(t.Context(), "nightly"))
		n.fails(n.as("operator").RemoveSchedule(t.Context(), "nightly"), core.ErrNoSchedule)
		n.after(oneDay, "q", 3)
	})
}

func TestYearlyScheduleSpansALeapYear(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) { // the test starts with the year 2000
		n.putSchedule(core.Schedule{Name: "yearly", Queue: "q", Cron: "0 0 1 1 *"}, "")
		if got, want := n.schedules()[0].Next, time.Now().Add(366*oneDay).UnixMilli(); got != want {
			t.Errorf("the next run is at %d, want %d", got, want)
		}
	})
}

func TestEditingAScheduleDoesNotRaceWithItsRuns(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.gate.slow(3 * time.Millisecond)
		s := core.Schedule{Name: "busy", Queue: "q", Period: time.Millisecond, Repeats: -1}
		for i := range 50 {
			n.putSchedule(s, "")
			time.Sleep(time.Duration(i) * 300 * time.Microsecond)
			n.putSchedule(s, "")
			if all := n.schedules(); len(all) != 1 {
				t.Fatalf("there are %d schedules after a replacement", len(all))
			}
			time.Sleep(time.Duration(i) * 300 * time.Microsecond)
			n.ok(n.as("operator").RemoveSchedule(t.Context(), "busy"))
			before, err := n.as("operator").Stats(t.Context(), "q")
			n.ok(err)
			n.after(time.Second, "q", before.Messages)
		}
	})
}

func TestFullOrMissingQueueDelaysOnlyItsSchedule(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.fails(addSchedule(n.as("ann"), everySecond("gone", "a-gone"), core.Message{}), core.ErrNoQueue)
		for name, limit := range map[string]int64{"a-full": 1, "a-gone": 0, "a-open": 0} {
			n.ok(n.declare("ann", name, settings.QueueConfig{MaxMessages: limit}))
			n.ok(addSchedule(n.as("ann"), everySecond(name, name), core.Message{Delay: time.Second}))
		}
		n.ok(n.as("ann").Delete(t.Context(), "a-gone"))
		n.after(100*time.Second, "a-open", 100)
		n.holds("a-full", 1)

		n.ok(n.as("ann").RemoveSchedule(t.Context(), "a-full")) // while its run is being retried
		n.ok(n.as("ann").Purge(t.Context(), "a-full"))
		n.ok(n.declare("ann", "a-gone", settings.QueueConfig{MaxMessages: 3}))
		n.after(time.Minute, "a-gone", 3)
		n.holds("a-full", 0)
	})
}

func TestRunsHaveTheWholeTTLAndPassDeduplication(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		cfg := settings.DefaultQueueConfig(settings.KindFIFO)
		cfg.ContentDedup = true
		n.ok(n.declare("ann", "a-1.fifo", cfg))
		s := core.Schedule{Name: "j", Queue: "a-1.fifo", Period: time.Second, Repeats: 2}
		n.fails(addSchedule(n.as("ann"), s, core.Message{}), core.ErrMissingGroup)
		n.fails(addSchedule(n.as("ann"), s, core.Message{Group: "g", ExpiresAt: 1}), core.ErrInvalidArgument, "expires")
		m := core.Message{Group: "g", Delay: time.Second, TTL: time.Hour + time.Second}
		n.ok(addSchedule(n.as("ann"), s, m))
		m.DedupID = "sent twice"
		n.ok(addSchedule(n.as("ann"), s, m))
		n.ok(addSchedule(n.as("ann"), s, m))
		n.after(time.Minute, "a-1.fifo", 6)
		all, _, err := n.as("ann").Peek(t.Context(), "a-1.fifo", core.PeekPos{}, 10)
		n.ok(err)
		for _, p := range all {
			if ttl := p.ExpiresAt - p.EnqueuedAt; ttl != time.Hour.Milliseconds() {
				t.Errorf("a run lives for %d ms", ttl)
			}
		}
	})
}

func TestRunsNeedTheirCreatorsPermission(t *testing.T) {
	disabled := make(chan struct{}, 1)
	tune := func(o *core.Options) {
		usertest.Of(o).IsDisabled = func(name string) bool { return name == "ann" && len(disabled) > 0 }
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		s := core.Schedule{Name: "j", Queue: "a-1", Period: time.Hour, Repeats: -1}
		n.fails(addSchedule(n.as("bob"), s, core.Message{}), core.ErrForbidden)
		n.fails(addSchedule(n.as("ann"), everySecond("j", "session/s"), core.Message{}), core.ErrInvalidArgument)
		n.ok(addSchedule(n.as("ann"), s, core.Message{Delay: time.Minute}))
		n.fails(n.as("bob").RemoveSchedule(t.Context(), "j"), core.ErrNoSchedule)
		n.ok(n.as("bob").RemoveSchedules(t.Context()))
		n.after(30*time.Minute, "a-1", 1)

		disabled <- struct{}{}
		n.after(3*time.Hour, "a-1", 1)
		<-disabled
		n.after(time.Minute, "a-1", 2)
		n.discarded(discard.Denied, 0)

		n.reload("user ann; queue read a-*")
		n.after(time.Hour, "a-1", 2)
		n.discarded(discard.Denied, 1)
		n.reload(sharedRules)
		n.after(time.Hour, "a-1", 3)

		stopped, err := n.engine.FindStopped(t.Context(), &core.AccessChange{
			ACL: n.policy.Load(), Removed: map[string]bool{"ann": true},
		})
		if err != nil || !strings.Contains(fmt.Sprint(stopped), "$scheduled/repeats/ann") {
			t.Errorf("the preview of a removal is %v (%v)", stopped, err)
		}
		n.removed.Store(true)
		n.after(time.Hour, "a-1", 3)
		n.discarded(discard.Denied, 2)
		if all := n.schedules(); len(all) != 1 || all[0].User != "ann" {
			t.Errorf("got %+v", all)
		}
		n.ok(n.engine.RetireUser(t.Context(), "ann"))
		n.removed.Store(false) // a new user has the name
		n.after(2*time.Hour, "a-1", 3)
	})
}

func TestUserAtTheLimitOfSchedulesKeepsThemRunning(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.ok(n.declare("bob", "b-1", settings.QueueConfig{}))
		tx := n.as("ann").Begin()
		for i := range 10_000 {
			s := core.Schedule{Name: fmt.Sprint(i), Queue: "a-1", Period: time.Hour, Repeats: -1}
			n.ok(tx.AddSchedule(s, core.Message{Delay: time.Minute}))
		}
		_, err := tx.Commit(t.Context())
		n.ok(err)
		n.fails(addSchedule(n.as("ann"), everySecond("j", "a-1"), core.Message{}), core.ErrQuota, "repeats/ann")
		n.ok(addSchedule(n.as("bob"), everySecond("j", "b-1"), core.Message{Delay: time.Second}))
		n.after(2*time.Minute, "a-1", 10_000)
		n.holds("b-1", 120)
		n.ok(n.as("ann").RemoveSchedules(t.Context()))
		if all := n.schedules(); len(all) != 1 || all[0].User != "bob" {
			t.Errorf("%d schedules remain", len(all))
		}
	})
}

// This test uses real time, because the scheduler's time slices measure work.
func TestShortPeriodsDoNotStarveOtherSchedules(t *testing.T) {
	n := newACLNode(t, sharedRules)
	n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
	n.ok(n.declare("bob", "b-1", settings.QueueConfig{}))
	tx := n.as("ann").Begin()
	for range 1000 {
		n.ok(tx.AddSchedule(core.Schedule{Name: "j", Topic: "a/x", Period: time.Millisecond, Repeats: -1}, core.Message{}))
	}
	_, err := tx.Commit(t.Context())
	n.ok(err)
	for user, queue := range map[string]string{"ann": "a-1", "bob": "b-1"} {
		s := core.Schedule{Name: "other", Queue: queue, Period: 10 * time.Millisecond, Repeats: 2}
		n.ok(addSchedule(n.as(user), s, core.Message{}))
		for range 3 {
			got, err := n.as(user).Receive(t.Context(), queue, core.ReceiveOptions{Wait: 20 * time.Second}, nil)
			if len(got) != 1 {
				t.Fatalf("a run of %s did not arrive (%v)", user, err)
			}
		}
	}
	n.ok(n.as("ann").RemoveSchedule(t.Context(), "j"))
	if left := n.schedules(); len(left) > 0 {
		t.Errorf("%d schedules remain", len(left))
	}
}

func TestCronKeepsItsTimeOfDayAfterAClockReset(t *testing.T) {
	for _, ahead := range []time.Duration{10 * time.Minute, 5 * time.Hour, 40*oneDay + 7*time.Hour} {
		withClock(t, func(t *testing.T, n *clockNode) {
			first := time.Now().Add(150 * time.Minute)
			n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
			n.startAhead(ahead)
			n.putSchedule(core.Schedule{Name: "nightly", Queue: "a-1", Cron: "30 2 * * *"}, "")
			n.resetClock()
			n.after(time.Until(first)-time.Millisecond, "a-1", 0)
			n.after(time.Millisecond, "a-1", 1)
			n.after(oneDay, "a-1", 2)
		})
	}
}

func TestSmallClockResetDoesNotRepeatARun(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.putSchedule(core.Schedule{Name: "nightly", Queue: "a-1", Cron: "30 0 * * *"}, "")
		n.startAhead(time.Hour)
		n.resetClock()
		n.after(time.Hour, "a-1", 1)
		n.after(oneDay, "a-1", 2)
	})
}

func TestRunsMissedBeforeARestoreAreSentOnce(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		next := time.Now().Add(10*oneDay + 150*time.Minute)
		n.putSchedule(core.Schedule{Name: "nightly", Queue: "q", Cron: "30 2 * * *"}, "")
		n.ok(n.engine.Close())
		_, err := core.MarkRestored(t.Context(), core.Options{Store: n.db, Committer: n.db, Boot: core.Boot{LastTime: time.Now().UnixMilli()}})
		n.ok(err)
		n.ok(n.db.Close())
		time.Sleep(9*oneDay + 7*time.Hour)
		n.open()
		n.after(time.Until(next)-time.Millisecond, "q", 1)
		n.after(time.Millisecond, "q", 2)
	})
}

func TestRemovalsDoNotStarveOtherSchedules(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.ok(addSchedule(n.as("ann"), everySecond("j", "a-1"), core.Message{Delay: time.Second / 2}))
		n.gate.slow(20 * time.Millisecond)
		var threads sync.WaitGroup
		end := time.Now().Add(5 * time.Second)
		for i := range 4 {
			threads.Go(func() {
				for s := everySecond(fmt.Sprint(i), "a-1"); time.Now().Before(end); {
					err := addSchedule(n.as("ann"), s, core.Message{Delay: time.Hour})
					if err := errors.Join(err, n.as("ann").RemoveSchedule(t.Context(), s.Name)); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		defer threads.Wait()
		n.after(time.Until(end), "a-1", 5)
	})
}

func TestRevokingThePermissionSlowsAScheduleDown(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		s := core.Schedule{Name: "j", Queue: "a-1", Period: time.Millisecond, Repeats: -1}
		n.ok(addSchedule(n.as("ann"), s, core.Message{Delay: time.Second}))
		n.reload("user ann; queue read a-*")
		n.after(3500*time.Millisecond, "a-1", 0)
		n.discarded(discard.Denied, 3)
	})
}

func TestTotalsCountRunsButNotSchedules(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.putSchedule(core.Schedule{Name: "nightly", Queue: "q", Cron: "30 2 * * *"}, "")
		n.after(oneDay, "q", 1)
		for range 2 {
			totals, err := n.engine.Survey(t.Context(), func(core.Activity) {})
			if err != nil || totals.Messages != 1 || totals.Enqueued != 1 {
				t.Errorf("the totals are %+v (%v), want one message", totals, err)
			}
			n.restart()
		}
	})
}

// switchedValidator rejects every message for the queue "a-1" while it is on.
type switchedValidator struct{ on atomic.Bool }

func (v *switchedValidator) Stricter(queue string, _ core.Target) bool { return queue == "a-1" }

func (v *switchedValidator) BeforePublish(_ context.Context, _ core.Principal, to *core.Target, _ *core.Message) error {
	if v.on.Load() && to.Queue == "a-1" {
		return errors.New("invalid body")
	}
	return nil
}

func TestRunsDoNotEvadeALaterValidation(t *testing.T) {
	for _, s := range []core.Schedule{{Queue: "a-1"}, {Topic: "a/x"}} {
		v := new(switchedValidator)
		withUsers(t, func(o *core.Options) { o.Interceptors = []core.Interceptor{v} }, func(t *testing.T, n *aclNode) {
			n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
			n.bindAs("operator", "a/x", "a-1")
			s.Name = "j"
			s.Period = time.Hour
			s.Repeats = -1
			n.ok(addSchedule(n.as("ann"), s, core.Message{}))
			n.after(30*time.Minute, "a-1", 1)
			v.on.Store(true)
			n.after(2*time.Hour, "a-1", 1)
			v.on.Store(false)
			n.after(time.Minute, "a-1", 2)
		})
	}
}
