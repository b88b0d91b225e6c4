package sns

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/awswire"
	"github.com/leasemq/broker/internal/wait"
)

// slowEndpoints responds to a notification after the duration in the URL's parameter "latency". It records the requests
// to endpointURL, and all confirmations.
type slowEndpoints struct {
	endpoint
	delivered atomic.Int64
}

func (e *slowEndpoints) RoundTrip(r *http.Request) (*http.Response, error) {
	latency, err := time.ParseDuration(r.URL.Query().Get("latency"))
	if err != nil || r.Header.Get(awswire.DeliveryHeader) != typeNotification {
		return e.endpoint.RoundTrip(r)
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
		if _, ok := newWindow(&m).reserve(budget.Payer{}, 256<<10); !ok {
			t.Fatalf("request %d was refused", i)
		}
	}
	if got := before - other.CurrentCapacity(); got < 14<<20 {
		t.Errorf("requests of 18 MiB borrowed %d bytes", got)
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
	total, free := 0, m.small.Room(budget.Payer{})
	var releases []func()
	for i := range 1000 {
		w, size := newWindow(&m), i%2*200_000
		w.observe(false, requestTimeout*time.Duration(i%3/2))
		for {
			r, ok := w.reserve(budget.Payer{}, size)
			if !ok {
				break
			}
			total += requestBytes + size
			releases = append(releases, func() { w.release(r) })
		}
	}
	if total < 8<<20 || total > 16<<20 {
		t.Errorf("the requests hold %d bytes, want 8 to 16 MiB", total)
	}
	for _, release := range releases {
		release()
	}
	for i, c := range []*budget.Counter{&m.small, &m.large, &m.further, &m.stalled} {
		if got := c.Room(budget.Payer{}); got != free {
			t.Errorf("budget %d has %d bytes free after all requests, want %d", i, got, free)
		}
	}
}
