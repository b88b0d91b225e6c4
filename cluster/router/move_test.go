package router_test

import (
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
)

func (f *fixture) startMove(via int, o core.MoveOptions) core.MoveTask {
	f.t.Helper()
	task, err := f.Client(via).StartMove(f.t.Context(), o)
	f.must(err)
	return task
}

// awaitMove waits until the newest task of a queue is in the given state.
func (f *fixture) awaitMove(via int, source string, state core.MoveState) (task core.MoveTask) {
	f.t.Helper()
	f.eventually("the move task is in the expected state", func() bool {
		tasks, err := f.Client(via).MoveTasks(f.t.Context(), source, 1)
		f.must(err)
		task = tasks[0]
		return task.State == state
	})
	return task
}

// localMoves returns the tasks that one shard runs for a queue.
func (f *fixture) localMoves(shard int, source string) []core.MoveTask {
	f.t.Helper()
	tasks, err := f.Client(shard).Local().MoveTasks(f.t.Context(), source, core.MoveTasksKept)
	f.must(err)
	return tasks
}

// newRedriveFixture starts three shards, each with n dead letters of "q" in "dead".
func newRedriveFixture(t *testing.T, n int) *fixture {
	f := newFixture(t, 3)
	f.declareWithDeadLetters()
	for shard := range 3 {
		f.send(shard, "q", numbered("m", n)...)
	}
	f.deadLetterAll(0, "q", 3*n)
	return f
}

func TestRedriveIsOneTaskOverAllPartitions(t *testing.T) {
	f := newRedriveFixture(t, 4)
	started := f.startMove(1, core.MoveOptions{Source: "dead", Rate: 500})
	if got := f.awaitMove(2, "dead", core.MoveCompleted); got.ID != started.ID || got.ToMove != 12 || got.Moved != 12 || got.Rate != 500 {
		t.Errorf("got %+v", got)
	}
	f.wantStored("q", 4, 4, 4)
	rate := 0
	for shard := range 3 {
		rate += f.localMoves(shard, "dead")[0].Rate
	}
	if rate != 500 {
		t.Errorf("the rates of the partitions add up to %d", rate)
	}
	for range core.MoveTasksKept + 1 {
		started = f.startMove(0, core.MoveOptions{Source: "dead"})
		f.awaitMove(0, "dead", core.MoveCompleted)
	}
	if tasks, err := f.Client(1).MoveTasks(t.Context(), "dead", 100); err != nil || len(tasks) != core.MoveTasksKept || tasks[0].ID != started.ID {
		t.Errorf("got %+v, %v", tasks, err)
	}
	f.must(f.Client(1).Delete(t.Context(), "dead"))
	f.must(f.Client(0).Records(t.Context(), "shards/moves/", "", func(name string, _ []byte) bool {
		t.Errorf("record %s has outlived its queue", name)
		return true
	}))
}

func TestRedriveWaitsForMissingShardAndSurvivesRestarts(t *testing.T) {
	f := newRedriveFixture(t, 2)
	f.stop(2)
	f.startMove(1, core.MoveOptions{Source: "dead"})
	f.eventually("shard 1 has moved its messages", func() bool { return f.local(1, "q").Messages == 2 })
	_, err := f.Client(1).StartMove(t.Context(), core.MoveOptions{Source: "dead"})
	f.wantError(err, core.ErrMoveActive)
	f.stop(0)
	f.send(1, "dead", "later") // a second start of the share would move this message too
	f.stop(1)
	for shard := range 3 {
		f.restart(shard)
	}
	if got := f.awaitMove(2, "dead", core.MoveCompleted); got.ToMove != 6 || got.Moved != 6 {
		t.Errorf("got %+v", got)
	}
	f.wantStored("q", 2, 2, 2)
	f.wantStored("dead", 0, 1, 0)
}

func TestCanceledRedriveMovesNothingOnShardThatReturns(t *testing.T) {
	f := newRedriveFixture(t, 100)
	f.stop(2)
	task := f.startMove(1, core.MoveOptions{Source: "dead", Rate: 3})
	_, err := f.Client(1).CancelMove(t.Context(), "dead", task.ID)
	f.must(err)
	_, err = f.Client(0).CancelMove(t.Context(), "dead", task.ID)
	f.wantError(err, core.ErrNoMove)
	f.awaitMove(1, "dead", core.MoveCancelling)
	f.restart(2)
	got := f.awaitMove(2, "dead", core.MoveCancelled)
	if moved := f.local(0, "q").Messages + f.local(1, "q").Messages; got.Moved != moved || moved >= 200 || f.local(2, "q").Messages > 0 {
		t.Errorf("got %+v, with %d messages moved on the other shards", got, moved)
	}
}

func TestPartitionsTakeTurnsIfTheRateIsBelowTheirNumber(t *testing.T) {
	f := newRedriveFixture(t, 100)
	f.startMove(0, core.MoveOptions{Source: "dead", Rate: 1})
	if n := len(f.localMoves(1, "dead")) + len(f.localMoves(2, "dead")); n > 0 || f.localMoves(0, "dead")[0].Rate != 1 {
		t.Fatalf("%d other partitions have started", n)
	}
	f.must(f.Client(0).Local().Purge(t.Context(), "dead")) // ends the first share
	f.eventually("the next partition has started", func() bool { return len(f.localMoves(1, "dead")) == 1 })
}

