//go:build race

package storage

// slowdown is the factor by which randomized tests reduce their number of runs. Race builds are much slower because
// they also enable Pebble's invariant checks.
const slowdown = 5
