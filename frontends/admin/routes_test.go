package admin

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestEveryRouteDeclaresARole(t *testing.T) {
	s := &Server{options: Options{Console: true, Profiles: http.NotFoundHandler(), Plugins: map[string]http.Handler{"p": nil}}}
	public := []string{"GET /livez", "GET /readyz", "GET /primaryz", "GET /healthz", "GET /health", "GET /console/", "GET /{$}", "POST /api/v1/login"}
	public = append(public, "GET /api/v1/openapi.json", "GET /api/v1/openapi.yaml", "GET /api/v1/oidc", "POST /api/v1/oidc", "PUT /api/v1/oidc")
	public = append(public, "GET /console")
	for _, rt := range s.routes(nil) {
		lowest := adminapi.RoleOperator
		switch {
		case slices.Contains(public, rt.Pattern()):
			lowest = adminapi.RoleNone
		case strings.HasPrefix(rt.Pattern(), "GET "), rt.Pattern() == "DELETE /api/v1/login", rt.Pattern() == "/api/", rt.Action == "jolokia":
			lowest = adminapi.RoleMonitor
		}
		if rt.Role < lowest {
			t.Errorf("%s declares the role %q, want at least %q", rt.Pattern(), rt.Role, lowest)
		}
	}
}

func TestConsoleRedirectKeepsTheProxyPrefix(t *testing.T) {
	w := httptest.NewRecorder()
	redirectToConsole(w, httptest.NewRequest("GET", "/", nil))
	for _, from := range []string{"/mq/", "/mq/console"} {
		if to, err := (&url.URL{Path: from}).Parse(w.Header().Get("Location")); err != nil || to.Path != "/mq/console/" {
			t.Errorf("%s redirects to %v, error %v", from, to, err)
		}
	}
}
