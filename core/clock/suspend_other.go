//go:build !linux

package clock

import "time"

// Suspended returns 0 because this platform does not report suspend time. After a suspend, Clock catches up gradually.
func Suspended() time.Duration { return 0 }
