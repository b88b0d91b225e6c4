//go:build !race

package tier

// raceEnabled reports whether the race detector is on, which slows tests about tenfold.
const raceEnabled = false
