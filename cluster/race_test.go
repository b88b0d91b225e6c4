//go:build race

package cluster_test

import "runtime"

// raceEnabled reports whether the race detector is on, which makes simulations about ten times slower.
const raceEnabled = true

// The race detector crashes if two threads run expired timers of one synctest bubble at once, as simulated members do.
// One processor prevents that, and races are still detected. See https://go.dev/issue/78156.
func init() { runtime.GOMAXPROCS(1) }
