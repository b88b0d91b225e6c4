package bridge_test

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/access"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/core/usertest"
	"github.com/leasemq/broker/frontends/admin/queuesettings"
	"github.com/leasemq/broker/frontends/amqp"
	"github.com/leasemq/broker/frontends/bridge"
	"github.com/leasemq/broker/frontends/frontendtest"
	"github.com/leasemq/broker/frontends/mqtt"
	"github.com/leasemq/broker/frontends/sqs"
	"github.com/leasemq/broker/plugins"
	"github.com/leasemq/broker/plugins/plugintest"
)

const (
	// patience only limits how long a failing test takes.
	patience = 90 * time.Second
	dlq      = "bridge.DLQ"
)

func TestMain(m *testing.M) {
	_ = flag.Set("test.parallel", "16") // changes the default, because these tests mostly wait for retries
	m.Run()
}

// site is a broker with an in-memory engine.
type site struct {
	t      *testing.T
	name   string
	engine *core.Engine
	client *core.Client
	host   plugins.Host // of the frontends and the bridge
	policy atomic.Pointer[access.Policy]

	guarder   atomic.Pointer[bridge.Plugin]
	deposed   atomic.Bool            // makes ConfirmPrimary fail
	lenient   atomic.Bool            // makes BeforePublish accept every message
	offered   atomic.Int64           // messages that anyone has tried to publish
	accepting atomic.Pointer[func()] // if set, runs before each message is stored
	prepared  func()                 // if set, runs once the plugin has prepared, and before it runs

	// Set by connect.
	plugin  *bridge.Plugin
	admin   *http.ServeMux
	metrics *prometheus.Registry
	stop    func()
}

func newSite(t *testing.T, name string, tune ...func(*core.Options)) *site {
	s := &site{t: t, name: name, host: plugintest.NewHost()}
	s.guarder.Store(bridge.New())
	s.engine = frontendtest.NewEngine(t, append(tune, frontendtest.WithPlugins(mqtt.New(), s), func(o *core.Options) {
		o.GuardQueue = func(name string) core.QueueGuard { return s.guarder.Load().GuardQueue(name) }
		usertest.Of(o).Access, o.ConfirmLease = s.policy.Load, func() error { return map[bool]error{true: errors.New("deposed")}[s.deposed.Load()] }
	})...)
	s.client = s.engine.Client(core.Principal{Broker: true, Operator: true})
	return s
}

// BeforePublish rejects the messages whose body is "not for" followed by the site's name.
func (s *site) BeforePublish(_ context.Context, _ core.Principal, _ *core.Target, m *core.Message) error {
	s.offered.Add(1)
	if string(m.Body) == "not for "+s.name && !s.lenient.Load() {
		return errors.New("censored")
	}
	if f := s.accepting.Load(); f != nil {
		(*f)()
	}
	return nil
}

// logins admits the users who have a client certificate or the password "secret".
type logins struct{}

func (logins) Authenticate(_ context.Context, c plugins.Credentials) (core.Principal, error) {
	if c.CertUser != "" {
		return core.Principal{Name: c.CertUser}, nil
	} else if c.Password == "secret" {
		return core.Principal{Name: c.User}, nil
	}
	return core.Principal{}, plugins.ErrUnauthenticated
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// frontend returns an initialized frontend. If the site requires a login, so does SQS, for the user ann.
func (s *site) frontend(protocol string) (f frontendtest.Plugin) {
	switch protocol {
	case "amqp":
		f = amqp.New()
		f.Config().(*amqp.Config).Listen = ":0"
	case "mqtt":
		f = mqtt.New()
	default:
		f = sqs.New()
		if s.host.AuthRequired() {
			f.Config().(*sqs.Config).AccessKeys = []sqs.AccessKey{{ID: "ann", Secret: "secret"}}
		}
	}
	host := s.host
	host.Metrics, host.Admin, host.Memory = prometheus.NewRegistry(), http.NewServeMux().Handle, plugintest.NewHost().Memory
	check(s.t, errors.Join(f.Init(host), plugintest.LoadCredentials(f)))
	return f
}

// listen starts a frontend, and returns its address.
func (s *site) listen(protocol string) string {
	addresses, _ := frontendtest.Serve(s.t, s.frontend(protocol), s.engine)
	return addresses[protocol]
}

// remote starts a frontend, and returns the settings with which another site reaches it.
func (s *site) remote(protocol string, links ...bridge.Link) bridge.Remote {
	return remoteAt(s.name, protocol, s.listen(protocol), links...)
}

func remoteAt(name, protocol, address string, links ...bridge.Link) bridge.Remote {
	url := protocol + "://" + address
	if protocol == "sqs" {
		url = "sqs://us-east-1?endpoint=http://" + address
	}
	for i := range links {
		links[i].Name = fmt.Sprint("l", i)
	}
	return bridge.Remote{Name: name, URLs: []string{url}, User: "ann", Password: "secret", Links: links}
}

// connect runs the bridge plugin until the test ends, or until s.stop is called.
func (s *site) connect(remotes ...bridge.Remote) {
	s.t.Helper()
	p := bridge.New()
	s.plugin, s.admin, s.metrics = p, http.NewServeMux(), prometheus.NewRegistry()
	config := p.Config().(*bridge.Config)
	*config = bridge.Config{Site: s.name, Remotes: remotes}
	s.guarder.Store(p)
	host := s.host
	host.Admin, host.Metrics = s.admin.Handle, s.metrics
	check(s.t, errors.Join(config.Validate(), p.CheckFiles(), p.Init(host)))
	check(s.t, p.Prepare(s.t.Context(), s.engine))
	if s.prepared != nil {
		s.prepared()
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		if err := p.Run(ctx, s.engine); err != nil {
			s.t.Errorf("Run: %v", err)
		}
	})
	s.stop = func() { cancel(); running.Wait() }
	s.t.Cleanup(s.stop)
}

