package cluster

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/e2e/history"
)

// The operator soaks share two cores, so their load is light.
const (
	soakProducerPause = 250 * time.Millisecond
	soakMaxBacklog    = 40
	soakStep          = 10 // like loadStep
)

// TestOperatorSoakOnCluster mixes faults with replaced and copied nodes in a cluster of two brokers and a witness. In each
// operator soak, LEASEMQ_KILLS sets the number of faults and actions. By default, each kind occurs once.
func TestOperatorSoakOnCluster(t *testing.T) {
	s := newSoak(t)
	s.lan = harness.NewLAN(t, "198.18.83.", 4)
	s.addShard("a", "b", "w")
	s.run(s.interruptNode, s.interruptNode, s.killShard, s.partition, s.partition, s.fillDisk,
		s.replaceNode, s.replaceIsolatedNode, s.replaceDuringOutage, s.startReplacedNode, s.startCopy)
}

// TestOperatorSoakOnShards also restores and empties one of two shards. Each shard has its own queues and history, so
// an action on one shard excuses no loss on the other.
func TestOperatorSoakOnShards(t *testing.T) {
	s := newSoak(t)
	s.lan = harness.NewLAN(t, "198.18.84.", 8)
	s.args = append(s.args, "--cluster-shard-count", "2", "--set", `policies=[{match: "s0-plain", shards: [0]}, {match: "s0-ordered.fifo", shards: [0]},
		{match: "s1-plain", shards: [1]}, {match: "s1-ordered.fifo", shards: [1]}]`)
	s.addShard("a0", "b0", "w0")
	s.addShard("a1", "b1", "w1")
	s.run(s.interruptNode, s.interruptNode, s.killShard, s.partition, s.fillDisk, s.replaceNode, s.startCopy, s.restoreShard, s.emptyShard)
}

// TestOperatorSoakOnPostgres runs two brokers on a database that has a synchronous replica.
func TestOperatorSoakOnPostgres(t *testing.T) {
	s := newSoak(t)
	s.db.primary = postgrestest.Start(t, "shared_buffers=16MB", "wal_retrieve_retry_interval=100ms", "wal_keep_size=128MB")
	s.db.replica, s.db.replication = s.db.primary.StartReplica()
	s.addShard("a", "b")
	s.run(s.interruptNode, s.interruptNode, s.killShard, s.cutOffDatabase, s.restartDatabase, s.fillDisk,
		s.replaceNode, s.promoteReplica, s.promoteAfterIsolation, s.promoteAfterIsolation)
}

// soak is the state of an operator soak.
type soak struct {
	t      *testing.T
	r      *rand.Rand
	lan    *harness.LAN // nil on loopback
	args   []string     // for every node
	shards []*soakShard
	hosts  map[*member]*soakHost
	db     struct {
		primary, replica *postgrestest.Server
		replication      *clustertest.Proxy
	}
}

// soakHost is a machine. Its member keeps the machine's addresses and disk, but changes its name when a node moves.
type soakHost struct {
	index  int // in the LAN
	gossip string
	args   []string
	links  map[*postgrestest.Server]*clustertest.Proxy
}

// soakShard is a cluster or a shard, with a spare machine.
type soakShard struct {
	*testCluster
	number int
	spare  *member
	load   *clusterLoad
	losses []loss

	replacedName, replacedDir string // the latest node that was replaced, and a copy of its data directory
}

func newSoak(t *testing.T) *soak {
	requireSoak(t)
	t.Parallel()
	secret := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(secret, []byte("shared secret for the test cluster"), 0o600))
	args := []string{"--dev", "--cluster-secret-file", secret, "--cluster-log-size", diskLogSize, "--log-level", "info"}
	return &soak{t: t, r: harness.NewRand(t), args: args, hosts: map[*member]*soakHost{}}
}

