package demo

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/leasemq/broker"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/plugins"
)

func TestDemoReusesFreePorts(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ports.json")
	// Prepare the arguments once. Between two calls the ports are free, and another process could take one.
	nodes, listeners := demoNodes(1, minDemoBrokers), standardListeners(t)
	first, err := demoPorts(file, nodes, listeners)
	if err != nil {
		t.Fatal(err)
	}
	seen := map[int]bool{}
	for node, ports := range first {
		if want := map[string]int{"a": 10, "b": 10, "w": 3}[node]; len(ports) != want {
			t.Errorf("node %s has %d ports, want %d", node, len(ports), want)
		}
		for name, port := range ports {
			if port < minDemoPort || port >= maxDemoPort || seen[port] {
				t.Errorf("port %d (%s on node %s) is out of range or assigned twice", port, name, node)
			}
			seen[port] = true
		}
	}
	again, err := demoPorts(file, nodes, listeners)
	if err != nil {
		t.Fatal(err)
	}
	if !reflect.DeepEqual(again, first) {
		t.Errorf("the second run chose ports %v, want those of the first run: %v", again, first)
	}
	// Occupy one TCP port and one UDP port.
	ln, err := net.Listen("tcp", loopbackAt(first["a"]["sqs"]))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	packets, err := net.ListenPacket("udp", loopbackAt(first["b"]["gossip"]))
	if err != nil {
		t.Fatal(err)
	}
	defer packets.Close()
	third, err := demoPorts(file, nodes, listeners)
	if err != nil {
		t.Fatal(err)
	}
	if third["a"]["sqs"] == first["a"]["sqs"] || third["b"]["gossip"] == first["b"]["gossip"] {
		t.Error("a port in use was assigned")
	}
	third["a"]["sqs"], third["b"]["gossip"] = first["a"]["sqs"], first["b"]["gossip"]
	if !reflect.DeepEqual(third, first) {
		t.Errorf("unaffected ports changed: got %v, want %v", third, first)
	}
}

// A new port for node a must not displace a saved port of node b, which is assigned later. With this many listeners, a
// purely random choice would do so in nearly every run.
func TestDemoDoesNotReassignSavedPorts(t *testing.T) {
	const count = 300
	file, saved := filepath.Join(t.TempDir(), "ports.json"), map[string]int{}
	var listeners []demoListener
	for i := range count {
		l := demoListener{flag: strconv.Itoa(i), plugin: "p"}
		listeners, saved[l.key()] = append(listeners, l), minDemoPort+i
	}
	if err := serve.WritePorts(file, map[string]map[string]int{"b": saved}); err != nil {
		t.Fatal(err)
	}
	ports, err := demoPorts(file, demoNodes(1, minDemoBrokers), listeners)
	if err != nil {
		t.Fatal(err)
	}
	for _, port := range ports["a"] {
		if port < minDemoPort+count {
			t.Errorf("node a got port %d, which was saved for node b", port)
		}
	}
}

func TestDemoRejectsCorruptPortsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ports.json")
	if err := os.WriteFile(file, []byte("{"), 0o644); err != nil {
		t.Fatal(err)
	}
	if _, err := demoPorts(file, demoNodes(1, minDemoBrokers), standardListeners(t)); err == nil {
		t.Error("invalid JSON was accepted")
	}
}

func TestDemoSecretIsReused(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	if err := makeDemoSecret(file); err != nil {
		t.Fatal(err)
	}
	first, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 || len(bytes.TrimSpace(first)) != 64 {
		t.Errorf("the secret file has mode %v and %d bytes (error: %v), want mode 0600 and a 64-character secret", info.Mode(), len(first), err)
	}
	if err := makeDemoSecret(file); err != nil {
		t.Fatal(err)
	}
	if again, _ := os.ReadFile(file); !bytes.Equal(again, first) {
		t.Error("the secret was regenerated")
	}
}

