package cluster

import (
	"crypto/sha256"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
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

// TestUpgradeToFormat8 checks that the binary under test does not run beside nodes that lack format 8, that it takes over their
// data once they have stopped, and that the old version refuses the data after the format has been raised.
func TestUpgradeToFormat8(t *testing.T) {
	requireSoak(t)
	if !filepath.IsAbs(os.Getenv("LEASEMQ_UPGRADE_FROM")) {
		t.Setenv("LEASEMQ_UPGRADE_FROM", format7Revision)
	}
	u := formatUpgrade{harness.EarlierBroker(t), os.Getenv(harness.BrokerVariable)}
	t.Setenv(harness.BrokerVariable, u.old)
	t.Run("standalone", u.testStandalone)
	t.Run("embedded", u.testEmbedded)
	t.Run("backup", u.testBackup)
	t.Run("PostgreSQL", u.testDatabase)
	t.Run("shards", u.testShards)
}

// requireWaits restarts a node with the new binary, and requires that it does not join, although its first seed never responds.
func (u formatUpgrade) requireWaits(m *member) {
	m.t.Helper()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	must(m.t, err)
	defer silent.Close()
	seeds := &m.args[slices.Index(m.args, "--join")+1]
	original := *seeds
	*seeds = silent.Addr().String() + "," + original
	defer func() { *seeds = original }()

	m.stop()
	m.binary = u.current
	m.launch()
	retry(m.t, "wait for the refusal", func() error {
		log := m.process.Log.String()
		if !strings.Contains(log, "cannot join the cluster") || !strings.Contains(log, "to v0.2.0 first") {
			return fmt.Errorf("node %s has logged:\n%s", m.name, log)
		}
		return nil
	})
}

// restartAllWith stops the nodes, and then starts them with the binary.
func restartAllWith(binary string, members ...*member) {
	for _, m := range members {
		m.stop()
	}
	for _, m := range members {
		m.binary = binary
		m.start()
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
	tc := startCluster(t)
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
	retry(t, "wait for a healthy cluster", tc.health)
	backlog.write(20)
	u.requireWaits(tc.b)
	restartWith(tc.b, u.old) // its log has not been converted
	retry(t, "wait for a healthy cluster", tc.health)
	backlog.write(20)

	// The witness keeps running the old version, which must not stop the others.
	tc.b.stop()
	tc.a.stop()
	for _, m := range []*member{tc.a, tc.b} {
		m.args = append(m.args, configFlag(t, limitedQueue)...)
		m.binary = u.current
		m.start()
	}
	retry(t, "wait for the declared setting", func() error { return checkRate(tc.a, "limited.fifo", "5/s", true) })
	backlog.write(20)
	out, _ := runBroker(t, "cluster", "status", "--admin", "http://"+tc.a.admin)
	if !strings.Contains(out, "node w is refused, because it runs v0.1.0") {
		t.Errorf("the status does not name the old node:\n%s", out)
	}
	restartWith(tc.w, u.current)
	retry(t, "wait for a healthy cluster", tc.health)
	backlog.requireNoLoss()
}

// testBackup returns from an upgraded cluster to the old version, which cannot read the converted log.
func (u formatUpgrade) testBackup(t *testing.T) {
	tc := startCluster(t)
	backlog := newLedger(t, harness.NewRand(t), tc.a.sqs, tc.b.sqs)
	restartAllWith(u.current, tc.members()...)
	retry(t, "wait for a healthy cluster", tc.health)
	backlog.write(20)
	backup := filepath.Join(t.TempDir(), "backup.tar")
	t.Setenv(harness.BrokerVariable, u.current)
	primary, _ := tc.awaitPrimary("")
	_, err := runBroker(t, "backup", "download", backup, "--admin", "http://"+primary.admin)
	must(t, err)

	t.Setenv(harness.BrokerVariable, u.old)
	for _, m := range tc.members() {
		m.stop()
		must(t, os.RemoveAll(m.dataDir()))
	}
	_, err = runBroker(t, "restore", backup, "--data", tc.a.dataDir(), "--node", "a")
	must(t, err)
	for _, m := range tc.members() {
		m.binary = u.old
		m.start()
	}
	retry(t, "wait for a healthy cluster", tc.health)
	backlog.requireNoLoss()
}

func (u formatUpgrade) testDatabase(t *testing.T) {
	p := postgres().startPair(t)
	p.ledger.write(20)
	u.requireWaits(p.b)
	for _, binary := range []string{u.current, u.old, u.current} {
		restartAllWith(binary, p.a, p.b)
		retry(t, "wait for a healthy cluster", p.health)
		p.makePrimary(p.b)
		p.ledger.write(20)
	}
	p.b.args = append(p.b.args, configFlag(t, limitedQueue)...)
	p.a.stop()
	restartWith(p.b, u.current)
	retry(t, "wait for the declared setting", func() error { return checkRate(p.b, "limited.fifo", "5/s", true) })

	// The old version must stop where the log raises the format.
	p.a.binary = u.old
	p.a.requireStartFails("unsupported change version 4")
	p.a.args = append(p.a.args, configFlag(t, limitedQueue)...)
	p.a.binary = u.current
	p.a.start()
	retry(t, "wait for a healthy cluster", p.health)
	p.ledger.requireNoLoss()
}

func (u formatUpgrade) testShards(t *testing.T) {
	c := harness.StartShards(t, 2)
	home, other := adoptShard(t, c.Shards[0]), adoptShard(t, c.Shards[1])
	u.requireWaits(other.b)
	restartAllWith(u.current, slices.Concat(home.members(), other.members())...)
	retry(t, "wait for a healthy shard", home.health)
	retry(t, "wait for a healthy shard", other.health)

	// A whole shard of the old version is refused.
	for _, m := range other.members() {
		m.stop()
		must(t, os.RemoveAll(m.dataDir()))
	}
	for _, m := range other.members() {
		m.binary = u.old
		m.start()
	}
	retry(t, "wait for the refusal", func() error {
		out, _ := runBroker(t, "shard", "ls", "--admin", "http://"+home.a.admin)
		if !strings.Contains(out, "shard 1 is refused, because it runs v0.1.0") {
			return fmt.Errorf("the shards are:\n%s", out)
		}
		return nil
	})
}
