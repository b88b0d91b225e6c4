package core_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
)

func yearly(name string) core.Schedule {
	return core.Schedule{Name: name, Cron: "0 0 1 7 *", Queue: "a-q"}
}

// listsSchedules checks the names and users of the schedules that an operator sees from a name on, until it has seen most.
func (n *aclNode) listsSchedules(from string, most int, want string) {
	n.t.Helper()
	var got []string
	operator := n.engine.Client(core.Principal{Broker: true, Operator: true})
	n.ok(operator.VisitSchedules(context.Background(), from, func(s core.NamedSchedule) bool {
		got = append(got, s.Name+":"+s.User)
		return len(got) < most
	}))
	if strings.Join(got, " ") != want {
		n.t.Errorf("the schedules from %q are %q, want %q", from, got, want)
	}
}

func TestSchedulesAreVisitedInTheOrderOfTheirNames(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		for _, name := range []string{"c", "a.1", "a", "b"} {
			n.putSchedule(yearly(name), name)
		}
		n.ok(addSchedule(n.as("bob"), everySecond("b", "a-q"), core.Message{}))
		n.ok(n.send("ann", "a-q", delayedJob("b", time.Hour)))
		time.Sleep(3 * time.Second)
		n.listsSchedules("", 9, "a: a.1: b: b:bob c:")
		n.listsSchedules("a.", 2, "a.1: b: b:bob")
		n.listsSchedules("d", 9, "")
		if own, err := n.as("bob").Schedules(t.Context()); len(own) != 1 || own[0].User != "bob" || err != nil {
			t.Errorf("bob's schedules are %+v, %v", own, err)
		}

		// An operator's schedule is not a job, even for the anonymous user, whose name is also empty.
		n.listsJobs("ann", " b")
		n.ok(n.engine.Client(core.Principal{}).RemoveJobs(t.Context(), core.AllJobs()))
		n.listsSchedules("c", 9, "c:")
	})
}

// Version 0.2.0 kept no index.
func TestSchedulesOfAnEarlierReleaseAreReplacedAndRemoved(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		forgetIndex := func() {
			tx := n.as("operator").Begin()
			for _, name := range n.jobRecords() {
				n.ok(tx.DropRecord(name))
			}
			_, err := tx.Commit(t.Context())
			n.ok(err)
			n.restart()
		}
		n.putSchedule(yearly("a"), "old")
		n.putSchedule(yearly("b"), "old")
		forgetIndex()
		if created := n.putSchedule(yearly("a"), "new"); created {
			t.Error("the schedule was stored twice")
		}
		forgetIndex()
		n.ok(n.as("operator").RemoveSchedule(t.Context(), "b"))
		n.hasJobRecords(1)
		forgetIndex()
		if s, err := core.SchedulesOf(n.engine).Named(t.Context(), "a"); string(s.Message.Body) != "new" || err != nil {
			t.Errorf("the schedule is %+v, %v", s, err)
		}
		n.listsSchedules("", 9, "a:")
	})
}

func TestRunningSchedulesAreListedOnce(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		const count = 300 // more than a page of the index
		for i := range count {
			n.ok(addSchedule(n.as("ann"), everySecond(fmt.Sprintf("s%03d", i), "a-q"), core.Message{}))
		}
		visited := 0
		n.ok(n.as("ann").VisitSchedules(t.Context(), "", func(s core.NamedSchedule) bool {
			if want := fmt.Sprintf("s%03d", visited); s.Name != want {
				t.Errorf("visited %s, want %s", s.Name, want)
				return false
			}
			visited++
			time.Sleep(20 * time.Millisecond)
			return true
		}))
		if visited != count {
			t.Errorf("visited %d schedules, want %d", visited, count)
		}
	})
}
