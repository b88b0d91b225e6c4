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

// route is one entry in the route table.
type route struct {
	adminapi.Spec
	handler http.Handler
}

// extraRoute returns a route that is not an operation of the REST API. An empty method matches every method.
func extraRoute(method, path string, needed adminapi.Role, action string, h http.Handler) route {
	return route{adminapi.Spec{Method: method, Path: path, Role: needed, Action: action}, h}
}

// audited reports whether the audit log records r as a read, as a change, or as both. See also [Server.revealContent].
func (rt route) audited(r *http.Request) (read, change bool) {
	switch {
	case rt.Role <= adminapi.RoleMonitor, rt.Audit == adminapi.AuditNever:
		return false, false
	case readOnly(r), rt.Audit == adminapi.AuditRead:
		return true, false
	}
	return rt.Audit == adminapi.AuditReadAndChange, true
}

// Operations lists the operations that a server registers, for the generator of the OpenAPI document.
func Operations() []adminapi.Spec {
	s := new(Server)
	var all []adminapi.Spec
	for _, rt := range slices.Concat(s.monitoringRoutes(nil), s.apiRoutes()) {
		all = append(all, rt.Spec)
	}
	return all
}

// routes lists everything that the admin listener serves.
func (s *Server) routes(metrics http.Handler) []route {
	all := slices.Concat(s.monitoringRoutes(metrics), s.apiRoutes(), s.jolokiaRoutes(), s.elasticMQRoutes())
	notFound := func(http.ResponseWriter, *http.Request) (int, any, error) { return 0, nil, errNoRoute }
	all = append(all, extraRoute("", "/api/", adminapi.RoleMonitor, "unknown", s.local(notFound)))
	for name, h := range s.options.Plugins {
		all = append(all, s.pluginRoute(name, h))
		for _, pattern := range s.options.StatusRoutes[name] {
			all = append(all, s.statusRoute(s.pluginRoute(name, h), pattern))
		}
	}
	if s.options.Console {
		all = append(all,
			extraRoute("GET", console.Path, adminapi.RoleNone, "console", console.New()),
			extraRoute("GET", "/console", adminapi.RoleNone, "console", http.HandlerFunc(redirectToConsole)),
			extraRoute("GET", "/{$}", adminapi.RoleNone, "console", http.HandlerFunc(redirectToConsole)))
	}
	// Leave out pprof.Cmdline, because flags can hold secrets. Profiles have stacks and counts, but no contents of memory.
	for name, h := range map[string]http.HandlerFunc{"": pprof.Index, "profile": pprof.Profile, "symbol": pprof.Symbol, "trace": pprof.Trace} {
		all = append(all, extraRoute("GET", "/debug/pprof/"+name, adminapi.RoleAdmin, "profile", h))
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
func (s *Server) monitoringRoutes(metrics http.Handler) []route {
	return []route{
		{adminapi.CheckLiveness.Spec(), http.HandlerFunc(s.livez)},
		{adminapi.CheckReadiness.Spec(), http.HandlerFunc(s.readyz)},
		{adminapi.CheckPrimary.Spec(), http.HandlerFunc(s.primaryz)},
		{adminapi.CheckHealthz.Spec(), http.HandlerFunc(s.readyz)},
		{adminapi.CheckHealth.Spec(), http.HandlerFunc(s.readyz)},
		{adminapi.GetMetrics.Spec(), metrics},
	}
}

// publicMonitoringRoutes is like monitoringRoutes, for a listener without authentication.
func (s *Server) publicMonitoringRoutes(metrics http.Handler) []route {
	routes := s.monitoringRoutes(metrics)
	for i := range routes {
		routes[i].Role = adminapi.RoleNone
	}
	return routes
}

// apiRoutes lists the operations below /api/v1.
func (s *Server) apiRoutes() []route {
	return s.rejectUnusedQuery(slices.Concat(s.engineRoutes(), s.definitionRoutes(), s.nodeRoutes()))
}

// engineRoutes lists the routes that need the engine, which runs only on the primary. Other nodes relay these requests
// to the primary.
func (s *Server) engineRoutes() []route {
	noBody := func(h func(*backend, *http.Request) (int, any, error)) http.Handler {
		return s.api(0, func(a *backend, r *http.Request, _ []byte) (int, any, error) { return h(a, r) })
	}
	withBody := func(h handler) http.Handler { return s.api(maxSettingsBytes, h) }
	return []route{
		{adminapi.GetOverview.Spec(), noBody((*backend).overview)},
		{adminapi.GetHistory.Spec(), noBody((*backend).nodeHistory)},
		{adminapi.GetQueueHistory.Spec(), noBody((*backend).queueHistory)},
		{adminapi.GetResources.Spec(), noBody(s.getResources)},
		{adminapi.GetClock.Spec(), noBody((*backend).getClock)},
		{adminapi.ResetClock.Spec(), noBody((*backend).resetClock)},
		{adminapi.ListConnections.Spec(), noBody(s.conns.list)},
		{adminapi.CloseConnections.Spec(), noBody(s.conns.closeMatching)},
		{adminapi.TraceConnections.Spec(), streaming(http.HandlerFunc(s.traceConnections))},
		{adminapi.GetConnection.Spec(), noBody(s.conns.get)},
		{adminapi.CloseConnection.Spec(), noBody(s.conns.close)},
		{adminapi.ListSessions.Spec(), s.atHome(noBody(sessions(s.options.Sessions).list))},
		{adminapi.DeleteSession.Spec(), s.atHome(noBody(sessions(s.options.Sessions).delete))},
		{adminapi.ListConsumers.Spec(), noBody(s.conns.list)},
		{adminapi.ListDeadLetterQueues.Spec(), noBody((*backend).deadLetters)},
		{adminapi.ListQueues.Spec(), noBody((*backend).listQueues)},
		{adminapi.CreateQueue.Spec(), withBody((*backend).createQueue)},
		{adminapi.GetQueue.Spec(), noBody((*backend).getQueue)},
		{adminapi.UpdateQueue.Spec(), withBody((*backend).patchQueue)},
		{adminapi.DeleteQueue.Spec(), s.atHome(noBody((*backend).deleteQueue))},
		{adminapi.PreviewQueueUpdate.Spec(), withBody((*backend).previewSettings)},
		{adminapi.PurgeQueue.Spec(), noBody((*backend).purgeQueue)},
		{adminapi.PauseQueue.Spec(), noBody(pauseQueue(true))},
		{adminapi.ResumeQueue.Spec(), noBody(pauseQueue(false))},
		{adminapi.ExplainQueue.Spec(), noBody(s.explainQueue)},
		{adminapi.PeekMessages.Spec(), noBody((*backend).peek)},
		{adminapi.SendMessages.Spec(), s.api(s.publishBytes(), (*backend).publish)},
		{adminapi.ExportMessages.Spec(), noBody((*backend).exportMessages)},
		{adminapi.ImportMessages.Spec(), s.api(s.publishBytes(), s.importMessages)},
		{adminapi.ListFailures.Spec(), noBody(s.listFailures)},
		{adminapi.ReceiveMessages.Spec(), withBody((*backend).receive)},
		{adminapi.SettleMessages.Spec(), withBody((*backend).settle)},
		{adminapi.ListTasks.Spec(), noBody((*backend).listTasks)},
		{adminapi.StartTask.Spec(), withBody((*backend).startTask)},
		{adminapi.PreviewTask.Spec(), withBody((*backend).previewOverflow)},
		{adminapi.CancelTask.Spec(), noBody((*backend).cancelTask)},
		{adminapi.ListBindings.Spec(), noBody((*backend).listBindings)},
		{adminapi.CreateBinding.Spec(), withBody((*backend).bind)},
		{adminapi.DeleteBinding.Spec(), noBody((*backend).unbind)},
		{adminapi.PublishMessages.Spec(), s.api(s.publishBytes(), (*backend).publishTopic)},
		{adminapi.ListRetainedMessages.Spec(), noBody((*backend).listRetained)},
		{adminapi.DeleteRetainedMessages.Spec(), s.atHome(noBody((*backend).deleteRetained))},
		{adminapi.WatchTopics.Spec(), streaming(s.atHome(http.HandlerFunc(s.watchTopics)))},
		{adminapi.ListShards.Spec(), noBody((*backend).listShards)},
		{adminapi.AddShard.Spec(), s.atHome(withBody((*backend).addShard))},
		{adminapi.DrainShard.Spec(), s.atHome(noBody((*backend).drainShard))},
		{adminapi.PreviewShardConfirmation.Spec(), noBody((*backend).resumeShard)},
		{adminapi.ResumeShard.Spec(), noBody((*backend).resumeShard)},
	}
}

// nodeRoutes lists the API routes that every node serves itself.
func (s *Server) nodeRoutes() []route {
	return []route{
		{adminapi.LogIn.Spec(), s.local(s.logIn)},
		{adminapi.GetIdentity.Spec(), s.local(s.identity)},
		{adminapi.LogOut.Spec(), s.local(s.logOut)},
		{adminapi.GetOIDC.Spec(), s.local(s.oidcStatus)},
		{adminapi.StartOIDC.Spec(), s.local(s.startOIDC)},
		{adminapi.FinishOIDC.Spec(), s.local(s.finishOIDC)},
		{adminapi.GetNode.Spec(), s.local(s.node)},
		{adminapi.ReloadConfiguration.Spec(), s.local(s.reload)},
		{adminapi.PreviewReload.Spec(), s.local(s.previewReload)},
		{adminapi.GetOpenAPIJSON.Spec(), s.document("application/json", OpenAPI)},
		{adminapi.GetOpenAPIYAML.Spec(), s.document("application/yaml", openAPIYAML)},
		{adminapi.ListBackups.Spec(), s.local(s.listBackups)},
		{adminapi.CreateBackup.Spec(), s.local(s.createBackup)},
		{adminapi.DownloadBackup.Spec(), http.HandlerFunc(s.downloadBackup)},
		{adminapi.DeleteBackup.Spec(), s.local(s.deleteBackup)},
		{adminapi.GetCluster.Spec(), s.local(s.clusterStatus)},
		{adminapi.HandOver.Spec(), s.local(s.clusterHandover)},
		{adminapi.VerifyCluster.Spec(), s.local(s.clusterVerify)},
		{adminapi.RemoveBroker.Spec(), s.local(s.clusterRemove)},
		{adminapi.ReplaceLogMember.Spec(), s.local(s.clusterReplace)},
		{adminapi.ReseedCluster.Spec(), s.local(s.clusterReseed)},
	}
}

// newMux returns a handler for the routes. It panics if a route is incomplete.
func (s *Server) newMux(routes []route) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range routes {
		if rt.Role == 0 || rt.Action == "" {
			panic("admin: route " + rt.Pattern() + " declares no role or action")
		}
		mux.Handle(rt.Pattern(), s.guard(rt))
	}
	return mux
}

// rejectUnusedQuery wraps each route's handler so that a request with an unsupported query parameter fails. Ignoring
// the parameter would be unsafe. For example, a client might add the misspelled "?if-empty=true" to a DELETE, and lose
// a queue that still has messages.
func (s *Server) rejectUnusedQuery(routes []route) []route {
	for i, rt := range routes {
		routes[i].handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := checkQuery(r.URL.RawQuery, rt.Spec); err != nil {
				s.respond(w, r, 0, nil, err)
				return
			}
			rt.handler.ServeHTTP(w, r)
		})
	}
	return routes
}

func checkQuery(raw string, op adminapi.Spec) error {
	query, err := url.ParseQuery(raw)
	if err != nil {
		return fmt.Errorf("%w: %w", errBadRequest, err)
	}
	for name, values := range query {
		switch p, known := op.QueryParameter(name); {
		case !known:
			return fmt.Errorf("%w: unknown query parameter %.100q", errBadRequest, name)
		case len(values) > 1 && !p.Repeated:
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
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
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
	})
	rt := extraRoute("", prefix+"/", adminapi.RoleAdmin, "plugin."+name, serve)
	rt.Audit = adminapi.AuditReadAndChange
	return rt
}

// statusRoute narrows a plugin's route to the pattern of a [plugins.StatusRoute].
func (s *Server) statusRoute(all route, pattern string) route {
	_, path, _ := strings.Cut(pattern, "/")
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.backend.Load() == nil {
			s.relay(w, r)
		} else {
			all.handler.ServeHTTP(w, r)
		}
	})
	return extraRoute("GET", all.Path+path, adminapi.RoleMonitor, all.Action, s.atHome(serve))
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
