package limits

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

const (
	sendInterval = 5 * time.Millisecond // between the victim's sends on each protocol
	// The victim's latency is measured until the attacker has been through all its steps, within these bounds.
	minWindow = 1500 * time.Millisecond
	maxWindow = 4 * time.Second
	// loadVariable holds a load, in JSON, for TestGenerateLoad.
	loadVariable = "LEASEMQ_ABUSE_LOAD"
)

// BenchmarkAbuse compares the victim's p99 send latency during each attack with that beside a well-behaved neighbor.
// The ratio should be at most 10. The most privileged user of the attack runs it on all its listeners at once, and
// keeps trying when it is refused. The neighbor is equally busy: it has as many clients, which send to a queue without
// a pause, and its messages are as large as the attacker's writes.
//
// Attacker and neighbor run in another process, with one thread and a low priority, so that they take little
// processor time from the broker and the victim. Use an idle machine, and -benchtime 3x for steadier results:
//
//	go test -run '^$' -bench Abuse -timeout 30m ./e2e/limits
func BenchmarkAbuse(b *testing.B) {
	in := install(b)
	for _, a := range attacks() {
		b.Run(a.name, func(b *testing.B) {
			var attacked, ordinary []time.Duration
			options := brokerOptions{memory: 256, quotas: true, setup: a.setup}
			for b.Loop() {
				latencies, busy := measureUnder(b, in, options, load{Attack: a.name})
				attacked = append(attacked, latencies...)
				latencies, _ = measureUnder(b, in, options, busy)
				ordinary = append(ordinary, latencies...)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(p99(attacked), "attack-p99-ms")
			b.ReportMetric(p99(ordinary), "neighbor-p99-ms")
			b.ReportMetric(p99(attacked)/p99(ordinary), "ratio")
		})
	}
}

func p99(latencies []time.Duration) float64 {
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100].Seconds() * 1000
}

// A load tells the load generator what to do.
type load struct {
	Addresses map[string]string
	Attack    string
	// If MessageBytes is not 0, the generator runs the attack's well-behaved neighbor.
	MessageBytes int
}

// measureUnder starts a broker and returns the victim's send latencies under a load. It also returns the load of a
// neighbor that is equally busy.
func measureUnder(b *testing.B, in installation, options brokerOptions, l load) ([]time.Duration, load) {
	broker := in.start(b, options)
	defer broker.stop()
	bob := newBystander(broker)
	defer bob.hangUp()
	for _, on := range bob.listeners {
		must(b, bob.produce(on))
	}
	l.Addresses = broker.Listeners
	encoded, err := json.Marshal(l)
	must(b, err)
	generator := exec.CommandContext(b.Context(), "nice", "-n", "10", os.Args[0], "-test.run", "^TestGenerateLoad$")
	generator.Env, generator.Stderr = append(os.Environ(), "GOMAXPROCS=1", loadVariable+"="+string(encoded)), os.Stderr
	stdout, err := generator.StdoutPipe()
	must(b, err)
	must(b, generator.Start())
	defer func() { _, _ = generator.Process.Kill(), generator.Wait() }()
	lines := bufio.NewScanner(stdout)
	lines.Scan()
	if lines.Text() != "started" {
		rest, _ := io.ReadAll(stdout)
		b.Fatalf("the load generator failed: %s\n%s", lines.Text(), rest)
	}
	ctx, stop := context.WithCancel(b.Context())
	var senders sync.WaitGroup
	latencies, errs := make([][]time.Duration, len(bob.listeners)), make([]error, len(bob.listeners))
	for i, on := range bob.listeners {
		senders.Go(func() { latencies[i], errs[i] = measureSends(ctx, bob.producers[on.name], on.driver) })
	}
	lines.Scan()
	_, err = fmt.Sscanf(lines.Text(), "%d bytes per write", &l.MessageBytes)
	stop()
	senders.Wait()
	must(b, errors.Join(append(errs, err)...))
	return slices.Concat(latencies...), l
}

// measureSends sends at a fixed rate until ctx is done. A slow send also counts for the sends that it has held up.
func measureSends(ctx context.Context, c client, d driver) (latencies []time.Duration, err error) {
	messages := victimMessages(d, 1000)
	for i := 0; ctx.Err() == nil; i++ {
		began := time.Now()
		c.send(messages[i%len(messages)])
		if c.sync() != nil {
			return nil, fmt.Errorf("the victim cannot send on %s: %w", d.name, c.sync())
		}
		took := time.Since(began)
		for late := took; late > 0; late -= sendInterval {
			latencies = append(latencies, late)
		}
		time.Sleep(sendInterval - took)
	}
	return latencies, nil
}

// TestGenerateLoad is the load generator of BenchmarkAbuse, which starts it as a process.
func TestGenerateLoad(t *testing.T) {
	var l load
	if json.Unmarshal([]byte(os.Getenv(loadVariable)), &l) != nil {
		t.Skip("only BenchmarkAbuse runs this test")
	}
	all := attacks()
	a := all[slices.IndexFunc(all, func(a attack) bool { return a.name == l.Attack })]
	cells := a.cells(true)
	c := cells[len(cells)-1]
	var finished atomic.Bool // whether the attacker has been through all its steps
	if l.MessageBytes > 0 {
		if last := c.steps[len(c.steps)-1]; last.byVictim != "" { // the victim's own traffic belongs in both runs
			go func() {
				for {
					takeVictimStep(t.Context(), l.Addresses, last, 0)
				}
			}()
		}
		c = neighbor(c, l.MessageBytes)
		finished.Store(true)
	}
	for ; c.steps[0].byVictim != ""; c.steps = c.steps[1:] {
		must(t, takeVictimStep(t.Context(), l.Addresses, c.steps[0], 0).refusal)
	}
	fmt.Println("started")
	attacker := newActor(l.Addresses, c.user)
	go func() { // ends with the process
		for {
			for _, s := range c.steps {
				if s.byVictim != "" {
					takeVictimStep(t.Context(), l.Addresses, s, 0)
				} else if o := attacker.repeat(t.Context(), s, c.listeners...); errors.Is(o.refusal, errNoSocket) {
					attacker.hangUp()
				}
			}
			finished.Store(true)
			attacker.run = newRun()
		}
	}()
	for began := time.Now(); time.Since(began) < minWindow || !finished.Load() && time.Since(began) < maxWindow; {
		time.Sleep(50 * time.Millisecond)
	}
	size := attacker.sent.bytes.Load() / max(attacker.sent.writes.Load(), 1)
	fmt.Println(min(max(size, 100), 1_000_000), "bytes per write")
	time.Sleep(hangTimeout) // the load continues until the victim's last send has returned
}

// neighbor returns a well-behaved load with as many clients as the attack in c.
func neighbor(c cell, messageBytes int) cell {
	body, clients := noise(messageBytes), 0
	for _, s := range c.steps {
		clients = max(clients, s.clients)
	}
	send := step{clients: clients, perConn: 1 << 30, do: func(c client, t turn) { c.send(message{to: t.queue("q"), body: body}) }}
	ordinary := cell{attack: attack{steps: []step{send}}, user: writer}
	for _, l := range c.listeners {
		ordinary.listeners = append(ordinary.listeners, listenerNamed(cmp.Or(l.driver.name, "stomp")))
	}
	return ordinary
}
