package admin_test

import (
	"bytes"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/testing/tier"
)

// follows makes a node treat the server at the given base URL as its primary.
func follows(base string) func(*admin.Options) {
	return func(o *admin.Options) { o.Primary = func() (string, bool) { return base, true } }
}

// leaderless makes a node a cluster member with no known primary.
func leaderless(o *admin.Options) { o.Primary = func() (string, bool) { return "", false } }

func TestHealthWithoutEngine(t *testing.T) {
	failure := error(nil)
	n := serve(t, nil, leaderless, func(o *admin.Options) {
		o.Checks = []admin.Check{{Name: "relay", Run: func() (string, error) { return "to a", failure }}}
	})
	for _, path := range []string{"/livez", "/readyz", "/healthz"} {
		if status, body := n.call("GET", path, ""); status != 200 || body != "ok\n" {
			t.Errorf("GET %s = %d %q, want 200 ok", path, status, body)
		}
	}
	if status, body := n.call("GET", "/primaryz", ""); status != 503 || !strings.Contains(body, "not the primary") {
		t.Errorf("GET /primaryz on a ready standby = %d %q, want 503", status, body)
	}
	failure = errors.New("no primary")
	if status, body := n.call("GET", "/readyz", ""); status != 503 || body != "[-] relay: no primary\nfailed\n" {
		t.Errorf("GET /readyz = %d %q, want 503 with the failed relay check", status, body)
	}
	if status, _ := n.call("GET", "/livez", ""); status != 200 {
		t.Errorf("GET /livez without a primary = %d, want 200", status)
	}
	status, body := n.call("GET", "/metrics", "")
	if status != 200 || !strings.Contains(body, "\ngo_goroutines ") || strings.Contains(body, "broker_queues") {
		t.Errorf("GET /metrics = %d %s, want 200 with Go runtime metrics but no queue metrics", status, body)
	}
}

func TestWithoutEngineAndPrimaryRequestsAreRefused(t *testing.T) {
	gone := httptest.NewServer(http.NotFoundHandler())
	gone.Close()
	for name, option := range map[string]func(*admin.Options){
		"no cluster":         func(*admin.Options) {},
		"no primary":         leaderless,
		"primary is down":    follows(gone.URL),
		"primary has no URL": follows("x"),
	} {
		t.Run(name, func(t *testing.T) {
			n := serve(t, nil, option)
			res, err := http.Get(n.base + "/api/v1/queues")
			if err != nil {
				t.Fatal(err)
			}
			defer res.Body.Close()
			b, err := io.ReadAll(res.Body)
			if err != nil {
				t.Fatal(err)
			}
			if res.StatusCode != 503 || res.Header.Get("Retry-After") != "1" || !strings.Contains(string(b), `"code":"not_primary"`) {
				t.Errorf("got status %d, Retry-After %q and body %s; want 503, 1 and not_primary", res.StatusCode, res.Header.Get("Retry-After"), b)
			}
			n.wantError(404, "no_route", "GET", "/api/v1/nothing", "")
		})
	}
}

func TestRequestsAreRelayedToThePrimary(t *testing.T) {
	primary := start(t)
	n := serve(t, nil, follows(primary.base))
	// Most of these queue names must be escaped in a URL path. The standby must preserve the escaping when it relays a
	// request to the primary.
	for _, name := range []string{"orders", "a/b", "..", "50% off?", "mqtt/é"} {
		n.create(name, "")
		path := queuePath(name)
		n.want(200, "POST", path+"/messages", `{"messages":[{"body":"a"},{"body":"b"}]}`, nil)
		var got adminapi.MessageList
		n.want(200, "POST", path+"/receive", `{"max":2}`, &got)
		if len(got.Messages) != 2 {
			t.Fatalf("received %+v from %s, want 2 messages", got, name)
		}
		n.want(200, "POST", path+"/settle", fmt.Sprintf(`{"settlements":[{"receipt":%q,"action":"delete"}]}`, got.Messages[0].Receipt), nil)
		var q adminapi.Queue
		primary.want(200, "GET", path, "", &q)
		if q.Name != name || q.Stats.Messages != 1 {
			t.Errorf("queue on the primary = %+v, want the same name and 1 message", q)
		}
	}
	var list adminapi.QueueList
	n.want(200, "GET", "/api/v1/queues?prefix=o&limit=1", "", &list)
	if len(list.Queues) != 1 || list.Queues[0].Name != "orders" {
		t.Errorf("queues with prefix o = %+v, want only orders", list)
	}
	n.wantError(404, "no_queue", "GET", queuePath("none"), "")
	n.wantError(400, "bad_request", "POST", "/api/v1/queues", "{")
	n.want(204, "DELETE", queuePath("orders"), "", nil)
}

