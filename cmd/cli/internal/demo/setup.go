package demo

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"io/fs"
	mathrand "math/rand/v2"
	"net"
	"os"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/configs"
	"github.com/leasemq/broker/plugins"
)

// demoSecretVariable is the environment variable that holds the path of the shared cluster secret.
const demoSecretVariable = "BROKER_CLUSTER_SECRET_FILE"

// demoWitness is the name of the witness of shard 0.
const demoWitness = "w"

// The demo picks ports below the range that the OS uses for outgoing connections. Otherwise, an outgoing connection
// could take a node's port while that node is down.
const (
	minDemoPort   = 20000
	maxDemoPort   = 32000
	demoPortTries = 1000
)

// Limits of the flags --brokers and --shards.
const (
	minDemoBrokers, maxDemoBrokers = 2, 8
	maxDemoShards                  = 8
)

// demoNodes returns the nodes of a demo cluster, ordered by shard. In each shard, the first three nodes (two brokers and
// the witness) store the replication log. Shard 0 has the nodes a, b and w, shard 1 has a1, b1 and w1, and so on.
func demoNodes(shards, brokers int) (nodes []*demoNode) {
	letters := []string{"a", "b", demoWitness}
	for i := minDemoBrokers; i < brokers; i++ {
		letters = append(letters, string(rune('a'+i)))
	}
	for shard := range shards {
		for _, letter := range letters {
			n := &demoNode{name: letter, shard: shard, witness: letter == demoWitness}
			if shard > 0 {
				n.name += strconv.Itoa(shard)
			}
			nodes = append(nodes, n)
		}
	}
	return nodes
}

// demoListener is a listener that needs a different port on each node.
type demoListener struct {
	flag     string // command-line flag that sets the listener's address
	portOnly bool   // the flag takes a port number instead of an address
	plugin   string // plugin that opens the listener; empty for built-in listeners, which every node opens
	name     string // name of the listener in the file that the node writes for --ports-file
}

// key returns the name under which the demo saves this listener's port for its next run.
func (l demoListener) key() string { return strings.TrimSuffix(l.flag, "-listen") }

func (l demoListener) value(port int) string {
	if l.portOnly {
		return strconv.Itoa(port)
	}
	return loopbackAt(port)
}

// demoListeners returns the listeners that the demo's nodes open: the default listeners of the named frontends. If no
// frontend is named, it includes all of them, even the opt-in frontends.
func demoListeners(list []plugins.Plugin, names []string) (listeners []demoListener, err error) {
	for _, p := range list {
		frontend, ok := p.(plugins.Frontend)
		selected := len(names) == 0 || slices.Contains(names, p.Name())
		if !ok || !selected {
			continue
		}
		for _, f := range configs.Default(p).Fields() {
			if f.OptIn != "" {
				listeners = append(listeners, demoListener{flag: f.Flag, plugin: p.Name(), name: p.Name()})
			}
		}
		if e, optional := p.(plugins.Enabler); optional && !e.Enabled() {
			continue
		}
		for _, ln := range frontend.Listeners() {
			if ln.Address == "" {
				continue
			}
			if l, ok := findAddressFlag(p, frontend, ln.Name); ok {
				listeners = append(listeners, l)
			} else if !strings.HasSuffix(ln.Address, ":0") {
				return nil, fmt.Errorf("plugin %s: no setting changes the port of listener %s, "+
					"so two nodes cannot share a machine", p.Name(), ln.Name)
			}
		}
	}
	return append(
		listeners,
		demoListener{flag: "admin-listen", name: "admin"},
		demoListener{flag: "cluster-listen"},
		demoListener{flag: "gossip-listen"},
	), nil
}

