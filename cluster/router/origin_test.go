package router_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
)

// testOrigin is a router.DefinitionStore that offers to replace any other origin with "ours".
type testOrigin struct {
	id           atomic.Value
	mayBeForeign bool
}

func (o *testOrigin) Origin() string     { return o.id.Load().(string) }
func (o *testOrigin) MayBeForeign() bool { return o.mayBeForeign }

func (o *testOrigin) PlanReplacement(context.Context) ([]string, func(context.Context) error) {
	if o.Origin() == "ours" {
		return nil, nil
	}
	return []string{"other users"}, func(ctx context.Context) error {
		if ctx.Err() == nil {
			o.id.Store("ours")
		}
		return ctx.Err()
	}
}

// setOrigin applies from the shard's next start.
func (s *simulation) setOrigin(shard int, id string) *testOrigin {
	o := new(testOrigin)
	o.id.Store(id)
	s.Shard(shard).Origin = o
	return o
}

// startOver stops all shards, and starts a new cluster with n of them. Each result puts the data of the previous cluster
// in place of a stopped shard's.
func (s *simulation) startOver(n int, origin string) (previous []func()) {
	s.settle()
	for shard := 0; s.Shard(shard) != nil; shard++ {
		s.Stop(shard)
		restore, o := s.Backup(shard), s.Shard(shard).Origin
		previous = append(previous, func() {
			restore()
			s.Shard(shard).Origin = o
		})
		s.Empty(shard)
		s.setOrigin(shard, origin)
	}
	for shard := range n {
		s.Start(shard)
		s.Add(shard)
	}
	s.settle()
	return previous
}

func (s *simulation) wantOnlySuspended(want ...int) {
	s.t.Helper()
	s.settle()
	var got []int
	for shard := 0; s.Shard(shard) != nil; shard++ {
		if r := s.Shard(shard).Router; r != nil && r.Suspended() != nil {
			got = append(got, shard)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		s.t.Fatalf("the shards %v are suspended, want %v", got, want)
	}
}

func TestForeignDataSuspendsNoShardThatKeptRunning(t *testing.T) {
	for wrong := range 2 {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			simulate(t, 3, func(s *simulation) {
				s.startOver(3, "theirs")
				theirs, intact := s.startOver(3, "ours"), 1-wrong
				s.declare("q", standard(intact))
				s.declare("lost", standard(wrong))
				s.replace(wrong, theirs[wrong])
				s.wantOnlySuspended(wrong)
				s.Shard(intact).Continues = true
				s.Handover(intact)
				s.wantOnlySuspended(wrong)
				s.send(2, "q", "between intact shards")
				s.wantError(s.trySend(2, "lost", "", "exposed"), core.ErrShardUnavailable)
				if problems := strings.Join(s.status(intact).Problems, "\n"); !strings.Contains(problems, "different clusters") {
					s.t.Errorf("the problems do not name the cause: %s", problems)
				}
			})
		})
	}
}

func TestSuspensionByForeignDataEndsWhenTheRightDataReturns(t *testing.T) {
	for wrong := range 2 {
		t.Run(fmt.Sprint(wrong), func(t *testing.T) {
			simulate(t, 2, func(s *simulation) {
				s.startOver(2, "theirs")
				theirs := s.startOver(2, "ours")
				original := s.replace(wrong, theirs[wrong])
				s.replace(1-wrong, func() {}) // after a cold start, either shard may have the wrong data
				s.wantOnlySuspended(0, 1)
				s.setOrigin(wrong, "ours")
				s.replace(wrong, original)
				s.wantOnlySuspended()
				s.wantHealthy()
			})
		})
	}
}

func TestAfterAColdStartNoMajorityDecidesWhichDataIsRight(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.startOver(3, "ours")
		s.empty(2)
		s.confirm(2, 2) // the other cluster's confirmations must not count in this one
		foreign := s.startOver(3, "new")
		own := s.startOver(0, "")
		foreign[2]()
		s.Start(2)
		for shard := range 2 {
			own[shard]()
			s.Start(shard)
			s.settle()
		}
		s.wantOnlySuspended(0, 1, 2)
		s.replace(2, own[2])
		s.wantOnlySuspended()
	})
}

