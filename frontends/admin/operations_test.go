package admin_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/traffic"
	"github.com/leasemq/broker/frontends/admin"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/admin/openapitest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
)

func TestOpenAPIIsPublicAndNeedsNoEngine(t *testing.T) {
	n := serve(t, nil, secured)
	for format, want := range map[string]string{"json": `"openapi": "3.0.3"`, "yaml": "\nopenapi: 3.0.3\n"} {
		if _, body := n.expect(200, "GET /api/v1/openapi."+format); !strings.Contains(body, want) {
			t.Errorf("openapi.%s does not contain %q", format, want)
		}
	}
}

func TestStartingNodeReturnsAPIErrors(t *testing.T) {
	server := serve(t, nil).server
	waiting := admin.Check{Name: "cluster", Run: func() (string, error) { return "", errors.New("no address") }}
	n := listen(t, func(ctx context.Context, ln net.Listener) error { return server.ServeStarting(ctx, ln, waiting) })
	n.wantError(503, "not_primary", "GET", "/api/v1/queues", "")
	n.expect(503, "GET /api/v1/openapi.json")
	n.expect(503, "GET /readyz")
	n.expect(200, "GET /livez")
}

func TestNullIsNotAMessage(t *testing.T) {
	n := start(t)
	n.create("q", "")
	n.wantError(400, "bad_request", "POST", "/api/v1/queues/q/messages", `{"messages":[{"body":"a"},null]}`)
	n.wantError(400, "bad_request", "POST", "/api/v1/topics/messages", `{"topic":"t","retain":true,"messages":[null]}`)
	n.want(200, "POST", "/api/v1/queues/q/messages", `{"messages":[{"body":"a","delay":null}]}`, nil)
}

func TestValidatorDetectsViolations(t *testing.T) {
	tier.NoRace(t)
	const moves = "/api/v1/queues/q/tasks"
	const move = `{"id":"1","source":"q","state":"running","started_at":"2026-01-01T00:00:00Z","total":1,"action":"move","deleted":0,"moved":0`
	for _, c := range []struct {
		path, request  string
		status         int
		response, want string
	}{
		{moves, `{}`, 201, move + `}`, ""},
		{moves, `{}`, 201, move + `,"extra":1}`, "extra"},
		{moves, `{}`, 201, `{}`, "missing"},
		{moves, `{}`, 418, `{}`, "status is not supported"},
		{moves, `{"rate":501}`, 201, move + `}`, "rate"},
		{moves + "?fast=1", `{}`, 201, move + `}`, "undocumented query parameter"},
		{"/api/v1/new", `{}`, 200, `{}`, "undocumented operation"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(c.status)
			_, _ = io.WriteString(w, c.response)
		}))
		v, err := openapitest.New()
		if err != nil {
			t.Fatal(err)
		}
		if res, err := (&http.Client{Transport: v}).Post(server.URL+c.path, "application/json", strings.NewReader(c.request)); err == nil {
			_ = res.Body.Close()
		}
		server.Close()
		valid := c.want == ""
		if err := v.Err(); valid != (err == nil) || !strings.Contains(fmt.Sprint(err), c.want) || valid == slices.Contains(v.Untested(), "startTask") {
			t.Errorf("%+v: got the violation %v, want %q and a tested operation only without a violation", c, err, c.want)
		}
	}
}

// fakeClient is a connection and the manager of that connection's persistent session.
type fakeClient struct{ closed, deleted atomic.Int32 }

func (*fakeClient) ID() uint64                 { return 7 }
func (*fakeClient) Protocol() string           { return "mqtt" }
func (*fakeClient) Traffic() *traffic.Counters { return nil }
func (*fakeClient) Since() int64               { return 1 }
func (c *fakeClient) Close(error)              { c.closed.Add(1) }

func (*fakeClient) Info() (plugins.ConnInfo, error) {
	return plugins.ConnInfo{Principal: core.Principal{Name: "ann"}, Subscriptions: []plugins.Subscription{{Queue: "q"}}}, nil
}

func (*fakeClient) Sessions(_ context.Context, _ string, visit func(plugins.Session) bool) error {
	visit(plugins.Session{ID: "mqtt/c", User: "ann"})
	return nil
}

func (c *fakeClient) DeleteSession(_ context.Context, id string) error {
	if id != "mqtt/c" {
		return plugins.ErrNoSession
	}
	c.deleted.Add(1)
	return nil
}

func TestClientsAreListedAndRemoved(t *testing.T) {
	c := new(fakeClient)
	n := start(t, func(o *admin.Options) {
		o.Connections = func() []admin.Conn { return []admin.Conn{c} }
		o.Sessions = map[string]plugins.SessionManager{"mqtt": c}
	})
	n.create("q", "")
	for _, path := range []string{"connections?user=ann", "connections/7", "queues/q/consumers", "sessions"} {
		if _, body := n.expect(200, "GET /api/v1/"+path); !strings.Contains(body, `"user":"ann"`) {
			t.Errorf("GET %s = %s, want the user ann", path, body)
		}
	}
	n.expect(400, "DELETE /api/v1/connections/7?user=bob")
	n.expect(400, "GET /api/v1/queues/q/consumers?queue=other")
	n.expect(204, "DELETE /api/v1/connections/7")
	n.expect(404, "DELETE /api/v1/connections/8")
	n.expect(200, "DELETE /api/v1/connections?user=ann")
	n.expect(200, "DELETE /api/v1/connections?user=bob")
	n.expect(204, "DELETE /api/v1/sessions/mqtt%2Fc")
	n.expect(404, "DELETE /api/v1/sessions/other")
	if closed, deleted := c.closed.Load(), c.deleted.Load(); closed != 2 || deleted != 1 {
		t.Errorf("closed %d connections and deleted %d sessions, want 2 and 1", closed, deleted)
	}
}

