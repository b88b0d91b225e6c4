package main

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"net/url"
	"strconv"
	"time"

	"github.com/mochi-mqtt/server/v2/packets"

	"github.com/leasemq/broker/frontends/mqtt/wire"
)

const (
	growthBodyBytes = 200
	// maxStall is how long a send to an unrelated queue may take during a broadcast.
	maxStall = time.Second
)

// growthRows returns the rows of the "growth" command. Those that wait come first, so that the others run meanwhile.
func growthRows() []growthRow {
	const diskTarget = "Twice the live data plus 64 MiB"
	atMostTriples := func(small, large float64) bool { return large <= 3*small }
	bothAtMostTwo := func(small, large float64) bool { return max(small, large) <= 2 }
	return []growthRow{
		{
			name: "disk-waiting", title: "MiB of traffic that passes a few waiting messages", sizes: [2]int{60, 600},
			measure: (*trial).diskWithWaitingMessages, unit: "Tables (MiB)", target: diskTarget,
		},
		{
			name: "disk-drained", title: "MiB of backlog, drained", sizes: [2]int{40, 400},
			measure: (*trial).diskAfterDrain, unit: "Tables (MiB)", target: diskTarget,
		},
		{
			name: "expiry", title: "Message groups that expire", sizes: [2]int{1000, 100_000},
			measure: (*trial).expiry, unit: "CPU per message (µs)", target: "Ratio at most 3", met: atMostTriples,
		},
		{
			name: "fifo", title: "FIFO backlog with one group per message", sizes: [2]int{30_000, 3_000_000},
			measure: (*trial).fifoBacklog, unit: "CPU per send (µs)", target: "All stored",
		},
		{
			name:    "sessions",
			title:   "Offline MQTT sessions on one topic, with broadcasts",
			sizes:   [2]int{1000, 100_000},
			measure: (*trial).offlineSessions,
			unit:    "CPU per copy (µs)",
			target:  "All stored; other queues respond within 1 s",
		},
		{
			name: "tls", title: "Devices connected with TLS", sizes: [2]int{1200, 12_000},
			measure: (*trial).tlsDevices, unit: "CPU per device (µs)", target: "All stay connected",
		},
		{
			name:    "retained",
			title:   "Retained messages, searched for `site/+/DEVICE/state`",
			sizes:   [2]int{2000, 200_000},
			measure: (*trial).retainedLookup,
			unit:    "CPU per subscription (µs)",
			target:  "Ratio at most 3",
			met:     atMostTriples,
		},
		{
			name: "login", title: "Devices with their own generated passwords", sizes: [2]int{50, 200},
			measure: (*trial).firstLogin,
			unit:    "CPU, first login ÷ cached login",
			target:  "Both at most 2",
			met:     bothAtMostTwo,
		},
		{
			name: "sns-fanout", title: "Queues that get a 16 KiB SNS message", sizes: [2]int{500, 5000},
			measure: (*trial).snsFanout, unit: "CPU per copy (µs)", target: "All delivered",
		},
		{
			name: "sns-envelope", title: "SNS messages to one queue", sizes: [2]int{1000, 10_000},
			measure: (*trial).snsEnvelope,
			unit:    "CPU, envelope ÷ raw delivery",
			target:  "Both at most 2",
			met:     bothAtMostTwo,
		},
	}
}

func randomText(size int) []byte { return newBodyPool(1, size, true).append(nil, stamp{}) }

// aroundRestart calls measure before and after a restart, and returns the mean.
func (t *trial) aroundRestart(ctx context.Context, measure func() (float64, error)) (float64, error) {
	before, err := measure()
	if err != nil {
		return 0, err
	}
	if err := t.broker.restart(ctx); err != nil {
		return 0, err
	}
	after, err := measure()
	if err != nil {
		return 0, err
	}
	return (before + after) / 2, nil
}

