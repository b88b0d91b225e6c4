package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/status"
	"github.com/leasemq/broker/internal/testing/tier"
)

// These tests erase every broker's disk, so that the data must come from the database.

func TestPostgresOutlivesTheBrokers(t *testing.T) {
	tier.Integration(t)
	postgres().testWipes(t)
}

func TestMySQLOutlivesTheBrokers(t *testing.T) {
	tier.Slow(t)
	mysql().testWipes(t)
}

func TestPostgresDumpRestoresEmptyBrokers(t *testing.T) {
	tier.Slow(t)
	postgres().testDump(t)
}

func TestMySQLDumpRestoresEmptyBrokers(t *testing.T) {
	tier.Slow(t)
	mysql().testDump(t)
}

func TestPostgresDamagedCheckpointIsRefused(t *testing.T) {
	tier.Slow(t)
	postgres().testDamagedCheckpoint(t)
}

func TestMySQLDamagedCheckpointIsRefused(t *testing.T) {
	tier.Slow(t)
	mysql().testDamagedCheckpoint(t)
}

// erase kills the node and deletes its data directory.
func (m *member) erase() {
	m.t.Helper()
	m.kill()
	must(m.t, os.RemoveAll(m.dataDir()))
}

// wipe erases both brokers and starts them again.
func (p *databasePair) wipe() {
	p.each((*member).erase)
	p.each((*member).launch)
	p.each((*member).await)
}

// churn passes 4 MiB through a queue of the given broker, which makes the log grow while the store stays small.
func churn(m *member) error {
	c, err := harness.TryDialSTOMP(m.t, m.process.STOMP)
	if err != nil {
		return err
	}
	defer c.Conn.Close()
	body := strings.Repeat("compressible ", 20_000)
	for range 16 {
		if err := c.Do("SEND", body, "destination", "/queue/churn"); err != nil {
			return err
		}
	}
	return m.adminRequest(http.MethodPost, "/api/v1/queues/churn/purge", statusTimeout, nil)
}

// forceCheckpoint makes the log grow until it starts at a new checkpoint.
func (p *databasePair) forceCheckpoint() {
	p.t.Helper()
	primary, _ := p.awaitPrimary("")
	before, err := primary.status()
	must(p.t, err)
	retry(p.t, "wait for a checkpoint", func() error {
		s, err := primary.status()
		if err != nil || s.Log.First > before.Log.Last {
			return err
		}
		return errors.Join(fmt.Errorf("the log is %+v", s.Log), churn(primary))
	})
}

func holdsAllData(s status.Cluster) bool { return s.Log.HoldsAllData != nil && *s.Log.HoldsAllData }

// testWipes restores from the whole log, then from a checkpoint, and then from the checkpoint that follows a reseed.
func (d database) testWipes(t *testing.T) {
	t.Parallel()
	p := d.startPair(t, "--cluster-ack", "all")
	p.wipe()
	p.ledger.write(20)

	p.forceCheckpoint()
	p.ledger.write(20)
	p.wipe()
	p.ledger.write(20)
	p.awaitEqualStores()
	out, err := runBroker(t, "cluster", "status", "--admin", "http://"+p.a.admin)
	if err != nil || !strings.Contains(out, "the database holds all data") {
		t.Errorf("cluster status printed (error %v):\n%s", err, out)
	}

	p.db.Exec(d.dropTables)
	p.reseedHalted()
	p.wipe()
	p.ledger.write(20)
	p.ledger.requireNoLoss()
}

