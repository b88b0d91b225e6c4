package admin

import (
	"cmp"
	"net/http"
	"runtime/debug"
)

// pluginRoute serves a plugin's HTTP handler below /api/v1/plugins/NAME. Requests are handled locally, even on a
// standby. If the handler panics, only that request fails. The broker cannot know what a plugin exposes, so the route
// requires the admin role.
func (s *Server) pluginRoute(name string, h http.Handler) route {
	prefix := "/api/v1/plugins/" + name
	h = http.StripPrefix(prefix, http.MaxBytesHandler(h, maxPublishBytes))
	return route{prefix + "/", roleAdmin, "plugin." + name, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		tracked := &trackedWriter{ResponseWriter: w}
		defer func() {
			v := recover()
			if v == nil {
				return
			}
			if v != http.ErrAbortHandler {
				s.log.Error("plugin panicked", "plugin", name, "hook", r.Method+" "+r.URL.Path, "panic", v, "stack", string(debug.Stack()))
			}
			if v == http.ErrAbortHandler || tracked.status != 0 {
				panic(http.ErrAbortHandler) // drop the connection, so that a partial response does not look complete
			}
			writeError(w, http.StatusInternalServerError, Error{Code: "internal", Message: "plugin failed; see the broker's log"})
		}()
		h.ServeHTTP(tracked, r)
	})}
}

// trackedWriter records the status of a response.
type trackedWriter struct {
	http.ResponseWriter
	status int // zero until the response has been started
}

func (w *trackedWriter) WriteHeader(status int) {
	w.status = status
	w.ResponseWriter.WriteHeader(status)
}

func (w *trackedWriter) Write(b []byte) (int, error) {
	w.status = cmp.Or(w.status, http.StatusOK)
	return w.ResponseWriter.Write(b)
}

// Unwrap supports [http.ResponseController].
func (w *trackedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
