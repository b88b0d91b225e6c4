package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
)

const (
	postgresFlag = "--cluster-postgres"

	// dropTables is the SQL that erases the replication log. The DROP can deadlock with a query from a broker, and
	// PostgreSQL then aborts whichever session detects the deadlock first. The long deadlock_timeout delays detection
	// in the test's session, so that the broker's query is the one aborted.
	dropTables = "SET deadlock_timeout = '1min'; DROP SCHEMA public CASCADE; CREATE SCHEMA public"
)

// postgresPair is a cluster of two brokers whose log is in a real PostgreSQL server.
type postgresPair struct {
	*damageCluster
	db *postgrestest.Server
}

// startPostgresPair starts a healthy pair that holds some messages.
func startPostgresPair(t *testing.T, args ...string) *postgresPair {
	t.Helper()
	db := postgrestest.Start(t)
	p := &postgresPair{startDamageCluster(t, harness.NewRand(t), append(args, postgresFlag, db.URL())...), db}
	t.Cleanup(func() {
		for _, m := range p.members() {
			if strings.Contains(m.earlierOutput+m.process.Log.String(), postgrestest.Password) {
				t.Errorf("node %s logged the database password", m.name)
			}
		}
	})
	return p
}

func (p *postgresPair) each(f func(*member)) {
	f(p.a)
	f(p.b)
}

// useDatabase sets the database URL for the node's next start.
func (m *member) useDatabase(url string) { m.args[slices.Index(m.args, postgresFlag)+1] = url }

// requireStartFails starts the node and expects it to exit with an error that contains the given text.
func (m *member) requireStartFails(text string) {
	m.t.Helper()
	m.launch()
	must(m.t, harness.Eventually(clusterTimeout, func() (bool, error) { return m.exited(), nil }))
	m.requireRefusal(text)
}

// reseedAfterDivergence waits until both brokers report that their stores have diverged from the log. It then tries a
// reseed on each broker in turn, because only the broker with the newest data accepts the command.
func (p *postgresPair) reseedAfterDivergence() {
	p.t.Helper()
	p.each(func(m *member) { m.awaitAdminText("/readyz", "503 Service", "diverged") })
	if p.ledger.send() == nil {
		p.t.Fatal("a send was acknowledged after the database lost commits")
	}
	retry(p.t, "reseed", func() (err error) {
		for _, m := range p.members() {
			if _, err = runBroker(p.t, "cluster", "reseed", "--confirm", m.name, "--admin", "http://"+m.admin); err == nil {
				break
			}
		}
		return err
	})
	p.ledger.write(20)
	p.awaitHealthy()
}

// TestPostgresPairKeepsMessages checks that two brokers whose log is in PostgreSQL lose no messages. It causes a
// failover, cuts a broker's connection to the database, crashes the database, and finally erases the log from the
// database.
func TestPostgresPairKeepsMessages(t *testing.T) {
	t.Parallel()
	p := startPostgresPair(t)
	primary, standby := p.awaitPrimary("")
	primary.kill()
	p.ledger.write(20)
	primary.useDatabase("")
	primary.requireStartFails("whose log is in PostgreSQL")

	standby.kill()
	link := p.db.Proxy()
	primary.useDatabase(link.URL())
	primary.start()
	p.ledger.write(20) // the restarted broker must catch up and serve clients while the other broker is down
	standby.start()
	link.Cut()
	p.awaitPrimary(primary.name)
	link.Heal()
	p.ledger.write(20)

	p.db.Crash()
	standby.awaitAdminText("/api/v1/cluster", "PostgreSQL is offline", `"failures_tolerated":0`)
	p.db.Start()
	p.ledger.write(20)

	p.awaitHealthy()
	p.db.Exec(dropTables)
	p.reseedAfterDivergence()
	p.ledger.requireNoLoss()
}

// TestPostgresSurvivesFaultsUnderLoad runs SQS clients while it injects each kind of database fault, as well as random
// broker faults. It then checks the clients' recorded operations for violations such as lost messages.
func TestPostgresSurvivesFaultsUnderLoad(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	p, r := startPostgresPair(t), harness.NewRand(t)
	links := map[*member]*clustertest.Proxy{p.a: p.db.Proxy(), p.b: p.db.Proxy()}
	for m, link := range links {
		m.useDatabase(link.URL())
		p.restart(m)
	}
	p.watch()
	p.awaitPrimary("")
	l := startLoad(t, p.recorder, p.a.sqs, p.b.sqs)
	for _, outage := range []time.Duration{clusterLease / 10, 2 * clusterLease} {
		for i := range 5 {
			l.awaitProgress(loadStep)
			primary, _ := p.awaitPrimary("")
			link := links[primary]
			fault := []struct{ begin, end func() }{
				{p.db.Stop, p.db.Start}, {p.db.Crash, p.db.Start}, {link.Cut, link.Heal}, {link.Freeze, link.Heal}, {link.DropResponses, link.Heal},
			}[i]
			p.logEvent(fmt.Sprintf("database fault %d for %v", i, outage))
			fault.begin()
			time.Sleep(outage)
			fault.end()
			l.awaitProgress(loadStep)
			p.injectFault(oneOf(r, p.members()), r)
			p.awaitStandby()
		}
	}
	l.finish()
	p.verifyReplicas(p.a)
}

