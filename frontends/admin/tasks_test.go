package admin_test

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/audit"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestMovesAreStartedListedAndCancelled(t *testing.T) {
	n := start(t)
	n.create("from", "")
	n.create("to", "")
	n.want(200, "POST", queuePath("from", "messages"), `{"messages":[{"body":"a"},{"body":"b"},{"body":"c"}]}`, nil)
	moves := queuePath("from", "tasks")
	var list adminapi.TaskList
	n.want(200, "GET", moves, "", &list)
	if len(list.Tasks) != 0 {
		t.Errorf("initial moves = %+v, want none", list.Tasks)
	}
	var started adminapi.Task
	n.want(201, "POST", moves, `{"destination":"to","rate":1}`, &started)
	if started.ID == "" || started.Source != "from" || started.Destination != "to" || started.Rate != 1 || started.State != "running" || started.Total != 3 || started.StartedAt.IsZero() {
		t.Errorf("started move task = %+v, want a running task for 3 messages that matches the request", started)
	}
	n.wantError(409, "task_active", "POST", moves, `{"destination":"to"}`)
	var cancelled adminapi.TaskProgress
	n.want(200, "DELETE", moves+"/"+started.ID, "", &cancelled)
	if cancelled.Moved > 1 {
		t.Errorf("moved %d messages before cancellation, want at most 1 at a rate of 1 per second", cancelled.Moved)
	}
	n.want(200, "GET", moves+"?limit=1", "", &list)
	if len(list.Tasks) != 1 || list.Tasks[0].ID != started.ID || list.Tasks[0].State != "cancelled" && list.Tasks[0].State != "cancelling" {
		t.Errorf("move tasks = %+v, want only the canceled task", list.Tasks)
	}
}

// No queue names a fallback such as ActiveMQ.DLQ in its settings.
func TestFallbackDeadLetterQueueCanBeRedriven(t *testing.T) {
	n := start(t)
	n.create("jobs", "")
	n.want(200, "POST", queuePath("jobs", "messages"), `{"messages":[{"body":"a"}]}`, nil)
	client := n.engine.Client(core.Principal{Broker: true})
	got, err := client.Receive(t.Context(), "jobs", core.ReceiveOptions{}, nil)
	if err != nil || len(got) != 1 {
		t.Fatalf("received %d messages, error %v; want one", len(got), err)
	}
	poison := []core.Settlement{{Receipt: got[0].Receipt, Action: core.SettlePoison, Fallback: "fallback"}}
	if _, err := client.Settle(t.Context(), "jobs", poison, nil); err != nil {
		t.Fatal(err)
	}
	n.want(201, "POST", queuePath("fallback", "tasks"), `{}`, nil)
	if got, err = client.Receive(t.Context(), "jobs", core.ReceiveOptions{Wait: 20 * time.Second}, nil); err != nil || len(got) != 1 {
		t.Errorf("received %d messages after the redrive, error %v; want one", len(got), err)
	}
}

