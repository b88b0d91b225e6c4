package node_test

import (
	"encoding/json/v2"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/internal/definitions"
)

const (
	snsRequest = "/?Version=2010-03-31&TopicArn=arn:aws:sns:us-east-1:000000000000:news&Action="
	snsTopics  = "/api/v1/plugins/sns/topics"
)

// webhook is an endpoint that confirms its subscription, and counts the notifications that it accepts.
type webhook struct {
	url      string
	failing  atomic.Bool
	accepted atomic.Int64
}

func newWebhook(t *testing.T, n *broker.Node) *webhook {
	t.Helper()
	h := new(webhook)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m struct{ Type, Token string }
		body, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(body, &m)
		switch {
		case m.Type != "Notification":
			postAWS(t, n, 200, snsRequest+"ConfirmSubscription&Token="+m.Token, "")
		case h.failing.Load():
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			h.accepted.Add(1)
		}
	}))
	t.Cleanup(server.Close)
	h.url = server.URL
	return h
}

// subscribeAnonymously creates the topic "news" with a webhook.
func subscribeAnonymously(t *testing.T, n *broker.Node) *webhook {
	t.Helper()
	h := newWebhook(t, n)
	policy := url.QueryEscape(`{"healthyRetryPolicy": {"minDelayTarget": 1, "maxDelayTarget": 1, "numRetries": 100}}`)
	postAWS(t, n, 200, snsRequest+"CreateTopic&Name=news", "")
	postAWS(t, n, 200, snsRequest+"Subscribe&Protocol=http&Endpoint="+h.url+
		"&Attributes.entry.1.key=DeliveryPolicy&Attributes.entry.1.value="+policy, "")
	awaitAdmin(t, n, snsTopics, 200, `"state":"confirmed"`)
	return h
}

// reimport imports an export of the definitions, in which it replaces a text.
func reimport(t *testing.T, n *broker.Node, from, to string) {
	t.Helper()
	_, export := callAdmin(t, n, "GET", "/api/v1/definitions", "")
	export = strings.Join(strings.Fields(export), "")
	if !strings.Contains(export, from) {
		t.Fatalf("the export lacks %s: %s", from, export)
	}
	changeDefinitions(t, n, "definitions", strings.Replace(export, from, to, 1))
}

