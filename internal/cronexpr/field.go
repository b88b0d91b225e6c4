package cronexpr

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// Positions of the fields in an expression.
const (
	minute = iota
	hour
	day
	month
	weekday
)

// field describes one field. Its values are held in sets, in which bit n stands for the value n.
type field struct {
	name        string
	first, last int
	names       []string // of the values, from first on
	lastIsFirst bool     // the value after last is another name for first, as 7 is for Sunday
}

var fields = [...]field{
	minute: {name: "minute", last: 59},
	hour:   {name: "hour", last: 23},
	day:    {name: "day of the month", first: 1, last: 31},
	month: {
		name: "month", first: 1, last: 12,
		names: strings.Fields("JAN FEB MAR APR MAY JUN JUL AUG SEP OCT NOV DEC"),
	},
	weekday: {name: "day of the week", last: 6, names: strings.Fields("SUN MON TUE WED THU FRI SAT"), lastIsFirst: true},
}

// extension matches the values that only Quartz and its relatives know, such as L, 15W and FRI#3.
var extension = regexp.MustCompile(`^(?i)\d*(L|W|LW)$|#`)

func (f *field) all() uint64 { return 1<<(f.last+1) - 1<<f.first }

// parse returns the set of values that the field's text selects.
func (f *field) parse(text, dialect string) (set uint64, _ error) {
	items := strings.Split(text, ",")
	if dialect == ActiveMQ {
		items = []string{text} // its only step applies to the whole list
	}
	for _, item := range items {
		list, stepText, hasStep := strings.Cut(item, "/")
		step, err := strconv.Atoi(stepText)
		if !hasStep {
			step = 1
		} else if err != nil || step < 1 {
			return 0, errors.New(`only a positive number can follow "/", as in */5`)
		}
		for span := range strings.SplitSeq(list, ",") {
			values, err := f.expand(span, dialect, hasStep)
			if err != nil {
				return 0, err
			}
			set |= f.pick(values, step, dialect)
		}
	}
	if set == 0 {
		return 0, errors.New("it selects nothing; as in ActiveMQ, a step keeps only the values that it divides")
	}
	return set, nil
}

// expand lists the values of "*", a range or a single value.
func (f *field) expand(span, dialect string, hasStep bool) (values []int, _ error) {
	if span == "*" || span == "?" {
		span = fmt.Sprint(f.first, "-", f.last)
	}
	fromText, toText, isRange := strings.Cut(span, "-")
	if !isRange {
		toText = fromText
	}
	from, err := f.value(fromText, dialect)
	if err != nil {
		return nil, err
	}
	to, err := f.value(toText, dialect)
	switch {
	case err != nil:
		return nil, err
	case from > to && dialect == ActiveMQ:
		return nil, errors.New("as in ActiveMQ, a range must start with its lower end")
	case from > to: // the range wraps around, as in FRI-MON
		to += f.last - f.first + 1
	case hasStep && !isRange && dialect == Crontab: // 5/10 starts at 5
		to = f.highest(dialect)
	}
	for n := from; n <= to; n++ {
		values = append(values, n)
	}
	return values, nil
}

// pick returns the set of those values from expand that a step keeps.
func (f *field) pick(values []int, step int, dialect string) (set uint64) {
	for i, n := range values {
		if dialect == ActiveMQ {
			i = n
		}
		if n > f.last && (dialect == Crontab || f.lastIsFirst) {
			n -= f.last - f.first + 1
		}
		if i%step == 0 {
			set |= 1 << n
		}
	}
	return set & f.all()
}

// highest returns the highest number that may be written. ActiveMQ accepts minute 60, hour 24 and day 32, which never come.
func (f *field) highest(dialect string) int {
	activeMQAllows := dialect == ActiveMQ && f.names == nil
	if f.lastIsFirst || activeMQAllows {
		return f.last + 1
	}
	return f.last
}

// value parses a number or a name.
func (f *field) value(text, dialect string) (int, error) {
	if i := slices.Index(f.names, strings.ToUpper(text)); i >= 0 {
		return f.first + i, nil
	}
	n, err := strconv.Atoi(text)
	switch {
	case err == nil && n >= f.first && n <= f.highest(dialect):
		return n, nil
	case extension.MatchString(text):
		return 0, errors.New("the extensions L, W and # are not supported")
	case f.names != nil:
		return 0, fmt.Errorf("use %d to %d, or %s to %s", f.first, f.last, f.names[0], f.names[len(f.names)-1])
	}
	return 0, fmt.Errorf("use %d to %d", f.first, f.last)
}
