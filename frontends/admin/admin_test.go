package admin_test

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/binary"
	"encoding/json/v2"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

// node is an admin server on loopback, optionally with an in-memory engine.
type node struct {
	t      *testing.T
	engine *core.Engine // may be nil
	server *admin.Server
	base   string
	stop   context.CancelFunc
	served chan error
}

func start(t *testing.T, edit ...func(*admin.Options)) *node {
	t.Helper()
	return serve(t, openEngine(t), edit...)
}

// openEngine returns an engine that is closed at the end of the test.
func openEngine(t *testing.T, interceptors ...core.Interceptor) *core.Engine {
	t.Helper()
	return openEngineWith(t, core.Options{Interceptors: interceptors})
}

// openEngineWith is like openEngine, and takes options other than the storage and the logger.
func openEngineWith(t *testing.T, o core.Options, edit ...func(*core.Options)) *core.Engine {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	db, boot, err := storage.Open(storage.Options{Memory: true, Logger: log})
	if err != nil {
		t.Fatalf("open storage: %v", err)
	}
	o.Store, o.Committer, o.Boot, o.Logger, o.ReservedQueuePrefixes = db, db, boot, log, []string{"reserved/"}
	for _, f := range edit {
		f(&o)
	}
	engine, err := core.Open(o)
	if err != nil {
		t.Fatalf("open core: %v", err)
	}
	t.Cleanup(func() {
		if err := engine.Close(); err != nil {
			t.Errorf("close core: %v", err)
		}
		if err := db.Close(); err != nil {
			t.Errorf("close storage: %v", err)
		}
	})
	return engine
}

