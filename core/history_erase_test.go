package core_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
)

// historyBody returns a body that a queue with a history stores as a shared one.
func historyBody() string { return strings.Repeat("x", 5000) }

// fillOther creates the queue "other" with count large bodies, which share a segment with the next ones of "q".
func (n historyNode) fillOther(count int) {
	n.t.Helper()
	n.declare("other", settings.QueueConfig{History: week})
	for range count {
		_, err := n.client.Publish(n.t.Context(), "other", []core.Message{{Body: []byte(historyBody())}}, nil)
		n.ok(err)
	}
}

// wantOnlyOther waits for a collection, and checks that the store then has exactly the bodies of fillOther.
func (n historyNode) wantOnlyOther(count int) {
	n.t.Helper()
	time.Sleep(3 * time.Minute)
	stored := 0
	n.ok(n.db.Segments(func(segment core.QID, _ []byte) bool {
		return n.db.SegmentBodies(segment, func(core.Seq) bool {
			stored++
			return true
		}) == nil
	}))
	if stored != count {
		n.t.Errorf("%d bodies are stored, want %d", stored, count)
	}
	if from, err := record.ReadSeq(n.db, record.EraseFrom); from != 0 || err != nil {
		n.t.Errorf("the request to erase from segment %d is still stored (error %v)", from, err)
	}
	n.crash()
	if got := bodiesOf(n.consume("other")); !slices.Equal(got, slices.Repeat([]string{historyBody()}, count)) {
		n.t.Errorf("the other queue has %d messages, want %d intact ones", len(got), count)
	}
}

func TestErasingAHistoryLeavesNoSharedBodies(t *testing.T) {
	erasers := map[string]func(historyNode){
		"purge":  func(n historyNode) { n.ok(n.operator().Purge(n.t.Context(), "q")) },
		"delete": func(n historyNode) { n.ok(n.client.Delete(n.t.Context(), "q")) },
		"task":   func(n historyNode) { n.startTask(core.MoveOptions{Delete: true}) },
	}
	interruptions := map[string]func(historyNode){
		"no crash":      func(historyNode) {},
		"crash at once": func(n historyNode) { n.crash() },
		"two crashes before the collection": func(n historyNode) {
			for range 2 {
				time.Sleep(time.Second)
				n.crash()
			}
		},
	}
	for name, erase := range erasers {
		for interruption, interrupt := range interruptions {
			for _, others := range []int{0, 10} {
				t.Run(fmt.Sprintf("%s/%s/%d others", name, interruption, others), func(t *testing.T) {
					withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
						n.fillOther(others)
						n.send(historyBody())
						n.consume("q")
						if name != "task" {
							n.send(historyBody())
						}
						erase(n)
						interrupt(n)
						n.wantOnlyOther(others)
					})
				})
			}
		}
	}
}

// No entry refers to these bodies any more, and they are too few to be worth an ordinary collection.
func TestErasingAHistoryRemovesTheBodiesOfEntriesThatAgedOut(t *testing.T) {
	for _, restart := range []bool{false, true} {
		for _, others := range []int{0, 10} {
			t.Run(fmt.Sprintf("restart %v/%d others", restart, others), func(t *testing.T) {
				withHistory(t, settings.QueueConfig{History: time.Minute}, nil, func(n historyNode) {
					n.fillOther(others)
					n.send(historyBody())
					n.consume("q")
					time.Sleep(10 * time.Minute)
					n.wantEntries()
					if restart {
						n.crash()
					}
					n.ok(n.operator().PurgeHistory(n.t.Context(), "q"))
					n.wantOnlyOther(others)
				})
			})
		}
	}
}

// The dead-letter queue has no history, but its message still has the shared body that it got in "q".
func TestErasingADeadLetterRemovesItsSharedBody(t *testing.T) {
	for name, erase := range map[string]func(historyNode) error{
		"purge":  func(n historyNode) error { return n.operator().Purge(n.t.Context(), "dead") },
		"delete": func(n historyNode) error { return n.operator().Delete(n.t.Context(), "dead") },
		"task": func(n historyNode) error {
			options := core.MoveOptions{Source: "dead", Delete: true}
			options.Filter.From = 1
			_, err := n.operator().StartMove(n.t.Context(), options)
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 5}}
			withHistory(t, cfg, nil, func(n historyNode) {
				n.declare("dead", settings.QueueConfig{})
				n.fillOther(10)
				n.send(historyBody())
				n.settle("q", core.Settlement{Action: core.SettlePoison, Fallback: "dead"}, n.receive("q", 1)...)
				n.ok(n.operator().Purge(n.t.Context(), "q"))
				time.Sleep(3 * time.Minute)
				n.ok(erase(n))
				n.wantOnlyOther(10)
			})
		})
	}
}

// flakyBodies fails to list the bodies of a segment the first time.
type flakyBodies struct {
	core.Store
	failed *atomic.Bool
}

func (s flakyBodies) SegmentBodies(segment core.QID, visit func(core.Seq) bool) error {
	if !s.failed.Swap(true) {
		return errors.New("read error")
	}
	return s.Store.SegmentBodies(segment, visit)
}

func TestErasingIsRepeatedAfterAnError(t *testing.T) {
	var failed atomic.Bool
	tune := func(o *core.Options) { o.Store = flakyBodies{o.Store, &failed} }
	withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
		n.fillOther(10)
		n.send(historyBody())
		n.ok(n.operator().Purge(n.t.Context(), "q"))
		n.wantOnlyOther(10)
		if !failed.Load() {
			n.t.Error("no collection met the error")
		}
	})
}

// A moved message keeps its shared body, which can be older than the history that gets its entry.
func TestErasingAHistoryRemovesBodiesThatAreOlderThanIt(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.fillOther(10)
		n.send(historyBody())
		n.crash() // closes the segment
		n.fillOther(1)
		n.declare("late", settings.QueueConfig{History: time.Minute})
		_, err := n.operator().StartMove(n.t.Context(), core.MoveOptions{Source: "q", Destination: "late"})
		n.ok(err)
		time.Sleep(time.Second)
		if got := n.consume("late"); len(got) != 1 {
			n.t.Fatalf("%d messages were moved, want 1", len(got))
		}
		time.Sleep(10 * time.Minute)
		n.ok(n.operator().PurgeHistory(n.t.Context(), "late"))
		n.wantOnlyOther(11)
	})
}
