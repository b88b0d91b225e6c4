package admin

import (
	"fmt"
	"io"
	"net/http"
	"net/http/pprof"
	"net/url"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/leasemq/broker/frontends/admin/internal/console"
	"github.com/leasemq/broker/internal/adminapi"
)

// role is a level of access to the admin API. Each role has all permissions of the lower roles. The zero value is
// invalid.
type role int

const (
	roleNone     role = iota + 1 // for routes that need no authentication
	roleMonitor                  // reads everything except messages
	roleOperator                 // manages queues, messages, bindings and clients
	roleAdmin                    // manages users, policies, backups, the cluster and plugins
)

func (r role) String() string {
	return [...]string{roleNone: "none", roleMonitor: "monitor", roleOperator: "operator", roleAdmin: "admin"}[r]
}

// route is one entry in the route table.
type route struct {
	pattern string // in the syntax of http.ServeMux
	role    role   // the lowest role that may use the route
	action  string // names the operation in the audit log
	handler http.Handler
}

// audited reports whether the audit log records r as a read, as a change, or as both. This follows from the route's
// role, so a new route is audited without asking for it: monitors cannot see messages, and every route that needs a
// higher role is assumed to reveal or change something. See also [Server.revealContent].
func (rt route) audited(r *http.Request) (read, change bool) {
	switch {
	case rt.role <= roleMonitor, rt.action == "definitions.list", rt.action == "definitions.get":
		return false, false
	case readOnly(r), rt.action == "backup.download", rt.action == "task.preview":
		return true, false
	}
	return rt.action == "queue.receive" || strings.HasPrefix(rt.action, "plugin."), true
}

// routes lists everything that the admin listener serves.
func (s *Server) routes(metrics http.Handler) []route {
	all := slices.Concat(s.monitoringRoutes(metrics, roleMonitor), s.rejectUnusedQuery(slices.Concat(s.engineRoutes(), s.definitionRoutes(), s.nodeRoutes())))
	all = slices.Concat(all, s.jolokiaRoutes(), s.elasticMQRoutes())
	for name, h := range s.options.Plugins {
		all = append(all, s.pluginRoute(name, h))
		for _, pattern := range s.options.StatusRoutes[name] {
			all = append(all, s.statusRoute(s.pluginRoute(name, h), pattern))
		}
	}
	if s.options.Console {
		all = append(all,
			route{"GET " + console.Path, roleNone, "console", console.New()},
			route{"GET /console", roleNone, "console", http.HandlerFunc(redirectToConsole)},
			route{"GET /{$}", roleNone, "console", http.HandlerFunc(redirectToConsole)})
	}
	// Leave out pprof.Cmdline, because flags can hold secrets. Profiles have stacks and counts, but no contents of memory.
	for name, h := range map[string]http.HandlerFunc{"": pprof.Index, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace} {
		all = append(all, route{"GET /debug/pprof/" + name, roleAdmin, "profile", h})
	}
	return all
}

// redirectToConsole redirects to a relative URL, which keeps the path prefix of a reverse proxy. [http.Redirect] would make
// the path absolute.
func redirectToConsole(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Location", "."+console.Path)
	w.WriteHeader(http.StatusTemporaryRedirect)
}

// monitoringRoutes lists the health checks and metrics.
func (s *Server) monitoringRoutes(metrics http.Handler, metricsRole role) []route {
	return []route{
		{"GET /livez", roleNone, "health", http.HandlerFunc(s.livez)},
		{"GET /readyz", roleNone, "health", http.HandlerFunc(s.readyz)},
		{"GET /primaryz", roleNone, "health", http.HandlerFunc(s.primaryz)},
		{"GET /healthz", roleNone, "health", http.HandlerFunc(s.readyz)},
		{"GET /health", roleNone, "health", http.HandlerFunc(s.readyz)},
		{"GET /metrics", metricsRole, "metrics", metrics},
	}
}

