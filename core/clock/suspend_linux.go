package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Suspended returns how long the machine has been suspended since it was
// booted.
func Suspended() time.Duration {
	// What passes between the two readings is missing in it: the longest is the truest.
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