func serve(t *testing.T, engine *core.Engine, edit ...func(*admin.Options)) *node {
	t.Helper()
	o := admin.Options{Logger: slog.New(slog.DiscardHandler)}
	o.Profiles = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusOK) })
	for _, f := range edit {
		f(&o)
	}
	server, err := admin.New(engine, o)
	if err != nil {
		t.Fatalf("New: %v", err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	n := &node{t: t, engine: engine, server: server, base: "http://" + ln.Addr().String(), stop: stop, served: make(chan error, 1)}
	go func() { n.served <- server.Serve(ctx, ln) }()
	t.Cleanup(func() {
		if engine != nil {
			engine.Drain()
		}
		stop()
		if err := <-n.served; err != nil {
			t.Errorf("Serve: %v", err)
		}
	})
	return n
}

// call sends a request with the given body and returns the response's status and body.
func (n *node) call(method, path, in string) (int, string) {
	n.t.Helper()
	req, err := http.NewRequest(method, n.base+path, strings.NewReader(in))
	if err != nil {
		n.t.Fatal(err)
	}
	if in != "" {
		req.Header.Set("Content-Type", "application/json")
	}
	return n.send(req)
}

// operator returns a client that uses a complete broker's local token where it has to, as the CLI does.
func operator() *http.Client {
	return &http.Client{Transport: &localtoken.Transport{Next: http.DefaultClient.Transport}}
}

func (n *node) send(req *http.Request) (int, string) {
	n.t.Helper()
	res, err := operator().Do(req)
	if err != nil {
		n.t.Fatal(err)
	}
	defer res.Body.Close()
	b, err := io.ReadAll(res.Body)
	if err != nil {
		n.t.Fatal(err)
	}
	return res.StatusCode, string(b)
}

// want sends a request, checks the status, and decodes the response into out.
func (n *node) want(status int, method, path, in string, out any) {
	n.t.Helper()
	got, body := n.call(method, path, in)
	if got != status {
		n.t.Fatalf("%s %s = %d %s, want %d", method, path, got, body, status)
	}
	if out == nil {
		return
	}
	if err := json.Unmarshal([]byte(body), out, json.RejectUnknownMembers(true)); err != nil {
		n.t.Fatalf("%s %s: decode response %s: %v", method, path, body, err)
	}
}

// wantError sends a request and checks the status and error code.
func (n *node) wantError(status int, code, method, path, in string) {
	n.t.Helper()
	var e adminapi.ErrorResponse
	n.want(status, method, path, in, &e)
	if e.Error.Code != code || e.Error.Message == "" {
		n.t.Errorf("%s %s %s = %+v, want code %s and a message", method, path, in, e, code)
	}
}

func (n *node) create(name, settings string) adminapi.Queue {
	n.t.Helper()
	var q adminapi.Queue
	n.want(http.StatusCreated, "POST", "/api/v1/queues", fmt.Sprintf(`{"name":%q,"settings":{%s}}`, name, settings), &q)
	return q
}

func TestMessageLifecycle(t *testing.T) {
	n := start(t)
	n.create("orders", `"visibility_timeout":"1h"`)
	path := queuePath("orders")

	var sent adminapi.PublishResponse
	n.want(200, "POST", path+"/messages",
		`{"messages":[{"body":"a","attributes":[{"name":"k","value":"v"}],"group":"g","content_type":"text/plain"},{"body_base64":"/w=="}]}`, &sent)
	if len(sent.Messages) != 2 || sent.Messages[0].ID == "" {
		t.Fatalf("publish response = %+v, want 2 messages with IDs", sent)
	}

	var got adminapi.MessageList
	n.want(200, "POST", path+"/receive", `{"max":2}`, &got)
	if len(got.Messages) != 2 {
		t.Fatalf("received %d messages, want 2: %+v", len(got.Messages), got)
	}
	byID := map[string]adminapi.Message{}
	for _, m := range got.Messages {
		byID[m.ID] = m
	}
	first, second := byID[sent.Messages[0].ID], byID[sent.Messages[1].ID]
	if first.Body != "a" || first.Group != "g" || first.ContentType != "text/plain" || first.Receives != 1 || first.Priority != 4 {
		t.Errorf("first message = %+v, want the published fields, receive count 1 and priority 4", first)
	}
	if len(first.Attributes) != 1 || first.Attributes[0].Name != "k" || first.Attributes[0].Value != "v" || first.Attributes[0].Type != "String" {
		t.Errorf("attributes = %+v, want one String attribute k=v", first.Attributes)
	}
	if !bytes.Equal(second.BodyBase64, []byte{0xff}) {
		t.Errorf("binary body = %q, want the byte 0xff", second.BodyBase64)
	}

	var settled adminapi.SettleResponse
	n.want(200, "POST", path+"/settle", fmt.Sprintf(
		`{"settlements":[{"receipt":%q,"action":"delete"},{"receipt":%q,"action":"release"},{"receipt":"x","action":"delete"}]}`,
		first.Receipt, second.Receipt), &settled)
	if r := settled.Results; len(r) != 3 || r[0].Error != nil || r[1].Error != nil || r[2].Error == nil || r[2].Error.Code != "bad_receipt" {
		t.Fatalf("settle response = %+v, want two successes and a bad_receipt error", settled)
	}

	var left adminapi.MessageList
	n.want(200, "GET", path+"/messages", "", &left)
	if len(left.Messages) != 1 || left.Messages[0].ID != second.ID || left.Messages[0].State != "ready" || left.Messages[0].Receipt == "" {
		t.Errorf("peek shows %+v, want the released message", left)
	}
	n.want(204, "POST", path+"/purge", "", nil)
	var q adminapi.Queue
	n.want(200, "GET", path, "", &q)
	if q.Stats.Messages != 0 {
		t.Errorf("the queue has %d messages after a purge, want 0", q.Stats.Messages)
	}
	n.want(204, "DELETE", path, "", nil)
	n.wantError(404, "no_queue", "GET", path, "")
}

func TestPeekPaginatesAndReportsStates(t *testing.T) {
	n := start(t)
	n.create("q", `"visibility_timeout":"1h"`)
	path := queuePath("q")
	n.want(200, "POST", path+"/messages", `{"messages":[{"body":"a"}]}`, nil)
	var got adminapi.MessageList
	n.want(200, "POST", path+"/receive", `{}`, &got)
	n.want(200, "POST", path+"/messages", `{"messages":[{"body":"b"},{"body":"c"},{"body":"d","delay":"1h"}]}`, nil)

	states, after := map[string]string{}, ""
	for pages := 0; ; pages++ {
		if pages > 10 {
			t.Fatal("peek pagination does not terminate")
		}
		var page adminapi.MessageList
		n.want(200, "GET", path+"/messages?limit=1"+after, "", &page)
		for _, m := range page.Messages {
			states[m.Body] = m.State
		}
		if page.Next == "" {
			break
		}
		after = "&after=" + page.Next
	}
	want := map[string]string{"a": "in_flight", "b": "ready", "c": "ready", "d": "delayed"}
	for body, state := range want {
		if states[body] != state {
			t.Errorf("message %s is %q, want %q", body, states[body], state)
		}
	}
}

// A request with a forged pagination cursor must succeed or get status 400. It must never cause an internal error.
func TestForgedCursors(t *testing.T) {
	tier.NoRace(t)
	n := start(t)
	var cursors []string // peek cursors with a valid encoding but arbitrary field values
	for _, kind := range []byte{0, 1, 2, 3, 4, 255} {
		for _, number := range []uint64{0, 9, 10, 255, 256, 1<<48 - 1, 1 << 48, math.MaxUint64} {
			for _, seq := range []uint64{0, 1, 1 << 40, math.MaxInt64, math.MaxUint64} {
				b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64([]byte{kind}, number), seq)
				cursors = append(cursors, base64.RawURLEncoding.EncodeToString(b))
			}
		}
	}
	cursors = append(cursors, "\x00", "\xff\xff", "a", "a/b", "#", "a\x00", "\x00a", "é", strings.Repeat("a", 40_000))
	paths := []string{"/api/v1/queues?", "/api/v1/dead-letters?", bindingsPath + "?", bindingsPath + "?queue=standard", retainedPath + "?", retainedPath + "?filter=a/%23"}
	for _, kind := range []string{"standard", "priority", "fifo"} {
		name := strings.Replace(kind, "fifo", "q.fifo", 1)
		n.create(name, fmt.Sprintf(`"priority":%t,"content_dedup":%t`, kind == "priority", kind == "fifo"))
		n.want(200, "POST", queuePath(name)+"/messages", `{"messages":[{"body":"a","group":"g"}]}`, nil)
		n.bind("a/+", name)
		paths = append(paths, queuePath(name)+"/messages?")
	}
	n.want(200, "POST", topicsPath, `{"topic":"a/b","retain":true,"messages":[{"body":"a","group":"g","dedup_id":"b"}]}`, nil)
	for _, path := range paths {
		for _, after := range cursors {
			if status, body := n.call("GET", path+"&after="+url.QueryEscape(after), ""); status != 200 && status != 400 {
				t.Errorf("GET %s with cursor %.60q = %d %s, want status 200 or 400", path, after, status, body)
				break // one failure per path is enough
			}
		}
	}
	// These two cursors must be rejected. The first holds an impossible delivery time for a delayed message, and the
	// second an impossible priority.
	n.wantError(400, "bad_request", "GET", queuePath("standard")+"/messages?after=AwABAAAAAAAAAAAAAAAAAAA", "")
	n.wantError(400, "bad_request", "GET", queuePath("priority")+"/messages?after=AQAAAAAAAAAKAAAAAAAAAAA", "")
}

