package router_test

import (
	"errors"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// discardingSettings returns edits that each make a queue discard messages, by name.
func discardingSettings() map[string]func(*settings.QueueConfig) {
	return map[string]func(*settings.QueueConfig){
		"retention":    func(c *settings.QueueConfig) { c.Retention = 30 * time.Second },
		"drop-oldest":  func(c *settings.QueueConfig) { c.MaxMessages, c.Overflow = 1, settings.OverflowDropOldest },
		"max-receives": func(c *settings.QueueConfig) { c.Redelivery.MaxReceives = 1 },
		"idle":         func(c *settings.QueueConfig) { c.IdleExpiry, c.DiscardIdle = 30*time.Second, true },
	}
}

// rejectAll receives and rejects the ready messages of one partition.
func (s *simulation) rejectAll(shard int, queue string) {
	got, err := s.Client(shard).Receive(s.t.Context(), queue, core.ReceiveOptions{Max: 10}, nil)
	if !errors.Is(err, core.ErrNoQueue) {
		s.must(err)
	}
	for _, handle := range s.handles(shard, got...) {
		errs, err := s.Client(shard).Settle(s.t.Context(), queue, []core.Settlement{{Handle: handle, Action: core.SettleReject}}, nil)
		s.must(errors.Join(append(errs, err)...))
	}
}

func TestOutdatedSettingsDiscardNothing(t *testing.T) {
	for name, test := range map[string]struct {
		shard    int
		restored bool
	}{"restored": {1, true}, "absent": {1, false}} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2, func(s *simulation) {
				shard, other, edits := test.shard, 1-test.shard, discardingSettings()
				delete(edits, "idle") // only the home shard has idle expiry
				each := func(suffix string, f func(queue string)) {
					for name := range edits {
						f(name + suffix)
					}
				}
				for name, edit := range edits {
					cfg := standard(shard)
					edit(&cfg)
					for _, queue := range []string{name, name + "-unchanged"} {
						s.declare(queue, cfg)
						s.send(shard, queue, "a")
					}
				}
				restore := s.backUp(shard)
				if !test.restored {
					s.stop(shard)
				}
				each("", func(queue string) {
					err := s.configure(0, queue, func(c *settings.QueueConfig) {
						c.Retention, c.MaxMessages, c.Redelivery.MaxReceives, c.IdleExpiry = 0, 0, 0, 0
					})
					if test.restored {
						s.must(err)
					}
				})
				s.settle()
				s.Stop(other)
				if test.restored {
					s.Shard(shard).Generation++
					s.replace(shard, restore)
					s.confirm(shard, shard)
					s.Stop(shard) // the hold must survive a restart
				}
				s.Start(shard)
				each("", func(queue string) { s.send(shard, queue, "b") })
				each("-unchanged", func(queue string) { s.send(shard, queue, "b") })
				time.Sleep(3 * time.Minute)
				s.rejectAll(shard, "max-receives")
				s.rejectAll(shard, "retention")

				s.Start(other)
				time.Sleep(5 * time.Second)
				each("", func(queue string) {
					if _, n, err := s.Shard(shard).Engine.Catalog().Get(queue); n != 2 {
						s.t.Errorf("%s has %d messages (error %v), want 2", queue, n, err)
					}
				})
				each("-unchanged", func(queue string) {
					s.rejectAll(shard, queue)
					s.settle()
					if _, n, _ := s.Shard(shard).Engine.Catalog().Get(queue); n == 2 {
						s.t.Errorf("%s discards nothing although its settings are current", queue)
					}
				})
			})
		})
	}
}

func TestShardDiscardsNothingWithoutALinkFromTheHomeShard(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", retaining(5*time.Second, 1))
		s.settle()
		s.send(1, "q", "a")
		s.stop(0)
		time.Sleep(10 * time.Second)
		s.consume(1, "q", 1)
	})
}

func TestRestoredHomeShardWaitsForTheSettingsOfEveryShard(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.declare("q", retaining(20*time.Second, 0))
		s.send(0, "q", "a")
		restore := s.backUp(0)
		s.stop(1)
		s.must(s.setRetention("q", time.Hour)) // reaches only shard 2
		s.stop(2)
		s.Stop(0)
		s.Start(1)
		restore()
		s.Start(0)
		s.settle()
		s.confirm(0, 0)
		s.replace(0, func() {})
		time.Sleep(20 * time.Second)
		s.awaitProblem("shard 2 does not respond", "paused on shard 0")
		s.consume(0, "q", 1)
	})
}
