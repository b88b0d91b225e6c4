package mqtt

import (
	"context"
	"slices"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/mqtt/wire"
)

// maxBatchedFilters limits the memory of a subscribeBatch, and how long its first SUBACK waits for the other packets. A
// single packet may have more filters.
const maxBatchedFilters = 256

// declarer creates queues and bindings. A *core.Client waits for each commit, and a *core.CommitGroup waits once.
type declarer interface {
	Declare(ctx context.Context, name string, cfg settings.QueueConfig, b ...core.Binding) (core.Queue, bool, error)
	Bind(ctx context.Context, b core.Binding) error
}

// subscribeBatch holds consecutive SUBSCRIBE packets that were read together, so that they can share a commit.
type subscribeBatch struct {
	packets  []batchedSubscribe
	requests []subscribeRequest // the filters of all packets, in order
	memory   int                // bytes charged to the connection's account
}

type batchedSubscribe struct {
	id      uint16
	filters int
}

// accepts reports whether a packet's requests may join the batch. A packet that repeats a filter may not, because the
// earlier subscription must get its retained messages with its own options.
func (b *subscribeBatch) accepts(requests []subscribeRequest) bool {
	if len(b.requests)+len(requests) > maxBatchedFilters {
		return false
	}
	for i := range requests {
		filter := requests[i].Filter
		if slices.ContainsFunc(b.requests, func(r subscribeRequest) bool { return r.Filter == filter }) {
			return false
		}
	}
	return true
}

// batchSubscribe adds a SUBSCRIBE packet of the given size to c.subscribes.
func (c *conn) batchSubscribe(in *wire.Subscribe, size int) error {
	requests, err := c.subscribeRequests(in)
	if err != nil {
		return err
	}
	if c.subscribes != nil && !c.subscribes.accepts(requests) {
		if err := c.flushSubscribes(); err != nil {
			return err
		}
	}
	if c.subscribes == nil {
		c.subscribes = new(subscribeBatch)
	}
	b := c.subscribes
	b.packets = append(b.packets, batchedSubscribe{id: in.ID, filters: len(requests)})
	b.requests = append(b.requests, requests...)
	memory := subscribeMemory(size, len(requests))
	b.memory += memory
	c.Account.Add(memory) // replaces the caller's reservation, which is at least as large
	return nil
}

// flushSubscribes handles the packets in c.subscribes. Call it before handling another type of packet, and before reading.
func (c *conn) flushSubscribes() error {
	b := c.subscribes
	if b == nil {
		return nil
	}
	c.subscribes = nil
	defer c.Account.Add(-b.memory)
	return c.subscribe(b)
}

// sendSubacks responds to each packet of a batch, in order.
func (c *conn) sendSubacks(b *subscribeBatch) {
	rest := b.requests
	for _, p := range b.packets {
		requests := rest[:p.filters]
		rest = rest[p.filters:]
		codes := make([]byte, len(requests))
		for i := range requests {
			codes[i] = requests[i].code
			if c.version != wire.V5 {
				codes[i] = min(codes[i], packets.ErrUnspecifiedError.Code) // MQTT 3 has a single failure code
			}
		}
		c.respond(c.encoder.suback(p.id, codes, firstReason(requests)))
	}
}