// diskWithWaitingMessages publishes 1,000 bytes to four offline sessions for every 3 MiB that four others consume.
func (t *trial) diskWithWaitingMessages(ctx context.Context) (float64, error) {
	const (
		sessions = 4
		traffic  = "mqtt --publishers 1 --subscribers 4 --topics 1 --prefix events --size 65536 --count 48 --seed "
	)
	b := t.broker
	rounds := max(1, t.size/3)
	waiting := wire.Outgoing{Topic: []byte("config"), Payload: randomText(1000)}
	if err := b.mqtt("mqtt").createSessions(ctx, sessions, "config"); err != nil {
		return 0, err
	}
	err := b.mqtt("mqtt").visit(ctx, 0, false, func(c *mqttConn) error {
		for i := range rounds {
			if _, err := b.load(ctx, traffic+strconv.Itoa(i), time.Second); err != nil {
				return err
			}
			if err := c.publish(waiting); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return 0, err
	}
	tables, err := t.awaitDiskSpace(ctx, sessions*rounds*len(waiting.Payload))
	for i := 0; i < sessions && err == nil; i++ {
		err = b.mqtt("mqtt").visit(ctx, i, true, func(c *mqttConn) error { return c.receive(rounds, waiting.Payload) })
	}
	return tables, err
}

func (t *trial) diskAfterDrain(ctx context.Context) (float64, error) {
	line := fmt.Sprint("sqs --senders 4 --receivers 4 --queues 1 --batch 10 --size 16384 --backlog --count ", t.size*64)
	if _, err := t.broker.load(ctx, line, time.Second); err != nil {
		return 0, err
	}
	return t.awaitDiskSpace(ctx, 0)
}

// awaitDiskSpace passes one message a second through another queue until the tables are small enough, and repeats that
// after a restart. It returns their final size in MiB, rounded up.
func (t *trial) awaitDiskSpace(ctx context.Context, liveBytes int) (float64, error) {
	b := t.broker
	if err := b.aws().createQueue(ctx, "other"); err != nil {
		return 0, err
	}
	var tables int64
	var waited time.Duration // Excludes the time spent waiting for other trials.
	_, err := t.aroundRestart(ctx, func() (float64, error) {
		client := b.aws()
		start := time.Now().Add(-waited)
		return 0, t.await(ctx, start.Add(t.growth.patience), time.Second, func() (_ bool, err error) {
			if err := client.call(ctx, "other", "SendMessage", sqsRequest{MessageBody: "tick"}); err != nil {
				return false, err
			}
			tables, err = b.tableBytes()
			waited = time.Since(start)
			if err != nil {
				return false, err
			}
			return tables <= int64(2*liveBytes+64<<20), client.consume(ctx, "other", 1, "tick")
		})
	})
	t.note = fmt.Sprintf("after %.0f s", waited.Seconds())
	return math.Ceil(float64(tables) / (1 << 20)), err
}

// expiry lets the retention of an unread backlog end after a restart. It counts CPU time only from the last poll that
// found the backlog complete, because the cost of the idle minute before it would make the small trial look expensive.
func (t *trial) expiry(ctx context.Context) (cost float64, err error) {
	const queue = "unread"
	b := t.broker
	if err := b.aws().sendGroups(ctx, queue, 0, t.size); err != nil {
		return 0, err
	}
	if err := b.restart(ctx); err != nil {
		return 0, err
	}
	retention := sqsRequest{Attributes: map[string]string{"MessageRetentionPeriod": "60"}}
	if err := b.aws().call(ctx, queue, "SetQueueAttributes", retention); err != nil {
		return 0, err
	}
	var start float64
	err = t.await(ctx, time.Now().Add(t.growth.patience), 100*time.Millisecond, func() (bool, error) {
		before, beforeErr := b.cpu()
		left, err := b.messages(ctx, queue)
		after, afterErr := b.cpu()
		if err := cmp.Or(err, beforeErr, afterErr); err != nil {
			return false, err
		}
		if left == t.size {
			start = before
		} else {
			cost = (after - start) / float64(t.size-left)
		}
		return left == 0, nil
	})
	return cost, err
}

// fifoBacklog fills a queue. After a restart, the queue must accept new groups, deliver messages and count them correctly.
func (t *trial) fifoBacklog(ctx context.Context) (float64, error) {
	const queue = "orders.fifo"
	b := t.broker
	sample := min(t.size, 5000)
	cost, err := b.cost(t.size, func() error { return b.aws().sendGroups(ctx, queue, 0, t.size) })
	if err != nil {
		return 0, err
	}
	if err := b.restart(ctx); err != nil {
		return cost, err
	}
	if err := b.aws().sendGroups(ctx, queue, t.size, sample); err != nil {
		return cost, err
	}
	if err := b.aws().consume(ctx, queue, sample, ""); err != nil {
		return cost, err
	}
	return cost, b.expectMessages(ctx, queue, t.size)
}

// offlineSessions broadcasts twice before and twice after a restart. Every hundredth session then collects its copies.
func (t *trial) offlineSessions(ctx context.Context) (float64, error) {
	b := t.broker
	if err := b.aws().createQueue(ctx, "other"); err != nil {
		return 0, err
	}
	if err := b.mqtt("mqtt").createSessions(ctx, t.size, "all"); err != nil {
		return 0, err
	}
	m := wire.Outgoing{Topic: []byte("all"), Payload: randomText(growthBodyBytes)}
	var stall time.Duration
	broadcast := func() error {
		published := make(chan error, 1)
		go func() {
			published <- b.mqtt("mqtt").visit(ctx, 0, false, func(c *mqttConn) error {
				if err := c.publish(m); err != nil {
					return err
				}
				return c.publish(m)
			})
		}()
		for client := b.aws(); ; {
			start := time.Now()
			if err := client.call(ctx, "other", "SendMessage", sqsRequest{MessageBody: "tick"}); err != nil {
				return cmp.Or(<-published, err)
			}
			stall = max(stall, time.Since(start))
			select {
			case err := <-published:
				return err
			case <-time.After(50 * time.Millisecond):
			}
		}
	}
	cost, err := t.aroundRestart(ctx, func() (float64, error) { return b.cost(2*t.size, broadcast) })
	if err != nil {
		return 0, fmt.Errorf("broadcast: %w", err)
	}
	if stall > maxStall {
		return cost, fmt.Errorf("a send to another queue took %d ms during a broadcast", stall.Milliseconds())
	}
	t.note = fmt.Sprintf("within %d ms", stall.Milliseconds()+1)
	return cost, inBatches(ctx, t.size, 100, func(_, _, to int) error {
		return b.mqtt("mqtt").visit(ctx, to-1, true, func(c *mqttConn) error { return c.receive(4, m.Payload) })
	})
}

// tlsDevices connects devices with a persistent session and a subscription each. All must then respond to a ping.
func (t *trial) tlsDevices(ctx context.Context) (float64, error) {
	return t.aroundRestart(ctx, func() (float64, error) {
		ctx, closeConnections := context.WithCancel(ctx)
		defer closeConnections()
		d := t.broker.mqtt("mqtt_tls")
		conns := make([]*mqttConn, t.size)
		cost, err := t.broker.cost(t.size, func() error {
			return inBatches(ctx, t.size, 1, func(_, i, _ int) (err error) {
				if conns[i], err = d.dial(ctx, "device", i, true); err != nil {
					return err
				}
				return conns[i].subscribe(fmt.Sprint("commands/", i))
			})
		})
		if err != nil {
			return 0, err
		}
		return cost, inBatches(ctx, t.size, 1, func(_, i, _ int) error {
			c := conns[i]
			c.replies = append(c.replies, c.heartbeat...)
			return c.expect(packets.Pingresp)
		})
	})
}

// retainedLookup subscribes to filters that match one message each. It takes the median of several rounds, so that a
// compaction in the background does not count.
func (t *trial) retainedLookup(ctx context.Context) (float64, error) {
	const rounds, lookups = 9, 10
	b := t.broker
	bodies := newBodyPool(1, growthBodyBytes, false)
	state := func(device int) []byte { return bodies.append(nil, stamp{seq: int64(device)}) }
	err := inBatches(ctx, t.size, 500, func(client, from, to int) error {
		var batch []wire.Outgoing
		for i := from; i < to; i++ {
			batch = append(batch, wire.Outgoing{
				Topic:   fmt.Appendf(nil, "site/%d/device-%d/state", i%10, i),
				Payload: state(i),
				Retain:  true,
			})
		}
		return b.mqtt("mqtt").visit(ctx, client, false, func(c *mqttConn) error { return c.publish(batch...) })
	})
	if err != nil {
		return 0, err
	}
	lookUp := func(c *mqttConn, round int) error {
		for i := range lookups {
			device := (i*rounds + round) * t.size / (rounds * lookups)
			if err := c.subscribe(fmt.Sprintf("site/+/device-%d/state", device)); err != nil {
				return err
			}
			if err := c.receive(1, state(device)); err != nil {
				return err
			}
		}
		return nil
	}
	return t.aroundRestart(ctx, func() (_ float64, err error) {
		costs := make([]float64, rounds)
		for round := 0; round < rounds && err == nil; round++ {
			err = b.mqtt("mqtt").visit(ctx, 0, false, func(c *mqttConn) (err error) {
				costs[round], err = b.cost(lookups, func() error { return lookUp(c, round) })
				return err
			})
		}
		return median(costs), err
	})
}

// firstLogin logs each device in twice after a restart. Like a promoted standby, the new process has verified no password.
func (t *trial) firstLogin(ctx context.Context) (_ float64, err error) {
	b := t.broker
	passwords := make([]string, t.size)
	for i := range passwords {
		if passwords[i], err = b.addUser(ctx, fmt.Sprint("device", i)); err != nil {
			return 0, err
		}
	}
	if err := b.restart(ctx); err != nil {
		return 0, err
	}
	logIn := func() (err error) {
		d := b.mqtt("mqtt")
		for i := 0; i < t.size && err == nil; i++ {
			d.username = fmt.Sprint("device", i)
			d.password = passwords[i]
			err = d.visit(ctx, i, false, func(*mqttConn) error { return nil })
		}
		return err
	}
	first, firstErr := b.cost(t.size, logIn)
	cached, err := b.cost(t.size, logIn)
	return first / cached, cmp.Or(firstErr, err)
}

// snsFanout publishes before and after a restart. Every queue must deliver both messages.
func (t *trial) snsFanout(ctx context.Context) (float64, error) {
	const topic = "fanout"
	b := t.broker
	body := string(randomText(16 << 10))
	if err := b.aws().createTopic(ctx, topic, t.size, false); err != nil {
		return 0, err
	}
	publish := func() error {
		return b.aws().sns(ctx, "Publish", url.Values{"TopicArn": {arn("sns", topic)}, "Message": {body}})
	}
	cost, err := t.aroundRestart(ctx, func() (float64, error) { return b.cost(t.size, publish) })
	if err != nil {
		return 0, err
	}
	client := b.aws()
	return cost, inBatches(ctx, t.size, 1, func(_, i, _ int) error {
		return client.consume(ctx, topic+strconv.Itoa(i), 2, body)
	})
}

// snsEnvelope publishes batches of 10 to a subscription with raw delivery, and then to one without.
func (t *trial) snsEnvelope(ctx context.Context) (float64, error) {
	b := t.broker
	client := t.broker.aws()
	bodies := newBodyPool(1, growthBodyBytes, true)
	measure := func(topic string, raw bool) (float64, error) {
		if err := client.createTopic(ctx, topic, 1, raw); err != nil {
			return 0, err
		}
		cost, err := b.cost(t.size, func() (err error) {
			for from := 0; from < t.size && err == nil; from += 10 {
				form := url.Values{"TopicArn": {arn("sns", topic)}}
				for i := range min(10, t.size-from) {
					member := fmt.Sprint("PublishBatchRequestEntries.member.", i+1)
					form.Set(member+".Id", strconv.Itoa(i))
					form.Set(member+".Message", string(bodies.append(nil, stamp{seq: int64(from + i)})))
				}
				err = client.sns(ctx, "PublishBatch", form)
			}
			return err
		})
		if err != nil {
			return cost, err
		}
		return cost, b.expectMessages(ctx, topic+"0", t.size)
	}
	raw, rawErr := measure("raw", true)
	envelope, err := measure("envelope", false)
	return envelope / raw, cmp.Or(rawErr, err)
}
