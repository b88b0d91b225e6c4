package admin

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"reflect"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/console"
	"github.com/leasemq/broker/internal/crash"
)

// route is one entry in the route table.
type route struct {
	adminapi.Spec
	handler http.Handler
}

// newRoute returns the route of an operation whose handler writes the response itself, such as a stream. For a JSON
// response, use an adapter such as [noBody], which checks the handler's types.
func newRoute[In, Out any](op adminapi.Operation[In, Out], h http.Handler) route {
	op.In = reflect.TypeFor[In]()
	op.Out = reflect.TypeFor[Out]()
	return route{adminapi.Spec(op), h}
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
	notFound := func(w http.ResponseWriter, r *http.Request) { s.respond(w, r, 0, nil, errNoRoute) }
	all = append(all, extraRoute("", "/api/", adminapi.RoleMonitor, "unknown", http.HandlerFunc(notFound)))
	for name, h := range s.options.Plugins {
		all = append(all, s.pluginRoute(name, h))
		for _, pattern := range s.options.StatusRoutes[name] {
			all = append(all, s.statusRoute(s.pluginRoute(name, h), pattern))
		}
		for pattern, action := range s.options.OperatorRoutes[name] {
			all = append(all, s.operatorRoute(s.pluginRoute(name, h), pattern, name+"."+action))
		}
	}
	if s.options.Console {
		all = append(all,
			extraRoute("GET", console.Path, adminapi.RoleNone, "console", console.New()),
			extraRoute("GET", "/console", adminapi.RoleNone, "console", http.HandlerFunc(redirectToConsole)),
			extraRoute("GET", "/{$}", adminapi.RoleNone, "console", http.HandlerFunc(redirectToConsole)))
	}
	if h := s.options.Profiles; h != nil {
		all = append(all, extraRoute("GET", "/debug/pprof/", adminapi.RoleAdmin, "profile", h))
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
		newRoute(adminapi.CheckLiveness, http.HandlerFunc(s.livez)),
		newRoute(adminapi.CheckReadiness, http.HandlerFunc(s.readyz)),
		newRoute(adminapi.CheckPrimary, http.HandlerFunc(s.primaryz)),
		newRoute(adminapi.CheckHealthz, http.HandlerFunc(s.readyz)),
		newRoute(adminapi.CheckHealth, http.HandlerFunc(s.readyz)),
		newRoute(adminapi.GetMetrics, metrics),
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
	return s.rejectUnusedQuery(slices.Concat(s.engineRoutes(), s.controlRoutes(), s.definitionRoutes(), s.nodeRoutes()))
}

// engineRoutes lists the routes that need the engine, which runs only on the primary. Other nodes relay these requests
// to the primary.
func (s *Server) engineRoutes() []route {
	atHome := around(s.api, s.atHome)
	conditionAtHome := around(s.api, s.atHomeIf("if_version"))
	historyAtHome := around(s.api, s.atHomeIf("history"))
	return []route{
		noBody(s.api, adminapi.GetOverview, (*backend).overview),
		noBody(s.api, adminapi.GetHistory, (*backend).nodeSamples),
		noBody(s.api, adminapi.GetQueueHistory, (*backend).queueSamples),
		noBody(s.api, adminapi.GetResources, s.getResources),
		noBody(s.api, adminapi.GetClock, (*backend).getClock),
		noBody(s.api, adminapi.ResetClock, (*backend).resetClock),
		noBody(s.api, adminapi.ListConnections, s.conns.list),
		noBody(s.api, adminapi.CloseConnections, s.conns.closeMatching),
		newRoute(adminapi.TraceConnections, streaming(http.HandlerFunc(s.traceConnections))),
		noBody(s.api, adminapi.GetConnection, s.conns.get),
		noBody(s.api, adminapi.CloseConnection, s.conns.close),
		noBody(atHome, adminapi.ListSessions, sessions(s.options.Sessions).list),
		noBody(atHome, adminapi.DeleteSession, sessions(s.options.Sessions).delete),
		noBody(s.api, adminapi.ListConsumers, s.conns.list),
		noBody(s.api, adminapi.ListDeadLetterQueues, (*backend).deadLetters),
		noBody(s.api, adminapi.ListQueues, (*backend).listQueues),
		withRawBody(conditionAtHome, adminapi.CreateQueue, maxSettingsBytes, (*backend).createQueue),
		noBody(s.api, adminapi.GetQueue, (*backend).getQueue),
		withRawBody(conditionAtHome, adminapi.UpdateQueue, maxSettingsBytes, (*backend).patchQueue),
		noBody(atHome, adminapi.DeleteQueue, (*backend).deleteQueue),
		withRawBody(s.api, adminapi.PreviewQueueUpdate, maxSettingsBytes, (*backend).previewSettings),
		noBody(historyAtHome, adminapi.PurgeQueue, (*backend).purgeQueue),
		noBody(s.api, adminapi.PauseQueue, pauseQueue(true)),
		noBody(s.api, adminapi.ResumeQueue, pauseQueue(false)),
		noBody(s.api, adminapi.ExplainQueue, s.explainQueue),
		noBody(historyAtHome, adminapi.PeekMessages, (*backend).peek),
		withBody(s.api, adminapi.SendMessages, s.publishBytes(), (*backend).publish),
		noBody(historyAtHome, adminapi.ExportMessages, (*backend).exportMessages),
		withRawBody(s.api, adminapi.ImportMessages, s.publishBytes(), s.importMessages),
		noBody(s.api, adminapi.ListFailures, s.listFailures),
		withRawBody(s.api, adminapi.ReceiveMessages, maxSettingsBytes, (*backend).receive),
		withBody(s.api, adminapi.SettleMessages, maxSettingsBytes, (*backend).settle),
		noBody(s.api, adminapi.ListTasks, (*backend).listTasks),
		// Tasks run on shard 0. If it has an older version, its API refuses the options that a shard link would drop.
		withRawBody(atHome, adminapi.StartTask, maxSettingsBytes, (*backend).startTask),
		withBody(atHome, adminapi.PreviewTask, maxSettingsBytes, (*backend).previewOverflow),
		noBody(s.api, adminapi.CancelTask, (*backend).cancelTask),
		noBody(s.api, adminapi.ListBindings, (*backend).listBindings),
		withBody(conditionAtHome, adminapi.CreateBinding, maxSettingsBytes, (*backend).bind),
		noBody(conditionAtHome, adminapi.DeleteBinding, (*backend).unbind),
		withBody(around(s.api, s.atHomeIf("routing")), adminapi.PublishMessages, s.publishBytes(), (*backend).publishTopic),
		noBody(atHome, adminapi.ListRetainedMessages, (*backend).listRetained),
		noBody(atHome, adminapi.DeleteRetainedMessages, (*backend).deleteRetained),
		newRoute(adminapi.WatchTopics, streaming(s.atHome(http.HandlerFunc(s.watchTopics)))),
		noBody(atHome, adminapi.ListSchedules, s.listSchedules),
		withBody(atHome, adminapi.PutSchedule, s.publishBytes(), (*backend).putSchedule),
		noBody(atHome, adminapi.DeleteSchedule, (*backend).deleteSchedule),
		noBody(s.api, adminapi.ListShards, (*backend).listShards),
		withBody(atHome, adminapi.AddShard, maxSettingsBytes, (*backend).addShard),
		noBody(atHome, adminapi.DrainShard, (*backend).drainShard),
		noBody(s.api, adminapi.PreviewShardConfirmation, (*backend).resumeShard),
		noBody(s.api, adminapi.ResumeShard, (*backend).resumeShard),
	}
}

// nodeRoutes lists the API routes that every node serves itself.
func (s *Server) nodeRoutes() []route {
	return []route{
		localWithBody(s, adminapi.LogIn, maxLoginBytes, s.checkLogin, s.logIn),
		local(s, adminapi.GetIdentity, s.identity),
		local(s, adminapi.LogOut, s.logOut),
		local(s, adminapi.GetOIDC, s.oidcStatus),
		localWithBody(s, adminapi.StartOIDC, maxLoginBytes, nil, s.startOIDC),
		localWithBody(s, adminapi.FinishOIDC, maxLoginBytes, nil, s.finishOIDC),
		local(s, adminapi.GetNode, s.node),
		local(s, adminapi.ReloadConfiguration, s.reload),
		local(s, adminapi.PreviewReload, s.previewReload),
		newRoute(adminapi.GetOpenAPIJSON, s.document("application/json", OpenAPI)),
		newRoute(adminapi.GetOpenAPIYAML, s.document("application/yaml", openAPIYAML)),
		local(s, adminapi.ListBackups, s.listBackups),
		localWithBody(s, adminapi.CreateBackup, maxSettingsBytes, s.checkBackups, s.createBackup),
		newRoute(adminapi.DownloadBackup, http.HandlerFunc(s.downloadBackup)),
		local(s, adminapi.DeleteBackup, s.deleteBackup),
		local(s, adminapi.GetCluster, s.clusterStatus),
		localWithBody(s, adminapi.HandOver, maxSettingsBytes, s.checkCluster, s.clusterHandover),
		local(s, adminapi.VerifyCluster, s.clusterVerify),
		localWithBody(s, adminapi.RemoveBroker, maxSettingsBytes, s.checkCluster, s.clusterRemove),
		localWithBody(s, adminapi.ReplaceLogMember, maxSettingsBytes, s.checkCluster, s.clusterReplace),
		localWithBody(s, adminapi.ReseedCluster, maxSettingsBytes, s.checkCluster, s.clusterReseed),
	}
}

// newMux returns a handler for the routes. It panics if a route is incomplete.
func (s *Server) newMux(routes []route) http.Handler {
	mux := http.NewServeMux()
	for _, rt := range routes {
		if rt.Role == 0 || rt.Action == "" {
			panic("admin: route " + rt.Pattern() + " declares no role or action")
		}
		h := s.guard(rt)
		if isOperation := rt.In != nil; isOperation { // a plugin would act on another name than the audit log records
			h = nameFromQuery(rt.FirstWildcard(), h)
		}
		mux.Handle(rt.Pattern(), h)
	}
	return mux
}

// nameFromQuery replaces [adminapi.NamePlaceholder] in a wildcard with the name in the query. The URL stays as it is, so
// that the request can be relayed.
func nameFromQuery(wildcard string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.PathValue(wildcard) == adminapi.NamePlaceholder && r.URL.Query().Has(adminapi.NameParameter) {
			r.SetPathValue(wildcard, r.URL.Query().Get(adminapi.NameParameter))
		}
		next.ServeHTTP(w, r)
	})
}

