package cluster

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// format7Revision is the last revision that reads only format 7 of the store.
const format7Revision = "427f5e60"

// Configurations that need format 8.
const (
	limitedQueue  = "queues: {limited.fifo: {fifo: true, delivery_rate: 5/s}}\n"
	limitedPolicy = "policies: [{match: paced, delivery_rate: 7/s}]\n"
)

func configFlag(t *testing.T, content string) []string {
	path := filepath.Join(t.TempDir(), "broker.yaml")
	must(t, os.WriteFile(path, []byte(content), 0o600))
	return []string{"--config", path}
}

// runWith runs a command of the given binary against the admin API at the address.
func runWith(t *testing.T, binary, admin string, args ...string) (string, error) {
	defer t.Setenv(harness.BrokerVariable, os.Getenv(harness.BrokerVariable))
	t.Setenv(harness.BrokerVariable, binary)
	return runBroker(t, append(args, "--admin", "http://"+admin)...)
}

// checkRate returns an error unless the queue exists, and has the delivery rate exactly if want is set.
func checkRate(m *member, queue, rate string, want bool) error {
	var q map[string]any
	if err := m.adminRequest(http.MethodGet, "/api/v1/queues/"+queue, statusTimeout, &q); err != nil {
		return err
	}
	if effective := fmt.Sprint(q["effective_settings"]); strings.Contains(effective, rate) != want {
		return fmt.Errorf("queue %s has the settings %s; want the rate %s: %t", queue, effective, rate, want)
	}
	return nil
}

func TestNewClusterUsesFormat8AtOnce(t *testing.T) {
	tier.Integration(t)
	config := configFlag(t, limitedQueue+limitedPolicy)
	verify := func(t *testing.T, m *member) {
		retry(t, "create a queue", func() error {
			_, err := runBroker(t, "queue", "create", "paced", "--admin", "http://"+m.admin)
			return err
		})
		must(t, checkRate(m, "limited.fifo", "5/s", true))
		must(t, checkRate(m, "paced", "7/s", true))
		if log := m.process.Log.String(); strings.Contains(log, "until the upgrade is complete") {
			t.Errorf("a setting was refused:\n%s", log)
		}
	}
	t.Run("embedded", func(t *testing.T) {
		primary, _ := startCluster(t, config...).awaitPrimary("")
		verify(t, primary)
	})
	t.Run("one broker on PostgreSQL", func(t *testing.T) {
		n := harness.StartNode(t, append(config, "--data", t.TempDir(), databaseFlag, postgres().start(t).URL())...)
		verify(t, &member{t: t, admin: n.Admin, process: n})
	})
}

// formatUpgrade upgrades from format7Revision to the binary under test.
type formatUpgrade struct{ old, current string }

// TestUpgradeToFormat8 checks that the settings of format 8 are refused until every node has been upgraded, that a
// rollback works until they are used, and that the old version then refuses the data.
func TestUpgradeToFormat8(t *testing.T) {
	requireSoak(t)
	if !filepath.IsAbs(os.Getenv("LEASEMQ_UPGRADE_FROM")) {
		t.Setenv("LEASEMQ_UPGRADE_FROM", format7Revision)
	}
	u := formatUpgrade{harness.EarlierBroker(t), os.Getenv(harness.BrokerVariable)}
	t.Setenv(harness.BrokerVariable, u.old)
	t.Run("standalone", u.testStandalone)
	t.Run("embedded", u.testEmbedded)
	t.Run("PostgreSQL", u.testDatabase)
	t.Run("shards", u.testShards)
}

// requireRefused requires that no request can add a setting of format 8, and that the errors contain the reason.
func (u formatUpgrade) requireRefused(t *testing.T, admin, reason string) {
	t.Helper()
	_, err := runWith(t, u.current, admin, "queue", "create", "plain")
	must(t, err)
	for _, args := range [][]string{
		{"queue", "create", "new", "--delivery-rate", "1/s"},
		{"queue", "set", "plain", "--delivery-rate", "1/s"},
	} {
		if out, err := runWith(t, u.current, admin, args...); err == nil || !strings.Contains(out, reason) {
			t.Fatalf("%q: got the error %v and the output %q, want a refusal because %s", args, err, out, reason)
		}
	}
}

