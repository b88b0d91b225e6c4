package cronexpr

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/netresearch/go-cron"
)

func mustParse(t *testing.T, expression, dialect string) *Expression {
	t.Helper()
	e, err := Parse(expression, "", dialect)
	if err != nil {
		t.Fatal(err)
	}
	return e
}

func setsOf(s *cron.SpecSchedule) [len(fields)]uint64 {
	sets := [...]uint64{s.Minute, s.Hour, s.Dom, s.Month, s.Dow}
	for i, f := range fields {
		sets[i] &= f.all()
	}
	return sets
}

func TestDialects(t *testing.T) {
	for _, test := range []struct{ dialect, expression, want string }{
		{ActiveMQ, "0 0 1 */3 *", "03-01 00:00, 06-01 00:00"},
		{Crontab, "0 0 1 */3 *", "04-01 00:00, 07-01 00:00"},
		{Legacy, "0 0 1 */3 *", "04-01 00:00, 07-01 00:00"},
		{ActiveMQ, "0 9-17/2 * * *", "01-01 10:00, 01-01 12:00, 01-01 14:00, 01-01 16:00, 01-02 10:00"},
		{Crontab, "0 9-17/2 * * *", "01-01 09:00, 01-01 11:00"},
		{ActiveMQ, "0 0 1-31 * 1", "01-04 00:00, 01-11 00:00"},
		{Crontab, "0 0 1-31 * 1", "01-02 00:00, 01-03 00:00"},
		{Legacy, "0 0 1-31 * 1", "01-02 00:00, 01-03 00:00"},
		{Crontab, "0 9 1-7 * */7", "01-03 09:00, 02-07 09:00"},
		{Legacy, "0 9 6-7 * */7", "01-03 09:00, 01-06 09:00, 01-07 09:00, 01-10 09:00"},
		{Crontab, "0 0 */2 * 1", "01-11 00:00, 01-25 00:00"},
		{Crontab, "0 0 1,* * 1", "01-02 00:00"},
		{ActiveMQ, "0/15 * * * *", "01-01 01:00, 01-01 02:00"},
		{Crontab, "0/15 * * * *", "01-01 00:15, 01-01 00:30"},
		{ActiveMQ, "1,2,7-9/2 0 * * *", "01-01 00:02, 01-01 00:08, 01-02 00:02"},
		{Crontab, "1,2,7-9/2 0 * * *", "01-01 00:01, 01-01 00:02, 01-01 00:07, 01-01 00:09"},
		{ActiveMQ, "59-60 23-24 31-32 * *", "01-31 23:59, 03-31 23:59"},
		{ActiveMQ, "0 9 ? * 2", "01-05 09:00"},
		{ActiveMQ, "0 9 * jan 7", "01-03 09:00"},
		{Legacy, "0 9 ? * 2", "01-05 09:00"},
		{Crontab, "0 9 ? * MON-FRI/2", "01-01 09:00, 01-04 09:00, 01-06 09:00"},
		{Crontab, "0 23-1 * * fri-Sun", "01-01 01:00, 01-01 23:00, 01-02 00:00"},
		{Crontab, "0 */24 * * *", "01-02 00:00, 01-03 00:00"},
		{Crontab, "*/60 * * * *", "01-01 01:00, 01-01 02:00"},
		{Crontab, "@hourly", "01-01 01:00"},
		{Crontab, "TZ=UTC @daily", "01-02 00:00"},
		{Crontab, "@midnight", "01-02 00:00"},
		{Crontab, "@weekly", "01-03 00:00"},
		{Crontab, "@monthly", "02-01 00:00"},
		{Crontab, "@yearly", "01-01 00:00"},
	} {
		e := mustParse(t, test.expression, test.dialect)
		at := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC) // a Friday
		var got []string
		for range strings.SplitSeq(test.want, ",") {
			at = e.Fields.Next(at)
			got = append(got, at.Format("01-02 15:04"))
		}
		if all := strings.Join(got, ", "); all != test.want {
			t.Errorf("%q in the dialect %q: got %s, want %s", test.expression, test.dialect, all, test.want)
		}
	}
}

