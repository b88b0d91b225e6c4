package admin

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/internal/sso"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/internal/loglimit"
	"github.com/leasemq/broker/plugins"
)

// HTTP server limits.
const (
	maxHeaderBytes      = 64 << 10
	headerWait          = 10 * time.Second
	readWait            = 60 * time.Second
	writeWait           = 90 * time.Second
	idleWait            = 2 * time.Minute
	maxConnections      = 256
	defaultMetricQueues = 200 // default for Options.MetricQueues
)

// Options configures a Server. With the zero value, the server provides health checks, metrics and the API.
type Options struct {
	Logger *slog.Logger // defaults to slog.Default()
	// Now returns the time at which credentials and console sessions are checked. It defaults to time.Now.
	Now func() time.Time
	// Audit records logins, denied requests, reads of messages and changes. It may be nil.
	Audit *audit.Log
	// Memory is the budget that connections, requests and responses count against. It may be nil.
	Memory *budget.Pool
	// MaxBodyBytes is the node's limit on a message body, which determines the limit on a request. Zero means the default.
	MaxBodyBytes int64
	// Checks lists extra health checks for /readyz and /healthz. Those endpoints always check the engine as well.
	Checks []Check
	// Collectors and Gatherers are additional sources of Prometheus metrics, which /metrics includes.
	Collectors []prometheus.Collector
	Gatherers  prometheus.Gatherers
	// MetricQueues limits the number of queues that get per-queue metrics. Zero means 200; negative means none.
	MetricQueues int
	// SetAttributes validates and replaces a queue's protocol-specific attributes. If the function is nil, attributes
	// are stored without validation.
	SetAttributes func(cfg *settings.QueueConfig, attributes map[string]string) error
	// Activity supplies the events of connection traces. If it is nil, they stay empty.
	Activity *activity.Hub
	// Primary returns the base URL of the primary's [Server.ServeRelay]. While this node has no engine, requests that need one
	// are relayed to that URL.
	//
	// The function returns false if the primary is unknown or is this node. It must not block. On a standalone node,
	// the field is nil.
	Primary func() (url string, ok bool)
	// DialPrimary opens the connections for requests that are relayed to the primary. If it is nil, the host in the
	// primary's URL is dialed directly.
	DialPrimary func(ctx context.Context, network, address string) (net.Conn, error)
	// DialHome opens a connection to the admin API of the primary of shard 0. It is nil unless this node belongs to
	// another shard.
	DialHome func(ctx context.Context, network, address string) (net.Conn, error)
	// Cluster serves /api/v1/cluster. It is nil on a standalone node.
	Cluster Cluster
	// Shards serves /api/v1/shards. It is nil on a standalone node.
	Shards Shards
	// Shard is the number of this node's shard. Unless it is 0, every metric has it as the label "shard".
	Shard int
	// Backups serves /api/v1/backups. It is nil if the node stores no messages on disk.
	Backups Backups
	// Reload serves /api/v1/reload. It is nil if the node has no configuration source to read again.
	Reload func(ctx context.Context, confirmed bool) (adminapi.Reloaded, error)
	// PlanReload reads the configuration that Reload would apply. The function is optional.
	PlanReload func(context.Context) (adminapi.ReloadPlan, error)
	// Declared describes the queues that the configuration declares. It may be nil.
	Declared DeclaredQueues
	// Node serves /api/v1/node. If nil, the response has only zero values.
	Node func() (adminapi.Node, error)
	// Connections returns a new slice with the open client connections, sorted by ID. The function is optional.
	Connections func() []Conn
	// Resources serves /api/v1/resources and supplies values for the charts. If nil, those values are zero.
	Resources func() adminapi.Resources
	// Problems returns what the node has been failing at, apart from the failures that its engine records. It is optional.
	Problems func() []failures.Problem
	// Accepted returns how many messages the frontends have accepted from clients. The function is optional.
	Accepted func() int64
	// Definitions holds the users, access keys, permissions, quotas and policies. If it is nil, their routes fail.
	Definitions *definitions.Store
	// Enforcer is required with Definitions.
	Enforcer Enforcer
	// Exporters holds the plugins whose objects are part of /api/v1/definitions, by name.
	Exporters map[string]plugins.Exporter
	// Sessions holds the frontends that store sessions, by name.
	Sessions map[string]plugins.SessionManager
	// Plugins maps plugin names to the handlers for /api/v1/plugins/NAME.
	Plugins map[string]http.Handler
	// StatusRoutes lists the patterns of each plugin's [plugins.StatusRoute] handlers, such as "GET /links".
	StatusRoutes map[string][]string
	// OperatorRoutes maps the patterns of each plugin's [plugins.OperatorRoute] handlers to their actions.
	OperatorRoutes map[string]map[string]string
	// ExplainQueue returns the findings of the plugins; see plugins.QueueExplainer. The function is optional.
	ExplainQueue func(queue string) []plugins.Finding
	// TestControls serves the routes that advance the time and inject faults; see core.Controls.
	TestControls bool
	// Console serves the web console at /console/ and redirects / to it.
	Console bool
	// Profiles, if set, serves /debug/pprof/ to administrators. This package does not import net/http/pprof, which would
	// publish the profiles of a program that embeds the broker.
	Profiles http.Handler
	// Access holds the initial roles and static tokens; [Server.SetAccess] replaces them later. The only other
	// settings that the server reads from this value are those of OpenID Connect.
	Access configs.Admin
	// Auth verifies all credentials except static tokens, and records its own failures in the audit log. It may be nil.
	Auth plugins.Authenticator
	// InGroup reports whether the ACL lists a user as a member of a group. It may be nil.
	InGroup func(user, group string) bool
	// Disabled reports whether a user is disabled. It may be nil. After a change, call [Server.SetAccess].
	Disabled func(user string) bool
	// RequireLogin makes clients authenticate while it returns true, even without roles or tokens. It may be nil. It is
	// called for every request and from [Server.SetAccess], and must not block.
	RequireLogin func() bool
	// AccessUnknown, if set, returns an error while RequireLogin is true only because the node cannot tell yet. Clients
	// without credentials get that error.
	AccessUnknown func() error
	// RefreshRoles, if set, brings the users and roles up to date before a request that needs more than the monitor role.
	// An error refuses the request. It is not called for admin tokens, which belong to the node.
	RefreshRoles func(context.Context) error
	// AllowPublic gives anonymous clients full access on every listener instead of only on loopback listeners. It
	// applies only while no authentication is configured.
	AllowPublic bool
	// AllowedHosts lists further host names that pass the check against DNS rebinding; see [frontends.IsOwnName].
	AllowedHosts []string
}

