package node_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/jsonschema"
)

// named implements only plugins.Plugin, without a role interface such as plugins.Frontend.
type named string

func (n named) Name() string          { return string(n) }
func (named) Config() any             { return nil }
func (named) Init(plugins.Host) error { return nil }

type fakeConfig struct {
	Listen string `yaml:"listen" address:"plain" doc:"Listener address."`
	Color  string `yaml:"color" oneof:"red|blue" doc:"An arbitrary setting."`
}

// fake is a plugin that implements nearly every hook. Each hook records that it was called. The hook named in panicIn
// also panics.
type fake struct {
	named
	config   fakeConfig
	listener plugins.Listener
	disabled bool
	panicIn  string
	initErr  error
	serve    func(context.Context, plugins.Broker) error
	calls    *logs
	host     plugins.Host
}

func newFake(name string) *fake {
	return &fake{
		named: named(name), config: fakeConfig{Listen: ":1", Color: "red"}, listener: plugins.Listener{Name: name}, calls: new(logs),
		serve: func(ctx context.Context, _ plugins.Broker) error { <-ctx.Done(); return nil },
	}
}

func (f *fake) record(hook string) {
	fmt.Fprintln(f.calls, f.Name()+"."+hook)
	if hook == f.panicIn {
		panic("boom")
	}
}

func (f *fake) Config() any   { return &f.config }
func (f *fake) Enabled() bool { return !f.disabled }
func (f *fake) Close() error  { f.record("Close"); return nil }
func (f *fake) Describe() any { f.record("Describe"); return f.config.Color }

func (f *fake) Init(h plugins.Host) error {
	f.record("Init")
	f.host = h
	h.Admin("GET /echo/{word}", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		f.record("Admin")
		fmt.Fprint(w, r.PathValue("word"))
	}))
	h.Metrics.MustRegister(fakeCollector{f}, prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "level"}, func() float64 {
		f.record("GaugeFunc")
		return 7
	}))
	return f.initErr
}

func (f *fake) Listeners() []plugins.Listener {
	l := f.listener
	l.Address = f.config.Listen
	return []plugins.Listener{l, {Name: "unused"}}
}

func (f *fake) Serve(ctx context.Context, b plugins.Broker, _ map[string]net.Listener) error {
	f.record("Serve")
	return f.serve(ctx, b)
}

func (f *fake) Run(ctx context.Context, _ plugins.Broker) error {
	f.record("Run")
	<-ctx.Done()
	return ctx.Err()
}

func (f *fake) Reload(config any) error {
	f.record("Reload " + config.(*fakeConfig).Color)
	return nil
}

func (f *fake) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	f.record("Authenticate")
	if c.User != f.Name() {
		return core.Principal{}, plugins.ErrSkip
	}
	return core.Principal{Name: c.User}, nil
}

func (f *fake) SetAttributes(*settings.QueueConfig, map[string]string) error {
	f.record("SetAttributes")
	return nil
}

func (f *fake) AllowDeadLetter(*settings.QueueConfig, string) bool {
	f.record("AllowDeadLetter")
	return true
}

func (f *fake) BeforePublish(context.Context, core.Principal, *core.Target, *core.Message) error {
	f.record("BeforePublish")
	return nil
}

func (f *fake) Observe(event.Event)             { f.record("Observe") }
func (f *fake) ReservedQueuePrefixes() []string { return []string{f.Name() + "/"} }

type fakeCollector struct{ f *fake }

func (c fakeCollector) Describe(chan<- *prometheus.Desc) { c.f.record("Collector.Describe") }
func (c fakeCollector) Collect(chan<- prometheus.Metric) { c.f.record("Collect") }

type fakeConn struct{ f *fake }

func (fakeConn) Close(error) {}

func (c fakeConn) Info() plugins.ConnInfo {
	c.f.record("Info")
	return plugins.ConnInfo{Principal: core.Principal{Name: "ann"}, ClientID: "c", Remote: "host:1", Subscriptions: make([]plugins.Subscription, 2), Unacked: 3}
}

// track registers a fakeConn. If that fails, the returned function does nothing.
func (f *fake) track() (untrack func()) {
	untrack, err := f.host.Track(fakeConn{f})
	if err != nil {
		return func() {}
	}
	return untrack
}

