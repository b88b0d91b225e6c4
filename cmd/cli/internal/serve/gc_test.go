package serve

import (
	"slices"
	"testing"
)

func TestGCPercentFallsAsHeapGrows(t *testing.T) {
	for live, want := range map[uint64]int{0: maxGCPercent, 16 << 20: maxGCPercent, clusterHeadroomBytes: 100, 4 << 30: GCPercent} {
		if got := gcPercentFor(live, gcHeadroom(true, 0, 0)); got != want {
			t.Errorf("gcPercentFor(%d) = %d, want %d", live, got, want)
		}
	}
	if got := gcPercentFor(busyClusterHeadroomBytes, gcHeadroom(true, 0, busyObjects+1)); got != 100 {
		t.Errorf("gcPercentFor under many small allocations = %d, want 100", got)
	}
	if got := gcPercentFor(busyStandaloneHeadroomBytes, gcHeadroom(false, 0, busyObjects+1)); got != 100 {
		t.Errorf("gcPercentFor on a standalone node under many small allocations = %d, want 100", got)
	}
	for bytes, want := range map[uint64]int{burstBytes: GCPercent, burstBytes + 1: 100} {
		if got := gcPercentFor(standaloneHeadroomBytes, gcHeadroom(false, bytes, busyObjects)); got != want {
			t.Errorf("gcPercentFor on a standalone node that allocated %d bytes = %d, want %d", bytes, got, want)
		}
	}
}

func TestBurstEndsOnceAfterQuietPeriod(t *testing.T) {
	for name, c := range map[string]struct {
		mib  []uint64 // allocated in each interval
		want []int    // intervals in which a burst ends
	}{
		"moderate traffic": {[]uint64{20, 20, 1, 1, 1, 1, 1}, nil},
		"one burst":        {[]uint64{100, 1, 1, 1, 1, 1, 1, 1, 1, 1}, []int{4}},
		"short pause":      {[]uint64{100, 1, 1, 20, 1, 1, 1, 1}, []int{7}},
		"two bursts":       {[]uint64{100, 0, 0, 0, 0, 100, 0, 0, 0, 0}, []int{4, 9}},
	} {
		var d burstDetector
		var got []int
		total := uint64(0)
		for i, n := range c.mib {
			total += n << 20
			if d.ended(total) {
				got = append(got, i)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: bursts ended in intervals %v, want %v", name, got, c.want)
		}
	}
}
