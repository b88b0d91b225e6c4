package core_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// declareAll creates standard queues.
func declareAll(t *testing.T, n *node, names ...string) {
	t.Helper()
	for _, name := range names {
		if _, _, err := n.client.Declare(t.Context(), name, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
	}
}

func numbered(from, n int) []core.Message {
	msgs := make([]core.Message, n)
	for i := range msgs {
		msgs[i] = text(strconv.Itoa(from + i))
	}
	return msgs
}

func mustStartMove(t *testing.T, n *node, o core.MoveOptions) core.MoveTask {
	t.Helper()
	task, err := n.client.StartMove(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	return task
}

func newestMove(t *testing.T, n *node, source string) core.MoveTask {
	t.Helper()
	tasks, err := n.client.MoveTasks(t.Context(), source, 1)
	if err != nil || len(tasks) != 1 {
		t.Fatalf("move tasks of %s = %v, %v; want one task", source, tasks, err)
	}
	return tasks[0]
}

// count increments seen[body] for each message in the queue. It returns the number of messages.
func count(t *testing.T, n *node, queue string, seen map[string]int) (messages int) {
	t.Helper()
	var pos core.PeekPos
	for {
		got, next, err := n.client.Peek(t.Context(), queue, pos, 1000)
		if err != nil {
			t.Fatal(err)
		}
		if len(got) == 0 {
			return messages
		}
		for i := range got {
			seen[string(got[i].Body)]++
		}
		messages, pos = messages+len(got), next
	}
}

// This test crashes the node at different points during a move task, and varies how much unsynced data survives. Each
// message must end up in exactly one queue. After the restart, the task must finish and report the right count.
func TestMoveSurvivesACrashAfterEachChange(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	const total = 300
	for _, rate := range []int{0, core.MaxMoveRate} {
		for changes := range 10 {
			for _, kept := range []int{0, 50, 100} {
				t.Run(fmt.Sprintf("rate=%d/changes=%d/kept=%d", rate, changes, kept), func(t *testing.T) {
					onNode(t, new(node), func(t *testing.T, n *node) {
						declareAll(t, n, "to")
						publish(t, n, numbered(0, total)...)
						startMoveCutOff(t, n, core.MoveOptions{Source: "q", Destination: "to", Rate: rate}, changes)
						crashKeeping(t, n, kept)
						checkMoved(t, n, total, changes > 0)
					})
				})
			}
		}
	}
}

// startMoveCutOff starts a move task, lets the given number of Changes commit, and blocks all later commits.
func startMoveCutOff(t *testing.T, n *node, o core.MoveOptions, changes int) {
	t.Helper()
	synctest.Wait()
	n.gate.hold()
	n.gate.allow(changes)
	client := n.client
	go func() { _, _ = client.StartMove(context.Background(), o) }()
	time.Sleep(time.Second)
	synctest.Wait()
}

// crashKeeping simulates a crash of the node in which the given percentage of the unsynced data survives.
func crashKeeping(t *testing.T, n *node, percent int) {
	t.Helper()
	after := n.fs.(*vfs.MemFS).CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(1, uint64(percent)))})
	n.gate.fail()
	n.close()
	n.fs, n.gate = after, n.gate.again()
	n.open()
}

// checkMoved checks that no message was lost or duplicated by a crash during a move task. If the task still exists
// after the crash, it must have moved all messages. If durable is true, the task must still exist.
func checkMoved(t *testing.T, n *node, total int, durable bool) {
	t.Helper()
	time.Sleep(time.Minute)
	seen := map[string]int{}
	source, moved := count(t, n, "q", seen), count(t, n, "to", seen)
	if source+moved != total || len(seen) != total {
		t.Errorf("the source has %d messages and the destination %d, with %d distinct bodies; want %d messages in total, all distinct", source, moved, len(seen), total)
	}
	tasks, err := n.client.MoveTasks(t.Context(), "q", 10)
	if err != nil || durable && len(tasks) != 1 {
		t.Fatalf("move tasks = %+v, %v; want a durable task to survive the crash", tasks, err)
	}
	for _, task := range tasks {
		if task.State != core.MoveCompleted || task.Moved != int64(total) || moved != total {
			t.Errorf("final task state: %+v; the destination has %d messages; want a completed task that moved all messages", task, moved)
		}
	}
}