func (s *site) links() []bridge.Status {
	if s.plugin == nil {
		return nil
	}
	w := httptest.NewRecorder()
	s.admin.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/links", nil))
	var response struct{ Links []bridge.Status }
	check(s.t, json.Unmarshal(w.Body.Bytes(), &response))
	return response.Links
}

// await polls until done returns true.
func (s *site) await(what string, done func() bool) {
	s.t.Helper()
	for deadline := time.Now().Add(patience); !done(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.t.Fatalf("site %s: timed out waiting for %s; its links: %+v", s.name, what, s.links())
		}
	}
}

// awaitState waits until the first link has a state, and an error that contains text.
func (s *site) awaitState(state, text string) (status bridge.Status) {
	s.t.Helper()
	s.await(fmt.Sprintf("the state %s with the error %q", state, text), func() bool {
		if links := s.links(); len(links) > 0 {
			status = links[0]
		}
		return status.State == state && strings.Contains(status.LastError, text)
	})
	return status
}

// awaitCounts waits until the counts of all links add up to want.
func (s *site) awaitCounts(want bridge.Counts) {
	s.t.Helper()
	s.await(fmt.Sprintf("the counts %+v", want), func() bool {
		var n bridge.Counts
		for _, l := range s.links() {
			n = bridge.Counts{Forwarded: n.Forwarded + l.Forwarded, Skipped: n.Skipped + l.Skipped, Poison: n.Poison + l.Poison}
		}
		return n == want
	})
}

// bound returns the queues that are bound to topics.
func (s *site) bound() []string {
	s.t.Helper()
	names, err := s.client.Queues(s.t.Context(), "", "", 1000)
	check(s.t, err)
	return slices.DeleteFunc(names, func(name string) bool {
		bindings, _ := s.client.Bindings(s.t.Context(), name, "", 1)
		return len(bindings) == 0
	})
}

// awaitBindings waits until n queues are bound to topics.
func (s *site) awaitBindings(n int) {
	s.t.Helper()
	s.await(fmt.Sprint(n, " bound queues"), func() bool { return len(s.bound()) == n })
}