func TestLastLinesOfALog(t *testing.T) {
	file := filepath.Join(t.TempDir(), "log")
	text := strings.Repeat("x", maxLastBytes) + "\n" + strings.Repeat("line\n", maxLastLines-1) + "last\n\n"
	if err := os.WriteFile(file, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	got := lastLines(file)
	if len(got) != maxLastLines || got[0] != "line" || got[maxLastLines-1] != "last" {
		t.Errorf("lastLines = %q, want the final maxLastLines lines of the log", got)
	}
	if got := lastLines(filepath.Join(t.TempDir(), "none")); len(got) != 1 || !strings.Contains(got[0], "no such file") {
		t.Errorf("lastLines of a missing file = %q, want one line with the error", got)
	}
}

// startShell runs a shell script and waits until it prints "up".
func startShell(t *testing.T, script string) *demoChild {
	t.Helper()
	sh, err := exec.LookPath("sh")
	if err != nil {
		t.Skip("there is no shell")
	}
	log := filepath.Join(t.TempDir(), "log")
	c, err := startDemoChild(sh, []string{"-c", script}, append(os.Environ(), "WORD=up"), log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.cmd.Process.Kill()
		<-c.exited
	})
	for {
		if b, _ := os.ReadFile(log); bytes.HasPrefix(b, []byte("up\n")) {
			return c
		}
		select {
		case <-c.exited:
			t.Fatalf("the script exited before it was ready: %s; output: %q", c.outcome(), lastLines(log))
		default:
		}
	}
}

func TestChildStopsOnSIGTERM(t *testing.T) {
	c := startShell(t, "trap 'echo bye; exit 0' TERM; echo $WORD; while :; do read x </dev/null; done")
	if !c.running() {
		t.Error("the child is not running")
	}
	c.terminate()
	if err := c.await(t.Context()); err != nil || c.running() {
		t.Errorf("after SIGTERM: await = %v, running = %t; want nil and false", err, c.running())
	}
	if got := lastLines(c.log); !reflect.DeepEqual(got, []string{"up", "bye"}) {
		t.Errorf("the child's log is %q, want the lines 'up' and 'bye'", got)
	}
	c.terminate() // terminating a process that has already exited must be harmless
}

func TestChildIgnoringSIGTERMIsKilled(t *testing.T) {
	c := startShell(t, "trap '' TERM; echo $WORD; while :; do read x </dev/null; done")
	c.terminate()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := c.await(ctx); err == nil || !strings.Contains(err.Error(), "was killed") {
		t.Errorf("await = %v, want an error saying that the child was killed", err)
	}
}

func TestChildFailureIsReported(t *testing.T) {
	c := startShell(t, "trap 'exit 3' TERM; echo $WORD; while :; do read x </dev/null; done")
	c.terminate()
	if err := c.await(t.Context()); err == nil || !strings.Contains(err.Error(), "exit status 3") {
		t.Errorf("await = %v, want an error with exit status 3", err)
	}
	var out strings.Builder
	d := &demo{dir: "/data", self: "/bin/broker", out: &out, listeners: standardListeners(t)}
	n := &demoNode{name: "a", child: c, ports: map[string]int{"gossip": 20001, "sqs": 20002}}
	d.nodes = []*demoNode{n}
	d.reportExit(n)
	for _, want := range []string{
		"node a exited: exit status 3; last lines of " + c.log, "\n  up\n",
		"BROKER_CLUSTER_SECRET_FILE=/data/secret /bin/broker serve --node a --data /data/a", "--join 127.0.0.1:20001", "--sqs-listen 127.0.0.1:20002",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the exit report\n%s\ndoes not contain %q", &out, want)
		}
	}
}

