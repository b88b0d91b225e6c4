package core_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// jobRules lets ann and bob send to a-*, but only ann read there. Eve has no access to it.
const jobRules = "user ann; queue all a-*; topic readwrite a/#; " +
	"user bob; queue write a-*; topic write a/#; queue all b-*; user eve; queue all e-*"

// withJobs runs a test on a node with the queue a-q, and the queue a-sub for the topic a/t.
func withJobs(t *testing.T, test func(*testing.T, *aclNode)) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.reload(jobRules)
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.ok(n.declare("ann", "a-sub", settings.QueueConfig{}, core.Binding{Filter: "a/t"}))
		test(t, n)
	})
}

// delayedJob returns a job whose JMSMessageID and body are the given ID.
func delayedJob(id string, delay time.Duration) core.Message {
	m := core.Message{ID: core.NewMessageID(), Body: []byte(id), Origin: core.OriginOpenWire, Delay: delay, Job: true}
	m.Attributes = []core.Attribute{(&message.Envelope{MessageID: []byte(id)}).Attribute(m.ID)}
	return m
}

// sendJobs sends a job of each kind. Their IDs are the prefix, followed by 1 to 4, and they are due after as many minutes.
func (n *aclNode) sendJobs(user, prefix string) {
	n.t.Helper()
	n.ok(n.send(user, "a-q", delayedJob(prefix+"1", time.Minute)))
	n.ok(n.publish(user, "a/t", delayedJob(prefix+"2", 2*time.Minute)))
	for i, s := range []core.Schedule{{Queue: "a-q"}, {Topic: "a/t"}} {
		s.Name = fmt.Sprint(prefix, 3+i)
		s.Period = time.Hour
		s.Repeats = 1
		n.ok(addSchedule(n.as(user), s, delayedJob(s.Name, time.Duration(3+i)*time.Minute)))
	}
}

// listsJobs checks the bodies of the jobs that the user sees, and returns their IDs.
func (n *aclNode) listsJobs(user, want string) (ids []string) {
	n.t.Helper()
	var bodies []string
	n.ok(n.as(user).VisitJobs(context.Background(), core.AllJobs(), func(j core.Job) error {
		bodies = append(bodies, string(j.Message.Body))
		ids = append(ids, j.Name)
		return nil
	}))
	if got := strings.Join(bodies, " "); got != want {
		n.t.Errorf("%s sees the jobs %q, want %q", user, got, want)
	}
	return ids
}

func (n *aclNode) removeJob(user, id string) error {
	return n.as(user).RemoveJob(context.Background(), id)
}

func (n *aclNode) jobRecords() (names []string) {
	n.t.Helper()
	n.ok(n.as("operator").Records(context.Background(), "$jobs/", "", func(name string, _ []byte) bool {
		names = append(names, name)
		return true
	}))
	return names
}

func (n *aclNode) hasJobRecords(want int) {
	n.t.Helper()
	synctest.Wait()
	if got := n.jobRecords(); len(got) != want {
		n.t.Errorf("the index has the records %q, want %d", got, want)
	}
}

func TestRemovedJobsNeverRun(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.sendJobs("ann", "x")
		n.sendJobs("ann", "y")
		n.restart()
		n.listsJobs("ann", "x1 y1 x2 y2 x3 y3 x4 y4")
		for _, id := range strings.Fields("x1 x2 x3 x4 x1 unknown") {
			n.ok(n.removeJob("ann", id))
		}
		n.hasJobRecords(4)
		n.holds("a-q", 1)
		n.restart()
		n.after(5*time.Minute, "a-q", 2)
		n.listsJobs("ann", "y3 y4")
		for _, id := range strings.Fields("y1 y2 y3") { // the first two have run, so their messages stay
			n.ok(n.removeJob("ann", id))
		}
		n.after(2*time.Hour, "a-q", 2)
		n.holds("a-sub", 3)
		n.hasJobRecords(0)
	})
}

func TestJobsOfOtherUsersNeedPermissions(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.sendJobs("ann", "x")
		n.sendJobs("bob", "y")
		n.listsJobs("bob", "")
		n.ok(n.as("eve").RemoveJobs(t.Context(), core.AllJobs()))
		for _, id := range strings.Fields("x1 x2 x3 x4") {
			err := n.removeJob("eve", id)
			n.fails(err, core.ErrForbidden)
			if text := err.Error(); strings.Contains(text, "a-q") || strings.Contains(text, "a/t") {
				t.Errorf("the error %q names the destination", err)
			}
		}
		n.ok(n.as("bob").RemoveJobs(t.Context(), core.AllJobs()))
		n.ok(n.send("bob", "a-q", delayedJob("x1", time.Second)))
		n.ok(n.removeJob("bob", "x1")) // removes only his own job with that ID
		for _, id := range n.listsJobs("ann", "x1 x2 x3 x4") {
			n.ok(n.removeJob("bob", id))
		}
		n.listsJobs("ann", "")

		n.putSchedule(core.Schedule{Name: "nightly", Queue: "a-q", Cron: "0 0 * * *"}, "named")
		n.fails(n.removeJob("ann", "nightly"), core.ErrInvalidArgument, "named schedule")
		n.listsJobs("ann", "")
	})
}

