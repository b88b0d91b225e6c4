package router

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

// A shard that ignored a condition of a filter would delete too much.
func TestNewConditionsAreNotSentToAnEarlierVersion(t *testing.T) {
	earlier := &conn{shard: 1} // its hello lacks Format8
	for _, filter := range []inspect.Filter{{From: 1}, {Until: 1}, {Refs: []string{"1-1"}}, {LooseText: "a"}, {AsOf: 1}} {
		o := core.MoveOptions{Filter: filter, Delete: true}
		for name, err := range map[string]error{
			"search":    searchMethod.write(earlier, &request[searchCall]{Body: searchCall{Options: core.SearchOptions{Filter: filter}}}, nil),
			"startMove": startMoveMethod.write(earlier, &request[core.MoveOptions]{Body: o}, nil),
			"runMove":   runMoveMethod.write(earlier, &request[runMoveCall]{Body: runMoveCall{Task: core.MoveTask{MoveOptions: o}}}, nil),
		} {
			if !errors.Is(err, core.ErrUpgradePending) {
				t.Errorf("%s with the filter %+v returned %v, want ErrUpgradePending", name, filter, err)
			}
		}
	}
}