func TestQueuesAreListedInPages(t *testing.T) {
	n := start(t)
	for _, name := range []string{"a", "b/1", "b/2", "c"} {
		n.create(name, "")
	}
	var names []string
	path := "/api/v1/queues?limit=3"
	for path != "" {
		var page adminapi.QueueList
		n.want(200, "GET", path, "", &page)
		for _, q := range page.Queues {
			names = append(names, q.Name)
		}
		path = ""
		if page.Next != "" {
			path = "/api/v1/queues?limit=3&after=" + page.Next
		}
	}
	if got, want := strings.Join(names, " "), "a b/1 b/2 c"; got != want {
		t.Errorf("listed %q, want %q", got, want)
	}
	var some adminapi.QueueList
	n.want(200, "GET", "/api/v1/queues?prefix=b/", "", &some)
	if len(some.Queues) != 2 {
		t.Errorf("queues with prefix b/ = %+v, want 2 queues", some)
	}
	var one adminapi.Queue
	n.want(200, "GET", queuePath("b/1"), "", &one)
	if one.Name != "b/1" {
		t.Errorf("GET of queue b/1 returned queue %q", one.Name)
	}
}

func TestQueuePathEscapesNames(t *testing.T) {
	n := start(t)
	for _, name := range []string{".", "..", "a/b", "a b", "%2E", "?", "ü"} {
		n.create(name, "")
		var q adminapi.Queue
		n.want(200, "GET", queuePath(name), "", &q)
		if q.Name != name {
			t.Errorf("GET of queue %q returned queue %q", name, q.Name)
		}
		n.want(200, "POST", queuePath(name, "messages"), `{"messages":[{"body":"a"}]}`, nil)
		n.want(204, "DELETE", queuePath(name), "", nil)
	}
}

func TestNameInTheQuery(t *testing.T) {
	n := start(t)
	n.create("-", "")
	for _, name := range []string{".", "..", "/"} {
		n.create(name, "")
		var q adminapi.Queue
		n.want(200, "GET", adminapi.Spec(adminapi.GetQueue).At(name).URL(), "", &q)
		if q.Name != name {
			t.Errorf("GET of queue %q returned queue %q", name, q.Name)
		}
		n.wantError(400, "bad_request", "DELETE", "/api/v1/queues/other?path_name="+name, "")
		n.want(204, "DELETE", "/api/v1/queues/-?path_name="+name, "", nil)
		n.wantError(404, "no_queue", "GET", "/api/v1/queues/-?path_name="+name, "")
	}
	n.wantError(400, "bad_request", "DELETE", "/api/v1/queues/-?path_name=", "")
	n.want(204, "DELETE", "/api/v1/queues/-", "", nil)
}

func TestSettingsRoundTrip(t *testing.T) {
	n := start(t)
	n.create("dead.fifo", "")
	settings := `"fifo":true,"visibility_timeout":"7s","delay":"8s","retention":"9h","receive_wait":"3s","max_message_size":2048,` +
		`"max_messages":5,"max_size":6000,"overflow":"drop-oldest","delivery_records":"sync","content_dedup":true,"dedup_scope":"group",` +
		`"dead_letter":{"queue":"dead.fifo","max_receives":4,"expired":true},"redelivery":{"delay":"1s","multiplier":2,"max_delay":"1m"},` +
		`"sqs_attributes":{"Policy":"{}"},"tags":{"team":"shop"}`
	n.create("q.fifo", settings)
	want := `"settings":{"content_dedup":true,"dead_letter":{"expired":true,"max_receives":4,"queue":"dead.fifo"},` +
		`"dedup_scope":"group","delay":"8s","delivery_records":"sync","fifo":true,"max_message_size":"2KiB","max_messages":5,"max_size":"6kB",` +
		`"overflow":"drop-oldest","receive_wait":"3s",` +
		`"redelivery":{"delay":"1s","max_delay":"1m","multiplier":2},"retention":"9h",` +
		`"sqs_attributes":{"Policy":"{}"},"tags":{"team":"shop"},"visibility_timeout":"7s"}`
	if _, body := n.call("GET", queuePath("q.fifo"), ""); !strings.Contains(body, want) {
		t.Errorf("GET = %s, want it to contain %s", body, want)
	}
	// A client must be able to send the settings from a GET response, unchanged, as the body of a PATCH request.
	n.want(200, "PATCH", queuePath("q.fifo"), strings.TrimPrefix(want, `"settings":`), nil)
	n.create("plain", "")
	for _, name := range []string{"q.fifo", "plain"} {
		_, body := n.call("GET", queuePath(name), "")
		n.want(200, "POST", "/api/v1/queues", body, nil)
		n.want(201, "POST", "/api/v1/queues", strings.Replace(body, name, "copy-"+name, 1), nil)
	}
}

func TestPatchChangesOnlyGivenFields(t *testing.T) {
	n := start(t)
	n.create("q", `"delay":"8s","tags":{"a":"1","b":"2"},"sqs_attributes":{"x":"y"}`)
	var q adminapi.Queue
	n.want(200, "PATCH", queuePath("q"), `{"visibility_timeout":"5s","tags":{"c":"3"}}`, &q)
	if q.Settings["visibility_timeout"] != 5*time.Second || q.Settings["delay"] != 8*time.Second {
		t.Errorf("settings = %+v, want the new 5s visibility timeout and the unchanged 8s delay", q.Settings)
	}
	if got, want := fmt.Sprint(q.Settings["tags"], q.Settings["sqs_attributes"]), "map[c:3] map[x:y]"; got != want {
		t.Errorf("tags and attributes = %s, want %s", got, want)
	}
	n.wantError(400, "bad_request", "PATCH", queuePath("q"), `{"visibilty_timeout":"5s"}`)
	n.wantError(400, "bad_request", "PATCH", queuePath("q"), `{"visibility_timeout":"soon"}`)
	n.wantError(400, "invalid_settings", "PATCH", queuePath("q"), `{"overflow":"explode"}`)
	n.wantError(404, "no_queue", "PATCH", queuePath("none"), `{}`)
}

