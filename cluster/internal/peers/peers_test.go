package peers

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/cluster/natsserver"
	"github.com/leasemq/broker/core/change"
)

func discardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func testContext(t *testing.T) context.Context { return within(t, time.Minute) }

// testCluster is the meshes of the nodes n0, n1 and n2. Tests run other nodes on the server of n0; see aliases.
type testCluster struct {
	t      *testing.T
	meshes []*Mesh
	conns  []*nats.Conn // each node's connection to its own server
	peers  *Peers       // client of n0
}

var aliases = []string{"n9", "broker-1..example.com"}

// startMesh starts a mesh that accepts connections at the returned address.
func startMesh(t *testing.T, name string) (*Mesh, string) {
	m, err := StartMesh(name, natsserver.Start, func(ctx context.Context, _, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	})
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var serving sync.WaitGroup
	serving.Go(func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			serving.Go(func() { m.Serve(conn) })
		}
	})
	t.Cleanup(func() {
		_ = ln.Close()
		m.Close()
		serving.Wait()
	})
	return m, ln.Addr().String()
}

func newTestCluster(t *testing.T) *testCluster {
	w := &testCluster{t: t}
	addresses := map[string]string{}
	for _, name := range []string{"n0", "n1", "n2"} {
		m, address := startMesh(t, name)
		addresses[name] = address
		w.meshes = append(w.meshes, m)
		w.conns = append(w.conns, m.Local())
	}
	for _, alias := range aliases {
		addresses[alias] = addresses["n0"]
	}
	for _, m := range w.meshes {
		m.SetNodes(addresses)
		eventually(t, "the nodes are connected", func() bool { return len(m.Conns()) == len(addresses) })
	}
	w.peers = w.client(0, ClientOptions{})
	return w
}

func TestMeshFollowsANodeToAnotherAddress(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.serve(1, Options{Status: func() Status { return Status{Role: RoleStandby, Version: "old"} }})
	moved, address := startMesh(t, "n1")
	status := func() Status { return Status{Role: RoleStandby, Version: "new"} }
	s, err := Serve(moved.Local(), Options{Cluster: "test", Node: "n1", Status: status})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	w.meshes[0].SetNodes(map[string]string{"n1": address})
	eventually(t, "the node responds at its new address", func() bool {
		s, _ := w.peers.Status(testContext(t), "n1")
		return s.Version == "new" && len(w.meshes[0].Conns()) == 2
	})
}

func (w *testCluster) client(i int, o ClientOptions) *Peers {
	w.t.Helper()
	o.Cluster, o.Conns = "test", w.meshes[i].Conns
	p, err := New(w.conns[i], o)
	if err != nil {
		w.t.Fatal(err)
	}
	return p
}

// serve starts a Server as node i and waits until the first node can reach it.
func (w *testCluster) serve(i int, o Options) *Server {
	w.t.Helper()
	o.Cluster, o.Node, o.Logger = "test", fmt.Sprint("n", i), discardLogger()
	if o.Status == nil {
		o.Status = func() Status { return Status{Role: RoleStandby, Applied: uint64(i)} }
	}
	s, err := Serve(w.conns[i], o)
	if err != nil {
		w.t.Fatal(err)
	}
	w.t.Cleanup(func() {
		if err := s.Close(); err != nil {
			w.t.Error(err)
		}
	})
	for range 500 {
		if _, err = w.peers.Status(testContext(w.t), o.Node); err == nil {
			return s
		}
		if !errors.Is(err, ErrNoNode) {
			return s // an error response also proves that the server is reachable
		}
		time.Sleep(10 * time.Millisecond) // wait for the subscription to propagate
	}
	w.t.Fatal(err)
	return nil
}

// gatedConn is a connection to a NATS server that delivers nothing while its gate is locked.
type gatedConn struct {
	net.Conn
	gate sync.Mutex
}

func (c *gatedConn) InProcessConn() (net.Conn, error) { return c, nil }

func (c *gatedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.gate.Lock()
	defer c.gate.Unlock()
	return n, err
}

