//go:build !linux

package clock

import "time"

// Suspended returns 0 because suspend time is unavailable on this platform. Clock catches up by slewing.
func Suspended() time.Duration { return 0 }