func TestDemoAnnouncesAddresses(t *testing.T) {
	var out strings.Builder
	c := startShell(t, "echo $WORD; exec sleep 600")
	file := filepath.Join(t.TempDir(), "ports.json")
	dir := t.TempDir()
	if err := os.Mkdir(filepath.Join(dir, "a1"), 0o755); err != nil { // left by an earlier run with two shards
		t.Fatal(err)
	}
	d := &demo{dir: dir, shards: 1, brokers: 2, out: &out, listeners: standardListeners(t), portsFile: file, nodes: []*demoNode{
		{name: "a", child: c, addrs: map[string]string{"sqs": "h:1", "stomp": "h:2", "mqtt": "h:3", "mqtt_ws": "h:9", "admin": "h:4"}},
		{name: "b", child: c, addrs: map[string]string{"sqs": "h:5", "stomp": "h:6", "mqtt": "h:7", "admin": "h:8"}},
		{name: "w", child: c, witness: true, addrs: map[string]string{"admin": "h:10"}},
	}}
	d.nodes[0].role, d.nodes[1].role, d.nodes[2].role = "standby", "primary", "witness"
	if err := d.announce(); err != nil {
		t.Fatal(err)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	type demoEntry struct {
		Node, Role              string
		PID                     int
		SQS, STOMP, MQTT, Admin string
	}
	var got []demoEntry
	if err := json.Unmarshal(b, &got); err != nil {
		t.Fatal(err)
	}
	pid := c.pid()
	want := []demoEntry{
		{"a", "standby", pid, "h:1", "h:2", "h:3", "h:4"}, {"b", "primary", pid, "h:5", "h:6", "h:7", "h:8"}, {"w", "witness", pid, "", "", "", "h:10"},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("the ports file has %+v, want %+v", got, want)
	}
	if strings.Count(string(b), `"shard":`) != len(want) {
		t.Errorf("the ports file does not give each node's shard: %s", b)
	}
	if strings.Contains(string(b), `"sqs":""`) {
		t.Errorf("the ports file lists disabled listeners: %s", b)
	}
	for _, line := range []string{"pub orders hello --admin h:8\n", "receive orders --count 1 --admin h:4\n", "kill -9 ", "holds 2 shards, but --shards is 1"} {
		if !strings.Contains(out.String(), line) {
			t.Errorf("the demo's output\n%s\ndoes not contain %q", &out, line)
		}
	}
}

func standardListeners(t *testing.T) []demoListener {
	t.Helper()
	listeners, err := demoListeners(broker.Standard(), nil)
	if err != nil {
		t.Fatal(err)
	}
	return listeners
}

// thirdParty is a frontend whose settings omit the optional "address" struct tag.
type thirdParty struct {
	config struct {
		Upstream string `yaml:"upstream"`
		Bind     string `yaml:"bind"`
		Port     uint16 `yaml:"port"`
	}
}

func (*thirdParty) Name() string            { return "acme" }
func (*thirdParty) Init(plugins.Host) error { return nil }
func (p *thirdParty) Config() any           { return &p.config }

func (p *thirdParty) Listeners() []plugins.Listener {
	return []plugins.Listener{
		{Name: "acme", Address: p.config.Bind},
		{Name: "acme_stats", Address: fmt.Sprint(":", p.config.Port)},
	}
}

func (*thirdParty) Serve(context.Context, plugins.Broker, map[string]net.Listener) error { return nil }

// fixedPorts is a frontend without settings.
type fixedPorts struct{ *thirdParty }

func (fixedPorts) Config() any { return nil }

func TestDemoAssignsPortsToThirdPartyFrontends(t *testing.T) {
	p := new(thirdParty)
	p.config.Upstream = ":7000"
	p.config.Bind = ":7000"
	p.config.Port = 7001
	listeners, err := demoListeners([]plugins.Plugin{p}, nil)
	if err != nil {
		t.Fatal(err)
	}
	d := &demo{dir: t.TempDir(), shards: 1, listeners: listeners}
	if err := d.prepare(); err != nil {
		t.Fatal(err)
	}
	want := regexp.MustCompile(`MiB --acme-bind 127.0.0.1:\d{5} --acme-port \d{5} --admin-listen`)
	if got := strings.Join(d.args(d.nodes[0]), " "); !want.MatchString(got) {
		t.Errorf("no match for %s in:\n%s", want, got)
	}
	if _, err := demoListeners([]plugins.Plugin{fixedPorts{p}}, nil); err == nil {
		t.Error("the demo accepted a frontend whose port cannot be changed")
	}
}