// Server is the admin frontend of one node.
type Server struct {
	backend     atomic.Pointer[backend] // nil while the node has no engine
	log         *slog.Logger
	failures    loglimit.Limiter
	options     Options
	proxy       *httputil.ReverseProxy
	homeProxy   http.Handler // nil on shard 0
	shardClient *http.Client
	handler     http.Handler
	monitoring  http.Handler // handler for ServeMetrics: only health checks and metrics
	access      accessControl
	logins      loginStore
	recent      recentLogins
	sso         *sso.Client
	conns       connections
	monitors    requestCounts // of users who have only the monitor role
	watchers    requestCounts
	traces      requestCounts
	large       chan struct{} // semaphore for large request bodies
	jolokiaPace *rate.Limiter
	started     time.Time
}

// New returns a Server that uses the given engine. The engine may be nil and set later with [Server.SetEngine]. New
// fails if two of Options.Collectors register the same metric.
func New(engine *core.Engine, o Options) (*Server, error) {
	if o.Logger == nil {
		o.Logger = slog.Default()
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	if o.Activity == nil {
		o.Activity = activity.NewHub(o.Logger)
	}
	if o.MetricQueues == 0 {
		o.MetricQueues = defaultMetricQueues
	}
	s := &Server{log: o.Logger, options: o, large: make(chan struct{}, maxLargeBodies)}
	s.failures.Burst = loglimit.FailureBurst
	s.jolokiaPace = rate.NewLimiter(jolokiaRate, jolokiaBurst)
	s.started = time.Now()
	s.conns.all = o.Connections
	s.monitors = requestCounts{perUser: maxMonitorRequests, max: maxConnections / 2, byUser: map[string]int{}}
	s.traces = requestCounts{perUser: maxUserTraces, max: maxTraces, byUser: map[string]int{}}
	s.watchers = requestCounts{perUser: maxUserWatchers, max: maxWatchers, byUser: map[string]int{}}
	s.access.inGroup = o.InGroup
	s.access.watched = map[*caller]func(){}
	s.access.disabled = o.Disabled
	s.access.now = o.Now
	s.access.requireLogin = o.RequireLogin
	s.SetAccess(o.Access)
	s.sso = sso.New(o.Access.OIDC, o.Now, o.Logger)
	s.shardClient = newShardClient(o.Shards)
	s.SetEngine(engine)
	s.proxy = s.newProxy(o.DialPrimary, "the primary")
	if o.DialHome != nil {
		s.homeProxy = s.newProxy(o.DialHome, "the primary of shard 0")
	}
	metrics, err := s.metrics()
	if err != nil {
		return nil, err
	}
	s.handler = crashOnPanic(admitJolokiaClients(sameOriginOnly(s.newMux(s.routes(metrics)))))
	s.monitoring = crashOnPanic(s.newMux(s.publicMonitoringRoutes(metrics)))
	return s, nil
}

// Serve handles requests on ln until ctx is canceled. It then closes ln, lets active requests finish, and
// returns nil.
func (s *Server) Serve(ctx context.Context, ln net.Listener) error {
	addr, ok := ln.Addr().(*net.TCPAddr)
	loopback := ok && addr.IP.IsLoopback()
	return s.serve(ctx, ln, s.handler, source{open: s.options.AllowPublic || loopback})
}

// ServeRelay serves the admin requests that other nodes relay to this one. It trusts the user names that those nodes
// report, so the listener must accept only authenticated members of the cluster.
func (s *Server) ServeRelay(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, ln, s.handler, source{open: true, relay: true})
}

