package admin

import (
	"context"
	"errors"
	"net"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/jolokia"
)

// maxStandbyBodyBytes is small, because the clients of a standby are anonymous.
const maxStandbyBodyBytes = 4 << 10

var errStandby = errors.New(
	"this broker is a standby that waits for the lock of the shared data directory; use the primary")

// ServeStandby handles HTTP requests on ln while the node waits for a shared data directory.
//
// Users and roles are stored in that directory, so the node cannot authenticate anyone. It serves its role, the health
// checks and the given metrics, which must be public, and refuses everything else.
func (s *Server) ServeStandby(ctx context.Context, ln net.Listener, metrics prometheus.Gatherer) error {
	waiting := []Check{{Name: "standby", Run: func() (string, error) { return "", errStandby }}}
	mux := http.NewServeMux()
	for _, rt := range s.monitoringRoutes(promhttp.HandlerFor(metrics, promhttp.HandlerOpts{})) {
		if rt.Action == "health" && rt.ID != adminapi.CheckLiveness.ID {
			rt.handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { writeChecks(w, r, waiting) })
		}
		mux.Handle(rt.Pattern(), rt.handler)
	}
	mux.HandleFunc(jolokia.Path+"/", serveStandbyJolokia)
	mux.HandleFunc("/", refuseAsStandby)
	return s.serve(ctx, ln, admitJolokiaClients(mux), source{standby: true})
}

// serveStandbyJolokia serves only reads of the node's role, which the health checks reveal too.
func serveStandbyJolokia(w http.ResponseWriter, r *http.Request) {
	r.Body = http.MaxBytesReader(w, r.Body, maxStandbyBodyBytes)
	batch, err := parseJolokia(r)
	if err != nil || !batch.ReadsOnlyRole() {
		refuseAsStandby(w, r)
		return
	}
	setJolokiaHeaders(w)
	_ = batch.Respond(w, jolokia.Node{Standby: true}, standbySource{}) // fails only if the connection does
}

func refuseAsStandby(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Retry-After", "1")
	writeError(w, http.StatusServiceUnavailable, adminapi.Error{
		Code:    adminapi.CodeStandby,
		Message: errStandby.Error(),
	})
}

// standbySource is the jolokia.Source of a node that has no store.
type standbySource struct{}

func (standbySource) Pace(int) error                                 { return nil }
func (standbySource) Queues(_, _ string) ([]string, string, error)   { return nil, "", errStandby }
func (standbySource) Counts([]string) ([]jolokia.Counts, error)      { return nil, errStandby }
func (standbySource) Subscriptions() ([]jolokia.Subscription, error) { return nil, errStandby }
func (standbySource) Usage() ([]jolokia.Usage, error)                { return nil, errStandby }
