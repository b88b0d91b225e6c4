package router_test

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// resolveConflict checks that the queue prevents the confirmation of shard 0. It then deletes the queue as the refusal
// says, and returns the bodies that it has exported.
func (s *simulation) resolveConflict(queue, preview string) (bodies []string) {
	s.t.Helper()
	ctx := s.t.Context()
	for _, apply := range []bool{true, false} {
		_, err := s.Shard(0).Router.Confirm(ctx, 0, apply, preview)
		s.wantError(err, router.ErrState)
		if !strings.Contains(err.Error(), `settings: "`+queue+`".`) {
			s.t.Fatalf("got %q, want a refusal that names only %s", err, queue)
		}
	}
	operator := s.Shard(0).Engine.Client(core.Principal{Broker: true, Operator: true})
	page, err := operator.Search(ctx, queue, core.SearchOptions{Limit: 10})
	s.must(err)
	for _, m := range page.Messages {
		bodies = append(bodies, string(m.Body))
	}
	s.must(operator.Delete(ctx, queue))
	return bodies
}

func TestConfirmationIsRefusedWhileItWouldSplitAQueue(t *testing.T) {
	for name, c := range map[string]struct{ lost, again settings.QueueConfig }{
		"kind":      {fifo(1), standard(0)},
		"shards":    {fifo(1), fifo(0)},
		"placement": {fifo(), fifo()},
		"settings":  {retaining(time.Hour), retaining(time.Minute)},
	} {
		for _, origin := range []string{"ours", "new"} {
			t.Run(name+"/"+origin, func(t *testing.T) {
				simulate(t, 2, func(s *simulation) {
					s.startOver(2, "ours")
					s.declare("q", c.lost)
					s.declare("equal", standard())
					s.send(1, "equal", "kept")
					var group string
					for s.local(1, "q").Messages == 0 {
						group += "g"
						s.must(s.trySend(1, "q", group, "first"))
					}
					s.startOver(1, origin)[1]()
					s.declare("q", c.again)
					s.declare("equal", standard())
					s.must(s.trySend(0, "q", group, "second"))
					s.Start(1)
					s.wantOnlySuspended(0)

					exported := s.resolveConflict("q", "")
					s.wantError(s.Client(0).Delete(s.t.Context(), "equal"), core.ErrShardUnavailable)
					s.confirm(0, 0)
					s.wantHealthy()
					s.must(s.trySend(1, "q", group, exported[0]))
					if got := s.consume(0, "q", 2); !slices.Equal(got, []string{"first", "second"}) {
						s.t.Errorf("got %q, want both messages in order", got)
					}
					s.consume(0, "equal", 1)
				})
			})
		}
	}
}

func TestShardZeroIsNotResumedWhileNoOtherShardResponds(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.startOver(2, "ours")
		s.declare("q", fifo(1))
		s.startOver(1, "ours")[1]()
		s.declare("q", fifo(0))
		s.Start(1)
		s.wantOnlySuspended(0)

		s.Stop(1)
		synctest.Wait() // shard 0 notices that the link has ended
		for _, apply := range []bool{false, true} {
			_, err := s.Shard(0).Router.Confirm(s.t.Context(), 0, apply, "")
			s.wantError(err, router.ErrState)
		}
		s.Start(1)
		s.wantOnlySuspended(0)
		s.resolveConflict("q", "")
		s.confirm(0, 0)
		s.wantHealthy()
	})
}

func TestQueueCreatedAfterThePreviewPreventsTheConfirmation(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.startOver(2, "ours")
		s.declare("q", fifo(1))
		s.startOver(1, "new")[1]()
		s.setOrigin(1, "ours").mayBeForeign = true
		s.Start(1)
		s.wantOnlySuspended()
		preview := s.preview(0, 0)
		s.declare("q", fifo(0))
		s.resolveConflict("q", preview)
		s.confirm(0, 0)
		s.wantHealthy()
	})
}

func TestRestoredMessagesOfAReplacedQueuePreventTheConfirmation(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.declare("q", standard())
		s.send(0, "q", "old")
		restore := s.backUp(0)
		s.must(s.Client(0).Delete(s.t.Context(), "q"))
		s.declare("q", fifo(1))
		s.must(s.trySend(1, "q", "g", "kept"))
		s.replace(0, restore)
		s.resolveConflict("q", "")
		s.confirm(0, 0)
		s.wantHealthy()
		s.consume(0, "q", 1)
	})
}
