package node_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
	internal "github.com/leasemq/broker/node"
	"github.com/leasemq/broker/node/pluginhost"
)

// awaitHealth waits until the node is ready and its health details contain the text.
func awaitHealth(t *testing.T, n *broker.Node, want string) {
	t.Helper()
	_, token := localTokenOf(t, n) // without a login, the details name no files
	eventually(t, "the health details contain "+want, func() bool {
		status, body := get(t, "http://:"+url.QueryEscape(token)+"@"+n.Addr("admin")+"/readyz?verbose")
		return status == http.StatusOK && strings.Contains(body, want)
	})
}

func eventually(t *testing.T, what string, done func() bool) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); !done(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}

// reloadWith reloads the node with its startup settings, changed by pairs of keys and values.
func reloadWith(t *testing.T, n *broker.Node, pairs ...string) adminapi.Reloaded {
	t.Helper()
	result, err := (*internal.Node)(n).ReloadFrom(loaderOf(t, n, pairs...), false)
	noError(t, err)
	return result
}

func TestReloadAppliesDeclaredQueuesAndBindings(t *testing.T) {
	n := run(t, broker.Set("queues", "{a: {delay: 1s}}"), broker.Set("topics.bindings", "[{filter: x, queue: a}]"))
	_, err := n.Client().Configure(t.Context(), "a", func(c *settings.QueueConfig) error { c.PausedAt = 1; return nil })
	noError(t, err)
	result := reloadWith(t, n, "queues", "{a: {delay: 2s}, added: {}}", "policies", "[{match: added, priority: true}, {match: a, copy_to: [added]}]",
		"topics.bindings", `[{filter: x, queue: a, selector: "n = 1"}, {filter: y, queue: added}]`)
	want := `binding of queue a to x: selector changed from "" to "n = 1"; binding of queue added to y: created; ` +
		"policy a: created with copy_to: added, match: a; policy added: created with match: added, priority: true; " +
		"queue a: delay changed from 1s to 2s; queue added: created"
	if got := strings.Join(result.QueueChanges, "; "); got != want {
		t.Errorf("changes = %s, want %s", got, want)
	}
	wantSetting(t, n, "added", "priority", "true policy added")
	if config(t, n, "a").PausedAt == 0 {
		t.Error("the reload resumed a paused queue")
	}

	// A key that has left its section is undone, but an empty section may be an accident.
	result = reloadWith(t, n, "queues", "{a: {}}", "topics.bindings", "[]")
	if got, want := strings.Join(result.QueueChanges, "; "), "queue a: delay changed from 2s to 0s"; got != want {
		t.Errorf("changes = %s, want %s", got, want)
	}
	wantBindings(t, n, "x a, y added")
}

func TestChangeOfDeclaredSettingIsReported(t *testing.T) {
	var log logs
	n := run(t, withQueues(t.TempDir(), &log, configs.Queue{Name: "a", Delay: new(time.Second)})...)
	set := func(seconds string) {
		_, err := sqsClient(n).SetQueueAttributes(t.Context(), &sqs.SetQueueAttributesInput{
			QueueUrl: new("/000000000000/a"), Attributes: map[string]string{"DelaySeconds": seconds},
		})
		noError(t, err)
	}
	set("9")
	awaitHealth(t, n, "queue a: delay differs from the configuration")
	if got := getAdmin[adminapi.Queue](t, n, "queues/a").Overridden; got["delay"] != "1s" || len(log.lines("setting=delay value=9s declared=1s")) != 1 {
		t.Errorf("overridden = %v, want the declared delay there and in the log:\n%s", got, &log)
	}
	set("1")
	awaitHealth(t, n, "configuration: in effect")
	set("9")
	reloadWith(t, n)
	wantSetting(t, n, "a", "delay", "1s file")
	awaitHealth(t, n, "configuration: in effect")
}

func TestPublicHealthDetailsNameNoQueue(t *testing.T) {
	n := run(t, broker.Set("queues", "{payroll: {}}"), broker.Set("admin.metrics_listen", "127.0.0.1:0"))
	reloadWith(t, n, "queues", "{payroll: {priority: true}}")
	awaitHealth(t, n, "queue payroll: priority is false")
	awaitAdmin(t, n, "/api/v1/node", http.StatusOK, "queue payroll: priority is false")
	for _, path := range []string{"/readyz?verbose", "/primaryz?verbose"} {
		if _, body := get(t, "http://"+n.Addr("metrics")+path); !strings.Contains(body, "queues.*.priority") || strings.Contains(body, "payroll") {
			t.Errorf("%s on the metrics listener must name the setting, but not the queue:\n%s", path, body)
		}
	}
}

