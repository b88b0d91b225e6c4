package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Suspended returns the total time the system has been suspended since boot.
func Suspended() time.Duration {
	// Time that passes between the two readings lowers the result, so the largest sample is the most
	// accurate.
	var longest time.Duration
	for range 3 {
		var boot, mono unix.Timespec
		if unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot) != nil || unix.ClockGettime(unix.CLOCK_MONOTONIC, &mono) != nil {
			return 0
		}
		longest = max(longest, time.Duration(boot.Nano()-mono.Nano()))
	}
	return longest
}