func TestServeSurvivesStalledConnection(t *testing.T) {
	t.Parallel()
	mesh, _ := startMesh(t, "n0")
	pipe, err := mesh.server.InProcessConn()
	if err != nil {
		t.Fatal(err)
	}
	conn := &gatedConn{Conn: pipe}
	nc, err := nats.Connect("", nats.InProcessServer(conn))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(nc.Close)
	conn.gate.Lock()
	s, err := Serve(nc, Options{Cluster: "test", Node: "n0", Logger: discardLogger(), Status: func() Status { return Status{Role: RoleStandby} }})
	conn.gate.Unlock()
	if err != nil {
		t.Fatalf("Serve failed on a stalled connection: %v", err)
	}
	defer s.Close()
	client, err := New(nc, ClientOptions{Cluster: "test", Conns: func() map[string]*nats.Conn { return map[string]*nats.Conn{"n0": nc} }})
	if err == nil {
		_, err = client.Status(testContext(t), "n0")
	}
	if err != nil {
		t.Errorf("request after the stall: %v", err)
	}
}

func names(all []Status) (out []string) {
	for _, s := range all {
		out = append(out, s.Node)
	}
	return out
}

func TestStatusOfAll(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	want := Status{
		Role: RolePrimary, Durable: 3, Version: "1.2", Relay: "n0:7000", Clients: map[string]string{"sqs": "http://n0:9324"},
		Degraded: "disk is slow",
	}
	want.SetApplied(change.LogPosition{Generation: 2, Epoch: 4, Seq: 8, Hash: [16]byte{1, 2}})
	if all, err := w.peers.All(testContext(t)); err != nil || len(all) != 0 {
		t.Errorf("Peers.All in an empty cluster = %v, %v, want an empty list", all, err)
	}
	if _, err := w.peers.Status(testContext(t), "n0"); !errors.Is(err, ErrNoNode) {
		t.Errorf("Status of a missing node returned %v, want ErrNoNode", err)
	}
	w.serve(0, Options{Status: func() Status { return want }})
	w.serve(1, Options{})
	last := w.serve(2, Options{})
	everyone := func() []string { return []string{"n0", "n1", "n2"} }
	all, err := w.client(0, ClientOptions{Nodes: everyone, Wait: time.Hour}).All(testContext(t))
	if err != nil || fmt.Sprint(names(all)) != "[n0 n1 n2]" {
		t.Fatalf("All = %v, %v, want [n0 n1 n2]", names(all), err)
	}
	want.Node, want.Features = "n0", Features()
	if !reflect.DeepEqual(all[0], want) {
		t.Errorf("status %+v, want %+v", all[0], want)
	}
	if got, err := w.peers.Status(testContext(t), "n0"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("status %+v, %v, want %+v", got, err, want)
	}
	if at := all[0].Position(); at != (change.LogPosition{Generation: 2, Epoch: 4, Seq: 8, Hash: [16]byte{1, 2}}) {
		t.Errorf("Position = %+v, want the position that the node reported", at)
	}
	// If an expected node does not respond, Peers.All returns the statuses of the others.
	waiting := w.client(0, ClientOptions{Nodes: everyone, Wait: 3 * time.Second})
	if err := last.Close(); err != nil {
		t.Fatal(err)
	}
	if all, err := waiting.All(testContext(t)); err != nil || fmt.Sprint(names(all)) != "[n0 n1]" {
		t.Errorf("with n2 not responding, Peers.All = %v, %v, want [n0 n1]", names(all), err)
	}
	// Peers.All returns as soon as every expected node has responded.
	exact := w.client(0, ClientOptions{Nodes: func() []string { return []string{"n0", "n1"} }, Wait: time.Hour})
	if all, err := exact.All(testContext(t)); err != nil || fmt.Sprint(names(all)) != "[n0 n1]" {
		t.Errorf("when waiting for n0 and n1, Peers.All = %v, %v, want [n0 n1]", names(all), err)
	}
	// If the client has no list of expected nodes, Peers.All waits for the connected ones.
	quick := w.client(0, ClientOptions{Wait: time.Hour})
	ctx := testContext(t)
	if all, err := quick.All(ctx); err != nil || ctx.Err() != nil || fmt.Sprint(names(all)) != "[n0 n1]" {
		t.Errorf("with no list of expected nodes, Peers.All = %v, %v, want [n0 n1] before the deadline", names(all), err)
	}
}

