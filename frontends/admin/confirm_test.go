package admin_test

import (
	"net/http"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/frontendtest"
)

func TestDeposedPrimaryServesNoReads(t *testing.T) {
	n := serve(t, frontendtest.NewEngine(t, func(o *core.Options) {
		o.ConfirmLease = func() error { return core.ErrNotPrimary }
	}))
	n.wantError(http.StatusServiceUnavailable, "not_primary", "GET", "/api/v1/queues", "")
	n.wantError(http.StatusServiceUnavailable, "not_primary", "GET", "/api/v1/queues/missing", "")
	n.want(http.StatusOK, "GET", "/livez", "", nil)
}
