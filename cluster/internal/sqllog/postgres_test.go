package sqllog_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/cluster/internal/postgres"
	"github.com/leasemq/broker/cluster/internal/sqllog"
	"github.com/leasemq/broker/internal/testing/tier"
)

func postgresDatabase(t testing.TB, s *postgrestest.Server) database {
	t.Setenv("PGCONNECT_TIMEOUT", "60") // the machine may be overloaded
	return database{
		server: s, driver: postgres.Driver{}, addr: s.Addr, url: s.URL(), sqlDriver: "pgx", dsn: s.DataSource, shortTimeout: "&connect_timeout=1",
		unsafe:     [][3]string{{"fsync", "off", "on"}},
		snapshot:   "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1",
		dump:       "BEGIN; LOCK PREFIX_head, PREFIX_log_0, PREFIX_log_1 IN ACCESS SHARE MODE",
		emptyBytes: 100 << 10,
		diskBytes: func(f *fixture) int64 {
			return s.Int(f.sql("SELECT pg_total_relation_size('PREFIX_log_0') + pg_total_relation_size('PREFIX_log_1')"))
		},
	}
}

func BenchmarkPostgres(b *testing.B) { postgresDatabase(b, postgrestest.Start(b)).benchmarkAppend(b) }

func TestPostgres(t *testing.T) {
	tier.Integration(t)
	postgresDatabase(t, postgrestest.Start(t, "shared_buffers=8MB")).run(t, append(sharedCases(), []testCase{
		{"polling wakes a tail", pollingTail},
		{"settings in the URL are checked", postgresURLSettings},
		{"only CREATE on a schema is needed", postgresPrivileges},
		{"the search path never hides the tables", postgresSearchPath},
		{"concurrent brokers create one set of tables", postgresCreateInTwoSchemas},
		{"a password file is read for each connection", postgresPasswordFile},
		{"a resend waits for synchronous replicas", postgresResend},
		{"a frozen broker holds no locks", postgresFrozenBroker},
		{"commits are synchronous whatever the default", postgresSynchronousCommit},
	}...)...)
}

// TestPostgresReplica uses a role that by default receives no warnings, and does not wait for replicas.
func TestPostgresReplica(t *testing.T) {
	tier.Integration(t)
	primary := postgrestest.Start(t, "shared_buffers=8MB", "wal_retrieve_retry_interval=20ms", "wal_keep_size=64MB")
	primary.Exec("ALTER USER leasemq SET client_min_messages = error")
	primary.Exec("ALTER USER leasemq SET synchronous_commit = local")
	replica, link := primary.StartReplica()
	d := postgresDatabase(t, primary)
	d.url = strings.Replace(d.url, primary.Addr, primary.Addr+","+replica.Addr, 1)

	const sessions = " FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
	var interrupted int64
	interrupt := func(action func()) func() {
		return func() {
			interrupted = primary.Int("SELECT (extract(epoch FROM now()) * 1e6)::bigint")
			action()
		}
	}
	terminate := func() { primary.Exec("SELECT pg_terminate_backend(pid, 60000)" + sessions) }
	d.run(t, replication{
		replica: replica, link: link, table: "PREFIX_log_0", disconnect: interrupt(terminate),
		waiting: func(n int64) bool {
			return primary.Int(fmt.Sprint("SELECT count(*)", sessions, " AND extract(epoch FROM query_start) * 1e6 > ", interrupted)) >= n
		},
		interrupts: map[string]func(){
			"canceled query":     interrupt(func() { primary.Exec("SELECT pg_cancel_backend(pid)" + sessions) }),
			"terminated session": interrupt(terminate),
			"restart":            interrupt(func() { primary.Crash(); primary.Start() }),
		},
	}.cases()...)
}

func pollingTail(f *fixture) {
	f.want(<-send(f.open(), 0, "first"), nil)
	f.o.AckTimeout = 40 * time.Millisecond
	f.want(f.open().Tail(f.ctx, 1, func(e cluster.Entry) error {
		if e.Seq == 2 {
			return io.EOF
		}
		f.session("INSERT INTO PREFIX_log_0 VALUES (2, 10000, 'without a notification')")
		return nil
	}), io.EOF)
}

func postgresURLSettings(f *fixture) {
	f.o.URL = f.url + "&default_transaction_read_only=on"
	f.wantReadOnly()
}

// wantCommitLevel appends a record, and checks the value of synchronous_commit with which it is stored.
func wantCommitLevel(f *fixture, l *sqllog.Log, want string) {
	f.Helper()
	f.server.Exec(f.sql("ALTER TABLE PREFIX_log_0 ADD IF NOT EXISTS level text DEFAULT current_setting('synchronous_commit')"))
	last := f.server.Int(f.sql("SELECT count(*) FROM PREFIX_log_0"))
	f.want(<-send(l, uint64(last), "record"), nil)
	if f.server.Int(f.sql(fmt.Sprintf("SELECT count(*) FROM PREFIX_log_0 WHERE seq > %d AND level = '%s'", last, want))) != 1 {
		f.Errorf("record %d was not stored with synchronous_commit=%s", last+1, want)
	}
}