// Each of these plugins implements the plugin API incorrectly, so the node must reject it at startup.
type (
	noServe         struct{ named }
	wrongSignature  struct{ *fake }
	pointerReceiver struct{ named }
	unstableConfig  struct{ *fake }
)

func (noServe) Listeners() []plugins.Listener           { return nil }
func (wrongSignature) Authenticate(string, string) bool { return false }
func (*pointerReceiver) Observe(event.Event)            {}
func (unstableConfig) Config() any                      { return new(fakeConfig) }

func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("error = %v, want %q", err, want)
	}
}

// awaitAdmin polls an admin path until the response has the given status and contains the given text.
func awaitAdmin(t *testing.T, n *broker.Node, path string, status int, want string) {
	t.Helper()
	for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		got, body := callAdmin(t, n, "GET", path, "")
		if got == status && strings.Contains(body, want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("GET %s = %d %.500s, want %d with %s", path, got, body, status, want)
		}
	}
}

func TestInvalidPluginsFailStartup(t *testing.T) {
	listening := func(l plugins.Listener) *fake { f := newFake("b"); f.listener = l; return f }
	for _, c := range []struct {
		plugin plugins.Plugin
		want   string
	}{
		{nil, "index 1 is nil"},
		{(*fake)(nil), "index 1 is nil"},
		{newFake(""), "invalid name"},
		{newFake("My-Plugin"), "invalid name"},
		{newFake("cluster"), "reserved"},
		{newFake("version"), "reserved"},
		{newFake("a"), "duplicate name"},
		{named("b"), "must implement at least one"},
		{noServe{"b"}, "plugins.Frontend is missing"},
		{wrongSignature{newFake("b")}, "want Authenticate(context.Context, plugins.Credentials)"},
		{pointerReceiver{"b"}, "register a pointer"},
		{unstableConfig{newFake("b")}, "same pointer"},
		{listening(plugins.Listener{Name: "a"}), "duplicate listener"},
		{listening(plugins.Listener{Name: "admin"}), "duplicate listener"},
		{listening(plugins.Listener{}), "has no name"},
		{listening(plugins.Listener{Name: "b", TLS: true}), "tls.cert_file"},
	} {
		wantError(t, startError(t, broker.WithPlugins(newFake("a"), c.plugin)), c.want)
	}
}

func TestPluginsCloseInReverseOrder(t *testing.T) {
	for initErr, want := range map[error]string{nil: "c.Close b.Close a.Close", io.EOF: "b.Close a.Close"} {
		a, b, c := newFake("a"), newFake("b"), newFake("c")
		b.calls, c.calls, c.initErr = a.calls, a.calls, initErr
		if initErr != nil {
			wantError(t, startError(t, broker.WithPlugins(a, b, c)), "plugin c: EOF")
		} else if err := run(t, broker.WithPlugins(a, b, c)).Close(); err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(strings.Fields(a.calls.String()), " "); !strings.HasSuffix(got, want) || strings.Count(got, "Close") != strings.Count(want, "Close") {
			t.Errorf("calls = %s, want them to end with %s", got, want)
		}
	}
}

func TestHostServices(t *testing.T) {
	a, b := newFake("a"), newFake("b")
	n := run(t, broker.Set("b.color", "blue"), broker.WithPlugins(a, b))
	awaitAdmin(t, n, "/api/v1/plugins/a/echo/hello", 200, "hello")
	awaitAdmin(t, n, "/api/v1/plugins/c/echo/hello", 404, "no_route")
	awaitAdmin(t, n, "/metrics", 200, "\nbroker_b_level 7")
	awaitAdmin(t, n, "/api/v1/node", 200, `"users":true,"a":"red","b":"blue"}`)
	if p, err := a.host.Auth.Authenticate(t.Context(), plugins.Credentials{User: "b"}); err != nil || p.Name != "b" || !a.host.AuthRequired() {
		t.Errorf("login through the second authenticator = %+v, %v; want user b, with AuthRequired set", p, err)
	}

	cfg := n.Config()
	cfg.Section("a").(*fakeConfig).Color = "green"
	wantError(t, n.Reload(cfg), "a.color")
	wantError(t, n.Reload(configs.Default()), "no section for plugin a")
	if err := errors.Join(cfg.Set("a.color", "blue"), n.Reload(cfg)); err != nil {
		t.Fatal(err)
	}
	if got := a.calls.lines("Reload"); !slices.Equal(got, []string{"a.Reload blue\n"}) || a.config.Color != "red" {
		t.Errorf("Reload calls = %q, plugin's settings struct = %+v; want one call and an unchanged struct", got, a.config)
	}
}

