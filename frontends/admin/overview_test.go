package admin_test

import (
	"fmt"
	"net"
	"net/http"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
)

func TestOverviewListsLargestQueues(t *testing.T) {
	n := start(t)
	for name, messages := range map[string]string{
		"a": `{"body":"1"}`, "b": `{"body":"1"},{"body":"2"},{"body":"3","delay":"1h"}`, "c": `{"body":"1"},{"body":"2"}`, "d": "",
	} {
		n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"`+name+`"}`, nil)
		if messages != "" {
			n.want(http.StatusOK, "POST", queuePath(name, "messages"), `{"messages":[`+messages+`]}`, nil)
		}
	}
	var o adminapi.Overview
	n.want(http.StatusOK, "GET", "/api/v1/overview?limit=2", "", &o)
	if o.Queues != 4 || o.Messages != 6 || o.Others != 1 || len(o.Largest) != 2 || o.Largest[0].Name != "b" || o.Largest[1].Name != "c" {
		t.Fatalf("overview = %+v, want 4 queues, 6 messages, b and c as the largest queues, and 1 message in the other queues", o)
	}
	if st := o.Largest[0].Stats; st.Ready != 2 || st.Delayed != 1 || st.Enqueued != 3 {
		t.Errorf("stats of queue b = %+v, want 2 ready, 1 delayed and 3 enqueued", st)
	}
	if len(o.DeadLetters) != 0 {
		t.Errorf("dead-letter queues = %+v, want none", o.DeadLetters)
	}
	n.want(http.StatusOK, "PATCH", queuePath("a"), `{"dead_letter":{"queue":"b","max_receives":1}}`, nil)
	n.want(http.StatusOK, "PATCH", queuePath("b"), `{"dead_letter":{"queue":"d","max_receives":1}}`, nil)
	n.want(http.StatusOK, "GET", "/api/v1/overview", "", &o)
	if len(o.DeadLetters) != 1 || o.DeadLetters[0].Name != "b" || o.DeadLetters[0].Stats.Messages != 3 {
		t.Errorf("dead-letter queues = %+v, want b", o.DeadLetters)
	}
	n.wantError(http.StatusBadRequest, "bad_request", "GET", "/api/v1/overview?limit=101", "")
}

// The dead-letter summary counts messages by source queue and reason. A deleted dead-letter queue is still listed,
// marked as missing, if a source queue refers to it.
func TestDeadLettersAreGroupedByReason(t *testing.T) {
	n := start(t)
	n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"dead"}`, nil)
	n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"gone"}`, nil)
	for _, q := range []string{"orders", "bills"} {
		n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"`+q+`","settings":{"dead_letter":{"queue":"dead","max_receives":1}}}`, nil)
	}
	n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"lost","settings":{"dead_letter":{"queue":"gone","max_receives":1}}}`, nil)
	n.want(http.StatusNoContent, "DELETE", queuePath("gone"), "", nil)
	n.want(http.StatusOK, "POST", queuePath("dead", "messages"), `{"messages":[{"body":"sent by hand"}]}`, nil)
	n.want(http.StatusOK, "POST", queuePath("orders", "messages"), `{"messages":[{"body":"1"},{"body":"2"}]}`, nil)
	var got adminapi.MessageList
	n.want(http.StatusOK, "POST", queuePath("orders", "receive"), `{"max":2}`, &got)
	for _, m := range got.Messages {
		n.want(http.StatusOK, "POST", queuePath("orders", "settle"), `{"settlements":[{"receipt":"`+m.Receipt+`","action":"dead_letter"}]}`, nil)
	}

	var list adminapi.DeadLetters
	n.want(http.StatusOK, "GET", "/api/v1/dead-letters", "", &list)
	if len(list.Queues) != 2 || list.Next != "" || !list.Queues[1].Missing || list.Queues[1].Name != "gone" {
		t.Fatalf("dead-letter queues = %+v, want one page with 2 queues, the second marked as missing", list)
	}
	dead := list.Queues[0]
	var failures adminapi.FailureList
	n.want(http.StatusOK, "GET", queuePath("dead", "failures"), "", &failures)
	if dead.Name != "dead" || dead.Missing || dead.Stats.Ready != 3 || failures.Messages != 3 || len(dead.Sources) != 2 || len(failures.Failures) != 2 {
		t.Fatalf("dead-letter queue = %+v with %+v, want 3 ready and counted messages, 2 sources and 2 groups", dead, failures)
	}
	if r := failures.Failures[0]; r.Source != "orders" || r.Reason != "rejected" || r.Messages != 2 || r.Last.IsZero() {
		t.Errorf("first reason = %+v, want 2 rejected messages from orders", r)
	}
	if r := failures.Failures[1]; r.Source != "" || r.Reason != "" || r.Messages != 1 {
		t.Errorf("second reason = %+v, want 1 message with no source or reason", r)
	}
	n.want(http.StatusOK, "GET", "/api/v1/dead-letters?limit=1", "", &list)
	if list.Next != "dead" {
		t.Errorf("next page cursor = %q, want \"dead\"", list.Next)
	}
}

func TestPeekReportsVisibleAt(t *testing.T) {
	n := start(t)
	n.want(http.StatusCreated, "POST", "/api/v1/queues", `{"name":"q"}`, nil)
	n.want(http.StatusOK, "POST", queuePath("q", "messages"), `{"messages":[{"body":"1"},{"body":"2","delay":"1h"}]}`, nil)
	wantStates := func(states ...string) {
		t.Helper()
		var list adminapi.MessageList
		n.want(http.StatusOK, "GET", queuePath("q", "messages"), "", &list)
		for i, m := range list.Messages {
			if m.State != states[i] || m.VisibleAt.IsZero() != (m.State == "ready") {
				t.Errorf("message %s has state %s and becomes visible at %v; want state %s", m.Body, m.State, m.VisibleAt, states[i])
			}
		}
	}
	wantStates("ready", "delayed")
	n.want(http.StatusOK, "POST", queuePath("q", "receive"), `{}`, nil)
	wantStates("in_flight", "delayed")
}

// API responses can include text from URL paths and STOMP 1.0 header names, which may be invalid UTF-8. Encoding such a
// response must succeed, because a JSON encoding error would crash the process.
func TestInvalidUTF8IsEncodable(t *testing.T) {
	n := start(t)
	for _, path := range []string{"/api/v1/queues/%ff", "/api/v1/queues/%ff/messages", "/api/v1/queues/%ff/tasks", "/api/v1/%ff"} {
		for _, method := range []string{"GET", "DELETE", "PATCH", "POST"} {
			if status, body := n.call(method, path, "{}"); status < 400 || status > 499 || !strings.HasPrefix(body, `{"error":{"code":"`) {
				t.Errorf("%s %s = %d %s, want a 4xx status with a JSON error", method, path, status, body)
			}
		}
	}
	n.call("DELETE", "/api/v1/topics/bindings?queue=%ff&filter=%ff", "")
	n.create("q", "")
	m := core.Message{Body: []byte{0xff}, Attributes: []core.Attribute{{Name: "Gr\xf6\xdfe", Type: "\xf6", Value: []byte("12")}, {Name: "Gr\xdf\xf6e"}}}
	if _, err := n.engine.Client(core.Principal{}).Publish(t.Context(), "q", []core.Message{m}, nil); err != nil {
		t.Fatal(err)
	}
	var list adminapi.MessageList
	n.want(http.StatusOK, "GET", queuePath("q", "messages"), "", &list)
	if len(list.Messages) != 1 || len(list.Messages[0].Attributes) != 2 || list.Messages[0].Attributes[0].Name != "Gr\ufffd\ufffde" {
		t.Errorf("peek = %+v, want 1 message with 2 attributes and invalid UTF-8 replaced", list)
	}
	n.want(http.StatusOK, "POST", queuePath("q", "receive"), "{}", &list)
}

