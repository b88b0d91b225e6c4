//go:build unix

package harness

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/frontends/admin/adminapi"
	"github.com/leasemq/broker/internal/localtoken"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/slowdisk"
)

// Timing of status requests.
const (
	statusTimeout      = 10 * time.Second
	statusPollInterval = 100 * time.Millisecond
)

// Cluster is a sharded cluster of broker processes. Test cleanup kills them. Their logs are saved in the
// test's artifact directory.
//
// Only the test's own goroutine may call the methods of Cluster, Shard and Member, except for [Member.Addr],
// [Member.Get] and [Member.Status].
type Cluster struct {
	Shards []*Shard // indexed by shard number

	t       testing.TB
	args    []string
	network network // nil on loopback
	members []*Member

	slowDisks bool          // whether the members have a Disk
	prepare   func(*Member) // see StartShardsWith; may be nil
}

// network gives each node its own address. The nodes are numbered in the order of their creation.
type network interface {
	// host returns the address of node i, and the wrapper command that runs a process at that address.
	host(i int) (address string, prefix []string)
	// isolate drops all packets between the given nodes and the other nodes.
	isolate(nodes []int) (heal func())
	// block drops the packets that the first nodes send to the second.
	block(from, to []int) (heal func())
}

// Shard is two brokers and a witness, plus any added brokers. The nodes of shard 1 are named a1, b1 and w1. A shard
// has no witness if the cluster's arguments include --cluster-database-url.
type Shard struct {
	Number  int
	Members []*Member // the two brokers, the witness, and then the added brokers

	cluster *Cluster
	seeds   []string // gossip addresses of the first members
	added   int      // number of calls to AddBroker
}

// Member is a node of a shard. Its directory and addresses stay the same across restarts. A broker serves SQS, STOMP,
// MQTT, OpenWire and AMQP.
type Member struct {
	*Node   // the latest process; Start replaces it
	Name    string
	Witness bool
	Dir     string         // data directory
	Args    []string       // arguments for the next start
	Binary  string         // program for the next start, if not the binary under test
	Disk    *slowdisk.Disk // nil unless the cluster is from StartShardsWithFaults
	Token   string         // the admin token that Get sends, if any

	// ExpectedProblem is the start of a problem that [Shard.AwaitHealthy] ignores, if any.
	ExpectedProblem string

	t       testing.TB
	index   int
	prefix  []string
	addrs   map[string]string
	ports   string // path of the --ports-file
	earlier string // output of the earlier processes
	paused  bool
}

// StartShards starts a cluster on loopback and waits until each shard is healthy and active. Shard 0 registers the shards by
// itself (cluster.shard_count). Every node gets the extra arguments.
func StartShards(t testing.TB, shards int, args ...string) *Cluster {
	t.Helper()
	return (&Cluster{t: t}).start(shards, args)
}

// StartShardsWith is like StartShards, but calls prepare for each node before its first start.
func StartShardsWith(t testing.TB, shards int, prepare func(*Member), args ...string) *Cluster {
	t.Helper()
	return (&Cluster{t: t, prepare: prepare}).start(shards, args)
}

func (c *Cluster) start(shards int, args []string) *Cluster {
	t := c.t
	t.Helper()
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("shared secret for the test cluster"), 0o600); err != nil {
		t.Fatal(err)
	}
	c.args = append([]string{
		"--cluster-secret-file", secret, "--cluster-shard-count", strconv.Itoa(shards),
		"--cluster-log-size", "256MiB", "--log-level", "info",
	}, args...)
	t.Cleanup(c.saveLogs)
	for range shards {
		c.NewShard().Start()
	}
	for _, s := range c.Shards {
		s.AwaitHealthy()
	}
	c.AwaitActive(c.Shards...)
	return c
}

// AwaitActive waits until the given shards reach each other, and each knows that all of them are active.
func (c *Cluster) AwaitActive(shards ...*Shard) {
	c.t.Helper()
	for _, s := range shards {
		s.await("the shards to be active", func() error {
			var list adminapi.ShardList
			err := s.Primary().Get("/api/v1/shards", &list)
			for _, other := range shards {
				active := func(e adminapi.Shard) bool {
					return e.Shard == other.Number && e.State == adminapi.ShardActive && e.Reachable
				}
				if !slices.ContainsFunc(list.Shards, active) {
					return fmt.Errorf("shards %+v, error %v", list, err)
				}
			}
			return nil
		})
	}
}

// NewShard prepares the nodes of a shard with the next number. It does not start them.
func (c *Cluster) NewShard() *Shard {
	c.t.Helper()
	s := &Shard{Number: len(c.Shards), cluster: c}
	c.Shards = append(c.Shards, s)
	letters := []string{"a", "b", "w"}
	if slices.Contains(c.args, "--cluster-database-url") {
		letters = letters[:2]
	}
	for _, letter := range letters {
		s.seeds = append(s.seeds, s.newMember(letter).Addr("gossip"))
	}
	for _, m := range s.Members {
		m.Args = append(m.Args, s.joinArgs()...)
	}
	return s
}

