package main

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"sync"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/plugins"
)

// Config is the "line" section of the configuration.
type Config struct {
	Listen  string `yaml:"listen" address:"plain" doc:"Address of the line protocol listener."`
	MaxLine int    `yaml:"max_line" unit:"bytes" min:"1KiB" max:"64KiB" doc:"Maximum length of a command."`
}

// Plugin implements plugins.Plugin and plugins.Frontend.
type Plugin struct {
	config   Config
	host     plugins.Host
	commands prometheus.Counter
}

func New() *Plugin { return &Plugin{config: Config{Listen: ":7070", MaxLine: 16 << 10}} }

func (p *Plugin) Name() string { return "line" }
func (p *Plugin) Config() any  { return &p.config }

func (p *Plugin) Init(host plugins.Host) error {
	p.host = host
	host.Admin("GET /limits", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(map[string]int{"max_line": p.config.MaxLine})
	}))
	p.commands = prometheus.NewCounter(prometheus.CounterOpts{Name: "commands_total", Help: "Commands received."})
	return host.Metrics.Register(p.commands)
}

func (p *Plugin) Listeners() []plugins.Listener {
	return []plugins.Listener{{Name: "line", Address: p.config.Listen, UsesAuth: true}}
}

func (p *Plugin) Serve(ctx context.Context, b plugins.Broker, listeners map[string]net.Listener) error {
	ln := frontends.NewListener(listeners["line"], frontends.Limits{Connections: 1000}, p.host.Logger)
	context.AfterFunc(ctx, func() { _ = ln.Close() })
	var handlers sync.WaitGroup
	for {
		socket, err := ln.Accept()
		if err != nil && ctx.Err() == nil {
			return err
		} else if err != nil {
			handlers.Wait()
			return nil
		}
		c := &conn{plugin: p, broker: b, socket: socket}
		handlers.Go(func() { c.serve(ctx) })
	}
}
