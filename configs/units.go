package configs

import (
	"fmt"
	"math/big"
	"strconv"
	"strings"
	"time"
)

const (
	day     = 24 * time.Hour
	maxDays = 1<<16 - 1 // keeps a duration from overflowing
)

// unlimited is the text form of a limit that is turned off; see Field.Unlimited.
const unlimited = "unlimited"

// ParseDuration extends [time.ParseDuration] with a leading number of weeks or days, as in 1w, 4d or 1d12h.
func ParseDuration(s string) (time.Duration, error) {
	suffix, unit := "d", day
	if strings.Contains(s, "w") {
		suffix, unit = "w", 7*day
	}
	count, rest, ok := strings.Cut(s, suffix)
	if !ok {
		return time.ParseDuration(s)
	}
	n, err := strconv.ParseUint(count, 10, 16)
	if err == nil && n > uint64(maxDays*day/unit) {
		err = strconv.ErrRange
	}
	if err != nil || rest == "" {
		return time.Duration(n) * unit, err
	}
	if strings.Contains(rest, suffix) { // also bounds the recursion
		return 0, strconv.ErrSyntax
	}
	d, err := ParseDuration(rest)
	if err == nil && (d < 0 || d >= unit) {
		err = fmt.Errorf("%s: the part after %s%s must be less than 1%[3]s", rest, count, suffix)
	}
	return time.Duration(n)*unit + d, err
}

// DurationText formats d compactly, in a form that [ParseDuration] accepts.
func DurationText(d time.Duration) string {
	if d >= day && d%day == 0 && d/day <= maxDays {
		return fmt.Sprintf("%dd", d/day)
	}
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

type sizeUnit struct {
	name  string
	bytes int64
}

// sizeUnits lists the units in the order they are tried. "B" must be last, or it would match the end of "KiB".
var sizeUnits = []sizeUnit{
	{"TiB", 1 << 40},
	{"GiB", 1 << 30},
	{"MiB", 1 << 20},
	{"KiB", 1 << 10},
	{"Ti", 1 << 40},
	{"Gi", 1 << 30},
	{"Mi", 1 << 20},
	{"Ki", 1 << 10},
	{"GB", 1e9},
	{"MB", 1e6},
	{"kB", 1e3},
	{"B", 1},
}

// SizeText formats a number of bytes exactly, in a form that [ParseSize] accepts, such as 4GiB.
func SizeText(n int64) string {
	for _, u := range sizeUnits {
		if n != 0 && n%u.bytes == 0 {
			return strconv.FormatInt(n/u.bytes, 10) + u.name
		}
	}
	return "0"
}

// ParseSize parses a number of bytes, such as 65536, 256KiB, 1Gi or 1.5 MiB. A fraction needs a unit above bytes, and
// is rounded down to whole bytes.
func ParseSize(s string) (int64, error) {
	number := s
	scale := int64(1)
	for _, u := range sizeUnits {
		if before, ok := strings.CutSuffix(s, u.name); ok {
			number = strings.TrimRight(before, " ")
			scale = u.bytes
			break
		}
	}
	whole, fraction, hasPoint := strings.Cut(number, ".")
	if hasPoint && (scale == 1 || whole == "" || fraction == "") {
		return 0, strconv.ErrSyntax
	}
	digits, err := strconv.ParseInt(whole+fraction, 10, 64)
	if err != nil {
		return 0, err
	}
	n := new(big.Int).Mul(big.NewInt(digits), big.NewInt(scale))
	for range fraction {
		n.Quo(n, big.NewInt(10))
	}
	roundedToZero := digits != 0 && n.Sign() == 0 // 0 would turn a limit off
	if !n.IsInt64() || roundedToZero {
		return 0, strconv.ErrRange
	}
	return n.Int64(), nil
}
