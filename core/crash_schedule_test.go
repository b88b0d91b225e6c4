package core_test

import (
	"context"
	"fmt"
	"time"

	"github.com/leasemq/broker/core"
)

// This file adds schedules to the crash model. The body of each run is the name of its schedule.

const (
	runQueue     = "side.runs" // the destination of every schedule
	cronSchedule = "every-minute"
)

// startCron adds a schedule that runs until checkSchedules.
func (w *crashDriver) startCron() {
	w.declareSideQueue(runQueue)
	w.cronFrom = time.Now().Truncate(time.Minute).Add(time.Minute)
	s := core.Schedule{Name: cronSchedule, Queue: runQueue, Cron: "* * * * *"}
	if _, err := w.operator().PutSchedule(context.Background(), s, core.Message{Body: []byte(s.Name)}); err != nil {
		w.failf("add the cron schedule: %w", err)
	}
}

// repeat adds a schedule whose runs are so close together that a crash is likely to interrupt one.
func (w *crashDriver) repeat() {
	s := core.Schedule{
		Name:    fmt.Sprint("repeat-", len(w.schedules)),
		Queue:   runQueue,
		Period:  pick(w.rng, time.Millisecond, 20*time.Millisecond, time.Second),
		Repeats: w.rng.Int64N(20),
	}
	w.note("schedule %+v", s)
	w.schedules = append(w.schedules, s)
	var err error
	w.launch(true, func() { err = addSchedule(w.client, s, core.Message{Body: []byte(s.Name)}) }, func() {
		if err != nil {
			w.failf("add the schedule %s: %w", s.Name, err)
		}
	})
}

// checkSchedules checks that no run was missed or sent twice. Every repetition must have had time to end.
func (w *crashDriver) checkSchedules() {
	end := time.Now().Truncate(time.Minute).Add(90 * time.Second) // between two runs of the cron schedule
	time.Sleep(time.Until(end))
	runs := map[string]int64{}
	w.tap.withLedgers(func(l, _ *ledger) {
		for _, s := range l.messagesOf(runQueue) {
			name := string(s.Body)
			due := w.cronFrom.Add(time.Duration(runs[name]) * time.Minute)
			if at := time.UnixMilli(s.EnqueuedAt); name == cronSchedule && !at.Truncate(time.Minute).Equal(due) {
				w.failf("the run that is due at %v was sent at %v", due, at)
			}
			runs[name]++
		}
	})
	if want := int64(end.Sub(w.cronFrom)/time.Minute) + 1; runs[cronSchedule] != want {
		w.failf("the cron schedule ran %d times, want %d", runs[cronSchedule], want)
	}
	for _, s := range w.schedules {
		if runs[s.Name] != s.Repeats+1 {
			w.failf("the schedule %s ran %d times, want %d", s.Name, runs[s.Name], s.Repeats+1)
		}
	}
}
