package core_test

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/repair"
	"github.com/leasemq/broker/storage"
)

// restartWith restarts the node once with further options.
func (n *aclNode) restartWith(tune func(*core.Options)) {
	base := n.tune
	defer func() { n.tune = base }()
	n.tune = func(o *core.Options) {
		base(o)
		tune(o)
	}
	n.restart()
}

// restartAfterEarlierRelease restarts the node as if v0.2.0 had made a change in between.
func (n *aclNode) restartAfterEarlierRelease() {
	n.restartWith(func(o *core.Options) {
		limit, err := record.ReadSeq(o.Store, record.SeqLimit)
		n.ok(err)
		done := make(chan error, 1)
		raise := &change.Change{Time: o.Boot.LastTime, Edits: []change.Edit{record.PutSeq(record.SeqLimit, limit+1)}}
		o.Committer.Submit(raise, func(_ change.Pos, err error) { done <- err })
		n.ok(<-done)
	})
}

func (n *aclNode) dropJobRecords() {
	n.t.Helper()
	tx := n.as("operator").Begin()
	for _, name := range n.jobRecords() {
		n.ok(tx.DropRecord(name))
	}
	_, err := tx.Commit(context.Background())
	n.ok(err)
}

// jobReads counts the delayed messages that are read, and calls a function before the next read of the index of jobs.
type jobReads struct {
	change.Store
	delayed     atomic.Int64
	beforeIndex atomic.Pointer[func()]
}

func (s *jobReads) Delayed(
	q change.QID, due uint64, seq change.Seq, end uint64, visit func(uint64, change.Seq, []byte) bool,
) error {
	return s.Store.Delayed(q, due, seq, end, func(due uint64, seq change.Seq, rec []byte) bool {
		s.delayed.Add(1)
		return visit(due, seq, rec)
	})
}

func (s *jobReads) Records(prefix, after string, visit func(string, []byte) bool) error {
	if strings.Contains(prefix, "$jobs/") {
		if f := s.beforeIndex.Swap(nil); f != nil {
			(*f)()
		}
	}
	return s.Store.Records(prefix, after, visit)
}

func TestRemovalAfterARestartReadsNoDelayedMessages(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		removeUnknown := func(when string) {
			t.Helper()
			reads := new(jobReads)
			n.restartWith(func(o *core.Options) { reads.Store, o.Store = o.Store, reads })
			n.ok(n.removeJob("ann", "unknown"))
			if got := reads.delayed.Load(); got != 0 {
				t.Errorf("%s, a removal read %d delayed messages", when, got)
			}
		}
		n.ok(n.send("ann", "a-q", delayedJob("x", time.Hour)))
		removeUnknown("in a new store")

		n.restartAfterEarlierRelease()
		n.listsJobs("ann", "x")
		n.ok(n.send("ann", "a-q", delayedJob("y", time.Hour)))
		removeUnknown("after an upgrade")
	})
}

func TestJobThatIsSentDuringARemovalCanBeRemoved(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		reads := new(jobReads)
		n.restartWith(func(o *core.Options) {
			reads.Store, o.Store = o.Store, reads
			o.Committer = lateCommitter{o.Committer}
		})
		n.ok(n.send("ann", "a-q", delayedJob("loads the queue", time.Hour)))
		ann := n.as("ann")
		reads.beforeIndex.Store(new(func() {
			n.ok(ann.PublishAsync("a-q", []core.Message{delayedJob("x", time.Hour)}, func([]core.Published, error) {}))
			time.Sleep(25 * time.Millisecond) // the store has the job, but has not reported that yet
		}))
		n.ok(ann.RemoveJobs(t.Context(), core.AllJobs()))
		n.ok(n.removeJob("ann", "x"))
		n.holds("a-q", 0)
	})
}

func TestRepetitionsThatAnEarlierReleaseStoredAreRemoved(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		first := delayedJob("x", time.Hour)
		repetition := first
		repetition.ID = core.NewMessageID()
		n.ok(n.send("ann", "a-q", first, repetition))
		n.dropJobRecords()
		n.restartAfterEarlierRelease()
		n.ok(n.removeJob("ann", "x"))
		n.holds("a-q", 0)
	})
}

func TestJobsAreRemovedAfterASalvage(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.ok(n.send("ann", "a-q", delayedJob("x", time.Hour)))
		n.dropJobRecords()
		n.ok(n.engine.Close())
		_, err := repair.Repair(&storage.Salvage{DB: n.db})
		n.ok(err)
		n.ok(n.db.Close())
		n.open()
		n.ok(n.removeJob("ann", "x"))
		n.holds("a-q", 0)
	})
}

func TestImportedJobsAreRemoved(t *testing.T) {
	withJobs(t, func(t *testing.T, n *aclNode) {
		n.listsJobs("ann", "")
		imported := delayedJob("x", time.Hour)
		imported.Job = false
		n.ok(n.send("operator", "a-q", imported, core.Message{Origin: core.OriginSQS, Delay: time.Hour}))
		n.fails(n.as("ann").RemoveJobs(t.Context(), core.AllJobs()), core.ErrInvalidArgument, "imported")
		n.ok(n.removeJob("ann", "x"))
		n.holds("a-q", 1)
	})
}