// testDump takes a dump under traffic, and restores it into an empty database and empty brokers. Since the ledger sends its
// messages one batch after another, the result must be one of the ledger's states during the dump.
func (d database) testDump(t *testing.T) {
	t.Parallel()
	p := d.startPair(t)
	p.forceCheckpoint()
	p.ledger.write(20)
	retry(t, "drain the queue", p.ledger.drain)
	primary, _ := p.awaitPrimary("")

	var batches [][]string
	send := func() {
		p.ledger.expected = map[string]expectation{}
		must(t, p.ledger.send())
		batches = append(batches, p.ledger.bodies(mustExist))
		must(t, churn(primary))
	}
	send()
	dir := t.TempDir()
	dumped := make(chan error)
	go func() { dumped <- p.db.Dump(dir) }()
	for finished := false; !finished; send() {
		select {
		case err := <-dumped:
			must(t, err)
			finished = true
		default:
		}
	}

	p.each((*member).erase)
	restored := d.start(t)
	must(t, restored.Load(dir))
	p.each(func(m *member) { m.useDatabase(restored.URL()) })
	p.each((*member).start)
	for _, body := range slices.Concat(batches...) {
		p.ledger.expected[body] = mustExist
	}
	retry(t, "drain the queue", p.ledger.drain)
	received := p.ledger.bodies(mustNotExist)
	prefix := slices.Concat(batches[:len(received)/ledgerBatch]...)
	slices.Sort(prefix)
	if len(received) == 0 || !slices.Equal(received, prefix) {
		t.Errorf("the dump has %d messages, which are not the first of the %d batches", len(received), len(batches))
	}
	t.Logf("the dump has %d of %d batches", len(received)/ledgerBatch, len(batches))
}

// testDamagedCheckpoint checks that empty brokers serve nothing from a damaged database, and recover once it is repaired.
func (d database) testDamagedCheckpoint(t *testing.T) {
	t.Parallel()
	p := d.startPair(t)
	p.ledger.write(1000)
	p.forceCheckpoint()
	const afterCheckpoint = "a message that only the log has"
	harness.DialSTOMP(t, p.a.process.STOMP).Must(t, "SEND", afterCheckpoint, "destination", "/queue/other")
	p.ledger.write(20)
	p.each((*member).erase)
	const remove, inCheckpoint = "DELETE FROM %s WHERE %s", ".sst" // the name of a table file
	for _, damage := range []struct{ sql, rowsWith, want string }{
		{d.changeRow, inCheckpoint, "damaged"},
		{remove, inCheckpoint, "deleted"},
		{remove, afterCheckpoint, "the log is incomplete"},
	} {
		repair := p.db.Backup()
		for _, table := range []string{"leasemq_leasemq_log_0", "leasemq_leasemq_log_1"} {
			p.db.Exec(fmt.Sprintf(damage.sql, table, fmt.Sprintf("POSITION('%s' IN data) > 0", damage.rowsWith)))
		}
		p.each((*member).start)
		p.each(func(m *member) { m.awaitAdminText("/readyz", "503 Service", "restore from "+d.name, damage.want) })
		if p.ledger.send() == nil {
			t.Fatal("a send was acknowledged")
		}
		p.each((*member).erase)
		repair()
	}
	p.each((*member).start)
	p.ledger.requireNoLoss()
}

// An emptied broker cannot know whether the cluster has admin roles until it has restored them.
func TestPostgresEmptyBrokerKeepsItsAdminAPIClosed(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	db := postgres().start(t)
	link := db.Proxy()
	m := startReplacement(t, link.URL())
	m.awaitAdminText("/api/v1/queues", "200 OK")

	link.Cut()
	m.kill()
	m.start()
	m.awaitAdminText("/api/v1/cluster", "200 OK") // its directory shows that the cluster has no roles
	link.Heal()
	m.awaitAdminText("/readyz", "200 OK")
	_, err := runBroker(t, "user", "add", "root", "--role", "admin", "--yes", "--admin", "http://"+m.admin)
	must(t, err)
	m.awaitAdminText("/api/v1/queues", "401 Unauthorized")

	link.Cut()
	m.erase()
	for range 2 { // the second start finds a store, which is still empty
		m.kill()
		m.start()
		out, err := runBroker(t, "cluster", "status", "--admin", "http://"+m.admin)
		if err == nil || !strings.Contains(out, "until it has loaded the users") {
			t.Fatalf("cluster status printed (error %v):\n%s", err, out)
		}
	}
	link.Heal()
	must(t, harness.Eventually(clusterTimeout, func() (bool, error) {
		err := m.adminRequest(http.MethodGet, "/api/v1/cluster", statusTimeout, nil)
		if err == nil {
			return false, errors.New("an anonymous request was admitted")
		}
		return strings.Contains(err.Error(), "status 401"), nil
	}))
}