// The server reads only a few large request bodies at a time. While stalled uploads occupy all of those slots, small
// requests must still succeed. A large request must succeed once the stalled clients disconnect.
func TestStalledUploadsDoNotBlockOthers(t *testing.T) {
	n := start(t)
	n.create("q", "")
	path := queuePath("q", "messages")
	for range 20 {
		conn, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://"))
		if err != nil {
			t.Fatal(err)
		}
		defer time.AfterFunc(time.Second, func() { _ = conn.Close() }).Stop()
		if _, err := fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 20000000\r\n\r\n{", path); err != nil {
			t.Fatal(err)
		}
	}
	n.want(http.StatusOK, "POST", path, `{"messages":[{"body":"small"}]}`, nil)
	n.want(http.StatusOK, "POST", path, `{"messages":[{"body":"`+strings.Repeat("x", 2<<20)+`"}]}`, nil)
}

func TestNodeInfoNeedsNoEngine(t *testing.T) {
	want := adminapi.Node{Version: "1.2.3", Listeners: map[string]string{"sqs": "127.0.0.1:9324"}, Plugins: map[string]any{"sqs": map[string]any{"account": "000000000000"}}}
	n := serve(t, nil, func(o *admin.Options) { o.Node = func() (adminapi.Node, error) { return want, nil } })
	var got adminapi.Node
	n.want(http.StatusOK, "GET", "/api/v1/node", "", &got)
	if got.Version != want.Version || got.Listeners["sqs"] != want.Listeners["sqs"] || !reflect.DeepEqual(got.Plugins, want.Plugins) {
		t.Errorf("node = %+v, want %+v", got, want)
	}
}

func TestConsoleIsOptIn(t *testing.T) {
	off := start(t)
	for _, path := range []string{"/", "/console/", "/console/app.js"} {
		off.want(http.StatusNotFound, "GET", path, "", nil)
	}
	on := serve(t, nil, func(o *admin.Options) { o.Console = true }) // no engine, as on a standby
	res, err := http.Get(on.base)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK || res.Request.URL.Path != "/console/" {
		t.Errorf("GET / ended at %s with status %s, want /console/ with 200", res.Request.URL, res.Status)
	}
	on.want(http.StatusNotFound, "GET", "/no/such", "", nil)
}