// Each queue can take the other as its dead-letter queue only after the other's RedriveAllowPolicy has changed.
func TestQueuesThatReferToEachOtherAreUpdated(t *testing.T) {
	n := run(t, withQueues(t.TempDir(), new(logs), dlqAllowing("a"), dlqAllowing("b"))...)
	c := n.Config()
	c.Queues = []configs.Queue{dlqAllowing("a", "b"), dlqAllowing("b", "a")}
	c.Queues[0].DeadLetter, c.Queues[1].DeadLetter = source("a", "b").DeadLetter, source("b", "a").DeadLetter
	noError(t, n.Reload(c))
	wantSetting(t, n, "a", "dead_letter.queue", "b file")
	wantSetting(t, n, "b", "dead_letter.queue", "a file")
	awaitHealth(t, n, "configuration: in effect")
}

func TestSettingsThatNeedARestartAreReported(t *testing.T) {
	n := run(t)
	// The plugin is disabled, so a reload cannot apply its settings.
	reloadWith(t, n, "log.format", "json", "jsonschema.rules", "[{queue: q, schema_file: s}]")
	awaitHealth(t, n, "needs attention: restart to apply jsonschema.rules, log.format\n")
	if result := reloadWith(t, n); result.NeedRestart != nil {
		t.Errorf("after the changes were undone, %v still need a restart", result.NeedRestart)
	}
	awaitHealth(t, n, "configuration: in effect")
}

// secretVolume is a directory that is updated as Kubernetes updates a mounted Secret.
type secretVolume struct {
	t     *testing.T
	dir   string
	files map[string]string
}

func (v secretVolume) path(name string) string { return filepath.Join(v.dir, name) }

func (v secretVolume) update(name, text string) {
	v.files[name] = text
	old, _ := filepath.EvalSymlinks(v.path("..data"))
	next, err := os.MkdirTemp(v.dir, "..version")
	noError(v.t, err)
	for name, text := range v.files {
		noError(v.t, os.WriteFile(filepath.Join(next, name), []byte(text), 0o600))
		_ = os.Symlink(filepath.Join("..data", name), v.path(name)) // exists after the first update
	}
	noError(v.t, os.Symlink(filepath.Base(next), v.path("..data_tmp")))
	noError(v.t, os.Rename(v.path("..data_tmp"), v.path("..data")))
	noError(v.t, os.RemoveAll(old))
}

func TestMountedSecretsAreReloaded(t *testing.T) {
	const first, second = "first-0123456789", "second-0123456789"
	tokens := func(secret string) string { return "[{name: ops, role: monitor, secret: " + secret + "}]" }
	v := secretVolume{t, t.TempDir(), map[string]string{"password": first, "tokens": tokens(first)}}
	v.update("key", first)
	file := filepath.Join(t.TempDir(), "broker.yaml")
	noError(t, os.WriteFile(file, fmt.Appendf(nil, `{storage: {in_memory: true}, frontends: [sqs, stomp], stomp: {listen: ":0", ws_listen: ""},
  admin: {listen: ":0"}, sqs: {listen: ":0", access_keys: [{id: app, secret_file: %q}]},
  users: [{name: ann, password_file: %q}]}`, v.path("key"), v.path("password")), 0o600))
	loaded, err := configs.Load(configs.Sources{File: file, Environ: []string{"BROKER_ADMIN_TOKENS_FILE=" + v.path("tokens")}}, pluginhost.Sections(broker.Standard())...)
	noError(t, err)
	var log logs
	n := run(t, broker.FromConfig(loaded.Config), broker.WithLogger(slog.New(slog.NewTextHandler(&log, nil))))
	admits := func(secret string) string {
		_, err := signingClient(n, "us-east-1", "app", secret, "").ListQueues(t.Context(), &sqs.ListQueuesInput{})
		code, _ := get(t, "http://ops:"+secret+"@"+n.Addr("admin")+"/api/v1/queues")
		return fmt.Sprint(err == nil, code == http.StatusOK, login(t, n.Addr("stomp"), "ann", secret) == "")
	}
	noError(t, os.WriteFile(file, []byte("unfinished: ["), 0o600))

	v.update("tokens", tokens("short"))
	awaitAdmin(t, n, "/readyz?verbose", 200, "needs attention: admin.tokens; see the log") // only an authenticated caller sees the path
	if _, body := get(t, "http://ops:"+first+"@"+n.Addr("admin")+"/readyz?verbose"); !strings.Contains(body, v.path("tokens")+" is missing or invalid") {
		t.Errorf("a monitor's health details do not name the file:\n%s", body)
	}
	if got := admits(first); got != "true true true" {
		t.Errorf("after an invalid change, the key, token and password are accepted: %s", got)
	}
	v.files["key"], v.files["password"] = second, second
	v.update("tokens", tokens(second))
	eventually(t, "all files are reloaded", func() bool { return len(log.lines(`msg="file reloaded"`)) == 3 })
	if old, current := admits(first), admits(second); old != "false false false" || current != "true true true" {
		t.Errorf("accepted key, token and password: old %s, new %s", old, current)
	}
	awaitHealth(t, n, "configuration: in effect")
}

