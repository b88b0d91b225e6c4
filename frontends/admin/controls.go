package admin

import (
	"net/http"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/fault"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// advanceTimeout is far above the half minute that the longest advance takes on a small machine.
const advanceTimeout = 10 * time.Minute

// controlRoutes lists the routes with which a test advances the time and injects faults.
func (s *Server) controlRoutes() []route {
	forTests := around(s.api, s.requireControls)
	longForTests := around(around(s.api, allowLongAdvance), s.requireControls)
	return []route{
		withBody(longForTests, adminapi.AdvanceClock, maxSettingsBytes, (*backend).advanceClock),
		noBody(forTests, adminapi.ListFaults, (*backend).listFaults),
		withRawBody(forTests, adminapi.AddFault, maxSettingsBytes, (*backend).addFault),
		noBody(forTests, adminapi.ClearFaults, (*backend).clearFaults),
	}
}

// requireControls responds as for an unknown route, without reading or relaying the request, unless the node runs for tests.
func (s *Server) requireControls(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if !s.options.TestControls {
			s.respond(w, r, 0, nil, core.ErrNoControls)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func allowLongAdvance(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = extendDeadlines(w, advanceTimeout) // if this fails, the usual deadlines apply
		next.ServeHTTP(w, r)
	})
}

func (a *backend) advanceClock(r *http.Request, req adminapi.AdvanceRequest) (adminapi.Clock, error) {
	controls, err := a.engine.Controls()
	if err != nil {
		return adminapi.Clock{}, err
	}
	if err := controls.Advance(r.Context(), time.Duration(req.By)); err != nil {
		return adminapi.Clock{}, err
	}
	return a.getClock(r)
}

func (a *backend) listFaults(*http.Request) (adminapi.FaultList, error) {
	controls, err := a.engine.Controls()
	if err != nil {
		return adminapi.FaultList{}, err
	}
	return adminapi.FaultList{Faults: controls.Faults()}, nil
}

func (a *backend) addFault(_ *http.Request, body rawBody[fault.Rule]) (adminapi.None, error) {
	controls, err := a.engine.Controls()
	if err != nil {
		return nil, err
	}
	rule, err := fault.ParseRule(body)
	if err != nil {
		return nil, err
	}
	return nil, controls.AddFault(rule)
}

func (a *backend) clearFaults(*http.Request) (adminapi.None, error) {
	controls, err := a.engine.Controls()
	if err != nil {
		return nil, err
	}
	controls.ClearFaults()
	return nil, nil
}
