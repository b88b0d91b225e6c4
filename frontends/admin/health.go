package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// Check is a readiness check.
type Check struct {
	Name string
	// Run returns an error if the node cannot serve clients. Otherwise it returns a short status text, which
	// /readyz?verbose shows. Run must not block.
	Run func() (detail string, err error)
	// Public, if set, replaces Run for callers that lack the monitor role. It must fail whenever Run fails.
	Public func() (detail string, err error)
	// Live makes the check part of /livez too, where callers are not authenticated.
	Live bool
}

// checksFor returns Options.Checks in the form that the caller may see. Only a verbose request is authenticated.
func (s *Server) checksFor(r *http.Request) []Check {
	c := callerOf(r)
	wantsDetails := r.URL.Query().Has("verbose") && !c.source.metrics
	if wantsDetails && s.identify(r, c) == nil && s.access.callerRole(c) >= adminapi.RoleMonitor {
		return s.options.Checks
	}
	checks := slices.Clone(s.options.Checks)
	for i, check := range checks {
		if check.Public != nil {
			checks[i].Run = check.Public
		}
	}
	return checks
}

// engineCheck returns a health check that fails if the engine could not commit a write.
//
// The check passes on a standby and on a primary that is stepping down. For those nodes, readiness depends only on
// Options.Checks.
func (s *Server) engineCheck() Check {
	return Check{Name: "engine", Run: func() (string, error) {
		a := s.backend.Load()
		if a == nil {
			return "not running: this node is not the primary", nil
		}
		err := a.engine.Err()
		if errors.Is(err, core.ErrNotPrimary) {
			return "stopping: this node is no longer the primary", nil
		}
		return "no commit has failed", err
	}}
}

// livez serves the liveness check, which fails if the process needs a restart.
func (s *Server) livez(w http.ResponseWriter, r *http.Request) {
	live := slices.DeleteFunc(slices.Clone(s.options.Checks), func(c Check) bool { return !c.Live })
	writeChecks(w, r, append([]Check{s.engineCheck()}, live...))
}

// readyz serves the readiness check, which fails if this node cannot serve clients.
func (s *Server) readyz(w http.ResponseWriter, r *http.Request) {
	writeChecks(w, r, slices.Concat([]Check{s.engineCheck()}, s.checksFor(r), s.shardChecks()))
}

// shardChecks returns a check that names the unreachable shards, or nil unless this node is a primary in a sharded
// cluster. The check always passes. Otherwise, the loss of one shard would make load balancers drop the other shards.
func (s *Server) shardChecks() []Check {
	var peers map[int]bool
	if a := s.backend.Load(); a != nil {
		peers = a.peers()
	}
	if len(peers) == 0 {
		return nil
	}
	return []Check{{Name: "shards", Run: func() (string, error) {
		var unreachable []string
		for _, shard := range slices.Sorted(maps.Keys(peers)) {
			if !peers[shard] {
				unreachable = append(unreachable, fmt.Sprint("shard ", shard))
			}
		}
		if unreachable == nil {
			return "all reachable", nil
		}
		return "cannot reach " + strings.Join(unreachable, ", ") + "; this does not affect readiness", nil
	}}}
}

// primaryz serves the check that passes only on a ready primary or a ready standalone node.
func (s *Server) primaryz(w http.ResponseWriter, r *http.Request) {
	primary := Check{Name: "primary", Run: func() (string, error) {
		a := s.backend.Load()
		if a == nil {
			return "", errors.New("this node is not the primary")
		}
		return "this node serves clients directly", a.engine.Err()
	}}
	writeChecks(w, r, append([]Check{primary}, s.checksFor(r)...))
}

// ServeStarting handles HTTP requests on ln while the node is still starting. It serves /livez, and responds to API
// requests with a retryable error. Every other request gets the result of the given check.
func (s *Server) ServeStarting(ctx context.Context, ln net.Listener, starting Check) error {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", func(w http.ResponseWriter, r *http.Request) {
		writeChecks(w, r, []Check{s.engineCheck()})
	})
	mux.HandleFunc("/api/", func(w http.ResponseWriter, r *http.Request) {
		_, reason := starting.Run()
		s.respond(w, r, 0, nil, fmt.Errorf("%w, because it is still starting: %v", core.ErrNotPrimary, reason))
	})
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { writeChecks(w, r, []Check{starting}) })
	return s.serve(ctx, ln, mux, source{})
}

// writeChecks runs the health checks. It writes one line per failed check, then the overall result. With ?verbose in
// the URL, it also lists the checks that passed.
func writeChecks(w http.ResponseWriter, r *http.Request, checks []Check) {
	verbose := r.URL.Query().Has("verbose")
	status := http.StatusOK
	outcome := "ok"
	var b strings.Builder
	for _, c := range checks {
		detail, err := c.Run()
		switch {
		case err != nil:
			status = http.StatusServiceUnavailable
			outcome = "failed"
			fmt.Fprintf(&b, "[-] %s: %v\n", c.Name, err)
		case verbose:
			fmt.Fprintf(&b, "[+] %s: %s\n", c.Name, detail)
		}
	}
	b.WriteString(outcome + "\n")
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	w.Header().Set("Cache-Control", "no-store")
	w.WriteHeader(status)
	_, _ = w.Write([]byte(b.String()))
}
