package admin_test

import (
	"net/http"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestResettingACorrectClockChangesNothing(t *testing.T) {
	n := start(t)
	n.want(http.StatusAccepted, "POST", "/api/v1/clock/reset", "", nil)
	var c adminapi.Clock
	n.want(http.StatusOK, "GET", "/api/v1/clock", "", &c)
	if c.Time.IsZero() || !c.Time.Equal(c.Wall) || !c.Agreed || !c.GraceUntil.IsZero() {
		t.Errorf("clock = %+v, want equal times and no grace period", c)
	}
	select {
	case <-n.engine.MustReopen():
		t.Error("the clients are disconnected needlessly")
	default:
	}
}
