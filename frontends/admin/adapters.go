package admin

import (
	"cmp"
	"net/http"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// handler serves a request that needs the engine. The body is nil for routes that take none. The adapters in this file
// make one from a function that has the types of an operation.
type handler func(a *backend, r *http.Request, body []byte) (reply, error)

// reply is a successful response.
type reply struct {
	status int
	body   any
}

// newReply returns the response for a handler's result. The status is that of the operation, or 0 for the default.
func newReply(r *http.Request, status int, out any) reply {
	if alternative := callerOf(r).alternative; alternative != nil {
		return reply{http.StatusOK, alternative}
	}
	if _, ok := out.(adminapi.None); ok {
		return reply{status: cmp.Or(status, http.StatusNoContent)}
	}
	return reply{cmp.Or(status, http.StatusOK), out}
}

// serveFunc is [Server.api] or a wrapper of it.
type serveFunc func(maxBody int64, h handler) http.Handler

// around returns a serveFunc whose requests first pass through the middleware.
func around(serve serveFunc, middleware func(http.Handler) http.Handler) serveFunc {
	return func(maxBody int64, h handler) http.Handler { return middleware(serve(maxBody, h)) }
}

// rawBody is a request body of the type In that has not been decoded yet.
type rawBody[In any] []byte

func (b rawBody[In]) decode(in *In) error { return decode(b, in) }

// withRawBody is like withBody for a handler that needs the text of the request, or has its own rules for decoding.
func withRawBody[In, Out any](
	serve serveFunc, op adminapi.Operation[In, Out], maxBody int64,
	h func(*backend, *http.Request, rawBody[In]) (Out, error),
) route {
	return newRoute(op, serve(maxBody, func(a *backend, r *http.Request, body []byte) (reply, error) {
		out, err := h(a, r, body)
		return newReply(r, op.Status, out), err
	}))
}

// withBody returns the route of an operation that needs the engine. It decodes In, calls h and encodes Out.
func withBody[In, Out any](
	serve serveFunc, op adminapi.Operation[In, Out], maxBody int64, h func(*backend, *http.Request, In) (Out, error),
) route {
	return withRawBody(serve, op, maxBody, func(a *backend, r *http.Request, b rawBody[In]) (out Out, err error) {
		var in In
		if err := b.decode(&in); err != nil {
			return out, err
		}
		return h(a, r, in)
	})
}

// noBody is like withBody for an operation that takes no body.
func noBody[Out any](
	serve serveFunc, op adminapi.Operation[adminapi.None, Out], h func(*backend, *http.Request) (Out, error),
) route {
	return newRoute(op, serve(0, func(a *backend, r *http.Request, _ []byte) (reply, error) {
		out, err := h(a, r)
		return newReply(r, op.Status, out), err
	}))
}

// local is like noBody for an operation that needs no engine.
func local[Out any](
	s *Server, op adminapi.Operation[adminapi.None, Out], h func(http.ResponseWriter, *http.Request) (Out, error),
) route {
	return newRoute(op, s.serveLocally(op.Status, func(w http.ResponseWriter, r *http.Request) (any, error) {
		return h(w, r)
	}))
}

// localWithBody is like withBody for an operation that needs no engine. If check is not nil, it can refuse the request
// before the body is read.
func localWithBody[In, Out any](
	s *Server, op adminapi.Operation[In, Out], maxBody int64, check func() error,
	h func(http.ResponseWriter, *http.Request, In) (Out, error),
) route {
	return newRoute(op, s.serveLocally(op.Status, func(w http.ResponseWriter, r *http.Request) (any, error) {
		if check != nil {
			if err := check(); err != nil {
				return nil, err
			}
		}
		b, err := readBody(r, maxBody)
		if err != nil {
			return nil, err
		}
		var in In
		if err := decode(b, &in); err != nil {
			return nil, err
		}
		return h(w, r, in)
	}))
}

// serveLocally serves requests on this node, and never relays them to the primary.
func (s *Server) serveLocally(status int, h func(http.ResponseWriter, *http.Request) (any, error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		out, err := h(w, r)
		res := newReply(r, status, out)
		s.respond(w, r, res.status, res.body, err)
	})
}