// engineRoutes lists the routes that need the engine, which runs only on the primary. Other nodes relay these requests
// to the primary.
func (s *Server) engineRoutes() []route {
	noBody := func(h func(*backend, *http.Request) (int, any, error)) http.Handler {
		return s.api(0, func(a *backend, r *http.Request, _ []byte) (int, any, error) { return h(a, r) })
	}
	withBody := func(h handler) http.Handler { return s.api(maxSettingsBytes, h) }
	return []route{
		{"GET /api/v1/overview", roleMonitor, "overview", noBody((*backend).overview)},
		{"GET /api/v1/history", roleMonitor, "history.get", noBody((*backend).nodeHistory)},
		{"GET /api/v1/queues/{queue}/history", roleMonitor, "history.get", noBody((*backend).queueHistory)},
		{"GET /api/v1/resources", roleMonitor, "resources.get", noBody(s.getResources)},
		{"GET /api/v1/clock", roleMonitor, "clock.get", noBody((*backend).getClock)},
		{"POST /api/v1/clock/reset", roleAdmin, "clock.reset", noBody((*backend).resetClock)},
		{"GET /api/v1/connections", roleMonitor, "connection.list", noBody(s.conns.list)},
		{"DELETE /api/v1/connections", roleOperator, "connection.close", noBody(s.conns.closeMatching)},
		{"GET /api/v1/connections/trace", roleOperator, "connection.trace", streaming(http.HandlerFunc(s.traceConnections))},
		{"GET /api/v1/connections/{connection}", roleMonitor, "connection.get", noBody(s.conns.get)},
		{"DELETE /api/v1/connections/{connection}", roleOperator, "connection.close", noBody(s.conns.close)},
		{"GET /api/v1/sessions", roleMonitor, "session.list", s.atHome(noBody(sessions(s.options.Sessions).list))},
		{"DELETE /api/v1/sessions/{session...}", roleOperator, "session.delete", s.atHome(noBody(sessions(s.options.Sessions).delete))},
		{"GET /api/v1/queues/{queue}/consumers", roleMonitor, "connection.list", noBody(s.conns.list)},
		{"GET /api/v1/dead-letters", roleMonitor, "dead_letter.list", noBody((*backend).deadLetters)},
		{"GET /api/v1/queues", roleMonitor, "queue.list", noBody((*backend).listQueues)},
		{"POST /api/v1/queues", roleOperator, "queue.create", withBody((*backend).createQueue)},
		{"GET /api/v1/queues/{queue}", roleMonitor, "queue.get", noBody((*backend).getQueue)},
		{"PATCH /api/v1/queues/{queue}", roleOperator, "queue.update", withBody((*backend).patchQueue)},
		{"DELETE /api/v1/queues/{queue}", roleOperator, "queue.delete", s.atHome(noBody((*backend).deleteQueue))},
		{"POST /api/v1/queues/{queue}/preview", roleOperator, "queue.update", withBody((*backend).previewSettings)},
		{"POST /api/v1/queues/{queue}/purge", roleOperator, "queue.purge", noBody((*backend).purgeQueue)},
		{"POST /api/v1/queues/{queue}/pause", roleOperator, "queue.pause", noBody(pauseQueue(true))},
		{"POST /api/v1/queues/{queue}/resume", roleOperator, "queue.resume", noBody(pauseQueue(false))},
		{"GET /api/v1/queues/{queue}/explain", roleMonitor, "queue.explain", noBody(s.explainQueue)},
		{"GET /api/v1/queues/{queue}/messages", roleOperator, "queue.peek", noBody((*backend).peek)},
		{"POST /api/v1/queues/{queue}/messages", roleOperator, "queue.send", s.api(s.publishBytes(), (*backend).publish)},
		{"GET /api/v1/queues/{queue}/export", roleOperator, "queue.export", noBody((*backend).exportMessages)},
		{"POST /api/v1/queues/{queue}/import", roleOperator, "queue.import", s.api(s.publishBytes(), s.importMessages)},
		{"GET /api/v1/queues/{queue}/failures", roleMonitor, "queue.failures", noBody(s.listFailures)},
		{"POST /api/v1/queues/{queue}/receive", roleOperator, "queue.receive", withBody((*backend).receive)},
		{"POST /api/v1/queues/{queue}/settle", roleOperator, "queue.settle", withBody((*backend).settle)},
		{"GET /api/v1/queues/{queue}/tasks", roleMonitor, "task.list", noBody((*backend).listTasks)},
		{"POST /api/v1/queues/{queue}/tasks", roleOperator, "task.start", withBody((*backend).startTask)},
		{"POST /api/v1/queues/{queue}/tasks/preview", roleOperator, "task.preview", withBody((*backend).previewOverflow)},
		{"DELETE /api/v1/queues/{queue}/tasks/{task}", roleOperator, "task.cancel", noBody((*backend).cancelTask)},
		{"GET /api/v1/topics/bindings", roleMonitor, "binding.list", noBody((*backend).listBindings)},
		{"POST /api/v1/topics/bindings", roleOperator, "binding.create", withBody((*backend).bind)},
		{"DELETE /api/v1/topics/bindings", roleOperator, "binding.delete", noBody((*backend).unbind)},
		{"POST /api/v1/topics/messages", roleOperator, "topic.publish", s.api(s.publishBytes(), (*backend).publishTopic)},
		{"GET /api/v1/topics/retained", roleOperator, "retained.list", noBody((*backend).listRetained)},
		{"DELETE /api/v1/topics/retained", roleOperator, "retained.delete", s.atHome(noBody((*backend).deleteRetained))},
		{"GET /api/v1/topics/watch", roleOperator, "topic.watch", streaming(s.atHome(http.HandlerFunc(s.watchTopics)))},
		{"GET /api/v1/shards", roleMonitor, "shard.list", noBody((*backend).listShards)},
		{"POST /api/v1/shards", roleAdmin, "shard.add", s.atHome(withBody((*backend).addShard))},
		{"POST /api/v1/shards/{shard}/drain", roleAdmin, "shard.drain", s.atHome(noBody((*backend).drainShard))},
		{"GET /api/v1/shards/{shard}/resume", roleMonitor, "shard.preview", noBody((*backend).resumeShard)},
		{"POST /api/v1/shards/{shard}/resume", roleAdmin, "shard.resume", noBody((*backend).resumeShard)},
	}
}