func TestOnlySelectedFrontendsStart(t *testing.T) {
	for _, byEnabler := range []bool{false, true} {
		a, b := newFake("a"), newFake("b")
		selected := []string{"a"}
		b.disabled = byEnabler
		if byEnabler {
			selected = nil
			wantError(t, startError(t, broker.WithPlugins(b), broker.WithFrontends("b")), "disabled")
		}
		n := run(t, broker.WithPlugins(a, b), broker.WithFrontends(selected...))
		if got := slices.Sorted(maps.Keys(n.Addrs())); !slices.Equal(got, []string{"a", "admin"}) {
			t.Errorf("listeners = %v, want [a admin]", got)
		}
		if !n.Client().ReservedQueue("b/x") {
			t.Error("the queue name prefix of a disabled frontend is not reserved")
		}
		if err := errors.Join(n.Reload(n.Config()), n.Close()); err != nil || b.calls.String() != "" {
			t.Errorf("error %v; calls to the disabled plugin: %s; want no error and no calls", err, b.calls)
		}
	}
}

func TestPublicListenersRequireAuthentication(t *testing.T) {
	public := broker.Set("a.listen", "0.0.0.0:0")
	wantError(t, startError(t, broker.WithPlugins(newFake("a")), public), "a.listen: ")
	wantError(t, startError(t, broker.Set("mqtt.ws_listen", "0.0.0.0:0")), "set users_file")
	run(t, broker.WithPlugins(newFake("a")), public, broker.Set("dev", "true"))
	for _, l := range []plugins.Listener{{Name: "a", UsesAuth: true}, {Name: "a", OwnAuth: true}} {
		a := newFake("a")
		a.listener = l
		run(t, broker.WithPlugins(a), public)
	}
}

func TestNodeWithoutPlugins(t *testing.T) {
	n := run(t, broker.WithPlugins(), broker.Edit(func(c *configs.Config) { c.Queues = []configs.Queue{source("q", "dead"), {Name: "dead"}} }))
	awaitAdmin(t, n, "/api/v1/queues/q", 200, `"dead"`)
	awaitAdmin(t, n, "/api/v1/node", 200, `"users":false}`)
	attributes := broker.Edit(func(c *configs.Config) { c.Queues = []configs.Queue{dlqAllowing("dead")} })
	wantError(t, startError(t, broker.WithPlugins(), attributes), "supports queue attributes")
}

func TestNodeDescribesSQSEvenIfDisabled(t *testing.T) {
	for _, frontend := range []string{"sqs", "mqtt"} {
		n := run(t, broker.WithFrontends(frontend))
		awaitAdmin(t, n, "/api/v1/node", 200, `"users":false,"bridge":{"enabled":false,"site":""},"sns":{"enabled":true},"sqs":{"account":"000000000000","region":"us-east-1","signed":false,"arn_prefix":"arn:aws:sqs:us-east-1:000000000000:"}}`)
	}
}

func TestConnectionList(t *testing.T) {
	a := newFake("a")
	n := run(t, broker.WithPlugins(a))
	var untrack []func()
	for range 5 {
		untrack = append(untrack, a.track())
	}
	for _, i := range []int{0, 2, 4, 2} {
		untrack[i]()
	}
	untrack = append(untrack, a.track())
	const rest = `,"protocol":"a","user":"ann","client_id":"c","remote":"host:1","subscriptions":2,"unacked":3,`
	page := getAdmin[adminapi.ConnectionList](t, n, "connections?limit=2")
	if len(page.Connections) != 2 || page.Total != 3 || page.Next == "" {
		t.Fatalf("first page = %+v, want Total to be 3, and the page to list the second and the fourth connection that the test opened", page)
	}
	awaitAdmin(t, n, fmt.Sprint("/api/v1/connections?limit=1&after=", page.Next), 200, fmt.Sprint(`[{"id":`, page.Connections[0].ID+4, rest))
	for query, want := range map[string]int{
		"user=ann&protocol=a&client_id=c": 3, "remote=host": 3, "remote=host:1": 3,
		"user=an": 0, "protocol=b": 0, "client_id=d": 0, "remote=host:2": 0, "queue=q": 0,
	} {
		awaitAdmin(t, n, "/api/v1/connections?"+query, 200, fmt.Sprintf(`"total":%d}`, want))
	}
	awaitAdmin(t, n, "/api/v1/connections?limit=1001", 400, "limit")
	awaitAdmin(t, n, "/api/v1/connections?after=x", 400, "after")
	for _, f := range untrack {
		f()
	}
	awaitAdmin(t, n, "/api/v1/connections", 200, `{"connections":[],"total":0}`)
}

