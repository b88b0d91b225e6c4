package admin

import (
	"net"
	"net/http"

	"github.com/leasemq/broker/frontends"
)

// checkHost prevents DNS rebinding attacks. On a loopback listener, it rejects requests whose Host header is a domain
// name that an attacker could own, such as example.com.
func checkHost(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if local, _ := r.Context().Value(http.LocalAddrContextKey).(net.Addr); !frontends.IsOwnName(r.Host, local) {
			writeError(w, http.StatusForbidden, Error{
				Code:    "foreign_host",
				Message: "Host " + r.Host + " is not allowed: use an IP address, localhost or a name without a dot",
			})
			return
		}
		next.ServeHTTP(w, r)
	})
}

// sameOriginOnly prevents CSRF: it rejects state-changing requests from other origins.
func sameOriginOnly(next http.Handler) http.Handler {
	p := http.NewCrossOriginProtection()
	p.SetDenyHandler(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		writeError(w, http.StatusForbidden, Error{
			Code:    "foreign_origin",
			Message: "cross-origin requests are not allowed",
		})
	}))
	return p.Handler(next)
}
