package router_test

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

func TestRateGivesWholeBatchesThroughAnotherShard(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", settings.QueueConfig{DeliveryRate: "20/s", VisibilityTimeout: time.Hour})
		s.send(0, "q", numbered("m", 200)...)
		c := s.Client(1)
		attachment, err := c.Attach("q", core.AttachOptions{Batches: true})
		s.must(err)
		defer attachment.Close()
		owner := c.NewOwner()
		defer func() { s.must(owner.Release(nil)) }()
		for name, o := range map[string]core.ReceiveOptions{
			"short poll": {Max: 10},
			"long poll":  {Max: 10, Wait: time.Minute},
			"trigger":    {Max: 10, Owner: owner, Attachment: attachment},
		} {
			for range 3 {
				if got, err := c.Receive(s.t.Context(), "q", o, nil); err != nil || len(got) != 10 {
					s.t.Errorf("a %s got %d messages and the error %v, want 10", name, len(got), err)
				}
				time.Sleep(time.Second)
			}
		}
	})
}

func TestRateGivesARoutedPollThatTimesOutWhatIsAllowed(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", settings.QueueConfig{DeliveryRate: "5/s", VisibilityTimeout: time.Hour})
		s.send(0, "q", numbered("m", 100)...)
		for i := range 10 {
			got, err := s.Client(1).Receive(s.t.Context(), "q", core.ReceiveOptions{Max: 10, Wait: time.Second}, nil)
			if err != nil || len(got) == 0 {
				s.t.Fatalf("poll %d got %d messages and the error %v", i, len(got), err)
			}
		}
	})
}

func TestRateServesABriefRoutedPollBesideBusyBatches(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", settings.QueueConfig{DeliveryRate: "5/s", VisibilityTimeout: time.Hour})
		s.send(0, "q", numbered("m", 200)...)
		end := time.Now().Add(30 * time.Second)
		var workers sync.WaitGroup
		for shard, wait := range []time.Duration{20 * time.Second, time.Second} {
			workers.Go(func() {
				total := 0
				for time.Now().Before(end) {
					got, err := s.Client(shard).Receive(s.t.Context(), "q", core.ReceiveOptions{Max: 10, Wait: wait}, nil)
					if err != nil {
						s.t.Errorf("receive: %v", err)
						return
					}
					total += len(got)
					if len(got) > 0 {
						time.Sleep(103 * time.Millisecond)
					}
				}
				if total < 37 {
					s.t.Errorf("polls of %v got %d messages, want about 75", wait, total)
				}
			})
			time.Sleep(7 * time.Millisecond)
		}
		workers.Wait()
	})
}