func postgresSynchronousCommit(f *fixture) {
	running := f.open()
	defer f.server.Set("synchronous_commit", "on")
	f.server.Set("synchronous_commit", "local")
	wantCommitLevel(f, running, "on")

	defer f.server.Exec("ALTER ROLE leasemq RESET synchronous_commit")
	for level, want := range map[string]string{
		"off": "on", "local": "on", "remote_write": "on", "on": "on", "remote_apply": "remote_apply",
	} {
		f.server.Exec("ALTER ROLE leasemq SET synchronous_commit = " + level)
		wantCommitLevel(f, f.open(), want)
	}
	f.o.URL += "&synchronous_commit=local"
	wantCommitLevel(f, f.open(), "on")
}

func postgresPrivileges(f *fixture) {
	f.session("CREATE USER app PASSWORD 'right'; CREATE SCHEMA queues; GRANT USAGE ON SCHEMA queues TO app")
	for _, c := range []struct{ password, code string }{{"wrong", "28P01"}, {"right", "42501"}} {
		f.o.URL = "postgres://app:" + c.password + "@" + f.addr + "/leasemq?search_path=queues"
		err := f.tryOpen()
		if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != c.code || f.ctx.Err() != nil {
			f.Fatalf("got error %v, want SQLSTATE %s without retries", err, c.code)
		}
	}
	f.session("GRANT CREATE ON SCHEMA queues TO app")
	f.want(<-send(f.open(), 0, "record"), nil)
}

func postgresResend(f *fixture) {
	l := f.open()
	f.server.Set("synchronous_standby_names", "absent")
	// PostgreSQL's checkpointer process activates this setting. Running checkpoints waits until it has done so.
	f.server.Exec("CHECKPOINT; CHECKPOINT")
	result := send(l, 0, "record")
	const waiting = " FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND application_name = 'leasemq'"
	// Kill the session while its commit waits for the absent replica. The record is then visible in the database
	// although no replica has it.
	f.server.Await("pg_terminate_backend(pid, 60000)" + waiting)
	f.server.Await("true" + waiting)
	early := len(result) > 0
	f.server.Set("synchronous_standby_names", "")
	f.want(<-result, nil)
	if early {
		f.Fatal("the append completed before a synchronous replica had the record")
	}
}

// postgresFrozenBroker checks that a broker that freezes in the middle of a procedure call does not block other brokers. It
// sends each call without the PostgreSQL protocol's final Sync message, and never reads the response. With an ordinary
// SQL statement, this would leave the transaction open and its locks held.
func postgresFrozenBroker(f *fixture) {
	l := f.open()
	f.want(<-send(l, 0, megabyte(1)), nil)
	for _, call := range []string{
		"open(1, false)", "read(1, 1, 1, 0, NULL, NULL, NULL)", "confirm(1, NULL)", "info(1, NULL, NULL, NULL)",
		"write(1, 1, '{frozen}', 0, NULL)", "reclaim(1, 1, 1, true, NULL, NULL, NULL)",
	} {
		conn, err := pgconn.Connect(f.ctx, f.url)
		f.want(err, nil)
		defer conn.Conn().Close()
		conn.Frontend().Send(&pgproto3.Parse{Query: f.sql("CALL PREFIX_" + call)})
		conn.Frontend().Send(&pgproto3.Bind{})
		conn.Frontend().Send(&pgproto3.Execute{})
		f.want(conn.Frontend().Flush(), nil)
		f.server.Await(fmt.Sprint("state = 'active' AND wait_event_type = 'Client' FROM pg_stat_activity WHERE pid = ", conn.PID()))
	}
	f.session("BEGIN; SET lock_timeout = '30s'; LOCK PREFIX_head, PREFIX_log_0, PREFIX_log_1; COMMIT")
	f.want(<-send(l, 2, "next"), nil)
}

func postgresSearchPath(f *fixture) {
	defer f.server.Exec("ALTER ROLE leasemq RESET search_path; DROP SCHEMA IF EXISTS leasemq CASCADE")
	running := f.open()
	f.want(<-send(running, 0, "first"), nil)
	records := []string{"first"}
	wantSameLog := func(l *sqllog.Log) {
		f.Helper()
		f.want(<-send(l, uint64(len(records)), "next"), nil)
		records = append(records, "next")
		f.wantRecords(l, 1, records...)
	}
	reconnect := func() {
		f.server.Exec("SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE usename = 'leasemq'")
	}

	f.server.Exec("CREATE SCHEMA leasemq AUTHORIZATION leasemq")
	wantSameLog(f.open())
	wantSameLog(running)

	f.server.Exec("ALTER ROLE leasemq SET search_path = leasemq")
	reconnect()
	wantSameLog(running)
	f.wantRefusal("in the schema public, which is not in the search_path")
	if found, err := sqllog.Generations(f.ctx, f.o); err == nil {
		f.Fatalf("Generations returned %v, want a refusal", found)
	}

	f.server.Exec(f.sql("ALTER ROLE leasemq RESET search_path; " +
		"SET ROLE leasemq; CREATE TABLE leasemq.PREFIX_head (LIKE public.PREFIX_head)"))
	wantSameLog(running)
	reconnect()
	wantSameLog(running)
	f.wantRefusal("the schemas leasemq, public each have tables")

	// An administrator's copy outside the search path does not count.
	f.server.Exec(f.sql(`DROP TABLE leasemq.PREFIX_head; CREATE SCHEMA copy; CREATE TABLE copy.PREFIX_head ()`))
	wantSameLog(f.open())

	f.server.Exec(f.sql(`CREATE SCHEMA "Odd, name" AUTHORIZATION leasemq; ALTER ROLE leasemq SET search_path = "Odd, name"`))
	f.o.Name = "another cluster"
	f.want(<-send(f.open(), 0, "first"), nil)
	f.server.Exec(`DROP SCHEMA "Odd, name" CASCADE`)
}