func TestHandoverByAnotherNode(t *testing.T) {
	w := newTestCluster(t)
	asked := make(chan string, 10)
	w.serve(1, Options{Handover: func(_ context.Context, node string) error {
		asked <- node
		if node == "n9" {
			return fmt.Errorf("hand over: %w\nnow", change.ErrNotPrimary)
		}
		return nil
	}})
	w.serve(2, Options{})
	for _, c := range []struct {
		node, to string
		want     error
	}{
		{"n1", "n2", nil},
		{"n1", "", nil},
		{"n1", "n9", change.ErrNotPrimary},
		{"n1", "no node", change.ErrInvalidArgument},
		{"n2", "n1", errors.ErrUnsupported},
		{"n7", "n1", ErrNoNode},
		{"no node", "n1", change.ErrInvalidArgument},
		{"n1.>", "", change.ErrInvalidArgument},
		{"", "", change.ErrInvalidArgument},
	} {
		if err := w.peers.Handover(testContext(t), c.node, c.to); !errors.Is(err, c.want) || (err == nil) != (c.want == nil) {
			t.Errorf("hand over from %q to %q: %v, want %v", c.node, c.to, err, c.want)
		}
	}
	for _, want := range []string{"n2", "", "n9"} {
		if to := <-asked; to != want {
			t.Errorf("the Handover callback was called with successor %q, want %q", to, want)
		}
	}
}

// A server runs one handover at a time and rejects a second with ErrBusy. A panic in the handler becomes an error
// response, and Close cancels a running handler.
func TestHandlersAreBounded(t *testing.T) {
	w := newTestCluster(t)
	entered, leave := make(chan struct{}), make(chan struct{})
	s := w.serve(1, Options{
		Handover: func(ctx context.Context, _ string) error {
			entered <- struct{}{}
			select {
			case <-leave:
				panic("a bug")
			case <-ctx.Done():
				return ctx.Err()
			}
		},
	})
	first := make(chan error, 1)
	go func() { first <- w.peers.Handover(testContext(t), "n1", "") }()
	<-entered
	if err := w.peers.Handover(testContext(t), "n1", ""); !errors.Is(err, ErrBusy) {
		t.Errorf("concurrent handover: got %v, want ErrBusy", err)
	}
	if _, err := w.peers.Status(testContext(t), "n1"); err != nil {
		t.Errorf("status during a handover: %v", err)
	}
	leave <- struct{}{}
	if err := <-first; !errors.Is(err, errInternal) {
		t.Errorf("panicking handler: got %v, want errInternal", err)
	}
	// Close cancels running requests.
	go func() { first <- w.peers.Handover(testContext(t), "n1", "") }()
	<-entered
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	if err := <-first; err == nil {
		t.Error("handover succeeded after Close")
	}
}

// When the caller's deadline passes, the handler's context on the remote node is canceled too.
func TestHandoverHonorsCallerDeadline(t *testing.T) {
	w := newTestCluster(t)
	ended := make(chan struct{})
	w.serve(1, Options{Handover: func(ctx context.Context, _ string) error {
		<-ctx.Done()
		close(ended)
		return ctx.Err()
	}})
	if err := w.peers.Handover(within(t, 200*time.Millisecond), "n1", ""); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("Handover returned %v, want DeadlineExceeded", err)
	}
	<-ended
}

// Each invalid request must get an error response of the right kind.
func TestInvalidRequestsGetErrors(t *testing.T) {
	w := newTestCluster(t)
	w.serve(1, Options{})
	for _, c := range []struct{ data, want string }{
		{"", "request"},
		{"garbage", "request"},
		{"[]", "request"},
		{`{"op":7}`, "request"},
		{`{"op":"reboot"}`, "request"},
		{`{"op":"status","at":-1}`, "request"},
		{`{"op":"status","x":"` + strings.Repeat("y", maxRequestBytes) + `"}`, "request"},
		{`{"op":"digest"}`, "unsupported"},
		{`{"op":"checkpoint"}`, "unsupported"},
		{`{"op":"files","checkpoint":"x"}`, "gone"},
		{`{"op":"chunk"}`, "gone"},
		{`{"op":"sum"}`, "gone"},
		{`{"op":"release"}`, "gone"},
		{`{"op":"status","later":{"a":[1]},"wait_ms":-5}`, ""},
	} {
		m, err := w.conns[1].RequestWithContext(testContext(t), "lease.peer.test.node.n1", []byte(c.data))
		if err != nil {
			t.Fatalf("send request %.100s: %v", c.data, err)
		}
		if kind, _, _ := strings.Cut(m.Header.Get(headerError), " "); kind != c.want {
			t.Errorf("%.100s: error header %q, want %q", c.data, m.Header.Get(headerError), c.want)
		}
	}
}

