package node_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/frontends/sns"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
)

// declares returns the option that sets pairs of keys and values.
func declares(pairs ...string) broker.Option {
	return func(o *internal.Options) {
		for pair := range slices.Chunk(pairs, 2) {
			broker.Set(pair[0], pair[1])(o)
		}
	}
}

func loaderOf(t *testing.T, n *broker.Node, pairs ...string) func() (*configs.Loaded, error) {
	t.Helper()
	c := n.Config()
	for pair := range slices.Chunk(pairs, 2) {
		if pair[0] == "queues" {
			c.Queues = nil // Set would only add to them
		}
		noError(t, c.Set(pair[0], pair[1]))
	}
	return func() (*configs.Loaded, error) { return &configs.Loaded{Config: c}, nil }
}

// confirmReload is like reloadWith for a reload that the operator has confirmed.
func confirmReload(t *testing.T, n *broker.Node, pairs ...string) adminapi.Reloaded {
	t.Helper()
	result, err := (*internal.Node)(n).ReloadFrom(loaderOf(t, n, pairs...), true)
	noError(t, err)
	return result
}

func command(t *testing.T, n *broker.Node, method, path, body string) {
	t.Helper()
	if status, text := callAdmin(t, n, method, "/api/v1/"+path, body); status/100 != 2 {
		t.Fatalf("%s %s: %d %s", method, path, status, text)
	}
}

func wantBindings(t *testing.T, n *broker.Node, want string) {
	t.Helper()
	if got := strings.Join(bindingsOf(t, n), ", "); got != want {
		t.Errorf("bindings = %s, want %s", got, want)
	}
}

func snsSubscriptions(t *testing.T, n *broker.Node) string {
	t.Helper()
	var all []string
	for _, topic := range getAdmin[sns.TopicList](t, n, "plugins/sns/topics").Topics {
		for _, s := range topic.Subscriptions {
			all = append(all, s.Endpoint+" "+s.State)
		}
	}
	return strings.Join(all, ", ")
}

func TestEntriesThatACommandHasChangedStay(t *testing.T) {
	n := run(t, declares(
		"queues", "{a: {retention: 1h, delay: 1s, tags: {x: '1', z: '2'}, dead_letter: {queue: dead, max_receives: 3}}}",
		"topics.bindings", "[{filter: x, queue: a}, {filter: y, queue: a}]",
		"sns.topics", "[{name: t, subscriptions: [{queue: a, raw: true}]}]"))
	command(t, n, "PATCH", "queues/a", `{"retention": "5h", "tags": {"x": "1", "z": "3"}, "dead_letter": {"max_receives": 9}}`)
	command(t, n, "POST", "topics/bindings", `{"filter": "x", "queue": "a"}`)
	listed := postAWS(t, n, 200, "/?Version=2010-03-31&Action=ListSubscriptions", "")
	_, arn, _ := strings.Cut(listed, "<SubscriptionArn>")
	arn, _, _ = strings.Cut(arn, "<")
	postAWS(t, n, 200, "/?Version=2010-03-31&Action=SetSubscriptionAttributes&AttributeName=RawMessageDelivery"+
		"&AttributeValue=false&SubscriptionArn="+arn, "")

	for range 2 {
		confirmReload(t, n, "queues", "{a: {}}", "topics.bindings", "[]", "sns.topics", "[]")
		wantSetting(t, n, "a", "retention", "5h0m0s explicit")
		wantSetting(t, n, "a", "delay", "0s default")
		wantSetting(t, n, "a", "tags", "map[z:3] explicit")
		wantSetting(t, n, "a", "dead_letter.queue", "dead explicit") // the limit would discard messages without it
		wantBindings(t, n, "x a")
		if got := snsSubscriptions(t, n); got != "a confirmed" {
			t.Errorf("subscriptions = %q, want the changed one", got)
		}
		awaitHealth(t, n, "configuration: in effect")
	}
}

func TestFormerQueueKeepsItsKindAndOutlastsIdleExpiry(t *testing.T) {
	dir := t.TempDir()
	expiry := declares("policies", `[{match: ">", idle_expiry: 20ms}]`)
	n := run(t, broker.Data(dir), expiry, declares("queues", "{former: {priority: true, delay: 1s}, other: {}}"))
	reloadWith(t, n, "queues", "{other: {}}")
	for range 2 {
		command(t, n, "POST", "queues", `{"name": "idle"}`)
		eventually(t, "the undeclared queue expires", func() bool {
			_, err := n.Client().Queue(t.Context(), "idle")
			return err != nil
		})
		wantSetting(t, n, "former", "priority", "true explicit")
		wantSetting(t, n, "former", "delay", "0s default")
		noError(t, n.Close())
		n = run(t, broker.Data(dir), expiry, declares("queues", "{other: {}}"))
	}
}