func TestFirstCredentialPausesAnonymousWebhooksButNotQueueSubscriptions(t *testing.T) {
	n := run(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"), broker.Set("queues", "{q: {}}"))
	hook := subscribeAnonymously(t, n)
	postAWS(t, n, 200, snsRequest+"Subscribe&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:000000000000:q", "")
	hook.failing.Store(true)
	postAWS(t, n, 200, snsRequest+"Publish&Message=queued", "")

	const secret = "a-secret-that-is-long-enough"
	out := changeDefinitions(t, n, "access-keys", `{"id": "app", "secret": "`+secret+`"}`)
	if effects := strings.Join(out.Effects, "\n"); strings.Count(effects, "the change stops") != 1 {
		t.Errorf("the effects do not name exactly one subscription:\n%s", effects)
	}
	awaitAdmin(t, n, snsTopics, 200, "paused: an anonymous client")
	awaitAdmin(t, n, "/api/v1/overview", 200, `"stopped"`)
	hook.failing.Store(false)
	postAWS(t, n, 200, snsRequest+"Publish&Message=private", "", "Key", "app:"+secret)
	awaitAdmin(t, n, snsTopics, 200, `"backlog":1,`)
	if stats, err := n.Client().Stats(t.Context(), "q"); err != nil || stats.Messages != 2 {
		t.Errorf("the subscribed queue has %d messages (error %v), want 2", stats.Messages, err)
	}
	if hook.accepted.Load() > 0 {
		t.Error("the webhook is still called")
	}

	reimport(t, n, `,"user":{}`, "")
	eventually(t, "the adopted webhook gets the queued message", func() bool { return hook.accepted.Load() == 1 })
}

func TestAnonymousWebhookRunsWhileAListenerAllowsAnonymousClients(t *testing.T) {
	users := filepath.Join(t.TempDir(), "users")
	writeUsers(t, users, "ann", "p")
	n := run(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"), broker.Set("users_file", users),
		broker.Set("listeners", "{sqs: {allow_anonymous: true}}"))
	hook := subscribeAnonymously(t, n)
	hook.failing.Store(true)
	postAWS(t, n, 200, snsRequest+"Publish&Message=queued", "")

	reloadWith(t, n, "listeners", "{}")
	awaitAdmin(t, n, snsTopics, 200, "paused: an anonymous client")
	hook.failing.Store(false)
	reloadWith(t, n)
	postAWS(t, n, 200, snsRequest+"Publish&Message=new", "")
	eventually(t, "the webhook gets both messages", func() bool { return hook.accepted.Load() == 2 })
}

func TestWebhookWithoutAnOwnerIsListedUntilAnEditedExportAdoptsIt(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(server.Close)
	n := run(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"))
	changeDefinitions(t, n, "definitions", `{"version": 1, "plugins": {"sns": [{"name": "news", "subscriptions": [
		{"protocol": "http", "endpoint": "`+server.URL+`", "no_owner": true}]}]}}`)
	changeDefinitions(t, n, "access-keys", `{"id": "app"}`)
	awaitAdmin(t, n, "/api/v1/overview", 200, `"stopped":["the webhook`)

	const mark = `,"no_owner":true`
	reimport(t, n, mark, mark)
	reimport(t, n, mark, "")
	eventually(t, "the webhook is adopted", func() bool {
		_, overview := callAdmin(t, n, "GET", "/api/v1/overview", "")
		return !strings.Contains(overview, `"stopped"`)
	})
}

// An operator's webhook from release 0.2.0 names no operator, like one that a client of an open admin API has subscribed.
func TestWebhookWithoutAnOwnerPausesWhenAnonymousClientsLoseAccess(t *testing.T) {
	for name, restrict := range map[string]definitions.Op{
		"a key":  keyOp("app", "secret"),
		"an ACL": rulesOp("anonymous", "topic write #"),
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := run(t, broker.Data(dir), broker.Set("sns.allowed_endpoints", "127.0.0.1"))
			unowned := newWebhook(t, n)
			operators := newWebhook(t, n)
			changeDefinitions(t, n, "definitions", `{"version": 1, "plugins": {"sns": [{"name": "news", "subscriptions": [
				{"protocol": "http", "endpoint": "`+unowned.url+`", "no_owner": true},
				{"protocol": "http", "endpoint": "`+operators.url+`"}]}]}}`)
			eventually(t, "both are confirmed", func() bool {
				_, topics := callAdmin(t, n, "GET", snsTopics, "")
				return strings.Count(topics, `"confirmed"`) == 2
			})
			publish := func() {
				callAdmin(t, n, "POST", "/api/v1/topics/messages", `{"topic": "sns/news", "messages": [{"body": "x"}]}`)
			}
			publish()
			eventually(t, "both run", func() bool { return unowned.accepted.Load() == 1 && operators.accepted.Load() == 1 })

			applyOps(t, n, restrict)
			noError(t, n.Close())
			n = run(t, broker.Data(dir), broker.Set("sns.allowed_endpoints", "127.0.0.1"))
			publish()
			awaitAdmin(t, n, snsTopics, 200, "paused: an anonymous client may have")
			awaitAdmin(t, n, "/api/v1/overview", 200, `(no owner)"]`)
			eventually(t, "the operator's webhook runs", func() bool { return operators.accepted.Load() == 2 })
			if unowned.accepted.Load() != 1 {
				t.Error("the webhook without an owner is still called")
			}

			callAdmin(t, n, "POST", snsTopics+"/news/subscriptions", `{"url": "`+unowned.url+`"}`)
			eventually(t, "the adopted webhook gets the waiting message", func() bool { return unowned.accepted.Load() == 2 })
		})
	}
}

func TestExportKeepsTheWebhookOfADisabledOperatorPaused(t *testing.T) {
	n := run(t, broker.Set("sns.allowed_endpoints", "127.0.0.1"), broker.Set("sns.topics", "[{name: news}]"))
	applyOps(t, n, userOp(t, "ann", "p"), definitions.Put(definitions.KindRole, "ann", definitions.Role{Role: "admin"}),
		userOp(t, "eve", "p"), definitions.Put(definitions.KindRole, "eve", definitions.Role{Role: "operator"}))
	endpoint := httptest.NewServer(http.NotFoundHandler())
	defer endpoint.Close()
	res, err := http.Post("http://eve:p@"+n.Addr("admin")+snsTopics+"/news/subscriptions", "application/json",
		strings.NewReader(`{"url": "`+endpoint.URL+`"}`))
	noError(t, err)
	noError(t, res.Body.Close())
	marked := func() bool {
		status, export := get(t, "http://ann:p@"+n.Addr("admin")+"/api/v1/definitions")
		if status != http.StatusOK || !strings.Contains(export, endpoint.URL) {
			t.Fatalf("the export is %d %s, want one with the webhook", status, export)
		}
		return strings.Contains(export, "removed_operator")
	}
	if marked() {
		t.Error("the export marks a webhook that runs")
	}
	applyOps(t, n, disableOp("eve"))
	if !marked() {
		t.Error("an import of the export would resume the webhook")
	}
}
