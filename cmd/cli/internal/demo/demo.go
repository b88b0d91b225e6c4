package demo

import (
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasemq/broker/cmd/cli/internal/command"
	"github.com/leasemq/broker/cmd/cli/internal/serve"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/printable"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/plugins"
)

// Timeouts and polling interval of the demo.
const (
	demoStartTimeout   = time.Minute
	demoStopTimeout    = 10 * time.Second // for each shard
	demoPoll           = 50 * time.Millisecond
	demoRequestTimeout = 2 * time.Second
)

// demoLogSize is cluster.log_size on each node.
const demoLogSize = "256MiB"

// demoShardConfig is the configuration file of a demo with several shards.
const demoShardConfig = `# Written by "broker cluster demo" at each start.
policies:
  - match: ">"
    apply_to: [standard]
    shards: all
`

// demoNode is one node of the demo cluster. It runs as a child process.
type demoNode struct {
	name    string
	shard   int
	witness bool
	role    string // as last reported by the node's shard
	ports   map[string]int
	child   *demoChild
	addrs   map[string]string // listener addresses, as reported by the node through --ports-file
}

// demo runs a cluster as child processes.
type demo struct {
	dir       string
	portsFile string
	shards    int
	brokers   int      // in each shard
	frontends []string // value of --frontends; empty means all
	self      string   // path of this executable
	env       []string // environment of the nodes
	out       io.Writer
	listeners []demoListener
	nodes     []*demoNode
}

// NewCommand returns the command "broker cluster demo".
func NewCommand(std command.Streams, list []plugins.Plugin) *cobra.Command {
	d := &demo{out: std.Err}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run two brokers and a witness on this machine",
		Long: "Starts the nodes on free loopback ports and prints commands to try. Nodes are not restarted,\n" +
			"so you can kill one to watch a failover. Runs until interrupted; run it again with the same\n" +
			"directory to resume with the same data.\n\n" +
			"With --shards, each shard gets its own brokers and witness, and a policy spreads every queue\n" +
			"except FIFO queues over all shards.",
		Args: cobra.NoArgs,
	}
	cmd.Flags().StringVar(&d.dir, "data", "cluster-demo",
		"`DIR` for the nodes' data, logs and ports; created if missing")
	cmd.Flags().StringVar(&d.portsFile, "ports-file", "",
		"write each node's name, shard, role, PID and addresses to `FILE` as JSON once all are up")
	cmd.Flags().IntVar(&d.brokers, "brokers", minDemoBrokers,
		"run `N` brokers in each shard; only the first two hold a log replica")
	cmd.Flags().IntVar(&d.shards, "shards", 1, "run `N` shards; without this flag, a resumed demo keeps its shards")
	cmd.Flags().StringSliceVar(&d.frontends, "frontends", nil, "serve only these `PROTOCOLS`; by default, all of them")
	cmd.RunE = command.Action(func(cmd *cobra.Command, _ []string) (err error) {
		for _, name := range []string{"BROKER_CONFIG", "BROKER_IMPORT"} {
			if os.Getenv(name) != "" {
				return command.Failf(command.ExitUsage,
					"the demo configures its own nodes and cannot use %s; unset the variable", name)
			}
		}
		if d.brokers < minDemoBrokers || d.brokers > maxDemoBrokers {
			return command.Failf(command.ExitUsage,
				"invalid --brokers %d: use %d to %d", d.brokers, minDemoBrokers, maxDemoBrokers)
		}
		if d.shards < 1 || d.shards > maxDemoShards {
			return command.Failf(command.ExitUsage, "invalid --shards %d: use 1 to %d", d.shards, maxDemoShards)
		}
		if !cmd.Flags().Changed("shards") {
			d.shards = d.existingShards()
		}
		if d.listeners, err = demoListeners(list, d.frontends); err != nil {
			return err
		}
		return d.run(cmd.Context())
	})
	return cmd
}

// existingShards returns the number of shards that have data in the demo's directory. It is 1 for a new directory.
func (d *demo) existingShards() int {
	shards := 1
	for _, n := range demoNodes(maxDemoShards, minDemoBrokers) {
		if _, err := os.Stat(filepath.Join(d.dir, n.name)); err == nil {
			shards = n.shard + 1
		}
	}
	return shards
}

