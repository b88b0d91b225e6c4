package deliveryrate

import (
	"errors"
	"fmt"
	"math/big"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var typedPattern = regexp.MustCompile(`^(\d{1,9}(?:\.\d{1,9})?|\.\d{1,9}) ?/ ?([a-z]+)$`)

var typedUnits = map[string]time.Duration{
	"s": time.Second, "sec": time.Second, "second": time.Second,
	"m": time.Minute, "min": time.Minute, "minute": time.Minute,
	"h": time.Hour, "hr": time.Hour, "hour": time.Hour,
}

// Normalize converts a rate as people type it, such as "10/min" or "0.5/s", to the form that is stored and that [Interval]
// accepts, such as "10/m" or "30/m". It keeps the unit if the count is whole.
func Normalize(rate string) (string, error) {
	if m := typedPattern.FindStringSubmatch(rate); m != nil && typedUnits[m[2]] != 0 {
		typedUnit := typedUnits[m[2]]
		typed, _ := new(big.Rat).SetString("0" + m[1]) // the pattern admits only decimal numbers
		for unit := range strings.SplitSeq("s m h", " ") {
			count := new(big.Rat).Mul(typed, big.NewRat(int64(units[unit]), int64(typedUnit)))
			stored := count.RatString() + "/" + unit
			if _, err := Interval(stored); err == nil && units[unit] >= typedUnit {
				return stored, nil
			}
		}
	}
	return "", fmt.Errorf("%.100q is not a rate: use a form such as 50/s, 10/min or 100/h, or unlimited; "+
		"it must come to a whole number from 1 to %d per second, minute or hour", rate, maxCount)
}

// PerSecond parses a limit that is stored as messages per second. It accepts that number, or a rate that comes to one.
func PerSecond(rate string) (int, error) {
	if n, err := strconv.Atoi(rate); err == nil {
		return n, nil
	}
	if stored, err := Normalize(rate); err == nil {
		digits, unit, _ := strings.Cut(stored, "/")
		count, _ := strconv.Atoi(digits)
		if seconds := int(units[unit] / time.Second); count%seconds == 0 {
			return count / seconds, nil
		}
	}
	return 0, errors.New("it must come to a whole number of messages per second, as do 10, 10/s and 600/min")
}
