package admin_test

import (
	"bufio"
	"encoding/json/v2"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

const watchPath = "/api/v1/topics/watch"

// watch is an open topic watch. It bypasses the validator, which would wait for the end of the response.
type watch struct {
	t     *testing.T
	body  io.ReadCloser
	lines *bufio.Reader
}

func (n *node) watch(query string, headers ...string) watch {
	n.t.Helper()
	w, status := n.tryWatch(query, headers...)
	if status != http.StatusOK {
		n.t.Fatalf("watching %s returned %d, want 200", query, status)
	}
	return w
}

func (n *node) tryWatch(query string, headers ...string) (watch, int) {
	n.t.Helper()
	req, _ := http.NewRequest("GET", n.base+watchPath+"?"+query, nil)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		req.Header.Set(name, value)
	}
	res, err := (&http.Client{Timeout: 2 * time.Minute}).Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	n.t.Cleanup(func() { _ = res.Body.Close() })
	return watch{n.t, res.Body, bufio.NewReader(res.Body)}, res.StatusCode
}

// next returns the next event that is not a heartbeat.
func (w watch) next() (e adminapi.WatchEvent) {
	w.t.Helper()
	for e == (adminapi.WatchEvent{}) {
		line, err := w.lines.ReadBytes('\n')
		if err != nil || json.Unmarshal(line, &e) != nil {
			w.t.Fatalf("read %.100q with the error %v, want an event", line, err)
		}
	}
	return e
}

func (w watch) expect(want ...string) {
	w.t.Helper()
	for _, want := range want {
		e := w.next()
		if e.Message == nil || fmt.Sprint(e.Message.Topic, " ", e.Message.Body, " ", e.Retained) != want {
			w.t.Fatalf("got the event %+v with the message %+v, want %q", e, e.Message, want)
		}
	}
}

// awaitEnd expects the response to end before the client's own timeout.
func (w watch) awaitEnd() {
	w.t.Helper()
	if _, err := io.Copy(io.Discard, w.lines); err != nil && strings.Contains(err.Error(), "Timeout") {
		w.t.Fatal("the watch did not end")
	}
}

// flood publishes more than a watcher's buffer and the sockets can hold, and returns the number of messages.
func (n *node) flood() int {
	const messages = 100
	p := core.TopicPublish{Topic: "t", Messages: []core.Message{{Body: []byte(strings.Repeat("x", 400<<10))}}}
	for range messages {
		if _, err := n.engine.Client(core.Principal{}).PublishTopic(n.t.Context(), p, nil); err != nil {
			n.t.Fatal(err)
		}
	}
	return messages
}

func TestWatchShowsAcceptedMessagesWithoutRoutingThem(t *testing.T) {
	n := start(t)
	n.create("full", `"max_messages":1`)
	n.create("relay", `"publish_topic":"a/forwarded"`)
	n.bind("a/bound", "full")
	n.want(200, "POST", topicsPath, `{"topic":"a/old","retain":true,"messages":[{"body":"0"}]}`, nil)
	w := serve(t, nil, follows(n.base)).watch("filter=a/%23&retained=true")
	w.expect("a/old 0 true")
	var res adminapi.TopicResponse
	n.want(200, "POST", topicsPath, `{"topic":"a/free","messages":[{"body":"1"},{"body":"2"}]}`, &res)
	if res.Messages[0].Queues != 0 {
		t.Errorf("a watched topic without bindings reached %d queues, want 0", res.Messages[0].Queues)
	}
	n.want(200, "POST", topicsPath, `{"topic":"b","messages":[{"body":"other"}]}`, nil)
	n.want(200, "POST", topicsPath, `{"topic":"a/late","messages":[{"body":"later","delay":"1h"}]}`, nil)
	n.want(200, "POST", topicsPath, `{"topic":"a/bound","messages":[{"body":"3"}]}`, nil)
	n.want(507, "POST", topicsPath, `{"topic":"a/bound","messages":[{"body":"refused"}]}`, nil)
	n.want(200, "POST", queuePath("relay", "messages"), `{"messages":[{"body":"4"}]}`, nil)
	n.want(200, "POST", topicsPath, `{"topic":"a/late","messages":[{"body":"5","delay":"1ms"}]}`, nil)
	w.expect("a/free 1 false", "a/free 2 false", "a/bound 3 false", "a/forwarded 4 false", "a/late 5 false")
	n.wantError(400, "invalid_topic", "GET", watchPath+"?filter=a.*", "")
	n.wantError(400, "invalid_topic", "GET", watchPath, "")
}

