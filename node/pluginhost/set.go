// Package pluginhost validates, configures, runs, reloads and closes a node's plugins, and contains their panics.
//
// A [Set] lives as long as the node. A [Group] runs the frontends and runners of one term.
package pluginhost

import (
	"context"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

// Set manages the lifecycle of a node's plugins. All lists are in registration order, and callers must not
// modify them.
type Set struct {
	all       []*Plugin
	enabled   []*Plugin          // the plugins not turned off by their own settings or by the "frontends" setting
	frontends []string           // names of all frontends, enabled or not
	listeners []plugins.Listener // listeners of all frontends, enabled or not
	reserved  []string           // reserved queue name prefixes
	logins    loginChain
	admin     Admin // set by Init
	witness   bool  // KeepAuthenticators has been called

	mu      sync.Mutex // guards the list below; not held during calls to plugins
	running []*Plugin  // plugins that are initialized and not yet closed
}

// New gives each plugin its settings from c and determines which plugins are enabled.
//
// The returned Set is usable even if there is an error. The caller can therefore go on to look for further
// configuration errors.
func New(c configs.Config, list []plugins.Plugin, log *slog.Logger) (*Set, error) {
	s := &Set{}
	c = c.With(Sections(list)...)
	var errs []error
	for _, impl := range list {
		p := &Plugin{impl: impl, name: impl.Name(), log: log}
		errs = append(errs, p.run("configuration", func() error { return s.add(p, c) }))
	}
	s.updateLogins()
	return s, errors.Join(errs...)
}

// add configures a plugin and records what it claims, whether or not the configuration enables it.
func (s *Set) add(p *Plugin, c configs.Config) error {
	s.all = append(s.all, p)
	frontend, isFrontend := p.impl.(plugins.Frontend)
	if isFrontend {
		s.frontends = append(s.frontends, p.name)
	}
	if settings := p.impl.Config(); settings != nil {
		reflect.ValueOf(settings).Elem().Set(reflect.ValueOf(c.Section(p.name)).Elem())
	}
	if isFrontend {
		s.listeners = append(s.listeners, frontend.Listeners()...)
	}

	if r, ok := p.impl.(plugins.QueueReserver); ok {
		for _, prefix := range r.ReservedQueuePrefixes() {
			if !strings.HasSuffix(prefix, "/") {
				return fmt.Errorf(`reserved queue prefix %q must end in "/"`, prefix)
			}
			s.reserved = append(s.reserved, prefix)
		}
	}
	if store, ok := p.impl.(plugins.CredentialStore); ok {
		kind := definitions.Kind(store.CredentialKind())
		known := kind == definitions.KindUser || kind == definitions.KindAccessKey
		if other, _ := s.CredentialStore(kind); other != nil || !known {
			return fmt.Errorf("credential kind %q is unknown or belongs to another plugin", kind)
		}
		p.credentials = kind
	}
	return s.enableIfConfigured(p, c)
}

// enableIfConfigured enables a plugin, unless the frontends setting leaves it out or its own settings disable it.
func (s *Set) enableIfConfigured(p *Plugin, c configs.Config) error {
	frontend, isFrontend := p.impl.(plugins.Frontend)
	requested := isFrontend && slices.Contains(c.Frontends, p.name)
	if isFrontend && len(c.Frontends) > 0 && !requested {
		return nil
	}
	if e, ok := p.impl.(plugins.Enabler); ok && !e.Enabled() {
		if requested {
			return errors.New("the plugin is listed in the frontends setting, but disabled by its own settings")
		}
		if isFrontend || p.credentials == "" {
			return nil
		}
		p.dormant.Store(true) // the cluster may get credentials for this authenticator later
	}

	s.enabled = append(s.enabled, p)
	if isFrontend {
		p.listeners = WithAddress(frontend.Listeners())
	}
	return nil
}

// All returns every plugin, enabled or not.
func (s *Set) All() []*Plugin { return s.all }

// Enabled returns the plugins that neither their own settings nor the "frontends" setting turn off.
func (s *Set) Enabled() []*Plugin { return s.enabled }

// Running returns the plugins that are initialized and not yet closed.
func (s *Set) Running() []*Plugin {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.running)
}

// Frontends returns the names of all frontends, enabled or not.
func (s *Set) Frontends() []string { return s.frontends }