// The client must reject the malformed responses that a fake node sends.
func TestInvalidResponsesAreRejected(t *testing.T) {
	t.Parallel()
	w := newTestCluster(t)
	w.serve(1, Options{})
	var data, header atomic.Value
	say := func(d, h string) {
		data.Store(d)
		header.Store(h)
	}
	lie := func(m *nats.Msg) {
		a := nats.NewMsg(m.Reply)
		a.Data = []byte(data.Load().(string))
		if h := header.Load().(string); h != "" {
			a.Header.Set(headerError, h)
		}
		_ = m.RespondMsg(a)
	}
	say("", "")
	if _, err := w.conns[0].Subscribe("lease.peer.test.node.n9", lie); err != nil {
		t.Fatal(err)
	}
	if err := w.conns[0].Flush(); err != nil {
		t.Fatal(err)
	}
	good, err := json.Marshal(Status{Node: "n9", Role: RoleStandby})
	if err != nil {
		t.Fatal(err)
	}
	with := func(field string) string { return strings.Replace(string(good), `"node"`, field+`,"node"`, 1) }
	for _, data := range []string{
		"", "garbage", `{"node":"n 9","role":"standby"}`, `{"node":"n9"}`, with(`"hash":"xyz"`)[:20],
		`{"node":"n9","role":"standby","hash":"12"}`, `{"node":"n9","role":"stand by"}`,
		`{"node":"n9","role":"standby","durable":5,"applied":4}`, `{"node":"n9","role":"standby","version":"\u001b[31m"}`,
		`{"node":"n9","role":"standby","clients":{"a b":"c"}}`, `{"node":"n9","role":"standby","relay":"no port"}`,
		with(`"x":"` + strings.Repeat("y", maxStatusBytes) + `"`), strings.Repeat("[", 20000),
	} {
		say(data, "")
		if _, err := w.peers.Status(testContext(t), "n9"); !errors.Is(err, ErrMalformed) {
			t.Errorf("Status with response %.60q returned %v, want ErrMalformed", data, err)
		}
		all, err := w.peers.All(testContext(t))
		if !errors.Is(err, ErrMalformed) || fmt.Sprint(names(all)) != "[n1]" {
			t.Errorf("when a node responds with %.60q, Peers.All = %v, %v, want [n1] and ErrMalformed", data, names(all), err)
		}
	}
	say(`{"node":"n8","role":"standby"}`, "")
	if _, err := w.peers.Status(testContext(t), "n9"); !errors.Is(err, ErrMalformed) {
		t.Errorf("Status with the wrong node name in the response returned %v, want ErrMalformed", err)
	}
	say(with(`"later":{"a":[1]}`), "")
	if _, err := w.peers.Status(testContext(t), "n9"); err != nil {
		t.Errorf("status with an unknown field: %v", err)
	}
	for header, want := range map[string]error{"busy x": ErrBusy, "surprise x": errInternal, "": ErrMalformed, "busy \x1b[0m": ErrMalformed} {
		say("", header)
		if _, err := w.peers.Status(testContext(t), "n9"); !errors.Is(err, want) {
			t.Errorf("for a response with error header %q, Status returned %v, want %v", header, err, want)
		}
	}
	for _, data := range []string{
		"{}", "garbage", `{"at":{"hash":"` + strings.Repeat("0", 32) + `"},"sum":"12"}`, `{"at":{"hash":"1"},"sum":"` + strings.Repeat("0", 64) + `"}`,
	} {
		say(data, "")
		if _, err := w.peers.Digest(testContext(t), "n9", 0, 0); !errors.Is(err, ErrMalformed) {
			t.Errorf("Digest with response %q returned %v, want ErrMalformed", data, err)
		}
	}
}