// rejectUnusedQuery wraps each route's handler so that a request with an unsupported query parameter fails. Ignoring
// the parameter would be unsafe. For example, a client might add the misspelled "?if-empty=true" to a DELETE, and lose
// a queue that still has messages.
func (s *Server) rejectUnusedQuery(routes []route) []route {
	for i, rt := range routes {
		routes[i].handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if err := checkQuery(r, rt.Spec); err != nil {
				s.respond(w, r, 0, nil, err)
				return
			}
			rt.handler.ServeHTTP(w, r)
		})
	}
	return routes
}

func checkQuery(r *http.Request, op adminapi.Spec) error {
	query, err := url.ParseQuery(r.URL.RawQuery)
	if err != nil {
		return fmt.Errorf("%w: %w", errBadRequest, err)
	}
	if name := r.PathValue(op.FirstWildcard()); name != "" && slices.Equal(query[adminapi.NameParameter], []string{name}) {
		delete(query, adminapi.NameParameter) // it has taken effect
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

// roleHeader tells a plugin the role of its caller. It replaces any value that the client has sent.
const roleHeader = "Leasemq-Caller-Role"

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
			crash.IfInCore(v)
			if v != http.ErrAbortHandler {
				s.log.Error("plugin panicked",
					"plugin", name, "hook", r.Method+" "+r.URL.Path, "panic", v, "stack", string(debug.Stack()))
			}
			if v == http.ErrAbortHandler || tracked.status != 0 {
				panic(http.ErrAbortHandler) // drop the connection, so that a partial response does not look complete
			}
			writeError(w, http.StatusInternalServerError, adminapi.Error{
				Code:    "internal",
				Message: "plugin failed; see the broker's log",
			})
		}()
		r.Header.Set(roleHeader, s.access.callerRole(callerOf(r)).String())
		h.ServeHTTP(tracked, r)
	})
	rt := extraRoute("", prefix+"/", adminapi.RoleAdmin, "plugin."+name, serve)
	rt.Audit = adminapi.AuditReadAndChange
	return rt
}

