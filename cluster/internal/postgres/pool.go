package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/sqllog"
)

var (
	errUnsynced  = fmt.Errorf("%w (set fsync to on)", sqllog.ErrUnsynced)
	errOldServer = errors.New("the log requires PostgreSQL 15 or later")
	errCanceled  = errors.New("the wait for a synchronous replica was canceled")
)

const (
	// The driver no longer supports version 14, but refusing it would stop a cluster in the middle of an upgrade.
	minServerVersion = 14_00_00
	connLifetime     = 10 * 365 * 24 * time.Hour // effectively unlimited, because reconnecting would delay appends
)

// Keys in a pgconn.PgConn's CustomData map.
const (
	notifiedKey = "notified" // the connection has received a notification
	pidKey      = "pid"      // the server process; a pooler reports another one in the handshake
	canceledKey = "canceled" // see checkReplicated
)

// sessionSettings overrides database defaults that may have been tuned for other applications:
//   - Make commits wait until the disk and the synchronous replicas have flushed them. Of the values of
//     synchronous_commit, only "on" and "remote_apply" do. Either is set too, so that a reload cannot lower it.
//   - Use "read committed", so that a procedure sees the commits made while it waited for a lock.
//   - Disable the statement timeout. It could make a commit succeed before a synchronous replica has the data.
//   - Send warnings, which checkReplicated depends on.
//   - Force index scans. A plan that was cached while a table was empty must stay fast when the table grows.
//   - Drop dead clients. A listener that stops reading would fill the notification queue.
const sessionSettings = `
	SELECT set_config('synchronous_commit',
		CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END, false);
	SET default_transaction_isolation = 'read committed';
	SET statement_timeout = 0; SET idle_session_timeout = 0; SET lock_timeout = '%ds'; SET client_min_messages = warning;
	SET enable_seqscan = off; SET enable_bitmapscan = off; SET jit = off; SET plan_cache_mode = force_generic_plan;
	SET tcp_keepalives_idle = 15; SET tcp_keepalives_interval = 5; SET tcp_user_timeout = '30s'`

// Driver implements sqllog.Driver.
type Driver struct{}

// Name implements sqllog.Driver.
func (Driver) Name() string { return "PostgreSQL" }

// pool implements sqllog.Pool.
type pool struct {
	*pgxpool.Pool
	o      *sqllog.Options
	prefix string
}

// NewPool implements sqllog.Driver.
func (Driver) NewPool(o sqllog.Options, size int32) (sqllog.Pool, error) {
	config, err := parseURL(o.URL)
	if err != nil {
		return nil, err
	}
	config.MaxConns = size
	config.MinConns = 0
	config.MinIdleConns = 0
	config.MaxConnLifetime = connLifetime
	config.MaxConnIdleTime = connLifetime
	config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	var hosts hostOrder
	config.BeforeConnect = func(ctx context.Context, c *pgx.ConnConfig) error {
		if current, err := parseURL(o.CurrentURL()); err == nil { // also rereads a password file such as ~/.pgpass
			c.Password = current.ConnConfig.Password
		}
		return hosts.apply(ctx, c)
	}
	tables := &schemaChoice{prefix: o.Prefix()}
	config.AfterConnect = func(ctx context.Context, conn *pgx.Conn) error { return prepareSession(ctx, conn, &o, tables) }
	c := config.ConnConfig
	c.ConnectTimeout = cmp.Or(c.ConnectTimeout, sqllog.ConnectTimeout)
	c.ValidateConnect = pgconn.ValidateConnectTargetSessionAttrsReadWrite
	c.DefaultQueryExecMode = pgx.QueryExecModeCacheStatement
	c.RuntimeParams["application_name"] = cmp.Or(c.RuntimeParams["application_name"], "leasemq")
	c.OnNotification = func(conn *pgconn.PgConn, _ *pgconn.Notification) { conn.CustomData()[notifiedKey] = true }
	c.OnNotice = func(conn *pgconn.PgConn, n *pgconn.Notice) {
		if n.Routine == "SyncRepWaitForLSN" { // the warning has no SQLSTATE of its own, and its text is translated
			conn.CustomData()[canceledKey] = true
		}
	}
	p, err := pgxpool.NewWithConfig(context.Background(), config)
	return pool{p, &o, o.Prefix()}, err
}

// hostOrder moves unresponsive hosts out of the way. After a failover, the URL's first host may be down for a long time.
// Each new connection would wait for it, and that wait is longer than a broker's attempt to become the primary.
type hostOrder struct{ first atomic.Int64 }

