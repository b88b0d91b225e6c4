package core_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

// finish sends and acknowledges messages, and lets a minute pass. It returns when they were acknowledged.
func (n historyNode) finish(bodies ...string) int64 {
	n.t.Helper()
	n.send(bodies...)
	n.consume("q")
	at := n.engine.Now()
	time.Sleep(time.Minute)
	return at
}

func (n historyNode) wantGaps(f inspect.Filter, want ...message.GapReason) {
	n.t.Helper()
	coverage, err := n.operator().HistoryCoverage("q", f)
	n.ok(err)
	var got []message.GapReason
	for _, gap := range coverage.Gaps {
		got = append(got, gap.Reason)
	}
	if !slices.Equal(got, want) {
		n.t.Fatalf("the gaps for %+v are %+v, want %q", f, coverage.Gaps, want)
	}
}

// forgetCoverage restarts the node with the record of the history as version 0.2.0 stores it.
func (n historyNode) forgetCoverage() {
	n.t.Helper()
	n.rewriteRecord(func(stored []byte) []byte {
		rec, err := record.DecodeQueue(stored)
		n.ok(err)
		rec.Coverage = nil
		return record.EncodeQueue(rec)
	})
}

// rewriteRecord restarts the node with another record for the history.
func (n historyNode) rewriteRecord(rewrite func(stored []byte) []byte) {
	n.t.Helper()
	qid, err := n.db.QueueID("$history/q")
	n.ok(err)
	stored, err := n.db.QueueRecord(qid)
	n.ok(err)
	now := n.engine.Now()
	n.ok(n.engine.Close())
	done := make(chan error, 1)
	edit := change.Edit{Kind: change.EditPutQueue, Ref: change.Ref{QID: qid}, Value: rewrite(stored)}
	n.db.Submit(&change.Change{Time: now, Edits: []change.Edit{edit}}, func(_ change.Pos, err error) { done <- err })
	n.ok(<-done)
	n.ok(n.db.Close())
	n.open()
}

func TestHistoryKnowsItsGaps(t *testing.T) {
	var free atomic.Int64
	tune := func(o *core.Options) {
		o.Space = func() (int64, int64) { return 1 << 20, free.Load() }
		o.CommitBytes = 250 << 10
	}
	// Each function loses an entry, and returns when its message was finished.
	for name, c := range map[string]struct {
		reason message.GapReason
		lose   func(n historyNode) int64
	}{
		"too young": {message.GapOff, func(n historyNode) int64 {
			n.ok(n.client.Delete(n.t.Context(), "q"))
			n.declare("q", settings.QueueConfig{})
			defer n.setHistory(week)
			return n.finish("lost")
		}},
		"off and on": {message.GapOff, func(n historyNode) int64 {
			n.setHistory(0)
			n.crash()
			at := n.finish("lost")
			n.wantGaps(inspect.Filter{}, message.GapOff)
			n.setHistory(week)
			return at
		}},
		"aged out": {message.GapAgedOut, func(n historyNode) int64 {
			n.setHistory(time.Hour)
			time.Sleep(10 * time.Second) // so that the entry expires between two sweeps
			at := n.finish("lost")
			time.Sleep(59 * time.Minute)
			n.wantGaps(inspect.Filter{}, message.GapAgedOut)
			time.Sleep(5 * time.Minute)
			n.setHistory(week)
			return at
		}},
		"yielded": {message.GapYielded, func(n historyNode) int64 {
			defer free.Store(free.Swap(0))
			return n.finish("lost")
		}},
		"skipped": {message.GapSkipped, func(n historyNode) int64 {
			n.send("lost")
			n.engine.BlockProducers(core.ErrDiskFull)
			defer n.engine.BlockProducers(nil)
			return n.finish()
		}},
		"without content": {message.GapNoContent, func(n historyNode) int64 {
			n.setHistory(0) // so that the bodies are not shared
			n.send(slices.Repeat([]string{strings.Repeat("x", 100<<10)}, 3)...)
			n.setHistory(week)
			return n.finish()
		}},
		"erased": {message.GapErased, func(n historyNode) int64 {
			at := n.finish("kept", "lost")
			n.startTask(core.MoveOptions{Delete: true, Filter: inspect.Filter{Text: "lost"}})
			n.awaitTask()
			return at
		}},
		"purged": {message.GapErased, func(n historyNode) int64 {
			at := n.finish("lost")
			n.ok(n.operator().Purge(n.t.Context(), "q"))
			return at
		}},
		"damaged and purged": {message.GapOff, func(n historyNode) int64 {
			n.finish("earlier")
			n.rewriteRecord(func([]byte) []byte { return []byte("damaged") })
			time.Sleep(time.Minute)
			at := n.finish("lost")
			time.Sleep(time.Hour) // the queue leaves the memory
			n.ok(n.operator().PurgeHistory(n.t.Context(), "q"))
			return at
		}},
		"removed by 0.2.0": {message.GapUnknown, func(n historyNode) int64 {
			at := n.finish("lost")
			n.ok(n.operator().PurgeHistory(n.t.Context(), "q"))
			n.forgetCoverage()
			return at
		}},
		"skipped by 0.2.0": {message.GapUnknown, func(n historyNode) int64 {
			n.send("lost")
			n.engine.BlockProducers(core.ErrDiskFull)
			at := n.finish()
			n.forgetCoverage()
			return at
		}},
	} {
		t.Run(name, func(t *testing.T) {
			free.Store(1 << 30)
			withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
				lostAt := c.lose(n)
				time.Sleep(time.Minute)
				keptAt := n.finish("kept")
				for range 2 {
					n.wantGaps(inspect.Filter{From: 1}, c.reason)
					n.wantGaps(inspect.Filter{From: lostAt, Until: lostAt + 1}, c.reason)
					n.wantGaps(inspect.Filter{From: keptAt})
					n.wantGaps(inspect.Filter{MaxAge: 90 * time.Second})
					n.wantGaps(inspect.Filter{From: 1, Until: 1000}) // before the queue existed
					n.crash()
				}
			})
		})
	}
}