// metric returns the value of the first series that has a name and all of the label values.
func (s *site) metric(name string, labels ...string) float64 {
	s.t.Helper()
	families, err := s.metrics.Gather()
	check(s.t, err)
	for _, f := range families {
		for _, m := range f.GetMetric() {
			missing := slices.Clone(labels)
			for _, l := range m.GetLabel() {
				missing = slices.DeleteFunc(missing, func(v string) bool { return v == l.GetValue() })
			}
			if f.GetName() == name && len(missing) == 0 {
				return m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	s.t.Fatalf("no metric %s%q", name, labels)
	return 0
}

func (s *site) declare(name string, edit ...func(*settings.QueueConfig)) {
	s.t.Helper()
	cfg := settings.ImplicitQueueConfig(name, false)
	for _, f := range edit {
		f(&cfg)
	}
	_, _, err := s.client.Declare(s.t.Context(), name, cfg)
	check(s.t, err)
}

func (s *site) configure(name string, edit func(*settings.QueueConfig)) {
	s.t.Helper()
	_, err := s.client.Configure(s.t.Context(), name, func(c *settings.QueueConfig) error { edit(c); return nil })
	check(s.t, err)
}

// subscribe creates a queue that is bound to a topic filter.
func (s *site) subscribe(queue, filter string) {
	s.t.Helper()
	s.declare(queue)
	check(s.t, s.client.Bind(s.t.Context(), core.Binding{Queue: queue, Filter: filter}))
}

func (s *site) allow(rules string) {
	s.t.Helper()
	p, err := access.Parse(strings.NewReader(rules))
	check(s.t, err)
	s.policy.Store(p)
	s.engine.Reauthorize()
}

func texts(bodies ...string) (messages []core.Message) {
	for _, body := range bodies {
		messages = append(messages, core.Message{Body: []byte(body)})
	}
	return messages
}

func attribute(name, value string) core.Attribute {
	return core.Attribute{Name: name, Type: "String", Value: []byte(value)}
}

func pathAttribute(path string) core.Attribute {
	return core.Attribute{Kind: core.AttributeSystem, Name: message.PathAttribute, Value: []byte(path)}
}

// send publishes to a queue, or to a topic if the name contains a slash.
func (s *site) send(name string, messages ...core.Message) {
	s.t.Helper()
	var err error
	if strings.Contains(name, "/") {
		_, err = s.client.PublishTopic(s.t.Context(), core.TopicPublish{Topic: name, Messages: messages}, nil)
	} else {
		_, err = s.client.Publish(s.t.Context(), name, messages, nil)
	}
	check(s.t, err)
}

// peek returns a queue's messages. A missing queue has none.
func (s *site) peek(queue string) (all []core.Peeked) {
	s.t.Helper()
	for after := (core.PeekPos{}); ; {
		page, next, err := s.client.Peek(s.t.Context(), queue, after, 100)
		if errors.Is(err, core.ErrNoQueue) {
			return nil
		}
		check(s.t, err)
		all, after = append(all, page...), next
		if len(page) == 0 || next == (core.PeekPos{}) {
			return all
		}
	}
}

// holds waits until a queue has exactly n messages, and returns them.
func (s *site) holds(queue string, n int) (all []core.Peeked) {
	s.t.Helper()
	s.await(fmt.Sprintf("%d messages in %s", n, queue), func() bool { all = s.peek(queue); return len(all) == n })
	return all
}

// expect waits until a queue has as many messages as there are bodies, and compares them in order.
func (s *site) expect(queue string, bodies ...string) []core.Peeked {
	s.t.Helper()
	all := s.holds(queue, len(bodies))
	for i, m := range all {
		if string(m.Body) != bodies[i] {
			s.t.Fatalf("site %s: message %d of %s is %.50q, want %.50q", s.name, i, queue, m.Body, bodies[i])
		}
	}
	return all
}

// valueOf returns the value of a message's user attribute.
func valueOf(m *core.Peeked, name string) (value string) {
	m.Attributes(func(a core.Attribute) bool {
		if a.Kind == core.AttributeUser && a.Name == name {
			value = string(a.Value)
		}
		return true
	})
	return value
}

// route is a way for messages to get from one site to another.
type route struct {
	protocol, direction string
	topic               bool
}

func (r route) String() string {
	return r.protocol + "_" + r.direction + map[bool]string{true: "_topic"}[r.topic]
}

// routes returns the routes whose names contain one of the words, or all routes if there is no word.
func routes(words ...string) []route {
	return slices.DeleteFunc([]route{
		{"amqp", "out", false},
		{"amqp", "in", false},
		{"amqp", "out", true},
		{"mqtt", "out", true},
		{"mqtt", "in", true},
		{"sqs", "out", false},
		{"sqs", "in", false},
	}, func(r route) bool {
		return words != nil && !slices.ContainsFunc(words, func(w string) bool { return strings.Contains(r.String(), w) })
	})
}

func queueRoutes() []route { return slices.DeleteFunc(routes(), func(r route) bool { return r.topic }) }

// pair is two sites with a link, over which messages that the source sends to the name "from" reach the target's queue q.
type pair struct {
	route
	local, far     *site // the first has the link
	source, target *site
	settings       bridge.Remote
	from           string
	address        string // of the far site's frontend
}

// newPair returns a pair whose link has not started. The options apply to the target's engine.
func newPair(t *testing.T, r route, tune ...func(*core.Options)) *pair {
	return pairOf(r, newSite(t, "source"), newSite(t, "target", tune...))
}

// pairOf is newPair for existing sites.
func pairOf(r route, source, target *site) *pair {
	p := &pair{route: r, source: source, target: target, from: "q"}
	p.local, p.far = p.source, p.target
	if r.direction == "in" {
		p.local, p.far = p.target, p.source
	}
	link := bridge.Link{Direction: r.direction, Queue: "q"}
	if r.topic {
		p.from, link.Queue, link.Topic = "t/a", "", "t/#"
		p.target.subscribe("q", "t/#")
	} else {
		p.source.declare("q")
		p.target.declare("q")
	}
	p.far.host = plugintest.NewHost(logins{})
	p.address = p.far.listen(r.protocol)
	p.settings = remoteAt(p.far.name, r.protocol, p.address, link)
	return p
}

// bridgeRules authorizes the user of a pair's link as a bridge, and for all queues and topics.
const bridgeRules = "user ann\nbridge\nqueue all *\ntopic all #\n"

// start starts the link, and waits until it takes the messages that the source sends.
func (p *pair) start() {
	p.local.t.Helper()
	p.local.connect(p.settings)
	if p.topic {
		p.source.awaitBindings(1)
	}
}

// waiting returns the source's queue of messages for the link.
func (p *pair) waiting() string {
	if p.topic {
		return p.source.bound()[0]
	}
	return "q"
}

// drained waits until the source has no message left for the link.
func (p *pair) drained() {
	p.local.t.Helper()
	p.local.await("an empty source", func() bool {
		stats, err := p.source.client.Stats(p.source.t.Context(), p.waiting())
		return err == nil && stats.Messages == 0
	})
}

// each runs a parallel subtest for each case.
func each[T any](t *testing.T, cases []T, test func(*testing.T, T)) {
	t.Parallel()
	for _, c := range cases {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			t.Parallel()
			test(t, c)
		})
	}
}

// serve handles the connections to a new listener until the test ends, and returns its address.
func serve(t testing.TB, handle func(net.Conn)) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		for c, err := ln.Accept(); err == nil; c, err = ln.Accept() {
			running.Go(func() {
				defer c.Close()
				defer context.AfterFunc(t.Context(), func() { c.Close() })()
				handle(c)
			})
		}
	})
	t.Cleanup(func() { ln.Close(); running.Wait() })
	return ln.Addr().String()
}