func TestInvalidMoveRequests(t *testing.T) {
	n := start(t)
	n.create("from", "")
	moves := queuePath("from", "tasks")
	for _, c := range []struct {
		status             int
		code, method, path string
		body               string
	}{
		{404, "no_queue", "POST", queuePath("none", "tasks"), `{}`},
		{404, "no_queue", "GET", queuePath("none", "tasks"), ""},
		{404, "no_queue", "DELETE", queuePath("none", "tasks", "1"), ""},
		{400, "invalid_argument", "POST", moves, `{}`}, // a destination is required, because the source is not a dead-letter queue
		{404, "no_move_target", "POST", moves, `{"destination":"none"}`},
		{400, "invalid_argument", "POST", moves, `{"destination":"from"}`},
		{400, "invalid_argument", "POST", moves, fmt.Sprintf(`{"rate":%d}`, core.MaxMoveRate+1)},
		{400, "invalid_argument", "POST", moves, `{"rate":-1}`},
		{400, "bad_request", "POST", moves, `{"to":"x"}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"count":1,"dry_run":true}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"id":[],"text":"","selector":" "}}`},
		{400, "invalid_argument", "POST", moves, `{"destination":"none","filter":{}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"id":[],"state":["ready"]}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"older_than":"0s","text":"secret"}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"selector":" ","text":"secret"}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"text":"secret"},"count":0}`},
		{400, "invalid_argument", "POST", moves, `{"destination":"none","filter":null}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"id":[""]}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"selector":"a ="}}`},
		{400, "invalid_argument", "POST", moves, `{"delete":true,"filter":{"text":"a"},"count":-1}`},
		{400, "bad_request", "POST", moves, `{"delete":true,"filter":{"text":"a","grop":"b"}}`},
		{404, "no_message", "POST", moves, `{"delete":true,"filter":{"id":["00000000-0000-4000-8000-000000000000"]}}`},
		{404, "no_move_target", "POST", moves, `{"destination":"none","dry_run":true}`},
		{400, "bad_request", "GET", moves + "?limit=11", ""},
		{404, "no_task", "DELETE", moves + "/1", ""},
		{404, "no_task", "DELETE", moves + "/nothing", ""},
		{404, "no_route", "PUT", moves, `{}`},
	} {
		n.wantError(c.status, c.code, c.method, c.path, c.body)
	}
}

func TestDryRunIsNotAuditedAsADeletion(t *testing.T) {
	file, err := os.Create(filepath.Join(t.TempDir(), "audit"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	n := start(t, func(o *admin.Options) { o.Audit = audit.New(slog.NewTextHandler(file, nil)) })
	n.create("q", "")
	n.want(200, "POST", queuePath("q", "messages"), `{"messages":[{"body":"secret 1"},{"body":"b"},{"body":"secret 2"}]}`, nil)
	moves := queuePath("q", "tasks")
	var preview adminapi.TaskPreview
	n.want(200, "POST", moves, `{"delete":true,"filter":{"text":"secret"},"dry_run":true}`, &preview)
	if preview.Matched != 2 {
		t.Errorf("the dry run returned %+v, want 2 matches", preview)
	}
	var task adminapi.Task
	n.want(201, "POST", moves, `{"delete":true,"filter":{"text":"secret"}}`, &task)
	if task.Action != "delete" || !task.Filtered || task.ToExamine != 3 {
		t.Errorf("got %+v, want a filtered deletion that examines 3 messages", task)
	}
	n.want(200, "GET", moves, "", nil) // the audit log entry follows the response
	log, err := os.ReadFile(file.Name())
	if err != nil || strings.Count(string(log), "message.delete") != 1 || strings.Contains(string(log), "secret") || strings.Contains(string(log), "task.start") {
		t.Errorf("audit log (error %v):\n%swant one deletion without its search text", err, log)
	}
}

func TestAuditLogNamesTheConditionsOfATaskWithoutTheirValues(t *testing.T) {
	log := &auditLog{t: t}
	n := start(t, log.attach)
	n.create("to", "")
	const filter = `"filter":{"text":"private","loose_text":"private","selector":"a = 'private'","group":"private","cause":"private"}`
	for queue, request := range map[string]string{
		"deleted":  `"delete":true`,
		"erased":   `"delete":true,"history":true`,
		"moved":    `"destination":"to"`,
		"replayed": `"history":true`,
		"redriven": `"rate":1`,
	} {
		n.want(201, "POST", "/api/v1/queues", `{"name":"`+queue+`","settings":{"history":"1h"}}`, nil)
		var task adminapi.Task
		n.want(201, "POST", queuePath(queue, "tasks"), "{"+request+","+filter+"}", &task)
		n.want(200, "GET", queuePath(queue, "tasks"), "", nil) // the audit log entry follows the response
		entries := strings.Join(log.take(), "\n")
		want := `reason="task ` + task.ID + `: filter by cause, group, loose_text, selector, text"`
		if strings.Contains(entries, "private") || !strings.Contains(entries, want) {
			t.Errorf("audit log:\n%s\nwant %s, and no value", entries, want)
		}
	}
}
