package admin

import (
	"testing"

	"github.com/leasemq/broker/core"
)

func TestPeekCursorKeepsItsShard(t *testing.T) {
	for _, shard := range []uint16{0, 1, core.MaxShard} {
		want := core.PeekPos{Shard: shard, Place: core.Place{Kind: core.PlaceGroup, N: 7}, Seq: 9}
		if got, err := parseCursor(formatCursor(want)); got != want || err != nil {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
}