// fakeBackups is a list of backups without files.
type fakeBackups []adminapi.Backup

func (b *fakeBackups) List() ([]adminapi.Backup, error) { return *b, nil }

func (b *fakeBackups) Create(name string) (adminapi.Backup, error) {
	*b = append(*b, adminapi.Backup{Name: name, CreatedAt: time.Now()})
	return (*b)[len(*b)-1], nil
}

func (b *fakeBackups) Delete(name string) error {
	*b = slices.DeleteFunc(*b, func(backup adminapi.Backup) bool { return backup.Name == name })
	return nil
}

func (*fakeBackups) Download(_ context.Context, begin func(int64, string) io.Writer) error {
	_, err := io.WriteString(begin(3, ""), "tar")
	return err
}

func TestBackupsNeedNoEngine(t *testing.T) {
	n := serve(t, nil, func(o *admin.Options) { o.Backups = new(fakeBackups) })
	n.expect(201, `POST /api/v1/backups {"name":"a"}`)
	n.expect(201, `POST /api/v1/backups {"name":"b"}`)
	n.expect(204, "DELETE /api/v1/backups/a")
	n.expect(200, "POST /api/v1/backups/download")
	var list adminapi.BackupList
	n.want(200, "GET", "/api/v1/backups", "", &list)
	if len(list.Backups) != 1 || list.Backups[0].Name != "b" {
		t.Errorf("backups = %+v, want only b", list)
	}
}

func TestReloadNeedsAConfigurationSource(t *testing.T) {
	serve(t, nil, func(*admin.Options) {}).expect(404, "POST /api/v1/reload")
	serve(t, nil, func(o *admin.Options) {
		o.Reload = func(context.Context, bool) (adminapi.Reloaded, error) { return adminapi.Reloaded{}, nil }
	}).expect(200, "POST /api/v1/reload")
}

func TestResourcesComeFromTheOptions(t *testing.T) {
	n := start(t, func(o *admin.Options) {
		o.Resources = func() adminapi.Resources { return adminapi.Resources{Disk: &adminapi.DiskUsage{StoreBytes: 7}} }
	})
	if _, body := n.expect(200, "GET /api/v1/resources"); !strings.Contains(body, `"store_bytes":7`) {
		t.Errorf("got %s, want a store of 7 bytes", body)
	}
}

func TestIdentityNamesTheHighestRole(t *testing.T) {
	if _, body := serve(t, nil, secured).expect(200, "GET /api/v1/login", basic("admin:member-of-x")); body != `{"user":"admin","role":"admin"}`+"\n" {
		t.Errorf("identity = %s, want the user admin with the role admin", body)
	}
}

func TestPreviewsChangeNothingAndMessagesShowTheirExpiry(t *testing.T) {
	n := start(t)
	n.expect(201, `POST /api/v1/queues {"name":"q","settings":{"retention":"1h"}}`)
	n.expect(201, `POST /api/v1/queues {"name":"small","settings":{"max_messages":1,"overflow":"drop-oldest"}}`)
	n.expect(200, `POST /api/v1/queues/q/messages {"messages":[{"body":"a","ttl":"2h"},{"body":"b","ttl":"1m"}]}`)
	for _, c := range []struct {
		path, body string
		want       int64
	}{
		{"queues/q", `{"max_messages":1,"overflow":"drop-oldest"}`, 1},
		{"queues/q/tasks", `{"destination":"small"}`, 1},
		{"queues/q/tasks", `{"destination":"small","filter":{"text":"a"}}`, 0},
		{"reload", "", 0},
	} {
		var got adminapi.ReloadPreview // includes the fields of the other previews
		n.want(200, "POST", "/api/v1/"+c.path+"/preview", c.body, &got)
		if got.Messages != c.want {
			t.Errorf("%+v: got %+v", c, got)
		}
	}
	var peeked, received adminapi.MessageList
	n.want(200, "GET", "/api/v1/queues/q/messages", "", &peeked)
	n.want(200, "POST", "/api/v1/queues/q/receive", `{}`, &received)
	for i, want := range []time.Duration{time.Hour, time.Minute, time.Hour} {
		if m := slices.Concat(peeked.Messages, received.Messages)[i]; m.ExpiresAt.Sub(m.EnqueuedAt) != want {
			t.Errorf("message %d expires after %v, want %v", i, m.ExpiresAt.Sub(m.EnqueuedAt), want)
		}
	}
}

func TestMissingStoreOrClusterIsReportedBeforeTheBodyIsDecoded(t *testing.T) {
	n := start(t)
	n.wantError(409, "no_store", "POST", "/api/v1/backups", "{")
	n.wantError(409, "no_store", "POST", "/api/v1/backups/download", "{")
	n.wantError(404, "no_cluster", "POST", "/api/v1/cluster/handover", "{")
}