func TestDeadLetterQueueNeedNotExist(t *testing.T) {
	n := start(t)
	n.create("dead", "")
	n.create("dead.fifo", "")
	n.create("plain", "")
	policy := func(name string) string {
		return fmt.Sprintf(`"dead_letter":{"queue":%q,"max_receives":2}`, name)
	}
	n.wantError(400, "invalid_dead_letter_queue", "POST", "/api/v1/queues", `{"name":"q","settings":{`+policy("q")+`}}`)
	n.wantError(400, "invalid_dead_letter_queue", "PATCH", queuePath("plain"), `{`+policy("{name}")+`}`)
	n.wantError(400, "invalid_dead_letter_queue", "PATCH", queuePath("plain"), `{`+policy("$scheduled/x")+`}`)
	n.want(200, "PATCH", queuePath("plain"), `{`+policy("none")+`}`, nil)
	n.want(200, "PATCH", queuePath("plain"), `{`+policy("dead.fifo")+`}`, nil)
	n.create("q", policy("dead"))
	n.want(200, "PATCH", queuePath("plain"), `{`+policy("dead")+`}`, nil)
	// Delete the dead-letter queue. The queues that refer to it must still accept a repeated create request and an
	// update.
	n.want(204, "DELETE", queuePath("dead"), "", nil)
	n.want(200, "POST", "/api/v1/queues", `{"name":"q","settings":{`+policy("dead")+`}}`, nil)
	n.want(200, "PATCH", queuePath("plain"), `{"delay":"1s"}`, nil)
	var q adminapi.Queue
	n.want(200, "PATCH", queuePath("plain"), `{"dead_letter":{"queue":""}}`, &q)
	if got := q.Effective["dead_letter.max_receives"]; got != 0 {
		t.Errorf("max_receives = %v without a dead-letter queue, which would discard messages", got)
	}
}

func TestDeadLetterSettingsNeedADeadLetterQueue(t *testing.T) {
	n := start(t)
	n.create("plain", "")
	n.create("source", `"dead_letter":{"queue":"dead","max_receives":1}`)
	for _, setting := range []string{`"max_receives":3`, `"expired":true`, `"persistent_only":true`} {
		settings := `{"dead_letter":{` + setting + `}}`
		n.want(400, "POST", "/api/v1/queues", `{"name":"q","settings":`+settings+`}`, nil)
		n.want(400, "PATCH", queuePath("plain"), settings, nil)
		n.want(200, "PATCH", queuePath("source"), settings, nil)
	}
	n.want(200, "PATCH", queuePath("source"), `{"dead_letter":{"queue":""}}`, nil)
}

func TestValidationMessages(t *testing.T) {
	n := start(t)
	n.create("dead", "")
	for settings, want := range map[string]string{
		`"visibility_timeot":"30s"`:           `bad request: unknown queue setting "visibility_timeot"`,
		`"visibility_timeout":"soon"`:         `bad request: visibility_timeout: "soon" is not a duration such as 100ms or 2s`,
		`"visibility_timeout":30`:             `bad request: visibility_timeout: "30" is not a duration such as 100ms or 2s`,
		`"visibility_timeout":"13h"`:          `queue configuration is not valid: visibility_timeout: 13h is not between 0s and 12h`,
		`"forward_to":{}`:                     `bad request: forward_to: expected a string`,
		`"max_size":"x"`:                      `bad request: max_size: "x" is not a size such as 256KiB, or unlimited`,
		`"overflow":"explode"`:                `queue configuration is not valid: invalid overflow "explode": use one of reject, drop-oldest, close`,
		`"dead_letter":{"max_receives":1001}`: `queue configuration is not valid: dead_letter.max_receives: 1001 is not between 1 and 1000, or unlimited`,
		`"dead_letter":{"queue":"dead"}`:      `queue configuration is not valid: dead_letter.queue requires dead_letter.max_receives, from 1 to 1000`,
		`"redelivery":{"max_delay":"13h"}`:    `queue configuration is not valid: redelivery.max_delay: 13h is not between 0s and 12h, or unlimited`,
	} {
		var e adminapi.ErrorResponse
		n.want(400, "POST", "/api/v1/queues", `{"name":"q","settings":{`+settings+`}}`, &e)
		if e.Error.Message != want {
			t.Errorf("%s: the message is\n%s, want\n%s", settings, e.Error.Message, want)
		}
	}
}

func TestCreateIsIdempotentUnlessSettingsDiffer(t *testing.T) {
	n := start(t)
	n.create("q", `"delay":"8s","tags":{"a":"1"}`)
	var q adminapi.Queue
	n.want(200, "POST", "/api/v1/queues", `{"name":"q"}`, &q)
	n.want(200, "POST", "/api/v1/queues", `{"name":"q","settings":{"delay":"8s"}}`, &q)
	n.wantError(409, "queue_exists", "POST", "/api/v1/queues", `{"name":"q","settings":{"delay":"9s"}}`)
	n.wantError(409, "queue_exists", "POST", "/api/v1/queues", `{"name":"q","settings":{"tags":{"a":"2"}}}`)
	n.wantError(409, "queue_exists", "POST", "/api/v1/queues", `{"name":"q","settings":{"priority":true}}`)
	n.wantError(400, "invalid_settings", "POST", "/api/v1/queues", `{"name":"q","settings":{"fifo":true}}`)
	n.wantError(400, "invalid_settings", "POST", "/api/v1/queues", `{"name":"q.fifo","settings":{"fifo":false}}`)
	n.wantError(400, "invalid_name", "POST", "/api/v1/queues", `{"name":""}`)
}

