package admin_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const replayAll = `"history":true,"filter":{"from":"2020-01-01T00:00:00Z"}`

func TestReplayThatWouldReorderAGroupIsRefused(t *testing.T) {
	n := start(t)
	n.create("q.fifo", `"history":"1h","content_dedup":true`)
	n.create("new.fifo", "")
	tasks := queuePath("q.fifo", "tasks")
	send := func(body string) {
		for i := range 12 {
			n.want(200, "POST", queuePath("q.fifo", "messages"),
				fmt.Sprintf(`{"messages":[{"body":"%s %d","group":"g%02[2]d"}]}`, body, i), nil)
		}
	}
	send("placed")
	n.settleReady("q.fifo", "delete")
	send("cancelled")
	for _, options := range []string{"", `,"dry_run":true`, `,"allow_incomplete":true`} {
		_, body := n.expect(409, "POST "+tasks+" {"+replayAll+options+"}")
		for _, want := range []string{"would_reorder", `g00\", \"g01`, `g09\" and others`, "new FIFO queue"} {
			if !strings.Contains(body, want) {
				t.Errorf("the response lacks %s: %s", want, body)
			}
		}
	}
	n.wantError(400, "invalid_argument", "POST", tasks, `{"destination":"new.fifo","allow_reorder":true}`)
	for _, options := range []string{`,"destination":"new.fifo"`, `,"allow_reorder":true`} {
		if task := n.completeTask("q.fifo", "{"+replayAll+options+"}"); task.Moved != 12 {
			t.Errorf("with %s, the task is %+v", options, task)
		}
	}
}

func TestIncompleteReplayNeedsAConfirmation(t *testing.T) {
	n := start(t)
	n.create("q", `"history":"1h"`)
	n.create("to", "")
	tasks := queuePath("q", "tasks")
	dryRun := func() (preview adminapi.TaskPreview) {
		n.want(200, "POST", tasks, `{"dry_run":true,`+replayAll+"}", &preview)
		return preview
	}
	n.publishBodies("q", "kept", "lost")
	n.settleReady("q", "delete")
	if c := dryRun().Coverage; c != nil {
		t.Errorf("a complete history has the coverage %+v", c)
	}
	n.completeTask("q", `{"history":true,"delete":true,"filter":{"text":"lost"}}`)
	c := dryRun().Coverage
	if c == nil || len(c.Gaps) != 1 || c.Gaps[0].Reason != "erased" || !strings.Contains(c.Summary, "the history of q covers") {
		t.Fatalf("the coverage is %+v, want one erased gap", c)
	}
	n.wantError(409, "history_incomplete", "POST", tasks, "{"+replayAll+"}")
	n.wantError(409, "history_incomplete", "POST", tasks, `{"history":true,"filter":{"newer_than":"1h"}}`)
	n.wantFound("q", "")
	n.completeTask("q", `{"destination":"to","allow_incomplete":true,`+replayAll+"}")
	n.completeTask("q", `{"destination":"to","history":true,"filter":{"text":"kept"}}`)
	n.wantFound("to", "", "kept", "kept")
}

func TestExportOfAHistoryHasTheOrderOfAReplay(t *testing.T) {
	n := start(t)
	n.create("q.fifo", `"history":"1h","content_dedup":true`)
	const send = `{"messages":[{"body":"a","group":"g"},{"body":"b","group":"g"},{"body":"c","group":"g"}]}`
	n.want(200, "POST", queuePath("q.fifo", "messages"), send, nil)
	n.settleReady("q.fifo", "delete")
	export := queuePath("q.fifo", "export") + "?history=true&limit=2&after="
	var first, second adminapi.ExportList
	n.want(200, "GET", export, "", &first)
	n.want(200, "GET", export+first.Next, "", &second)
	got := ""
	for _, m := range append(first.Messages, second.Messages...) {
		got += m.Body
	}
	if got != "abc" || second.Next != "" {
		t.Errorf("the export has %q, and ends with the cursor %q", got, second.Next)
	}
	for _, cursor := range []string{"x", "s.1", "s.1.2.3", "s.-1.2"} {
		n.wantError(400, "bad_request", "GET", export+cursor, "")
	}
}