// requirePoliciesRefused is like requireRefused for policies.
func (u formatUpgrade) requirePoliciesRefused(t *testing.T, admin, reason string) {
	t.Helper()
	imported := filepath.Join(t.TempDir(), "definitions.json")
	must(t, os.WriteFile(imported,
		[]byte(`{"version": 1, "policies": [{"name": "p", "match": "p", "settings": {"history": "1d"}}]}`), 0o600))
	for _, args := range [][]string{
		{"policy", "set", "p", "--match", "p", "--history", "1d"},
		{"definitions", "import", imported, "--yes"},
		append([]string{"definitions", "apply", "--yes"}, configFlag(t, limitedPolicy)...),
	} {
		if out, err := runWith(t, u.current, admin, args...); err == nil || !strings.Contains(out, reason) {
			t.Fatalf("%q: got the error %v and the output %q, want a refusal because %s", args, err, out, reason)
		}
	}
}

func hashFiles(t *testing.T, dir string) map[string][sha256.Size]byte {
	sums := map[string][sha256.Size]byte{}
	must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		sums[path] = sha256.Sum256(content)
		return err
	}))
	return sums
}

// requireNoRollback requires that the old version refuses the data of a stopped node, and leaves it untouched.
func (u formatUpgrade) requireNoRollback(m *member) {
	m.t.Helper()
	before := hashFiles(m.t, m.dataDir())
	m.binary = u.old
	m.requireStartFails("in format 8")
	if !maps.Equal(before, hashFiles(m.t, m.dataDir())) {
		m.t.Errorf("the old version has changed the data of node %s", m.name)
	}
}

func restartWith(m *member, binary string) {
	m.t.Helper()
	m.stop()
	m.binary = binary
	m.start()
}

func (u formatUpgrade) testStandalone(t *testing.T) {
	ports := freePorts(t, 2)
	m := &member{t: t, name: "standalone", dir: t.TempDir(), ports: filepath.Join(t.TempDir(), "ports.json")}
	m.sqs, m.admin = "127.0.0.1:"+ports[0], "127.0.0.1:"+ports[1]
	m.args = []string{
		"--data", m.dataDir(), "--ports-file", m.ports, "--frontends", "sqs", "--sqs-listen", m.sqs, "--admin-listen", m.admin,
	}
	m.start()
	backlog := newLedger(t, harness.NewRand(t), m.sqs, m.sqs)
	for _, binary := range []string{u.current, u.old, u.current} {
		backlog.write(20)
		restartWith(m, binary)
	}
	args := m.args
	m.args = slices.Concat(args, configFlag(t, limitedPolicy))
	restartWith(m, u.current)
	m.kill()
	m.args = args
	u.requireNoRollback(m)
	m.binary = u.current
	m.start()
	backlog.requireNoLoss()
}

func (u formatUpgrade) testEmbedded(t *testing.T) {
	tc := startCluster(t, "--cluster-trim-after", "3s")
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
	config := configFlag(t, limitedQueue)
	upgrade := func(m *member) {
		t.Helper()
		m.args = append(m.args, config...)
		restartWith(m, u.current)
		// The cluster is not healthy while only one broker declares the queue.
		retry(t, "wait for readiness", func() error { return m.adminRequest(http.MethodGet, "/readyz", statusTimeout, nil) })
		backlog.write(20)
	}

	retry(t, "wait for a healthy cluster", tc.health)
	restartWith(tc.b, u.current)
	retry(t, "wait for a healthy cluster", tc.health)
	tc.b.stop()
	tc.b.binary = u.old
	tc.b.requireStartFails("in format 4") // the embedded log is converted at once, so this node cannot be rolled back
	tc.b.binary = u.current
	tc.b.start()
	upgrade(tc.b)
	tc.makePrimary(tc.b)
	retry(t, "wait for the declared queue", func() error { return checkRate(tc.b, "limited.fifo", "5/s", false) })
	const reason = "node a runs an earlier version, node w runs an earlier version"
	u.requireRefused(t, tc.b.admin, reason)
	u.requirePoliciesRefused(t, tc.b.admin, reason)
	forceSnapshot(t, tc.b, tc.a, false)
	backup := filepath.Join(t.TempDir(), "backup.tar")
	_, err := runWith(t, u.current, tc.b.admin, "backup", "download", backup)
	must(t, err)
	_, err = runBroker(t, "restore", backup, "--data", t.TempDir(), "--node", "a") // with the old version
	must(t, err)
	upgrade(tc.a)
	tc.w.stop()
	u.requireRefused(t, tc.b.admin, "node w ")
	tc.w.binary = u.current
	tc.w.start()
	retry(t, "wait for the declared setting", func() error { return checkRate(tc.b, "limited.fifo", "5/s", true) })
	retry(t, "wait for a healthy cluster", tc.health)
	tc.verifyReplicas(tc.a)

	tc.b.stop()
	retry(t, "use a new setting while a node is down", func() error {
		_, err := runWith(t, u.current, tc.a.admin, "policy", "set", "p", "--match", "p", "--history", "1d")
		return err
	})
	backlog.requireNoLoss()
	tc.b.args = tc.b.args[:len(tc.b.args)-len(config)]
	u.requireNoRollback(tc.b)
}