// apply rotates the hosts for one connection. If that connection still meets a timeout, later ones begin at the next host.
func (o *hostOrder) apply(_ context.Context, c *pgx.ConnConfig) error {
	hosts := append([]*pgconn.FallbackConfig{{Host: c.Host, Port: c.Port, TLSConfig: c.TLSConfig}}, c.Fallbacks...)
	first := o.first.Load()
	began := time.Now()
	hosts = slices.Concat(hosts[first:], hosts[:first])
	c.Host = hosts[0].Host
	c.Port = hosts[0].Port
	c.TLSConfig = hosts[0].TLSConfig
	c.Fallbacks = hosts[1:]
	c.AfterConnect = func(context.Context, *pgconn.PgConn) error {
		// A host has two entries if TLS is optional. They must keep their order.
		next := slices.IndexFunc(hosts, func(h *pgconn.FallbackConfig) bool {
			return h.Host != c.Host || h.Port != c.Port
		})
		if next > 0 && time.Since(began) >= c.ConnectTimeout {
			o.first.Store((first + int64(next)) % int64(len(hosts)))
		}
		return nil
	}
	return nil
}

// checkReplicated fails if a commit on this connection has stopped waiting for the synchronous replicas, as it does
// after pg_cancel_backend. PostgreSQL reports such a commit as successful, and only adds a warning.
func checkReplicated(conn *pgx.Conn) error {
	if conn.PgConn().CustomData()[canceledKey] != nil {
		return errCanceled
	}
	return nil
}

// prepareSession checks the server behind a new connection, selects the schema and applies sessionSettings.
func prepareSession(ctx context.Context, conn *pgx.Conn, o *sqllog.Options, tables *schemaChoice) error {
	ctx, cancel := context.WithTimeout(ctx, conn.Config().ConnectTimeout)
	defer cancel()
	var pid, version int64
	var fsync string
	const query = `SELECT pg_backend_pid(), current_setting('server_version_num')::int, current_setting('fsync')`
	// This mode leaves no prepared statement in a session that may turn out to be shared.
	switch err := conn.QueryRow(ctx, query, pgx.QueryExecModeExec).Scan(&pid, &version, &fsync); {
	case err != nil:
		return err
	case version < minServerVersion:
		return errOldServer
	case fsync == "off":
		return fmt.Errorf("%w: fsync=off", errUnsynced)
	}
	if err := checkPooler(ctx, conn, pid); err != nil {
		return err
	}
	conn.PgConn().CustomData()[pidKey] = pid
	if err := tables.apply(ctx, conn); err != nil {
		return err
	}
	_, err := conn.Exec(ctx, fmt.Sprintf(sessionSettings, o.LockSeconds()))
	return err
}

func (p pool) Try(ctx context.Context, op sqllog.Operation) error {
	conn, err := p.Acquire(ctx)
	if err != nil {
		return err
	}
	defer conn.Release()
	if err = op(ctx, session{conn.Conn(), p.o, p.prefix}); err != nil && !strings.HasPrefix(sqlState(err), "LM") {
		// Closing can be slow if the server is unreachable. Take the connection out of the pool first, so that its slot
		// is free in the meantime.
		_ = conn.Hijack().Close(ctx)
		p.Reset()
	}
	return translate(err)
}

func (p pool) Follow(ctx context.Context, op sqllog.Operation) error {
	pooled, err := p.Acquire(ctx)
	if err != nil {
		return err
	}
	// Take the connection out of the pool permanently. It is about to run LISTEN, and in the pool nobody would read its
	// notifications.
	conn := pooled.Hijack()
	defer conn.Close(ctx)
	listening, stop := context.WithTimeout(ctx, sqllog.QueryTimeout)
	defer stop()
	if _, err := conn.Exec(listening, "LISTEN "+p.prefix); err != nil {
		return err
	}
	return translate(op(ctx, session{conn, p.o, p.prefix}))
}

// sqlState returns the SQLSTATE code of a PostgreSQL error, or "" for any other error. Codes that start with "LM" come
// from the procedures in schema.sql.
func sqlState(err error) string {
	if e, ok := errors.AsType[*pgconn.PgError](err); ok {
		return e.Code
	}
	return ""
}

// translate wraps a server error in the matching sentinel error, if there is one.
func translate(err error) error {
	switch sqlState(err) {
	case "LM001", "42P01", "42883": // the generation, a table or a procedure does not exist
		return fmt.Errorf("%w: %w", sqllog.ErrMissing, err)
	case "LM002":
		return fmt.Errorf("%w: %w", cluster.ErrSuperseded, err)
	case "LM003":
		return fmt.Errorf("%w: %w", errUnsynced, err)
	case "LM004":
		return fmt.Errorf("%w: %w", cluster.ErrTrimmed, err)
	}
	return err
}

// Permanent implements sqllog.Driver.
func (Driver) Permanent(err error) bool {
	code := sqlState(err)
	switch code[:min(len(code), 2)] {
	case "LM", "28", "3D", "3F", "42":
		// SQLSTATE classes: LM is raised by schema.sql, 28 is failed authentication, 3D is an unknown database, 3F is
		// an unknown schema, and 42 is a syntax error or missing privilege.
		return true
	}
	return errors.Is(err, errUnsynced) || errors.Is(err, errOldServer) ||
		errors.Is(err, errAmbiguousSchema) || errors.Is(err, errSharedSession)
}
