//go:build !linux

package clock

import "time"

// Suspended returns 0, because this platform does not report how long the machine was asleep. After the machine wakes,
// Clock gradually catches up with the wall clock.
func Suspended() time.Duration { return 0 }