func TestLeftoversAreListedUntilTheyAreResolved(t *testing.T) {
	dir := t.TempDir()
	noError(t, run(t, broker.Data(dir), declares(
		"queues", "{a: {delay: 1s}}", "topics.bindings", "[{filter: x, queue: a}]", "quotas.queues", "7",
		"policies", "[{name: slow, match: a, receive_wait: 2s}]", "sns.topics", "[{name: t, subscriptions: [{queue: a, raw: true}]}]",
	)).Close())
	n := run(t, broker.Data(dir))
	reloadWith(t, n)
	for _, name := range []string{"delay of queue a", "binding of queue a to x", "quota *", "policy slow", "to SNS topic t"} {
		awaitHealth(t, n, name+"; declare them again, or run 'broker reload'")
	}
	wantSetting(t, n, "a", "receive_wait", "2s policy a")

	command(t, n, "PATCH", "queues/a", `{"delay": "5s"}`)
	command(t, n, "DELETE", "topics/bindings?queue=a&filter=x", "")
	command(t, n, "DELETE", "policies/slow", "")
	command(t, n, "PUT", "quotas/*", `{"queues": 8}`)
	command(t, n, "DELETE", "plugins/sns/topics/t", "")
	for range 2 {
		awaitHealth(t, n, "configuration: in effect")
		confirmReload(t, n)
		wantSetting(t, n, "a", "delay", "5s explicit")
		wantSetting(t, n, "a", "receive_wait", "0s default")
		awaitAdmin(t, n, "/api/v1/quotas", 200, `"queues":8`)
		noError(t, n.Close())
		n = run(t, broker.Data(dir))
	}
}

func TestUndoingDiscardsMessagesOnlyAfterAConfirmation(t *testing.T) {
	const general = "{name: general, match: '>', retention: 5ms}"
	for name, c := range map[string]struct{ before, after []string }{
		"a queue's setting": {
			[]string{"queues", "{a: {retention: unlimited, copy_to: [b]}, b: {}}", "policies", "[" + general + "]"},
			[]string{"queues", "{a: {}, b: {}}", "policies", "[" + general + "]"},
		},
		"a policy": {
			[]string{"queues", "{a: {copy_to: [b]}, b: {}}", "policies", "[{match: a, retention: unlimited}, " + general + "]"},
			[]string{"queues", "{a: {}, b: {}}", "policies", "[" + general + "]"},
		},
		"a policy's setting": {
			[]string{"queues", "{a: {copy_to: [b]}, b: {}}", "policies", "[{match: a, prefetch: 1, retention: unlimited}, " + general + "]"},
			[]string{"queues", "{a: {}, b: {}}", "policies", "[{match: a, prefetch: 1}, " + general + "]"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			n := run(t, broker.Data(dir), declares(c.before...))
			sent := messageLedger{}
			sent.send(t, n, "a")
			time.Sleep(20 * time.Millisecond) // the message gets older than the general retention
			plan, err := (*internal.Node)(n).PlanReload(loaderOf(t, n, c.after...))
			if err != nil || !plan.NeedsConfirmation {
				t.Errorf("the plan is %+v (error %v), want it to need a confirmation", plan, err)
			}
			if result := reloadWith(t, n, c.after...); result.Errors == nil {
				t.Error("the reload did not say that it was incomplete")
			}
			noError(t, n.Close())
			n = run(t, broker.Data(dir), declares(c.after...))
			awaitHealth(t, n, "run 'broker reload' and confirm")
			if got := config(t, n, "a"); got.Retention != 0 || got.Forwarding.CopyTo != nil {
				t.Errorf("the queue has %+v, want its retention kept and its harmless rule undone", got)
			}
			sent.check(t, n)
			confirmReload(t, n)
			wantSetting(t, n, "a", "retention", "5ms policy >")
			awaitHealth(t, n, "configuration: in effect")
		})
	}
}

