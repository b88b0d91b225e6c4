package router_test

import (
	"slices"
	"testing"
)

func TestOneConsumerEmptiesFourShards(t *testing.T) {
	f := newFixture(t, 4)
	f.declare("q", standard())
	var want []string
	for shard, prefix := range []string{"a", "b", "c", "d"} {
		f.send(shard, "q", numbered(prefix, 25)...)
		want = append(want, numbered(prefix, 25)...)
	}
	f.wantStored("q", 25, 25, 25, 25)
	if got := slices.Sorted(slices.Values(f.consume(2, "q", 100))); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	f.wantStored("q", 0, 0, 0, 0)
}
