package flow

import (
	"fmt"
	"hash/maphash"
	"math"
	"testing"

	"github.com/leasemq/broker/core/inspect"
)

// A load returns the number of messages in a second.
type load func(second int64) int64

// bursts returns a load of n messages per second during the first seconds of each period.
func bursts(n, seconds, period int64) load {
	return func(s int64) int64 {
		if s%period < seconds {
			return n
		}
		return 0
	}
}

func steady(n int64) load { return bursts(n, 1, 1) }

// scenario describes the traffic of a queue. A nil load is zero.
type scenario struct {
	backlog         int64
	in, out, failed load
	kind            Failure
}

// run calls check after each second of five minutes, for each alignment of the traffic with the buckets.
func (c scenario) run(check func(second int64, f inspect.Flow)) {
	const start = 1_000_000
	for offset := range int64(10) {
		w, messages := NewWindow(start-offset*1000, c.backlog), c.backlog
		for s := range int64(300) {
			now := start + s*1000
			w.Advance(now, messages)
			if c.in != nil {
				w.Publish(nil, uint32(c.in(s)))
				messages += c.in(s)
			}
			for i := int64(0); c.out != nil && i < c.out(s) && messages > 0; i++ {
				w.Advance(now, messages)
				w.Acknowledge()
				messages--
			}
			for i := int64(0); c.failed != nil && i < c.failed(s); i++ {
				w.Fail(c.kind, nil)
			}
			w.Advance(now+999, messages)
			check(s, w.Flow())
		}
	}
}

func TestHealthyTrafficRaisesNoAlarm(t *testing.T) {
	for name, c := range map[string]scenario{
		"level backlog":       {backlog: 5000, in: steady(100), out: steady(100)},
		"one burst":           {in: bursts(1000, 15, 1000), out: steady(10)},
		"burst, no consumer":  {in: bursts(1000, 15, 1000)},
		"frequent bursts":     {in: bursts(600, 1, 7), out: steady(100)},
		"a burst each 25 s":   {in: bursts(500, 4, 25), out: steady(100)},
		"a burst each minute": {in: bursts(500, 10, 60), out: steady(100)},
		"batch consumer":      {in: steady(10), out: bursts(1000, 1, 15)},
		"rare failures":       {in: steady(100), out: steady(100), failed: steady(5), kind: Rejected},
		"one crash":           {backlog: 1000, failed: bursts(1000, 1, 1000)},
		"returned prefetch":   {backlog: 1000, out: steady(1), failed: steady(100), kind: Returned},
	} {
		t.Run(name, func(t *testing.T) {
			c.run(func(s int64, f inspect.Flow) {
				if f.Growth > 0 || f.Failures.Total() > 0 {
					t.Fatalf("second %d: %+v", s, f)
				}
			})
		})
	}
}

func TestTrendsAreReportedWithoutGaps(t *testing.T) {
	growth := func(want, tolerance float64) func(inspect.Flow) bool {
		return func(f inspect.Flow) bool { return math.Abs(f.Growth-want) <= tolerance }
	}
	failing := func(f inspect.Flow) bool { return f.Failures.Total() > 0 }
	for name, c := range map[string]struct {
		scenario
		from int64
		want func(inspect.Flow) bool
	}{
		"slow consumer":   {scenario{in: steady(10), out: steady(1)}, 50, growth(9, 0.1)},
		"growing batches": {scenario{in: bursts(200, 1, 20), out: steady(1)}, 100, growth(9, 3)},
		"draining":        {scenario{backlog: 9000, in: steady(5), out: steady(25)}, 20, growth(-20, 7)},
		"after a burst":   {scenario{in: bursts(9000, 1, 1000), out: steady(20)}, 15, growth(-20, 0.1)},
		"half rejected":   {scenario{backlog: 9000, out: steady(5), failed: steady(5), kind: Rejected}, 2, failing},
		"long timeout":    {scenario{backlog: 20, failed: bursts(20, 1, 120)}, 120, failing},
		"crash loop":      {scenario{backlog: 1, failed: bursts(1, 1, 5), kind: Returned}, 20, failing},
		"recovered":       {scenario{backlog: 9000, out: steady(5), failed: bursts(50, 20, 1000)}, 70, func(f inspect.Flow) bool { return !failing(f) }},
	} {
		t.Run(name, func(t *testing.T) {
			c.run(func(s int64, f inspect.Flow) {
				if s >= c.from && !c.want(f) {
					t.Fatalf("second %d: %+v", s, f)
				}
			})
		})
	}
}

func producerAt(seed maphash.Seed, host string, connection int) *Producer {
	return NewProducer(seed, inspect.Producer{Client: inspect.Client{Connection: uint64(connection), Remote: fmt.Sprint(host, ":", connection)}})
}

func TestLargestProducersAmongThousands(t *testing.T) {
	w, seed := NewWindow(0, 0), maphash.MakeSeed()
	for i := range 10_000 {
		w.Advance(int64(i)*10, 0)
		w.Publish(producerAt(seed, fmt.Sprint("device", i), i), 1)
		w.Publish(producerAt(seed, "reconnects", i), 1)
		w.Publish(producerAt(seed, "floods", 7), 2)
	}
	p := w.Producers()
	if len(p) != 2 || p[0].Client.Remote != "floods:7" || math.Round(p[0].Rate) != 200 || p[1].Client != (inspect.Client{Remote: "reconnects"}) {
		t.Errorf("got %+v", p)
	}
	w.Advance(200_000, 0)
	if len(w.hosts)+len(w.connections) > 0 {
		t.Error("an idle window keeps its producers")
	}
}

// messageCycle returns a function that counts the publish and acknowledgement of one message.
func messageCycle(producers int) func() {
	w, seed, i := NewWindow(0, 0), maphash.MakeSeed(), 0
	all := make([]*Producer, producers)
	for n := range all {
		all[n] = producerAt(seed, fmt.Sprint("host", n), n)
	}
	return func() {
		i++
		w.Advance(int64(i), 0)
		w.Publish(all[i%producers], 1)
		w.Advance(int64(i), 1)
		w.Acknowledge()
	}
}

func TestCountingDoesNotAllocate(t *testing.T) {
	cycle := messageCycle(1000)
	if n := testing.AllocsPerRun(3, func() {
		for range 2 * maxBuckets * bucketMS {
			cycle()
		}
	}); n > 0 {
		t.Errorf("got %v allocations", n)
	}
}

func BenchmarkMessage(b *testing.B) {
	for _, producers := range []int{1, 1000} {
		b.Run(fmt.Sprint("producers=", producers), func(b *testing.B) {
			cycle := messageCycle(producers)
			for b.Loop() {
				cycle()
			}
		})
	}
}