// startReplacement starts a broker with an empty directory and new addresses, as a container platform does.
func startReplacement(t *testing.T, url string, args ...string) *member {
	t.Helper()
	free := freePorts(t, 2)
	m := &member{
		t: t, dir: t.TempDir(), ports: filepath.Join(t.TempDir(), "ports.json"),
		sqs: "127.0.0.1:" + free[0], admin: "127.0.0.1:" + free[1],
	}
	m.args = append([]string{
		databaseFlag, url, "--data", m.dataDir(), "--ports-file", m.ports, "--log-level", "info",
		"--frontends", "sqs,stomp", "--sqs-listen", m.sqs, "--stomp-listen=:0", "--stomp-ws-listen=:0", "--admin-listen", m.admin,
		"--cluster-relay-listen=:0", "--cluster-listen", ":" + freePorts(t, 1)[0], "--gossip-listen=:0",
	}, args...)
	m.start()
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("end of the log of the broker at %s:\n%s", m.admin, m.outputTail())
		}
	})
	return m
}

// TestPostgresBrokerIsReplacedRepeatedly replaces a single broker in each way that a container platform does. Nothing of
// the old brokers may remain in the status.
func TestPostgresBrokerIsReplacedRepeatedly(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	url := postgres().start(t).URL()
	current := startReplacement(t, url)
	l := newLedger(t, harness.NewRand(t), current.sqs)
	gossip := ""
	for i, step := range []struct {
		named, joins, overlaps bool
		end                    func(*member)
	}{
		{end: (*member).kill},
		{overlaps: true, end: (*member).stop},
		{named: true, overlaps: true, end: (*member).kill},
		{named: true, joins: true, overlaps: true, end: (*member).stop},
		{named: true, joins: true, overlaps: true, end: (*member).kill},
	} {
		l.write(20)
		var args []string
		if step.named {
			args = append(args, "--node", fmt.Sprint("task-", i))
		}
		if step.joins {
			args = append(args, "--join", gossip)
		}
		gossip = "127.0.0.1:" + freePorts(t, 1)[0]
		args = append(args, "--gossip-listen", gossip)

		old := current
		if !step.overlaps {
			step.end(old)
		}
		current = startReplacement(t, url, args...)
		current.awaitAdminText("/readyz", "200 OK")
		if step.overlaps {
			l.write(20) // the old broker keeps serving
			step.end(old)
		}
		l.useBroker(current)
		retry(t, "wait for a healthy cluster of one", func() error {
			s, err := current.status()
			if err == nil && (len(s.Nodes) != 1 || len(s.Problems) > 0 || !holdsAllData(s)) {
				text, _ := json.Marshal(s)
				err = fmt.Errorf("the status is %s", text)
			}
			return err
		})
	}
	l.requireNoLoss()
}

