package admin_test

import (
	"net/http"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestOverviewCountsDeadLettersWithoutASource(t *testing.T) {
	n := start(t)
	n.create("dead", "")
	n.create("q", `"dead_letter":{"queue":"dead","max_receives":1}`)
	n.fill("q", 1, 1)
	client := n.engine.Client(core.Principal{})
	got, err := client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
	if err != nil || len(got) != 1 {
		t.Fatalf("received %d messages with error %v, want 1", len(got), err)
	}
	_, err = client.Settle(t.Context(), "q", []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettleReject}}, nil)
	if err != nil {
		t.Fatal(err)
	}
	n.want(http.StatusNoContent, "DELETE", queuePath("q"), "", nil)
	var overview adminapi.Overview
	n.want(http.StatusOK, "GET", "/api/v1/overview", "", &overview)
	if dead := overview.DeadLetters; len(dead) != 1 || dead[0].Stats.Messages != 1 {
		t.Errorf("the overview has the dead letters %+v, want one in dead", dead)
	}
}
