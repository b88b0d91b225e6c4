package limits

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

var (
	pushProtocols = []string{"mqtt", "stomp", "openwire", "amqp"}
	pushListeners = append([]string{
		"mqtt_tls", "stomp_tls", "openwire_tls", "amqp_tls", "mqtt_ws", "stomp_ws", "mqtt_ws_tls", "stomp_ws_tls",
	}, pushProtocols...)
)

// Workers spend ten seconds on each message, so the broker's writes block for minutes.
func TestSteadyWorkersStayConnected(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	steady := func(listeners []string, standby bool, duration time.Duration) mix {
		m := mix{memory: 1024, duration: duration}
		for _, l := range listeners {
			for _, auto := range []bool{false, true} {
				k := consumer{behavior: slow, listener: l, standby: standby, auto: auto, replies: auto, work: 10 * time.Second}
				m.flows = append(m.flows, flow{sizes: []int{4 << 10}, backlog: 1000, consumers: []consumer{k}})
			}
		}
		return m
	}
	t.Run("standby", steady(pushProtocols, true, 140*time.Second).run)
	t.Run("direct", steady(pushListeners, false, 80*time.Second).run)
}

// Paused workers fill the client budget, each with a different message.
func TestStalledWorkersGiveWay(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, l := range []string{"mqtt_ws", "stomp", "openwire_tls", "amqp"} {
		large := []int{3 << 20} // more than the kernel buffers
		steady := consumer{behavior: slow, listener: l, bytesPerSecond: 10 << 10}
		stalled := consumer{behavior: paused, listener: l, prefetch: 1}
		healthy := consumer{behavior: fast, listener: l}
		t.Run(l, mix{memory: 256, duration: 10 * time.Second, crowded: true, flows: []flow{
			{sizes: large, backlog: 1, consumers: []consumer{steady}},
			{sizes: large, backlog: 18, consumers: slices.Repeat([]consumer{stalled}, 18)},
			// The paced messages arrive after the paused workers have filled the budget, so this consumer must wait.
			{sizes: large, backlog: 5, paced: 2, consumers: []consumer{healthy}},
			{sizes: []int{120}, paced: 50, consumers: []consumer{healthy}},
		}}.run)
	}
}

func TestBatchConsumerBesideManyWorkers(t *testing.T) {
	tier.Slow(t)
	worker := consumer{behavior: slow, listener: "stomp", work: time.Second}
	mix{memory: 256, duration: 10 * time.Second, crowded: true, flows: []flow{
		{sizes: []int{20}, backlog: 308_000, consumers: slices.Repeat([]consumer{worker}, 280)},
		{sizes: []int{20}, paced: 1000, consumers: []consumer{{behavior: fast, listener: "stomp", batch: 100}}},
	}}.run(t)
}

// A frozen consumer's messages must go to the queue's other consumer. A slow reader that pings must stay connected.
func TestHeartBeatsWithFullBuffers(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	full := func(listeners []string, standby bool, size int) mix {
		m := mix{memory: 4096, duration: 4 * heartBeatInterval}
		for _, l := range listeners {
			for _, consumers := range [][]consumer{
				{{behavior: frozen, listener: l, standby: standby, heartBeats: true}, {behavior: fast, listener: "stomp"}},
				{{behavior: slow, listener: l, standby: standby, heartBeats: true, bytesPerSecond: 4 << 10}},
			} {
				m.flows = append(m.flows, flow{sizes: []int{size}, backlog: 2, consumers: consumers})
			}
		}
		return m
	}
	t.Run("direct", full(pushListeners, false, 2<<20).run)
	t.Run("standby", full(pushProtocols, true, 6<<20).run) // also fills the buffers between the nodes
}

// cameras publish images to viewers and to one fast recorder each, beside two unrelated queues.
type cameras struct {
	memory, topics, images, imageKiB int
	viewer                           consumer
	viewers                          int // per topic
	recorderQoS                      int
}

func slowViewers(count int, listener string, auto bool) cameras {
	viewer := consumer{behavior: slow, listener: listener, auto: auto, bytesPerSecond: 30 << 10}
	return cameras{memory: 256, topics: 1, images: 140, imageKiB: 500, viewer: viewer, viewers: count}
}

func sleepingViewer() cameras {
	viewer := consumer{behavior: paused, listener: "mqtt", auto: true}
	return cameras{memory: 256, topics: 1, images: 35, imageKiB: 2000, viewer: viewer, viewers: 1, recorderQoS: 1}
}

func (c cameras) over(duration time.Duration) mix {
	queue := func(listener string, small int) flow {
		sizes := append(slices.Repeat([]int{120}, small), 100<<10)
		return flow{sizes: sizes, paced: 100, consumers: []consumer{{behavior: fast, listener: listener}}}
	}
	recorder := consumer{behavior: fast, listener: "mqtt", auto: c.recorderQoS == 0}
	camera := flow{
		kind: topicKind, publisher: "mqtt", sizes: []int{c.imageKiB << 10}, paced: c.images,
		consumers: append(slices.Repeat([]consumer{c.viewer}, c.viewers), recorder),
	}
	flows := append(slices.Repeat([]flow{camera}, c.topics), queue("stomp", 9), queue("sqs", 4))
	return mix{memory: c.memory, duration: duration, flows: flows}
}