// TestPostgresRecovery runs scenarios after which the pair must be healthy and have every acknowledged message.
func TestPostgresRecovery(t *testing.T) {
	requireSoak(t)
	t.Parallel()
	var wg sync.WaitGroup
	defer wg.Wait()
	for name, scenario := range map[string]func(*postgresPair){
		"restored-while-running":  (*postgresPair).restoreWhileRunning,
		"restored-while-stopped":  (*postgresPair).restoreWhileStopped,
		"restored-before-reseed":  (*postgresPair).restoreEarlierGeneration,
		"outdated-broker-serves":  (*postgresPair).serveFromOutdatedBroker,
		"emptied-with-one-broker": (*postgresPair).emptyDatabaseAndBroker,
		"paused-during-reseed":    (*postgresPair).reseedWithoutPausedBroker,
		"unsafe-settings":         (*postgresPair).useUnsafeSettings,
		"restored-backup":         (*postgresPair).restoreBackup,
	} {
		wg.Go(func() {
			t.Run(name, func(t *testing.T) {
				p := startPostgresPair(t)
				scenario(p)
				p.requireRecovery(p.b)
			})
		})
	}
}

func (p *postgresPair) restoreWhileRunning() {
	restore := p.db.Backup()
	p.ledger.write(50)
	restore()
	p.reseedAfterDivergence()
}

// loseCommitsOfA makes the database lose commits that broker "a" has applied but broker "b" has not. It does so by
// restoring an older backup of the database. Both brokers are stopped when it returns.
func (p *postgresPair) loseCommitsOfA() {
	p.b.stop()
	restore := p.db.Backup()
	p.ledger.write(50)
	p.a.stop()
	restore()
}

func (p *postgresPair) restoreWhileStopped() {
	p.loseCommitsOfA()
	p.each((*member).start)
	p.reseedAfterDivergence()
}

func (p *postgresPair) serveFromOutdatedBroker() {
	p.loseCommitsOfA()
	p.b.start()
	p.awaitPrimary("a")
	p.a.start()
	p.a.awaitAdminText("/readyz", "diverged")
	p.b.stop()
	p.reseedWithoutB()
	p.b.start()
}

func (p *postgresPair) reseedWithoutB() {
	retry(p.t, "reseed without b", func() error {
		_, err := runBroker(p.t, "cluster", "reseed", "--confirm", "a without b", "--admin", "http://"+p.a.admin)
		return err
	})
}

func (p *postgresPair) reseedWithoutPausedBroker() {
	p.awaitEqualStores()
	p.b.freeze()
	p.db.Exec(dropTables)
	p.reseedWithoutB()
	p.b.thaw()
}

func (p *postgresPair) restoreEarlierGeneration() {
	restore := p.db.Backup()
	p.db.Exec(dropTables)
	p.reseedAfterDivergence()
	p.each((*member).stop)
	restore()
	p.each((*member).start)
	p.reseedAfterDivergence()
}

func (p *postgresPair) emptyDatabaseAndBroker() {
	p.awaitEqualStores()
	p.each((*member).stop)
	p.db.Exec(dropTables)
	must(p.t, os.RemoveAll(p.a.dataDir()))
	p.a.start()
	p.a.awaitAdminText("/readyz", "waiting for a second broker")
	p.b.start()
	p.reseedAfterDivergence()
}

func (p *postgresPair) useUnsafeSettings() {
	p.b.stop()
	for _, setting := range []string{"fsync", "synchronous_commit"} {
		p.db.Set(setting, "off")
		p.b.requireStartFails(setting + "=off")
		p.a.awaitAdminText("/readyz", "503 Service", "can lose acknowledged commits")
		p.db.Set(setting, "on")
		p.ledger.write(20)
	}
	must(p.t, os.RemoveAll(p.b.dataDir()))
	p.b.useDatabase("")
	p.b.requireStartFails("on all nodes or on none")
	p.db.Exec("CREATE DATABASE other")
	p.b.useDatabase(strings.Replace(p.db.URL(), "/postgres?", "/other?", 1))
	p.b.start()
	p.b.awaitAdminText("/readyz", "diverged")
	p.b.useDatabase(p.db.URL())
	p.restart(p.b)
}

// restoreBackup replaces both stores, while the database still holds the log of the old cluster. The restored broker
// must leave that log alone as long as the old cluster uses it.
func (p *postgresPair) restoreBackup() {
	file := filepath.Join(p.t.TempDir(), "backup.tar")
	_, err := runBroker(p.t, "backup", "download", file, "--admin", "http://"+p.b.admin)
	must(p.t, err)
	p.b.stop()
	_, err = runBroker(p.t, "restore", file, "--data", p.b.dataDir(), "--node", p.b.name, "--yes")
	must(p.t, err)
	p.awaitPrimary("b")
	p.b.start()
	p.b.awaitAdminText("/readyz", "a running cluster is using the log")
	p.each((*member).stop)
	must(p.t, os.RemoveAll(p.a.dataDir()))
	p.b.start()
	p.a.start()
}
