// Package deliveryrate parses the queue setting delivery_rate, for both the configuration file and the engine.
package deliveryrate

import (
	"fmt"
	"strconv"
	"strings"
	"time"
)

// maxCount keeps the rounding of the interval to nanoseconds below 0.1%.
const maxCount = 1_000_000

var units = map[string]time.Duration{"s": time.Second, "m": time.Minute, "h": time.Hour}

// Interval returns the time between two deliveries at a rate such as "50/s", rounded up. It returns 0 for "", which
// means no limit.
func Interval(rate string) (time.Duration, error) {
	if rate == "" {
		return 0, nil
	}
	count, unit, _ := strings.Cut(rate, "/")
	n, err := strconv.ParseUint(count, 10, 32)
	if err != nil || n < 1 || n > maxCount || units[unit] == 0 {
		return 0, fmt.Errorf("%.100q is not a rate: use a whole number from 1 to %d followed by /s, /m or /h, or unlimited",
			rate, maxCount)
	}
	return (units[unit]-1)/time.Duration(n) + 1, nil
}
