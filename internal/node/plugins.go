package node

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

// pluginSet manages the lifecycle of a node's plugins. All lists are in registration order.
type pluginSet struct {
	all       []*plugin
	enabled   []*plugin          // the plugins not turned off by their own settings or by the "frontends" setting
	frontends []string           // names of all frontends, enabled or not
	listeners []plugins.Listener // listeners of all frontends, enabled or not
	reserved  []string           // reserved queue name prefixes
	logins    loginChain
	hostAuth  plugins.Authenticator // the value of Host.Auth; set by init
	witness   bool                  // keepAuthenticators has been called

	// pluginSet.init collects the plugins' admin routes and metrics here.
	routes       map[string]http.Handler // by plugin name
	statusRoutes map[string][]string     // patterns, by plugin name
	metrics      prometheus.Gatherers

	mu      sync.Mutex // guards the list below; not held during calls to plugins
	running []*plugin  // plugins that are initialized and not yet closed
}

// newPluginSet gives each plugin its settings from c and determines which plugins are enabled.
//
// The returned pluginSet is usable even if there is an error. The caller can therefore go on to look for further
// configuration errors.
func newPluginSet(c configs.Config, list []plugins.Plugin, log *slog.Logger) (*pluginSet, error) {
	s := &pluginSet{routes: map[string]http.Handler{}, statusRoutes: map[string][]string{}}
	c = c.With(Sections(list)...)
	var errs []error
	for _, impl := range list {
		p := &plugin{impl: impl, name: impl.Name(), log: log}
		errs = append(errs, p.run("configuration", func() error { return s.add(p, c) }))
	}
	s.updateLogins()
	return s, errors.Join(errs...)
}

func (s *pluginSet) add(p *plugin, c configs.Config) error {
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
		if other, _ := s.credentialStore(kind); other != nil || kind != definitions.KindUser && kind != definitions.KindAccessKey {
			return fmt.Errorf("credential kind %q is unknown or belongs to another plugin", kind)
		}
		p.credentials = kind
	}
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
		p.dormant.Store(true)
	}
	s.enabled = append(s.enabled, p)
	if isFrontend {
		p.listeners = withAddress(frontend.Listeners())
	}
	return nil
}

// policy returns a QueuePolicy that consults every plugin that implements the interface.
//
// That includes disabled plugins. For example, a queue's RedriveAllowPolicy still applies when the SQS frontend is
// turned off.
func (s *pluginSet) policy() plugins.QueuePolicy { return queuePolicies(s.all) }

// keepAuthenticators prepares the plugins for a witness, which serves no clients. Only the authenticators stay enabled,
// because the admin API needs them to verify logins. All client listeners are disabled.
func (s *pluginSet) keepAuthenticators() {
	var kept []*plugin
	for p := range implementing[plugins.Authenticator](s.enabled) {
		p.listeners = nil
		kept = append(kept, p)
	}
	s.enabled, s.witness = kept, true
}

// init initializes the enabled plugins and stops at the first failure. Each plugin gets its own copy of the Host,
// because some services, such as the metrics registry, are separate for each plugin.
func (s *pluginSet) init(host plugins.Host, conns *connRegistry) error {
	host.Auth, host.AuthRequired = throttledLogins{&s.logins, plugins.Guard(&s.logins)}, s.logins.required
	host.Auth = auditedAuthenticator{host.Auth, host.Audit}
	s.hostAuth, host.Shared = host.Auth, new(plugins.Shared)
	for _, p := range s.enabled {
		mux, metrics := http.NewServeMux(), pluginRegistry{p, prometheus.NewRegistry()}
		host.Metrics, host.Admin = metrics, func(pattern string, h http.Handler) {
			mux.Handle(pattern, h)
			if _, ok := h.(plugins.StatusRoute); ok {
				s.statusRoutes[p.name] = append(s.statusRoutes[p.name], pattern)
			}
		}
		host.Traffic = &p.traffic
		host.Track = func(c plugins.Conn) (func(), error) { return conns.track(p, c) }
		if err := p.run("Init", func() error { return p.impl.Init(host) }); err != nil {
			return err
		}
		s.running, s.metrics, s.routes[p.name] = append(s.running, p), append(s.metrics, metrics), mux
	}
	return nil
}

