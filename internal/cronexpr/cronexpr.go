// Package cronexpr parses cron expressions. Programs disagree on what the same five fields mean, so each expression has a
// dialect. Stored schedules depend on these meanings, which must never change.
package cronexpr

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
	_ "time/tzdata" // every node must know a schedule's zone, even in a container that has no zone files

	"github.com/netresearch/go-cron"
)

// The names of the dialects are stored and exported.
const (
	// Legacy is the dialect of v0.2.0. It is like Crontab, but a day field such as */2 counts as a restriction.
	Legacy = ""
	// Crontab is the dialect of Debian's cron. A step counts from the start of its range. A day must match only one of the
	// two day fields, unless one of them starts with "*".
	Crontab = "crontab"
	// ActiveMQ is the dialect of ActiveMQ's scheduler. A step keeps the values that it divides, and a day must match both
	// day fields.
	ActiveMQ = "activemq"
)

// SearchYears is enough to find any date on any day of the week.
const SearchYears = 40

// ErrUnknownZone means that a time zone has no IANA name, or that this host does not know it.
var ErrUnknownZone = errors.New("unknown time zone")

var (
	// Zone directories also hold localtime, posixrules, posix/ and right/, whose contents differ between hosts.
	ianaName = regexp.MustCompile(`^[A-Z][\w+-]*(/[A-Z][\w+-]*)*$`)
	// A digit that is not part of a step.
	numericValue = regexp.MustCompile(`(^|[,-])\d`)

	shorthands = map[string]string{
		"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
		"@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
	}
)

// Expression is a parsed cron expression.
type Expression struct {
	Fields *cron.SpecSchedule // takes the readings of the local clock as times in UTC
	Zone   *time.Location
	// Wildcard means that the schedule has no fixed time of day, and simply follows the clock when that is changed.
	Wildcard bool
}

// LoadZone returns the zone with the given IANA name, or UTC for an empty name.
func LoadZone(name string) (*time.Location, error) { return loadZone(name, Crontab) }

func loadZone(name, dialect string) (*time.Location, error) {
	zone, err := time.LoadLocation(name)
	acceptable := dialect == Legacy || name == "" || ianaName.MatchString(name)
	if err != nil || zone == time.Local || !acceptable { // the nodes' own zones may differ
		return nil, fmt.Errorf("%w %.100q: use a name such as Europe/Berlin", ErrUnknownZone, name)
	}
	return zone, nil
}

// NamesZone reports whether an expression starts with its own time zone.
func NamesZone(expression string) bool {
	return strings.HasPrefix(strings.TrimPrefix(strings.TrimSpace(expression), "CRON_"), "TZ=")
}

// Parse parses five fields or a shorthand such as @daily. They may follow CRON_TZ=ZONE or TZ=ZONE if zone is empty.
func Parse(expression, zone, dialect string) (*Expression, error) {
	e, err := parse(expression, zone, dialect)
	if err != nil && !errors.Is(err, ErrUnknownZone) {
		return nil, fmt.Errorf("invalid cron expression %.100q: %w", expression, err)
	}
	return e, err
}

func parse(expression, zone, dialect string) (*Expression, error) {
	if dialect != Legacy && dialect != Crontab && dialect != ActiveMQ {
		return nil, fmt.Errorf("unknown dialect %.100q: use %s or %s", dialect, Crontab, ActiveMQ)
	}
	if len(expression) > cron.MaxSpecLength {
		return nil, errors.New("it is too long")
	}
	texts := strings.Fields(expression)
	if NamesZone(expression) {
		if zone != "" {
			return nil, errors.New("the time zone is given twice")
		}
		if dialect == Legacy && strings.HasPrefix(texts[0], "TZ=") {
			return nil, errNeedsDialect
		}
		_, zone, _ = strings.Cut(texts[0], "=")
		texts = texts[1:]
	}
	if len(texts) == 1 && dialect != Legacy {
		texts = strings.Fields(shorthands[texts[0]])
	}
	if len(texts) != len(fields) {
		return nil, errors.New("use five fields (minute, hour, day of the month, month and day of the week), " +
			"or @hourly, @daily, @weekly, @monthly or @yearly")
	}
	location, err := loadZone(zone, dialect)
	if err != nil {
		return nil, err
	}
	e := &Expression{Zone: location}
	if dialect == Legacy {
		return e, e.setLegacyFields(texts)
	}
	return e, e.setFields(texts, dialect)
}

var errNeedsDialect = fmt.Errorf("it needs the dialect %s", Crontab)

// setLegacyFields parses the fields exactly as v0.2.0 does.
func (e *Expression) setLegacyFields(texts []string) error {
	parser := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.DowOrDom)
	parsed, err := parser.Parse("CRON_TZ=UTC " + strings.Join(texts, " "))
	spec, ok := parsed.(*cron.SpecSchedule)
	if err != nil || !ok { // the library's errors are for programmers
		return cmp.Or(e.setFields(texts, Crontab), errNeedsDialect)
	}
	e.Fields = spec
	e.Wildcard = texts[hour] == "*"
	return nil
}

func (e *Expression) setFields(texts []string, dialect string) error {
	var sets [len(fields)]uint64
	for i, f := range fields {
		set, err := f.parse(texts[i], dialect)
		if err != nil {
			return fmt.Errorf("the %s is %.40q: %w", f.name, texts[i], err)
		}
		sets[i] = set
	}
	if dialect == Crontab && texts[day] == "?" && numericValue.MatchString(texts[weekday]) {
		return errors.New(`beside "?", give the day of the week by name, such as MON, ` +
			"because Quartz and EventBridge number the days differently from cron")
	}
	isStar := func(i int) bool { return texts[i][0] == '*' || texts[i][0] == '?' }
	e.Fields = &cron.SpecSchedule{
		Second: 1, Minute: sets[minute], Hour: sets[hour], Dom: sets[day], Month: sets[month], Dow: sets[weekday],
		DowOrDom: dialect == Crontab && !isStar(day) && !isStar(weekday),
		Location: time.UTC, MaxSearchYears: SearchYears,
	}
	e.Wildcard = isStar(minute) || isStar(hour) || sets[hour] == fields[hour].all()
	return nil
}

// SameAsLegacy reports whether an expression has the same times without its dialect, which is how v0.2.0 reads it.
func SameAsLegacy(expression, zone, dialect string) bool {
	old, oldErr := parse(expression, zone, Legacy)
	e, err := parse(expression, zone, dialect)
	if err != nil || oldErr != nil {
		return false
	}
	if e.Wildcard != old.Wildcard && e.Zone != time.UTC {
		return false
	}
	sets := func(s *cron.SpecSchedule) [3]uint64 {
		return [...]uint64{s.Minute & fields[minute].all(), s.Hour & fields[hour].all(), s.Month & fields[month].all()}
	}
	return sets(e.Fields) == sets(old.Fields) && sameDays(*e.Fields, *old.Fields)
}

// sameDays reports whether two schedules' day fields select the same days.
func sameDays(a, b cron.SpecSchedule) bool {
	for _, s := range []*cron.SpecSchedule{&a, &b} {
		s.Minute = 1
		s.Hour = 1
		s.Month = fields[month].all()
	}
	// In three years, each day of the month falls on each day of the week.
	for t := time.Date(2001, 1, 1, 0, 0, 0, 0, time.UTC); t.Year() < 2004; {
		other := b.Next(t)
		t = a.Next(t)
		if t.IsZero() || !t.Equal(other) {
			return false
		}
		t = t.Add(24*time.Hour - time.Second) // the library would search the rest of the day
	}
	return true
}