func TestSlowViewersDelayNobody(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	t.Run("six", slowViewers(6, "mqtt", true).over(8*time.Second).run)
	t.Run("sleeping", sleepingViewer().over(8*time.Second).run)
}

func TestSlowViewersAtFullSize(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	viewer := slowViewers(2, "mqtt", true).viewer
	persistent := slowViewers(30, "mqtt", false).viewer
	persistent.durable = true // such viewers read their own copies from disk
	for name, c := range map[string]cameras{
		"persistent":  {memory: 256, topics: 1, images: 20, imageKiB: 2000, viewer: persistent, viewers: 30, recorderQoS: 1},
		"four_topics": {memory: 1024, topics: 4, images: 70, imageKiB: 1000, viewer: viewer, viewers: 2},
		"hundred":     slowViewers(100, "mqtt", true),
		"qos1":        slowViewers(6, "mqtt", false),
		"stomp":       slowViewers(6, "stomp", true),
		"openwire":    slowViewers(6, "openwire", false),
		"amqp":        slowViewers(6, "amqp", false),
	} {
		t.Run(name, c.over(35*time.Second).run)
	}
}

// To repeat a mix, set LEASEMQ_SEED and run the first subtest with the same memory limit.
func TestConsumerMix(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	for memory, seeds := range map[int]int{256: harness.SoakOr(2, 20), 1024: harness.SoakOr(0, 5)} {
		for i := range seeds {
			t.Run(fmt.Sprintf("%dMiB/%02d", memory, i), func(t *testing.T) { randomMix(harness.NewRand(t), memory).run(t) })
		}
	}
}

func pick[T any](random *rand.Rand, choices ...T) T { return choices[random.IntN(len(choices))] }

// randomMix returns a mix whose in-memory backlogs exceed the client budget. The messages that are being written to slow
// consumers take only a part of it, so no fast consumer has a reason to wait.
func randomMix(random *rand.Rand, memory int) mix {
	budget := memory << 20 / 5
	scale := memory / 256
	m := mix{memory: memory, duration: time.Duration(6+4*scale) * time.Second}
	g := consumerSource{random: random, cluster: random.IntN(4) == 0, spareBytes: budget / 4}
	busyTopics := scale + random.IntN(2)
	for range busyTopics {
		size := pick(random, 64<<10, 200<<10, 500<<10, 1<<20, 2<<20)
		f := flow{kind: topicKind, sizes: []int{size}, paced: budget * 5 / 4 / busyTopics / size}
		viewer := g.next(f, pick(random, slow, paused))
		viewer.durable = false
		f.consumers = []consumer{viewer, g.next(f, fast)}
		m.flows = append(m.flows, f)
	}
	for i := range 8 {
		largest := pick(random, 100, 4<<10, 100<<10, 500<<10, 2<<20)
		f := flow{sizes: []int{largest, 100, 100 + random.IntN(largest/2), 100}, paced: min(40, 12<<20/largest)}
		if i%4 == 3 {
			f.kind = topicKind
		}
		f.consumers = []consumer{g.next(f, []behavior{fast, slow, paused, gone, fast}[i%5])}
		m.flows = append(m.flows, f)
	}
	for i := range m.flows {
		f := &m.flows[i]
		f.publisher = pick(random, pushListeners...)
		if f.kind == queueKind && random.IntN(3) > 0 {
			continue // its consumer has it to itself
		}
		for range 1 + random.IntN(4) {
			f.consumers = append(f.consumers, g.next(*f, pick(random, fast, slow, slow, paused, gone)))
		}
	}
	return m
}

// A consumerSource makes random consumers.
type consumerSource struct {
	random     *rand.Rand
	cluster    bool
	spareBytes int // each consumer that is not fast takes the size of its largest message; the rest are fast
}

func (g *consumerSource) next(f flow, b behavior) consumer {
	random := g.random
	largest := slices.Max(f.sizes)
	if largest > g.spareBytes {
		b = fast
	}
	if b != fast {
		g.spareBytes -= largest
	}
	k := consumer{behavior: b, listener: pick(random, pick(random, pushProtocols...), pick(random, pushListeners...))}
	k.standby = g.cluster && random.IntN(2) == 0
	if b == slow && random.IntN(2) == 0 {
		k.work = pick(random, 500*time.Millisecond, 2*time.Second)
	} else if b == slow {
		k.bytesPerSecond = pick(random, 10<<10, 30<<10, 300<<10)
	}
	polls := b == fast || b == slow
	if polls && f.kind == queueKind && largest < 1<<20 && random.IntN(4) == 0 {
		k.listener = pick(random, "sqs", "sqs_tls")
		return k
	}
	k.auto = k.protocol() != "openwire" && random.IntN(3) == 0
	qos0 := k.auto && k.protocol() == "mqtt" // never stored
	k.durable = f.kind == topicKind && !qos0 && random.IntN(3) == 0
	if !k.auto {
		k.prefetch = pick(random, 0, 0, 1, 10, 100)
	}
	if b == fast && !k.auto && random.IntN(2) == 0 { // a batch must fit the prefetch, which also limits bytes
		k.batch = min(pick(random, 5, 50), cmp.Or(k.prefetch, 10), 2<<20/largest)
	}
	return k
}
