//go:build !race

package cluster_test

// raceEnabled reports whether the race detector is on, which makes simulations about ten times slower.
const raceEnabled = false