func TestReusedNameDoesNotOwnTheJobsOfItsFormerUser(t *testing.T) {
	for name, retire := range map[string]func(*testing.T, *core.Engine) error{
		"removed": func(t *testing.T, e *core.Engine) error { return e.RetireUser(t.Context(), "bob") },
		"reused": func(t *testing.T, e *core.Engine) error {
			_, err := e.RetireNames(t.Context(), []string{"bob"})
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			withJobs(t, func(t *testing.T, n *aclNode) {
				n.ok(n.send("ann", "a-q", delayedJob("x", time.Minute)))
				n.ok(n.send("bob", "a-q", delayedJob("y", time.Hour)))
				n.ok(retire(t, n.engine))
				n.ok(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()))
				n.ok(n.as("bob").RemoveJobs(t.Context(), core.AllJobs()))
				n.listsJobs("ann", "y")

				if found, err := n.engine.Adopt(t.Context(), "bob"); !found || err != nil {
					t.Errorf("Adopt returned %t, %v; want it to find the job", found, err)
				}
				n.ok(n.as("bob").RemoveJobs(t.Context(), core.AllJobs()))
				n.listsJobs("ann", "")
			})
		})
	}
}

func TestOnlyJobsAreRemoved(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-slow", settings.QueueConfig{Delay: time.Hour}))
		n.ok(n.send("ann", "a-slow", delayedJob("default delay", 0)))
		n.settleOne("ann", "a-q", core.Settlement{Action: core.SettleRelease, Delay: time.Hour})
		n.ok(n.send("ann", "a-q", core.Message{Origin: core.OriginSQS, Delay: time.Hour}))
		n.ok(n.publish("ann", "a/t", core.Message{Origin: core.OriginSTOMP, Delay: time.Minute}))
		n.listsJobs("ann", "")
		n.ok(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()))
		n.after(time.Minute, "a-sub", 1)
		n.holds("a-q", 2)
		n.holds("a-slow", 1)
	})
}

func TestJobRangeIncludesItsEnds(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.sendJobs("ann", "x")
		now := time.Now()
		r := core.JobRange{Start: now.Add(2 * time.Minute).UnixMilli(), End: now.Add(3 * time.Minute).UnixMilli()}
		n.ok(n.as("ann").RemoveJobs(t.Context(), r))
		n.listsJobs("ann", "x1 x4")
	})
}

func TestJobIsRemovedWhileItIsRetried(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-full", settings.QueueConfig{MaxMessages: 1}, core.Binding{Filter: "a/t"}))
		n.ok(n.send("ann", "a-full", core.Message{}))
		n.sendJobs("ann", "x")
		n.after(5*time.Minute, "a-sub", 0)
		n.ok(n.removeJob("ann", "x2"))
		n.ok(n.removeJob("ann", "x4"))
		n.ok(n.as("ann").Purge(t.Context(), "a-full"))
		n.after(2*time.Hour, "a-sub", 0)
	})
}

func TestJobRecordsEndWithTheirMessages(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.sendJobs("ann", "x")
		for _, queue := range []string{"a-purged", "a-deleted", "a-kept"} {
			n.ok(n.declare("ann", queue, settings.QueueConfig{}))
			n.ok(n.send("ann", queue, delayedJob(queue, 24*time.Hour)))
		}
		time.Sleep(70 * time.Minute)
		n.hasJobRecords(3)
		n.ok(n.as("ann").Purge(t.Context(), "a-purged"))
		n.ok(n.as("ann").Delete(t.Context(), "a-deleted"))
		n.listsJobs("ann", "a-kept")
		time.Sleep(2 * time.Minute)
		n.hasJobRecords(1)
	})
}

// Version 0.2.0 kept no index, and named each schedule with a random ID.
func TestJobsOfAnEarlierReleaseAreFound(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.sendJobs("ann", "x")
		n.ok(addSchedule(n.as("ann"), everySecond("ID:random", "a-q"), delayedJob("x5", 5*time.Minute)))
		header := core.Attribute{Kind: core.AttributeProperty, Name: "AMQ_SCHEDULED_DELAY", Value: []byte("3600000")}
		n.ok(n.send("ann", "a-q", core.Message{
			Body: []byte("stomp"), Origin: core.OriginSTOMP, Delay: time.Hour, Attributes: []core.Attribute{header},
		}))
		n.dropJobRecords()
		n.restartAfterEarlierRelease()

		n.ok(n.removeJob("ann", "x5"))
		n.listsJobs("ann", "x1 x2 x3 x4 stomp")
		n.ok(n.as("eve").RemoveJobs(t.Context(), core.AllJobs()))
		n.fails(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()), core.ErrInvalidArgument, "sender is unknown")
		for _, id := range n.listsJobs("ann", "x1 stomp") {
			n.ok(n.removeJob("ann", id))
		}
		n.ok(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()))
		n.after(2*time.Hour, "a-q", 0)
	})
}

func TestJobsAreRemovedAfterAClockReset(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.startAhead(24 * time.Hour)
		n.sendJobs("ann", "x")
		n.resetClock()
		n.listsJobs("ann", "x1 x2 x3 x4")
		n.ok(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()))
		n.after(48*time.Hour, "a-q", 0)
	})
}

func TestManyJobsAreListedInOrder(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		const total = 17_000 // more than are sorted at once
		var jobs []core.Message
		for i := range total {
			jobs = append(jobs, delayedJob(fmt.Sprint(i), time.Duration(total-i)*time.Second))
		}
		n.ok(n.send("ann", "a-q", jobs...))
		left := total
		n.ok(n.as("ann").VisitJobs(t.Context(), core.AllJobs(), func(j core.Job) error {
			left--
			if j.Name != fmt.Sprint(left) {
				return fmt.Errorf("got job %s, want %d", j.Name, left)
			}
			return nil
		}))
		if left != 0 {
			t.Errorf("%d jobs were not listed", left)
		}
		n.ok(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()))
		n.holds("a-q", 0)
		n.hasJobRecords(0)
	})
}
