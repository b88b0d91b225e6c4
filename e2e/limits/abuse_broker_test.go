package limits

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/goccy/go-yaml"
	"github.com/prometheus/procfs"
	"golang.org/x/crypto/bcrypt"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
)

// The users of the abuse test.
const (
	anonymous = "anonymous" // does not log in
	nobody    = "none"      // can log in, and has no permissions
	reader    = "reader"
	writer    = "writer"
	manager   = "manager" // may do anything, except with the victim's queues and topics
	victim    = "bob"

	abusePassword = "a-password-for-tests"
	abuseACL      = `
user reader
queue read shared-a-*
topic read news/#
topic read sns/news
topic read ActiveMQ/Advisory/#

user writer
queue all a-*
queue read shared-a-*
topic readwrite a/#
topic readwrite sns/a-own
topic read sns/news
topic read news/#
topic read ActiveMQ/Advisory/#

user manager
queue all *
queue deny dsub/*
queue deny b-*
topic readwrite #
topic manage sns/#
topic deny b/#

user bob
queue all b-*
queue all shared-*
topic readwrite b/#
topic readwrite news/#
topic all sns/#
topic read ActiveMQ/Advisory/#
`
	// busyTopic is the topic under news/ that the victim publishes to all the time.
	busyTopic = "x/x/x/x/x/x/x/x/x"
)

// A listener is a port that can be attacked.
type listener struct {
	name                          string
	driver                        driver // zero unless the listener belongs to a frontend
	tls, webSocket, http, cluster bool
}

func listeners() []listener {
	var all []listener
	for _, d := range drivers() {
		all = append(all, listener{name: d.name, driver: d, http: d.http})
		if d.wsPath != "" {
			all = append(all, listener{name: d.name + "_ws", driver: d, webSocket: true, http: true})
		}
	}
	all = append(all, listener{name: "admin", http: true})
	for _, l := range all {
		l.name, l.tls = l.name+"_tls", true
		all = append(all, l)
	}
	return append(all, listener{name: "metrics", http: true},
		listener{name: "gossip", cluster: true}, listener{name: "cluster", cluster: true}, listener{name: "cluster_relay", cluster: true})
}

func listenerNamed(name string) listener {
	all := listeners()
	return all[slices.IndexFunc(all, only(name))]
}

// spareSockets returns the number of connections that an attacker may open. It leaves file descriptors for the victim,
// both in the test and in the broker, which inherits the limit.
func spareSockets() int {
	self, _ := procfs.Self()
	limits, _ := self.Limits()
	return int(min(limits.OpenFiles, 50_000) * 9 / 10)
}

// A setup is an addition to the broker's configuration that only some attacks need.
type setup int

const (
	withPlugins setup = iota + 1 // advisories, and a schema for the queues a-checked and b-checked
	withCluster
	withFewFiles // a limit of 1,024 file descriptors
	withDownLink // an outgoing link for the topics +/linked, with a limited queue and no remote
)

// An installation is the directory that "broker init" has written, with the users of the abuse test.
type installation string