func TestFIFOByName(t *testing.T) {
	n := start(t)
	if q := n.create("q.fifo", ""); q.Kind != "fifo" || q.Effective["delivery_records"] != "sync" {
		t.Errorf("settings are %+v, want a FIFO queue", q.Settings)
	}
	n.wantError(400, "missing_group", "POST", queuePath("q.fifo")+"/messages", `{"messages":[{"body":"a"}]}`)
	n.wantError(400, "missing_dedup_id", "POST", queuePath("q.fifo")+"/messages", `{"messages":[{"body":"a","group":"g"}]}`)
}

func TestInvalidRequests(t *testing.T) {
	n := start(t)
	n.create("q", "")
	path := queuePath("q")
	for _, c := range []struct {
		status           int
		code, path, body string
	}{
		{400, "bad_request", "/messages", `{`},
		{400, "bad_request", "/messages", `{"messages":[]}`},
		{400, "bad_request", "/messages", `{"messages":[` + strings.Repeat(`{},`, 100) + `{}]}`},
		{400, "bad_request", "/messages", `{"messages":[{"body":"a","body_base64":"/w=="}]}`},
		{400, "bad_request", "/messages", `{"messages":[{"body":"a"}],"messages":[]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"priority":10}]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"delay":"-1s"}]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"attributes":[{"value":"v"}]}]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"attributes":[{"name":"a","value":"v"},{"name":"a","value":"w"}]}]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"attributes":[{"name":"a","type":"Number","value":"abc"}]}]}`},
		{400, "invalid_argument", "/messages", `{"messages":[{"attributes":[{"name":"a","value":"v","value_base64":"/w=="}]}]}`},
		{400, "invalid_argument", "/receive", `{"max":0}`},
		{400, "invalid_argument", "/receive", `{"max":101}`},
		{400, "invalid_argument", "/receive", `{"wait":"21s"}`},
		{400, "invalid_argument", "/receive", `{"visibility":"-1s"}`},
		{400, "bad_request", "/settle", `{"settlements":[]}`},
		{400, "invalid_argument", "/settle", `{"settlements":[{"receipt":"x","action":"eat"}]}`},
		{413, "too_large", "/settle", `{"settlements":[{"receipt":"` + strings.Repeat("x", 1<<20) + `"}]}`},
		{404, "no_route", "/nothing", `{}`},
	} {
		n.wantError(c.status, c.code, "POST", path+c.path, c.body)
	}
	n.wantError(404, "no_route", "GET", "/api/v2/queues", "")
	n.wantError(400, "bad_request", "GET", path+"/messages?after=%21", "")
	n.wantError(400, "bad_request", "GET", path+"/messages?limit=0", "")
	n.wantError(400, "bad_request", "GET", "/api/v1/queues?limit=1001", "")
	n.wantError(404, "no_queue", "POST", queuePath("none")+"/receive", `{}`)
	for body, want := range map[string]string{
		"{":  "bad request: invalid JSON: unexpected EOF after offset 1",
		"{}": "queue does not exist: none",
	} {
		var e adminapi.ErrorResponse
		if _, got := n.call("POST", queuePath("none")+"/receive", body); json.Unmarshal([]byte(got), &e) != nil || e.Error.Message != want {
			t.Errorf("body %s: got %s, want message %q", body, got, want)
		}
	}
}

func TestCrossOriginRequestsAreRejected(t *testing.T) {
	n := start(t)
	body := `{"name":"q"}`
	request := func(edit func(*http.Request)) (int, string) {
		req, err := http.NewRequest("POST", n.base+"/api/v1/queues", strings.NewReader(body))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		edit(req)
		return n.send(req)
	}
	for name, c := range map[string]struct {
		edit func(*http.Request)
		want int
	}{
		"cross site":     {func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") }, 403},
		"foreign origin": {func(r *http.Request) { r.Header.Set("Origin", "http://example.org") }, 403},
		"foreign host":   {func(r *http.Request) { r.Host = "example.org" }, 403},
		"form":           {func(r *http.Request) { r.Header.Set("Content-Type", "text/plain") }, 400},
	} {
		if status, response := request(c.edit); status != c.want || !strings.HasPrefix(response, `{"error":{"code":"`) {
			t.Errorf("%s: response %d %s, want %d", name, status, response, c.want)
		}
	}
	if status, response := request(func(r *http.Request) { r.Host = "localhost:9325" }); status != 201 {
		t.Errorf("request with the Host header localhost: got response %d %s, want 201", status, response)
	}
}

func TestReceiveWaitsForAMessage(t *testing.T) {
	n := start(t)
	n.create("q", "")
	path := queuePath("q")
	response := make(chan adminapi.MessageList, 1)
	go func() {
		var list adminapi.MessageList
		n.want(200, "POST", path+"/receive", `{"wait":"20s"}`, &list)
		response <- list
	}()
	n.awaitWaiter("q")
	n.want(200, "POST", path+"/messages", `{"messages":[{"body":"a"}]}`, nil)
	if list := <-response; len(list.Messages) != 1 || list.Messages[0].Body != "a" {
		t.Errorf("the long poll returned %+v, want the published message", list)
	}
}

// awaitWaiter blocks until a long poll is waiting on the queue.
func (n *node) awaitWaiter(queue string) {
	n.t.Helper()
	client := n.engine.Client(core.Principal{})
	for {
		st, err := client.Stats(n.t.Context(), queue)
		if err != nil {
			n.t.Fatal(err)
		}
		if st.Waiters > 0 {
			return
		}
	}
}

func TestDrainEndsLongPolls(t *testing.T) {
	n := start(t)
	n.create("q", "")
	response := make(chan adminapi.MessageList, 1)
	go func() {
		var list adminapi.MessageList
		n.want(200, "POST", queuePath("q")+"/receive", `{"wait":"20s"}`, &list)
		response <- list
	}()
	n.awaitWaiter("q")
	n.engine.Drain()
	n.stop()
	if list := <-response; len(list.Messages) != 0 {
		t.Errorf("the long poll returned %+v during shutdown, want no messages", list)
	}
	if err := <-n.served; err != nil {
		t.Errorf("Serve: %v", err)
	}
	n.served <- nil
	if c, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://")); err == nil {
		c.Close()
		t.Error("the listener still accepts connections after shutdown")
	}
}