func TestRedriveChecksItsDestinationAndReportsFailures(t *testing.T) {
	f := newRedriveFixture(t, 1)
	f.declare("narrow", standard(0, 1))
	for destination, want := range map[string]error{"narrow": core.ErrCrossShard, "missing": core.ErrMoveTarget, "dead": core.ErrInvalidArgument} {
		for _, checkOnly := range []bool{false, true} {
			_, err := f.Client(2).StartMove(t.Context(), core.MoveOptions{Source: "dead", Destination: destination, CheckOnly: checkOnly})
			f.wantError(err, want)
		}
	}
	_, err := f.Client(2).StartMove(t.Context(), core.MoveOptions{Source: "dead", CheckOnly: true})
	f.must(err) // starts no task, or the next one would be refused or find no messages
	f.send(1, "dead", "has no origin")
	f.startMove(2, core.MoveOptions{Source: "dead"})
	if got := f.awaitMove(2, "dead", core.MoveFailed); got.Failure != core.MoveFailureNoOrigin || got.Moved != 3 {
		t.Errorf("got %+v", got)
	}
}

func TestRedriveOfQueueOnHomeShardWorksFromAnyShard(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("from", standard(0))
	f.declare("to", standard())
	f.send(1, "from", numbered("m", 100)...)
	task := f.startMove(1, core.MoveOptions{Source: "from", Destination: "to", Rate: 1})
	_, err := f.Client(1).CancelMove(t.Context(), "from", task.ID)
	f.must(err)
	if got := f.awaitMove(1, "from", core.MoveCancelled); got.ID != task.ID || got.ToMove != 100 {
		t.Errorf("got %+v", got)
	}
}

func TestRedriveEmptiesDeadLettersOfDrainingShard(t *testing.T) {
	for _, destination := range []string{"", "created-later"} {
		t.Run("to "+destination, func(t *testing.T) {
			f := newRedriveFixture(t, 2)
			f.must(f.tryDrain(0, 2))
			f.declare("created-later", standard())
			f.startMove(2, core.MoveOptions{Source: "dead", Destination: destination})
			if destination == "" {
				destination = "q"
			}
			f.consume(0, destination, 6)
			f.awaitRetired(2, "q", "dead", "created-later")
			if got := f.awaitMove(1, "dead", core.MoveCompleted); got.Moved != 6 {
				t.Errorf("got %+v", got)
			}
		})
	}
}

func TestDeletionSharesItsLimitBetweenPartitions(t *testing.T) {
	f := newRedriveFixture(t, 4)
	f.receive(2, "dead", 2)
	f.startMove(1, core.MoveOptions{Source: "dead", Delete: true, Filter: inspect.Filter{Source: "q"}, Limit: 6})
	if got := f.awaitMove(2, "dead", core.MoveCompleted); got.Moved != 6 || !got.Delete {
		t.Errorf("got %+v", got)
	}
	f.wantStored("dead", 0, 2, 4)
	f.wantStored("q", 0, 0, 0)
}

func TestRefNamesAMessageOfOnePartition(t *testing.T) {
	f := newRedriveFixture(t, 2)
	page, err := f.Client(0).Search(t.Context(), "dead", core.SearchOptions{Limit: 6})
	f.must(err)
	filter := inspect.Filter{Refs: []string{inspect.FormatRef(page.Messages[3].Receipt.Key())}}
	f.startMove(2, core.MoveOptions{Source: "dead", Delete: true, Filter: filter})
	f.awaitMove(2, "dead", core.MoveCompleted)
	f.wantStored("dead", 2, 1, 2)
}

func TestShareThatStartsLateLeavesNewerMessages(t *testing.T) {
	f := newFixture(t, 2)
	f.declare("dead", standard(0, 1))
	f.send(0, "dead", numbered("m", 300)...)
	f.send(1, "dead", "match")
	f.startMove(1, core.MoveOptions{Source: "dead", Delete: true, Filter: inspect.Filter{Text: "m"}, Rate: 1})
	f.eventually("the task has run for a second", func() bool { return f.local(0, "dead").Messages < 299 })
	f.send(1, "dead", "match that came later")
	f.must(f.Client(0).Local().Purge(t.Context(), "dead")) // ends the first share
	f.awaitMove(1, "dead", core.MoveCompleted)
	if got := f.consume(1, "dead", 1); got[0] != "match that came later" {
		t.Errorf("got %q, want only the later message", got)
	}
	f.wantStored("dead", 0, 0)
}

func TestFinishedTaskForgetsItsFilterOnEveryShard(t *testing.T) {
	f := newRedriveFixture(t, 2)
	f.startMove(1, core.MoveOptions{Source: "dead", Delete: true, Filter: inspect.Filter{Text: "m"}})
	tasks := []core.MoveTask{f.awaitMove(2, "dead", core.MoveCompleted)}
	f.wantStored("dead", 0, 0, 0)
	for shard := range 3 {
		tasks = append(tasks, f.localMoves(shard, "dead")...)
	}
	for _, task := range tasks {
		if task.Filter.IsZero() || task.Filter.Text != "" {
			t.Errorf("the filter is %+v, want a redacted one", task.Filter)
		}
	}
}
