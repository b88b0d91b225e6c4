package admin

import (
	"net/http"
	"runtime/debug"
)

// mountPlugin serves h below /api/v1/plugins/NAME. Requests are handled locally, even on a standby. A panic in
// h fails only the request.
func (s *Server) mountPlugin(mux *http.ServeMux, name string, h http.Handler) {
	prefix := "/api/v1/plugins/" + name
	h = http.StripPrefix(prefix, http.MaxBytesHandler(h, maxPublishBytes))
	mux.HandleFunc(prefix+"/", func(w http.ResponseWriter, r *http.Request) {
		tracked := &trackedWriter{ResponseWriter: w}
		defer func() {
			v := recover()
			if v == nil {
				return
			}
			if v != http.ErrAbortHandler {
				s.log.Error("plugin panicked", "plugin", name, "hook", r.Method+" "+r.URL.Path, "panic", v, "stack", string(debug.Stack()))
			}
			if v == http.ErrAbortHandler || tracked.started {
				panic(http.ErrAbortHandler) // drop the connection, so that a partial response does not look complete
			}
			writeError(w, http.StatusInternalServerError, Error{Code: "internal", Message: "plugin failed; see the broker's log"})
		}()
		h.ServeHTTP(tracked, r)
	})
}

// trackedWriter records whether a response has been started.
type trackedWriter struct {
	http.ResponseWriter
	started bool
}

func (w *trackedWriter) WriteHeader(status int) {
	w.started = true
	w.ResponseWriter.WriteHeader(status)
}

func (w *trackedWriter) Write(b []byte) (int, error) {
	w.started = true
	return w.ResponseWriter.Write(b)
}

// Unwrap supports [http.ResponseController].
func (w *trackedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
