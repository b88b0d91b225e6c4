package fairshare

import "testing"

func TestFloodLeavesRoomForOthers(t *testing.T) {
	var g Gate
	for round := range 2 {
		length := 0 // the queue has drained
		for _, c := range []struct {
			user string
			want int
		}{{"ann", 768}, {"bob", 896}, {"ann", 896}, {"eve", 960}} {
			for g.Allow(c.user, length, 1024) {
				length++
			}
			if length != c.want {
				t.Fatalf("round %d: %s filled the queue to %d, want %d", round, c.user, length, c.want)
			}
		}
	}
}
