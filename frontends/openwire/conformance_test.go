package openwire_test

import (
	"net"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/openwire"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

func TestConformance(t *testing.T) { conformanceSuite().Run(t) }

func conformanceSuite() frontendtest.Suite {
	const maxBody = 64 << 10
	return frontendtest.Suite{
		New: func() frontendtest.Plugin {
			p := openwire.New()
			p.Config().(*openwire.Config).Listen = ":0"
			return p
		},
		Dial:            dialConformancePeer,
		MaxMessageBytes: maxBody,
	}
}

// conformancePeer adapts the test client to the conformance suite, which receives from only one queue.
type conformancePeer struct {
	client     *openwiretest.Client
	subscribed bool
	received   map[string]*wire.MessageDispatch // by token
}

func dialConformancePeer(t testing.TB, address string) frontendtest.Peer {
	t.Helper()
	conn, err := net.Dial("tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	client, err := openwiretest.Connect(conn, wire.ConnectionInfo{})
	if err != nil {
		t.Fatalf("log in: %v", err)
	}
	return &conformancePeer{client: client, received: map[string]*wire.MessageDispatch{}}
}

func (p *conformancePeer) Send(queue string, body []byte) error {
	return p.client.Send(openwiretest.Queue(queue), string(body))
}

func (p *conformancePeer) Receive(queue string, wait time.Duration) (frontendtest.Message, bool, error) {
	if !p.subscribed {
		if _, err := p.client.Subscribe(wire.ConsumerInfo{Destination: openwiretest.Queue(queue), PrefetchSize: 1}); err != nil {
			return frontendtest.Message{}, false, err
		}
		p.subscribed = true
	}
	d, err := p.client.Receive(wait)
	if d == nil {
		return frontendtest.Message{}, false, err
	}
	body, err := wire.DecodeText(d.Message.Content)
	token := d.Message.MessageID.String()
	p.received[token] = d
	return frontendtest.Message{Queue: queue, Body: body, Redelivered: d.Message.RedeliveryCounter > 0, Token: token}, true, err
}

func (p *conformancePeer) Ack(m frontendtest.Message) error { return p.client.Ack(p.received[m.Token]) }

func (p *conformancePeer) HangUp() { _ = p.client.Close() }
