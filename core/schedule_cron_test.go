package core

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestCronAcrossClockChanges(t *testing.T) {
	for _, test := range []struct{ zone, cron, from, want string }{
		{"Europe/Berlin", "30 2 * * *", "2027-03-27 12:00", "28 03:00+02, 29 02:30+02"},
		{"Europe/Berlin", "30 2 * * *", "2027-10-30 12:00", "31 02:30+02, 01 02:30+01"},
		{"Europe/Berlin", "10,40 2,3 * * *", "2027-03-27 12:00", "28 03:00+02, 28 03:10+02, 28 03:40+02"},
		{"Europe/Berlin", "30 * * * *", "2027-10-31 01:45", "31 02:30+02, 31 02:30+01, 31 03:30+01"},
		{"Europe/Berlin", "30 * * * *", "2027-03-28 01:00", "28 01:30+01, 28 03:30+02"},
		{"Europe/Berlin", "0 12 * * *", "2040-12-30 00:00", "30 12:00+01, 31 12:00+01, 01 12:00+01"},
		{"America/New_York", "30 1 * * *", "2027-11-06 12:00", "07 01:30-04, 08 01:30-05"},
		{"America/Santiago", "0 0 * * *", "2027-09-04 12:00", "05 01:00-03, 06 00:00-03"},
		{"Australia/Lord_Howe", "15 2 * * *", "2027-10-02 12:00", "03 02:30+11, 04 02:15+11"},
		{"Europe/Berlin", "30 */1 * * *", "2027-10-31 01:45", "31 02:30+02, 31 03:30+01"}, // as in v0.2.0
		{"UTC", "0 0 13 * 5", "2027-01-02 00:00", "08 00:00Z, 13 00:00Z"},
	} {
		c, err := (&Schedule{Cron: "CRON_TZ=" + test.zone + " " + test.cron}).parseCron()
		if err != nil {
			t.Fatal(err)
		}
		at, _ := time.ParseInLocation("2006-01-02 15:04", test.from, c.Zone)
		var got []string
		for range strings.SplitSeq(test.want, ",") {
			at = c.next(at, at.Add(time.Millisecond))
			got = append(got, at.In(c.Zone).Format("02 15:04Z07"))
		}
		if all := strings.Join(got, ", "); all != test.want {
			t.Errorf("%q in %s: got %s, want %s", test.cron, test.zone, all, test.want)
		}
	}
}

func TestNightlyCronRunsOnceADay(t *testing.T) {
	const zones = "Europe/Berlin America/New_York America/Santiago America/Havana Australia/Lord_Howe Africa/Cairo"
	for zone := range strings.FieldsSeq(zones) {
		for _, at := range []string{"0 0", "30 0", "0 1", "30 1", "0 2", "30 2", "0 3", "30 23"} {
			c, err := (&Schedule{Cron: at + " * * *", Zone: zone, Dialect: DialectCrontab}).parseCron()
			if err != nil {
				t.Fatal(err)
			}
			due := time.Date(2026, 12, 31, 23, 59, 0, 0, c.Zone)
			now := due
			for day := range 730 {
				due = c.next(due, now)
				now = due.Add(40 * time.Minute) // each run is late
				if want := time.Date(2027, 1, 1+day, 12, 0, 0, 0, c.Zone); due.In(c.Zone).YearDay() != want.YearDay() {
					t.Fatalf("%q in %s: run %d is at %v", at, zone, day, due.In(c.Zone))
				}
			}
		}
	}
}

// debianRuns lists the runs in two days by the rules in Debian's cron(8). A job with a wildcard in its minute or hour follows
// the clock. Any other runs once when the clock first reaches or passes its time.
func debianRuns(c *cronSchedule, wildcard bool, from time.Time) (runs []time.Time) {
	reached := c.reading(from)
	for i := range 48 * 60 {
		at := from.Add(time.Duration(i+1) * time.Minute)
		shown := c.reading(at)
		if wildcard {
			reached = shown.Add(-time.Minute)
		}
		if !c.Fields.Next(reached).After(shown) {
			runs = append(runs, at)
		}
		if shown.After(reached) {
			reached = shown
		}
	}
	return runs
}

