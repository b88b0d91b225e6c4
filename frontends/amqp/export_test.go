package amqp

// SetCounters sets the counters of every session and link on which a client receives, as if n messages had been sent.
func (p *Plugin) SetCounters(n uint32) {
	for _, base := range p.server.Load().Conns() {
		base.Lock()
		for k := range base.Handler.(*conn).consumers {
			k.deliveryCount, k.session.nextOutgoing, k.session.nextDelivery = n, n, int64(n)
		}
		base.Unlock()
	}
}

// Connections returns the number of connections that have not been cleaned up.
func (p *Plugin) Connections() int { return len(p.server.Load().Conns()) }
