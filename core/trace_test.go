package core_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/activity"
	"github.com/leasemq/broker/core/settings"
)

// tracedQueue is a queue with a trace, a sender and a worker.
type tracedQueue struct {
	t              *testing.T
	name           string
	hub            *activity.Hub
	trace          *activity.Trace
	sender, worker *core.Client
}

func withTracedQueue(t *testing.T, name string, cfg settings.QueueConfig, test func(*tracedQueue)) {
	hub := activity.NewHub(slog.New(slog.DiscardHandler))
	onNode(t, &node{tune: func(o *core.Options) { o.Activity = hub }}, func(t *testing.T, n *node) {
		q := &tracedQueue{
			t:      t,
			name:   name,
			hub:    hub,
			trace:  hub.Trace(activity.Filter{Queue: name}),
			sender: n.engine.Client(core.Principal{Name: "sender"}),
			worker: n.engine.Client(core.Principal{Name: "worker"}),
		}
		defer q.trace.Close()
		_, _, err := n.client.Declare(t.Context(), name, cfg, core.Binding{Filter: "t"})
		q.check(err)
		test(q)
	})
}

func (q *tracedQueue) check(err error) {
	q.t.Helper()
	if err != nil {
		q.t.Fatal(err)
	}
}

func (q *tracedQueue) send(msgs ...core.Message) (firstID string) {
	q.t.Helper()
	published, err := q.sender.Publish(q.t.Context(), q.name, msgs, nil)
	q.check(err)
	return published[0].ID.String()
}

func (q *tracedQueue) receive(o core.ReceiveOptions) core.Receipt {
	q.t.Helper()
	got, err := q.worker.Receive(q.t.Context(), q.name, o, nil)
	if err != nil || len(got) != 1 {
		q.t.Fatalf("received %d messages, error %v; want 1", len(got), err)
	}
	return got[0].Receipt
}

func (q *tracedQueue) settle(r core.Receipt, action core.SettleAction, delay time.Duration) {
	q.t.Helper()
	errs, err := q.worker.Settle(q.t.Context(), q.name, []core.Settlement{{Receipt: r, Action: action, Delay: delay}}, nil)
	q.check(err)
	q.check(errs[0])
}

// want compares the events since the previous call with their summaries, and returns them.
func (q *tracedQueue) want(want ...string) []activity.Event {
	q.t.Helper()
	synctest.Wait()
	events, _ := q.trace.Take()
	var got []string
	for _, e := range events {
		words := fmt.Sprintln(e.Kind, e.User, e.Reason, e.Topic, e.From, e.To, e.Detail)
		got = append(got, strings.Join(strings.Fields(words), " "))
	}
	if !slices.Equal(got, want) {
		q.t.Fatalf("got the events %q, want %q", got, want)
	}
	return events
}

func TestTraceShowsEveryWayADeliveryEnds(t *testing.T) {
	withTracedQueue(t, "jobs", settings.QueueConfig{}, func(q *tracedQueue) {
		id := q.send(core.Message{})
		q.receive(core.ReceiveOptions{Visibility: time.Second})
		time.Sleep(2 * time.Second)
		events := q.want("enqueued sender", "delivered worker", "returned worker visibility_timeout")
		if events[0].MessageID != id || events[1].MessageID != id || events[2].Sequence != events[1].Sequence {
			q.t.Errorf("the events %v do not all identify message %s", events, id)
		}

		r := q.receive(core.ReceiveOptions{})
		q.settle(r, core.SettleExtend, time.Hour)
		q.settle(r, core.SettleExtend, 0)
		q.want("delivered worker delivery 2", "returned worker released")

		q.receive(core.ReceiveOptions{Visibility: core.Immediately})
		q.want("delivered worker delivery 3", "returned worker visibility_timeout")

		session := core.ReceiveOptions{Owner: q.worker.NewOwner()}
		q.settle(q.receive(session), core.SettleReject, time.Second)
		time.Sleep(2 * time.Second)
		q.want("delivered worker delivery 4", "returned worker rejected ready in 1s")

		q.receive(session)
		q.check(session.Owner.Release(nil))
		q.want("delivered worker delivery 5", "returned worker consumer_left")

		r = q.receive(core.ReceiveOptions{})
		tx := q.worker.Begin()
		q.check(tx.Settle("jobs", core.Settlement{Receipt: r}))
		q.want("delivered worker delivery 6")
		_, err := tx.Commit(q.t.Context())
		q.check(err)
		q.want("acknowledged worker")
	})
}

