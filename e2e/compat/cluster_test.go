//go:build unix

package compat

import (
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/tier"
)

// clusterSecret encrypts the stored access keys, so it must never change.
const clusterSecret = "the secret of the stored clusters"

// A backend is a place for the replication log. Its archive has each node's data directory, facts.json and, for a
// database, log.sql. Those of the revisions before v0.1.0 also have the cluster's backup.tar.
type backend struct {
	name  string
	start func(*testing.T) *database // returns nil for the embedded log
}

type database struct {
	url  string
	exec func(sql string)
	dump func() []byte
}

func embedded() backend { return backend{"cluster", func(*testing.T) *database { return nil }} }
func postgres() backend { return backend{"postgres", startPostgres} }
func mariaDB() backend  { return backend{"mariadb", startMariaDB} }

func TestReleasedEmbeddedLogIsReadable(t *testing.T) {
	tier.Integration(t)
	embedded().verify(t)
}

func TestReleasedPostgresLogIsReadable(t *testing.T) {
	tier.Integration(t)
	postgres().verify(t)
}

func TestReleasedMariaDBLogIsReadable(t *testing.T) {
	tier.Slow(t)
	mariaDB().verify(t)
}

// verify reads the data from the broker that was down while half of it was written. That broker must get the missing half
// from the stored log.
func (b backend) verify(t *testing.T) {
	t.Parallel()
	eachVersion(t, allVersions, b.name, func(t *testing.T, dir, _ string) {
		if hasJetStreamLog(dir) {
			verifyRefusal(t, dir)
			return
		}
		f, db := readFacts(t, dir), b.load(t, dir)
		shard := startCluster(t, db, func(m *harness.Member) { check(t, os.Rename(filepath.Join(dir, m.Name), m.Dir)) })
		primary := shard.Primary()
		harness.CLI(t, primary.Node, "cluster", "verify")
		if primary.Name != f.Standby {
			harness.CLI(t, primary.Node, "cluster", "handover")
			primary = shard.Primary(primary)
		}
		verify(t, primary.Node, f)
		if log := primary.Log.String(); strings.Contains(log, "snapshot installed") {
			t.Errorf("the standby copied a snapshot instead of applying the stored log:\n%s", log)
		}
	})
}

// load starts the backend's database, if it has one, with the dump in dir.
func (b backend) load(t *testing.T, dir string) *database {
	db := b.start(t)
	if db != nil {
		dump, err := os.ReadFile(filepath.Join(dir, "log.sql"))
		check(t, err)
		db.exec(string(dump))
	}
	return db
}

func TestReleasedClusterBackupsRestore(t *testing.T) {
	tier.Integration(t)
	embedded().verifyBackup(t)
}

func TestReleasedPostgresBackupsRestore(t *testing.T) {
	tier.Integration(t)
	postgres().verifyBackup(t)
}

func TestReleasedMariaDBBackupsRestore(t *testing.T) {
	tier.Slow(t)
	mariaDB().verifyBackup(t)
}

// verifyBackup restores the backup that a cluster made just before it was killed, into empty directories and an empty database.
func (b backend) verifyBackup(t *testing.T) {
	t.Parallel()
	for _, revision := range []string{"c8b35460", "b7ea8a58", "8aa821c1", "6510d2af", "82da79be"} {
		t.Run(revision, func(t *testing.T) {
			t.Parallel()
			dir := unpack(t, filepath.Join("testdata", revision, b.name+".zip"))
			shard := startCluster(t, b.start(t), func(m *harness.Member) {
				if m.Index() == 0 {
					runOffline(t, "restore", filepath.Join(dir, "backup.tar"), "--data", m.Dir, "--node", m.Name)
				}
			})
			verify(t, shard.Primary().Node, readFacts(t, dir))
		})
	}
}

// startFromSeed starts a cluster from a restored store that has message groups.
func startFromSeed(t *testing.T, db *database) *harness.Shard {
	seed := newStore(t)
	fillGroups(t, seed)
	return startCluster(t, db, func(m *harness.Member) {
		if m.Index() == 0 {
			runOffline(t, "restore", seed, "--data", m.Dir, "--node", m.Name)
		}
	})
}

