package core

import (
	"strconv"
	"sync"

	"github.com/leasemq/broker/core/event"
)

// Presence reports one connection and its subscriptions to observers. It is not safe for concurrent use.
type Presence struct {
	client    *Client
	peer      *event.Peer
	consumers map[Target][]string // consumer IDs by queue or topic filter
	started   int                 // number of consumer IDs assigned so far
}

// PresenceObserved reports whether any observer needs to know about connections or their consumers. If none does, a
// frontend need not call [Client.Connected].
func (c *Client) PresenceObserved() bool { return c.engine.events.presence }

// Connected assigns peer.ID and emits event.Connected. A frontend calls it after it has accepted a login, and must close
// the returned Presence when the connection ends.
func (c *Client) Connected(peer event.Peer) *Presence {
	peer.ID, peer.ClientID = NewMessageID().String(), eventName(peer.ClientID)
	p := &Presence{client: c, peer: &peer}
	p.emit(event.Event{Kind: event.Connected})
	return p
}

// SetSubscriptions replaces the connection's list of subscriptions, and emits an event for each one added or removed.
// If several subscriptions have the same queue or topic filter, list that target once for each.
func (p *Presence) SetSubscriptions(targets []Target) {
	current := make(map[Target][]string, len(targets))
	for _, t := range targets {
		var id string
		if ids := p.consumers[t]; len(ids) > 0 {
			id, p.consumers[t] = ids[0], ids[1:]
		} else {
			p.started++
			id = p.peer.ID + ":" + strconv.Itoa(p.started)
			p.count(event.ConsumerStarted, t, id, 1)
		}
		current[t] = append(current[t], id)
	}
	for t, ids := range p.consumers {
		for _, id := range ids {
			p.count(event.ConsumerStopped, t, id, -1)
		}
	}
	p.consumers = current
}

// Close ends the remaining subscriptions and emits event.Disconnected.
func (p *Presence) Close() {
	p.SetSubscriptions(nil)
	p.emit(event.Event{Kind: event.Disconnected})
}

func (p *Presence) count(kind string, t Target, id string, delta int) {
	if e := p.client.engine; !e.reservedTopic(t.Topic) {
		elsewhere := e.subscribersElsewhere(t.Queue)
		e.events.consumers.add(t, delta, func(total int) {
			p.emit(event.Event{Kind: kind, Queue: eventName(t.Queue), Topic: eventName(t.Topic), Consumer: id, Consumers: total + elsewhere})
		})
	}
}

func (p *Presence) emit(ev event.Event) {
	e := p.client.engine
	ev.Peer, ev.User, ev.At = p.peer, eventName(p.client.principal.Name), e.Now()
	e.events.Emit(ev)
}

// consumerCounts counts the subscriptions of connected clients for each queue or topic filter. It supplies
// event.Event.Consumers. An observer could not keep these counts itself, because events are dropped when the observer falls
// behind.
type consumerCounts struct {
	mu     sync.RWMutex
	totals map[Target]int
}

// add changes the number of consumers of t by delta and passes the new total to report. It holds the lock during that
// call, so that totals are reported in order.
func (c *consumerCounts) add(t Target, delta int, report func(total int)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.totals[t] += delta; c.totals[t] == 0 {
		delete(c.totals, t)
	}
	report(c.totals[t])
}

func (c *consumerCounts) ofQueue(name string) int {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.totals[Target{Queue: name}]
}
