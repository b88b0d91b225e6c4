package admin_test

import (
	"context"
	"encoding/json/v2"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

// publishBodies sends one message for each body.
func (n *node) publishBodies(queue string, bodies ...string) {
	n.t.Helper()
	for _, body := range bodies {
		n.want(200, "POST", queuePath(queue, "messages"),
			fmt.Sprintf(`{"messages":[{"body":%q,"attributes":[{"name":"k","value":"v"}]}]}`, body), nil)
	}
}

// settleReady receives up to 100 messages, and settles them in reverse order with one request each.
func (n *node) settleReady(queue, action string) []adminapi.Message {
	n.t.Helper()
	var got adminapi.MessageList
	n.want(200, "POST", queuePath(queue, "receive"), `{"max":100}`, &got)
	for _, m := range slices.Backward(got.Messages) {
		n.want(200, "POST", queuePath(queue, "settle"),
			fmt.Sprintf(`{"settlements":[{"receipt":%q,"action":%q}]}`, m.Receipt, action), nil)
	}
	return got.Messages
}

// wantFound runs a search, and checks the bodies that it finds.
func (n *node) wantFound(queue, query string, want ...string) []adminapi.Message {
	n.t.Helper()
	var list adminapi.MessageList
	n.want(200, "GET", queuePath(queue, "messages")+"?limit=100&"+query, "", &list)
	var got []string
	for _, m := range list.Messages {
		got = append(got, m.Body)
	}
	if !slices.Equal(got, want) {
		n.t.Fatalf("the search of %s for %q found %q, want %q", queue, query, got, want)
	}
	return list.Messages
}

// completeTask starts a task and waits until it has completed.
func (n *node) completeTask(queue, request string) adminapi.Task {
	n.t.Helper()
	var task adminapi.Task
	n.want(201, "POST", queuePath(queue, "tasks"), request, &task)
	for deadline := time.Now().Add(time.Minute); task.State == "running" && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
		var list adminapi.TaskList
		n.want(200, "GET", queuePath(queue, "tasks"), "", &list)
		task = list.Tasks[0]
	}
	if task.State != "completed" {
		n.t.Fatalf("the task %s is %+v, want it completed", request, task)
	}
	return task
}

func TestHistorySaysWhatHappenedToAMessage(t *testing.T) {
	n := start(t)
	n.create("q", `"history":"7d"`)
	n.publishBodies("q", "order")
	n.settleReady("q", "release")
	sent := n.settleReady("q", "delete")[0]
	n.publishBodies("q", "poison")
	n.settleReady("q", "dead_letter")
	n.publishBodies("q", "live")

	m := n.wantFound("q", "history=true&id="+sent.ID, "order")[0]
	f := m.Finished
	if f == nil || f.Outcome != "acknowledged" || f.Attempts != 2 || !strings.Contains(f.By, "admin") || f.At.Before(sent.EnqueuedAt) {
		t.Fatalf("finished = %+v, want an acknowledgement of the second attempt, with its consumer", f)
	}
	if !m.EnqueuedAt.Equal(sent.EnqueuedAt) || m.Receipt != "" || m.State != "" || len(m.Attributes) != 1 {
		t.Errorf("entry = %+v, want the time and the attribute of the send, and no receipt or state", m)
	}
	if live := n.wantFound("q", "history=false", "live")[0]; live.Finished != nil {
		t.Errorf("a live message has finished = %+v", live.Finished)
	}
	n.wantFound("q", "history=true&reverse=true", "poison", "order")
	n.wantFound("q", "history=true&outcome=dead_lettered&outcome=expired", "poison")
	at := url.QueryEscape(f.At.In(time.FixedZone("", 3600)).Format(time.RFC3339Nano))
	n.wantFound("q", "history=true&from="+at, "order", "poison")
	n.wantFound("q", "history=true&until="+at)
	n.wantFound("q", "from="+at, "live")
	n.wantFound("q", "until=1970-01-01T00:00:00Z")
	n.wantFound("q", "until=0001-01-01T00:00:00Z")

	var q adminapi.Queue
	n.want(200, "GET", queuePath("q"), "", &q)
	if h := q.History; h == nil || h.Entries != 2 || h.Bytes == 0 || !h.Oldest.Equal(f.At) || q.Stats.Messages != 1 {
		t.Fatalf("history = %+v with %d messages, want 2 entries since %v and 1 message", h, q.Stats.Messages, f.At)
	}
	if plain := n.create("plain", ""); plain.History != nil {
		t.Errorf("a queue without a history has %+v", plain.History)
	}
	_, metrics := n.call("GET", "/metrics", "")
	for _, want := range []string{
		fmt.Sprintf("broker_queue_history_bytes{queue=\"q\"} %d\n", q.History.Bytes),
		`broker_queue_history_oldest_seconds{queue="q"} `,
		"broker_history_skipped_total 0\n",
		"broker_messages_stored 2\n", // the live message and the dead letter
	} {
		if !strings.Contains(metrics, want) {
			t.Errorf("the metrics lack %q", want)
		}
	}
	if strings.Contains(metrics, "$history") || strings.Count(metrics, "broker_queue_history_bytes{") != 1 {
		t.Errorf("want history metrics only under the name q:\n%s", metrics)
	}
}

