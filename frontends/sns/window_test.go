package sns

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/internal/awswire"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/internal/wait"
)

// slowEndpoints responds to a notification after the duration in the URL's parameter "latency". It records the requests
// to endpointURL, and all confirmations.
type slowEndpoints struct {
	endpoint
	delivered atomic.Int64
	network   http.RoundTripper // if set, takes the requests that have a latency
}

func (e *slowEndpoints) RoundTrip(r *http.Request) (*http.Response, error) {
	latency, err := time.ParseDuration(r.URL.Query().Get("latency"))
	if err != nil || r.Header.Get(awswire.DeliveryHeader) != typeNotification {
		return e.endpoint.RoundTrip(r)
	}
	if e.network != nil {
		return e.network.RoundTrip(r)
	}
	_, err = io.Copy(io.Discard, r.Body)
	if err := errors.Join(err, r.Body.Close()); err != nil {
		return nil, err
	}
	if !wait.For(r.Context().Done(), latency) {
		return nil, r.Context().Err()
	}
	e.delivered.Add(1)
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, nil
}

// startSlowEndpoints subscribes n endpoints to a new topic.
func startSlowEndpoints(t *testing.T, n int, latency string) (b *broker, e *slowEndpoints, topic string) {
	e = new(slowEndpoints)
	b = &broker{endpoints: e, users: []string{"ann"}, config: Config{AllowedEndpoints: []string{"192.0.2.1"}}}
	b.memory = budget.NewSharedPool(96<<20, 32<<20, nil) // for the smallest request budgets
	b.start(t)
	topic = b.topic("slow")
	for i := range n {
		b.call("Subscribe", topic, raw, "Protocol=http", fmt.Sprintf("Endpoint=%s/%d?latency=%s", endpointURL, i, latency))
		b.expect(b.visit(e.next(b).SubscribeURL), "200")
	}
	return b, e, topic
}

func TestSlowEndpointsDoNotDelayAnother(t *testing.T) {
	tier.Integration(t)
	for _, c := range []struct {
		endpoints, size int
		latency         string
		healthySize     int
	}{{8, 200_000, "1h", 200_000}, {8, 200_000, "14s", 200_000}, {50, 100, "1h", 100}, {30, 200_000, "1h", 100}} {
		synctest.Test(t, func(t *testing.T) {
			b, e, slow := startSlowEndpoints(t, c.endpoints, c.latency)
			healthy := b.topic("healthy")
			b.confirmed(&e.endpoint, healthy, raw)
			for range 10 {
				b.call("Publish", slow, "Message="+strings.Repeat("x", c.size))
			}
			for round := range 4 {
				if round == 3 {
					b.start(t)
				}
				time.Sleep(time.Second)
				b.call("Publish", healthy, "Message="+strings.Repeat("x", c.healthySize))
				b.equal(fmt.Sprintf("%+v: delays in round %d", c, round), e.during(7*time.Second), "[0]")
			}
		})
	}
}

func TestSlowEndpointsLeaveMemoryForAFasterOne(t *testing.T) {
	for _, latency := range []time.Duration{2 * time.Second, 14 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			b, e, slow := startSlowEndpoints(t, 16, latency.String())
			healthy, message := b.topic("healthy"), "Message="+strings.Repeat("x", 200_000)
			b.confirmed(&e.endpoint, healthy, raw)
			for range 10 {
				b.call("Publish", slow, message)
			}
			time.Sleep(2*latency + time.Second) // every endpoint has responded once
			b.call("Publish", healthy, message)
			b.equal(fmt.Sprint("delays behind endpoints that take ", latency), e.during(7*time.Second), "[0]")
		})
	}
}

func TestRequestsBorrowSharedMemory(t *testing.T) {
	pool := budget.NewSharedPool(610<<20, 205<<20, nil)
	other := budget.Counter{Capacity: 1 << 30, Pool: pool}
	before := other.CurrentCapacity()
	var m requestMemory
	m.init(pool)
	for i := range 64 {
		if newWindow(&m).reserve(t.Context(), budget.Payer{}, 256<<10, false) == nil {
			t.Fatalf("request %d was refused", i)
		}
	}
	if got := before - other.CurrentCapacity(); got < 14<<20 {
		t.Errorf("requests of 20 MiB borrowed %d bytes", got)
	}
}

func TestDistantEndpointGetsMoreConcurrentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, e, topic := startSlowEndpoints(t, 1, "500ms")
		for range 30 {
			b.call("PublishBatch", batch(topic, strings.Split("abcdefghij", "")...)...)
		}
		time.Sleep(7 * time.Second) // eight requests at a time would take 19 seconds
		b.equal("delivered messages", e.delivered.Load(), 300)
	})
}