// warnOfMissingShards prints a warning if the demo runs fewer shards than its directory holds.
func (d *demo) warnOfMissingShards() {
	if existing := d.existingShards(); existing > d.shards {
		fmt.Fprintf(d.out,
			"Warning: the directory holds %d shards, but --shards is %d. Unless the other shards have retired,\n"+
				"their messages are unavailable and queue counts fail. Omit --shards to run them all.\n\n",
			existing, d.shards)
	}
}

// run starts the nodes and monitors them until ctx is canceled or all have exited.
func (d *demo) run(ctx context.Context) error {
	// On Linux, the kernel kills the child processes when the OS thread that started them exits (see childAttributes).
	// Lock this goroutine to its thread so that the thread outlives the children.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if err := d.prepare(); err != nil {
		return err
	}
	ended := make(chan *demoNode, len(d.nodes))
	for _, n := range d.nodes {
		if err := serve.RemoveStalePorts(d.portsFileOf(n)); err != nil {
			return errors.Join(err, d.stop())
		}
		child, err := startDemoChild(d.self, d.args(n), d.env, filepath.Join(d.dir, n.name+".log"))
		if err != nil {
			return errors.Join(fmt.Errorf("start node %s: %w", n.name, err), d.stop())
		}
		n.child = child
		go func() {
			<-child.exited
			ended <- n
		}()
	}
	err := d.awaitReady(ctx, ended)
	if err == nil {
		err = d.announce()
	}
	if err != nil {
		return errors.Join(err, d.stop())
	}
	for left := len(d.nodes); left > 0; left-- {
		select {
		case n := <-ended:
			d.reportExit(n)
		case <-ctx.Done():
			fmt.Fprintln(d.out, "stopping the nodes")
			return d.stop()
		}
	}
	return errors.New("all nodes have exited")
}

// prepare sets up the directory, secret, environment and ports of the nodes.
func (d *demo) prepare() error {
	var err error
	if d.self, err = os.Executable(); err != nil {
		return err
	}
	if d.dir, err = filepath.Abs(d.dir); err != nil {
		return err
	}
	if err := os.MkdirAll(d.dir, 0o755); err != nil {
		return err
	}
	if d.portsFile != "" {
		if err := serve.RemoveStalePorts(d.portsFile); err != nil {
			return err
		}
	}
	secret := filepath.Join(d.dir, "secret")
	if err := makeDemoSecret(secret); err != nil {
		return err
	}
	// Drop inherited BROKER_* variables: they are meant for one node and would make the nodes conflict.
	d.env = slices.DeleteFunc(os.Environ(), func(v string) bool { return strings.HasPrefix(v, "BROKER_") })
	d.env = append(d.env, demoSecretVariable+"="+secret)
	d.nodes = demoNodes(d.shards, d.brokers)
	ports, err := demoPorts(filepath.Join(d.dir, "ports.json"), d.nodes, d.listeners)
	if err != nil {
		return err
	}
	for _, n := range d.nodes {
		n.ports = ports[n.name]
	}
	if d.shards > 1 {
		return os.WriteFile(d.configFile(), []byte(demoShardConfig), 0o644)
	}
	return nil
}

func (d *demo) configFile() string { return filepath.Join(d.dir, "shards.yaml") }

// args returns a node's command-line arguments.
func (d *demo) args(n *demoNode) []string {
	var join []string
	for _, other := range d.nodes {
		if other.shard == 0 || other.shard == n.shard {
			join = append(join, loopbackAt(other.ports["gossip"]))
		}
	}
	args := []string{
		"serve", "--node", n.name, "--data", filepath.Join(d.dir, n.name), "--ports-file", d.portsFileOf(n),
		"--join", strings.Join(join, ","), "--cluster-relay-listen", ":0", "--set", "cluster.log_size=" + demoLogSize,
	}
	if d.shards > 1 {
		args = append(args, "--shard", strconv.Itoa(n.shard),
			"--cluster-shard-count", strconv.Itoa(d.shards), "--config", d.configFile())
	}
	if len(d.frontends) > 0 {
		args = append(args, "--frontends", strings.Join(d.frontends, ","))
	}
	for _, l := range d.listeners {
		if port, ok := n.ports[l.key()]; ok {
			args = append(args, "--"+l.flag, l.value(port))
		}
	}
	if n.witness {
		args = append(args, "--witness")
	}
	return args
}

func (d *demo) portsFileOf(n *demoNode) string {
	return filepath.Join(d.dir, n.name+".ports.json")
}