// nodeRoutes lists the API routes that every node serves itself.
func (s *Server) nodeRoutes() []route {
	notFound := func(http.ResponseWriter, *http.Request) (int, any, error) { return 0, nil, errNoRoute }
	return []route{
		{"POST /api/v1/login", roleNone, "login", s.local(s.logIn)},
		{"GET /api/v1/login", roleMonitor, "login", s.local(s.identity)},
		{"DELETE /api/v1/login", roleMonitor, "logout", s.local(s.logOut)},
		{"GET /api/v1/oidc", roleNone, "login", s.local(s.oidcStatus)},
		{"POST /api/v1/oidc", roleNone, "login", s.local(s.startOIDC)},
		{"PUT /api/v1/oidc", roleNone, "login", s.local(s.finishOIDC)},
		{"GET /api/v1/node", roleMonitor, "node.get", s.local(s.node)},
		{"POST /api/v1/reload", roleAdmin, "config.reload", s.local(s.reload)},
		{"POST /api/v1/reload/preview", roleAdmin, "config.reload", s.local(s.previewReload)},
		{"GET /api/v1/openapi.json", roleNone, "openapi", s.document("application/json", OpenAPI)},
		{"GET /api/v1/openapi.yaml", roleNone, "openapi", s.document("application/yaml", openAPIYAML)},
		{"GET /api/v1/backups", roleMonitor, "backup.list", s.local(s.listBackups)},
		{"POST /api/v1/backups", roleAdmin, "backup.create", s.local(s.createBackup)},
		{"POST /api/v1/backups/download", roleAdmin, "backup.download", http.HandlerFunc(s.downloadBackup)},
		{"DELETE /api/v1/backups/{backup}", roleAdmin, "backup.delete", s.local(s.deleteBackup)},
		{"GET /api/v1/cluster", roleMonitor, "cluster.status", s.local(s.clusterStatus)},
		{"POST /api/v1/cluster/handover", roleAdmin, "cluster.handover", s.local(s.clusterHandover)},
		{"POST /api/v1/cluster/verify", roleAdmin, "cluster.verify", s.local(s.clusterVerify)},
		{"POST /api/v1/cluster/remove", roleAdmin, "cluster.remove", s.local(s.clusterRemove)},
		{"POST /api/v1/cluster/replace", roleAdmin, "cluster.replace", s.local(s.clusterReplace)},
		{"POST /api/v1/cluster/reseed", roleAdmin, "cluster.reseed", s.local(s.clusterReseed)},
		{"/api/", roleMonitor, "unknown", s.local(notFound)},
	}
}