func TestCrontabFollowsDebianAcrossClockChanges(t *testing.T) {
	wildcards := map[string]bool{
		"* */1": true, "0 */2": true, "*/15 2": true, "* 1-3": true, "0 */24": true, "30 2": false, "0,30 0-3": false,
		"30 0-23": true, // Debian would pause for an hour
	}
	for zone := range strings.FieldsSeq("Europe/Berlin America/Havana Australia/Lord_Howe") {
		for times, wildcard := range wildcards {
			c, err := (&Schedule{Cron: times + " * * *", Zone: zone, Dialect: DialectCrontab}).parseCron()
			if err != nil {
				t.Fatal(err)
			}
			for _, month := range []time.Month{time.January, time.July} {
				_, change := time.Date(2027, month, 1, 0, 0, 0, 0, c.Zone).ZoneBounds()
				at := change.Add(-24 * time.Hour)
				for _, want := range debianRuns(c, wildcard, at) {
					if at = c.next(at, at); !at.Equal(want) {
						t.Fatalf("%q in %s: got a run at %v, want %v", times, zone, at, want)
					}
				}
			}
		}
	}
}

func TestDateOnADayOfTheWeekMaySkipYears(t *testing.T) {
	s := Schedule{Name: "a", Queue: "q", Cron: "0 0 1 1 1", Dialect: DialectActiveMQ}
	runs, err := s.NextRuns(time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC), 3)
	if err = errors.Join(err, CheckSchedule(s)); err != nil || runs[1].Year() != 2035 || runs[2].Year() != 2046 {
		t.Errorf("got %v (%v)", runs, err)
	}
	for cron, want := range map[string]string{
		"0 0 29 2 *":                     "more than a year apart",
		"0 0 30 2 1":                     "never matches",
		"TZ=Europe/Berlin * 2 25-31 3 0": "never matches", // the clocks skip that hour
	} {
		s.Cron = cron
		if err := CheckSchedule(s); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", cron, err, want)
		}
	}
}

func TestInvalidScheduleIsNamed(t *testing.T) {
	for _, test := range []struct{ name, cron, zone, want string }{
		{"a", "0 0 30 2 *", "", `"0 0 30 2 *": it never matches`},
		{"a", "0 0 29 2 *", "", `"0 0 29 2 *": its runs are more than a year apart`},
		{"a", "61 * * * *", "", `"61 * * * *"`},
		{"a", "0 * * * * *", "", "five fields"},
		{"a", "0 0 L * *", "", "L, W and # are not supported"},
		{"a", "0 0 15W * *", "", "L, W and # are not supported"},
		{"a", "0 0 * * FRI#3", "", "L, W and # are not supported"},
		{"a", "@daily", "", `"@daily"`},
		{"a", " ", "", "five fields"},
		{"a", "", "", "needs a cron expression"},
		{"a", "* * * * *", "Mars/Olympus", `zone "Mars/Olympus"`},
		{"a", "CRON_TZ=Local * * * * *", "", `zone "Local"`},
		{"a", "CRON_TZ=UTC * * * * *", "UTC", "twice"},
		{"a/b", "* * * * *", "", `name "a/b"`},
	} {
		err := CheckSchedule(Schedule{Name: test.name, Queue: "q", Cron: test.cron, Zone: test.zone})
		if !errors.Is(err, ErrInvalidArgument) || !strings.Contains(err.Error(), test.want) {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func FuzzCron(f *testing.F) {
	f.Add("CRON_TZ=Europe/Berlin */7 1-3,22 ? JAN-OCT MON", int32(0))
	f.Fuzz(func(t *testing.T, expression string, seconds int32) {
		c, err := (&Schedule{Cron: expression, Dialect: DialectCrontab}).parseCron()
		if err != nil {
			return
		}
		now := time.Unix(1<<31+int64(seconds), 0)
		if at := c.next(now, now); !at.IsZero() && !at.After(now) {
			t.Fatalf("the run after %v is at %v", now, at)
		}
	})
}
