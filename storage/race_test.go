//go:build race

package storage

// slowdown divides the number of random test runs. Race builds are much slower because they also enable
// Pebble's invariant checks.
const slowdown = 5