func TestDisconnectCancelsReceive(t *testing.T) {
	n := start(t)
	n.create("q", "")
	path := queuePath("q")
	ctx, cancel := context.WithCancel(t.Context())
	req, err := http.NewRequestWithContext(ctx, "POST", n.base+path+"/receive", strings.NewReader(`{"wait":"20s"}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if res, err := http.DefaultClient.Do(req); err == nil {
			res.Body.Close()
		}
	}()
	n.awaitWaiter("q")
	cancel()
	<-ended
	client := n.engine.Client(core.Principal{})
	for waiting := 1; waiting > 0; {
		st, err := client.Stats(t.Context(), "q")
		if err != nil {
			t.Fatal(err)
		}
		waiting = st.Waiters
	}
	n.want(200, "POST", path+"/messages", `{"messages":[{"body":"a"}]}`, nil)
	var q adminapi.Queue
	n.want(200, "GET", path, "", &q)
	if q.Stats.Ready != 1 || q.Stats.InFlight != 0 {
		t.Errorf("stats are %+v, want one ready message", q.Stats)
	}
}

func TestHealth(t *testing.T) {
	var failure error
	n := start(t, func(o *admin.Options) {
		o.Checks = []admin.Check{{Name: "disk", Run: func() (string, error) { return "enough free space", failure }}}
	})
	for _, path := range []string{"/livez", "/readyz", "/primaryz", "/healthz", "/health"} {
		if status, body := n.call("GET", path, ""); status != 200 || body != "ok\n" {
			t.Errorf("GET %s = %d %q, want 200 ok", path, status, body)
		}
	}
	if _, body := n.call("GET", "/readyz?verbose", ""); body != "[+] engine: no commit has failed\n[+] disk: enough free space\nok\n" {
		t.Errorf("GET /readyz?verbose = %q, want a line for each passing check", body)
	}
	failure = fmt.Errorf("disk failed")
	if status, _ := n.call("GET", "/primaryz", ""); status != 503 {
		t.Errorf("GET /primaryz on a primary that is not ready = %d, want 503", status)
	}
	if status, body := n.call("GET", "/readyz", ""); status != 503 || body != "[-] disk: disk failed\nfailed\n" {
		t.Errorf("GET /readyz = %d %q, want 503 with the failed disk check", status, body)
	}
	if status, _ := n.call("GET", "/livez", ""); status != 200 {
		t.Errorf("GET /livez = %d, want 200 even though the node is not ready", status)
	}
}

func TestMetricsIdentifyDeadLetterQueues(t *testing.T) {
	n := start(t, func(o *admin.Options) { o.MetricQueues = 2 })
	n.create("dead", "")
	n.create("orders", `"dead_letter":{"queue":"dead","max_receives":2}`)
	_, body := n.call("GET", "/metrics", "")
	for _, line := range []string{`broker_queue_is_dead_letter{queue="dead"} 1`, `broker_queue_is_dead_letter{queue="orders"} 0`} {
		if !strings.Contains(body, line+"\n") {
			t.Errorf("metrics lack %s", line)
		}
	}
}

func TestMetricsIdentifyDeadLetterQueuesWithoutSources(t *testing.T) {
	n := start(t)
	if _, _, err := n.engine.Client(core.Principal{Broker: true}).Declare(t.Context(), "ActiveMQ.DLQ", settings.QueueConfig{ForDeadLetters: true}); err != nil {
		t.Fatal(err)
	}
	const want = `broker_queue_is_dead_letter{queue="ActiveMQ.DLQ"} 1`
	if _, body := n.call("GET", "/metrics", ""); !strings.Contains(body, want) {
		t.Errorf("metrics lack %s", want)
	}
}

func TestSessionsDoNotDisplaceQueuesFromMetrics(t *testing.T) {
	n := start(t, func(o *admin.Options) { o.MetricQueues = 2 })
	client := n.engine.Client(core.Principal{Broker: true, OwnedPrefixes: []string{"reserved/"}})
	for i, name := range []string{"reserved/large", "reserved/small", "dead", "unused"} {
		_, _, err := client.Declare(t.Context(), name, settings.QueueConfig{})
		if err == nil && name != "unused" {
			_, err = client.Publish(t.Context(), name, make([]core.Message, 3-i), nil)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	_, body := n.call("GET", "/metrics", "")
	for _, queue := range []string{"dead", "reserved/large"} {
		if !strings.Contains(body, `queue="`+queue+`"`) {
			t.Errorf("metrics lack the queue %s", queue)
		}
	}
}

// fill publishes messages of the given size.
func (n *node) fill(queue string, count, size int) {
	n.t.Helper()
	messages := slices.Repeat([]core.Message{{Body: make([]byte, size)}}, count)
	if _, err := n.engine.Client(core.Principal{}).Publish(n.t.Context(), queue, messages, nil); err != nil {
		n.t.Fatal(err)
	}
}

func TestBusyQueuesAndDeadLetterQueuesShareTheMetrics(t *testing.T) {
	n := start(t, func(o *admin.Options) { o.MetricQueues = 4 })
	for i, name := range []string{"bridge.DLQ", "ActiveMQ.DLQ", "dead"} {
		n.create(name, "")
		n.fill(name, 1+i, 1)
	}
	for i, name := range []string{"a", "b", "c", "d"} {
		n.create(name, `"dead_letter":{"queue":"dead","max_receives":1}`)
		n.fill(name, 50-i, 1)
	}
	for range 2 {
		_, body := n.call("GET", "/metrics", "")
		for _, want := range []string{`"a"} 0`, `"b"} 0`, `"dead"} 1`, `"ActiveMQ.DLQ"} 1`} {
			if !strings.Contains(body, "broker_queue_is_dead_letter{queue="+want) {
				t.Errorf("metrics lack the queue %s", want)
			}
		}
		if got := strings.Count(body, "broker_queue_bytes{"); got != 4 {
			t.Errorf("%d queues have series, want 4", got)
		}
	}
}

func TestDefaultDeadLetterQueuesAreListed(t *testing.T) {
	n := start(t)
	want := []string{"dead", "bridge.DLQ", "ActiveMQ.DLQ", "a-dead-letter-queue"}
	for _, name := range want {
		n.create(name, "")
		n.fill(name, 1, 1)
		if name != "ActiveMQ.DLQ" {
			n.create("to-"+name, fmt.Sprintf(`"dead_letter":{"queue":%q,"max_receives":1}`, name))
		}
	}
	for limit := 1; limit <= 5; limit++ {
		var got []string
		for after, more := "", true; more; more = after != "" {
			var page adminapi.DeadLetters
			n.want(http.StatusOK, "GET", fmt.Sprintf("/api/v1/dead-letters?limit=%d&after=%s", limit, after), "", &page)
			for _, q := range page.Queues {
				got = append(got, q.Name)
			}
			after = page.Next
		}
		if !slices.Equal(got, want) {
			t.Errorf("pages of %d list %v, want %v", limit, got, want)
		}
	}
	var overview adminapi.Overview
	n.want(http.StatusOK, "GET", "/api/v1/overview", "", &overview)
	if len(overview.DeadLetters) != len(want) {
		t.Errorf("the overview lists %+v, want %v", overview.DeadLetters, want)
	}
}

func TestPagesOfMessagesShrinkWhileMemoryIsShort(t *testing.T) {
	const capacity, size, count = 8 << 20, 100_000, 100
	n := start(t, func(o *admin.Options) { o.Memory = budget.NewPool(capacity, slog.New(slog.DiscardHandler)) })
	n.create("q", "")
	for i := range count {
		n.fill("q", 1, size)
		p := core.TopicPublish{Topic: fmt.Sprint("t/", i), Messages: []core.Message{{Body: make([]byte, size)}}, Retain: true}
		if _, err := n.engine.Client(core.Principal{}).PublishTopic(t.Context(), p, nil); err != nil {
			t.Fatal(err)
		}
	}
	var received adminapi.MessageList
	n.want(http.StatusOK, "POST", "/api/v1/queues/q/receive", `{"max":100}`, &received)
	var retained adminapi.RetainedList
	n.want(http.StatusOK, "GET", "/api/v1/topics/retained?limit=100", "", &retained)
	for _, got := range []int{len(received.Messages), len(retained.Retained)} {
		if got == 0 || got*size > capacity {
			t.Errorf("a response has %d messages of %d bytes, with a budget of %d bytes", got, size, capacity)
		}
	}
	if retained.Next == "" {
		t.Error("the shortened list of retained messages has no cursor")
	}
}

func TestLargePeekIsRefusedWhileMemoryIsShort(t *testing.T) {
	const capacity = 64 << 20
	pool := budget.NewPool(capacity, slog.New(slog.DiscardHandler))
	n := start(t, func(o *admin.Options) { o.Memory = pool })
	n.create("q", "")
	n.fill("q", 1, 100_000)
	for _, path := range []string{"/api/v1/queues/q/messages", "/api/v1/queues/q/export"} {
		other := pool.Open(2*capacity, func() {})
		short, _ := n.call("GET", path, "")
		other.Close()
		if free, _ := n.call("GET", path, ""); short != http.StatusServiceUnavailable || free != http.StatusOK {
			t.Errorf("%s returns %d without memory and then %d, want 503 and 200", path, short, free)
		}
	}
}

func TestMetricsHaveTheStatesOfTheAPI(t *testing.T) {
	n := start(t)
	n.create("q.fifo", `"content_dedup":true`)
	path := queuePath("q.fifo")
	n.want(200, "POST", path+"/messages", `{"messages":[{"body":"1","group":"a"},{"body":"2","group":"a"},{"body":"3","group":"a"}]}`, nil)
	n.want(200, "POST", path+"/receive", `{"max":1,"visibility":"1h"}`, nil)
	_, body := n.call("GET", "/metrics", "")
	for _, sample := range []string{`"ready"} 0`, `"blocked"} 2`, `"in_flight"} 1`, `"delayed"} 0`} {
		if line := `broker_queue_messages{queue="q.fifo",state=` + sample + "\n"; !strings.Contains(body, line) {
			t.Errorf("metrics lack %s", line)
		}
	}
}

// JavaScript would round a sequence number that is a JSON number.
func TestSequenceIsAString(t *testing.T) {
	n := start(t)
	n.create("q", "")
	_, published := n.call("POST", queuePath("q")+"/messages", `{"messages":[{"body":"x"}]}`)
	_, peeked := n.call("GET", queuePath("q")+"/messages", "")
	for _, body := range []string{published, peeked} {
		if !strings.Contains(body, `"sequence":"`) {
			t.Errorf("the sequence is not a string: %s", body)
		}
	}
}

