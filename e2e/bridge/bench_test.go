package bridge

import (
	"bufio"
	"fmt"
	"math/rand/v2"
	"net"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/frontends/amqp/amqptest"
	"github.com/leasemq/broker/frontends/amqp/wire"
	"github.com/leasemq/broker/frontends/bridge"
)

// Run the benchmarks on an idle machine, with: go test -run '^$' -bench . -benchtime 1x ./e2e/bridge

const (
	benchmarkWindow    = 100
	benchmarkBodyBytes = 256
	loadWindow         = 500 // for filling a queue; the broker always grants this much credit
)

// batchingConn delays writes until the next read, so that a direct producer makes as few system calls as a link.
type batchingConn struct {
	net.Conn
	w *bufio.Writer
}

func (c batchingConn) Write(p []byte) (int, error) { return c.w.Write(p) }

func (c batchingConn) Read(p []byte) (int, error) {
	if err := c.w.Flush(); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

// produce sends n durable messages over AMQP, of which at most window are unconfirmed. It returns the time that took.
func produce(b *testing.B, addr, queue string, n, window int) time.Duration {
	conn, err := net.Dial("tcp", addr)
	must(b, err)
	defer conn.Close()
	c, err := amqptest.Connect(batchingConn{conn, bufio.NewWriterSize(conn, 256<<10)}, amqptest.Options{})
	must(b, err)
	link, err := c.Attach(amqptest.Sender(queue))
	must(b, err)
	text := harness.RandomText(rand.New(rand.NewPCG(1, 1)), 1<<20)
	began := time.Now()
	for sent, confirmed, granted := 0, 0, 0; confirmed < n; {
		for ; sent < min(n, confirmed+window, granted); sent++ {
			body := text[sent*benchmarkBodyBytes%len(text):][:benchmarkBodyBytes]
			if _, err := c.Transfer(wire.Transfer{Handle: link.Handle}, amqptest.Text(body)); err != nil {
				b.Fatal(err)
			}
		}
		f, err := c.Next(waitTimeout, func(wire.Frame) bool { return true })
		if err != nil {
			b.Fatal(err)
		}
		switch body := f.Body.(type) {
		case *wire.Flow:
			granted = max(granted, int(body.DeliveryCount.N+body.Credit.N))
		case *wire.Disposition:
			confirmed += int(body.Last.Or(body.First)-body.First) + 1
			if body.State.Outcome != wire.TypeAccepted {
				b.Fatalf("the broker refused a message: %+v", body.State)
			}
		}
	}
	return time.Since(began)
}

// benchmarkLink measures the rates at which a link and a direct producer deliver n messages to the same broker.
func benchmarkLink(b *testing.B, direction string, roundTrip time.Duration, n int) (link, direct float64) {
	const queues = "queues: {linked: {}, direct: {}}\n"
	reach := func(s *site) string {
		if roundTrip == 0 {
			return s.addrs["amqp"]
		}
		return delayProxy(b, s.addrs["amqp"], roundTrip)
	}
	remote := newSite(b).start(queues)
	local := newSite(b).start(queues+"bridge: {site: eu, remotes: [{name: us, urls: [%q], links: [{name: l, direction: %s, queue: linked, window: %d}]}]}",
		remoteURL("amqp", reach(remote)), direction, benchmarkWindow)
	local.awaitLinks(bridge.StateIdle)
	source, target := local, remote
	if direction == "in" {
		source, target = remote, local
	}
	var linkTime, directTime time.Duration
	total := 0
	for b.Loop() {
		total += n
		must(b, source.call("POST /api/v1/queues/linked/pause", nil, nil))
		produce(b, source.addrs["amqp"], "linked", n, loadWindow)
		directTime += produce(b, reach(target), "direct", n, benchmarkWindow)
		began := time.Now()
		must(b, source.call("POST /api/v1/queues/linked/resume", nil, nil))
		target.awaitMessages("linked", total)
		linkTime += time.Since(began)
	}
	link, direct = float64(total)/linkTime.Seconds(), float64(total)/directTime.Seconds()
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(link, "link-msg/s")
	b.ReportMetric(direct, "direct-msg/s")
	return link, direct
}

// BenchmarkLink compares a link with a direct producer that has the same window. The goal is a ratio of 0.5.
func BenchmarkLink(b *testing.B) {
	for _, direction := range []string{"out", "in"} {
		b.Run(direction, func(b *testing.B) {
			link, direct := benchmarkLink(b, direction, 0, 100_000)
			b.ReportMetric(link/direct, "link/direct")
		})
	}
}

// BenchmarkDelayedLink compares a link with its limit of one window per round trip. The goal is a ratio of 0.8.
func BenchmarkDelayedLink(b *testing.B) {
	const roundTrip = 50 * time.Millisecond
	for _, direction := range []string{"out", "in"} {
		b.Run(direction, func(b *testing.B) {
			link, _ := benchmarkLink(b, direction, roundTrip, 10_000)
			b.ReportMetric(link/(benchmarkWindow/roundTrip.Seconds()), "link/limit")
		})
	}
}

// BenchmarkFIFOLink compares an outgoing and an incoming link that drain FIFO queues with interleaved groups at the same
// time, across a long round trip. The goal is a ratio of 0.5.
func BenchmarkFIFOLink(b *testing.B) {
	for _, c := range []struct {
		protocol string
		groups   int
	}{{"amqp", 50}, {"amqp", 1}, {"sqs", 50}} {
		b.Run(fmt.Sprintf("%s/groups=%d", c.protocol, c.groups), func(b *testing.B) {
			var out, in float64
			for b.Loop() {
				out, in = benchmarkFIFOLinks(b, c.protocol, c.groups)
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(out, "out-msg/s")
			b.ReportMetric(in, "in-msg/s")
			b.ReportMetric(out/in, "out/in")
		})
	}
}

// benchmarkFIFOLinks returns the rates of both links until the first has moved half of its backlog.
func benchmarkFIFOLinks(b *testing.B, protocol string, groups int) (out, in float64) {
	const queues, n, roundTrip = "queues: {out.fifo: {}, in.fifo: {}}\n", 4000, 500 * time.Millisecond
	messages := numbered(0, n)
	for i := range messages {
		messages[i].Group, messages[i].DedupID = fmt.Sprint("g", i%groups), messages[i].Body
	}
	remote := newSite(b).start(queues)
	local := newSite(b).start(queues+"bridge: {site: eu, remotes: [{name: us, urls: [%q], user: any, password: any, links: ["+
		"{name: out, direction: out, queue: out.fifo}, {name: in, direction: in, queue: in.fifo}]}]}",
		remoteURL(protocol, delayProxy(b, remote.addrs[protocol], roundTrip)))
	must(b, local.call("POST /api/v1/queues/out.fifo/pause", nil, nil))
	must(b, remote.call("POST /api/v1/queues/in.fifo/pause", nil, nil))
	local.send("out.fifo", messages)
	remote.send("in.fifo", messages)
	local.awaitLinks(bridge.StateIdle)
	began := time.Now()
	must(b, local.call("POST /api/v1/queues/out.fifo/resume", nil, nil))
	must(b, remote.call("POST /api/v1/queues/in.fifo/resume", nil, nil))
	await(b, "half of a backlog to cross", func() error {
		if out, in = float64(remote.stats("out.fifo").Messages), float64(local.stats("in.fifo").Messages); max(out, in) < n/2 {
			return fmt.Errorf("%v messages have left and %v have arrived", out, in)
		}
		return nil
	})
	seconds := time.Since(began).Seconds()
	return out / seconds, in / seconds
}

// BenchmarkOutageMemory reports the resident memory of a broker while a million messages pile up for a remote that is
// down. The store's caches fill up meanwhile, so it also compares the result with a broker that has no bridge.
func BenchmarkOutageMemory(b *testing.B) {
	const steps, perStep = 4, 250_000
	fill := func(remotes string) (mib [steps]float64) {
		s := newSite(b).start("{queues: {waiting: {}}, bridge: {site: eu, remotes: [%s]}}", remotes)
		defer s.node.Kill()
		for i := range mib {
			produce(b, s.addrs["amqp"], "waiting", perStep, loadWindow)
			usage, err := harness.ProcessMemory(s.node.PID())
			must(b, err)
			mib[i] = float64(usage.RSS) / (1 << 20)
		}
		s.awaitMessages("waiting", steps*perStep)
		return mib
	}
	down := remoteURL("amqp", newSite(b).addrs["amqp"])
	for b.Loop() {
		with, without := fill(fmt.Sprintf("{name: us, urls: [%q], links: [{name: l, direction: out, queue: waiting}]}", down)), fill("")
		for i, mib := range with {
			b.ReportMetric(mib, fmt.Sprintf("MiB@%04dk", (i+1)*perStep/1000))
		}
		b.ReportMetric(with[steps-1]/with[steps/2-1], "full/half")
		b.ReportMetric(with[steps-1]/without[steps-1], "bridge/plain")
	}
	b.ReportMetric(0, "ns/op")
}
