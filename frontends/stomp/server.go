package stomp

import (
	"cmp"
	"context"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/bufpool"
	dest "github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/plugins"
)

// sweepInterval is the interval between checks of the acknowledgement timeouts.
const sweepInterval = time.Second

// server holds the state that all connections share. A new one is created each time this node becomes the primary.
type server struct {
	*push.Server
	config   *Config
	host     plugins.Host
	broker   plugins.Broker
	dest     *dest.Server
	counters counters
	txMemory *budget.Limit // shared by all open transactions

	readBuffers bufpool.Pool
}

func newServer(p *Plugin, b plugins.Broker) *server {
	s := &server{
		config: &p.config, host: p.host, broker: b,
		txMemory: budget.NewLimit(cmp.Or(p.config.maxTxMemory, defaultMaxTxMemory)),
	}
	s.dest = dest.NewServer(dest.Options{
		Name: p.Name(), Origin: core.OriginSTOMP, Host: p.host, Broker: b, AutoCreate: p.config.AutoCreate,
		TopicMessages: int64(p.config.TopicMessages), TopicSize: p.config.TopicSize, CloseSlow: p.config.SlowSubscriber == "close",
	})
	s.Server = push.NewServer(push.Options{
		Name: p.Name(), Host: p.host, Config: p.config.Config, Broker: b, NewHandler: s.newConn,
		Refusal: appendError(nil, frame.V10, fail("Too many connections", "Try again later."), ""),
		Paths:   []string{"/ws", "/stomp"}, Subprotocols: []string{"v12.stomp", "v11.stomp", "v10.stomp"},
	})
	return s
}

// sweep enforces the acknowledgement timeouts until ctx is canceled.
func (s *server) sweep(ctx context.Context) {
	for tick := time.Tick(sweepInterval); ; {
		select {
		case <-tick:
			now := s.broker.Now()
			for _, c := range s.Conns() {
				c.Handler.(*conn).checkAckTimeout(now)
			}
		case <-ctx.Done():
			return
		}
	}
}

// deleteIfAutoDelete deletes the queue if it is marked auto-delete. Call it when the queue has lost its last consumer.
func (s *server) deleteIfAutoDelete(queue string) {
	if err := s.dest.DeleteIfAutoDelete(queue); err != nil {
		s.LogError("deleting an auto-delete queue failed", err)
	}
}
