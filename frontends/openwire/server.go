package openwire

import (
	"hash/maphash"
	"sync/atomic"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends"
	"github.com/leasemq/broker/frontends/destination"
	"github.com/leasemq/broker/frontends/internal/bufpool"
	"github.com/leasemq/broker/frontends/openwire/wire"
	"github.com/leasemq/broker/frontends/push"
	"github.com/leasemq/broker/plugins"
)

// server holds the state that all connections share. A new one is created each time this node becomes the primary.
type server struct {
	*destination.Server
	config      Config
	host        plugins.Host
	broker      plugins.Broker
	id          string // the broker ID that clients see
	seed        maphash.Seed
	readBuffers bufpool.Pool
	temporaries temporaryLog
	branches    *branchTable
	refusedXA   *frontends.SampledLogger
	strayAcks   *frontends.SampledLogger

	// sequence is the latest broker sequence ID. It starts from the clock, so that a number that a client remembers from
	// before a failover is lower than those of its new deliveries.
	sequence atomic.Int64
	// advisories numbers the messages that announce temporary destinations, and the replies with statistics.
	advisories atomic.Int64
	// moves counts the requests to rebalance, so that the shards take turns as the first choice.
	moves atomic.Uint64
}

func newServer(p *Plugin, b plugins.Broker) *server {
	s := &server{
		config:    p.config,
		host:      p.host,
		broker:    b,
		id:        "ID:leasemq-" + core.NewMessageID().String(),
		seed:      maphash.MakeSeed(),
		branches:  newBranchTable(),
		refusedXA: frontends.NewSampledLogger(p.Name(), "XA transaction refused", p.host.Logger),
		strayAcks: frontends.NewSampledLogger(
			p.Name(), "acknowledgement outside a transaction ignored", p.host.Logger,
		),
		temporaries: temporaryLog{changed: make(chan struct{}, 1), live: map[destination.Name]*temporaryChange{}},
	}
	s.sequence.Store(b.Now() << 20)
	s.Server = destination.NewServer(destination.Options{
		Options: push.Options{
			Name:       p.Name(),
			Host:       p.host,
			Config:     p.config.listeners(),
			Broker:     b,
			NewHandler: s.newHandler,
		},
		Frontend: &p.Frontend,
		Origin:   core.OriginOpenWire,
		Sweep:    func(h push.Handler, now int64) { h.(*conn).checkAckTimeout(now) },
	})
	return s
}

// messageKey is a hash of the parts of a message ID that stay the same when the message is redelivered. Its seed is
// secret, so a client cannot produce a collision.
type messageKey uint64

func (s *server) keyOf(id wire.MessageID) messageKey {
	id.BrokerSequenceID = 0
	id.TextView = ""
	return messageKey(maphash.Comparable(s.seed, id))
}

// nameOf converts a destination from its wire form.
func nameOf(d wire.Destination) (destination.Name, error) {
	if d.Kind < wire.Queue || d.Kind > wire.TempTopic {
		return destination.Name{}, throw(classInvalidDestination, "the destination is missing")
	}
	return destination.Name{Kind: destination.Kind(d.Kind - wire.Queue), Text: d.Name}, nil
}