// explainQueue collects the plugins' findings about a queue.
func (s *pluginSet) explainQueue(queue string) (findings []plugins.Finding) {
	for p, explainer := range implementing[plugins.QueueExplainer](s.enabled) {
		_ = p.do("ExplainQueue", func() { findings = append(findings, explainer.ExplainQueue(queue)...) }) // a panic is already logged
	}
	return findings
}

// addHooks adds the plugins' hooks to the engine options. The engine itself recovers from panics in the
// hooks.
func (s *pluginSet) addHooks(o *core.Options) {
	o.AllowDeadLetter, o.ReservedQueuePrefixes = s.policy().AllowDeadLetter, s.reserved
	for p, defaulter := range implementing[plugins.QueueDefaulter](s.all) {
		others := o.QueueDefaults
		o.QueueDefaults = func(q *core.Queue) {
			_ = p.do("QueueDefaults", func() { defaulter.QueueDefaults(q) }) // fails only after a panic, which p.do logs
			if others != nil {
				others(q)
			}
		}
	}
	for _, directory := range implementing[plugins.UserDirectory](s.enabled) {
		others := o.HasUser
		o.HasUser = func(name string) bool { return directory.HasUser(name) || others != nil && others(name) }
	}
	for _, guarder := range implementing[plugins.QueueGuarder](s.all) {
		others := o.GuardQueue
		o.GuardQueue = func(name string) core.QueueGuard {
			guard := guarder.GuardQueue(name)
			if others != nil && !guard.Reserved && guard.Topics == nil {
				return others(name)
			}
			return guard
		}
	}
	for _, mesh := range implementing[core.Mesh](s.enabled) {
		o.Mesh = mesh
	}
	for _, r := range implementing[plugins.TopicReserver](s.enabled) {
		o.ReservedTopicPrefixes = append(o.ReservedTopicPrefixes, r.ReservedTopicPrefixes()...)
	}
	o.TopicServices = make(map[string]core.TopicService)
	for p, service := range implementing[core.TopicService](s.enabled) {
		o.TopicServices[p.name] = service
	}
	for _, hook := range implementing[core.Interceptor](s.enabled) {
		o.Interceptors = append(o.Interceptors, hook)
	}
	for _, hook := range implementing[event.Observer](s.enabled) {
		o.Observers = append(o.Observers, hook)
	}
	for _, hook := range implementing[core.Tracer](s.enabled) {
		o.Tracers = append(o.Tracers, hook)
	}
}

// describe returns each plugin's entry for /api/v1/node.
func (s *pluginSet) describe() (map[string]any, error) {
	entries := map[string]any{}
	for p, d := range implementing[plugins.Describer](s.all) {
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

// reload passes each running plugin its section of c, and returns the names of those that failed. One plugin's failure
// does not affect the others.
func (s *pluginSet) reload(c configs.Config) (failed map[string]bool, errs error) {
	failed = map[string]bool{}
	for p := range implementing[plugins.Reloader](s.all) {
		_, authenticates := p.impl.(plugins.Authenticator)
		canRun := !s.witness || authenticates // a witness ignores the other plugins in a shared configuration file
		if canRun && !slices.Contains(s.enabled, p) && !reflect.DeepEqual(p.impl.Config(), c.Section(p.name)) {
			p.log.Warn("settings of a disabled plugin changed; enabling it needs a restart", "plugin", p.name)
		}
		err := s.reloadSection(c, p.name)
		failed[p.name], errs = err != nil, errors.Join(errs, err)
	}
	return failed, errs
}

// reloadSection passes the named plugin its section of c. It does nothing unless such a plugin is running.
func (s *pluginSet) reloadSection(c configs.Config, name string) error {
	s.mu.Lock()
	running := slices.Clone(s.running)
	s.mu.Unlock() // unlock first, so that a plugin that hangs in Reload cannot block close
	for p, r := range implementing[plugins.Reloader](running) {
		if p.name == name {
			return p.run("Reload", func() error { return r.Reload(c.Section(name)) })
		}
	}
	return nil
}

// close closes the initialized plugins in reverse order.
func (s *pluginSet) close() (err error) {
	s.mu.Lock()
	running := s.running
	s.running = nil
	s.mu.Unlock()
	slices.Reverse(running)
	for p, c := range implementing[io.Closer](running) {
		err = errors.Join(err, p.run("Close", c.Close))
	}
	return err
}
