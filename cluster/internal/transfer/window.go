// Package transfer sizes bulk transfers so that they do not delay the other traffic on a slow network.
package transfer

import "time"

// queueDelay is how long a window may take beyond twice the shortest observed transfer.
const queueDelay = 100 * time.Millisecond

// Window is the amount of data to have in flight, in any unit. It starts at Min and follows the measured speed. A Window
// is not safe for concurrent use.
type Window struct {
	Min, Max int

	size int
	base time.Duration // estimate of the time that a smaller transfer would not save
}

// Size returns the current size, which is between Min and Max.
func (w *Window) Size() int { return max(w.size, w.Min) }

// Observe records how long it took to transfer n units.
func (w *Window) Observe(n int, elapsed time.Duration) {
	size := w.Size()
	if size == w.Min || elapsed < w.base { // at the minimum, a long time means that the round trip has grown
		w.base = elapsed
	}
	target := 2*w.base + queueDelay
	fits := int(float64(n) * min(2, float64(target)/float64(max(elapsed, 1))))
	if elapsed > target {
		w.size = min(size, fits)
	} else {
		w.size = min(max(size, fits), w.Max)
	}
}
