package explain

import (
	"strings"
	"testing"

	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/plugins"
)

func TestFindings(t *testing.T) {
	const now = 3_600_000
	ann := &inspect.Client{Connection: 7, Protocol: "stomp", User: "ann", Remote: "10.0.0.1:5"}
	subscribe := func(q *Queue, subs ...plugins.Subscription) {
		for _, s := range subs {
			q.Consumers++
			q.Shards[0].Subscriptions = append(q.Shards[0].Subscriptions, Subscription{Subscription: s, Receiver: *ann})
		}
	}
	idle := plugins.Subscription{}
	adaptive := plugins.Subscription{Topic: "tele/#", AtLimit: true, AdaptivePrefetch: true, Prefetch: 20, Unacked: 20}
	// hold makes one subscriber hold the whole backlog.
	hold := func(since int64, others ...plugins.Subscription) func(*Queue, *Shard) {
		return func(q *Queue, s *Shard) {
			q.Ready, q.InFlight, s.Holders = 0, 200, []inspect.Holder{{Receiver: ann, Messages: 200, Since: since}}
			subscribe(q, append(others, plugins.Subscription{Prefetch: 1000, Unacked: 200})...)
		}
	}
	for _, c := range []struct {
		codes, says string
		edit        func(q *Queue, s *Shard)
	}{
		{"ok", "The queue is empty", func(q *Queue, _ *Shard) { q.Ready = 0 }},
		{"ok", "consumers that are taking them", func(q *Queue, _ *Shard) { subscribe(q, idle) }},
		{"ok", "last receive was 2s ago", func(_ *Queue, s *Shard) { s.PolledAt, s.Poller = now-2000, ann }},
		{"no_consumer", "last receive was 5m0s ago", func(_ *Queue, s *Shard) { s.PolledAt, s.Poller = now-300_000, ann }},
		{"no_consumer", "none has polled", func(q *Queue, _ *Shard) {
			subscribe(q, plugins.Subscription{Description: event.Consumer{Browser: true}})
		}},
		{"deliveries_failing", "300 timed out (10/s) and 0 acknowledged in the last 30s", func(_ *Queue, s *Shard) {
			s.PolledAt, s.Flow.Failures = now, inspect.Failed{Seconds: 30, TimedOut: 300, Last: ann}
		}},
		{"backlog_growing prefetch_limit", "10/s published and 1/s acknowledged", func(q *Queue, s *Shard) {
			q.Ready, s.AckedAt, s.Flow = 1350, now, inspect.Flow{Seconds: 30, Published: 10, Acknowledged: 1, Growth: 9}
			subscribe(q, plugins.Subscription{AtLimit: true, AckedAt: now})
		}},
		{"no_consumer backlog_growing", "user ann at 10.0.0.1:5, with 20/s", func(q *Queue, s *Shard) {
			s.Flow = inspect.Flow{Seconds: 30, Published: 10, Growth: 10, Producers: []inspect.Producer{{Client: *ann, Rate: 10}}}
			q.Ready, q.Shards = 600, append(q.Shards, *s)
		}},
		{"ok backlog_draining", "drain in about 2m0s", func(q *Queue, s *Shard) { q.Ready, s.PolledAt, s.Flow.Growth = 600, now, -5 }},
		{"ok", "10/s published but only 1/s acknowledged in the last 8s", func(q *Queue, s *Shard) {
			q.Ready, s.AckedAt, s.PolledAt, s.Flow = 1350, now, now, inspect.Flow{Seconds: 8, Published: 10, Acknowledged: 1}
		}},
		{"delivery_rate", "2/m. At that rate, it takes about 4m30s", func(q *Queue, s *Shard) {
			q.Config.DeliveryRate, s.RateLimitedAt, s.Groups = "2/m", now, []inspect.Group{{Reason: inspect.GroupConsumer}}
			subscribe(q, idle)
		}},
		{"ok", "consumers that are taking them", func(q *Queue, _ *Shard) { q.Config.DeliveryRate = "2/m"; subscribe(q, idle) }},
		{"stalled", "", func(q *Queue, s *Shard) {
			q.Config.DeliveryRate, s.RateLimitedAt, s.PolledAt, s.Stalled = "2/m", now, now, true
		}},
		{"ok setting_skipped", "does not apply", func(q *Queue, s *Shard) { q.Ready, s.SkippedSettings = 0, []string{"It does not apply."} }},
		{"stalled", "9 messages waiting", func(_ *Queue, s *Shard) { s.PolledAt, s.Stalled = now, true }},
		{"link", "", func(_ *Queue, s *Shard) { s.Plugins = []Finding{{Code: "link", Consumer: true}} }},
		{"link no_consumer", "", func(_ *Queue, s *Shard) { s.Plugins = []Finding{{Code: "link"}} }},
		{"dead_letters", "broker queue failures", func(q *Queue, _ *Shard) { q.DeadLetters = true }},
		{"rule_stopped no_consumer", `the topic "news/{region}"`, func(q *Queue, _ *Shard) {
			q.Config.Forwarding.PublishTopic = "news/{region}"
			q.StoppedRules = map[settings.Destination]string{{Filter: "news/+"}: "ann"}
		}},
		{"paused", "broker queue resume -- '-my q'", func(q *Queue, _ *Shard) { q.Config.PausedAt = 1 }},
		{"shard_unreachable", "Shard 2", func(q *Queue, _ *Shard) { q.Ready, q.Unreachable = 0, []int{2} }},
		{"session_offline", `"lamp"`, func(_ *Queue, s *Shard) { s.Offline = &plugins.Session{ClientID: "lamp"} }},
		{"prefetch_limit", "was 10m0s ago", func(q *Queue, _ *Shard) {
			subscribe(q, plugins.Subscription{AtLimit: true, Prefetch: 5, Unacked: 5, AckedAt: now - 600_000})
		}},
		{"ok prefetch_limit group_blocked", "messages are moving", func(q *Queue, s *Shard) {
			s.AckedAt, s.Groups = now, []inspect.Group{{Message: "id", Holder: inspect.Holder{Since: now}}}
			subscribe(q, plugins.Subscription{AtLimit: true, AckedAt: now})
		}},
		{"prefetch_limit prefetch_limit", "broker connection close 7", func(q *Queue, s *Shard) {
			s.AckedAt = now
			subscribe(q, plugins.Subscription{AtLimit: true, AckedAt: now}, plugins.Subscription{AtLimit: true})
		}},
		{"consumer_not_reading", "broker connection show 7", func(q *Queue, _ *Shard) {
			subscribe(q, plugins.Subscription{Stalled: true, Prefetch: 1000})
			q.Shards[0].Subscriptions[0].Volatile = true
		}},
		{"consumer_not_reading", "broker connection show 7", func(q *Queue, _ *Shard) {
			subscribe(q, plugins.Subscription{Stalled: true}) // it does not acknowledge
		}},
		{"prefetch_limit", "limit in bytes", func(q *Queue, _ *Shard) {
			subscribe(q, plugins.Subscription{AtLimit: true, Prefetch: 1000, Unacked: 2})
		}},
		{"memory_wait", "waiting for memory", func(q *Queue, s *Shard) {
			s.AckedAt = now
			subscribe(q, plugins.Subscription{NeedsMemory: true})
		}},
		{"memory_wait", "node.memory_limit", func(_ *Queue, s *Shard) { s.PolledAt, s.PollRefusedAt = now, now-15_000 }},
		{"prefetch_memory", "Lower the prefetch", func(q *Queue, s *Shard) { s.LeaseRefusedAt = now; subscribe(q, idle) }},
		{"backlog_memory", "refuses new messages", func(q *Queue, s *Shard) { s.BacklogLimitedAt = now; subscribe(q, idle) }},
		{"exclusive_consumer", "stomp connection 7 of user ann at 10.0.0.1:5", func(q *Queue, s *Shard) { s.Exclusive = ann; subscribe(q, idle, idle) }},
		{"consumer_priority", "priority 3", func(q *Queue, _ *Shard) {
			subscribe(q, idle, plugins.Subscription{Description: event.Consumer{Priority: 3}})
		}},
		{"in_flight_limit lookahead_exhausted selector_no_match", "a = 1", func(q *Queue, s *Shard) {
			s.InFlightLimit, s.Lookahead, s.Unmatched = 120_000, 1024, []string{"a = 1"}
			subscribe(q, idle)
		}},
		{"group_blocked", "unknown receiver", func(q *Queue, s *Shard) {
			s.Groups = []inspect.Group{{Waiting: 9, Message: "id"}}
			subscribe(q, idle)
		}},
		{"backoff delayed queue_full producers_blocked", "1970-01-01T01:01:00Z (in 1m0s)", func(q *Queue, s *Shard) {
			q.Ready, q.Delayed, s.Backoff, s.NextDue, s.Full, s.Refusal = 0, 1, 1, now+60_000, true, "disk is nearly full"
		}},
		{"no_consumer in_flight_limit backoff", "shorten the redelivery delay", func(_ *Queue, s *Shard) {
			s.NoLeaseMemory, s.Backoff = true, 88_416
		}},
		{"uneven_prefetch in_flight", "Another consumer is idle", hold(now-77_000, idle)},
		{"uneven_prefetch in_flight", "Lower its prefetch", func(q *Queue, s *Shard) { hold(now-77_000)(q, s); s.PolledAt = now }},
		{"ok in_flight", "Nothing is wrong", hold(now-17_000, idle)},
		{"consumer_not_reading in_flight", "broker connection close 7", func(q *Queue, s *Shard) {
			hold(now-77_000, idle)(q, s)
			s.Subscriptions[1].Stalled = true
		}},
		{"uneven_prefetch in_flight", "Lower its prefetch", func(q *Queue, s *Shard) { // slow, but not frozen
			hold(now-77_000, idle)(q, s)
			s.Subscriptions[1].Stalled = true
			s.Subscriptions[1].AckedAt = now - 1000
		}},
		{"prefetch_limit", "broker queue set --prefetch 1000 -- '-my q'", func(q *Queue, _ *Shard) { subscribe(q, adaptive) }},
		{"prefetch_limit", "--match 'tele/#' --prefetch 1000", func(q *Queue, _ *Shard) {
			q.Config.Kind = settings.KindMemory
			subscribe(q, adaptive)
		}},
		{"in_flight", "200 messages", hold(now-77_000, plugins.Subscription{Unacked: 1},
			plugins.Subscription{Description: event.Consumer{Browser: true}},
			plugins.Subscription{Description: event.Consumer{Selector: "a = 1"}})},
		{"in_flight", "(30m0s ago)", func(q *Queue, s *Shard) {
			q.Ready, q.InFlight, s.Holders = 0, 1, []inspect.Holder{{Receiver: ann, Messages: 1, Since: now / 2}}
		}},
	} {
		q := &Queue{Name: "-my q", Config: &settings.QueueConfig{}, Now: now, Ready: 9, Shards: make([]Shard, 1)}
		c.edit(q, &q.Shards[0])
		var codes, text []string
		for _, f := range Explain(q) {
			codes, text = append(codes, f.Code), append(text, f.Text, f.Advice, f.Command)
		}
		if all := strings.Join(text, " "); strings.Join(codes, " ") != c.codes || !strings.Contains(all, c.says) || strings.Contains(all, "%!") {
			t.Errorf("got %v: %s\nwant %s, with %q", codes, all, c.codes, c.says)
		}
	}
}
