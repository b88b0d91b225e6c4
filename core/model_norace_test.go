//go:build !race

package core_test

// raceEnabled reports whether the race detector is on, which slows tests about tenfold.
const raceEnabled = false
