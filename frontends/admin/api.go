package admin

import (
	"errors"
	"fmt"
	"net/http"

	"github.com/leasemq/broker/core"
)

// api wraps a handler that needs the engine. If this node has no engine, the request is relayed to the primary.
//
// The wrapper reads the request body before it acquires the engine, so that a slow upload cannot delay the engine's
// shutdown. The body may have up to maxBody bytes. If maxBody is 0, the request must have no body.
func (s *Server) api(maxBody int64, h handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.backend.Load() == nil {
			s.relay(w, r)
			return
		}
		charged := newChargedWriter(w, r)
		defer charged.close()
		callerOf(r).memory = charged
		if err := charged.reserve(r, maxBody); err != nil {
			s.refuseBody(w, r, err)
			return
		}
		var body []byte
		if maxBody > 0 {
			release, err := s.reserveBody(r)
			if err == nil {
				defer release()
				body, err = charged.readBody(r, maxBody)
			}
			if err != nil {
				s.refuseBody(w, r, err)
				return
			}
		} else if err := checkNoBody(r); err != nil {
			s.respond(w, r, 0, nil, err)
			return
		}
		var res reply
		err := s.call(r, func(a *backend) (err error) {
			res, err = h(a, r, body)
			return err
		})
		s.respond(charged, r, res.status, res.body, err)
	})
}

// call runs the handler with the current engine. The engine counts as in use until the handler returns.
func (s *Server) call(r *http.Request, h func(*backend) error) error {
	// The context is canceled if the user lost access while the request body was being uploaded. Do not run the handler
	// in that case.
	if err := r.Context().Err(); err != nil {
		return err
	}
	a := s.acquire()
	if a == nil {
		return fmt.Errorf("%w: its term has ended", core.ErrNotPrimary)
	}
	defer a.release()
	err := a.checkRequest(r)
	if err == nil {
		err = h(a)
	}
	if deposed := a.client.ConfirmPrimary(); deposed != nil {
		err = deposed
	}
	if isStop(err) && (s.clustered() || s.backend.Load() != a) {
		// The engine stopped during the request. Report this as ErrNotPrimary, which tells the client to retry. The
		// retry can then reach the next primary.
		err = fmt.Errorf("%w: its term has ended, so the outcome is unknown: the request may or may not have been applied",
			core.ErrNotPrimary)
	}
	return err
}

// isStop reports whether err means that the engine has stopped.
func isStop(err error) bool {
	return errors.Is(err, core.ErrStopped) || errors.Is(err, core.ErrNotPrimary)
}

// clustered reports whether the node is a cluster member.
func (s *Server) clustered() bool { return s.options.Primary != nil || s.options.Cluster != nil }