func TestErrorsNameTheField(t *testing.T) {
	for _, test := range []struct{ dialect, expression, want string }{
		{Crontab, "0 9 * * Monday", `the day of the week is "Monday": use 0 to 6, or SUN to SAT`},
		{Legacy, "0 9 * * Monday", `the day of the week is "Monday"`},
		{ActiveMQ, "0 9 * * Monday", `the day of the week is "Monday"`},
		{Crontab, "60 * * * *", `the minute is "60": use 0 to 59`},
		{Crontab, "1,,2 * * * *", `the minute is "1,,2"`},
		{Crontab, "0 *-5 * * *", `the hour is "*-5"`},
		{Crontab, "0 */0 * * *", `the hour is "*/0": only a positive number`},
		{Crontab, "0 0 0 * *", `the day of the month is "0": use 1 to 31`},
		{Crontab, "0 0 1 April *", `the month is "April": use 1 to 12, or JAN to DEC`},
		{Crontab, "0 0 ? * 6L", "L, W and # are not supported"},
		{Crontab, "0 9 ? * 2", "by name"},
		{Crontab, "0 9 ? * MON,3", "by name"},
		{Crontab, "@reboot", "five fields"},
		{Crontab, "TZ=UTC", "five fields"},
		{ActiveMQ, "5/15 * * * *", `the minute is "5/15": it selects nothing`},
		{ActiveMQ, "*/2,5 * * * *", "only a positive number"},
		{ActiveMQ, "0 22-2 * * *", `the hour is "22-2"`},
		{Legacy, "*/60 * * * *", "needs the dialect crontab"},
		{Legacy, "TZ=UTC * * * * *", "needs the dialect crontab"},
		{"quartz", "* * * * *", `unknown dialect "quartz"`},
	} {
		_, err := Parse(test.expression, "", test.dialect)
		if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "strconv") {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}

func TestZonesThatDifferBetweenHostsAreRefused(t *testing.T) {
	const refused = "Local localtime ./localtime posixrules posix/Europe/Berlin right/UTC Europe//Berlin Mars/Olympus"
	for zone := range strings.FieldsSeq(refused) {
		_, separate := Parse("@daily", zone, Crontab)
		_, inline := Parse("CRON_TZ="+zone+" * * * * *", "", ActiveMQ)
		if !errors.Is(separate, ErrUnknownZone) || !errors.Is(inline, ErrUnknownZone) {
			t.Errorf("%s: got %v and %v", zone, separate, inline)
		}
		hostZone, hostErr := time.LoadLocation(zone)
		_, err := Parse("* * * * *", zone, Legacy)
		if hostErr == nil && hostZone != time.Local && err != nil {
			t.Errorf("a schedule without a dialect lost its zone: %v", err)
		}
	}
	for zone := range strings.FieldsSeq("UTC EST5EDT Etc/GMT+1 America/Port-au-Prince America/Argentina/La_Rioja") {
		if e := mustParse(t, "TZ="+zone+" @daily", Crontab); e.Zone.String() != zone {
			t.Errorf("got the zone %v, want %s", e.Zone, zone)
		}
	}
}

func TestSameAsLegacy(t *testing.T) {
	for _, test := range []struct {
		dialect, expression, zone string
		want                      bool
	}{
		{ActiveMQ, "*/5 * * * *", "Europe/Berlin", true},
		{ActiveMQ, "30 2 * * 1-5", "Europe/Berlin", true},
		{ActiveMQ, "0 0 1 */3 *", "", false},
		{ActiveMQ, "0 0 1-31 * 1", "", false},
		{Crontab, "0 0 13 * 5", "", true},
		{Crontab, "0 9 1-7 * */7", "", false},
		{Crontab, "0 */2 * * *", "", true},
		{Crontab, "0 */2 * * *", "Europe/Berlin", false},
		{Crontab, "@daily", "", false},
	} {
		if SameAsLegacy(test.expression, test.zone, test.dialect) != test.want {
			t.Errorf("%+v: got the opposite", test)
		}
	}
}

// The samples come from ActiveMQ's own parser; see testdata/Samples.java.
func TestAgreesWithActiveMQ(t *testing.T) {
	samples, err := os.ReadFile("testdata/activemq.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(samples)) {
		parts := strings.Split(line, "|")
		e := mustParse(t, parts[0], ActiveMQ)
		sets := setsOf(e.Fields)
		for i, text := range strings.Fields(parts[1]) {
			if want, _ := strconv.ParseUint(text, 16, 64); sets[i] != want&fields[i].all() {
				t.Errorf("%q: the %s selects %x, want %x", parts[0], fields[i].name, sets[i], want)
			}
		}
		var runs []time.Time
		for text := range strings.FieldsSeq(parts[2]) {
			seconds, _ := strconv.ParseInt(text, 10, 64)
			runs = append(runs, time.Unix(seconds, 0).UTC())
		}
		matches := func(at time.Time) bool { return e.Fields.Next(at.Add(-time.Second)).Equal(at) }
		for i, want := range runs[1:] {
			// ActiveMQ's search can end on a day that its own fields exclude, and can pass a run if it does not start at one.
			if !matches(runs[i]) || !matches(want) {
				continue
			}
			if got := e.Fields.Next(runs[i]); !got.Equal(want) {
				t.Errorf("%q: the run after %v is at %v, want %v", parts[0], runs[i], got, want)
			}
		}
	}
}

// The library has options for the rules of Vixie cron, from which Debian's derives.
func TestCrontabAgreesWithTheLibrary(t *testing.T) {
	library := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow |
		cron.DowOrDom | cron.StepWildcard | cron.LenientSteps)
	rng := rand.New(rand.NewPCG(1, 1))
	for range 300 {
		var texts []string
		for _, f := range fields {
			number := func() int { return f.first + rng.IntN(f.highest(Crontab)-f.first+1) }
			span := func() string {
				from := number()
				return fmt.Sprint(from, "-", max(from, number()))
			}
			step := fmt.Sprint("/", 1+rng.IntN(f.last+2))
			forms := []string{"*", "*" + step, fmt.Sprint(number()), span(), span() + step + "," + span(), fmt.Sprint(number(), step)}
			texts = append(texts, forms[rng.IntN(len(forms))])
		}
		expression := strings.Join(texts, " ")
		parsed, err := library.Parse("CRON_TZ=UTC " + expression)
		if err != nil {
			t.Fatal(err)
		}
		got, want := mustParse(t, expression, Crontab).Fields, parsed.(*cron.SpecSchedule)
		if setsOf(got) != setsOf(want) || !sameDays(*got, *want) {
			t.Errorf("%q: got %+v, want %+v", expression, got, want)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("CRON_TZ=Europe/Berlin */7 1-3,22 ? JAN-OCT MON")
	f.Add("TZ=UTC @daily")
	f.Add("0-60/5 22-2 1,32 11-2/2 7-1")
	f.Fuzz(func(t *testing.T, expression string) {
		for _, dialect := range []string{Crontab, ActiveMQ} {
			same := SameAsLegacy(expression, "", dialect)
			e, err := Parse(expression, "", dialect)
			if err != nil {
				continue
			}
			for i, set := range setsOf(e.Fields) {
				if set == 0 {
					t.Fatalf("the %s selects nothing", fields[i].name)
				}
			}
			if !same {
				continue
			}
			from := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
			old := mustParse(t, expression, Legacy).Fields.Next(from)
			if at := e.Fields.Next(from); !old.IsZero() && !at.Equal(old) {
				t.Fatalf("the first run is at %v, but without a dialect at %v", at, old)
			}
		}
	})
}
