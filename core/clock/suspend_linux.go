package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Suspended returns the total time the system has been suspended since boot.
func Suspended() time.Duration {
	// The result is CLOCK_BOOTTIME, which counts suspend time, minus CLOCK_MONOTONIC, which does not. A delay between
	// reading the two clocks makes the difference too small, so take the largest of three samples.
	var longest time.Duration
	for range 3 {
		var boot, mono unix.Timespec
		if unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot) != nil ||
			unix.ClockGettime(unix.CLOCK_MONOTONIC, &mono) != nil {
			return 0
		}
		longest = max(longest, time.Duration(boot.Nano()-mono.Nano()))
	}
	return longest
}
