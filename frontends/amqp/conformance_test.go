package amqp_test

import (
	"fmt"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router/routertest"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestConformance(t *testing.T) {
	t.Parallel()
	conformanceSuite().Run(t)
}

// This test does not run in parallel. With the race detector on a busy machine, the package's CPU-bound tests can delay
// the shards' pings until their links time out.
func TestConformanceThroughAnotherShard(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	suite := conformanceSuite()
	suite.Shards = routertest.EntryAndOwner
	suite.Run(t)
}

func conformanceSuite() frontendtest.Suite {
	const maxBody = 256 << 10
	return frontendtest.Suite{
		New: func() frontendtest.Plugin {
			p := amqp.New()
			p.Config().(*amqp.Config).Listen = ":0"
			return p
		},
		Dial: func(t testing.TB, address string) frontendtest.Peer {
			conn, err := net.Dial("tcp", address)
			check(t, err)
			return &conformancePeer{client: connect(t, conn, amqptest.Options{}).Client}
		},
		MaxMessageBytes: maxBody,
	}
}

// conformancePeer adapts the test client to the conformance suite, which receives from only one queue.
type conformancePeer struct {
	client   *amqptest.Client
	receiver *wire.Attach
}

func (p *conformancePeer) Send(queue string, body []byte) error {
	link, err := p.client.Attach(amqptest.Sender(queue))
	if err == nil {
		_, err = p.client.Send(link.Handle, nil, amqptest.Text(string(body)))
	}
	return err
}

func (p *conformancePeer) Receive(queue string, wait time.Duration) (m frontendtest.Message, ok bool, err error) {
	if p.receiver == nil {
		p.receiver, err = p.client.Attach(amqptest.Receiver(queue))
	}
	if err == nil {
		err = p.client.Flow(p.receiver.Handle, 1, false)
	}
	if err != nil {
		return m, false, err
	}
	d, err := p.client.Receive(p.receiver.Handle, wait)
	if d == nil {
		return m, false, err
	}
	return frontendtest.Message{Queue: queue, Body: []byte(d.Body()), Redelivered: d.Count() > 0, Token: fmt.Sprint(d.ID)}, true, nil
}

func (p *conformancePeer) Ack(m frontendtest.Message) error {
	id, _ := strconv.Atoi(m.Token)
	return p.client.Settle(&amqptest.Delivery{ID: uint32(id)}, wire.State{Outcome: wire.TypeAccepted})
}

func (p *conformancePeer) HangUp() { _ = p.client.Close() }

func TestPartitionedQueueDrainsAndSurvivesLostShard(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	shards := routertest.New(t, 3, frontendtest.WithPlugins(f.plugin))
	c := f.serve(shards.Shard(1).Engine).connect()
	shards.Fill("empty", []int{0, 1, 2})
	c.drain(c.attach(amqptest.Receiver("empty")))
	shards.Fill("q", []int{1, 2}, "m", "m", "m", "m")
	c.drain(c.attach(amqptest.Receiver("q")), "m", "m", "m", "m")
	shards.Network.Cut(1, 2)
	c.wantEOF()
	if n := shards.AwaitRequeued(1, "q") + shards.AwaitRequeued(2, "q"); n != 0 {
		t.Errorf("the shards counted %d failed deliveries, want 0", n)
	}
}
