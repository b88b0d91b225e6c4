package stomp

import (
	"github.com/leasemq/broker/core"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// server holds the state that all connections share. A new one is created each time this node becomes the primary.
type server struct {
	*dest.Server
	config *Config
	host   plugins.Host
	broker plugins.Broker

	readBuffers bufpool.Pool
}

func newServer(p *Plugin, b plugins.Broker) *server {
	s := &server{config: &p.config, host: p.host, broker: b}
	s.Server = dest.NewServer(dest.Options{
		Options: push.Options{
			Name: p.Name(), Host: p.host, Config: p.config.Config, Broker: b, NewHandler: s.newHandler,
			Refusal:      appendError(nil, frame.V10, fail("Too many connections", "Try again later."), ""),
			Subprotocols: []string{"v12.stomp", "v11.stomp", "v10.stomp"},
		},
		Frontend: &p.Frontend, Origin: core.OriginSTOMP, MaxTxMemory: p.config.maxTxMemory,
		Sweep: func(h push.Handler, now int64) { h.(*conn).checkAckTimeout(now) },
	})
	return s
}