func (b backend) freeze(t *testing.T, folder string) {
	db := b.start(t)
	shard := startFromSeed(t, db)
	primary, standby := shard.Primary(), shard.Standby()
	f := facts{Edition: currentEdition, Standby: standby.Name}
	fillQueues(t, primary.Node, &f)
	fillHistory(t, primary.Node)
	equal(t, standby.Stop(), 0)
	fillTopics(t, primary.Node, &f)
	fillSite(t, primary.Node)
	fillWorker(t, primary.Node)
	fillUserKey(t, primary.Node)
	fillSchedules(t, primary.Node)
	fillJobs(t, primary.Node)
	fillHistoryGap(t, primary.Node)
	shard.Kill()

	dir := t.TempDir()
	for _, m := range shard.Members {
		check(t, os.Rename(m.Dir, filepath.Join(dir, m.Name)))
	}
	if db != nil {
		check(t, os.WriteFile(filepath.Join(dir, "log.sql"), db.dump(), 0o644))
	}
	writeFacts(t, dir, &f)
	pack(t, dir, filepath.Join(folder, b.name+".zip"))
}

func startCluster(t *testing.T, db *database, prepare func(*harness.Member)) *harness.Shard {
	args := append(siteSettings(), "--cluster-secret-file", secretFile(t, clusterSecret))
	if db != nil {
		args = append(args, "--cluster-database-url", db.url, "--set", "storage.max_size=1GiB") // a history needs the limit
	}
	return harness.StartShardsWith(t, 1, func(m *harness.Member) {
		m.ExpectedProblem = "the broker time is" // see newStore
		prepare(m)
	}, args...).Shards[0]
}

func startPostgres(t *testing.T) *database {
	s := postgrestest.Start(t)
	restore := func(sql string) { s.Exec("SET ROLE leasemq; " + sql) } // the brokers' user must own the tables
	return &database{s.URL(), restore, func() []byte {
		dump, err := exec.CommandContext(t.Context(), "pg_dump", "--inserts", "--no-owner", s.URL()).Output()
		check(t, err)
		// Remove psql's commands, and the settings, which depend on the server's version.
		return regexp.MustCompile(`(?m)^(\\|SET ).*\n`).ReplaceAll(dump, nil)
	}}
}

func startMariaDB(t *testing.T) *database {
	s := mysqltest.Start(t)
	return &database{s.URL(), s.Exec, func() []byte { return dumpMariaDB(t, s.DSN()) }}
}

// dumpMariaDB returns plain SQL, whereas the output of mariadb-dump needs MariaDB's own client.
func dumpMariaDB(t *testing.T, dsn string) (dump []byte) {
	db, err := sql.Open("mysql", dsn)
	check(t, err)
	defer db.Close()
	for _, table := range query(t, db, "SHOW TABLES") {
		dump = fmt.Appendf(dump, "%s;\n", query(t, db, "SHOW CREATE TABLE "+table[0])[0][1])
		for _, row := range query(t, db, "SELECT * FROM "+table[0]) {
			for i, value := range row {
				row[i] = fmt.Sprintf("UNHEX('%x')", value)
			}
			dump = fmt.Appendf(dump, "INSERT INTO %s VALUES (%s);\n", table[0], strings.Join(row, ", "))
		}
	}
	for _, procedure := range query(t, db, "SHOW PROCEDURE STATUS WHERE Db = DATABASE()") {
		create := query(t, db, "SHOW CREATE PROCEDURE "+procedure[1])[0]
		dump = fmt.Appendf(dump, "SET sql_mode = '%s';\n%s;\n", create[1], create[2])
	}
	return dump
}

func query(t *testing.T, db *sql.DB, statement string) (result [][]string) {
	rows, err := db.QueryContext(t.Context(), statement)
	check(t, err)
	defer rows.Close()
	columns, err := rows.Columns()
	check(t, err)
	for rows.Next() {
		row, targets := make([]string, len(columns)), make([]any, len(columns))
		for i := range row {
			targets[i] = &row[i]
		}
		check(t, rows.Scan(targets...))
		result = append(result, row)
	}
	check(t, rows.Err())
	return result
}
