package fairshare

import "math"

// OfTotal returns a user's share of a resource whatever the others use: three quarters of the total, rounded up. It
// suits a resource that turns over by itself, such as a queue that drops its oldest items.
func OfTotal[T int | int64](total T) T { return total - total/4 }

// OfRemainder returns how much a user may hold while the given amount is still free. A user at that limit has three
// quarters of what the others leave, so some always remains for the next user. The result is negative if free is.
func OfRemainder[T int | int64](free T) int64 {
	const largest = math.MaxInt64 / 3 // a limit can be math.MaxInt64
	return 3 * min(int64(free), largest)
}

// RoomInRemainder returns how much of the free amount a user may add to its usage under OfRemainder.
func RoomInRemainder(used int, free int64) int64 { return (OfRemainder(free) - int64(used)) / 4 }
