// Package plugintest supports testing plugins without starting a node.
package plugintest

import (
	"log/slog"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/plugins"
)

// NewHost returns a host that authenticates clients with the given chain and discards logs. Tests may replace
// any field before passing it to Init.
func NewHost(chain ...plugins.Authenticator) plugins.Host {
	return plugins.Host{
		Logger:       slog.New(slog.DiscardHandler),
		Version:      "test",
		Metrics:      prometheus.NewRegistry(),
		Admin:        http.NewServeMux().Handle,
		Auth:         plugins.Chain(chain),
		AuthRequired: len(chain) > 0,
		Track:        func(plugins.Conn) func() { return func() {} },
		Budget:       plugins.NewReceiveBudget(512 << 20),
		NewQueue:     func(string, *core.QueueConfig) {},
	}
}