func TestLargeRequestsAreRelayedToThePrimary(t *testing.T) {
	tier.NoRace(t)
	n := serve(t, nil, follows(start(t).base))
	n.create("large", "")
	n.wantError(413, "too_large", "POST", queuePath("large")+"/messages", `{"messages":[{"body":"`+strings.Repeat("a", 24<<20)+`"}]}`)

	body := bytes.Repeat([]byte{0xff}, 1<<20)
	n.want(200, "POST", queuePath("large")+"/messages", `{"messages":[{"body_base64":"`+base64.StdEncoding.EncodeToString(body)+`"}]}`, nil)
	var got adminapi.MessageList
	n.want(200, "POST", queuePath("large")+"/receive", `{}`, &got)
	if len(got.Messages) != 1 || !bytes.Equal(got.Messages[0].BodyBase64, body) {
		t.Error("the received body differs from the one sent")
	}
}

func TestARelayedRequestIsNotRelayedAgain(t *testing.T) {
	// Nodes a and b each believe that the other one is the primary, so a request could loop between them.
	other, calls := "", atomic.Int64{}
	a := serve(t, nil, func(o *admin.Options) { o.Primary = func() (string, bool) { calls.Add(1); return other, true } })
	b := serve(t, nil, follows(a.base))
	other = b.base
	a.wantError(503, "not_primary", "GET", "/api/v1/queues", "")
	b.wantError(503, "not_primary", "POST", "/api/v1/queues", `{"name":"q"}`)
	if n := calls.Load(); n != 1 {
		t.Errorf("node a relayed %d requests, want 1: it must relay the client's request, but not the one from node b", n)
	}
}

func TestOnlySameOriginRequestsAreRelayed(t *testing.T) {
	primary := start(t)
	n := serve(t, nil, follows(primary.base))
	for origin, want := range map[string]int{n.base: 201, "http://example.org": 403} {
		req, err := http.NewRequest("POST", n.base+"/api/v1/queues", strings.NewReader(`{"name":"q"}`))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Content-Type", "application/json")
		req.Header.Set("Origin", origin)
		if got, body := n.send(req); got != want {
			t.Errorf("origin %s: %d %s, want %d", origin, got, body, want)
		}
	}
}

func TestDisconnectCancelsRelayedReceive(t *testing.T) {
	primary := start(t)
	n := serve(t, nil, follows(primary.base))
	primary.create("q", "")
	req, err := http.NewRequest("POST", n.base+queuePath("q")+"/receive", strings.NewReader(`{"wait":"20s"}`))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	conn, err := net.Dial("tcp", strings.TrimPrefix(n.base, "http://"))
	if err != nil {
		t.Fatal(err)
	}
	if err := req.Write(conn); err != nil {
		t.Fatal(err)
	}
	primary.awaitWaiter("q")
	conn.Close()
	client := primary.engine.Client(core.Principal{})
	for waiting := 1; waiting > 0; {
		st, err := client.Stats(t.Context(), "q")
		if err != nil {
			t.Fatal(err)
		}
		waiting = st.Waiters
	}
}