func TestLimitOfReceivesWaitsForAWithheldPolicy(t *testing.T) {
	const general = "{name: general, match: '>', retention: 5ms}"
	n := run(t, declares("queues", "{a: {}, b: {}}", "policies", "[{match: a, retention: unlimited}, "+general+"]"))
	messageLedger{}.send(t, n, "a")
	time.Sleep(20 * time.Millisecond) // the message gets older than the general retention
	edit := []string{
		"queues", "{a: {}, b: {dead_letter: {max_receives: 3}}, c: {dead_letter: {max_receives: 3}}}",
		"policies", "[{name: dead, match: '>', dead_letter: {queue: dead, max_receives: 9}}, " + general + "]",
	}
	reloadWith(t, n, edit...)
	for _, name := range []string{"b", "c"} {
		wantSetting(t, n, name, "dead_letter.max_receives", "0 default")
	}
	confirmReload(t, n, edit...)
	for _, name := range []string{"b", "c"} {
		wantSetting(t, n, name, "dead_letter.max_receives", "3 file")
	}
}

// The engine starts with the settings that it has stored.
func TestRetentionThatWasRemovedWhileStoppedDiscardsNothing(t *testing.T) {
	dir := t.TempDir()
	noGrace := declares("node.expiry_grace", "0s")
	n := run(t, broker.Data(dir), noGrace, declares("queues", "{a: {retention: 1s}, b: {}}",
		"policies", "[{match: b, retention: 1s}, {match: c, delay: 1s}]"))
	sent := messageLedger{}
	sent.send(t, n, "a", "b")
	noError(t, n.Close())
	time.Sleep(time.Second)
	n = run(t, broker.Data(dir), noGrace, declares("queues", "{a: {}, b: {}}", "policies", "[{match: c, delay: 1s}]"))
	for name := range sent {
		if got, err := n.Client().Receive(t.Context(), name, core.ReceiveOptions{Max: 1}, nil); len(got) != 1 {
			t.Errorf("received %d messages from %s (error %v), want 1", len(got), name, err)
		}
	}
}

func TestReloadUndoesWhileProducersAreRefused(t *testing.T) {
	n := run(t, declares("queues", "{a: {max_messages: 5}}", "policies", "[{match: a, delay: 1s}, {match: b, delay: 1s}]"))
	(*internal.Node)(n).SetLogFull(core.ErrDiskFull)
	reloadWith(t, n, "queues", "{a: {retention: 1h}}", "policies", "[{match: b, delay: 1s}]")
	wantSetting(t, n, "a", "max_messages", "0 default")
	wantSetting(t, n, "a", "delay", "0s default")
}

func TestRestoredBrokerKeepsWhatItsFileLacks(t *testing.T) {
	n := run(t, broker.Data(t.TempDir()), declares("queues", "{a: {}}", "topics.bindings", "[{filter: x, queue: a}]",
		"sns.topics", "[{name: t, subscriptions: [{queue: a, raw: true}]}]"))
	other := declares("queues", "{b: {}}", "topics.bindings", "[{filter: y, queue: b}]", "sns.topics", "[{name: u}]")
	overwritten := t.TempDir()
	noError(t, run(t, broker.Data(overwritten), other).Close())
	restore := restoreTo(overwritten, "")
	restore.Confirm = func() error { return nil }
	noError(t, restore.FromArchive(t.Context(), bytes.NewReader(download(t, n))))
	copied := t.TempDir()
	noError(t, os.CopyFS(copied, os.DirFS(backUp(t, n, "copied").Path)))

	for _, dir := range []string{overwritten, copied, copied} {
		restored := run(t, broker.Data(dir), other)
		reloadWith(t, restored)
		wantBindings(t, restored, "x a, y b")
		if got := snsSubscriptions(t, restored); got != "a confirmed" {
			t.Errorf("subscriptions = %q, want that of the backup", got)
		}
		noError(t, restored.Close())
	}
}

func TestUndeclaredWebhookGetsItsBacklogButNothingNew(t *testing.T) {
	var mu sync.Mutex
	var received []string
	failing := true
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var m struct{ Type, SubscribeURL, Message string }
		body, _ := io.ReadAll(r.Body)
		_ = json.Unmarshal(body, &m)
		mu.Lock()
		defer mu.Unlock()
		if m.Type != "Notification" {
			if res, err := http.Get(m.SubscribeURL); err == nil {
				_ = res.Body.Close()
			}
		} else if failing {
			w.WriteHeader(http.StatusServiceUnavailable)
		} else {
			received = append(received, m.Message)
		}
	}))
	defer server.Close()
	const policy = `{"healthyRetryPolicy": {"minDelayTarget": 1, "maxDelayTarget": 1, "numRetries": 100}}`
	withHook := fmt.Sprintf("[{name: t, subscriptions: [{url: %q, delivery_policy: %q}]}]", server.URL, policy)
	n := run(t, declares("sns.allowed_endpoints", "127.0.0.1", "sns.topics", withHook))
	publish := func(text string) {
		postAWS(t, n, 200, "/?Version=2010-03-31&Action=Publish&TopicArn=arn:aws:sns:us-east-1:000000000000:t&Message="+text, "")
	}
	awaitAdmin(t, n, snsTopics, 200, `"state":"confirmed"`)
	publish("before")
	reloadWith(t, n, "sns.topics", "[{name: t}]")
	publish("between")
	reloadWith(t, n)
	publish("declared-again")
	reloadWith(t, n, "sns.topics", "[{name: t}]")
	publish("after")
	if got := snsSubscriptions(t, n); got != server.URL+" ending" {
		t.Errorf("subscriptions = %q, want one that is ending", got)
	}

	mu.Lock()
	failing = false
	mu.Unlock()
	awaitAdmin(t, n, snsTopics, 200, `"delivered":2`)
	mu.Lock()
	defer mu.Unlock()
	slices.Sort(received)
	if !slices.Equal(received, []string{"before", "declared-again"}) {
		t.Errorf("the endpoint received %q", received)
	}
}