// proxy is the network between two sites.
type proxy struct {
	silent atomic.Bool // discard all data
	down   atomic.Bool // close new connections
	mu     sync.Mutex
	conns  []net.Conn
}

// interpose routes the pair's link through a proxy.
func (p *pair) interpose() *proxy {
	x := new(proxy)
	pipe := func(to, from net.Conn) {
		defer to.Close()
		for b := make([]byte, 32<<10); ; {
			n, err := from.Read(b)
			if err != nil {
				return
			} else if !x.silent.Load() {
				_, _ = to.Write(b[:n])
			}
		}
	}
	address := serve(p.local.t, func(near net.Conn) {
		if x.down.Load() {
			return
		}
		far, err := net.Dial("tcp", p.address)
		if err != nil {
			return
		}
		x.mu.Lock()
		x.conns = append(x.conns, near, far)
		x.mu.Unlock()
		var other sync.WaitGroup
		other.Go(func() { pipe(near, far) })
		pipe(far, near)
		other.Wait()
	})
	p.settings.URLs = remoteAt("", p.protocol, address).URLs
	return x
}

// cut closes all connections, until down is reset.
func (x *proxy) cut() {
	x.down.Store(true)
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, c := range x.conns {
		c.Close()
	}
}

// governAutoCreated gives the site a policy for the queues that are created on first use.
func (s *site) governAutoCreated(q configs.Queue) {
	policies, err := queuesettings.CompilePolicies([]configs.Policy{{Match: ">", ApplyTo: []string{"auto-created"}, Queue: q}}, nil)
	check(s.t, err)
	s.engine.SetPolicies(policies)
}

// filtered returns the address of a proxy that shows the data of both directions to pass, which may change or delay it. If
// pass returns false, the connection ends.
func filtered(t *testing.T, address string, pass func([]byte) bool) string {
	pipe := func(to, from net.Conn) {
		defer to.Close()
		for b := make([]byte, 32<<10); ; {
			n, err := from.Read(b)
			if err != nil || !pass(b[:n]) {
				return
			}
			if _, err := to.Write(b[:n]); err != nil {
				return
			}
		}
	}
	return serve(t, func(near net.Conn) {
		far, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		var other sync.WaitGroup
		other.Go(func() { pipe(near, far) })
		pipe(far, near)
		other.Wait()
	})
}
