package admin

import (
	"context"
	"net"
	"net/http"
)

// ServeLocal handles a request without a network connection, as if it had arrived on a loopback listener.
func (s *Server) ServeLocal(w http.ResponseWriter, r *http.Request) {
	conn, peer := net.Pipe()
	defer conn.Close()
	defer peer.Close()
	s.handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), sourceKey{}, source{conn: conn, open: true})))
}

// MappedErrors returns the errors in errorTable.
func MappedErrors() []error {
	var out []error
	for _, e := range errorTable() {
		out = append(out, e.err)
	}
	return out
}