func TestSetEngine(t *testing.T) {
	n := serve(t, nil, leaderless)
	n.wantError(503, "not_primary", "GET", "/api/v1/queues", "")
	first := openEngine(t)
	n.server.SetEngine(first)
	n.create("q", "")
	if _, body := n.call("GET", "/metrics", ""); !strings.Contains(body, "\nbroker_queues 1\n") {
		t.Errorf("metrics lack the queue: %s", body)
	}
	<-n.server.SetEngine(nil)
	n.wantError(503, "not_primary", "GET", "/api/v1/queues", "")
	if err := first.Close(); err != nil {
		t.Fatal(err)
	}
	if status, body := n.call("GET", "/readyz?verbose", ""); status != 200 {
		t.Errorf("GET /readyz = %d %s, want 200", status, body)
	}
	n.server.SetEngine(openEngine(t)) // the new engine has an empty store, so the queue no longer exists
	n.wantError(404, "no_queue", "GET", queuePath("q"), "")
	n.server.SetEngine(nil)
}

func TestEngineIsIdleAfterActiveRequests(t *testing.T) {
	n := start(t, leaderless)
	n.create("q", "")
	response := make(chan adminapi.MessageList, 1)
	go func() {
		var list adminapi.MessageList
		n.want(200, "POST", queuePath("q")+"/receive", `{"wait":"20s"}`, &list)
		response <- list
	}()
	n.awaitWaiter("q")
	idle := n.server.SetEngine(nil)
	select {
	case <-idle:
		t.Error("the engine was reported idle during a long poll")
	default:
	}
	n.engine.Drain()
	if list := <-response; len(list.Messages) != 0 {
		t.Errorf("the long poll returned %+v after Drain, want no messages", list)
	}
	<-idle
}

func TestStoppedEngineIsRetryableInACluster(t *testing.T) {
	n := start(t, leaderless)
	n.create("q", "")
	// First case: the node stops being the primary while the client is uploading the request body.
	body, sent := io.Pipe()
	awaited := &httptrace.ClientTrace{Got100Continue: func() {
		go func() {
			<-n.server.SetEngine(nil) // must not wait for the slow client
			io.WriteString(sent, `{"messages":[{"body":"a"}]}`)
			sent.Close()
		}()
	}}
	req, err := http.NewRequestWithContext(httptrace.WithClientTrace(t.Context(), awaited), "POST", n.base+queuePath("q")+"/messages", body)
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("Expect", "100-continue")
	client := &http.Client{Transport: &http.Transport{ExpectContinueTimeout: time.Hour}}
	res, err := client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer client.CloseIdleConnections()
	defer res.Body.Close()
	if b, _ := io.ReadAll(res.Body); res.StatusCode != 503 || !strings.Contains(string(b), "its term has ended") {
		t.Errorf("response = %d %s, want 503 because the node is no longer the primary", res.StatusCode, b)
	}
	// Second case: the server still has an engine, but that engine has been closed.
	n.server.SetEngine(n.engine)
	if err := n.engine.Close(); err != nil {
		t.Fatal(err)
	}
	n.wantError(503, "not_primary", "POST", queuePath("q")+"/messages", `{"messages":[{"body":"a"}]}`)
}

func TestStoppedEngineOnStandaloneNode(t *testing.T) {
	n := start(t)
	if err := n.engine.Close(); err != nil {
		t.Fatal(err)
	}
	n.wantError(503, "stopped", "POST", "/api/v1/queues", `{"name":"q"}`)
}

func TestEngineSwapUnderLoad(t *testing.T) {
	engines := []*core.Engine{openEngine(t), openEngine(t)}
	n := serve(t, engines[0], leaderless)
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for i := range 25 {
				method, path, in := "POST", "/api/v1/queues", `{"name":"q"}`
				if i%2 == 1 {
					method, path, in = "GET", "/metrics", ""
				}
				if status, body := n.call(method, path, in); status >= 300 && status != 503 {
					t.Errorf("%s %s = %d %s, want success or 503", method, path, status, body)
				}
			}
		})
	}
	done := make(chan struct{})
	go func() { clients.Wait(); close(done) }()
	for i := 0; ; i++ {
		<-n.server.SetEngine(nil)
		n.server.SetEngine(engines[i%2])
		select {
		case <-done:
			return
		default:
		}
	}
}