func install(tb testing.TB) installation {
	if runtime.GOOS != "linux" {
		tb.Skip("the test needs /proc and several loopback addresses")
	}
	dir := tb.TempDir()
	if out, err := exec.Command(os.Getenv(harness.BrokerVariable), "init", dir).CombinedOutput(); err != nil {
		tb.Fatalf("broker init: %v\n%s", err, out)
	}
	hash, err := bcrypt.GenerateFromPassword([]byte(abusePassword), bcrypt.MinCost)
	must(tb, err)
	users := strings.Join([]string{nobody, reader, writer, manager, victim, ""}, ":"+string(hash)+"\n")
	for name, content := range map[string]string{"users": users, "acl": abuseACL, "schema": `{"uniqueItems":true}`} {
		must(tb, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	return installation(dir)
}

func must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

type brokerOptions struct {
	memory int // node.memory_limit in MiB
	quotas bool
	setup  setup

	maxMessageSize string        // empty for the default
	idleTimeout    time.Duration // 0 for none
}

// configure writes a configuration file into dir, and returns its path.
func (in installation) configure(tb testing.TB, dir string, o brokerOptions) string {
	type object = map[string]any
	var config object
	text, err := os.ReadFile(filepath.Join(string(in), "broker.yaml"))
	must(tb, err)
	text = []byte(strings.ReplaceAll(string(text), "$CONFIG_DIR", string(in)))
	must(tb, yaml.Unmarshal(text, &config))
	if o.quotas {
		config["quotas"] = object{"connections": 20000, "queues": 1000, "subscriptions": 1000000, "retained_size": "256MiB"}
		config["max_connections_per_address"] = 5000
	}
	if o.maxMessageSize != "" {
		config["max_message_size"] = o.maxMessageSize
	}
	var keys []object
	for _, user := range []string{nobody, reader, writer, manager, victim} {
		keys = append(keys, object{"id": user, "secret": abusePassword})
	}
	config["sqs"].(object)["access_keys"] = keys
	config["admin"].(object)["tokens"] = []object{{"name": "admin", "secret": abusePassword, "role": "admin"}}
	// The attacker sends no keep-alives, and only AMQP does not let a client decline them. With an idle timeout, a slow
	// attack would lose its old connections as fast as it opens new ones, and never reach a limit.
	config["idle_timeout"] = o.idleTimeout.String()
	queues := object{}
	for _, name := range []string{"a-q", "a-checked", "b-q", "b-checked", "shared-a-q", "shared-a-empty", "shared-b-q", "shared-b-empty"} {
		queues[name] = object{}
	}
	for _, d := range drivers() {
		queues["b-"+d.name] = object{}
	}
	config["queues"], config["sns"] = queues, snsConfig()
	switch o.setup {
	case withPlugins:
		config["advisory"] = object{"enabled": true}
		config["jsonschema"] = object{"rules": []object{{"queue": "*-checked", "schema_file": filepath.Join(string(in), "schema")}}}
	case withDownLink:
		links := []object{{"name": "out", "direction": "out", "topic": "+/linked"}}
		config["bridge"] = object{"site": "here", "remotes": []object{{"name": "down", "urls": []string{"mqtt://127.0.0.1:1"}, "links": links}}}
		config["policies"] = []object{{"match": "bridge.down.out", "max_messages": 400}}
	case withCluster:
		config["cluster"] = object{"secret": abusePassword, "log_size": "256MiB"}
	}
	text, err = yaml.Marshal(config)
	must(tb, err)
	path := filepath.Join(dir, "broker.yaml")
	must(tb, os.WriteFile(path, text, 0o600))
	return path
}

// A target is a running broker, or a cluster of which one node is attacked.
type target struct {
	*harness.Node
	brokerOptions
	dir    string
	others []*harness.Node
	admin  *http.Client
}

// start starts a broker, which runs until stop is called or tb ends.
func (in installation) start(tb testing.TB, o brokerOptions) *target {
	return in.startIn(tb, tb.TempDir(), o)
}

// startIn is like start, but keeps the data in dir, which a previous broker may have used.
func (in installation) startIn(tb testing.TB, dir string, o brokerOptions) *target {
	b := &target{brokerOptions: o, dir: dir, admin: &http.Client{Timeout: hangTimeout, Transport: new(http.Transport)}}
	config := in.configure(tb, b.dir, o)
	spawn := func(name string, args ...string) *harness.Node {
		_ = os.Remove(filepath.Join(b.dir, name+".json"))
		command := []string{
			os.Getenv(harness.BrokerVariable), "serve", "--config", config, "--memory-limit", fmt.Sprint(o.memory, "MiB"),
			"--data", filepath.Join(b.dir, name), "--ports-file", filepath.Join(b.dir, name+".json"), "--log-level", "warn",
		}
		if o.setup == withFewFiles {
			command = append([]string{"sh", "-c", `ulimit -n 1024 && exec "$0" "$@"`}, command...)
		}
		for _, l := range listeners() {
			if !l.cluster {
				command = append(command, listenFlag(l), "127.0.0.1:0")
			}
		}
		return harness.SpawnCommand(tb, append(command, args...))
	}
	peers := map[string]string{}
	if o.setup == withCluster {
		free := clustertest.FreeAddresses(tb, 9)
		node := func(i int, name string, args ...string) *harness.Node {
			return spawn(name, append(args, "--node", name, "--join", strings.Join(free[:3], ","),
				"--gossip-listen", free[i], "--cluster-listen", free[3+i], "--cluster-relay-listen", free[6+i])...)
		}
		b.Node, b.others = node(0, "a"), []*harness.Node{node(1, "b"), node(2, "c", "--witness")}
		peers = map[string]string{"gossip": free[0], "cluster": free[3], "cluster_relay": free[6]}
	} else {
		b.Node = spawn("a")
	}
	b.AwaitListeners(filepath.Join(b.dir, "a.json"))
	maps.Copy(b.Listeners, peers)
	for name := range b.Listeners {
		if !slices.ContainsFunc(listeners(), only(name)) {
			tb.Fatalf("the abuse test does not know the listener %s", name)
		}
	}
	must(tb, harness.Eventually(harness.StartTimeout, func() (bool, error) {
		_, err := b.get("/readyz")
		return err == nil, nil
	}))
	return b
}

func listenFlag(l listener) string { return "--" + strings.ReplaceAll(l.name, "_", "-") + "-listen" }

func (b *target) stop() {
	for _, n := range append(b.others, b.Node) {
		n.Kill()
	}
	b.admin.CloseIdleConnections()
	_ = os.RemoveAll(b.dir)
}

// get makes a request to the admin API.
func (b *target) get(path string) ([]byte, error) {
	req, err := http.NewRequest(http.MethodGet, "http://"+b.Admin+path, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+abusePassword)
	req.Header.Set("Accept-Encoding", "identity")
	res, err := b.admin.Do(req)
	if err != nil {
		return nil, err
	}
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	if err == nil && res.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", path, res.Status, body)
	}
	return body, err
}

// metrics returns the value of each series, and the sum of each metric's series. The names have no "broker_" prefix.
func (b *target) metrics() (map[string]float64, error) {
	body, err := b.get("/metrics")
	values := map[string]float64{}
	for lines := bufio.NewScanner(strings.NewReader(string(body))); lines.Scan(); {
		if line, ok := strings.CutPrefix(lines.Text(), "broker_"); ok {
			series := line[:strings.LastIndexByte(line, ' ')]
			values[series], _ = strconv.ParseFloat(line[len(series)+1:], 64)
			if name, _, labeled := strings.Cut(series, "{"); labeled {
				values[name] += values[series]
			}
		}
	}
	return values, err
}

// queues returns the number of messages in each queue that is not the victim's, including internal queues. It returns
// at most 1,000 queues.
func (b *target) queues() (map[string]int, error) {
	body, err := b.get("/api/v1/queues?internal=true&limit=1000")
	if err != nil {
		return nil, err
	}
	var page struct {
		Queues []struct {
			Name  string
			Stats struct{ Messages int }
		}
	}
	err = json.Unmarshal(body, &page)
	counts := map[string]int{}
	for _, q := range page.Queues {
		if !strings.Contains(q.Name, "b-") && !strings.HasPrefix(q.Name, "shared-") {
			counts[q.Name] = q.Stats.Messages
		}
	}
	return counts, err
}
