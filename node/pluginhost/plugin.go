package pluginhost

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/definitions"
	"github.com/leasemq/broker/plugins"
)

// Plugin is a registered plugin. Its methods call into the implementation and recover from any panic.
type Plugin struct {
	impl      plugins.Plugin
	name      string
	log       *slog.Logger
	listeners []plugins.Listener // the frontend's enabled listeners
	traffic   traffic.Counters   // see plugins.Host.Traffic

	credentials definitions.Kind // set for a plugins.CredentialStore
	dormant     atomic.Bool      // an authenticator that is not in use until the cluster has credentials for it
}

// Name returns the name under which the plugin is registered.
func (p *Plugin) Name() string { return p.name }

// Impl returns the implementation. Run its hooks through [Plugin.Call] or [Plugin.Do].
func (p *Plugin) Impl() plugins.Plugin { return p.impl }

// Logger returns the log for events that concern the plugin.
func (p *Plugin) Logger() *slog.Logger { return p.log }

// Traffic returns the counters that the plugin receives as plugins.Host.Traffic.
func (p *Plugin) Traffic() *traffic.Counters { return &p.traffic }

// Credentials returns the kind of credentials that the plugin verifies, or "" if it is not a plugins.CredentialStore.
func (p *Plugin) Credentials() definitions.Kind { return p.credentials }

// Listeners returns the listeners that a frontend serves on this node. The caller must not modify them.
func (p *Plugin) Listeners() []plugins.Listener { return p.listeners }

// DropHomeListeners keeps the frontend from serving the listeners that only shard 0 serves. It returns their names.
func (p *Plugin) DropHomeListeners() (names []string) {
	p.listeners = slices.DeleteFunc(p.listeners, func(l plugins.Listener) bool {
		if l.HomeOnly {
			names = append(names, l.Name)
		}
		return l.HomeOnly
	})
	return names
}

// Call runs one of the plugin's hooks. If the hook panics, the panic is logged with its stack and an error is returned.
//
// Clients may see that error, so it does not include the panic value.
func (p *Plugin) Call(hook string, f func() error) (err error) {
	if v := crash.Contain(func() { err = f() }); v != nil {
		p.log.Error("plugin panicked", "plugin", p.name, "hook", hook, "panic", v.Value, "stack", v.Stack)
		return fmt.Errorf("plugin %s: panic in %s", p.name, hook)
	}
	return err
}

// Do runs a plugin hook that has no result. If the hook panics, Do logs the panic and returns an error.
func (p *Plugin) Do(hook string, f func()) error {
	return p.Call(hook, func() error { f(); return nil })
}

// run calls one of the plugin's hooks and turns a panic into an error. Unlike Plugin.Call, it also adds the plugin's
// name to any error that the hook returns.
func (p *Plugin) run(hook string, f func() error) error {
	return p.Call(hook, func() error {
		if err := f(); err != nil {
			return fmt.Errorf("plugin %s: %w", p.name, err)
		}
		return nil
	})
}

// Implementing yields the plugins that implement T, in order.
func Implementing[T any](list []*Plugin) iter.Seq2[*Plugin, T] {
	return func(yield func(*Plugin, T) bool) {
		for _, p := range list {
			if hook, ok := p.impl.(T); ok && !yield(p, hook) {
				return
			}
		}
	}
}

// guardedAuthenticator denies the login if the authenticator panics.
type guardedAuthenticator struct {
	plugin *Plugin
	inner  plugins.Authenticator
}

func (g guardedAuthenticator) Authenticate(
	ctx context.Context, c plugins.Credentials,
) (principal core.Principal, err error) {
	err = g.plugin.Call("Authenticate", func() (err error) {
		principal, err = g.inner.Authenticate(ctx, c)
		return err
	})
	return principal, err
}

func (g guardedAuthenticator) RecognizesSecret(c plugins.Credentials) (recognized bool) {
	if r, ok := g.inner.(plugins.SecretRecognizer); ok {
		_ = g.plugin.Do("RecognizesSecret", func() { recognized = r.RecognizesSecret(c) }) // Do logs a panic
	}
	return recognized
}

// queuePolicies combines the plugins that implement plugins.QueuePolicy. An operation is allowed only if
// every plugin allows it, and a panic counts as a refusal.
type queuePolicies []*Plugin

func (list queuePolicies) SetAttributes(c *settings.QueueConfig, attributes map[string]string) error {
	handled := false
	for p, policy := range Implementing[plugins.QueuePolicy](list) {
		if err := p.Call("SetAttributes", func() error { return policy.SetAttributes(c, attributes) }); err != nil {
			return err
		}
		handled = true
	}
	if !handled && len(attributes) > 0 {
		return fmt.Errorf("%w: no plugin in this build supports queue attributes", core.ErrInvalidConfig)
	}
	return nil
}

func (list queuePolicies) AllowDeadLetter(dlq *settings.QueueConfig, source string) bool {
	for p, policy := range Implementing[plugins.QueuePolicy](list) {
		allowed := false
		if p.Do("AllowDeadLetter", func() { allowed = policy.AllowDeadLetter(dlq, source) }) != nil || !allowed {
			return false
		}
	}
	return true
}

// pluginRegistry holds one plugin's metrics, named broker_<plugin>_*. A panic while collecting them does not affect
// other metrics.
type pluginRegistry struct {
	plugin   *Plugin
	registry *prometheus.Registry
}

func (r pluginRegistry) wrap(c prometheus.Collector) prometheus.Collector {
	return prometheus.WrapCollectorWithPrefix("broker_"+r.plugin.name+"_", guardedCollector{r.plugin, c})
}

func (r pluginRegistry) Register(c prometheus.Collector) error { return r.registry.Register(r.wrap(c)) }

func (r pluginRegistry) Unregister(c prometheus.Collector) bool {
	return r.registry.Unregister(r.wrap(c))
}

func (r pluginRegistry) MustRegister(list ...prometheus.Collector) {
	for _, c := range list {
		r.registry.MustRegister(r.wrap(c))
	}
}

// Gather reads the plugin's metrics and turns a panic into an error.
//
// Gather needs its own recovery because Prometheus runs some plugin code, such as a GaugeFunc's callback, after Collect
// has returned. guardedCollector does not cover that code: it recovers only from panics in Describe and Collect.
func (r pluginRegistry) Gather() (families []*dto.MetricFamily, err error) {
	err = r.plugin.run("Metric.Write", func() (err error) {
		families, err = r.registry.Gather()
		return err
	})
	return families, err
}

// guardedCollector recovers from panics in a plugin's metrics collector. pluginRegistry.Gather cannot catch those
// panics, because Prometheus runs collectors on separate goroutines.
type guardedCollector struct {
	plugin *Plugin
	inner  prometheus.Collector
}

func (g guardedCollector) Describe(ch chan<- *prometheus.Desc) {
	if err := g.plugin.Do("Collector.Describe", func() { g.inner.Describe(ch) }); err != nil {
		// The plugin's Describe panicked, so registering this collector must fail. Describe cannot return an error.
		// Instead, send a descriptor with an empty name, which Prometheus rejects.
		//
		// prometheus.NewInvalidDesc exists for this purpose, but its result crashes WrapCollectorWithPrefix.
		ch <- prometheus.NewDesc("", err.Error(), nil, nil)
	}
}

func (g guardedCollector) Collect(ch chan<- prometheus.Metric) {
	_ = g.plugin.Do("Collector.Collect", func() { g.inner.Collect(ch) }) // Plugin.Do has already logged any panic
}
