package stomp

import (
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/stomp/frame"
)

// groupFixture is a FIFO queue with one group and one subscriber.
type groupFixture struct {
	*peer
	t      *testing.T
	client *core.Client
}

func newGroupFixture(t *testing.T, edit func(*settings.QueueConfig), subscription ...string) groupFixture {
	address, client := listenAndServe(t)
	cfg := settings.DefaultQueueConfig(settings.KindFIFO)
	if edit != nil {
		edit(&cfg)
	}
	if _, _, err := client.Declare(t.Context(), "q.fifo", cfg); err != nil {
		t.Fatal(err)
	}
	return groupFixture{mustConnect(t, address, append(subscription, "destination", "/queue/q.fifo")...), t, client}
}

func (g groupFixture) publish(bodies ...string) {
	var batch []core.Message
	for _, body := range bodies {
		batch = append(batch, core.Message{Body: []byte(body), Group: "g", DedupID: body})
	}
	if _, err := g.client.Publish(g.t.Context(), "q.fifo", batch, nil); err != nil {
		g.t.Fatal(err)
	}
}

func (g groupFixture) expect(body string) frontendtest.Message {
	g.t.Helper()
	for len(g.waiting) == 0 {
		if _, err := g.read(); err != nil {
			g.t.Fatalf("want %s: %v", body, err)
		}
	}
	m := g.waiting[0]
	g.waiting = g.waiting[1:]
	if string(m.Body) != body {
		g.t.Fatalf("received %s, want %s", m.Body, body)
	}
	return m
}

func (g groupFixture) must(command string, heads ...string) {
	g.t.Helper()
	if err := g.do(&frame.Frame{Command: command, Headers: headers(heads...)}); err != nil {
		g.t.Fatal(err)
	}
}

func (g groupFixture) wantLeft(n int64) {
	g.t.Helper()
	if st, err := g.client.Stats(g.t.Context(), "q.fifo"); err != nil || st.Messages != n {
		g.t.Fatalf("the queue holds %d messages (%v), want %d", st.Messages, err, n)
	}
}

func TestFIFOGroupArrivesSinglyByDefault(t *testing.T) {
	g := newGroupFixture(t, nil, "ack", "client-individual")
	g.publish("A", "B", "C")
	g.must(frame.Nack, "id", g.expect("A").Token)
	for _, body := range []string{"A", "B", "C"} {
		g.must(frame.Ack, "id", g.expect(body).Token)
	}
	g.wantLeft(0)
}

func TestRejectionReturnsThePrefetchedRestOfAGroup(t *testing.T) {
	delayed := func(c *settings.QueueConfig) { c.Redelivery.InitialDelay = 50 * time.Millisecond }
	for _, mode := range [][]string{{"ack", "client"}, {"ack", "client-individual", "prefetch-count", "10"}} {
		for _, edit := range []func(*settings.QueueConfig){nil, delayed} {
			g := newGroupFixture(t, edit, mode...)
			g.publish("A", "B")
			a := g.expect("A")
			b := g.expect("B")
			g.must(frame.Nack, "id", a.Token)
			g.publish("C")
			g.must(frame.Ack, "id", b.Token)
			g.wantLeft(3)
			for _, body := range []string{"A", "B", "C"} {
				g.must(frame.Ack, "id", g.expect(body).Token)
			}
			g.wantLeft(0)
		}
	}
}

func TestBatchFromOneFIFOGroupDoesNotStall(t *testing.T) {
	var bodies []string
	for i := range 200 {
		bodies = append(bodies, strconv.Itoa(i))
	}
	delayed := func(c *settings.QueueConfig) { c.Delay = 20 * time.Millisecond }
	for _, mode := range []string{"client", "client-individual"} {
		for _, edit := range []func(*settings.QueueConfig){nil, delayed} {
			g := newGroupFixture(t, edit, "ack", mode)
			g.must(frame.Begin, "transaction", "t")
			for half := range slices.Chunk(bodies, 100) {
				g.publish(half...)
				for _, body := range half {
					g.must(frame.Ack, "id", g.expect(body).Token, "transaction", "t")
				}
			}
			g.must(frame.Commit, "transaction", "t")
			g.wantLeft(0)
		}
	}
}

func TestSelectorTakesABatchOfRequeuedMessages(t *testing.T) {
	g := newGroupFixture(t, nil, "ack", "client", "selector", "missing IS NULL")
	bodies := []string{"A", "B", "C"}
	g.publish(bodies...)
	for range 2 {
		var last frontendtest.Message
		for _, body := range bodies {
			last = g.expect(body)
		}
		g.must(frame.Nack, "id", last.Token)
	}
}

func TestHeldFIFOGroupStopsAtAMessageThatTheSelectorRefuses(t *testing.T) {
	g := newGroupFixture(t, nil, "ack", "client", "selector", "color IS NULL")
	g.publish("A")
	g.expect("A")
	g.must(frame.Send, "destination", "/queue/q.fifo", "JMSXGroupID", "g", "color", "red")
	g.publish("C")
	other := core.Message{Body: []byte("other"), Group: "h", DedupID: "other"}
	if _, err := g.client.Publish(t.Context(), "q.fifo", []core.Message{other}, nil); err != nil {
		t.Fatal(err)
	}
	g.expect("other")
	if st, err := g.client.Stats(t.Context(), "q.fifo"); err != nil || st.InFlight != 2 {
		t.Fatalf("%d messages are in flight (%v), want 2", st.InFlight, err)
	}
}

func TestHeldFIFOGroupGoesToNoOtherConsumer(t *testing.T) {
	g := newGroupFixture(t, nil, "ack", "client")
	g.publish("A")
	g.expect("A")
	g.must(frame.Unsubscribe, "id", "s")
	g.must(frame.Subscribe, "id", "other", "destination", "/queue/q.fifo", "ack", "client")
	g.publish("B")
	if got, err := g.client.Receive(t.Context(), "q.fifo", core.ReceiveOptions{Wait: 100 * time.Millisecond}, nil); len(got) > 0 || err != nil {
		t.Fatalf("a poll received %d messages, %v", len(got), err)
	}
	if st, err := g.client.Stats(t.Context(), "q.fifo"); err != nil || st.InFlight != 1 {
		t.Fatalf("%d messages are in flight (%v), want 1", st.InFlight, err)
	}
}
