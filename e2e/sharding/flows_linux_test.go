package sharding

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// flowPause is the pause between the sends of a flow. It lets two cores run all flows.
const flowPause = 200 * time.Millisecond

// flow is one producer and one consumer with a destination of their own. Each stays with the brokers of one shard.
type flow struct {
	protocol         string
	queue            string
	topic            bool // the destination is an MQTT topic with a persistent session, not a queue
	from, to         *harness.Shard
	produce, consume func(c *client, queue string)
}

// flows is a load on every protocol, which enters through both of two shards.
type flows struct {
	load      *load
	all       []flow
	producers sync.WaitGroup
	ending    atomic.Bool // the producers must stop
}

// startFlows adds the flows to a load. Call drain before load.finish.
func startFlows(l *load, r *rand.Rand, shards []*harness.Shard) *flows {
	l.t.Helper()
	fs := &flows{load: l}
	for i, s := range shards {
		fs.create(s, shards[1-i])
	}
	for _, f := range fs.all {
		producer := l.newClient(f.protocol, r.Uint64())
		producer.brokers = f.from.Members[:2]
		fs.producers.Go(func() {
			defer producer.disconnect()
			for ; !fs.ending.Load(); time.Sleep(flowPause) {
				f.produce(producer, f.queue)
			}
		})
		consumer := l.newClient(f.protocol, r.Uint64())
		consumer.brokers = f.to.Members[:2]
		l.clients.Go(func() {
			defer consumer.disconnect()
			for ; !l.stopped.Load(); time.Sleep(stepPause) {
				f.consume(consumer, f.queue)
			}
		})
	}
	l.t.Cleanup(fs.stopProducers)
	return fs
}

// create creates the destinations of the flows whose producers connect to entry.
func (fs *flows) create(entry, other *harness.Shard) {
	t := fs.load.t
	t.Helper()
	node := entry.Primary().Node
	add := func(f flow, suffix string, to *harness.Shard, settings ...string) string {
		f.queue = fmt.Sprintf("%s-%d-%s", strings.ToLower(f.protocol), entry.Number, suffix)
		f.from = entry
		f.to = to
		if !f.topic {
			args := []string{"queue", "create", f.queue, "--visibility-timeout", visibility.String()}
			harness.CLI(t, node, append(args, settings...)...)
		}
		fs.all = append(fs.all, f)
		return f.queue
	}
	receiveSQS := func(c *client, queue string) { c.receiveSQS(queue, 1) }
	for _, f := range []flow{
		{protocol: "SQS", produce: func(c *client, queue string) { c.sendSQS(queue) }, consume: receiveSQS},
		{protocol: "STOMP", produce: (*client).sendSTOMP, consume: (*client).subscribe},
		sessionFlow("OpenWire", openOpenWire),
		sessionFlow("AMQP", openAMQP),
		sessionFlow("MQTT", openMQTTQueue),
	} {
		add(f, "partitioned", other, "--shards", "all")
		add(f, "remote", entry, "--shards", strconv.Itoa(other.Number))
		if f.protocol != "MQTT" { // it has no message groups
			add(f, "partitioned.fifo", other, "--shards", "all", "--fifo", "--dedup-scope", "group")
		}
	}

	mqtt := sessionFlow("MQTT", openMQTTTopic)
	mqtt.topic = true
	topic := add(mqtt, "topic", other)
	subscriber := harness.DialMQTT(t, node.MQTT, harness.MQTTSession{ID: topic, Expiry: 3600})
	subscriber.Subscribe(t, topic, 1)
	must(t, subscriber.Conn.Close())

	queue := add(flow{protocol: "SNS", produce: (*client).publishSNS, consume: receiveSQS}, "subscriber", other)
	sns := harness.DialSQS(t, node).SNS()
	must(t, sns.CreateTopic(queue))
	_, err := sns.Subscribe(queue, queue, "RawMessageDelivery", "true")
	must(t, err)
}

func sessionFlow(protocol string, open openSession) flow {
	return flow{
		protocol: protocol,
		produce:  func(c *client, queue string) { c.produce(open, queue) },
		consume:  func(c *client, queue string) { c.consume(open, queue) },
	}
}

// publishSNS publishes one message to the topic that has the name of its subscribed queue.
func (c *client) publishSNS(queue string) {
	conn, err := harness.NewSQSClient(c.chooseBroker("sqs"), callTimeout)
	if err != nil {
		return
	}
	defer conn.Conn.Close()
	for _, o := range c.newSends(queue, 1) {
		o.Outcome = history.OK
		if _, err := conn.SNS().Publish(queue, bodyOf(o)); err != nil {
			o.Outcome = history.Unknown
			c.load.noteError(c.protocol, err)
		}
		c.record(o)
	}
}

// noteError counts an error that a broker has sent. It ignores those of the network.
func (l *load) noteError(protocol string, err error) {
	if _, ok := errors.AsType[net.Error](err); ok {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors[fmt.Sprintf("%s: %.120s", protocol, err)]++
}

// awaitProgress waits until each flow has sent and delivered a few more messages.
func (fs *flows) awaitProgress() {
	l := fs.load
	l.t.Helper()
	since := l.recorder.Now()
	await(l.t, "every flow to make progress", func() error {
		_, delivered := fs.countSince(since)
		for _, f := range fs.all {
			if delivered[f.queue] < 3 {
				l.mu.Lock()
				defer l.mu.Unlock()
				return fmt.Errorf("%s is stuck; backlog %v, errors %v", f.queue, l.backlog, l.errors)
			}
		}
		return nil
	})
}

// countSince counts, by queue, the messages that were sent and confirmed after a time, and those of them that have been received.
func (fs *flows) countSince(since int64) (sent, delivered map[string]int) {
	ops := fs.load.recorder.All()
	received := map[string]bool{}
	for _, o := range ops {
		if o.Kind == history.Receive && o.Outcome == history.OK {
			received[o.ID] = true
		}
	}
	sent = map[string]int{}
	delivered = map[string]int{}
	for _, o := range ops {
		if o.Kind != history.Send || o.Outcome != history.OK || o.Call < since {
			continue
		}
		sent[o.Queue]++
		if received[o.ID] {
			delivered[o.Queue]++
		}
	}
	return sent, delivered
}

func (fs *flows) stopProducers() {
	fs.ending.Store(true)
	fs.producers.Wait()
}

// drain stops the producers, and waits until the consumers have taken all messages.
func (fs *flows) drain() {
	l := fs.load
	l.t.Helper()
	fs.stopProducers()
	c := l.newClient("SQS", 0)
	defer c.disconnect()
	for _, f := range fs.all {
		await(l.t, "the last messages of "+f.queue, func() error {
			if sent, delivered := fs.countSince(0); delivered[f.queue] < sent[f.queue] {
				return fmt.Errorf("%d of %d confirmed messages were delivered", delivered[f.queue], sent[f.queue])
			}
			if f.topic {
				return nil
			}
			return c.checkEmpty(f.queue)
		})
	}
}