func TestSlowWatcherIsToldHowManyMessagesItMissed(t *testing.T) {
	n := start(t)
	w := n.watch("filter=t")
	sent, got, missed := n.flood(), 0, 0
	for got+missed < sent {
		if e := w.next(); e.Message != nil {
			got++
		} else {
			missed += int(e.Missed)
		}
	}
	if missed == 0 || got+missed != sent || n.engine.Discarded(discard.Overflow) != 0 {
		t.Errorf("of %d messages, %d arrived and %d were missed; want some missed, and none counted as discarded", sent, got, missed)
	}
	n.want(200, "POST", topicsPath, `{"topic":"t","messages":[{"body":"again"}]}`, nil)
	w.expect("t again false")
}

func TestStalledWatcherDelaysNoShutdown(t *testing.T) {
	n := start(t)
	standby := serve(t, nil, follows(n.base))
	relayed := standby.watch("filter=quiet")
	standby.stop()
	relayed.awaitEnd()
	reading := n.watch("filter=quiet")
	n.watch("filter=t")
	n.flood()
	n.engine.Drain()
	if e := reading.next(); e.Error == nil || e.Error.Code != "draining" {
		t.Errorf("the last event is %+v, want the error draining", e)
	}
	n.want(200, "GET", watchPath+"?filter=t", "", nil) // ends at once, so the validator can read it
	select {
	case <-n.server.SetEngine(nil):
	case <-time.After(time.Minute):
		t.Fatal("a watcher still uses the engine")
	}
}

func TestWatchersAreLimitedAndEndWithTheirLogin(t *testing.T) {
	n := start(t, secured)
	standby := serve(t, nil, secured, follows(listen(t, n.server.ServeRelay).base))
	n.expect(403, "GET "+watchPath+"?filter=t", bearer("monitor"))
	cookie, csrf := standby.logIn(`{"password":"secret-admin"}`)
	console := standby.watch("filter=t", cookie)
	standby.expect(204, "DELETE /api/v1/login", cookie, csrf)
	console.awaitEnd()

	var open []watch
	for range 8 {
		open = append(open, n.watch("filter=t", bearer("operator")))
	}
	n.expect(429, "GET "+watchPath+"?filter=t", bearer("operator"))
	n.watch("filter=t", bearer("admin"))
	_ = open[0].body.Close()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(time.Millisecond) {
		if _, status := n.tryWatch("filter=t", bearer("operator")); status == http.StatusOK {
			break
		} else if time.Now().After(deadline) {
			t.Fatal("a closed watch still counts toward the limit")
		}
	}
	changed := testAccess()
	changed.Tokens[0].Secret = "another"
	n.server.SetAccess(changed)
	if e := open[1].next(); e.Error == nil || e.Error.Code != "unauthenticated" {
		t.Errorf("the last event is %+v, want the error unauthenticated", e)
	}
}

func TestRetainedMessagesAreDeletedInBoundedSteps(t *testing.T) {
	n := start(t)
	tx := n.engine.Client(core.Principal{}).Begin()
	for i := range 1002 {
		if err := tx.PublishTopic(core.TopicPublish{Topic: fmt.Sprintf("%d/%04d", min(i, 1), i), Retain: true, Messages: []core.Message{{Body: []byte("x")}}}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	n.create("q", "")
	n.bind("#", "q")
	n.engine.BlockProducers(core.ErrDiskFull)
	for _, step := range []struct {
		query string
		want  adminapi.RetainedDeleted
	}{
		{"&dry_run=true", adminapi.RetainedDeleted{Deleted: 1000, Next: "1/1000"}},
		{"", adminapi.RetainedDeleted{Deleted: 1000, Next: "1/1000"}},
		{"&after=1/1000", adminapi.RetainedDeleted{Deleted: 1}},
		{"", adminapi.RetainedDeleted{}},
	} {
		var got adminapi.RetainedDeleted
		n.want(200, "DELETE", retainedPath+"?filter=1/%2B"+step.query, "", &got)
		if step.query == "&dry_run=true" {
			step.want.AsOf = max(got.AsOf, 1) // any time
		}
		if got != step.want {
			t.Errorf("deleting with %q = %+v, want %+v", step.query, got, step.want)
		}
	}
	var left adminapi.RetainedList
	var q adminapi.Queue
	n.want(200, "GET", retainedPath, "", &left)
	n.want(200, "GET", queuePath("q"), "", &q)
	if purged := n.engine.Discarded(discard.Purged); len(left.Retained) != 1 || q.Stats.Messages != 0 || purged != 1001 {
		t.Errorf("%d retained messages are left, a subscriber got %d and %d were counted; want 1, 0 and 1001", len(left.Retained), q.Stats.Messages, purged)
	}
	n.wantError(400, "invalid_topic", "DELETE", retainedPath, "")
}
