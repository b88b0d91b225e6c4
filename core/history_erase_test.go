package core_test

import (
	"fmt"
	"slices"
	"strings"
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