// newMux returns a handler for the routes. It panics if a route is incomplete.
func (s *Server) newMux(routes []route) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range routes {
		if rt.role == 0 || rt.action == "" {
			panic("admin: route " + rt.pattern + " declares no role or action")
		}
		mux.Handle(rt.pattern, s.guard(rt))
	}
	return mux
}

// queryParameters lists the query parameters of the API route with the given action.
func queryParameters(action string) []string {
	switch action {
	case "overview", "task.list":
		return []string{"limit"}
	case "shard.resume":
		return []string{"preview"}
	case "definitions.list":
		return []string{"limit", "after", "search", "reverse"}
	case "policy.delete", "definitions.import", "definitions.apply":
		return []string{"dry_run", "discard"}
	case "user.set", "user.delete", "user.enable", "access_key.set", "access_key.delete", "permission.delete", "quota.delete":
		return []string{"dry_run", "discard"}
	case "policy.set", "permission.set", "quota.set":
		return []string{"dry_run", "discard", "if_version"}
	case "user.disable":
		return []string{"dry_run", "discard", "exact"}
	case "queue.explain":
		return []string{"hide_groups"}
	case "history.get":
		return []string{"since"}
	case "queue.list":
		return []string{"limit", "after", "search", "sort", "reverse", "prefix", "internal"}
	case "queue.delete":
		return []string{"if_empty"}
	case "queue.peek":
		return append(adminapi.FilterParameters(), "limit", "after", "reverse")
	case "queue.export":
		return append(adminapi.FilterParameters(), "limit", "after")
	case "queue.failures":
		return []string{"after"}
	case "dead_letter.list":
		return []string{"limit", "after"}
	case "connection.list":
		return []string{"limit", "after", "search", "sort", "reverse", "protocol", "user", "client_id", "remote", "queue"}
	case "connection.trace":
		return []string{"user", "client_id", "connection", "duration"}
	case "connection.close":
		return []string{"protocol", "user", "client_id", "remote", "queue"}
	case "session.list":
		return []string{"limit", "after", "search", "sort", "reverse", "protocol", "user", "client_id"}
	case "binding.list":
		return []string{"limit", "after", "search", "sort", "reverse", "queue", "kind"}
	case "binding.delete":
		return []string{"filter", "queue"}
	case "retained.list":
		return []string{"limit", "after", "filter"}
	case "retained.delete":
		return []string{"after", "filter", "dry_run"}
	case "topic.watch":
		return []string{"filter", "retained"}
	}
	return nil
}

// queryParameters lists the route's query parameters. Routes that share an action also share its parameters, except for
// filters that would have no effect because the path already names the connection or queue.
func (rt route) queryParameters() []string {
	known := queryParameters(rt.action)
	switch {
	case strings.Contains(rt.pattern, "{connection}"):
		return nil
	case strings.Contains(rt.pattern, "{queue}"):
		return slices.DeleteFunc(known, func(name string) bool { return name == "queue" })
	}
	return known
}

