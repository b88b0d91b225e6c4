package mqtt

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/internal/crash"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/plugins"
)

const (
	systemPrefix   = "$SYS/" // topics with broker statistics
	systemInterval = 10 * time.Second
)

// server holds the state that all connections share. A new one is created each time this node becomes the primary.
type server struct {
	config       *Config
	version      string
	broker       plugins.Broker
	log          *slog.Logger
	disconnects  *frontends.SampledLogger
	refusals     *frontends.SampledLogger
	drops        *frontends.SampledLogger
	oversized    *frontends.SampledLogger
	waits        *frontends.SampledLogger
	push         *push.Server
	sessions     *sessionStore
	memoryQueues atomic.Uint64 // counter for unique queue names
	waitingBytes atomic.Int64  // see waitingQueue.total
	qos0Batches  sync.Pool     // holds *qos0Batch; see conn.batchQoS0

	// Statistics; see systemValues.
	traffic                                 *traffic.Counters
	connects, peakClients, packets, dropped atomic.Int64
}

func newServer(config *Config, host plugins.Host, b plugins.Broker) *server {
	s := &server{
		config:  config,
		version: host.Version,
		broker:  b,
		traffic: host.Traffic,
		log:     host.Logger.With("frontend", "mqtt"),
	}
	s.disconnects = frontends.NewSampledLogger("mqtt", "client disconnected", host.Logger)
	s.refusals = frontends.NewSampledLogger("mqtt", "subscription refused", host.Logger)
	s.drops = frontends.NewSampledLogger("mqtt", "QoS 0 message refused", host.Logger)
	s.oversized = frontends.NewSampledLogger("mqtt", "message too large for subscriber", host.Logger)
	s.waits = frontends.NewSampledLogger("mqtt", "publish waits for room", host.Logger)
	s.sessions = newSessionStore(b, config, s.log)
	if host.Memory != nil {
		s.sessions.usage.maxSessions = int(host.Memory.Stats().Capacity / budgetPerSession)
	}
	s.push = push.NewServer(push.Options{
		Name: "mqtt", Host: host, Config: config.Config, Broker: b, NewHandler: s.newConn,
		Subprotocols: []string{"mqtt", "mqttv3.1"}, BinaryOnly: true,
	})
	return s
}

// serve runs until ctx is canceled and all connections have drained.
func (s *server) serve(ctx context.Context, listeners map[string]net.Listener) error {
	var workers sync.WaitGroup
	defer crash.Wait(&workers)
	background, cancel := context.WithCancel(context.Background())
	defer cancel()
	logError(s.log, "loading sessions failed", s.sessions.recovered.loadTermEnds(ctx))
	workers.Go(func() { s.sessions.run(background) })
	workers.Go(func() { s.publishSystem(background) })
	return s.push.Serve(ctx, listeners)
}

// publishSystem periodically publishes the $SYS values that have changed.
func (s *server) publishSystem(ctx context.Context) {
	client := s.broker.Client(core.Principal{Broker: true})
	previous := map[string]string{}
	for wait.Tick(ctx.Done(), systemInterval) {
		for topic, value := range s.systemValues() {
			if previous[topic] != value {
				previous[topic] = value
				p := core.TopicPublish{
					Topic:      topic,
					Unreliable: true,
					SkipFull:   true,
					Messages:   []core.Message{systemMessage(value)},
				}
				_ = client.PublishTopicAsync(p, nil) // statistics are best effort
			}
		}
	}
}

func systemMessage(value string) core.Message {
	attrs := []core.Attribute{property(propQoS, []byte("0"))}
	return core.Message{Body: []byte(value), Origin: core.OriginMQTT, Internal: true, Attributes: attrs}
}

// systemValues returns the current $SYS values by topic. The topic names follow Mosquitto.
func (s *server) systemValues() map[string]string {
	online := s.sessions.registry.online.Load()
	s.peakClients.Store(max(s.peakClients.Load(), online))
	return map[string]string{
		"$SYS/broker/version":                   "LeaseMQ " + s.version,
		"$SYS/broker/uptime":                    fmt.Sprintf("%d seconds", (s.broker.Now()-s.sessions.startedAt)/1000),
		"$SYS/broker/clients/connected":         fmt.Sprint(online),
		"$SYS/broker/clients/active":            fmt.Sprint(online),
		"$SYS/broker/clients/maximum":           fmt.Sprint(s.peakClients.Load()),
		"$SYS/broker/connections/socket/count":  fmt.Sprint(s.connects.Load()),
		"$SYS/broker/messages/received":         fmt.Sprint(s.packets.Load()),
		"$SYS/broker/publish/messages/received": fmt.Sprint(s.traffic.Load(traffic.Received)),
		"$SYS/broker/publish/messages/sent":     fmt.Sprint(s.traffic.Load(traffic.Delivered)),
		"$SYS/broker/publish/messages/dropped":  fmt.Sprint(s.dropped.Load()),
		"$SYS/broker/bytes/received":            fmt.Sprint(s.traffic.Load(traffic.BytesIn)),
		"$SYS/broker/bytes/sent":                fmt.Sprint(s.traffic.Load(traffic.BytesOut)),
	}
}
