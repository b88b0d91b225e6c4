package core

import (
	"errors"
	"fmt"
	"strings"

	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/internal/cronexpr"
	"github.com/leasemq/broker/internal/printable"
)

// failureID identifies a schedule among those that the named queue holds. Clients can give several the same name.
func (s *Schedule) failureID(holder string) string {
	return strings.Join([]string{holder, s.Name, s.Queue, s.Topic}, "\x00")
}

// Failure returns why the due run of a schedule is delayed, or "" if it is not.
func (x *Schedules) Failure(s NamedSchedule) string {
	holder := namedScheduleQueue
	if s.ByClient {
		holder = userQueueName(scheduleQueue, s.User)
	}
	if p, found := x.failures.Latest(failures.Schedule, s.failureID(holder)); found {
		return p.Statement()
	}
	return ""
}

// noteRun records the outcome of a run of a schedule that the named queue holds.
func (x *Schedules) noteRun(holder string, s *storedSchedule, err error) {
	if err == nil || errors.Is(err, ErrNotHeld) {
		x.failures.Clear(failures.Schedule, s.failureID(holder))
		return
	}
	x.failures.Fail(failures.Schedule, s.failureID(holder), func() failures.Failure {
		f := failures.Failure{Subject: fmt.Sprintf("the schedule %.200q", s.Name), Queues: []string{holder, s.Queue}}
		if s.by != nil && s.by.Name != "" {
			f.Subject += fmt.Sprintf(" of user %.100q", s.by.Name)
		}
		f.Cause, f.Detail, f.Remedy = s.diagnose(err)
		f.Cause = "cannot run, because " + f.Cause
		if holder == namedScheduleQueue {
			f.Remedy += ", or remove the schedule with " + printable.Hint("broker", "schedule", "rm", "--", s.Name)
		} else {
			f.Remedy += ", or have its client remove the schedule" // the command removes every user's with that name
		}
		return f
	})
}

// diagnose describes the error of a run; see failures.Problem.
func (s *Schedule) diagnose(err error) (cause, detail, remedy string) {
	destination := fmt.Sprintf("queue %q", s.Queue)
	if s.Topic != "" {
		destination = fmt.Sprintf("topic %.200q", s.Topic)
	}
	switch {
	case errors.Is(err, cronexpr.ErrUnknownZone):
		return "this node does not know its time zone", err.Error(), "update this node or its time zone files"
	case errors.Is(err, ErrNoQueue) && s.Queue != "":
		return "its " + destination + " does not exist", "", createQueueHint(s.Queue)
	case errors.Is(err, ErrQueueFull) && !errors.Is(err, ErrCopyRefused):
		return "its " + destination + " is full", "", "consume its messages or raise its limit"
	}
	return "its " + destination + " refuses the message", withNames(err), "remove the cause of that error"
}
