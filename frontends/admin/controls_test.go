package admin_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func startWithControls(t *testing.T) *node {
	engine := openEngineWith(t, core.Options{Controls: &core.ControlOptions{InMemory: true}})
	return serve(t, engine, func(o *admin.Options) { o.TestControls = true })
}

func TestAdvanceReturnsTheNewTime(t *testing.T) {
	var c adminapi.Clock
	startWithControls(t).want(http.StatusOK, "POST", "/api/v1/clock/advance", `{"by":"90s"}`, &c)
	if time.Duration(c.Advanced) != 90*time.Second || c.Time.Sub(c.Wall) != 90*time.Second {
		t.Errorf("clock = %+v, want one that is 90s ahead", c)
	}
}

func TestFaultsAreListedUntilTheyAreCleared(t *testing.T) {
	n := startWithControls(t)
	n.want(http.StatusNoContent, "POST", "/api/v1/faults", `{"kind":"refuse","queue":"q"}`, nil)
	var list adminapi.FaultList
	n.want(http.StatusOK, "GET", "/api/v1/faults", "", &list)
	if want := (fault.Rule{Kind: fault.Refuse, Queue: "q", Share: 1}); len(list.Faults) != 1 || list.Faults[0].Rule != want {
		t.Errorf("faults = %+v, want %+v", list.Faults, want)
	}
	n.want(http.StatusNoContent, "DELETE", "/api/v1/faults", "", nil)
	n.want(http.StatusOK, "GET", "/api/v1/faults", "", &list)
	if len(list.Faults) > 0 {
		t.Errorf("faults = %+v, want none", list.Faults)
	}
}