func TestUnusableACLFileKeepsThePreviousRules(t *testing.T) {
	n, _ := runWithUsers(t)
	acl := n.Config().ACLFile
	for _, damage := range []func() error{
		func() error { return os.Truncate(acl, 0) },
		func() error { return os.Remove(acl) },
		func() error {
			return os.WriteFile(acl, fmt.Appendf(nil, "%4096s", "\nuser ann\nqueue write ord"), 0o600)
		},
	} {
		noError(t, damage())
		awaitHealth(t, n, "acl_file: "+acl+" is missing or invalid")
		stompAs(t, n, "ann", "").exchange("SEND\ndestination:/queue/orders\nreceipt:r\n\n\x00", "RECEIPT").Close()
		noError(t, os.WriteFile(acl+".new", []byte("user ann\nqueue write orders\n"), 0o600))
		noError(t, os.Rename(acl+".new", acl))
		awaitHealth(t, n, "configuration: in effect")
	}
	noError(t, os.Truncate(acl, 0))
	noError(t, n.Reload(n.Config())) // on request, an empty ACL denies everything
	stompAs(t, n, "ann", "").exchange("SEND\ndestination:/queue/orders\nreceipt:r\n\n\x00", "Access refused").Close()
}

func TestAllowAnonymousIsValidated(t *testing.T) {
	for listeners, want := range map[string]string{
		"{admin: {allow_anonymous: true}}":     "listeners.admin.allow_anonymous: not available for the admin API",
		"{admin_tls: {allow_anonymous: true}}": "listeners.admin_tls.allow_anonymous: not available for the admin API",
	} {
		wantError(t, startError(t, broker.Set("listeners", listeners)), want)
	}
	for _, listeners := range []string{"{mqtt: {allow_anonymous: true}}", "{mqtt: {allow_anonymous: false}}"} {
		run(t, broker.Set("mqtt.listen", "0.0.0.0:0"), broker.Set("listeners", listeners))
	}
	withoutLogins := broker.WithPlugins(newFake("a"))
	wantError(t, startError(t, withoutLogins, broker.Set("listeners", "{a: {allow_anonymous: false}}")), "checks no logins")
}

// During a rolling update, a failover to a node that still has the old file must not bring back the old settings,
// even if that node is restarted or reloaded. A rollback must apply.
func TestDeclaredQueuesInACluster(t *testing.T) {
	tier.Integration(t)
	users := filepath.Join(t.TempDir(), "users")
	writeUsers(t, users, "ann", "p")
	option := func(o *internal.Options) {
		broker.Set("queues", "{a: {delay: 1s}}")(o)
		broker.Set("users_file", users)(o)
		broker.Set("listeners", "{stomp: {allow_anonymous: true}}")(o)
	}
	c := startSteadyCluster(t, option, option, option)
	first := c.primary()
	primary, standby := c.nodes[first], c.nodes[1-first]
	c.awaitHealthy()
	if anonymous, wrong := login(t, standby.Addr("stomp"), "", ""), login(t, standby.Addr("stomp"), "ann", "x"); anonymous != "" || wrong == "" {
		t.Errorf("through the standby, an anonymous login returned %q and a wrong password %q", anonymous, wrong)
	}
	if result := reloadWith(t, standby); len(result.Warnings) != 1 || result.Node != string(rune('b'-first)) {
		t.Errorf("reload of the standby = %+v, want its name and a warning that the primary applies queues", result)
	}
	reloadWith(t, primary, "queues", "{a: {delay: 2s}}")
	c.await("a mismatch", func(s status.Cluster) bool { return strings.HasSuffix(strings.Join(s.Problems, ""), " in queues") })

	reloadWith(t, standby)
	c.stop(1 - first)
	c.start(1 - first)
	standby = c.nodes[1-first]
	c.await("a restarted standby", func(s status.Cluster) bool { return len(s.Problems) == 1 && s.FailuresTolerated == 1 })
	c.stop(first)
	awaitHealth(t, standby, "another node has applied newer queues")
	c.primary()
	reloadWith(t, standby)
	wantSetting(t, standby, "a", "delay", "2s explicit")
	reloadWith(t, standby, "queues", "{a: {delay: 3s}}")
	wantSetting(t, standby, "a", "delay", "3s file")
	awaitHealth(t, standby, "configuration: in effect")

	// Both brokers restart with the first file.
	c.stop(1 - first)
	c.start(first)
	c.start(1 - first)
	wantSetting(t, c.nodes[c.primary()], "a", "delay", "1s file")
}