// ServeMetrics serves only health checks and metrics on ln, without authentication.
func (s *Server) ServeMetrics(ctx context.Context, ln net.Listener) error {
	return s.serve(ctx, ln, s.monitoring, source{metrics: true})
}

func (s *Server) serve(ctx context.Context, ln net.Listener, h http.Handler, from source) error {
	// Give requests a context that is not canceled together with ctx, so that requests in progress at shutdown still
	// get their responses. This does not make the shutdown wait for long polls, because Engine.Drain ends those.
	requests, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	from.serving = ctx
	scale := time.Duration(core.ScaleLimit(1, s.options.MaxBodyBytes)) // larger messages must not need a faster network
	srv := &http.Server{
		Handler:           s.checkHost(h),
		ReadHeaderTimeout: headerWait,
		ReadTimeout:       scale * readWait,
		WriteTimeout:      scale * writeWait,
		IdleTimeout:       idleWait,
		MaxHeaderBytes:    maxHeaderBytes,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		BaseContext:       func(net.Listener) context.Context { return requests },
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			source := from
			source.conn = c.(*frontends.Conn)
			return context.WithValue(ctx, sourceKey{}, source)
		},
		ConnState: func(c net.Conn, state http.ConnState) {
			frontends.HTTPConnState(c, state)
			// The listener may close this connection to make room for a new one. Server.guard protects the
			// connection from that once it has authorized a request.
			frontends.SetEvictable(c, true)
		},
	}
	// After a login, only requests and responses are charged. The few connections themselves need little memory.
	limits := frontends.Limits{Connections: maxConnections, Evict: true, Memory: s.options.Memory}
	limited := frontends.NewListener(ln, limits, s.log)
	served := make(chan error, 1)
	go func() { served <- srv.Serve(limited) }()

	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	// Stop accepting connections and close the idle ones before calling srv.Shutdown. Otherwise, Shutdown would wait
	// for connections that have never sent a request.
	_ = limited.Close()
	limited.CloseIdle()
	drain := frontends.MaxDrain
	if from.standby {
		drain = 0
	}
	wait, done := context.WithTimeout(context.WithoutCancel(ctx), drain)
	defer done()
	if err := srv.Shutdown(wait); err != nil {
		cancel()
		if err := srv.Close(); err != nil {
			s.log.Warn("closing the admin listener failed", "error", err)
		}
	}
	if err := <-served; !errors.Is(err, http.ErrServerClosed) && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// crashOnPanic terminates the process if a handler panics. By default, net/http would recover and keep running,
// although the handler may have left an engine lock held.
func crashOnPanic(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			p := recover()
			if p == http.ErrAbortHandler {
				panic(p)
			}
			if p != nil {
				crash.Now(p)
			}
		}()
		next.ServeHTTP(w, r)
	})
}
