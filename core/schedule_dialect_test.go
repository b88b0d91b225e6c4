package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// attributesOfRuns returns the attributes of each message in a queue, as text.
func (n *aclNode) attributesOfRuns(queue string) (runs []string) {
	n.t.Helper()
	all, _, err := n.as("operator").Peek(context.Background(), queue, core.PeekPos{}, 100)
	n.ok(err)
	for _, p := range all {
		var texts []string
		for a := range p.Attributes {
			texts = append(texts, fmt.Sprintf("%s=%s", a.Name, a.Value))
		}
		runs = append(runs, strings.Join(texts, " "))
	}
	return runs
}

func TestDialectLastsThroughRunsAndRestarts(t *testing.T) {
	for dialect, hours := range map[string][]int{"": {1, 3, 5}, core.DialectCrontab: {1, 3, 5}, core.DialectActiveMQ: {2, 4}} {
		withUsers(t, nil, func(t *testing.T, n *aclNode) {
			var want []string
			for _, hour := range hours {
				due := time.Now().Add(time.Duration(hour) * time.Hour)
				want = append(want, fmt.Sprint("scheduledJobId=j scheduledDueTime=", due.UnixMilli()))
			}
			n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
			s := core.Schedule{Name: "j", Queue: "a-1", Cron: "0 1-5/2 * * *", Dialect: dialect}
			forwarded := core.Message{Attributes: []core.Attribute{{Name: core.DueTimeHeader, Value: []byte("1")}}}
			n.ok(addSchedule(n.engine.Client(core.Principal{Name: "ann", Listed: true}), s, forwarded))
			n.after(150*time.Minute, "a-1", 1)
			n.restart()
			n.after(4*time.Hour, "a-1", int64(len(hours)))
			if got := n.attributesOfRuns("a-1"); !slices.Equal(got, want) {
				t.Errorf("in the dialect %q, got %q, want %q", dialect, got, want)
			}
			_, err := n.engine.RetireNames(t.Context(), []string{"ann"}) // stores the schedule again
			n.ok(err)
			if all := n.schedules(); len(all) != 1 || all[0].Schedule != s || all[0].User == "ann" {
				t.Errorf("got %+v, want %+v", all, s)
			}
		})
	}
}

func TestNewDialectMovesTheNextRun(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		s := core.Schedule{Name: "s", Queue: "q", Cron: "0 9 3-7 * */6"} // the test starts on Saturday, January 1
		n.putSchedule(s, "")
		s.Dialect = core.DialectCrontab
		n.putSchedule(s, "")
		if got := time.UnixMilli(n.schedules()[0].Next).UTC().Format(time.DateTime); got != "2000-02-05 09:00:00" {
			t.Errorf("the next run is at %s", got)
		}
	})
}

func TestDelayedRunKeepsItsDueTime(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		want := fmt.Sprint("scheduledJobId=s scheduledDueTime=", time.Now().Add(time.Hour).UnixMilli())
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.putSchedule(core.Schedule{Name: "s", Queue: "a-1", Cron: "@hourly", Dialect: core.DialectCrontab}, "")
		n.ok(n.as("ann").Delete(t.Context(), "a-1"))
		time.Sleep(130 * time.Minute)
		n.restart()
		n.ok(n.declare("ann", "a-1", settings.QueueConfig{}))
		n.after(10*time.Minute, "a-1", 1)
		if got := n.attributesOfRuns("a-1"); got[0] != want {
			t.Errorf("got %q, want %q", got, want)
		}
	})
}

func TestDueTimeDoesNotCountTowardSizeLimits(t *testing.T) {
	for _, s := range []core.Schedule{{Queue: "q"}, {Topic: "t"}} {
		withScheduleNode(t, func(n *scheduleNode) {
			const limit = 1024
			n.subscribe("q", "t", settings.QueueConfig{MaxMessageBytes: limit}, core.BindingOptions{})
			s.Name = "s"
			s.Cron = "0 * * * *"
			n.ok(addSchedule(n.client, s, core.Message{Body: make([]byte, limit-len(core.ScheduleHeader+s.Name))}))
			time.Sleep(90 * time.Minute)
			got, err := n.client.Receive(n.t.Context(), "q", core.ReceiveOptions{Max: 10, Visibility: time.Hour}, nil)
			n.ok(err)
			if len(got) != 1 || len(slices.Collect(got[0].Attributes)) != 2 {
				n.t.Errorf("%+v: got %d runs, want one with its job ID and due time", s, len(got))
			}

			tx := n.client.Begin()
			padding := core.Attribute{Name: core.DueTimeHeader, Type: "Number.long", Value: make([]byte, limit)}
			n.ok(tx.Publish("q", core.Message{Attributes: []core.Attribute{padding}}))
			if _, err := tx.Commit(n.t.Context()); !errors.Is(err, core.ErrTooLarge) {
				n.t.Errorf("got %v for a large attribute with that name", err)
			}
		})
	}
}

func TestRunWithoutRoomForItsDueTimeIsStillSent(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		var m core.Message
		for i := range core.MaxAttributes - 1 {
			m.Attributes = append(m.Attributes, core.Attribute{Name: fmt.Sprint("a", i), Value: []byte("x")})
		}
		n.ok(addSchedule(n.as("operator"), core.Schedule{Name: "s", Queue: "q", Cron: "0 * * * *"}, m))
		n.after(90*time.Minute, "q", 1)
	})
}

func TestScheduleThatAnOldNodeWouldMisreadWaitsForTheUpgrade(t *testing.T) {
	var upgraded atomic.Bool
	tune := func(o *core.Options) {
		o.CheckDialects = func() error {
			if upgraded.Load() {
				return nil
			}
			return errors.New("node b runs an earlier version")
		}
	}
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		add := func(cron, dialect string) error {
			s := core.Schedule{Name: "j", Queue: "q", Cron: cron, Dialect: dialect}
			return addSchedule(n.as("operator"), s, core.Message{})
		}
		n.ok(add("*/5 * * * *", core.DialectActiveMQ))
		n.ok(add("0 9 1-7 * */7", ""))
		n.fails(add("0 0 1 */3 *", core.DialectActiveMQ), core.ErrUpgradePending, "node b")
		n.fails(add("@daily", core.DialectCrontab), core.ErrUpgradePending, "@daily")
		upgraded.Store(true)
		n.ok(add("@daily", core.DialectCrontab))
	})
}