func TestRequestMemoryIsBounded(t *testing.T) {
	var m requestMemory
	m.init(nil)
	total := 0
	var releases []func()
	for i := range 1000 {
		w, size := newWindow(&m), i%2*200_000
		w.observe(i%3 > 0)
		for {
			r := w.reserve(t.Context(), budget.Payer{}, size, false)
			if r == nil {
				break
			}
			if !r.first {
				total += requestBytes
			}
			if size > 0 {
				total += bufferBytes
			}
			if i < 100 {
				r.message.release() // as for an endpoint that does not read
			} else {
				total += size
			}
			releases = append(releases, func() { w.release(r) })
		}
	}
	if total < 8<<20 || total > 16<<20 {
		t.Errorf("the requests hold %d bytes, want 8 to 16 MiB", total)
	}
	for _, release := range releases {
		release()
	}
	for i, b := range []*fifoBudget{&m.messages, &m.buffers, &m.further} {
		if got, free := b.counter.Room(budget.Payer{}), b.counter.Capacity/4*3; got != free {
			t.Errorf("budget %d has %d bytes free after all requests, want %d", i, got, free)
		}
	}
}

func TestRequestsGetMemoryInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m requestMemory
		m.init(nil)
		var order []int
		for i := range 5 {
			go func() {
				c, _ := m.messages.take(t.Context(), budget.Payer{}, privateBytes, true)
				order = append(order, i)
				time.Sleep(time.Second)
				c.release()
				if _, ok := m.messages.take(t.Context(), budget.Payer{}, 1, false); ok != (i == 4) {
					t.Errorf("after request %d: a new request got memory: %v", i, ok)
				}
			}()
			synctest.Wait()
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if fmt.Sprint(order) != "[0 1 2 3 4]" {
			t.Errorf("got the order %v", order)
		}
	})
}

// pipeNetwork returns a transport whose connections have no buffers. If serve is nil, they are never accepted.
func pipeNetwork(t *testing.T, serve func(net.Conn)) *http.Transport {
	return &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
		if serve == nil {
			wait.For(t.Context().Done(), requestTimeout)
			return nil, context.DeadlineExceeded
		}
		near, far := net.Pipe()
		context.AfterFunc(t.Context(), func() { _ = far.Close() })
		go serve(far)
		return near, nil
	}}
}

func liveHeap() int {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func TestHungEndpointsDoNotDelayAnother(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	for name, c := range map[string]struct {
		endpoints, size int
		serve           func(net.Conn)
	}{
		"never accept":   {80, 256 << 10, nil},
		"never read":     {80, 256 << 10, func(c net.Conn) { _, _ = io.CopyN(io.Discard, c, 2000) }},
		"never respond":  {120, 256 << 10, func(c net.Conn) { _, _ = io.Copy(io.Discard, c) }},
		"small messages": {150, 100, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			b, e, hung := startSlowEndpoints(t, c.endpoints, "1h")
			e.network = pipeNetwork(t, c.serve)
			healthy, message := b.topic("healthy"), "Message="+strings.Repeat("x", c.size)
			b.confirmed(&e.endpoint, healthy, raw)
			before := liveHeap()
			b.call("Publish", hung, message)
			time.Sleep(time.Millisecond)
			b.call("Publish", healthy, message)
			b.equal(name+": delays", e.during(7*time.Second), "[0]")
			if each := (liveHeap() - before) / c.endpoints; each > 200<<10 {
				t.Errorf("%s: each request holds %d bytes", name, each)
			}
		})
	}
}

func TestFasterEndpointsDoNotStarveASlowOne(t *testing.T) {
	tier.SlowRace(t)
	synctest.Test(t, func(t *testing.T) {
		b, e, fast := startSlowEndpoints(t, 16, "240ms")
		slow, message := b.topic("other"), "Message="+strings.Repeat("x", 200_000)
		b.call("Subscribe", slow, raw, "Protocol=http", "Endpoint="+endpointURL+"?latency=10s")
		b.expect(b.visit(e.next(b).SubscribeURL), "200")
		b.call("Publish", slow, message)
		time.Sleep(11 * time.Second)
		for range 15 {
			b.call("Publish", fast, message)
		}
		time.Sleep(time.Millisecond)
		b.call("Publish", slow, message)
		time.Sleep(10*time.Second + 100*time.Millisecond)
		b.equal("delivered messages", e.delivered.Load(), 16*15+2)
	})
}

func TestSlowReaderAndDeadLetterQueueGetTheWholeMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, e, topic := startSlowEndpoints(t, 1, "1h")
		b.queues("dead")
		b.call("Subscribe", topic, raw, redrive("dead"), "Protocol=http", "Endpoint="+endpointURL+"?latency=1h")
		b.expect(b.visit(e.next(b).SubscribeURL), "200")
		var text strings.Builder
		for i := range 20_000 {
			fmt.Fprint(&text, i)
		}
		e.network = pipeNetwork(t, func(c net.Conn) {
			r, err := http.ReadRequest(bufio.NewReader(c))
			var got strings.Builder
			for err == nil {
				time.Sleep(time.Second)
				_, err = io.CopyN(&got, r.Body, 30_000)
			}
			if got.String() == text.String() {
				e.delivered.Add(1)
			}
			_, _ = io.WriteString(c, "HTTP/1.1 500 Failed\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
		})
		b.call("Publish", topic, "Message="+text.String())
		b.call("Publish", topic, "Message="+text.String(), "MessageGroupId=g")
		time.Sleep(10 * time.Second)
		b.start(t)
		time.Sleep(3 * time.Minute)
		b.equal("complete requests", e.delivered.Load(), 2*2*4)
		b.holds("dead", text.String(), text.String())
	})
}