func TestMetricsShowQueuesUpToTheLimit(t *testing.T) {
	n := start(t, func(o *admin.Options) { o.MetricQueues = 2 })
	for _, name := range []string{"a", "b", "c"} {
		n.create(name, "")
	}
	n.want(200, "POST", queuePath("a")+"/messages", `{"messages":[{"body":"xyz"},{"body":"d","delay":"1h"}]}`, nil)
	_, body := n.call("GET", "/metrics", "")
	for _, line := range []string{
		`broker_queue_messages{queue="a",state="ready"} 1`,
		`broker_queue_messages{queue="a",state="delayed"} 1`,
		`broker_queue_messages{queue="b",state="ready"} 0`,
		`broker_queue_bytes{queue="a"} 4`,
		"broker_queues 3",
		"broker_series_dropped_total 1",
		`broker_copies_refused_total{reason="too_large"} 0`,
		"# TYPE process_open_fds gauge",
		"# TYPE go_goroutines gauge",
	} {
		if !strings.Contains(body, line+"\n") {
			t.Errorf("metrics lack %s", line)
		}
	}
	if strings.Contains(body, `queue="c"`) {
		t.Error("the metrics include queue c, want only the two queues that MetricQueues allows")
	}
	// When there are more queues than MetricQueues allows, the metrics omit the queues with the fewest messages.
	n.want(200, "POST", queuePath("c")+"/messages", `{"messages":[{"body":"x"},{"body":"y"},{"body":"z"}]}`, nil)
	_, body = n.call("GET", "/metrics", "")
	for queue, want := range map[string]bool{"a": true, "b": false, "c": true} {
		if got := strings.Contains(body, `queue="`+queue+`"`); got != want {
			t.Errorf("queue %s appears in the metrics: got %t, want %t", queue, got, want)
		}
	}
}

