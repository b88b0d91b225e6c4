package relay

import (
	"testing"

	"github.com/leasemq/broker/core/budget"
)

func TestStandbyChargesRelayedConnections(t *testing.T) {
	pool := budget.NewPool(3*pairBytes, discardLogger())
	p := start(t, func(o *ForwarderOptions, _ *ReceiverOptions) { o.Memory = pool })
	p.forwarder.SetPrimary(p.primary)
	client, server := p.connect(t)
	send(t, client, "a")
	receive(t, server, "a")
	for range 5 {
		_, refused := p.connect(t)
		_ = refused.Close() // the client keeps its end open
		eventually(t, "the closed connection is released or evicted", func() bool { return p.forwarder.Counts().Open <= 2 })
	}
	if s := pool.Stats(); s.Evicted < 4 || s.Used < pairBytes {
		t.Errorf("got %+v, want the lingering connections to be evicted", s)
	}
	send(t, server, "b")
	receive(t, client, "b")
}
