package durability

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// TestGracefulShutdown sends SIGTERM to a broker under load. The broker must exit promptly with code 0, respond to
// pending long polls and lose no acknowledged message.
func TestGracefulShutdown(t *testing.T) {
	r, data := harness.NewRand(t), t.TempDir()
	c := &crashLoad{
		t: t, checker: newSQSChecker(crashVisibility, fifoQueue),
		urls: make(map[string]string), next: make(map[groupKey]int), retry: make(map[groupKey]bool),
	}
	n := harness.StartNode(t, "--data", data)
	client := c.connect(n)
	empty := client.CreateQueue(t, "empty", nil)
	polls := harness.StartLongPolls(t, n, empty, 20)

	var stop atomic.Bool
	var load sync.WaitGroup
	for i := range crashProducers {
		r := rand.New(rand.NewPCG(r.Uint64(), 1))
		load.Go(func() { c.produceUntilShutdown(n.SQS, i, r, &stop) })
	}
	if err := harness.Eventually(harness.StartTimeout, func() (bool, error) { return c.acknowledged() > 200, nil }); err != nil {
		t.Fatalf("the producers made too little progress: %v", err)
	}
	began := time.Now()
	if code := n.Stop(); code != 0 {
		t.Errorf("exit code %d after SIGTERM, want 0\n%s", code, n.Log)
	}
	if took, limit := time.Since(began), harness.TimeLimit(10*time.Second); took > limit {
		t.Errorf("shutdown took %v, want at most %v", took, limit)
	} else {
		t.Logf("shutdown took %v", took)
	}
	stop.Store(true)
	load.Wait()
	for i, p := range polls {
		a, err := p.Conn.Read()
		if err != nil || a.Status != 200 || string(a.Body) != "{}" {
			t.Errorf("pending long poll %d: status %d, %q, %v; want 200 and {}", i, a.Status, a.Body, err)
		}
	}
	c.checker.restarted()

	n = harness.StartNode(t, "--data", data)
	c.drain(c.connect(n))
	t.Log(c.checker.totals())
	for _, v := range c.checker.finish() {
		t.Error(v)
	}
}

// produceUntilShutdown sends messages until a send fails. A rejected send is not a violation, because the broker
// rejects requests while it shuts down.
func (c *crashLoad) produceUntilShutdown(addr string, producer int, r *rand.Rand, stop *atomic.Bool) {
	client, err := harness.TryDialSQS(c.t, addr)
	if err != nil {
		c.checker.errorf("connect: %v", err)
		return
	}
	for number := 0; !stop.Load(); number++ {
		k := key{standardQueue, producer, number}
		if r.IntN(2) == 0 {
			k.queue, k.group = fifoQueue, producer
		}
		m := crashMessage(k)
		m.QueueUrl = c.urls[k.queue]
		c.checker.sending(k)
		out, err := client.Send(m)
		if err != nil {
			return
		}
		c.checker.sent(k, out.MessageId)
	}
}

// acknowledged returns the number of acknowledged sends.
func (c *crashLoad) acknowledged() int {
	c.checker.mu.Lock()
	defer c.checker.mu.Unlock()
	n := 0
	for _, e := range c.checker.entries {
		if e.acked {
			n++
		}
	}
	return n
}
