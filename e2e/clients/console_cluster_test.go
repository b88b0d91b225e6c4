package clients

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConsoleSurvivesAFailover(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	testConsoleFailover(t)
}

func TestConsoleSurvivesAFailoverOnPostgres(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	testConsoleFailover(t, "--cluster-database-url", postgrestest.Start(t).URL())
}

// testConsoleFailover runs a script that uses the console through a load balancer, and kills the primary.
func testConsoleFailover(t *testing.T, args ...string) {
	browse := browserScript(t, "console_cluster.mjs")
	shard := harness.StartShards(t, 1, args...).Shards[0]
	primary := shard.Primary()
	standby := shard.Standby()
	browse(standby.Node, startBalancer(t, primary.Admin, standby.Admin), strconv.Itoa(primary.PID()))
}

// startBalancer returns the URL of a load balancer. It uses the first address until a request fails, and then the second.
func startBalancer(t *testing.T, first, second string) string {
	var failed atomic.Bool
	server := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme = "http"
			r.Out.URL.Host = first
			if failed.Load() {
				r.Out.URL.Host = second
			}
		},
		ErrorHandler: func(w http.ResponseWriter, r *http.Request, _ error) {
			if r.Context().Err() == nil { // otherwise the browser has canceled the request
				failed.Store(true)
			}
			w.WriteHeader(http.StatusBadGateway)
		},
	})
	t.Cleanup(server.Close)
	return server.URL
}