func TestReplayKeepsTheOrderOfSending(t *testing.T) {
	n := start(t)
	n.create("q.fifo", `"history":"1h","content_dedup":true`)
	const send = `{"messages":[{"body":"a","group":"g"},{"body":"b","group":"g"},{"body":"c","group":"g"}]}`
	n.want(200, "POST", queuePath("q.fifo", "messages"), send, nil)
	originals := n.settleReady("q.fifo", "delete")
	task := n.completeTask("q.fifo", `{"history":true,"filter":{"from":"2020-01-01T00:00:00Z"}}`)
	if task.Action != "replay" || !task.History || task.Source != "q.fifo" || task.Destination != "q.fifo" || task.Moved != 3 {
		t.Errorf("task = %+v, want a replay of 3 messages to the queue itself", task)
	}
	n.want(200, "POST", queuePath("q.fifo", "messages"), send, nil) // still duplicates
	if m := n.wantFound("q.fifo", "", "a", "b", "c")[0]; m.ID == originals[0].ID || m.Finished != nil {
		t.Errorf("copy = %+v, want a new message", m)
	}
	n.wantFound("q.fifo", "history=true", "c", "b", "a")
}

func TestReplayPreviewsCountTheHistory(t *testing.T) {
	n := start(t)
	n.create("q", `"history":"1h"`)
	n.create("small", `"max_messages":1,"overflow":"drop-oldest"`)
	n.publishBodies("q", "a", "b", "c")
	n.settleReady("q", "delete")
	n.publishBodies("q", "poison")
	poison := n.settleReady("q", "dead_letter")[0]
	for request, want := range map[string]int64{
		`"filter":{"newer_than":"1h"}`:               3,
		`"filter":{"newer_than":"1h"},"delete":true`: 4,
		`"filter":{"outcome":["dead_lettered"]}`:     1,
		`"filter":{"id":["` + poison.ID + `"]}`:      1,
	} {
		var preview adminapi.TaskPreview
		n.want(200, "POST", queuePath("q", "tasks"), `{"history":true,"dry_run":true,`+request+`}`, &preview)
		if preview.Matched != want {
			t.Errorf("%s matches %d entries, want %d", request, preview.Matched, want)
		}
	}
	var estimate adminapi.DiscardEstimate
	n.want(200, "POST", queuePath("q", "tasks", "preview"),
		`{"history":true,"destination":"small","filter":{"newer_than":"1h"}}`, &estimate)
	if estimate.Messages != 2 {
		t.Errorf("estimate = %+v, want 2 discards", estimate)
	}
}

func TestExportOfAHistoryCanBeImported(t *testing.T) {
	n := start(t)
	n.create("q", `"history":"1h"`)
	n.create("copy", "")
	n.publishBodies("q", "a")
	n.settleReady("q", "delete")
	var entries, imported adminapi.ExportList
	n.want(200, "GET", queuePath("q", "export")+"?history=true", "", &entries)
	entry := entries.Messages[0]
	if entry.Finished == nil || len(entry.Attributes) != 1 || entry.State != "" || !entry.ExpiresAt.IsZero() {
		t.Fatalf("entry = %+v, want finished and the sender's attribute, and no state or expiry", entry)
	}
	whole, _ := json.Marshal(entry)
	entry.Finished.ContentDropped = true
	withoutContent, _ := json.Marshal(entry)
	var res adminapi.ImportResult
	_, body := n.expect(200, fmt.Sprintf("POST %s %s\n%s", queuePath("copy", "import"), whole, withoutContent),
		"Content-Type: "+adminapi.LinesContentType)
	if json.Unmarshal([]byte(body), &res) != nil || res.Imported != 1 || res.FailedLine != 2 {
		t.Errorf("import = %+v, want it to stop at the entry without content", res)
	}
	n.want(200, "GET", queuePath("copy", "export"), "", &imported)
	if m := imported.Messages[0]; m.Body != "a" || m.ID != entry.ID || m.Finished != nil || len(m.Attributes) != 1 {
		t.Errorf("imported %+v, want the original message", m)
	}
}