func TestBlockedProducersGetRetryAfter(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.engine.BlockProducers(core.ErrDiskFull)
	req, err := http.NewRequest("POST", n.base+queuePath("q")+"/messages", strings.NewReader(`{"messages":[{"body":"a"}]}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	if res.StatusCode != 503 || res.Header.Get("Retry-After") == "" {
		t.Errorf("got status %d and Retry-After %q, want 503 with a Retry-After header", res.StatusCode, res.Header.Get("Retry-After"))
	}
}

func TestLargeBodiesFit(t *testing.T) {
	tier.NoRace(t)
	n := start(t)
	n.create("q", "")
	body := bytes.Repeat([]byte{0xff}, 1<<20)
	in := `{"messages":[{"body_base64":"` + base64.StdEncoding.EncodeToString(body) + `"}]}`
	n.want(200, "POST", queuePath("q")+"/messages", in, nil)
	var got adminapi.MessageList
	n.want(200, "POST", queuePath("q")+"/receive", `{}`, &got)
	if len(got.Messages) != 1 || !bytes.Equal(got.Messages[0].BodyBase64, body) {
		t.Error("the received body differs from the one sent")
	}
	n.wantError(413, "too_large", "POST", queuePath("q")+"/messages", `{"messages":[{"body":"`+strings.Repeat("a", 24<<20)+`"}]}`)
}

func TestQueueMessageSizeLimit(t *testing.T) {
	n := start(t)
	n.create("q", `"max_message_size":20`)
	path := queuePath("q") + "/messages"
	attribute := `"attributes":[{"name":"name","value":"value"}]` // counts as 15 bytes: the name, the value and the type "String"
	n.want(200, "POST", path, `{"messages":[{"body":"`+strings.Repeat("a", 20)+`"},{"body":"aaaaa",`+attribute+`}]}`, nil)
	for _, body := range []string{
		`{"body":"` + strings.Repeat("a", 21) + `"}`,
		`{"body":"aaaaaa",` + attribute + `}`,
		`{"body":"a"},{"body_base64":"` + base64.StdEncoding.EncodeToString(make([]byte, 21)) + `"}`,
	} {
		n.wantError(413, "too_large", "POST", path, `{"messages":[`+body+`]}`)
	}
	var q adminapi.Queue
	n.want(200, "GET", queuePath("q"), "", &q)
	if q.Stats.Messages != 2 {
		t.Errorf("got %d messages, want 2", q.Stats.Messages)
	}
}

// bodyInterceptor rejects the body "bad" and panics on the body "panic".
type bodyInterceptor struct{}

func (bodyInterceptor) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	switch string(m.Body) {
	case "bad":
		return fmt.Errorf("bad body: %w", core.ErrNoQueue) // must be reported as a rejection (422), not as a missing queue (404)
	case "panic":
		panic("boom")
	}
	return nil
}

func TestInterceptorFailuresFailThePublish(t *testing.T) {
	n := serve(t, openEngine(t, bodyInterceptor{}))
	n.create("q", "")
	n.bind("t", "q")
	for path, format := range map[string]string{
		queuePath("q", "messages"): `{"messages":[{"body":"good"},{"body":%q}]}`,
		topicsPath:                 `{"topic":"t","messages":[{"body":"good"},{"body":%q}]}`,
	} {
		var e adminapi.ErrorResponse
		n.want(422, "POST", path, fmt.Sprintf(format, "bad"), &e)
		if e.Error.Code != "rejected" || !strings.Contains(e.Error.Message, "bad body") {
			t.Errorf("%s: error = %+v, want the interceptor's reason", path, e)
		}
		n.wantError(500, "internal", "POST", path, fmt.Sprintf(format, "panic"))
		n.want(200, "POST", path, fmt.Sprintf(format, "good"), nil)
	}
	var q adminapi.Queue
	n.want(200, "GET", queuePath("q"), "", &q)
	if q.Stats.Messages != 4 {
		t.Errorf("got %d messages, want only the 4 from accepted requests", q.Stats.Messages)
	}
}

func TestPluginPanicAbortsAPartialResponse(t *testing.T) {
	n := start(t, func(o *admin.Options) {
		o.Plugins = map[string]http.Handler{"p": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprint(w, "partial")
			panic("boom")
		})}
	})
	if res, err := http.Get(n.base + "/api/v1/plugins/p/x"); err == nil {
		res.Body.Close()
		t.Errorf("got %s, want a dropped connection", res.Status)
	}
	n.want(200, "GET", "/livez", "", nil)
}

// queuePath returns the path of a queue, followed by any further segments.
func queuePath(name string, more ...string) string {
	return strings.Join(append([]string{adminapi.Spec(adminapi.GetQueue).At(name).URL()}, more...), "/")
}