// rejectUnusedQuery wraps each route's handler so that a request with an unsupported query parameter fails. Ignoring
// the parameter would be unsafe. For example, a client might add the misspelled "?if-empty=true" to a DELETE, and lose
// a queue that still has messages.
func (s *Server) rejectUnusedQuery(routes []route) []route {
	for i, rt := range routes {
		if rt.action == "unknown" {
			continue
		}
		known := rt.queryParameters()
		routes[i].handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := checkQuery(r.URL.RawQuery, known); err != nil {
				s.respond(w, r, 0, nil, err)
				return
			}
			rt.handler.ServeHTTP(w, r)
		})
	}
	return routes
}

func checkQuery(raw string, known []string) error {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return fmt.Errorf("%w: %w", errBadRequest, err)
	}
	for name, values := range query {
		switch {
		case !slices.Contains(known, name):
			return fmt.Errorf("%w: unknown query parameter %.100q", errBadRequest, name)
		case len(values) > 1 && name != "id" && name != "state": // the lists of a MessageFilter
			return fmt.Errorf("%w: the query parameter %s is given more than once", errBadRequest, name)
		}
	}
	return nil
}

// checkNoBody returns an error unless the request's body is empty, "{}" or "null".
func checkNoBody(r *http.Request) error {
	const maxBytes = 64
	b, err := io.ReadAll(io.LimitReader(r.Body, maxBytes))
	if err != nil {
		return fmt.Errorf("%w: %w", errBadRequest, err)
	}
	if len(b) == maxBytes || !slices.Contains([]string{"", "{}", "null"}, strings.TrimSpace(string(b))) {
		return fmt.Errorf("%w: this request takes no body", errBadRequest)
	}
	return nil
}

// pluginRoute serves a plugin's HTTP handler below /api/v1/plugins/NAME. Requests are handled locally, even on a
// standby. If the handler panics, only that request fails. The broker cannot know what a plugin exposes, so the route
// requires the admin role.
func (s *Server) pluginRoute(name string, h http.Handler) route {
	prefix := "/api/v1/plugins/" + name
	h = http.StripPrefix(prefix, http.MaxBytesHandler(h, adminapi.MaxPublishBytes))
	return route{prefix + "/", roleAdmin, "plugin." + name, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.recordRead(r) // in advance, because a plugin can send data with any status, or hijack the connection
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
			writeError(w, http.StatusInternalServerError, adminapi.Error{Code: "internal", Message: "plugin failed; see the broker's log"})
		}()
		h.ServeHTTP(tracked, r)
	})}
}

// statusRoute narrows a plugin's route to the pattern of a [plugins.StatusRoute].
func (s *Server) statusRoute(all route, pattern string) route {
	_, path, _ := strings.Cut(pattern, "/")
	return route{"GET " + all.pattern + path, roleMonitor, all.action, s.atHome(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.backend.Load() == nil {
			s.relay(w, r)
		} else {
			all.handler.ServeHTTP(w, r)
		}
	}))}
}

// trackedWriter records the status of a response.
type trackedWriter struct {
	http.ResponseWriter
	status    int    // zero until the response has been started
	onSuccess func() // if not nil, called before a response that is not an error starts
}

func (w *trackedWriter) start(status int) {
	w.status = status
	if w.onSuccess != nil && status < http.StatusBadRequest {
		w.onSuccess()
	}
}

func (w *trackedWriter) WriteHeader(status int) {
	w.start(status)
	w.ResponseWriter.WriteHeader(status)
}

func (w *trackedWriter) Write(b []byte) (int, error) {
	if w.status == 0 {
		w.start(http.StatusOK)
	}
	return w.ResponseWriter.Write(b)
}

// FlushError supports [http.ResponseController]. A flush also starts the response.
func (w *trackedWriter) FlushError() error {
	if w.status == 0 {
		w.start(http.StatusOK)
	}
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap supports [http.ResponseController].
func (w *trackedWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