// If a node's own status is invalid, the node must respond with an error instead of sending that status to its peers.
func TestOwnStatusIsChecked(t *testing.T) {
	w := newTestCluster(t)
	for i, s := range []Status{{}, {Role: RoleStandby, Hash: "12"}, {Role: RoleStandby, Relay: "nowhere"}} {
		server := w.serve(1, Options{Status: func() Status { return s }})
		if _, err := w.peers.Status(testContext(t), "n1"); !errors.Is(err, errInternal) {
			t.Errorf("case %d: requesting an invalid status returned %v, want errInternal", i, err)
		}
		if err := server.Close(); err != nil {
			t.Error(err)
		}
	}
	text := w.serve(1, Options{Status: func() Status {
		return Status{Role: RoleStandby, Degraded: "disk\n\xff\x1b[31m" + strings.Repeat("é", maxDegradedBytes)}
	}})
	got, err := w.peers.Status(testContext(t), "n1")
	if err != nil || !strings.HasPrefix(got.Degraded, "disk ? [31mé") || len(got.Degraded) < maxDegradedBytes-4 {
		t.Errorf("unprintable text was not sanitized: %.30q, %v", got.Degraded, err)
	}
	if err := text.Close(); err != nil {
		t.Error(err)
	}
	panics := w.serve(2, Options{Status: func() Status { panic("a bug") }})
	if _, err := w.peers.Status(testContext(t), "n2"); !errors.Is(err, errInternal) {
		t.Errorf("Status with a panicking handler returned %v, want errInternal", err)
	}
	_ = panics
}

func TestOptionsAreChecked(t *testing.T) {
	w := newTestCluster(t)
	status := func() Status { return Status{} }
	for name, o := range map[string]Options{
		"no cluster":               {Node: "n", Status: status},
		"bad cluster":              {Cluster: "a.b", Node: "n", Status: status},
		"no node":                  {Cluster: "c", Status: status},
		"wildcard in node name":    {Cluster: "c", Node: "n.*", Status: status},
		"equals sign in node name": {Cluster: "c", Node: "n=m", Status: status},
		"long node":                {Cluster: "c", Node: strings.Repeat("n", maxNodeBytes+1), Status: status},
		"no status":                {Cluster: "c", Node: "n"},
		"no folder":                {Cluster: "c", Node: "n", Status: status, Checkpoint: func(string) (change.LogPosition, error) { return change.LogPosition{}, nil }},
		"negative times":           {Cluster: "c", Node: "n", Status: status, IdleTimeout: -1},
	} {
		if s, err := Serve(w.conns[0], o); err == nil {
			t.Errorf("%s: invalid options were accepted", name)
			_ = s.Close()
		}
	}
	for _, o := range []ClientOptions{{}, {Cluster: "a b"}, {Cluster: "a", Wait: -1}} {
		if _, err := New(w.conns[0], o); err == nil {
			t.Errorf("%+v: invalid options were accepted", o)
		}
	}
	s, err := Serve(w.conns[0], Options{Cluster: "test", Node: "broker-1..example.com", Status: func() Status { return Status{Role: RoleStandby} }})
	if err != nil {
		t.Fatal(err)
	}
	if got, err := w.peers.Status(testContext(t), "broker-1..example.com"); err != nil || got.Node != "broker-1..example.com" {
		t.Errorf("Status of a node with dots in its name returned node %v, error %v; want broker-1..example.com", got.Node, err)
	}
	if err := s.Close(); err != nil {
		t.Error(err)
	}
	w.conns[1].Close()
	if _, err := Serve(w.conns[1], Options{Cluster: "c", Node: "n", Status: status}); err == nil {
		t.Error("Serve succeeded without a connection")
	}
}

func FuzzMessages(f *testing.F) {
	f.Add([]byte(`{"op":"status","at":3}`))
	f.Add([]byte(`{"node":"n9","role":"standby","clients":{"a":"b"}}`))
	f.Add([]byte(`{"id":"x","at":{"hash":"00000000000000000000000000000000"},"files":1,"bytes":2}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := decodeRequest(b); err == nil && (r.wait() <= 0 || r.wait() > maxWait) {
			t.Errorf("decoded request timeout %v is out of range", r.wait())
		}
		if s, err := decodeStatus(b); err == nil {
			again, err := json.Marshal(&s)
			if err != nil {
				t.Fatal(err)
			}
			back, err := decodeStatus(again)
			if err != nil || len(again) <= maxStatusBytes && len(back.Clients) != len(s.Clients) {
				t.Errorf("status %s did not survive a round trip: %v", again, err)
			}
		}
		var d Digest
		_ = d.decode(b)
		m := nats.NewMsg("")
		m.Header.Set(headerError, string(b))
		if _, err := decodeResponse(m); err == nil && len(b) > 0 {
			t.Errorf("error header %q was decoded as success", b)
		}
	})
}