// Producers and consumers keep working while move tasks run. Every message must be consumed exactly once, from either
// the source queue or the destination queue.
func TestMoveWithConcurrentProducersAndConsumers(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		const total = 4000
		publish(t, n, numbered(0, total/2)...)
		var mu sync.Mutex
		seen := map[string]int{}
		var work sync.WaitGroup
		work.Go(func() {
			for i := total / 2; i < total; i += 100 {
				if _, err := n.client.Publish(context.Background(), "q", numbered(i, 100), nil); err != nil {
					t.Error(err)
				}
				time.Sleep(time.Millisecond)
			}
		})
		work.Go(func() { // keep starting moves until every message is consumed
			for {
				mu.Lock()
				over := len(seen) == total
				mu.Unlock()
				if over {
					return
				}
				if _, err := n.client.StartMove(context.Background(), core.MoveOptions{Source: "q", Destination: "to"}); err != nil && !errors.Is(err, core.ErrMoveActive) {
					t.Error(err)
				}
				time.Sleep(3 * time.Millisecond)
			}
		})
		for _, queue := range []string{"q", "to", "to"} {
			work.Go(func() {
				for {
					ds, err := n.client.Receive(context.Background(), queue, core.ReceiveOptions{Max: 7, Visibility: time.Minute, Wait: 10 * time.Second}, nil)
					if err != nil {
						t.Error(err)
					}
					if len(ds) == 0 {
						return
					}
					var done []core.Settlement
					mu.Lock()
					for i := range ds {
						seen[string(ds[i].Body)]++
						done = append(done, core.Settlement{Receipt: ds[i].Receipt})
					}
					mu.Unlock()
					if errs, err := n.client.Settle(context.Background(), queue, done, nil); err != nil || errors.Join(errs...) != nil {
						t.Error(err, errs)
					}
					time.Sleep(time.Millisecond)
				}
			})
		}
		work.Wait()
		for body, times := range seen {
			if times != 1 {
				t.Errorf("message %s was consumed %d times, want once", body, times)
			}
		}
		if len(seen) != total {
			t.Errorf("%d messages were consumed, want %d", len(seen), total)
		}
	})
}

// The node crashes while a move task is being canceled. After the restart, the task must end as canceled, not resume.
func TestMoveCancellationSurvivesCrash(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		publish(t, n, numbered(0, 100)...)
		mustStartMove(t, n, core.MoveOptions{Source: "q", Destination: "to", Rate: 1})
		time.Sleep(1500 * time.Millisecond)
		if err := n.engine.Close(); err != nil {
			t.Fatal(err)
		}
		ch := change.Change{Time: n.engine.Now()}
		err := n.db.Records("move/", "", func(name string, value []byte) bool {
			value = bytes.Clone(value)
			value[1] = byte(core.MoveCancelling)
			ch.Edits = append(ch.Edits, change.Edit{Kind: change.EditPutRecord, Key: []byte(name), Value: value})
			return true
		})
		if err != nil || len(ch.Edits) != 1 {
			t.Fatalf("%d tasks are stored, %v; want 1 task", len(ch.Edits), err)
		}
		stored := make(chan error, 1)
		n.db.Submit(&ch, func(_ change.Pos, err error) { stored <- err })
		if err := <-stored; err != nil {
			t.Fatal(err)
		}
		n.close()
		n.open()
		time.Sleep(time.Minute)
		if got := newestMove(t, n, "q"); got.State != core.MoveCancelled || got.Moved != 2 {
			t.Errorf("final task state: %+v, want canceled after 2 moves", got)
		}
	})
}

// A move task times out once it has run for MaxMoveTime. Restarting the node does not reset that timer.
func TestMoveTaskTimesOut(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		publish(t, n, numbered(0, 10)...)
		mustStartMove(t, n, core.MoveOptions{Source: "q", Destination: "to", Rate: 1})
		time.Sleep(1500 * time.Millisecond)
		n.engine.BlockProducers(core.ErrDiskFull) // this also pauses move tasks
		time.Sleep(core.MaxMoveTime / 2)
		n.close()
		n.open()
		n.engine.BlockProducers(core.ErrDiskFull)
		time.Sleep(core.MaxMoveTime/2 - 10*time.Second)
		if got := newestMove(t, n, "q"); got.State != core.MoveRunning {
			t.Errorf("task before its timeout: %+v, want it to be running", got)
		}
		time.Sleep(20 * time.Second)
		n.engine.BlockProducers(nil)
		time.Sleep(time.Minute)
		got := newestMove(t, n, "q")
		if got.State != core.MoveFailed || got.Failure != core.MoveFailureTime {
			t.Errorf("final task state: %+v, want MoveFailureTime", got)
		}
		seen := map[string]int{}
		if left, moved := count(t, n, "q", seen), count(t, n, "to", seen); left == 0 || int64(moved) != got.Moved || len(seen) != 10 {
			t.Errorf("%d messages remain and %d moved; want some to remain, %d moved as the task reports, and 10 in total",
				left, moved, got.Moved)
		}
	})
}