// StartShard starts one more shard and waits until it is healthy. The shard holds no partitions until the test registers
// it with "broker shard add".
func (c *Cluster) StartShard() *Shard {
	c.t.Helper()
	s := c.NewShard()
	s.Start()
	s.AwaitHealthy()
	return s
}

// Members returns the nodes of all shards, running or not.
func (c *Cluster) Members() []*Member { return slices.Clone(c.members) }

// Brokers returns the brokers of all shards, running or not.
func (c *Cluster) Brokers() []*Member {
	return slices.DeleteFunc(slices.Clone(c.members), func(m *Member) bool { return m.Witness })
}

// Isolate drops all packets between the given nodes and all other nodes until heal is called. The given nodes still
// reach each other, and the test still reaches every node. To cut off a shard, pass its Members. Heal one isolation
// before starting the next.
//
// Isolate needs a cluster from StartShardsOnLAN.
func (c *Cluster) Isolate(members ...*Member) (heal func()) {
	c.t.Helper()
	nodes := c.onNetwork(members)
	return c.network.isolate(nodes)
}

// Block is like Isolate, but drops only the packets that the first nodes send to the second.
func (c *Cluster) Block(from, to []*Member) (heal func()) {
	c.t.Helper()
	senders := c.onNetwork(from)
	return c.network.block(senders, c.onNetwork(to))
}

// onNetwork returns the numbers that the nodes have in the cluster's network.
func (c *Cluster) onNetwork(members []*Member) (nodes []int) {
	c.t.Helper()
	if c.network == nil {
		c.t.Fatal("nodes on loopback cannot be isolated; use StartShardsOnLAN")
	}
	for _, m := range members {
		nodes = append(nodes, m.index)
	}
	return nodes
}

func (c *Cluster) saveLogs() {
	for _, m := range c.members {
		if m.Node != nil {
			logFile := filepath.Join(c.t.ArtifactDir(), m.Name+".log")
			if err := os.WriteFile(logFile, []byte(m.earlier+m.Log.String()), 0o600); err != nil {
				c.t.Log(err)
			}
		}
	}
}

func (s *Shard) newMember(letter string) *Member {
	c := s.cluster
	dir := s.cluster.t.TempDir()
	m := &Member{
		Name: letter + strconv.Itoa(s.Number), Witness: letter == "w", Dir: filepath.Join(dir, "data"),
		t: c.t, index: len(c.members), addrs: map[string]string{}, ports: filepath.Join(dir, "ports.json"),
	}
	if c.slowDisks {
		m.Disk = new(slowdisk.Disk)
	}
	host := "127.0.0.1"
	if c.network != nil {
		host, m.prefix = c.network.host(m.index)
	}
	m.Args = []string{
		"--node", m.Name, "--shard", strconv.Itoa(s.Number), "--listen", host, "--data", m.Dir, "--ports-file", m.ports,
	}
	m.Args = append(m.Args, "--cluster-relay-listen=:0")
	listeners := []string{"cluster", "gossip", "admin"}
	if m.Witness {
		m.Args = append(m.Args, "--witness")
	} else {
		listeners = append(listeners, "sqs", "stomp", "stomp_ws", "mqtt", "mqtt_ws", "openwire", "amqp")
	}
	for i, free := range clustertest.FreeAddresses(c.t, len(listeners)) {
		_, port, _ := net.SplitHostPort(free)
		m.addrs[listeners[i]] = net.JoinHostPort(host, port)
		m.Args = append(m.Args, "--"+strings.ReplaceAll(listeners[i], "_", "-")+"-listen", m.addrs[listeners[i]])
	}
	m.Args = append(m.Args, c.args...)
	if c.prepare != nil {
		c.prepare(m)
	}
	s.Members = append(s.Members, m)
	c.members = append(c.members, m)
	return m
}

// joinArgs lists the nodes of this shard and of shard 0 as gossip seeds. A node can then rejoin while either is down.
func (s *Shard) joinArgs() []string {
	seeds := slices.Compact(slices.Sorted(slices.Values(slices.Concat(s.seeds, s.cluster.Shards[0].seeds))))
	return []string{"--join", strings.Join(seeds, ",")}
}

// AddBroker starts a broker that joins the shard without a log replica. In shard 1, the first is named c1.
func (s *Shard) AddBroker() *Member {
	s.cluster.t.Helper()
	m := s.newMember(string(rune('c' + s.added)))
	s.added++
	m.Args = append(m.Args, s.joinArgs()...)
	m.Start()
	return m
}

// Start starts the shard's nodes that are not running, and waits for their listeners.
func (s *Shard) Start() {
	s.cluster.t.Helper()
	stopped := slices.DeleteFunc(slices.Clone(s.Members), (*Member).Running)
	for _, m := range stopped {
		m.spawn()
	}
	for _, m := range stopped {
		m.AwaitListeners(m.ports)
	}
}

// Kill kills all nodes of the shard.
func (s *Shard) Kill() { s.eachRunning((*Member).Kill) }

// Pause suspends all nodes of the shard.
func (s *Shard) Pause() { s.eachRunning((*Member).Pause) }

// Resume continues the shard's suspended nodes.
func (s *Shard) Resume() { s.eachRunning((*Member).Resume) }