// addShard prepares the nodes of a shard. A name that starts with "w" is a witness.
func (s *soak) addShard(names ...string) {
	sh := &soakShard{number: len(s.shards), testCluster: &testCluster{t: s.t, recorder: history.NewRecorder(), watchInterval: slowPollInterval}}
	for i, name := range names {
		*sh.places()[i] = s.newHost(name)
	}
	sh.spare = s.newHost("spare")
	s.shards = append(s.shards, sh)
}

func (sh *soakShard) places() []**member { return []**member{&sh.a, &sh.b, &sh.w} }

func (sh *soakShard) machines() []*member { return append(sh.members(), sh.spare) }

func (sh *soakShard) history() operatorHistory { return operatorHistory{sh.recorder.All(), sh.losses} }

func (s *soak) newHost(name string) *member {
	m := &member{t: s.t, name: name, dir: mountDisks(s.t, name)[name], ports: filepath.Join(s.t.TempDir(), "ports.json")}
	h, ip := &soakHost{index: len(s.hosts)}, "127.0.0.1"
	if s.lan != nil {
		ip, m.prefix = s.lan.Address(h.index), []string{"ip", "netns", "exec", s.lan.Names[h.index]}
	}
	free := freePorts(s.t, 4)
	for i := range free {
		free[i] = net.JoinHostPort(ip, free[i])
	}
	m.sqs, m.admin, h.gossip = free[0], free[1], free[2]
	h.args = []string{
		"--listen", ip, "--data", m.dataDir(), "--ports-file", m.ports,
		"--admin-listen", m.admin, "--gossip-listen", h.gossip, "--cluster-relay-listen=:0", "--cluster-listen", free[3],
	}
	if s.db.primary != nil {
		first, second := s.db.primary.Proxy(), s.db.replica.Proxy()
		h.links = map[*postgrestest.Server]*clustertest.Proxy{s.db.primary: first, s.db.replica: second}
		h.args = append(h.args, databaseFlag, strings.Replace(first.URL(), first.Addr, first.Addr+","+second.Addr, 1))
	}
	s.hosts[m] = h
	return m
}

// configure sets each machine's arguments for its next start, according to where the nodes are now.
func (s *soak) configure() {
	for _, sh := range s.shards {
		var join []string
		for _, m := range slices.Concat(sh.members(), s.shards[0].members()) {
			join = append(join, s.hosts[m].gossip)
		}
		join = slices.Compact(slices.Sorted(slices.Values(join)))
		for _, m := range sh.machines() {
			role := []string{"--frontends", "sqs", "--sqs-listen", m.sqs}
			if strings.HasPrefix(m.name, "w") {
				role = []string{"--witness"}
			}
			m.args = slices.Concat(s.args, s.hosts[m].args, role,
				[]string{"--node", m.name, "--shard", strconv.Itoa(sh.number), "--join", strings.Join(join, ",")})
		}
	}
}

// soakAction injects a fault into a shard or acts on it as an operator, and returns the name of what it did. When it
// returns, the cluster must be able to recover without further help.
type soakAction func(*soakShard) string

// run starts the nodes and the load, performs the actions in random order, and checks the histories.
func (s *soak) run(actions ...soakAction) {
	s.configure()
	counts, drained := map[string]int{}, false
	defer func() { s.t.Logf("faults and actions: %v", counts); s.verify(drained) }()
	var addrs []string
	for _, sh := range s.shards {
		sh.start()
		sh.watch(sh.machines()...)
		for _, m := range sh.machines() {
			addrs = append(addrs, m.sqs)
		}
	}
	s.awaitHealthy()
	for _, sh := range s.shards {
		sh.load = &clusterLoad{
			t: s.t, recorder: sh.recorder, addrs: addrs,
			queuePrefix: fmt.Sprintf("s%d-", sh.number), producerPause: soakProducerPause, maxBacklog: soakMaxBacklog,
		}
		sh.load.run()
	}
	for i := range faultCount(s.t, len(actions)) {
		if i%len(actions) == 0 {
			s.r.Shuffle(len(actions), func(i, j int) { actions[i], actions[j] = actions[j], actions[i] })
		}
		sh, began := oneOf(s.r, s.shards), time.Now()
		name := actions[i%len(actions)](sh)
		s.awaitHealthy()
		for _, sh := range s.shards {
			sh.load.awaitProgress(soakStep)
		}
		counts[name]++
		sh.logEvent(fmt.Sprintf("step %d is done after %.1f s: %s", i+1, time.Since(began).Seconds(), name))
		if s.t.Failed() {
			return
		}
	}
	for _, sh := range s.shards {
		sh.load.drain()
		sh.verifyReplicas(sh.a)
	}
	drained = true
}

