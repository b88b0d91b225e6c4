package configs

import (
	"errors"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// epochDigits is the length of a time in Unix milliseconds from 2001 to 2286.
const epochDigits = 13

var (
	numberPattern = regexp.MustCompile(`^[-+]?[0-9.]+$`)
	// timePattern divides a time into its date, its time of day, and its zone or the hours and minutes of its offset.
	timePattern = regexp.MustCompile(`^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d:\d\d(?:[.,]\d+)?|\d\d:\d\d)` +
		` ?(?:(Z|UTC|GMT)|([-+]\d\d)(?::?(\d\d))?)?)?$`)

	errNotATime = errors.New("use an RFC 3339 time, such as 2030-01-31T09:00:00+01:00, or Unix milliseconds")
	errNoZone   = errors.New("it needs a time of day with a zone, as in 2030-01-31T09:00:00Z or 2030-01-31T09:00:00+01:00")
	errNotEpoch = errors.New("a number must be Unix milliseconds, which have 13 digits; multiply seconds by 1000")
)

// ParseTime parses an RFC 3339 time, or Unix milliseconds. It also accepts a space in place of the T, a time without
// seconds, and the offsets that date and databases print, such as +0100 or +01. The error does not repeat s.
func ParseTime(s string) (time.Time, error) {
	if numberPattern.MatchString(s) {
		ms, err := strconv.ParseUint(s, 10, 63)
		if err != nil || len(s) != epochDigits || s[0] == '0' {
			return time.Time{}, errNotEpoch
		}
		return time.UnixMilli(int64(ms)).UTC(), nil
	}
	m := timePattern.FindStringSubmatch(strings.ToUpper(s))
	if m == nil {
		return time.Time{}, errNotATime
	}
	date, clock, utc, hours, minutes := m[1], m[2], m[3], m[4], m[5]
	if len(clock) == len("09:00") {
		clock += ":00"
	}
	var zone string
	switch {
	case utc != "":
		zone = "Z"
	case hours == "":
		return time.Time{}, errNoZone
	case minutes == "":
		zone = hours + ":00"
	default:
		zone = hours + ":" + minutes
	}
	t, err := time.Parse(time.RFC3339, date+"T"+clock+zone)
	if err != nil {
		return time.Time{}, errors.New("there is no such date or time of day")
	}
	return t, nil
}