func TestDryRunShowsOldAndNewValues(t *testing.T) {
	n := run(t, declares("queues", "{a: {retention: 1h, delay: 1s}}", "topics.bindings", `[{filter: "hr/#", queue: a}]`,
		"policies", "[{name: p, match: a, delay: 3s}, {name: q, match: z, prefetch: 1}]",
		"sns.topics", "[{name: t, tags: {k: v}, subscriptions: [{queue: a, raw: true}]}]"))
	plan, err := (*internal.Node)(n).PlanReload(loaderOf(t, n, "log.level", "debug", "quotas.queues", "5",
		"queues", "{a: {retention: 2h}, b: {max_messages: 5}}", "topics.bindings", `[{filter: "hr/public/#", queue: a}]`,
		"policies", "[{name: p, match: a, delay: 4s}]", "sns.topics", "[{name: t}]"))
	noError(t, err)
	want := `SNS topic t: tags.k would be removed; it had v
binding of queue a to hr/#: would be removed
binding of queue a to hr/public/#: would be created
policy p: delay would change from 3s to 4s
policy q: would be removed; it had match: z, prefetch: 1
queue a: delay would change from 1s to 4s
queue a: retention would change from 1h to 2h
queue b: would be created with max_messages: 5
subscription of queue a to SNS topic t: would be removed; it had RawMessageDelivery: true`
	if got := strings.Join(plan.Result.QueueChanges, "\n"); got != want || plan.NeedsConfirmation {
		t.Errorf("the dry run (confirmation: %v) lists\n%s\nwant\n%s", plan.NeedsConfirmation, got, want)
	}
	if got := fmt.Sprint(plan.Result.Differences); got != "[{quotas.queues unlimited 5} {log.level info debug}]" {
		t.Errorf("differences = %s", got)
	}
	wantBindings(t, n, "hr/# a")
}

// A node with an older file must not bring back a subscription, and one that has lost its data must not remove any.
func TestFailoverDoesNotFlipDeclarations(t *testing.T) {
	tier.Integration(t)
	topics := func(queue string) string { return "[{name: t, subscriptions: [{queue: " + queue + ", raw: true}]}]" }
	old := declares("sns.topics", topics("old"))
	c := startSteadyCluster(t, old, old, broker.WithFrontends())
	want := func(n *broker.Node, subscriptions string) {
		t.Helper()
		if got := snsSubscriptions(t, n); got != subscriptions {
			t.Errorf("subscriptions = %q, want %q", got, subscriptions)
		}
	}
	handOver := func() *broker.Node {
		primary := c.primary()
		c.awaitHealthy()
		c.stop(primary)
		next := c.nodes[c.primary()]
		c.start(primary)
		return next
	}
	first := c.primary()
	c.perNode[first] = declares("sns.topics", topics("new"))
	reloadWith(t, c.nodes[first], "sns.topics", topics("new"))
	outdated := handOver()
	want(outdated, "new confirmed")
	if result := confirmReload(t, outdated); len(result.Errors) != 1 {
		t.Errorf("the reload of an outdated file reported %q, want one error", result.Errors)
	}
	want(handOver(), "new confirmed")

	c.awaitHealthy()
	c.stop(1 - first)
	noError(t, os.RemoveAll(filepath.Join(c.dir, string(rune('b'-first)))))
	c.perNode[1-first] = declares("sns.topics", topics("wrong"))
	c.start(1 - first)
	joined := handOver()
	want(joined, "new confirmed, wrong confirmed")
	awaitHealth(t, joined, "subscription of queue new to SNS topic t")
}
