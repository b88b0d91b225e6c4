package core

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"
	_ "time/tzdata" // every node must know a schedule's zone, even in a container that has no zone files

	"github.com/netresearch/go-cron"

	"github.com/leasemq/broker/core/message"
)

const (
	maxCronGap = 366*24*time.Hour + time.Hour // a leap year, and a change of the clocks
	// A clock reset by less than this does not repeat a run at a fixed hour. Vixie cron has the same threshold.
	minRepeatedReset = 3 * time.Hour
)

var errUnknownZone = fmt.Errorf("%w: unknown time zone", ErrInvalidArgument)

// cronSchedule is a parsed cron expression and its time zone.
type cronSchedule struct {
	fields    cron.Schedule // gets the readings of the local clock as times in UTC
	zone      *time.Location
	everyHour bool // the hour is "*", so the schedule continues through a repeated hour
}

// parseCron parses five fields. They may follow CRON_TZ=ZONE if the zone argument is empty.
func parseCron(expression, zone string) (*cronSchedule, error) {
	invalid := func(reason any) error {
		return fmt.Errorf("%w: invalid cron expression %.100q: %.200v", ErrInvalidArgument, expression, reason)
	}
	if len(expression) > cron.MaxSpecLength {
		return nil, invalid("it is too long")
	}
	fields := strings.Fields(expression)
	if len(fields) > 0 && strings.HasPrefix(fields[0], "CRON_TZ=") {
		if zone != "" {
			return nil, invalid("the time zone is given twice")
		}
		zone = strings.TrimPrefix(fields[0], "CRON_TZ=")
		fields = fields[1:]
	}
	if len(fields) != 5 {
		return nil, invalid("use five fields: minute, hour, day of month, month and day of week")
	}
	location, err := time.LoadLocation(zone)
	if err != nil || location == time.Local { // the nodes' own zones may differ
		return nil, fmt.Errorf("%w %.100q: use a name such as Europe/Berlin", errUnknownZone, zone)
	}
	parser := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom)
	parsed, err := parser.Parse("CRON_TZ=UTC " + strings.Join(fields, " "))
	if err != nil && strings.Contains(err.Error(), " option") { // the library's advice is for programmers
		return nil, invalid("the extensions L, W and # are not supported")
	}
	if err != nil {
		return nil, invalid(err)
	}
	return &cronSchedule{fields: parsed, zone: location, everyHour: fields[1] == "*"}, nil
}

// checkGaps returns an error unless the schedule runs at least once a year. Two runs are enough to tell, because only
// February 29 is not in every year.
func (c *cronSchedule) checkGaps(now time.Time) error {
	first := c.next(now, now)
	if first.IsZero() {
		return errors.New("it never matches")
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
	if !c.everyHour && c.reading(due).After(from) { // the clocks have been set back
		from = c.reading(due)
	}
	want := c.fields.Next(from)
	for t := now; !want.IsZero(); {
		at := t.Add(want.Sub(c.reading(t)))
		end := c.offsetEnd(t)
		switch {
		case at.Before(t): // the clocks have skipped that reading
			return t
		case end.IsZero() || at.Before(end):
			return at
		case c.everyHour:
			want = c.fields.Next(c.reading(end).Add(-time.Second))
		}
		t = end
	}
	return time.Time{}
}

// reading returns what the local clock shows at t, as a time in UTC.
func (c *cronSchedule) reading(t time.Time) time.Time {
	_, seconds := t.In(c.zone).Zone()
	return t.Add(time.Duration(seconds) * time.Second).UTC()
}

// offsetEnd returns a later time until which the zone keeps the offset that it has at t, or the zero time for forever.
func (c *cronSchedule) offsetEnd(t time.Time) time.Time {
	_, end := t.In(c.zone).ZoneBounds()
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
	c, err := parseCron(s.Cron, s.Zone)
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
	c, err := parseCron(s.Cron, s.Zone)
	switch {
	case !ok || err != nil:
		return r.deadline(due)
	case !c.everyHour && r.from-r.to < minRepeatedReset.Milliseconds():
		return due
	}
	next, _ := s.nextRun(r.to, r.to)
	return cmp.Or(next, due)
}