// runAs runs a command against an admin listener, anonymously if user is empty. All users have the same password.
func runAs(t *testing.T, user, admin string, args ...string) error {
	const password = "correct-horse-battery"
	cmd := exec.CommandContext(t.Context(), os.Getenv(harness.BrokerVariable), append(args, "--admin", admin)...)
	if user != "" {
		cmd.Env = []string{"BROKER_ADMIN_USER=" + user, "BROKER_ADMIN_PASSWORD=" + password}
	}
	cmd.Stdin = strings.NewReader(password) // for a new user
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// A single broker that waits for another has no connection to it, and its disk may be older than the first role.
func TestPostgresWaitingBrokerRequiresALogin(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	url := postgres().start(t).URL()
	as := func(user string, m *member, args ...string) error { return runAs(t, user, m.admin, args...) }

	stale := startReplacement(t, url)
	stale.awaitAdminText("/readyz", "200 OK")
	stale.stop()
	primary := startReplacement(t, url)
	primary.awaitAdminText("/api/v1/queues", "200 OK")
	must(t, as("", primary, "user", "add", "ann", "--role", "admin", "--yes"))

	stale.start()
	stale.awaitAdminText("/readyz?verbose", "200 OK", "another broker is the primary")
	if text := stale.adminText("/api/v1/backups"); !strings.Contains(text, "401 Unauthorized") {
		t.Errorf("a disk from before the first role gave an anonymous client %s", text)
	}
	must(t, as("ann", stale, "backup", "ls"))
}

// A platform stops the old broker once the new one is ready.
func TestPostgresReplacementWithTheWrongSecretIsNotReady(t *testing.T) {
	tier.Integration(t)
	t.Parallel()
	url := postgres().start(t).URL()
	secret := func(text string) string {
		path := filepath.Join(t.TempDir(), "secret")
		must(t, os.WriteFile(path, []byte(strings.Repeat(text, 8)), 0o600))
		return "--cluster-secret-file=" + path
	}
	old := startReplacement(t, url, secret("right"))
	old.awaitAdminText("/api/v1/queues", "200 OK")
	for _, args := range [][]string{{"user", "add", "app", "--generate"}, {"user", "key", "add", "app"}} {
		_, err := runBroker(t, append(args, "--yes", "--admin", "http://"+old.admin)...)
		must(t, err)
	}
	startReplacement(t, url, secret("wrong")).awaitAdminText("/readyz", "503 Service", "give it the cluster secret")
	startReplacement(t, url, secret("right")).awaitAdminText("/readyz", "200 OK")
}

func TestPostgresReseedSparesAnUnknownPrimary(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	d := postgres()
	db := d.start(t)
	old := startReplacement(t, db.URL())
	l := newLedger(t, harness.NewRand(t), old.sqs)
	l.write(500)
	db.Exec(d.dropTables)
	old.awaitAdminText("/readyz", "diverged")
	empty := startReplacement(t, db.URL())
	empty.awaitAdminText("/readyz", "200 OK")

	reseed := []string{"cluster", "reseed", "broker", "--yes", "--admin", "http://" + old.admin}
	if out, err := runBroker(t, reseed...); err == nil || !strings.Contains(out, "another broker is serving") {
		t.Fatalf("the reseed printed (error %v):\n%s", err, out)
	}
	empty.stop()
	_, err := runBroker(t, reseed...)
	must(t, err)
	old.erase()
	l.useBroker(startReplacement(t, db.URL()))
	l.requireNoLoss()
}

// A broker that is down must stay in the status of a pair, because cluster.join lists two brokers.
func TestPostgresPairReportsItsStoppedBroker(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	p := postgres().startPair(t)
	p.b.stop()
	p.forceCheckpoint()
	p.a.awaitAdminText("/api/v1/cluster", "b cannot be reached")
	p.b.start()
	p.requireRecovery(p.b)
}

func TestPostgresShardsOutliveTheirBrokers(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	c := harness.StartShards(t, 2, databaseFlag, postgres().start(t).URL(),
		"--set", fmt.Sprintf("policies=[{match: %s, shards: [0, 1]}]", ledgerQueue))
	l := newLedger(t, harness.NewRand(t), c.Shards[0].Members[0].Addr("sqs"), c.Shards[1].Members[0].Addr("sqs"))
	for _, wiped := range [][]*harness.Shard{c.Shards[1:], c.Shards[:1], c.Shards} {
		l.write(100)
		for _, shard := range wiped {
			shard.Kill()
			for _, m := range shard.Members {
				must(t, os.RemoveAll(m.Dir))
			}
		}
		for _, shard := range wiped {
			shard.Start()
		}
		c.AwaitActive(c.Shards...)
	}
	l.requireNoLoss()
}