// awaitReady waits until all nodes are running, and each shard has a primary and takes messages.
func (d *demo) awaitReady(ctx context.Context, ended <-chan *demoNode) error {
	timeout := time.NewTimer(demoStartTimeout)
	defer timeout.Stop()
	tick := time.NewTicker(demoPoll)
	defer tick.Stop()
	for {
		missing := d.poll(ctx)
		if missing == nil {
			return nil
		}
		select {
		case <-tick.C:
		case n := <-ended:
			d.reportExit(n)
			return fmt.Errorf("node %s did not come up", n.name)
		case <-timeout.C:
			return command.Failf(command.ExitTimeout, "the cluster did not come up within %v: %v; the logs are %s",
				demoStartTimeout, missing, filepath.Join(d.dir, "*.log"))
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// poll updates the nodes' addresses and roles. It returns the reason why the cluster is not ready, or nil.
func (d *demo) poll(ctx context.Context) error {
	for _, n := range d.nodes {
		if n.addrs != nil {
			continue
		}
		b, err := os.ReadFile(d.portsFileOf(n))
		if err != nil {
			return fmt.Errorf("node %s has not opened its listeners", n.name)
		}
		if err := json.Unmarshal(b, &n.addrs); err != nil {
			return fmt.Errorf("cannot parse the ports file of node %s: %w", n.name, err)
		}
	}
	for nodes := range slices.Chunk(d.nodes, d.brokers+1) {
		if err := d.pollShard(ctx, nodes); err != nil {
			return err
		}
	}
	return nil
}

// pollShard updates the roles of one shard's nodes. It returns the reason why that shard is not ready, or nil.
func (d *demo) pollShard(ctx context.Context, nodes []*demoNode) error {
	ctx, cancel := context.WithTimeout(ctx, demoRequestTimeout)
	defer cancel()
	st, err := command.ClusterStatus(ctx, nodes[0].client())
	switch {
	case err != nil:
		return err
	case len(st.Nodes) < len(nodes):
		return fmt.Errorf("node %s has found %d of %d nodes", st.Node, len(st.Nodes), len(nodes))
	case len(st.Problems) > 0:
		return errors.New(strings.Join(st.Problems, "; "))
	}
	var primary *demoNode
	for _, n := range nodes {
		if i := slices.IndexFunc(st.Nodes, func(s status.Node) bool { return s.Node == n.name }); i >= 0 {
			n.role = st.Nodes[i].Role
		}
		if n.name == st.Primary {
			primary = n
		}
	}
	if primary == nil {
		return fmt.Errorf("the primary %q was not started by this demo", st.Primary)
	}
	if d.shards > 1 {
		return d.pollLinks(ctx, primary)
	}
	// A newly elected primary needs time to open its queues. The shard is ready once the primary can list them.
	return command.Call(ctx, primary.client(), command.With(adminapi.ListQueues, "limit", "1"), nil, nil)
}

// pollLinks returns nil once the given primary reaches all of the demo's shards and knows that they have been added. A
// resumed demo may also have shards that are draining or retired.
func (d *demo) pollLinks(ctx context.Context, primary *demoNode) error {
	var list adminapi.ShardList
	if err := command.Call(ctx, primary.client(), adminapi.ListShards, nil, &list); err != nil {
		return err
	}
	ready := map[int]bool{}
	for _, s := range list.Shards {
		if s.State == adminapi.ShardRetired && s.Shard == primary.shard {
			return nil
		}
		serving := s.Reachable && (s.State == adminapi.ShardActive || s.State == adminapi.ShardDraining)
		ready[s.Shard] = serving || s.State == adminapi.ShardRetired
	}
	for shard := range d.shards {
		if !ready[shard] {
			return fmt.Errorf("shard %d is not yet active on node %s", shard, primary.name)
		}
	}
	return nil
}

func (n *demoNode) client() *command.Client {
	return &command.Client{Address: "http://" + n.addrs["admin"]}
}

// announce prints a table of the nodes and some example commands. It also saves the nodes' addresses for --ports-file.
func (d *demo) announce() error {
	// A frontend can have several listeners. Give the table one column for each frontend's first listener, and one for
	// the admin listener.
	columns := slices.CompactFunc(slices.Clone(d.listeners), func(a, b demoListener) bool {
		return a.plugin == b.plugin
	})
	t := command.Table{Header: []string{"  NODE", "ROLE", "PID"}}
	if d.shards > 1 {
		t.Header = append(t.Header, "SHARD")
	}
	for _, l := range columns {
		t.Header = append(t.Header, strings.ToUpper(l.name))
	}
	var entries []map[string]any
	var primary, standby *demoNode
	for _, n := range d.nodes {
		entry := map[string]any{}
		row := []string{"  " + n.name, n.role, strconv.Itoa(n.child.pid())}
		if d.shards > 1 {
			row = append(row, strconv.Itoa(n.shard))
		}
		for name, addr := range n.addrs {
			entry[name] = addr
		}
		entry["node"] = n.name
		entry["shard"] = n.shard
		entry["role"] = n.role
		entry["pid"] = n.child.pid()
		entries = append(entries, entry)
		for _, l := range columns {
			row = append(row, command.Dash(n.addrs[l.name]))
		}
		t.Add(row...)
		switch {
		case n.shard > 0, n.witness: // the example commands use the brokers of shard 0
		case n.role == "primary":
			primary = n
		default:
			standby = n
		}
	}
	if d.portsFile != "" {
		if err := serve.WritePorts(d.portsFile, entries); err != nil {
			return err
		}
	}
	size := fmt.Sprintf("%d brokers and a witness", d.brokers)
	if d.shards > 1 {
		size = fmt.Sprintf("%d shards, each with %s,", d.shards, size)
	}
	fmt.Fprintf(d.out, "\nA cluster of %s is running; data and logs are in %s.\n\n", size, d.dir)
	d.warnOfMissingShards()
	if err := t.Write(d.out); err != nil {
		return err
	}
	fmt.Fprintf(d.out, `
Send to one node, receive from the other:
  %[1]s queue create orders --admin %[2]s
  %[1]s pub orders hello --admin %[2]s
  %[1]s receive orders --count 1 --admin %[3]s

Show the cluster, then promote the standby and switch back:
  %[1]s cluster status --admin %[3]s
  %[1]s cluster handover --admin %[3]s
  %[1]s cluster handover --admin %[3]s

Kill the primary while a message is queued. The standby takes over in under a second
and delivers the message:
  %[1]s pub orders kept --admin %[2]s
  kill -9 %[4]d
  %[1]s receive orders --count 1 --admin %[3]s
`, printable.ShellWord(os.Args[0]), primary.addrs["admin"], standby.addrs["admin"], primary.child.pid())
	if d.shards > 1 {
		last := d.nodes[len(d.nodes)-d.brokers-1] // the first broker of the last shard
		fmt.Fprintf(d.out, `
In this demo, a policy puts new standard queues on all shards.
Send to shard %[4]d, list the shards, and receive through shard 0:
  %[1]s pub orders far --admin %[2]s
  %[1]s shard ls --admin %[2]s
  %[1]s receive orders --count 1 --admin %[3]s
`, printable.ShellWord(os.Args[0]), last.addrs["admin"], standby.addrs["admin"], last.shard)
	}
	fmt.Fprint(d.out, "\nCtrl-C stops the nodes; run again with the same --data to resume.\n\n")
	return nil
}

// reportExit prints why a node exited and how to restart it.
func (d *demo) reportExit(n *demoNode) {
	fmt.Fprintf(d.out, "\nnode %s exited: %s; last lines of %s:\n", n.name, n.child.outcome(), n.child.log)
	for _, line := range lastLines(n.child.log) {
		fmt.Fprintln(d.out, "  "+line)
	}
	fmt.Fprintf(d.out, "to restart it, run in another terminal:\n  %s=%s %s\n", demoSecretVariable,
		printable.ShellWord(filepath.Join(d.dir, "secret")), printable.Command(append([]string{d.self}, d.args(n)...)...))
}

// stop shuts down the nodes. It stops the witnesses last, so that the brokers' pending writes can still reach a quorum.
func (d *demo) stop() error {
	ctx, cancel := context.WithTimeout(context.Background(), demoStopTimeout*time.Duration(d.shards))
	defer cancel()
	var errs []error
	for _, witness := range []bool{false, true} {
		var stopping []*demoNode
		for _, n := range d.nodes {
			if n.witness == witness && n.child.running() {
				n.child.terminate()
				stopping = append(stopping, n)
			}
		}
		for _, n := range stopping {
			if err := n.child.await(ctx); err != nil {
				errs = append(errs, fmt.Errorf("node %s: %w; its log is %s", n.name, err, n.child.log))
			}
		}
	}
	return errors.Join(errs...)
}
