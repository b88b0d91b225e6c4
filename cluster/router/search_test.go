package router_test

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

func TestSearchCoversAllPartitionsOrFails(t *testing.T) {
	f := newFixture(t, 3)
	f.declare("q", standard())
	for shard := range 3 {
		f.send(shard, "q", "hay", "needle", "hay")
	}
	search := func(count bool) (found, examined int, err error) {
		o := core.SearchOptions{Filter: inspect.Filter{Text: "needle"}, Limit: 10, Count: count}
		for page := (core.SearchPage{More: true}); page.More && err == nil; o.After = page.Next {
			page, err = f.Client(1).Search(t.Context(), "q", o)
			found, examined = found+len(page.Messages)+page.Failures[inspect.FailureKey{}].Messages, examined+page.Examined
		}
		return found, examined, err
	}
	for _, count := range []bool{false, true} {
		if found, examined, err := search(count); found != 3 || examined != 9 || err != nil {
			t.Errorf("count=%t: found %d of %d messages (error %v), want 3 of 9", count, found, examined, err)
		}
	}
	f.stop(2)
	found, _, err := search(false)
	f.wantError(err, core.ErrShardUnavailable)
	if found != 2 || !strings.Contains(err.Error(), "shard 2") {
		t.Errorf("found %d messages before the error %q, want 2 and the name of the shard", found, err)
	}
}
