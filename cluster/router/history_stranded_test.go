package router_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// strandDeadLetters gives the queue "dead" its settings on shard 0, and then count dead letters on each of two shards.
func strandDeadLetters(f *fixture, dead settings.QueueConfig, count int) {
	f.declare("dead", dead)
	source := standard()
	source.Redelivery.DeadLetterQueue = "dead"
	source.Redelivery.MaxReceives = 5
	f.declare("q", source)
	f.Start(1)
	f.Add(1)
	for shard := range 2 {
		for _, body := range numbered("m", count) {
			local := f.Client(shard).Local()
			_, err := local.Publish(f.t.Context(), "q", []core.Message{{Body: []byte(body)}}, nil)
			f.must(err)
			got, err := local.Receive(f.t.Context(), "q", core.ReceiveOptions{Max: 1}, nil)
			f.must(err)
			f.must(f.trySettle(shard, "q", core.SettlePoison, f.handles(shard, got...)...)[0])
		}
	}
	f.wantPlacement(0, "dead", []int{0}, []int{0, 1})
	f.wantPlacement(1, "dead", []int{0}, []int{0, 1})
}

func TestStrandedDeadLettersShareTheDeliveryRate(t *testing.T) {
	simulate(t, 1, func(s *simulation) {
		strandDeadLetters(s.fixture, settings.QueueConfig{DeliveryRate: "20/s"}, 60)
		delivered := 0
		for range 200 {
			for shard := range 2 {
				got, err := s.Client(shard).Local().Receive(s.t.Context(), "dead", core.ReceiveOptions{Max: 10}, nil)
				s.must(err)
				delivered += len(got)
			}
			time.Sleep(10 * time.Millisecond)
		}
		// Together, the partitions deliver at most 23 messages in a second.
		if delivered < 40 || delivered > 46 {
			s.t.Errorf("the partitions delivered %d messages in 2 s, want 40 to 46", delivered)
		}
	})
}

func TestHistoryOfAQueueWithStrandedDeadLetters(t *testing.T) {
	f := newFixture(t, 1)
	strandDeadLetters(f, settings.QueueConfig{History: time.Hour}, 1)
	f.consume(0, "dead", 2)
	home := f.Shard(0).Engine
	operator := home.Client(core.Principal{Broker: true, Operator: true})
	coverage, err := operator.HistoryCoverage("dead", inspect.Filter{})
	if err != nil || len(coverage.Gaps) != 1 || coverage.Gaps[0].Reason != message.GapSharded {
		t.Errorf("the coverage is %+v with error %v, want a gap for the other shard", coverage, err)
	}
	page, err := operator.Search(t.Context(), "dead", core.SearchOptions{History: true, Limit: 10})
	if err != nil || len(page.Messages) != 1 {
		t.Errorf("the history has %d entries, want the one of shard 0: %v", len(page.Messages), err)
	}
	facts, err := f.Shard(1).Engine.Explain("dead")
	if text := fmt.Sprint(facts.SkippedSettings); err != nil || !strings.Contains(text, "history") {
		t.Errorf("shard 1 explains %q, want a sentence about the history: %v", text, err)
	}
	f.must(operator.Purge(t.Context(), "dead"))
	if entries := home.Histories().Stats("dead").Entries; entries != 0 {
		t.Errorf("%d entries remain after an operator's purge", entries)
	}
}
