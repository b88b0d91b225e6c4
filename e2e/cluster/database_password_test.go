package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

func TestPostgresPasswordIsRotated(t *testing.T) {
	tier.Integration(t)
	postgres().testPasswordRotation(t, "ALTER USER leasemq PASSWORD ")
}

func TestMySQLPasswordIsRotated(t *testing.T) {
	tier.Slow(t)
	mysql().testPasswordRotation(t, "ALTER USER leasemq IDENTIFIED BY ")
}

// testPasswordRotation breaks a single broker's connections at each stage of a change of its database password.
func (d database) testPasswordRotation(t *testing.T, alterUser string) {
	t.Parallel()
	db := d.start(t)
	link := db.Proxy()
	file := filepath.Join(t.TempDir(), "url")
	write := func(text string) { must(t, os.WriteFile(file, []byte(text), 0o600)) }
	url := func(password string) string { return strings.Replace(link.URL(), d.password, password, 1) }
	write(link.URL())
	m := startReplacement(t, "", databaseFlag+"-file", file)
	l := newLedger(t, harness.NewRand(t), m.sqs)
	l.write(20)
	reconnect := func() {
		link.Heal() // closes the connections
		l.write(20)
	}

	write(url("rotated-first"))
	db.Exec(alterUser + "'rotated-first'")
	reconnect()
	must(t, os.Remove(file))
	reconnect()
	write(url("rotated-second")[:len("postgres://leasemq:rot")])
	reconnect()

	// The database has the new password first, for so long that the broker gives up its lease.
	write(url("rotated-first"))
	db.Exec(alterUser + "'rotated-second'")
	link.Heal()
	must(t, harness.Eventually(clusterTimeout, func() (bool, error) {
		return strings.Contains(m.process.Log.String(), "no longer the primary"), nil
	}))
	time.Sleep(2 * clusterLease) // its attempts to take over again fail too
	m.awaitAdminText("/readyz", "503 Service", "cannot write to "+d.name)
	write(url("rotated-second"))
	l.write(20)

	write(strings.Replace(url("rotated-third"), "/leasemq?", "/other?", 1))
	m.awaitAdminText("/api/v1/node", "restart to apply cluster.database_url_file")
	reconnect()
	write(url("rotated-second"))
	m.awaitAdminText("/readyz?verbose=true", "200 OK", "in effect")
	l.requireNoLoss()
	if strings.Contains(m.process.Log.String(), "rotated-") {
		t.Error("the broker logged a password")
	}
}
