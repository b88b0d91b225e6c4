package node_test

import (
	"bytes"
	"errors"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/archive"
	"github.com/leasemq/broker/internal/testing/storefiles"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

const erasedText = "12 Example Street"

func mustCallAdmin(t *testing.T, n *broker.Node, method, path, body string) string {
	t.Helper()
	status, response := callAdmin(t, n, method, "/api/v1/"+path, body)
	if status >= http.StatusBadRequest {
		t.Fatalf("%s %s: %d %s", method, path, status, response)
	}
	return response
}

// eraseFromHistory consumes three messages, and erases the small and the large one that contain erasedText.
func eraseFromHistory(t *testing.T, n *broker.Node) {
	t.Helper()
	mustCallAdmin(t, n, "POST", "queues", `{"name":"orders","settings":{"history":"1h"}}`)
	c := n.Client()
	for _, body := range []string{strings.Repeat(erasedText, 3), strings.Repeat(erasedText, 500), strings.Repeat("kept", 2000)} {
		if _, err := c.Publish(t.Context(), "orders", []core.Message{{Body: []byte(body)}}, nil); err != nil {
			t.Fatal(err)
		}
		got, err := c.Receive(t.Context(), "orders", core.ReceiveOptions{Max: 1}, nil)
		if err != nil || len(got) != 1 {
			t.Fatalf("received %d messages (error %v), want 1", len(got), err)
		}
		if _, err := c.Settle(t.Context(), "orders", []core.Settlement{{Receipt: got[0].Receipt}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if storefiles.Containing(t, vfs.Default, backUp(t, n, "before").Path, erasedText) == nil {
		t.Fatal("the text cannot be found before it is erased")
	}
	runTask(t, n, `{"history":true,"delete":true,"filter":{"text":"`+erasedText+`"}}`)
}

// runTask starts a task on the queue "orders", and waits until it has completed.
func runTask(t *testing.T, n *broker.Node, task string) {
	t.Helper()
	mustCallAdmin(t, n, "POST", "queues/orders/tasks", task)
	deadline := time.Now().Add(time.Minute)
	for !strings.Contains(mustCallAdmin(t, n, "GET", "queues/orders/tasks", ""), "completed") {
		if time.Now().After(deadline) {
			t.Fatal("the task has not completed")
		}
		time.Sleep(time.Millisecond)
	}
}

// wantCleanBackups checks both kinds of backup.
func wantCleanBackups(t *testing.T, n *broker.Node) {
	t.Helper()
	downloaded := t.TempDir()
	if err := archive.Extract(strings.NewReader(mustCallAdmin(t, n, "POST", "backups/download", "")), downloaded); err != nil {
		t.Fatal(err)
	}
	for _, dir := range []string{downloaded, backUp(t, n, "after").Path} {
		if found := storefiles.Containing(t, vfs.Default, dir, erasedText); found != nil {
			t.Errorf("the erased text is in %v of %s", found, dir)
		}
		history := mustCallAdmin(t, run(t, broker.Data(dir)), "GET", "queues/orders/messages?history=true", "")
		if !strings.Contains(history, "keptkept") {
			t.Errorf("the history in %s lacks the other entry: %s", dir, history)
		}
	}
}

func TestErasureLeavesNothingInBackupsOrTheAuditLog(t *testing.T) {
	t.Parallel()
	auditFile := filepath.Join(t.TempDir(), "audit.log")
	n := run(t, broker.Data(t.TempDir()), broker.Set("log.audit_file", auditFile))
	eraseFromHistory(t, n)
	wantCleanBackups(t, n)
	entries, err := os.ReadFile(auditFile)
	log := string(entries)
	described := strings.Contains(log, ": filter by text") && strings.Contains(log, ": 2 matched the filter")
	if err != nil || !described || strings.Contains(log, erasedText) {
		t.Errorf("audit log (error %v):\n%swant the condition and the count, without the text", err, log)
	}
}

// miscountReferences makes each segment of shared bodies lack a reference, as it does if a message is unreadable.
func miscountReferences(t *testing.T, dir string) {
	t.Helper()
	db, _, err := storage.Open(storage.Options{Dir: dir, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	c := &change.Change{Time: 1}
	err = db.Segments(func(id change.QID, value []byte) bool {
		value = bytes.Clone(value)
		value[len(value)-1]++
		c.Edits = append(c.Edits, change.Edit{Kind: change.EditPutSegment, Ref: change.Ref{QID: id}, Value: value})
		return true
	})
	done := make(chan error, 1)
	db.Submit(c, func(_ change.Pos, err error) { done <- err })
	if err := errors.Join(err, <-done, db.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestBackupWarnsIfDamageKeepsErasedBodies(t *testing.T) {
	t.Parallel()
	n := run(t, broker.Data(t.TempDir()))
	mustCallAdmin(t, n, "POST", "queues", `{"name":"orders","settings":{"history":"1h"}}`)
	large := []core.Message{{Body: []byte(strings.Repeat(erasedText, 500))}}
	if _, err := n.Client().Publish(t.Context(), "orders", large, nil); err != nil {
		t.Fatal(err)
	}
	intact := backUp(t, n, "intact")
	if intact.Warning != "" {
		t.Errorf("the backup of an intact store has the warning %q", intact.Warning)
	}
	miscountReferences(t, intact.Path)
	n = run(t, broker.Data(intact.Path))
	runTask(t, n, `{"delete":true,"filter":{"text":"`+erasedText+`"}}`)
	if warning := backUp(t, n, "damaged").Warning; !strings.Contains(warning, "erased messages") {
		t.Errorf("got the warning %q, want one about erased messages", warning)
	}
}

func TestErasureLeavesNothingInTheBackupsOfAnyNode(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	c := startCluster(t)
	c.awaitStandby()
	eraseFromHistory(t, c.nodes[c.primary()])
	c.awaitStandby()
	for i := range 2 {
		wantCleanBackups(t, c.nodes[i])
	}
}