func (s *Shard) eachRunning(f func(*Member)) {
	for _, m := range s.Members {
		if m.Running() {
			f(m)
		}
	}
}

// Primary waits until one of the shard's brokers is serving as the primary, and returns it. It ignores the excluded
// brokers, and those that are stopped or paused.
func (s *Shard) Primary(excluded ...*Member) *Member {
	s.cluster.t.Helper()
	var found *Member
	s.await("a primary", func() (err error) {
		for _, m := range s.Members {
			if m.Witness || !m.Running() || m.paused || slices.Contains(excluded, m) {
				continue
			}
			if err = m.Get("/primaryz", nil); err == nil {
				found = m
				return nil
			}
		}
		return fmt.Errorf("no broker is the primary; last error: %w", err)
	})
	return found
}

// Standby waits for a primary and returns the other one of the shard's first two brokers.
func (s *Shard) Standby() *Member {
	s.cluster.t.Helper()
	if s.Primary() == s.Members[0] {
		return s.Members[1]
	}
	return s.Members[0]
}

// AwaitHealthy waits until each of the shard's nodes is ready and reports no problem. To keep a node that has left the
// cluster from being awaited, delete it from Members.
func (s *Shard) AwaitHealthy() {
	s.cluster.t.Helper()
	for _, m := range s.Members {
		s.await("node "+m.Name+" to be healthy", func() error {
			m.RequireAlive()
			st, err := m.Status()
			if m.ExpectedProblem != "" {
				st.Problems = slices.DeleteFunc(st.Problems, func(p string) bool {
					return strings.HasPrefix(p, m.ExpectedProblem)
				})
			}
			if err != nil || len(st.Nodes) != len(s.Members) || len(st.Problems) > 0 {
				return fmt.Errorf("status %+v, error %v", st, err)
			}
			return m.Get("/readyz", nil)
		})
	}
}

// await polls until check returns nil, and fails the test after StartTimeout.
func (s *Shard) await(what string, check func() error) {
	s.cluster.t.Helper()
	deadline := time.Now().Add(StartTimeout)
	for err := check(); err != nil; err = check() {
		if time.Now().After(deadline) {
			s.cluster.t.Fatalf("shard %d: timed out waiting for %s: %v", s.Number, what, err)
		}
		time.Sleep(statusPollInterval)
	}
}

// Addr returns the address of a listener, such as "sqs" or "admin". It is safe for concurrent use, also during restarts.
func (m *Member) Addr(listener string) string { return m.addrs[listener] }

// Index returns the number of the node in its LAN.
func (m *Member) Index() int { return m.index }

// Start starts or restarts the node and waits for its listeners.
func (m *Member) Start() {
	m.t.Helper()
	m.spawn()
	m.AwaitListeners(m.ports)
}

func (m *Member) spawn() {
	m.t.Helper()
	_ = os.Remove(m.ports) // absent before the first start
	if m.Node != nil {
		m.earlier += m.Log.String() + "--- restart ---\n"
	}
	start := (*exec.Cmd).Start
	if m.Disk != nil {
		start = m.Disk.Start
	}
	binary := cmp.Or(m.Binary, os.Getenv(BrokerVariable))
	m.Node = SpawnWith(m.t, start, slices.Concat(m.prefix, []string{binary, "serve"}, m.Args))
	m.paused = false
}

// Running reports whether the process exists. A paused process counts as running.
func (m *Member) Running() bool {
	if m.Node == nil {
		return false
	}
	select {
	case <-m.Exited:
		return false
	default:
		return true
	}
}

// Pause suspends the process until Resume is called.
func (m *Member) Pause() { m.signal(syscall.SIGSTOP) }

// Resume continues a suspended process.
func (m *Member) Resume() { m.signal(syscall.SIGCONT) }

func (m *Member) signal(s syscall.Signal) {
	if err := m.Cmd.Process.Signal(s); err != nil {
		m.t.Fatalf("send %v to node %s: %v", s, m.Name, err)
	}
	m.paused = s == syscall.SIGSTOP
}

// Status returns the node's view of its shard.
func (m *Member) Status() (st status.Cluster, err error) {
	err = m.Get("/api/v1/cluster", &st)
	return st, err
}

// Get requests a path from the node's admin API. If out is not nil, the JSON response is decoded into out.
func (m *Member) Get(path string, out any) error {
	client := http.Client{Timeout: statusTimeout, Transport: &localtoken.Transport{Next: &http.Transport{DisableKeepAlives: true}}}
	req, err := http.NewRequest(http.MethodGet, "http://"+m.Addr("admin")+path, nil)
	if err != nil {
		return err
	}
	if m.Token != "" {
		req.Header.Set("Authorization", "Bearer "+m.Token)
	}
	res, err := client.Do(req)
	if err != nil {
		return err
	}
	defer res.Body.Close()
	switch {
	case res.StatusCode != http.StatusOK:
		return fmt.Errorf("GET %s on node %s returned %s", path, m.Name, res.Status)
	case out != nil:
		return json.NewDecoder(res.Body).Decode(out)
	}
	return nil
}