func (u formatUpgrade) testDatabase(t *testing.T) {
	p := postgres().startPair(t)
	restart := func(m *member, binary string) {
		t.Helper()
		restartWith(m, binary)
		retry(t, "wait for a healthy cluster", p.health)
		p.makePrimary(m)
		p.ledger.write(20)
	}
	restart(p.b, u.current)
	u.requireRefused(t, p.b.admin, "node a runs an earlier version")
	restart(p.a, u.current)
	restart(p.b, u.old)
	restart(p.b, u.current)
	_, err := runWith(t, u.current, p.b.admin, "queue", "set", "plain", "--delivery-rate", "1/s")
	must(t, err)
	p.verifyReplicas(p.b)
	p.a.stop()
	u.requireNoRollback(p.a)

	// Without a store, the old version replays the log, and must stop where the format was raised.
	must(t, os.RemoveAll(p.a.dataDir()))
	p.a.requireStartFails("unsupported change version 4")
	p.a.binary = u.current
	p.a.start()
	retry(t, "wait for a healthy cluster", p.health)
	p.makePrimary(p.a)
	must(t, checkRate(p.a, "plain", "1/s", true))
	p.ledger.requireNoLoss()
}

func (u formatUpgrade) testShards(t *testing.T) {
	c := harness.StartShards(t, 2, "--set", "policies=[{match: far, shards: [1]}]")
	home, other := adoptShard(t, c.Shards[0]), adoptShard(t, c.Shards[1])
	upgrade := func(tc *testCluster, m *member) {
		t.Helper()
		restartWith(m, u.current)
		retry(t, "wait for a healthy shard", tc.health)
	}
	awaitQueue := func(m *member, name string) {
		t.Helper()
		retry(t, "create a queue", func() error {
			_, err := runWith(t, u.current, m.admin, "queue", "create", name)
			return err
		})
	}

	upgrade(other, other.b)
	other.makePrimary(other.b)
	awaitQueue(other.b, "plain")
	u.requireRefused(t, other.b.admin, "shard 0 runs an earlier version")
	requireTimesRefused := func(m *member, queue string) {
		t.Helper()
		// A request that is relayed to the admin API of the old version fails there.
		reason := regexp.MustCompile("runs an earlier version|unknown object member name at /filter/until")
		for _, command := range [][]string{{"search"}, {"rm-message", "--yes"}} {
			args := slices.Concat([]string{"queue"}, command, []string{queue, "--until", "2020-01-01T00:00:00Z"})
			if out, err := runWith(t, u.current, m.admin, args...); err == nil || !reason.MatchString(out) {
				t.Fatalf("%q: got the error %v and the output %q, want a refusal because %s", args, err, out, reason)
			}
		}
	}
	requireTimesRefused(other.b, "plain")

	other.makePrimary(other.a)
	for _, m := range home.members() {
		upgrade(home, m)
	}
	awaitQueue(home.a, "far")
	requireTimesRefused(home.a, "far")
	u.requireRefused(t, home.a.admin, "node a1 runs an earlier version")
	u.requirePoliciesRefused(t, home.a.admin, "node a1 runs an earlier version")
}
