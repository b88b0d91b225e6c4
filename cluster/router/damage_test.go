package router_test

import (
	"bytes"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/cluster/router"
	"github.com/leasemq/broker/core"
)

// damage selects the data of the queue "bad" that cannot be decoded.
type damage struct {
	shard         int
	record, state atomic.Bool
}

type damagedStore struct {
	core.Store
	damage *damage
}

func (d *damage) tune(o *core.Options) {
	if o.Shard == d.shard {
		o.Store = damagedStore{o.Store, d}
	}
}

func (s damagedStore) QueueRecord(qid core.QID) ([]byte, error) {
	b, err := s.Store.QueueRecord(qid)
	if s.damage.record.Load() && bytes.Contains(b, []byte(`"name":"bad"`)) {
		b = b[:len(b)/2]
	}
	return b, err
}

func (s damagedStore) QueueState(qid core.QID) ([]byte, error) {
	if bad, _ := s.QueueID("bad"); s.damage.state.Load() && qid == bad {
		return []byte{0xff}, nil
	}
	return s.Store.QueueState(qid)
}

// restartWith sets a flag while the shard is stopped, so that the shard has to read its queues again.
func (f *fixture) restartWith(shard int, flag *atomic.Bool, value bool) {
	f.stop(shard)
	flag.Store(value)
	f.restart(shard)
}

// awaitProblem waits until the status has a problem that contains all of the texts.
func (f *fixture) awaitProblem(texts ...string) {
	f.t.Helper()
	f.eventually("the status reports "+strings.Join(texts, " and "), func() bool {
		return slices.ContainsFunc(f.status(0).Problems, func(problem string) bool {
			return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(problem, text) })
		})
	})
}

func TestDamagedDefinitionIsSkippedAndItsCopiesAreKept(t *testing.T) {
	var d damage
	f := newFixture(t, 3, d.tune)
	f.declare("bad", standard(1))
	f.declare("q", standard())
	f.send(1, "bad", "a")
	f.restartWith(0, &d.record, true)
	f.Start(3)
	f.Add(3)
	f.wantPlacement(3, "q", []int{0, 1, 2, 3}, []int{0, 1, 2, 3})
	f.awaitProblem(`"bad"`, "unreadable")
	_, err := f.Client(3).Local().Queue(t.Context(), "bad")
	f.wantError(err, core.ErrNoQueue)

	// The intact copies show which shard the queue depends on.
	f.wantError(f.tryDrain(0, 1), router.ErrState)
	f.must(f.tryDrain(0, 2))
	f.awaitRetired(2, "q")
	f.consume(2, "bad", 1) // needs the copies on shards 1 and 2
}

func TestSourcesOfDamagedTargetGainNoShard(t *testing.T) {
	var d damage
	f := newFixture(t, 1, d.tune)
	f.declare("bad", standard())
	f.declare("middle", movingTo(standard(), "bad"))
	f.declare("source", movingTo(standard(), "middle"))
	f.restartWith(0, &d.record, true)
	f.Start(1)
	f.Add(1)
	f.awaitProblem(`"source"`, `"bad"`)
	f.wantError(f.trySend(1, "source", "", "a"), core.ErrCorrupt) // shard 1 would skip the forwarding rule
}

func TestDamagedCopyBlocksNoOtherQueue(t *testing.T) {
	d := damage{shard: 1}
	f := newFixture(t, 2, d.tune)
	f.declare("bad", standard())
	f.restartWith(1, &d.record, true)
	f.awaitProblem("shard 1", `"bad"`, "unreadable")
	f.declare("q", standard())
	f.send(0, "bad", "a")
	f.must(f.tryDrain(0, 1))
	f.awaitRetired(1, "q", "bad")
	f.consume(0, "bad", 1)
}

func TestShardWithUnreadableMessageCountDoesNotRetire(t *testing.T) {
	d := damage{shard: 1}
	f := newFixture(t, 2, d.tune)
	f.declare("bad", standard())
	f.send(1, "bad", "a")
	f.restartWith(1, &d.state, true)
	f.must(f.tryDrain(0, 1))
	f.awaitProblem("shard 1", `"bad"`, "unreadable")
	f.wantDraining(1)
	f.restartWith(1, &d.state, false)
	f.consume(0, "bad", 1)
	f.awaitRetired(1, "bad")
}

func TestFailedDeletionOfDamagedQueueKeepsItsPartitions(t *testing.T) {
	var d damage
	f := newFixture(t, 2, d.tune)
	f.declare("bad", standard())
	f.send(1, "bad", "a")
	f.restartWith(0, &d.state, true)
	f.wantError(f.Client(0).Delete(t.Context(), "bad"), core.ErrCorrupt)
	f.restartWith(0, &d.state, false)
	f.consume(0, "bad", 1)
}