// findAddressFlag finds the flag that sets the port of the named listener.
//
// It finds the flag by experiment: it changes the plugin's settings one at a time until the listener's address changes.
// Listener settings usually have an "address" struct tag, but the function cannot rely on that tag, because plugins may
// omit it.
func findAddressFlag(p plugins.Plugin, frontend plugins.Frontend, name string) (demoListener, bool) {
	if p.Config() == nil {
		return demoListener{}, false
	}
	defaults := configs.Default(p)
	apply := func(c configs.Config) {
		reflect.ValueOf(p.Config()).Elem().Set(reflect.ValueOf(c.Section(p.Name())).Elem())
	}
	defer apply(defaults)
	for _, f := range defaults.Fields() {
		_, err := strconv.Atoi(f.Default)
		l := demoListener{flag: f.Flag, portOnly: err == nil, plugin: p.Name(), name: name}
		if f.Section == "" || f.Flag == "" {
			continue
		}
		probe := defaults.With()
		if probe.Set(f.Key, l.value(1)) != nil {
			continue
		}
		apply(probe)
		for _, ln := range frontend.Listeners() {
			if ln.Name == name && strings.HasSuffix(":"+ln.Address, ":1") {
				return l, true
			}
		}
	}
	return demoListener{}, false
}

func loopbackAt(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

// makeDemoSecret writes a random secret to path unless the file exists.
func makeDemoSecret(path string) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return err
	}
	b := make([]byte, 32)
	_, err = rand.Read(b)
	if err == nil {
		_, err = fmt.Fprintln(f, hex.EncodeToString(b))
	}
	if e := f.Close(); err == nil {
		err = e
	}
	if err != nil {
		return errors.Join(fmt.Errorf("write secret: %w", err), os.Remove(path))
	}
	return nil
}

// demoPorts assigns a free port to each listener of each node and saves the result at path. It reuses the
// saved ports of a previous run if they are still free.
func demoPorts(path string, nodes []*demoNode, listeners []demoListener) (map[string]map[string]int, error) {
	before := map[string]map[string]int{}
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &before)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the ports of the previous run: %w", err)
	}
	saved := map[int]bool{}
	for _, ports := range before {
		for _, port := range ports {
			saved[port] = true
		}
	}
	// Keep each chosen port bound until all ports have been chosen. Otherwise, the same free port could be chosen for
	// two listeners.
	var held []io.Closer
	defer func() {
		for _, c := range held {
			_ = c.Close()
		}
	}()
	ports := map[string]map[string]int{}
	for _, n := range nodes {
		node := n.name
		ports[node] = map[string]int{}
		for _, l := range listeners {
			if n.witness && l.plugin != "" {
				continue
			}
			port, hold, err := freePort(before[node][l.key()], l.key() == "gossip", saved)
			if err != nil {
				return nil, err
			}
			ports[node][l.key()] = port
			held = append(held, hold...)
		}
	}
	return ports, serve.WritePorts(path, ports)
}

// freePort binds a loopback port and returns its number and sockets. If the requested port is 0 or already in use, a
// random port is chosen, but none of those saved for other listeners. If udp is true, the port is bound for UDP as well
// as TCP.
func freePort(want int, udp bool, saved map[int]bool) (int, []io.Closer, error) {
	last := errors.New("the ports file lists too many ports")
	for range demoPortTries {
		if want == 0 {
			port := minDemoPort + mathrand.IntN(maxDemoPort-minDemoPort)
			if saved[port] {
				continue
			}
			want = port
		}
		hold, err := holdPort(want, udp)
		if err == nil {
			return want, hold, nil
		}
		want = 0
		last = err
	}
	return 0, nil, fmt.Errorf("no port is free: %w", last)
}

func holdPort(port int, udp bool) ([]io.Closer, error) {
	var lc net.ListenConfig
	ln, err := lc.Listen(context.Background(), "tcp", loopbackAt(port))
	if err != nil || !udp {
		return []io.Closer{ln}, err
	}
	packets, err := lc.ListenPacket(context.Background(), "udp", loopbackAt(port))
	if err != nil {
		return nil, errors.Join(err, ln.Close())
	}
	return []io.Closer{ln, packets}, nil
}
