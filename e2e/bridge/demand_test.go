package bridge

import (
	"fmt"
	"net"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/openwire/openwiretest"
	"github.com/leasemq/broker/frontends/openwire/wire"
)

// consumer takes messages from a queue.
type consumer struct {
	poll  func() []string // acknowledges at most one message and returns its body
	close func() error
}

// take consumes n messages and returns their bodies.
func (c consumer) take(t *testing.T, n int) (bodies []string) {
	t.Helper()
	for deadline := time.Now().Add(waitTimeout); len(bodies) < n; bodies = append(bodies, c.poll()...) {
		if time.Now().After(deadline) {
			t.Fatalf("the consumer got only %d of %d messages", len(bodies), n)
		}
	}
	return bodies
}

func jmsConsumer(t *testing.T, addr, queue string, info wire.ConsumerInfo) consumer {
	conn, err := net.Dial("tcp", addr)
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	c, err := openwiretest.Connect(conn, wire.ConnectionInfo{})
	must(t, err)
	info.Destination = openwiretest.Queue(queue)
	_, err = c.Subscribe(info)
	must(t, err)
	return consumer{close: c.Close, poll: func() []string {
		d, err := c.Receive(waitTimeout)
		must(t, err)
		if d == nil {
			return nil
		}
		must(t, c.Ack(d))
		body := d.Message.Content
		if d.Message.Kind == wire.TypeTextMessage {
			body = body[len(wire.AppendText(nil, "")):]
		}
		return []string{string(body)}
	}}
}

func sqsConsumer(t *testing.T, addr, queue string, waitSeconds int) consumer {
	c, err := harness.TryDialSQS(t, addr)
	must(t, err)
	url := "http://" + addr + "/000000000000/" + queue
	return consumer{close: c.Conn.Close, poll: func() []string {
		got, err := c.Receive(url, 1, waitSeconds)
		must(t, err)
		if len(got) == 0 {
			time.Sleep(pollInterval)
			return nil
		}
		must(t, c.Delete(url, got[0].ReceiptHandle))
		return []string{got[0].Body}
	}}
}

// startMesh starts three sites that pull all queues from each other on demand.
func startMesh(t *testing.T) []*site {
	sites := []*site{newSite(t), newSite(t), newSite(t)}
	for i, s := range sites {
		remotes := ""
		for j, other := range sites {
			if j != i {
				remotes += fmt.Sprintf(`{name: s%d, urls: [%q], links: [{name: work, direction: in, queue: ">", on_demand: true}]}, `,
					j, remoteURL("amqp", other.addrs["amqp"]))
			}
		}
		s.start("{queues: {jms: {}, long: {}, short: {}, unwanted: {}, selected: {}, control: {}, shared: {}}, bridge: {site: s%d, remotes: [%s]}}", i, remotes)
	}
	for _, s := range sites {
		s.awaitLinks(bridge.StateIdle)
	}
	return sites
}

func TestMessagesFollowAMovingConsumer(t *testing.T) {
	conformanceOnly(t)
	sites := startMesh(t)
	for queue, connect := range map[string]func(*testing.T, *site) consumer{
		"jms": func(t *testing.T, s *site) consumer {
			return jmsConsumer(t, s.addrs["openwire"], "jms", wire.ConsumerInfo{PrefetchSize: 5})
		},
		"long":  func(t *testing.T, s *site) consumer { return sqsConsumer(t, s.addrs["sqs"], "long", 20) },
		"short": func(t *testing.T, s *site) consumer { return sqsConsumer(t, s.addrs["sqs"], "short", 0) },
	} {
		// A site pulls more than the consumer takes there, so the last stops need messages that have moved before.
		const stops, perStop = 7, 30
		sites[0].send(queue, numbered(0, stops*perStop))
		seen := map[string]int{}
		for stop := range stops {
			c := connect(t, sites[(stop+1)%len(sites)])
			for _, body := range c.take(t, perStop) {
				seen[body]++
			}
			must(t, c.close())
		}
		for i := range stops * perStop {
			if n := seen[strconv.Itoa(i)]; n != 1 {
				t.Errorf("%s: message %d arrived %d times", queue, i, n)
			}
		}
		for _, s := range sites {
			s.awaitMessages(queue, 0)
		}
	}
}

func TestMessagesStayUnlessOnlyAnotherSiteWantsThem(t *testing.T) {
	conformanceOnly(t)
	sites := startMesh(t)
	source, other := sites[0], sites[1]
	const n = 200
	jmsConsumer(t, other.addrs["openwire"], "selected", wire.ConsumerInfo{PrefetchSize: n, Selector: "color = 'none'"})
	source.send("selected", numbered(0, n))
	source.send("unwanted", numbered(0, n))

	// The bridge attaches first, so that only its priority puts it behind the source's own consumer.
	jmsConsumer(t, other.addrs["openwire"], "shared", wire.ConsumerInfo{PrefetchSize: n})
	await(t, "the bridge to attach", func() error {
		var q adminapi.Queue
		if err := source.call("GET /api/v1/queues/shared", nil, &q); err != nil || q.Consumers == 0 {
			return fmt.Errorf("it has no consumer; error %v", err)
		}
		return nil
	})
	own := jmsConsumer(t, source.addrs["openwire"], "shared", wire.ConsumerInfo{PrefetchSize: 2 * n})
	await(t, "both consumers to wait", func() error {
		if waiters := source.stats("shared").Waiters; waiters < 2 {
			return fmt.Errorf("%d wait", waiters)
		}
		return nil
	})
	source.send("shared", numbered(0, n))

	// Once these have moved, the links have had their chance to move the others.
	for _, s := range sites[1:] {
		source.send("control", numbered(0, 1))
		c := sqsConsumer(t, s.addrs["sqs"], "control", 20)
		c.take(t, 1)
	}
	for _, s := range sites[1:] {
		for _, queue := range []string{"selected", "unwanted", "shared"} {
			if moved := s.stats(queue).Enqueued; moved != 0 {
				t.Fatalf("%d messages of %s have moved", moved, queue)
			}
		}
	}
	own.take(t, n)
}