// The number of active move tasks is limited, and the limit still applies after a restart. Another task can start once
// a task finishes or its source queue is deleted.
func TestActiveMoveTasksAreLimited(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		start := func(i int) error {
			name := fmt.Sprint("d", i)
			declareAll(t, n, name)
			if _, err := n.client.Publish(t.Context(), name, numbered(0, 3), nil); err != nil {
				t.Fatal(err)
			}
			_, err := n.client.StartMove(t.Context(), core.MoveOptions{Source: name, Destination: "to", Rate: 1})
			return err
		}
		for i := range core.MaxMoveTasks {
			if err := start(i); err != nil {
				t.Fatalf("start move task %d: %v", i, err)
			}
		}
		synctest.Wait()
		if err := start(1000); !errors.Is(err, core.ErrTooManyMoves) {
			t.Errorf("starting more than MaxMoveTasks tasks returned %v, want ErrTooManyMoves", err)
		}
		n.close()
		n.open()
		synctest.Wait()
		if err := start(1000); !errors.Is(err, core.ErrTooManyMoves) {
			t.Errorf("after a restart, starting more than MaxMoveTasks tasks returned %v, want ErrTooManyMoves", err)
		}
		if err := n.client.Delete(t.Context(), "d0"); err != nil {
			t.Fatal(err)
		}
		if err := start(1000); err != nil {
			t.Errorf("deleting a task's source queue should make room for another move task, but starting one returned %v", err)
		}
		time.Sleep(time.Minute)
		if err := start(1001); err != nil {
			t.Errorf("starting a move task after all others had finished returned %v, want success", err)
		}
	})
}

// A move task commits nothing while it waits for its rate limit.
func TestAnIdleMoveTaskDoesNothing(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		publish(t, n, numbered(0, 100)...)
		mustStartMove(t, n, core.MoveOptions{Source: "q", Destination: "to", Rate: 1})
		synctest.Wait()
		var mu sync.Mutex
		commits := 0
		n.gate.mu.Lock()
		n.gate.seen = func(*change.Change) { mu.Lock(); commits++; mu.Unlock() }
		n.gate.mu.Unlock()
		time.Sleep(10*time.Second + 500*time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		if commits != 10 {
			t.Errorf("%d commits in 10 seconds at 1 message per second, want 10", commits)
		}
	})
}

// A move task gives each message a new ID and enqueue time, and resets its receive counts. The message keeps its body,
// attributes, group and expiry time.
func TestMoveResetsMessageMetadata(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "to")
		m := core.Message{
			Body: []byte("body"), Group: "g", Priority: 7, TTL: time.Hour, ContentType: "text/plain", Origin: core.OriginSTOMP,
			Attributes: []core.Attribute{{Name: "a", Type: "String", Value: []byte("v")}},
		}
		pub, err := n.client.Publish(t.Context(), "q", []core.Message{m}, nil)
		if err != nil {
			t.Fatal(err)
		}
		before, _, err := n.client.Peek(t.Context(), "q", core.PeekPos{}, 1)
		if err != nil || len(before) != 1 {
			t.Fatal(before, err)
		}
		time.Sleep(time.Minute)
		mustStartMove(t, n, core.MoveOptions{Source: "q", Destination: "to"})
		synctest.Wait()
		got, err := n.client.Receive(t.Context(), "to", core.ReceiveOptions{Max: 1}, nil)
		if err != nil || len(got) != 1 {
			t.Fatal(got, err)
		}
		d, b := &got[0], &before[0].Stored
		if d.ID == pub[0].ID || d.Seq == pub[0].Seq || d.EnqueuedAt != b.EnqueuedAt+60_000 || d.State.Receives != 1 || d.PriorReceives != 0 || d.Redelivered {
			t.Errorf("the move did not reset the message's ID, enqueue time and receive counts: %+v", d)
		}
		if string(d.Body) != "body" || string(d.Group) != "g" || d.Priority != 7 || d.ExpiresAt != b.ExpiresAt || string(d.ContentType) != "text/plain" ||
			d.Origin != core.OriginSTOMP || len(slices.Collect(d.Attributes)) != 1 {
			t.Errorf("moved message = %+v, want the body and properties of the original %+v", d.Stored, b)
		}
	})
}

func TestMoveReturnsForAMessageThatWasBrieflyInFlight(t *testing.T) {
	withExplained(t, settings.QueueConfig{}, func(t *testing.T, n explained) {
		declareAll(t, n.node, "to")
		n.fill("", 5)
		mustStartMove(t, n.node, core.MoveOptions{Source: "q", Destination: "to", Rate: 1})
		synctest.Wait()
		n.take("ann", core.ReceiveOptions{Visibility: 2500 * time.Millisecond}, 1)
		time.Sleep(time.Minute)
		if task := newestMove(t, n.node, "q"); task.State != core.MoveCompleted || task.Moved != 5 {
			t.Errorf("got the task %+v, want all five messages moved", task)
		}
	})
}

func TestMoveTakesTheReadyMessagesOfAPausedQueue(t *testing.T) {
	withExplained(t, settings.QueueConfig{}, func(t *testing.T, n explained) {
		declareAll(t, n.node, "to")
		n.fill("", 5)
		n.take("ann", core.ReceiveOptions{}, 1)
		n.setPausedAt(1)
		mustStartMove(t, n.node, core.MoveOptions{Source: "q", Destination: "to", Filter: inspect.Filter{States: []inspect.State{inspect.Ready}}})
		synctest.Wait()
		if task := newestMove(t, n.node, "q"); task.State != core.MoveCompleted || task.Moved != 4 {
			t.Errorf("got the task %+v, want four messages moved", task)
		}
	})
}