func TestBadHistoryRequestsChangeNothing(t *testing.T) {
	n := start(t)
	n.create("q", `"history":"1h"`)
	n.create("plain", "")
	n.publishBodies("q", "done")
	n.settleReady("q", "delete")
	n.publishBodies("q", "live")
	n.publishBodies("plain", "live")
	for _, c := range []struct{ request, want string }{
		{"GET q/messages?history=true&from=yesterday", `from: invalid time \"yesterday\"`},
		{"GET q/export?until=2027-01-05", `until: invalid time \"2027-01-05\"`},
		{"GET q/messages?from=", "from: invalid time"},
		{"GET q/messages?history=true&outcome=lost", "lost"},
		{"GET q/messages?outcome=expired", "history"},
		{"GET q/failures?history=true", "unknown query parameter"},
		{"GET plain/messages?history=true", "history"},
		{"POST q/purge?history=", "true or false"},
		{"POST q/purge?history=yes", "true or false"},
		{"POST q/purge?history=true&until=2027-01-05T00:00:00Z", "unknown query parameter"},
		{`POST q/tasks {"history":true}`, "filter"},
		{`POST q/tasks {"history":true,"dry_run":true}`, "filter"},
		{`POST q/tasks {"history":true,"delete":true}`, "filter"},
		{`POST q/tasks {"history":true,"filter":{"text":"done","outcome":[]}}`, "outcome must not be empty"},
		{`POST q/tasks {"delete":true,"filter":{"text":"live","until":null}}`, "until must not be empty"},
		{`POST q/tasks {"delete":true,"filter":{"text":"live","until":"noon"}}`, `invalid time \"noon\"`},
		{`POST q/tasks {"delete":true,"filter":{"outcome":["acknowledged"]}}`, "history"},
		{`POST plain/tasks {"history":true,"delete":true,"filter":{"text":"live"}}`, "history"},
	} {
		if _, body := n.expect(400, strings.Replace(c.request, " ", " /api/v1/queues/", 1)); !strings.Contains(body, c.want) {
			t.Errorf("%s = %s, want an error with %s", c.request, body, c.want)
		}
	}
	n.wantFound("q", "history=true", "done")
	n.wantFound("q", "", "live")
	n.wantFound("plain", "", "live")
}

func TestOnlyOperatorsReadAHistoryAndReadsAreAudited(t *testing.T) {
	log := &auditLog{t: t}
	n := start(t, secured, log.attach)
	n.expect(201, `POST /api/v1/queues {"name":"q","settings":{"history":"1h"}}`, bearer("operator"))
	const user = " user=token:operator action="
	for _, c := range []struct {
		status         int
		request, entry string
	}{
		{200, "GET q/messages?history=true&text=private", "read" + user + `queue.peek resource="q (history)" reason="search by text"`},
		{200, "GET q/export?history=true", "read" + user + `queue.export resource="q (history)"`},
		{200, `POST q/tasks {"history":true,"dry_run":true,"filter":{"text":"private"}}`, "read" + user + `task.preview resource="q (history)"`},
		{200, `POST q/tasks/preview {"history":true,"filter":{"text":"private"}}`, "read" + user + `task.preview resource="q (history)"`},
		{204, "POST q/purge?history=true", "changed" + user + `queue.purge resource="q (history)"`},
	} {
		request := strings.Replace(c.request, " ", " /api/v1/queues/", 1)
		n.expect(403, request, bearer("monitor"))
		log.take()
		n.expect(c.status, request, bearer("operator"))
		n.expect(200, "GET /livez") // the entry of a change follows the response
		log.want(c.entry)
	}
}

func TestHistoryWorksThroughAnotherShard(t *testing.T) {
	c := startShards(t, 2)
	home := c.nodes[0]
	relay := strings.TrimPrefix(listen(t, home.server.ServeRelay).base, "http://")
	n := serve(t, c.Shard(1).Engine, func(o *admin.Options) {
		o.Shard, o.Shards = 1, shardView{c, 1}
		o.DialHome = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, relay)
		}
	})
	n.create("q", `"history":"1h","shards":[0]`)
	n.publishBodies("q", "a", "b")
	n.settleReady("q", "delete")
	n.wantFound("q", "history=true", "b", "a")
	n.want(200, "GET", queuePath("q", "export")+"?history=true", "", nil)
	var q adminapi.Queue
	n.want(200, "GET", queuePath("q"), "", &q)
	if q.History == nil || q.History.Entries != 2 {
		t.Errorf("history = %+v, want 2 entries", q.History)
	}
	time.Sleep(5 * time.Millisecond) // the entries must be older than the shorter history
	var estimate adminapi.DiscardEstimate
	n.want(200, "POST", queuePath("q", "preview"), `{"history":"1ms"}`, &estimate)
	if estimate.Messages == 0 || estimate.Queues[0].Setting != "history" {
		t.Errorf("estimate = %+v, want discards because of history", estimate)
	}

	n.completeTask("q", `{"history":true,"filter":{"newer_than":"1h"}}`)
	if task := n.completeTask("q", `{"history":true,"delete":true,"filter":{"text":"a"}}`); task.Deleted != 1 || !task.History {
		t.Errorf("task = %+v, want one entry deleted", task)
	}
	n.wantFound("q", "history=true", "b")
	n.want(204, "POST", queuePath("q", "purge")+"?history=true", "", nil)
	n.wantFound("q", "history=true")
	n.wantFound("q", "", "a", "b")

	n.settleReady("q", "delete")
	n.want(204, "POST", queuePath("q", "purge"), "", nil)
	home.wantFound("q", "history=true")
}
