package core_test

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/failures"
	"github.com/leasemq/broker/core/quota"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
)

// hasProblem checks that the only problem has the given text, or that there is none if the text is empty.
func (n *aclNode) hasProblem(text string) {
	n.t.Helper()
	got := n.as("ann").Failures().Problems()
	if len(got) != min(len(text), 1) || text != "" && !strings.Contains(got[0].String(), text) {
		n.t.Errorf("got the problems %v, want %q", got, text)
	}
}

// conceals checks that the names are not in the text of err, but in that of the error which it wraps.
func (n *aclNode) conceals(err error, names ...string) {
	n.t.Helper()
	for _, name := range names {
		if strings.Contains(err.Error(), name) || !strings.Contains(errors.Unwrap(err).Error(), name) {
			n.t.Errorf("got the error %q that wraps %q, want %q only in the latter", err, errors.Unwrap(err), name)
		}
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
		s.fails(err, core.ErrQuota, "a subscriber has used its share of the store")
		s.conceals(err, "session/gone0")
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

func TestRemedyForAClientsScheduleSparesOtherUsers(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.ok(addSchedule(n.as("ann"), everySecond("job", "a-q"), core.Message{}))
		n.ok(n.as("ann").Delete(t.Context(), "a-q"))
		time.Sleep(2 * failures.MinAge)
		n.hasProblem("'broker queue create a-q', or have its client remove the schedule")
	})
}

func TestUsedShareOfRetainedMessagesIsAProblemButAQuotaIsNot(t *testing.T) {
	for limit, want := range map[int64]string{math.MaxInt64: `retained messages of user "bob" are refused`, 1000: ""} {
		policy := &quota.Policy{Default: quota.Limits{quota.RetainedBytes: limit}}
		var used atomic.Int64
		used.Store(1 << 20)
		tune := func(o *core.Options) {
			usertest.Of(o).Limits = func() *quota.Policy { return policy }
			o.Space = func() (int64, int64) { return used.Load(), 100 << 10 }
		}
		withUsers(t, tune, func(t *testing.T, n *aclNode) {
			var err error
			for i := 0; err == nil && i < 100; i++ {
				m := core.Message{Body: make([]byte, 100<<10)}
				p := core.TopicPublish{Topic: fmt.Sprint("news/", i), Retain: true, Messages: []core.Message{m}}
				_, err = n.as("bob").PublishTopic(t.Context(), p, nil)
			}
			n.fails(err, core.ErrQuota)
			time.Sleep(time.Hour)
			n.hasProblem(want)
			used.Store(0)
			n.hasProblem("")
		})
	}
}

func TestFullSubscriptionIsNamedOnlyToOperators(t *testing.T) {
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		cfg := settings.QueueConfig{MaxMessages: 1, Overflow: settings.OverflowReject}
		n.ok(n.declare("operator", "session/ann", cfg, core.Binding{Filter: "news/x"}))
		n.ok(n.publish("bob", "news/x", core.Message{}))
		err := n.publish("bob", "news/x", core.Message{})
		n.fails(err, core.ErrCopyRefused, "a subscriber's queue is full")
		n.conceals(err, "session/ann")
		n.fails(n.publish("operator", "news/x", core.Message{}), core.ErrCopyRefused, "session/ann")
	})
}