func TestTraceShowsWhyAMessageIsDiscarded(t *testing.T) {
	cfg := settings.QueueConfig{MaxMessages: 2, Overflow: settings.OverflowDropOldest, MaxMessageBytes: 1024}
	withTracedQueue(t, "jobs", cfg, func(q *tracedQueue) {
		id := q.send(core.Message{TTL: time.Second})
		time.Sleep(2 * time.Minute)
		if got := q.want("enqueued sender expires in 1s", "discarded expired")[1].MessageID; got != id {
			q.t.Errorf("the expired message has the ID %q, want %q", got, id)
		}

		q.send(core.Message{})
		undeliverable := core.Settlement{Receipt: q.receive(core.ReceiveOptions{}), Cause: "denied"}
		_, err := q.worker.Settle(q.t.Context(), "jobs", []core.Settlement{undeliverable}, nil)
		q.check(err)
		q.want("enqueued sender", "delivered worker", "discarded worker denied")

		copies := []core.Message{{}, {Body: make([]byte, 2048)}}
		_, err = q.sender.PublishTopic(q.t.Context(), core.TopicPublish{Topic: "t", Messages: copies}, nil)
		q.check(err)
		q.want("discarded too_large", "enqueued sender t")

		q.send(core.Message{}, core.Message{})
		time.Sleep(time.Second)
		q.want("enqueued sender", "enqueued sender", "discarded overflow")

		q.check(q.worker.Purge(q.t.Context(), "jobs"))
		if got := q.want("discarded worker purged")[0].Count; got != 2 {
			q.t.Errorf("the purge counts %d messages, want 2", got)
		}
	})
}

func TestTraceShowsDuplicates(t *testing.T) {
	withTracedQueue(t, "q.fifo", settings.QueueConfig{Kind: settings.KindFIFO}, func(q *tracedQueue) {
		q.send(core.Message{Group: "g", DedupID: "once"})
		id := q.send(core.Message{Group: "g", DedupID: "once"})
		if got := q.want("enqueued sender", "discarded sender duplicate the original with this ID was kept")[1].MessageID; got != id {
			q.t.Errorf("the duplicate has the ID %q, but its sender got %q", got, id)
		}
	})
}

func TestTraceShowsADeadLetterInBothQueues(t *testing.T) {
	cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dlq", MaxReceives: 1}}
	withTracedQueue(t, "jobs", cfg, func(q *tracedQueue) {
		dlq := &tracedQueue{t: q.t, trace: q.hub.Trace(activity.Filter{Queue: "dlq"})}
		defer dlq.trace.Close()
		q.send(core.Message{})
		q.settle(q.receive(core.ReceiveOptions{}), core.SettleReject, 0)
		q.want("enqueued sender", "delivered worker", "dead-lettered worker max_receives dlq")
		dlq.want("enqueued jobs")
	})
}

func TestUnreadTraceSkipsEventsInsteadOfBlocking(t *testing.T) {
	withTracedQueue(t, "jobs", settings.QueueConfig{}, func(q *tracedQueue) {
		for range 30 {
			q.send(make([]core.Message, 100)...)
		}
		if events, missed := q.trace.Take(); missed == 0 || len(events)+int(missed) != 3000 {
			q.t.Errorf("the trace has %d events and has missed %d; want some of 3000 missed", len(events), missed)
		}
	})
}
