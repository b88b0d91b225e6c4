package admin

import (
	"context"
	"errors"
	"net/http"

	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/plugins"
)

func (s *Server) respond(w http.ResponseWriter, r *http.Request, status int, body any, err error) {
	if err == nil {
		writeJSON(w, status, body)
		return
	}
	if errors.Is(err, errRevoked) || errors.Is(context.Cause(r.Context()), errRevoked) {
		err = errRevoked
	}
	if errors.Is(err, plugins.ErrUnauthenticated) {
		challenge(w, r)
		err = s.offerLocalToken(w, r, err)
	}
	status, e := mapError(withQueueName(err, r.PathValue("queue")))
	s.logFailure(r, err)
	if status == http.StatusServiceUnavailable {
		w.Header().Set("Retry-After", "1")
	}
	writeError(w, status, e)
}

func writeJSON(w http.ResponseWriter, status int, body any) {
	if body == nil {
		w.WriteHeader(status)
		return
	}
	if stream, ok := body.(exportStream); ok {
		stream.send(w)
		return
	}
	response := newJSONResponse(body)
	setContentHeaders(w, "application/json")
	w.WriteHeader(status)
	// A write error means that the client has disconnected.
	_ = response.write(w)
}

func writeError(w http.ResponseWriter, status int, e adminapi.Error) {
	e.Message = printable.Escape(e.Message, "\n") // a configuration error can have several lines
	writeJSON(w, status, adminapi.ErrorResponse{Error: e})
}

// setContentHeaders sets the type of a response, and forbids browsers to cache it or to guess another type.
func setContentHeaders(w http.ResponseWriter, contentType string) {
	w.Header().Set("Content-Type", contentType)
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
}