// provokePanic performs an operation that calls the hook named by f.panicIn. It checks that the operation fails.
func provokePanic(t *testing.T, n *broker.Node, f *fake) {
	switch f.panicIn {
	case "Authenticate":
		_, err := f.host.Auth.Authenticate(t.Context(), plugins.Credentials{User: "a"})
		wantError(t, err, "panic in Authenticate")
	case "Reload red":
		wantError(t, n.Reload(n.Config()), "panic in Reload")
	case "SetAttributes":
		if status, body := callAdmin(t, n, "PATCH", "/api/v1/queues/q", `{"sqs_attributes":{"k":"v"}}`); status != 500 {
			t.Errorf("PATCH = %d %s, want 500", status, body)
		}
	case "AllowDeadLetter":
		if _, _, err := n.Client().Declare(t.Context(), "x", deadLettersTo("q")); !errors.Is(err, core.ErrDeadLetterQueue) {
			t.Errorf("Declare = %v, want ErrDeadLetterQueue", err)
		}
	case "Admin":
		awaitAdmin(t, n, "/api/v1/plugins/a/echo/x", 500, "internal")
	case "Describe":
		awaitAdmin(t, n, "/api/v1/node", 500, "internal")
	case "Info":
		_, err := f.host.Track(fakeConn{f})
		wantError(t, err, "panic in Conn.Info")
	case "Collect", "GaugeFunc":
		awaitAdmin(t, n, "/metrics", 200, "broker_build_info")
	case "BeforePublish":
		if _, err := n.Client().Publish(t.Context(), "q", []core.Message{{}}, nil); !errors.Is(err, core.ErrInterceptorPanic) {
			t.Errorf("Publish = %v, want ErrInterceptorPanic", err)
		}
		awaitAdmin(t, n, "/metrics", 200, "broker_plugin_interceptor_panics_total 1")
	case "Observe": // creating the queue has already called this hook
		awaitAdmin(t, n, "/metrics", 200, "broker_plugin_observer_panics_total 1")
	}
}

func TestPluginPanicsAreContained(t *testing.T) {
	for _, hook := range []string{
		"Init", "Collector.Describe", "Serve", "Close", "Run", "Authenticate", "Reload red", "SetAttributes", "AllowDeadLetter",
		"Admin", "Describe", "Info", "Collect", "GaugeFunc", "BeforePublish", "Observe",
	} {
		t.Run(hook, func(t *testing.T) {
			f, log := newFake("a"), new(logs)
			f.panicIn = hook
			n, err := broker.Run(t.Context(), append(withQueues("", log, configs.Queue{Name: "q"}), broker.Memory(), broker.WithPlugins(f))...)
			switch {
			case hook == "Init" || hook == "Collector.Describe":
				wantError(t, err, "panic in Init")
			case err != nil:
				t.Fatal(err)
			case hook == "Serve":
				wantError(t, n.Wait(), "panic in Serve")
			case hook == "Close":
				wantError(t, n.Close(), "panic in Close")
			default:
				provokePanic(t, n, f)
				awaitAdmin(t, n, "/readyz", 200, "")
				if err := n.Close(); err != nil {
					t.Error(err)
				}
			}
			if !strings.Contains(strings.Join(log.lines("boom"), ""), "(*fake).record") {
				t.Errorf("the panic's stack was not logged:\n%s", log)
			}
		})
	}
}

func TestEarlyReturnFromServeStopsTheNode(t *testing.T) {
	for result, want := range map[error]string{io.EOF: "plugin a: EOF", nil: "Serve returned before"} {
		a := newFake("a")
		a.serve = func(context.Context, plugins.Broker) error { return result }
		n, err := broker.Run(t.Context(), broker.WithPlugins(append(broker.Standard(), a)...))
		if err != nil {
			t.Fatal(err)
		}
		wantError(t, n.Wait(), want)
	}
}