func TestForeignShardsDoNotVouchForEachOther(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.startOver(3, "theirs")
		theirs := s.startOver(3, "ours")
		s.replace(1, theirs[1])
		s.replace(2, theirs[2])
		s.wantOnlySuspended(1, 2)
	})
}

func TestForeignDataAsANewShardSuspendsNothing(t *testing.T) {
	for _, shards := range []int{1, 2} {
		t.Run(fmt.Sprint(shards), func(t *testing.T) {
			simulate(t, 3, func(s *simulation) {
				s.startOver(3, "theirs")
				s.startOver(shards, "ours")[2]()
				s.setOrigin(2, "theirs").mayBeForeign = shards == 1 // otherwise, a single shard looks like an emptied one
				s.Start(2)
				s.wantOnlySuspended()
			})
		})
	}
}

func TestShardThatChangesItsOriginKeepsItsMessagesAndChangesNoOtherShard(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.startOver(3, "ours")
		s.declare("q", retaining(time.Hour, 0, 2))
		s.send(0, "q", "ours")
		ours := s.startOver(3, "theirs")
		s.declare("q", retaining(time.Second, 1)) // changed later than ours
		s.declare("backlog", standard(1))
		s.send(1, "backlog", "theirs")
		s.must(s.Shard(0).Router.Drain(s.t.Context(), 2))
		s.startOver(0, "")[1]()
		ours[0]()
		ours[2]()
		for shard := range 3 {
			s.Start(shard)
		}
		s.settle()

		_, err := s.Shard(0).Router.Confirm(s.t.Context(), 1, true, s.preview(1, 1))
		s.wantError(err, router.ErrState) // only its own admins decide
		_, err = s.Shard(1).Router.Confirm(s.t.Context(), 1, true, "")
		s.wantError(err, router.ErrState)
		s.confirm(1, 1)
		s.wantOnlySuspended()
		for shard := range 3 {
			s.wantRetention(shard, "q", time.Hour)
			if state := s.Shard(shard).Router.ShardState(2); state != router.Active {
				s.t.Errorf("shard %d lists shard 2 as %q", shard, state)
			}
		}
		older := s.backUp(1)
		s.consume(1, "q", 1)
		s.replace(1, older)
		s.confirm(0, 1) // must not take the backlog for that of a deleted queue
		s.declare("backlog", standard(1))
		s.consume(0, "backlog", 1)
	})
}

func TestHomeShardThatChangesItsOriginTakesTheQueuesBack(t *testing.T) {
	simulate(t, 2, func(s *simulation) {
		s.startOver(2, "ours")
		s.declare("q", standard(1))
		s.send(1, "q", "kept")
		s.startOver(1, "new")[1]()
		s.declare("new", standard(0))
		s.send(0, "new", "accepted")
		s.Start(1)
		s.wantOnlySuspended(0)
		s.wantError(s.trySend(0, "new", "", "refused"), core.ErrShardUnavailable)
		ctx, cancel := context.WithCancel(s.t.Context())
		cancel()
		_, err := s.Shard(0).Router.Confirm(ctx, 0, true, s.preview(0, 0))
		s.wantError(err, context.Canceled)
		s.Stop(1)
		s.replace(0, func() {})
		s.wantOnlySuspended(0)
		s.Start(1)
		s.confirm(0, 0)
		s.wantHealthy()
		s.consume(0, "q", 1)
		s.consume(1, "new", 1)
	})
}

func TestChangeOfOriginEndsTheLinksToShardsOfTheOldOne(t *testing.T) {
	simulate(t, 3, func(s *simulation) {
		s.startOver(3, "theirs")
		s.declare("one", standard(1))
		s.declare("two", standard(2))
		s.confirm(1, 1)
		s.wantError(s.trySend(1, "two", "", "exposed"), core.ErrShardUnavailable)
		s.wantError(s.trySend(2, "one", "", "exposed"), core.ErrShardUnavailable)
		s.wantOnlySuspended()
	})
}
