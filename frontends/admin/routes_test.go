package admin

import (
	"net/http"
	"slices"
	"strings"
	"testing"
)

func TestEveryRouteDeclaresARole(t *testing.T) {
	s := &Server{options: Options{Console: true, Profiles: true, Plugins: map[string]http.Handler{"p": nil}}}
	public := []string{"GET /livez", "GET /readyz", "GET /primaryz", "GET /healthz", "GET /health", "GET /console/", "GET /{$}", "POST /api/v1/login"}
	public = append(public, "GET /api/v1/openapi.json", "GET /api/v1/openapi.yaml", "GET /api/v1/oidc", "POST /api/v1/oidc", "PUT /api/v1/oidc")
	for _, rt := range s.routes(nil) {
		lowest := roleOperator
		switch {
		case slices.Contains(public, rt.pattern):
			lowest = roleNone
		case strings.HasPrefix(rt.pattern, "GET "), rt.pattern == "DELETE /api/v1/login", rt.pattern == "/api/":
			lowest = roleMonitor
		}
		if rt.role < lowest {
			t.Errorf("%s declares the role %q, want at least %q", rt.pattern, rt.role, lowest)
		}
	}
}
