package core_test

import (
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/settings"
)

// hasProblem checks that the only problem has the given text, or that there is none if the text is empty.
func (n *aclNode) hasProblem(text string) {
	n.t.Helper()
	got := n.as("ann").Failures().Problems()
	if len(got) != min(len(text), 1) || text != "" && !strings.Contains(got[0].String(), text) {
		n.t.Errorf("got the problems %v, want %q", got, text)
	}
}

func TestScheduleWithAnUnknownZoneIsAProblem(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		s := core.Schedule{Name: "nightly", Queue: "a-q", Cron: "0 0 * * *", Zone: "Mars/Olympus"}
		n.ok(n.as("ann").StoreUncheckedSchedule(t.Context(), s))
		time.Sleep(failures.MinAge + time.Second)
		n.hasProblem(`"nightly" cannot run, because this node does not know its time zone`)
		n.ok(n.as("ann").RemoveSchedule(t.Context(), "nightly"))
		n.hasProblem("")
	})
}

func TestUsedShareIsAProblemWhileOrdinaryPublishesWouldFail(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		s.subscribe("gone", 1)
		s.flood("gone", 100_000, 100_000)
		err := s.offer("gone", 100_000, 100_000)
		s.fails(err, core.ErrQuota, "session/gone0")
		if strings.Contains(err.Error(), "full") {
			t.Errorf("the error blames a full queue: %v", err)
		}
		s.servesBystanders()
		time.Sleep(time.Hour)
		s.hasProblem(`"session/gone0"`)
		s.used.Store(0)
		s.hasProblem("")
	})
}

func TestOneOversizedPublishAndAFullQueueAreNoProblems(t *testing.T) {
	withSmallStore(t, func(t *testing.T, s *smallStore) {
		s.ok(s.declare("bob", "b-full", settings.QueueConfig{MaxMessages: 1}))
		s.ok(s.send("bob", "b-full", core.Message{}))
		s.subscribe("big", 1)
		s.used.Store(smallStoreBytes - 200_000)
		s.fails(s.offer("big", 900_000, 0), core.ErrQuota)
		for range 7 {
			s.fails(s.send("bob", "b-full", core.Message{}), core.ErrQueueFull)
			time.Sleep(10 * time.Second)
			s.hasProblem("")
		}
	})
}