func TestHistoryThatMissedNothingHasNoGap(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.ok(n.client.Delete(n.t.Context(), "q"))
		n.declare("q", settings.QueueConfig{})
		n.send("sent before the history")
		time.Sleep(time.Hour)
		n.setHistory(week)
		n.ok(n.operator().PurgeHistory(n.t.Context(), "q"))
		n.finish("a")
		n.setHistory(0)
		time.Sleep(time.Hour)
		n.setHistory(week)
		n.wantGaps(inspect.Filter{From: 1})
		n.forgetCoverage()
		n.wantGaps(inspect.Filter{From: 1})

		n.send("purged")
		n.ok(n.client.Purge(n.t.Context(), "q")) // leaves no entry, and keeps the history
		n.crash()
		n.wantGaps(inspect.Filter{From: 1})
	})
}

func TestReplayCountsTheEntriesThatLeaveBeforeTheirTurn(t *testing.T) {
	for name, remove := range map[string]func(n historyNode){
		"purge": func(n historyNode) { n.ok(n.operator().PurgeHistory(n.t.Context(), "q")) },
		"age and restart": func(n historyNode) {
			n.setHistory(time.Second)
			n.crash()
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
				n.finish("a", "b", "c", "d", "e")
				n.startTask(core.MoveOptions{Rate: 1})
				time.Sleep(1500 * time.Millisecond)
				remove(n)
				if task := n.awaitTask(); task.Moved != 2 || task.ToMove != 5 || task.Expired != 3 {
					n.t.Errorf("the replay ended as %+v", task)
				}
			})
		})
	}
}

func TestEmptyHistoryOfAnIdleQueueHasNoGap(t *testing.T) {
	withHistory(t, settings.QueueConfig{History: time.Hour}, nil, func(n historyNode) {
		time.Sleep(3 * time.Hour)
		n.wantGaps(inspect.Filter{From: 1})
	})
}

func TestPolicyCoversAnIdleQueueFromTheStart(t *testing.T) {
	for name, turnOff := range map[string]func(n historyNode){
		"first history": func(n historyNode) {
			n.ok(n.client.Delete(n.t.Context(), "q"))
			n.declare("q", settings.QueueConfig{})
		},
		"off and on": func(n historyNode) {
			n.finish("earlier")
			n.setHistory(0)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
				turnOff(n)
				time.Sleep(time.Minute)
				lostAt := n.finish("lost")
				time.Sleep(time.Hour)
				if core.IsLoaded(n.engine, "q") {
					n.t.Fatal("the queue is still in memory")
				}
				n.engine.SetPolicies(historyPolicy(week))
				time.Sleep(time.Second)
				deployedAt := n.engine.Now()
				time.Sleep(time.Second)
				n.finish("kept")
				n.wantGaps(inspect.Filter{From: deployedAt})
				n.wantGaps(inspect.Filter{From: lostAt, Until: lostAt + 1}, message.GapOff)
			})
		})
	}
}
