package mysql

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/leasemq/broker/cluster/internal/sqllog"
)

// sessionSettings overrides server defaults that may have been tuned for other applications:
//   - Treat all strings as bytes, so that no record is converted or validated as text.
//   - Commit each statement that is outside a transaction, and start no new transaction after COMMIT.
//   - Fix the SQL mode, which the procedures keep, and remove limits on statements and results.
//   - Wait only briefly for table locks, and for sqllog.Options.LockSeconds for other locks.
//   - Drop the connections of dead clients.
//
// It also initializes the session variables of schema.sql. Only MariaDB runs the text in the comments.
const sessionSettings = `SET NAMES binary, autocommit = 1, completion_type = 'NO_CHAIN',
	sql_mode = 'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION', sql_safe_updates = 0, sql_big_selects = 1, sql_select_limit = 1000000,
	/*M! max_statement_time = 0, */ lock_wait_timeout = 1, innodb_lock_wait_timeout = %[1]d, @lock_seconds = %[1]d, wait_timeout = 60,
	@log = CONCAT('leasemq_', CRC32(LOWER(CONCAT(DATABASE(), '.PREFIX'))), '_'), @notifying = 0
	/*M! , @unacknowledged = (SELECT variable_value FROM information_schema.session_status WHERE variable_name = 'RPL_SEMI_SYNC_MASTER_NO_TX') */`

const (
	maxPartBytes   = 4 << 20
	packetOverhead = 512 // room in a packet for the other arguments of a call
)

// session is one connection. It implements sqllog.Conn by calling the procedures in schema.sql.
type session struct {
	o          *sqllog.Options
	prefix     string
	db         *sql.DB
	conn       *sql.Conn
	id         int64
	socket     net.Conn
	statements map[string]*sql.Stmt

	checked   time.Time // when checkServer last succeeded
	mariaDB   bool
	partBytes int // size limit of one row's data

	last     uint64        // where the log ended at the latest Read
	unlocked bool          // the notification lock for last was found free
	waited   time.Duration // the limit of the latest Await since last changed
}

