//go:build !race

package tier

// Race reports whether the race detector is on, which slows tests about tenfold.
const Race = false
