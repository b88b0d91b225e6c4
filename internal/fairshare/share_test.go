package fairshare

import (
	"math"
	"testing"
)

func TestShareOfTotalRoundsUp(t *testing.T) {
	for total, want := range map[int64]int64{0: 0, 1: 1, 3: 3, 4: 3, 5: 4, 100: 75, math.MaxInt64: 3 << 61} {
		if got := OfTotal(total); got != want {
			t.Errorf("OfTotal(%d) = %d, want %d", total, got, want)
		}
	}
}

func TestRoomEndsAtShareOfRemainder(t *testing.T) {
	for _, free := range []int64{10, 11, 12, 13, 1000} {
		for used := range 30 {
			fits := func(n int64) bool { return int64(used)+n <= OfRemainder(free-n) }
			if room := RoomInRemainder(used, free); !fits(room) || fits(room+1) {
				t.Errorf("RoomInRemainder(%d, %d) = %d, which is not the most that fits", used, free, room)
			}
		}
	}
	if got := RoomInRemainder(0, 100); got != 75 {
		t.Errorf("the first user may take %d of 100, want 75", got)
	}
	if got := OfRemainder(int64(math.MaxInt64)); got < math.MaxInt64-2 {
		t.Errorf("the share of the largest limit overflows to %d", got)
	}
}