// Listeners returns the listeners of all frontends, enabled or not.
func (s *Set) Listeners() []plugins.Listener { return s.listeners }

// ReservedQueuePrefixes returns the queue name prefixes of all plugins, enabled or not.
func (s *Set) ReservedQueuePrefixes() []string { return s.reserved }

// Policy returns a QueuePolicy that consults every plugin that implements the interface.
//
// That includes disabled plugins. For example, a queue's RedriveAllowPolicy still applies when the SQS frontend is
// turned off.
func (s *Set) Policy() plugins.QueuePolicy { return queuePolicies(s.all) }

// KeepAuthenticators prepares the plugins for a witness, which serves no clients. Only the authenticators stay enabled,
// because the admin API needs them to verify logins. All client listeners are disabled.
func (s *Set) KeepAuthenticators() {
	var kept []*Plugin
	for p := range Implementing[plugins.Authenticator](s.enabled) {
		p.listeners = nil
		kept = append(kept, p)
	}
	s.enabled = kept
	s.witness = true
}

// Clients has the node's decisions about the plugins' clients.
type Clients struct {
	// Track implements plugins.Host.Track for the given plugin.
	Track func(*Plugin, plugins.Conn) (untrack func(), err error)
	// Disabled reports whether to refuse a user whom an authenticator has accepted.
	Disabled func(user string) bool
	// Secured, if set, reports whether clients must log in even if no authenticator is in use.
	Secured func() bool
	// PrepareAdminLogin, if set, runs before each login to the admin API. An error refuses the login as unavailable.
	PrepareAdminLogin func(context.Context) error
}

// Admin holds what the plugins contribute to the admin API.
type Admin struct {
	Auth         plugins.Authenticator   // the value of plugins.Host.Auth
	Routes       map[string]http.Handler // by plugin name
	StatusRoutes map[string][]string     // patterns, by plugin name
	Metrics      prometheus.Gatherers
	// OperatorRoutes holds the action of each pattern, by plugin name.
	OperatorRoutes map[string]map[string]string
}

// Admin returns the contributions that [Set.Init] has collected.
func (s *Set) Admin() Admin { return s.admin }

// Init initializes the enabled plugins and stops at the first failure. Each plugin gets its own copy of the Host,
// because some services, such as the metrics registry, are separate for each plugin.
func (s *Set) Init(host plugins.Host, clients Clients) error {
	s.logins.disabled = clients.Disabled
	s.logins.secured = clients.Secured
	s.logins.prepare = clients.PrepareAdminLogin
	throttled := throttledLogins{&s.logins, plugins.Guard(&s.logins)}
	host.Auth = auditedAuthenticator{throttled, host.Audit}
	host.AuthRequired = s.logins.refusesAnonymous
	host.Shared = new(plugins.Shared)
	s.admin = Admin{Auth: host.Auth, Routes: map[string]http.Handler{}, StatusRoutes: map[string][]string{}}
	s.admin.OperatorRoutes = map[string]map[string]string{}
	for _, p := range s.enabled {
		s.admin.OperatorRoutes[p.name] = map[string]string{}
		mux := http.NewServeMux()
		metrics := pluginRegistry{p, prometheus.NewRegistry()}
		host.Metrics = metrics
		host.Admin = func(pattern string, h http.Handler) {
			mux.Handle(pattern, h)
			switch h := h.(type) {
			case plugins.OperatorRoute:
				s.admin.OperatorRoutes[p.name][pattern] = h.Action
			case plugins.StatusRoute:
				s.admin.StatusRoutes[p.name] = append(s.admin.StatusRoutes[p.name], pattern)
			}
		}
		host.Traffic = &p.traffic
		host.Track = func(c plugins.Conn) (func(), error) { return clients.Track(p, c) }
		if err := p.run("Init", func() error { return p.impl.Init(host) }); err != nil {
			return err
		}
		s.running = append(s.running, p)
		s.admin.Metrics = append(s.admin.Metrics, metrics)
		s.admin.Routes[p.name] = mux
	}
	return nil
}

// ExplainQueue collects the plugins' findings about a queue.
func (s *Set) ExplainQueue(queue string) (findings []plugins.Finding) {
	for p, explainer := range Implementing[plugins.QueueExplainer](s.enabled) {
		// A panic is already logged.
		_ = p.Do("ExplainQueue", func() { findings = append(findings, explainer.ExplainQueue(queue)...) })
	}
	return findings
}

