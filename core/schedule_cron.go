package core

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/cronexpr"
)

const (
	maxCronGap = 366*24*time.Hour + time.Hour // a leap year, and a change of the clocks
	// A clock reset by less than this does not repeat a run at a fixed hour. Vixie cron has the same threshold.
	minRepeatedReset = 3 * time.Hour
)

// cronSchedule finds the times of a cron expression.
type cronSchedule struct{ *cronexpr.Expression }

func (s *Schedule) parseCron() (*cronSchedule, error) {
	expression, err := cronexpr.Parse(s.Cron, s.Zone, s.Dialect)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalidArgument, err)
	}
	return &cronSchedule{expression}, nil
}

// NextRuns returns the times of a cron schedule's first n runs after the given time, in the schedule's zone.
func (s *Schedule) NextRuns(after time.Time, n int) (runs []time.Time, _ error) {
	c, err := s.parseCron()
	if err != nil {
		return nil, err
	}
	for range n {
		after = c.next(after, after)
		runs = append(runs, after.In(c.Zone))
	}
	return runs, nil
}

// checkGaps returns an error unless one of the schedule's dates is in every year. Two runs are enough to tell, because only
// February 29 is not.
func (c *cronSchedule) checkGaps(now time.Time) error {
	first := c.next(now, now)
	if first.IsZero() {
		return errors.New("it never matches")
	}
	if !c.Fields.DowOrDom { // a date on a given day of the week, such as Friday the 13th, may skip years
		anyWeekday := *c.Fields
		anyWeekday.Dow = 1<<7 - 1
		c = &cronSchedule{&cronexpr.Expression{Fields: &anyWeekday, Zone: c.Zone}}
	}
	if second := c.next(first, first); second.IsZero() || second.Sub(first) > maxCronGap {
		return errors.New("its runs are more than a year apart")
	}
	return nil
}

// next returns the first run after now, or the zero time if there is none. The previous run was due at the given time.
//
// The library's own zone handling repeats or skips a run when the clocks change. It therefore sees only the reading of the
// local clock, and next finds the first moment at which that clock shows the result or a later time.
func (c *cronSchedule) next(due, now time.Time) time.Time {
	from := c.reading(now)
	if !c.Wildcard && c.reading(due).After(from) { // the clocks have been set back
		from = c.reading(due)
	}
	want := c.Fields.Next(from)
	limit := now.AddDate(cronexpr.SearchYears, 0, 0) // the clocks may skip every run
	for t := now; !want.IsZero() && t.Before(limit); {
		at := t.Add(want.Sub(c.reading(t)))
		end := c.offsetEnd(t)
		switch {
		case at.Before(t): // the clocks have skipped that reading
			return t
		case end.IsZero() || at.Before(end):
			return at
		case c.Wildcard:
			want = c.Fields.Next(c.reading(end).Add(-time.Second))
		}
		t = end
	}
	return time.Time{}
}

// reading returns what the local clock shows at t, as a time in UTC.
func (c *cronSchedule) reading(t time.Time) time.Time {
	_, seconds := t.In(c.Zone).Zone()
	return t.Add(time.Duration(seconds) * time.Second).UTC()
}

// offsetEnd returns a later time until which the zone keeps the offset that it has at t, or the zero time for forever.
func (c *cronSchedule) offsetEnd(t time.Time) time.Time {
	_, end := t.In(c.Zone).ZoneBounds()
	if !end.IsZero() && !end.After(t) { // beyond a zone's listed changes, Go ends a leap year a day early
		return t.Add(24 * time.Hour)
	}
	return end
}

// nextRun returns when the run after the one that was due at the given time is due. It skips the runs that have been missed.
// All times are in Unix milliseconds.
func (s *Schedule) nextRun(due, now int64) (int64, error) {
	due = min(due, now) // a clock reset does not correct the due time of a run that is being retried
	if s.Cron == "" {
		period := ceilMS(s.Period)
		return due + ((now-due)/period+1)*period, nil
	}
	c, err := s.parseCron()
	if err != nil {
		return 0, err
	}
	at := c.next(time.UnixMilli(due), time.UnixMilli(now))
	if at.IsZero() {
		return 0, fmt.Errorf("%w: invalid cron expression %q: it never matches", ErrInvalidArgument, s.Cron)
	}
	return at.UnixMilli(), nil
}

// dueAfterRewind returns the corrected due time of a delayed message. That of a cron schedule is a time of day, which
// must not keep its distance from the present as a delay does.
func (r *rewind) dueAfterRewind(rec []byte, due int64) int64 {
	var stored Stored
	if due <= r.from || message.Decode(rec, &stored) != nil {
		return r.deadline(due)
	}
	s, _, ok := decodeSchedule(&stored)
	c, err := s.parseCron()
	switch {
	case !ok || err != nil:
		return r.deadline(due)
	case !c.Wildcard && r.from-r.to < minRepeatedReset.Milliseconds():
		return due
	}
	next, _ := s.nextRun(r.to, r.to)
	return cmp.Or(next, due)
}
