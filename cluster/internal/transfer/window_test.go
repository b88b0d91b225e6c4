package transfer

import (
	"testing"
	"time"
)

func TestWindowFollowsTheNetwork(t *testing.T) {
	w := Window{Min: 64 << 10, Max: 4 << 20}
	for _, c := range []struct {
		name           string
		roundTrip      time.Duration
		bytesPerSecond int
		low, high      int
	}{
		{"fast", time.Millisecond, 1e9, w.Max, w.Max},
		{"narrow", time.Millisecond, 2.5e6, 200e3, 300e3},
		{"distant", 500 * time.Millisecond, 1e9, w.Max, w.Max},
		{"narrow and near again", time.Millisecond, 2.5e6, 200e3, 300e3},
	} {
		for i := range 30 {
			n := w.Size()
			if i == 10 {
				n = 100
			}
			w.Observe(n, c.roundTrip+time.Duration(n)*time.Second/time.Duration(c.bytesPerSecond))
		}
		if size := w.Size(); size < c.low || size > c.high {
			t.Errorf("%s: the size is %d, want %d to %d", c.name, size, c.low, c.high)
		}
	}
}
