// Package plugintest supports testing plugins without starting a node.
//
// Only some names of this package are stable; see "Compatibility" in [github.com/leasemq/broker].
package plugintest

import (
	"io"
	"log/slog"
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/plugins"
)

// NewHost returns a host that authenticates clients with the given chain and discards logs. Tests may replace
// any field before passing it to Init.
func NewHost(chain ...plugins.Authenticator) plugins.Host {
	return plugins.Host{
		Logger:       slog.New(slog.DiscardHandler),
		Audit:        audit.New(slog.DiscardHandler),
		Now:          time.Now,
		Version:      "test",
		Protocols:    configs.DefaultProtocols(),
		Metrics:      prometheus.NewRegistry(),
		Traffic:      new(traffic.Counters),
		Admin:        http.NewServeMux().Handle,
		Auth:         plugins.Chain(chain),
		AuthRequired: func() bool { return len(chain) > 0 },
		Track:        func(plugins.Conn) (func(), error) { return func() {}, nil },
		Budget:       plugins.NewReceiveBudget(512 << 20),
		Memory:       budget.NewPool(4<<30, slog.New(slog.DiscardHandler)),
		Addrs:        func() map[string]string { return nil },
		Brokers:      func(string) []plugins.BrokerAddress { return nil },
		Shared:       new(plugins.Shared),
	}
}

// Init validates the plugin's settings and initializes the plugin with [NewHost]. If the plugin implements [io.Closer],
// it is closed when the test ends.
//
// Init returns a handler for the plugin's admin routes and a registry of its metrics. Unlike on a real node, routes
// have no /api/v1/plugins/NAME prefix and metrics have no broker_NAME_ prefix.
func Init(t testing.TB, p plugins.Plugin, chain ...plugins.Authenticator) (http.Handler, *prometheus.Registry) {
	t.Helper()
	if p.Name() == "" {
		t.Error("the plugin has no name")
	}
	if config, ok := p.Config().(interface{ Validate() error }); ok {
		if err := config.Validate(); err != nil {
			t.Fatalf("invalid settings: %v", err)
		}
	}
	host := NewHost(chain...)
	admin := http.NewServeMux()
	metrics := prometheus.NewRegistry()
	host.Admin = admin.Handle
	host.Metrics = metrics
	if err := p.Init(host); err != nil {
		t.Fatalf("initialize %s: %v", p.Name(), err)
	}
	if err := LoadCredentials(p); err != nil {
		t.Fatal(err)
	}
	if closer, ok := p.(io.Closer); ok {
		t.Cleanup(func() {
			if err := closer.Close(); err != nil {
				t.Errorf("close %s: %v", p.Name(), err)
			}
		})
	}
	return admin, metrics
}

// LoadCredentials puts the credentials in the settings of a [plugins.CredentialStore] into effect, as a new node does. It
// ignores other plugins. [Init] calls it.
func LoadCredentials(p plugins.Plugin) error {
	store, ok := p.(plugins.CredentialStore)
	if !ok {
		return nil
	}
	credentials, err := store.ReadCredentials(p.Config())
	if err != nil || credentials == nil {
		return err
	}
	store.SetCredentials(credentials)
	return nil
}