// dial connects to one host and checks that it can store the log.
func dial(ctx context.Context, config *mysql.Config, o *sqllog.Options) (*session, error) {
	ctx, cancel := context.WithTimeout(ctx, config.Timeout)
	defer cancel()
	config.ReadTimeout = o.Grace() + sqllog.QueryTimeout // the driver ignores the context while it discards results
	s := &session{o: o, prefix: o.Prefix(), statements: map[string]*sql.Stmt{}}
	config.DialFunc = func(ctx context.Context, network, address string) (_ net.Conn, err error) {
		s.socket, err = new(net.Dialer).DialContext(ctx, network, address)
		return s.socket, err
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	s.db = sql.OpenDB(connector)
	if s.conn, err = s.db.Conn(ctx); err != nil {
		return nil, errors.Join(err, s.db.Close())
	}
	if err := s.prepare(ctx); err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *session) close() {
	_ = s.conn.Close()
	_ = s.db.Close()
}

func (s *session) prepare(ctx context.Context) error {
	// With "read committed", a procedure sees the commits made while it waited for a lock, and takes no gap locks.
	for _, statement := range []string{
		fmt.Sprintf(sessionSettings, s.o.LockSeconds()),
		"SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
	} {
		if _, err := s.conn.ExecContext(ctx, s.expand(statement)); err != nil {
			return err
		}
	}
	if err := s.query(ctx, "SELECT CONNECTION_ID()").scan(&s.id); err != nil {
		return err
	}
	if err := s.checkServer(ctx); err != nil {
		return err
	}
	engines, err := s.tables(ctx)
	for table, engine := range engines {
		if engine != "InnoDB" && engine != "" {
			return fmt.Errorf("%w: table %s has ENGINE=%s; convert it to InnoDB", errUnsupported, table, engine)
		}
	}
	return err
}

// tables returns the storage engine of each existing table of the log. It is "" if DDL has locked the table.
func (s *session) tables(ctx context.Context) (map[string]string, error) {
	return s.pairs(ctx, `SELECT table_name, COALESCE(engine, '') FROM information_schema.tables
		WHERE table_schema = DATABASE() AND table_name IN ('PREFIX_head', 'PREFIX_log_0', 'PREFIX_log_1')`)
}

// checkServer checks the server's settings. SHOW, unlike SELECT, tolerates the variables that a server does not have.
func (s *session) checkServer(ctx context.Context) error {
	v, err := s.pairs(ctx, `SHOW VARIABLES WHERE variable_name IN ('version', 'max_allowed_packet', 'read_only', 'innodb_read_only',
		'transaction_read_only', 'tx_read_only', 'innodb_flush_log_at_trx_commit', 'log_bin', 'sync_binlog', 'binlog_format', 'wsrep_on',
		'group_replication_single_primary_mode')`)
	if err == nil {
		err = checkSettings(v)
	}
	if err != nil {
		return err
	}
	packet, err := strconv.Atoi(v["max_allowed_packet"])
	s.checked = time.Now()
	s.mariaDB = strings.Contains(v["version"], "MariaDB")
	s.partBytes = min(packet-packetOverhead, maxPartBytes)
	return err
}

func checkSettings(v map[string]string) error {
	setting := func(name string) string { return name + "=" + v[name] }
	for _, name := range []string{"read_only", "innodb_read_only", "transaction_read_only", "tx_read_only"} {
		if v[name] != "" && v[name] != "OFF" {
			return fmt.Errorf("%w: %s", errReadOnly, setting(name))
		}
	}
	version := make([]int, 2)
	oldest := []int{8, 0}
	_, _ = fmt.Sscanf(v["version"], "%d.%d", &version[0], &version[1]) // an unknown form counts as too old
	if strings.Contains(v["version"], "MariaDB") {
		oldest = []int{10, 11}
	}
	const fence = "the log cannot fence a broker that writes to another primary server"
	switch binlog := v["log_bin"] == "ON"; {
	case slices.Compare(version, oldest) < 0:
		return fmt.Errorf("%w: %s; use MySQL 8.0, MariaDB 10.11 or later", errUnsupported, setting("version"))
	case v["wsrep_on"] == "ON":
		return fmt.Errorf("%w: %s; %s, so use a server without Galera", errUnsupported, setting("wsrep_on"), fence)
	case v["group_replication_single_primary_mode"] == "OFF":
		return fmt.Errorf("%w: %s; %s, so set it to ON",
			errUnsupported, setting("group_replication_single_primary_mode"), fence)
	case v["innodb_flush_log_at_trx_commit"] != "1":
		return fmt.Errorf("%w: %s", errUnsynced, setting("innodb_flush_log_at_trx_commit"))
	case binlog && v["sync_binlog"] != "1":
		return fmt.Errorf("%w: %s", errUnsynced, setting("sync_binlog"))
	case binlog && v["binlog_format"] == "STATEMENT":
		return fmt.Errorf("%w: %s; set it to ROW or MIXED", errUnsupported, setting("binlog_format"))
	}
	return nil
}

func (s *session) expand(text string) string { return strings.ReplaceAll(text, "PREFIX", s.prefix) }

// call calls a procedure in one round trip, with the generation as its first argument. The caller must scan the result.
func (s *session) call(ctx context.Context, procedure string, args ...any) result {
	statement := s.statements[procedure]
	if statement == nil {
		var err error
		text := "CALL " + s.prefix + procedure + "(?" + strings.Repeat(", ?", len(args)) + ")"
		if statement, err = s.conn.PrepareContext(ctx, text); err != nil {
			return result{err: err}
		}
		s.statements[procedure] = statement
	}
	rows, err := statement.QueryContext(ctx, append([]any{s.o.Generation}, args...)...)
	return result{rows, err}
}

// query runs a statement that has no arguments. The caller must scan the result.
func (s *session) query(ctx context.Context, text string) result {
	rows, err := s.conn.QueryContext(ctx, s.expand(text))
	return result{rows, err}
}

// pairs returns the rows of a query with two columns.
func (s *session) pairs(ctx context.Context, text string) (map[string]string, error) {
	var key, value string
	found := map[string]string{}
	return found, s.query(ctx, text).each(func() { found[key] = value }, &key, &value)
}

type result struct {
	rows *sql.Rows
	err  error
}

// scan stores the last row, if there is any, in dest.
func (r result) scan(dest ...any) error { return r.each(func() {}, dest...) }

// each scans each row of each result set into dest, and calls visit. A procedure can fail after it has sent rows.
func (r result) each(visit func(), dest ...any) error {
	if r.err != nil {
		return r.err
	}
	defer r.rows.Close()
	for more := true; more; more = r.rows.NextResultSet() {
		for r.rows.Next() {
			if err := r.rows.Scan(dest...); err != nil {
				return err
			}
			visit()
		}
		if err := r.rows.Err(); err != nil {
			return err
		}
	}
	return r.rows.Err()
}
