//go:build unix

package workers

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/servers"
)

// Kinds of node that workers connect to. A witness serves no clients.
const (
	standalone = "standalone"
	primary    = "primary"
	standby    = "standby"
	activeMQ   = "ActiveMQ"
	mosquitto  = "Mosquitto"
)

var (
	everyone  = []string{standalone, primary, standby, activeMQ, mosquitto}
	listeners = []string{"stomp", "stomp_ws", "mqtt", "openwire", "amqp", "sqs"}
)

// endpoint is a node that workers connect to.
type endpoint struct {
	kind      string            // as it is when an operation begins
	addresses map[string]string // by listener; they stay the same across restarts
}

func newEndpoint(t *testing.T, kind string, listeners ...string) endpoint {
	e := endpoint{kind: kind, addresses: map[string]string{}}
	for i, address := range clustertest.FreeAddresses(t, len(listeners)) {
		e.addresses[listeners[i]] = address
	}
	return e
}

// standaloneBroker is a LeaseMQ broker with default settings.
type standaloneBroker struct {
	endpoint
	t      *testing.T
	binary string // for the next start
	dir    string
	node   *harness.Node
}

func startStandalone(t *testing.T, binary string) *standaloneBroker {
	b := &standaloneBroker{endpoint: newEndpoint(t, standalone, listeners...), t: t, binary: binary, dir: t.TempDir()}
	b.start()
	t.Cleanup(func() {
		if t.Failed() {
			must(t, os.WriteFile(filepath.Join(t.ArtifactDir(), "broker.log"), []byte(b.node.Log.String()), 0o600))
		}
	})
	return b
}

func (b *standaloneBroker) start() {
	ports := filepath.Join(b.t.TempDir(), "ports.json")
	command := []string{
		b.binary, "serve", "--data", b.dir, "--ports-file", ports,
		"--admin-listen", "127.0.0.1:0", "--mqtt-ws-listen", "127.0.0.1:0",
	}
	for listener, address := range b.addresses {
		command = append(command, "--"+strings.ReplaceAll(listener, "_", "-")+"-listen", address)
	}
	b.node = harness.SpawnCommand(b.t, command)
	b.node.AwaitListeners(ports)
}

func (b *standaloneBroker) restart() {
	stop(b.t, b.node)
	b.start()
}

func stop(t *testing.T, n *harness.Node) {
	if code := n.Stop(); code != 0 {
		t.Errorf("exit code %d after SIGTERM\n%s", code, n.Log)
	}
}

// reload reloads a node's configuration in both ways.
func reload(t *testing.T, n *harness.Node) {
	must(t, n.Cmd.Process.Signal(syscall.SIGHUP))
	harness.CLI(t, n, "reload")
}

// cluster is two LeaseMQ brokers and a witness.
type cluster struct {
	*harness.Shard
	t *testing.T
}

func startCluster(t *testing.T, binary string) cluster {
	c := harness.StartShardsWith(t, 1, func(m *harness.Member) { m.Binary = binary })
	return cluster{Shard: c.Shards[0], t: t}
}

func (c cluster) endpoints() []endpoint {
	return []endpoint{{primary, c.Primary().Listeners}, {standby, c.Standby().Listeners}}
}

func (c cluster) restartPrimary() { c.restart(c.Primary()) }
func (c cluster) restartStandby() { c.restart(c.Standby()) }
func (c cluster) restartWitness() { c.restart(c.Members[2]) }

func (c cluster) restart(m *harness.Member) {
	stop(c.t, m.Node)
	m.Start()
	c.AwaitHealthy()
}

func (c cluster) handOver() {
	former := c.Primary()
	harness.CLI(c.t, former.Node, "cluster", "handover")
	c.Primary(former)
	c.AwaitHealthy()
}

func (c cluster) reload() {
	for _, m := range c.Members {
		reload(c.t, m.Node)
	}
}

// otherBroker is ActiveMQ or Mosquitto, with its messages on disk.
type otherBroker struct {
	endpoint
	t       *testing.T
	command []string
	server  *servers.Server
}

func startActiveMQ(t *testing.T) *otherBroker {
	e := newEndpoint(t, activeMQ, "openwire", "amqp", "stomp", "stomp_ws")
	return startOtherBroker(t, e, javaCommand(t, "workers-activemq", "ActiveMQ.java", t.TempDir(),
		"tcp://"+e.addresses["openwire"],
		"amqp://"+e.addresses["amqp"]+"?transport.transformer=jms", // so that STOMP clients can read the replies
		"stomp://"+e.addresses["stomp"], "ws://"+e.addresses["stomp_ws"]))
}

func startMosquitto(t *testing.T) *otherBroker {
	e := newEndpoint(t, mosquitto, "mqtt")
	host, port, err := net.SplitHostPort(e.addresses["mqtt"])
	must(t, err)
	self, err := user.Current() // Mosquitto would give up root, and then could not write to the directory
	must(t, err)
	dir := t.TempDir()
	file := filepath.Join(dir, "mosquitto.conf")
	config := fmt.Appendf(nil, "listener %s %s\nallow_anonymous true\nuser %s\npersistence true\npersistence_location %s/\n",
		port, host, self.Username, dir)
	must(t, os.WriteFile(file, config, 0o600))
	program := harness.Program(t, "LEASEMQ_MOSQUITTO", filepath.Join("..", "..", ".cache", "mosquitto", "sbin", "mosquitto"))
	return startOtherBroker(t, e, []string{program, "-c", file})
}

func startOtherBroker(t *testing.T, e endpoint, command []string) *otherBroker {
	b := &otherBroker{endpoint: e, t: t, command: command}
	b.start()
	return b
}

func (b *otherBroker) start() {
	cmd := exec.Command(b.command[0], b.command[1:]...)
	server, err := servers.Start(cmd)
	must(b.t, err)
	b.t.Cleanup(server.Kill)
	server.Addresses = b.addresses
	for listener := range b.addresses {
		must(b.t, server.AwaitListener(b.t.Context(), listener))
	}
	b.server = server
}

func (b *otherBroker) restart() {
	_ = b.server.Stop() // a JVM exits with code 143 after SIGTERM
	b.start()
}