// postgresCreateInTwoSchemas lets one broker connect before a schema exists, and another one afterward.
func postgresCreateInTwoSchemas(f *fixture) {
	defer f.server.Exec("DROP SCHEMA IF EXISTS leasemq CASCADE")
	f.o.Generation = 1
	early, err := f.driver.NewPool(f.o, 1)
	f.want(err, nil)
	defer early.Close()
	create := func(ctx context.Context, conn sqllog.Conn) error { return conn.Create(ctx) }
	err = early.Try(f.ctx, func(ctx context.Context, conn sqllog.Conn) error {
		f.server.Exec("CREATE SCHEMA leasemq AUTHORIZATION leasemq")
		f.open()
		return create(ctx, conn)
	})
	if err != nil && !f.driver.Permanent(err) {
		err = early.Try(f.ctx, create)
	}
	f.want(err, nil)
	if n := f.server.Int(f.sql("SELECT count(*) FROM pg_class WHERE relname = 'PREFIX_head'")); n != 1 {
		f.Fatalf("there are %d sets of tables", n)
	}
}

// TestPostgresPooler checks that a broker works through PgBouncer or refuses it, and that it leaves nothing in the sessions
// that other applications get.
func TestPostgresPooler(t *testing.T) {
	tier.Integration(t)
	s := postgrestest.Start(t, "shared_buffers=8MB")
	s.Exec("ALTER USER leasemq SET synchronous_commit = local")
	behind := func(refusal string, sessions int, settings ...string) func(*fixture) {
		return func(f *fixture) {
			f.o.URL = s.StartPooler(append(settings, fmt.Sprint("default_pool_size = ", sessions))...)
			wantCleanSessions(f, sessions) // also makes the pooler open all its sessions
			if refusal != "" {
				f.wantRefusal(refusal)
			} else {
				l := f.open()
				f.want(<-send(l, 0, "first"), nil)
				f.wantRecords(l, 1, "first")
				f.want(l.Tail(f.ctx, 1, func(cluster.Entry) error { return io.EOF }), io.EOF)
				wantCommitLevel(f, l, "on")
				f.want(l.Close(), nil)
			}
			wantCleanSessions(f, sessions)
		}
	}
	const transaction, inTurn = "pool_mode = transaction", "server_round_robin = 1"
	postgresDatabase(t, s).run(t, []testCase{
		{"session mode", behind("", 5, "pool_mode = session")},
		{"transaction mode", behind("session mode", 5, transaction)},
		{"transaction mode with one session", behind("session mode", 1, transaction)},
		{"transaction mode with two sessions in turn", behind("session mode", 2, transaction, inTurn)},
		{"transaction mode with three sessions in turn", behind("session mode", 3, transaction, inTurn)},
	}...)
}

// wantCleanSessions occupies n sessions of a pooler at once, and checks that they have no state.
func wantCleanSessions(f *fixture, n int) {
	f.Helper()
	const state = `BEGIN; SELECT name FROM pg_settings WHERE source = 'session'
		AND name NOT IN ('application_name', 'client_encoding', 'DateStyle', 'TimeZone', 'standard_conforming_strings')
		UNION ALL SELECT statement FROM pg_prepared_statements UNION ALL SELECT pg_listening_channels()`
	for range n {
		conn, err := pgconn.Connect(f.ctx, f.o.URL)
		f.want(err, nil)
		defer conn.Close(f.ctx)
		defer func() { f.want(conn.Exec(f.ctx, "COMMIT").Close(), nil) }()
		results, err := conn.Exec(f.ctx, state).ReadAll()
		f.want(err, nil)
		if rows := results[1].Rows; len(rows) > 0 {
			f.Errorf("a pooled session has the state %q", rows)
		}
	}
}

func postgresPasswordFile(f *fixture) {
	file := filepath.Join(f.TempDir(), "pgpass")
	setPassword := func(password string) {
		f.server.Exec("ALTER USER leasemq PASSWORD '" + password + "'")
		f.want(os.WriteFile(file, []byte("*:*:*:*:"+password), 0o600), nil)
	}
	defer setPassword(postgrestest.Password)
	setPassword("old")
	f.o.URL = strings.Replace(f.url, ":"+postgrestest.Password, "", 1) + "&passfile=" + file
	l := f.open()
	setPassword("new")
	f.wantRecords(l, 1) // opens the first connection for reads
}