// verify checks the histories. It also runs after a failed step, because split brain usually halts the cluster. It saves
// the nodes' logs even if the test passes, because they explain the slow steps.
func (s *soak) verify(drained bool) {
	for _, sh := range s.shards {
		h := sh.history()
		if len(s.shards) > 1 {
			// A router can lose the response to a receive without its client noticing.
			for _, o := range h.ops {
				if o.Kind == history.Fault {
					h.ops = append(h.ops, history.Op{Kind: history.Receive, Outcome: history.Unknown, Queue: loadStandard, Call: o.Call, Return: o.Return})
				}
			}
		}
		s.t.Logf("shard %d: %d confirmed losses; history: %s", sh.number, len(sh.losses), sh.recorder.Totals())
		if drained {
			sh.report(h.violations())
		} else {
			sh.report(h.conflicts())
		}
	}
	for m, h := range s.hosts {
		if m.process != nil {
			must(s.t, os.WriteFile(filepath.Join(s.t.ArtifactDir(), fmt.Sprintf("host%d.log", h.index+1)), []byte(m.earlierOutput+m.process.Log.String()), 0o600))
		}
	}
	if !s.t.Failed() {
		return
	}
	for _, sh := range s.shards {
		ops, err := json.Marshal(sh.recorder.All())
		must(s.t, err)
		must(s.t, os.WriteFile(filepath.Join(s.t.ArtifactDir(), fmt.Sprintf("history%d.json", sh.number)), ops, 0o600))
		s.t.Logf("shard %d: losses %+v", sh.number, sh.losses)
	}
}

// report fails the test for each violation. It prints only the first few of each kind.
func (sh *soakShard) report(violations []string) {
	counts := map[string]int{}
	for _, v := range violations {
		kind, _, _ := strings.Cut(v, ":")
		counts[kind]++
		if counts[kind] <= 3 && len(counts) <= harness.MaxViolations {
			sh.t.Errorf("shard %d: %s", sh.number, v)
		}
	}
	if len(violations) > 0 {
		sh.t.Logf("shard %d: violations by kind: %v", sh.number, counts)
	}
}

// start starts all nodes of the shard.
func (sh *soakShard) start() {
	for _, m := range sh.members() {
		m.launch()
	}
	for _, m := range sh.members() {
		m.await()
	}
}

// awaitHealthy waits for full redundancy. On a saturated machine, a new log replica can take a minute to catch up.
func (s *soak) awaitHealthy() {
	deadline := time.Now().Add(2 * clusterTimeout)
	for _, sh := range s.shards {
		for err := sh.health(); err != nil; err = sh.health() {
			for _, m := range sh.members() {
				if m.exited() {
					s.t.Fatalf("node %s exited (%v):\n%s", m.name, m.process.Err, m.outputTail())
				}
			}
			if time.Now().After(deadline) {
				s.t.Fatalf("shard %d did not become healthy: %v", sh.number, err)
			}
			time.Sleep(slowPollInterval)
		}
	}
	if len(s.shards) > 1 {
		s.shards[0].a.command("shard", "ls")
	}
}

// command repeats a command against the node's admin API until it succeeds, as an operator would.
func (m *member) command(args ...string) {
	m.t.Helper()
	retry(m.t, "run "+strings.Join(args, " "), func() error {
		_, err := runBroker(m.t, append(args, "--admin", m.admin)...)
		return err
	})
}
