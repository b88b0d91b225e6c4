package core_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/storefiles"
)

const erasedText = "12 Example Street"

// eraseText deletes the messages or history entries that contain erasedText, and waits for the task.
func (n historyNode) eraseText(queue string, history bool) {
	n.t.Helper()
	o := core.MoveOptions{Source: queue, History: history, Delete: true, Filter: inspect.Filter{Text: erasedText}}
	_, err := n.operator().StartMove(n.t.Context(), o)
	n.ok(err)
	synctest.Wait()
}

// backUp writes a backup, and reports whether it may contain erased bodies.
func (n historyNode) backUp() (incomplete bool) {
	n.t.Helper()
	n.ok(n.db.Backup(n.t.Context(), "backup", func(store change.Store, write func(change.Edit) error) (err error) {
		incomplete, err = core.PruneErased(store, write)
		return err
	}))
	return incomplete
}

// restoreCleanBackup checks that no file of a new backup contains erasedText, and restarts the node from that backup.
func (n historyNode) restoreCleanBackup() {
	n.t.Helper()
	if n.backUp() {
		n.t.Error("the backup is reported to contain erased bodies")
	}
	if found := storefiles.Containing(n.t, n.fs, "backup", erasedText); found != nil {
		n.t.Errorf("the erased text is in %v", found)
	}
	n.close()
	n.ok(n.fs.RemoveAll("data"))
	_, err := vfs.Clone(n.fs, n.fs, "backup", "data", vfs.CloneSync)
	n.ok(err)
	n.open()
}

func TestBackupLacksWhatWasErased(t *testing.T) {
	erasers := map[string]func(historyNode){
		"task":          func(n historyNode) { n.eraseText("q", true) },
		"purge history": func(n historyNode) { n.ok(n.operator().PurgeHistory(n.t.Context(), "q")) },
		"purge queue":   func(n historyNode) { n.ok(n.operator().Purge(n.t.Context(), "q")) },
		"delete queue":  func(n historyNode) { n.ok(n.client.Delete(n.t.Context(), "q")) },
	}
	afterward := map[string]func(historyNode){
		"at once":     func(historyNode) {},
		"crash":       func(n historyNode) { n.crash() },
		"much later":  func(historyNode) { time.Sleep(7 * time.Minute) },
		"busy reaper": func(historyNode) {},
	}
	for eraser, erase := range erasers {
		for when, wait := range afterward {
			for _, repeats := range []int{3, 500} { // the larger body is shared
				t.Run(fmt.Sprintf("%s/%s/%d", eraser, when, repeats), func(t *testing.T) {
					cfg := settings.QueueConfig{Redelivery: settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 5}}
					withHistory(t, cfg, nil, func(n historyNode) {
						n.declare("dead", settings.QueueConfig{})
						n.fillOther(10)
						n.send(strings.Repeat(erasedText, repeats), strings.Repeat(erasedText, repeats))
						n.settle("q", core.Settlement{Action: core.SettlePoison, Fallback: "dead"}, n.receive("q", 1)...)
						_, err := n.db.Checkpoint("before") // moves the messages to tables
						n.ok(err)
						if storefiles.Containing(t, n.fs, "before", erasedText) == nil {
							n.t.Fatal("the text cannot be found before it is erased")
						}
						n.consume("q")
						if when == "busy reaper" {
							n.keepReaperBusy()
						}
						n.eraseText("dead", false)
						erase(n)
						wait(n)
						n.restoreCleanBackup()
						n.wantOnlyOther(10)
						n.wantNoSegmentsAfterPurge("other")
					})
				})
			}
		}
	}
}

// keepReaperBusy makes the reaper pause, as it does after it has removed a large queue.
func (n historyNode) keepReaperBusy() {
	n.declare("large", settings.QueueConfig{})
	_, err := n.client.Publish(n.t.Context(), "large", numbered(0, 1001), nil)
	n.ok(err)
	n.ok(n.client.Delete(n.t.Context(), "large"))
	synctest.Wait()
}