// statusRoute narrows a plugin's route to the pattern of a [plugins.StatusRoute].
func (s *Server) statusRoute(all route, pattern string) route {
	_, path, _ := strings.Cut(pattern, "/")
	return extraRoute("GET", all.Path+path, adminapi.RoleMonitor, all.Action, s.atHomePrimary(all.handler))
}

// operatorRoute narrows a plugin's route to the pattern of a [plugins.OperatorRoute].
func (s *Server) operatorRoute(all route, pattern, action string) route {
	method, path, _ := strings.Cut(pattern, " /")
	serve := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var body []byte
		var err error
		if method == http.MethodDelete {
			err = checkNoBody(r)
		} else {
			body, err = readBody(r, maxSettingsBytes)
		}
		if err != nil {
			s.refuseBody(w, r, err)
			return
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		tracked := &trackedWriter{ResponseWriter: w}
		all.handler.ServeHTTP(tracked, r)
		if tracked.status == http.StatusForbidden {
			s.options.Audit.Record(callerOf(r).entry(audit.Denied, action, "refused by the plugin"))
		}
	})
	return extraRoute(method, all.Path+path, adminapi.RoleOperator, action, s.atHomePrimary(serve))
}

// atHomePrimary wraps a handler that only the primary of shard 0 may run. Other nodes relay the request.
func (s *Server) atHomePrimary(h http.Handler) http.Handler {
	return s.atHome(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if s.backend.Load() == nil {
			s.relay(w, r)
		} else {
			h.ServeHTTP(w, r)
		}
	}))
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
