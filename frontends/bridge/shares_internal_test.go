package bridge

import (
	"fmt"
	"slices"
	"testing"

	"github.com/leasemq/broker/core"
)

func TestDemandOfOneUserLeavesFlowsToOthers(t *testing.T) {
	for name, c := range map[string]struct {
		flood func(id string) core.Demand
		alone int
	}{
		"queues":    {func(id string) core.Demand { return core.Demand{Queue: id} }, maxFlows},
		"selectors": {func(id string) core.Demand { return core.Demand{Queue: "q", Selector: id} }, maxSelectorDemand},
		"both":      {func(id string) core.Demand { return core.Demand{Queue: id, Selector: id} }, maxSelectorDemand},
	} {
		var all []core.Demand
		for i := range 2 * maxFlows {
			all = append(all, c.flood(fmt.Sprint(i)))
		}
		if served, _ := shareFlows(all); len(served) != c.alone {
			t.Errorf("%s: the only user gets %d flows, want %d", name, len(served), c.alone)
		}
		plain, selective := core.Demand{User: "bob", Queue: "b"}, core.Demand{User: "bob", Queue: "q", Selector: "b"}
		served, _ := shareFlows(append(all, plain, selective))
		if !slices.Contains(served, plain) || !slices.Contains(served, selective) || len(served) > maxSelectorFlows {
			t.Errorf("%s: the %d flows leave no room for a second user", name, len(served))
		}
	}
}

func TestRefusedTopicsOfOneBranchLeaveRoomForOthers(t *testing.T) {
	var h heldTopics
	admits := func(topic string) bool {
		send, _ := h.admit([]byte(topic))
		return send
	}
	for i := range maxHeldTopics {
		if topic := fmt.Sprintf("events/ann/%d/x", i); admits(topic) {
			h.hold([]byte(topic))
		}
	}
	if len(h.topics) != 80_000 || !admits("events/bob/x") {
		t.Fatalf("%d topics are held, want 80000 and room for another branch", len(h.topics))
	}
	h.accept([]byte("events/ann/0/x"))
	if admits("events/ann/new") {
		t.Error("the branch opened before the restart, so a message could overtake an earlier one")
	}
	h.restart()
	if !admits("events/ann/new") {
		t.Error("the branch stays closed although it has room")
	}
}