// AddHooks adds the plugins' hooks to the engine options. The engine itself recovers from panics in the
// hooks.
func (s *Set) AddHooks(o *core.Options) {
	o.AllowDeadLetter = s.Policy().AllowDeadLetter
	o.ReservedQueuePrefixes = s.reserved

	// The engine takes one function for each of these two hooks, so each plugin wraps those before it.
	for p, defaulter := range Implementing[plugins.QueueDefaulter](s.all) {
		others := o.QueueDefaults
		o.QueueDefaults = func(q *core.Queue) {
			// This fails only after a panic, which p.Do logs.
			_ = p.Do("QueueDefaults", func() { defaulter.QueueDefaults(q) })
			if others != nil {
				others(q)
			}
		}
	}
	for _, guarder := range Implementing[plugins.QueueGuarder](s.all) {
		others := o.GuardQueue
		o.GuardQueue = func(name string) core.QueueGuard {
			guard := guarder.GuardQueue(name)
			if others != nil && !guard.Reserved && guard.Topics == nil {
				return others(name)
			}
			return guard
		}
	}

	for _, mesh := range Implementing[core.Mesh](s.enabled) {
		o.Mesh = mesh
	}
	for _, r := range Implementing[plugins.TopicReserver](s.enabled) {
		o.ReservedTopicPrefixes = append(o.ReservedTopicPrefixes, r.ReservedTopicPrefixes()...)
	}
	o.TopicServices = make(map[string]core.TopicService)
	for p, service := range Implementing[core.TopicService](s.enabled) {
		o.TopicServices[p.name] = service
	}
	for _, hook := range Implementing[core.Interceptor](s.enabled) {
		o.Interceptors = append(o.Interceptors, hook)
	}
	for _, hook := range Implementing[event.Observer](s.enabled) {
		o.Observers = append(o.Observers, hook)
	}
	for _, hook := range Implementing[core.Tracer](s.enabled) {
		o.Tracers = append(o.Tracers, hook)
	}
}

// Describe returns each plugin's entry for /api/v1/node.
func (s *Set) Describe() (map[string]any, error) {
	entries := map[string]any{}
	for p, d := range Implementing[plugins.Describer](s.all) {
		// Encoding the plugin's description can run plugin code too, through a MarshalJSON method. Encode it inside
		// p.run, which recovers from panics.
		err := p.run("Describe", func() error {
			b, err := json.Marshal(d.Describe(), json.Deterministic(true))
			entries[p.name] = jsontext.Value(b)
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// Reload passes each running plugin its section of c, and returns the names of those that failed. One plugin's failure
// does not affect the others.
func (s *Set) Reload(c configs.Config) (failed map[string]bool, errs error) {
	failed = map[string]bool{}
	for p := range Implementing[plugins.Reloader](s.all) {
		_, authenticates := p.impl.(plugins.Authenticator)
		canRun := !s.witness || authenticates // a witness ignores the other plugins in a shared configuration file
		if canRun && !slices.Contains(s.enabled, p) && !reflect.DeepEqual(p.impl.Config(), c.Section(p.name)) {
			p.log.Warn("settings of a disabled plugin changed; enabling it needs a restart", "plugin", p.name)
		}
		err := s.ReloadSection(c, p.name)
		failed[p.name] = err != nil
		errs = errors.Join(errs, err)
	}
	return failed, errs
}

// ReloadSection passes the named plugin its section of c. It does nothing unless such a plugin is running.
func (s *Set) ReloadSection(c configs.Config, name string) error {
	for p, r := range Implementing[plugins.Reloader](s.Running()) {
		if p.name == name {
			return p.run("Reload", func() error { return r.Reload(c.Section(name)) })
		}
	}
	return nil
}

// Close closes the initialized plugins in reverse order.
func (s *Set) Close() (err error) {
	s.mu.Lock()
	running := s.running
	s.running = nil
	s.mu.Unlock()
	slices.Reverse(running)
	for p, c := range Implementing[io.Closer](running) {
		err = errors.Join(err, p.run("Close", c.Close))
	}
	return err
}

// WithAddress returns the enabled listeners. A listener is disabled if its address is empty.
func WithAddress(list []plugins.Listener) []plugins.Listener {
	return slices.DeleteFunc(slices.Clone(list), func(l plugins.Listener) bool { return l.Address == "" })
}