func TestDrainTimeoutClosesTheEngine(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	a, stopped := newFake("a"), false
	a.serve = func(ctx context.Context, b plugins.Broker) error {
		<-ctx.Done()
		for ; !stopped; time.Sleep(10 * time.Millisecond) {
			_, err := b.Client(core.Principal{}).Publish(context.Background(), "q", []core.Message{{}}, nil)
			stopped = errors.Is(err, core.ErrStopped)
		}
		return nil
	}
	n := run(t, append(withQueues(t.TempDir(), new(logs), configs.Queue{Name: "q"}), broker.WithPlugins(a))...)
	if err := n.Close(); err != nil || !stopped {
		t.Errorf("Close = %v and frontend saw ErrStopped = %t, want nil and true", err, stopped)
	}
}

func TestPluginsInitOnceAndServeEachTerm(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	fakes := []*fake{newFake("a"), newFake("a"), newFake("a")}
	c := startSteadyCluster(t, broker.WithPlugins(fakes[0]), broker.WithPlugins(fakes[1]), broker.WithPlugins(fakes[2]))
	first := c.primary()
	for _, to := range []int{1 - first, first} {
		c.awaitStandby()
		if status, body := callAdmin(t, c.nodes[to], "POST", "/api/v1/cluster/handover", "{}"); status != http.StatusNoContent {
			t.Fatalf("handover = %d %s, want 204", status, body)
		}
		c.await("the handover", func(st status.Cluster) bool { return st.Nodes[to].Role == "primary" })
	}
	defer fakes[first].track()()
	awaitAdmin(t, c.nodes[1-first], "/api/v1/connections", 200, `"total":1`)
	c.stop(first)
	count := func(hook string) int { return len(fakes[first].calls.lines("a." + hook)) }
	if count("Init") != 1 || count("Serve") < 2 || count("Run") != count("Serve") || count("Close") != 1 {
		t.Errorf("want one Init, one Close, and a Serve and a Run per term; got these calls:\n%s", fakes[first].calls)
	}
	// A witness serves no clients, but its admin API needs authenticators. The fake plugin is an authenticator, so the
	// witness must initialize the plugin but not run it.
	if calls := fakes[2].calls.String(); strings.TrimSpace(calls) != "a.Init\na.Collector.Describe" {
		t.Errorf("want only initialization on the witness, got:\n%s", calls)
	}
}

func TestWitnessAsksForARestartOnlyToEnableAnAuthenticator(t *testing.T) {
	a, log := newFake("a"), new(logs)
	a.disabled = true
	addr := clustertest.FreeAddresses(t, 4)
	n := run(t, broker.Data(t.TempDir()), broker.WithPlugins(a, jsonschema.New()),
		broker.WithLogger(slog.New(slog.NewTextHandler(log, nil))), broker.Edit(func(c *configs.Config) {
			c.Node.Name, c.Cluster.Witness = "c", true
			c.Cluster.Listen, c.Cluster.GossipListen, c.Cluster.Join = addr[0], addr[1], addr[1:]
		}))
	cfg := n.Config()
	cfg.Section("jsonschema").(*jsonschema.Config).Rules = []jsonschema.Rule{{Queue: "q", SchemaFile: "q.json"}}
	if err := errors.Join(cfg.Set("a.color", "blue"), n.Reload(cfg)); err != nil {
		t.Fatal(err)
	}
	if got := log.lines("disabled plugin"); len(got) != 1 || !strings.Contains(got[0], "plugin=a") {
		t.Errorf("the witness logged %q, want one warning, about plugin a", got)
	}
}

func TestBlockedPluginDoesNotPreventShutdown(t *testing.T) {
	tier.Integration(t)
	if testing.Short() {
		t.Skip("waits for a ten-second timeout")
	}
	t.Parallel()
	a := newFake("a")
	a.serve = func(context.Context, plugins.Broker) error { <-t.Context().Done(); return nil }
	n, err := broker.Run(t.Context(), broker.WithPlugins(a))
	if err != nil {
		t.Fatal(err)
	}
	wantError(t, n.Close(), "still blocked")
}