// wantNoSegmentsAfterPurge checks the reference counts of the shared bodies, which only the given queue may have.
func (n historyNode) wantNoSegmentsAfterPurge(queue string) {
	n.t.Helper()
	n.ok(n.operator().Purge(n.t.Context(), queue))
	time.Sleep(time.Minute)
	n.ok(n.db.Segments(func(id core.QID, value []byte) bool {
		references, err := record.DecodeSegment(value)
		n.t.Errorf("segment %d remains with %d references (error %v)", id, references, err)
		return true
	}))
}

func TestErasingTaskRemovesTheBodiesOfEntriesThatAgedOut(t *testing.T) {
	withHistory(t, settings.QueueConfig{History: time.Minute}, nil, func(n historyNode) {
		n.fillOther(10)
		n.send(strings.Repeat(erasedText, 500))
		n.consume("q")
		time.Sleep(10 * time.Minute)
		n.eraseText("q", true)
		n.restoreCleanBackup()
		n.wantOnlyOther(10)
	})
}

func (n historyNode) storedTask() (name string, value []byte) {
	n.t.Helper()
	n.ok(n.db.Records("move/", "", func(key string, v []byte) bool {
		name = strings.Clone(key)
		value = slices.Clone(v)
		return true
	}))
	return name, value
}

func TestFinishedTaskForgetsItsFilter(t *testing.T) {
	var log bytes.Buffer
	tune := func(o *core.Options) { o.Audit = audit.New(slog.NewTextHandler(&log, nil)) }
	withHistory(t, settings.QueueConfig{}, tune, func(n historyNode) {
		n.send(erasedText, "another", erasedText)
		n.consume("q")
		n.eraseText("q", true)
		if _, stored := n.storedTask(); bytes.Contains(stored, []byte(erasedText)) {
			n.t.Errorf("the stored task is %q", stored)
		}
		n.crash()
		task := newestMove(n.t, n.node, "q")
		if task.State != core.MoveCompleted || task.Moved != 2 || task.Filter.IsZero() || task.Filter.Text != "" {
			n.t.Errorf("got %+v, want a completed task with a redacted filter", task)
		}
		want := fmt.Sprintf(`action=task.finish resource="q (history)" reason="task %x: 2 matched the filter"`, task.ID)
		if !strings.Contains(log.String(), want) || strings.Contains(log.String(), erasedText) {
			n.t.Errorf("audit log:\n%swant %s, and no search text", &log, want)
		}
	})
}

func TestFiltersThatEarlierReleasesKeptAreRemoved(t *testing.T) {
	for name, check := range map[string]func(historyNode){
		"from a backup": historyNode.restoreCleanBackup,
		"at startup": func(n historyNode) {
			n.crash()
			synctest.Wait()
			if _, stored := n.storedTask(); bytes.Contains(stored, []byte(erasedText)) {
				n.t.Errorf("the stored task is %q", stored)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
				n.eraseText("q", true)
				key, stored := n.storedTask()
				const redacted = `["ID:redacted"],"Text":"","Selector":""`
				old := fmt.Appendf(nil, "%-*s", len(redacted), `[],"Text":"`+erasedText+`"`) // of the same length
				stored = bytes.Replace(stored, []byte(redacted), old, 1)
				if !bytes.Contains(stored, []byte(erasedText)) {
					n.t.Fatalf("cannot put the text into %q", stored)
				}
				edit := change.Edit{Kind: change.EditPutRecord, Key: []byte(key), Value: stored}
				n.db.Submit(&change.Change{Time: 1, Edits: []change.Edit{edit}}, func(_ change.Pos, err error) { n.ok(err) })
				synctest.Wait()
				check(n)
				if task := newestMove(n.t, n.node, "q"); task.State != core.MoveCompleted {
					n.t.Errorf("got %+v, want the completed task", task)
				}
			})
		})
	}
}
