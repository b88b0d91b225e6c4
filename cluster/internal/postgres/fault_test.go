package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/postgrestest"
)

// openProxied opens the log through a proxy. It appends the record "first", so that the SQL statement for appends is
// already prepared when the test begins.
func (f *fixture) openProxied() (*Log, *postgrestest.Proxy) {
	proxy := f.server.Proxy()
	f.o.URL = proxy.URL()
	l := f.open()
	f.o.URL = f.server.URL()
	f.want(<-send(l, 0, "first"), nil)
	return l, proxy
}

func lostResponse(f *fixture) {
	l, proxy := f.openProxied()
	proxy.DropResponses()
	second := send(l, 1, "second")
	f.server.Await(f.sql("count(*) = 2 FROM PREFIX_log_0"))
	third := send(l, 2, "third")
	proxy.Heal()
	f.want(<-second, nil)
	f.want(<-third, nil)
	f.wantRecords(l, 1, "first", "second", "third")
}

func lostRace(f *fixture) {
	l, proxy := f.openProxied()
	proxy.Cut()
	result := send(l, 1, "loser")
	f.want(<-send(f.open(), 1, "winner"), nil)
	proxy.Heal()
	f.wantLast(<-result, 2)
}

func unanswered(f *fixture) {
	l, proxy := f.openProxied()
	proxy.DropResponses()
	result := send(l, 1, "second")
	f.server.Await(f.sql("count(*) = 2 FROM PREFIX_log_0"))
	proxy.Freeze()
	ctx, cancel := context.WithTimeout(f.ctx, time.Millisecond)
	defer cancel()
	_, err := l.AppendAtomic(ctx, 2, [][]byte{{3}})
	f.want(err, cluster.ErrUnknown)
	f.want(l.Close(), nil)
	f.want(<-result, cluster.ErrUnknown)
}

func synchronousReplica(f *fixture) {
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

// frozenBroker checks that a broker that freezes in the middle of a procedure call does not block other brokers. It
// sends each call without the PostgreSQL protocol's final Sync message, and never reads the response. With an ordinary
// SQL statement, this would leave the transaction open and its locks held.
func frozenBroker(f *fixture) {
	l := f.open()
	f.want(<-send(l, 0, megabyte(1)), nil)
	for _, call := range []string{
		"open(1, false)", "read(1, 1, 1, 0, NULL, NULL, NULL)", "confirm(1, NULL)", "info(1, NULL, NULL, NULL)",
		"append(1, 9000000, 1, '{frozen}', 0, NULL)", "trim(1, 1, NULL)",
	} {
		conn := f.session("").PgConn()
		conn.Frontend().Send(&pgproto3.Parse{Query: f.sql("CALL PREFIX_" + call)})
		conn.Frontend().Send(&pgproto3.Bind{})
		conn.Frontend().Send(&pgproto3.Execute{})
		f.want(conn.Frontend().Flush(), nil)
		f.server.Await(fmt.Sprint("state = 'active' AND wait_event_type = 'Client' FROM pg_stat_activity WHERE pid = ", conn.PID()))
	}
	f.session("BEGIN; SET lock_timeout = '30s'; LOCK PREFIX_head, PREFIX_log_0, PREFIX_log_1; COMMIT")
	f.want(<-send(l, 2, "next"), nil)
}

func restarts(f *fixture) {
	l, proxy := f.openProxied()
	want := []string{"first"}
	for _, fault := range []func(){proxy.Heal, f.server.Restart, func() { f.server.Crash(); f.server.Start() }} {
		var results []<-chan error
		for range 200 {
			record := fmt.Sprint("record ", len(want))
			results, want = append(results, send(l, uint64(len(want)), record)), append(want, record)
		}
		f.want(<-results[0], nil)
		fault()
		for _, result := range results[1:] {
			f.want(<-result, nil)
		}
		f.wantRecords(l, 1, want...)
	}
}

func lostCommits(f *fixture) {
	l := f.open()
	f.want(<-send(l, 0, "kept"), nil)
	restore := f.server.Backup()
	f.want(<-send(l, 1, "lost"), nil)
	restore()
	f.want(<-send(l, 2, "sent on the broken connection"), cluster.ErrUnknown)
	f.wantLast(<-send(l, 2, "after the gap"), 1)
	if l.Trim(f.ctx, 2) == nil {
		f.Fatal("Trim accepted a position beyond the end of the log")
	}
	f.wantRecords(l, 1, "kept")
	for _, sql := range []string{"TRUNCATE PREFIX_head", "DROP TABLE PREFIX_head", "DROP PROCEDURE PREFIX_append"} {
		f.session(sql)
		f.wantLast(<-send(l, 1, "after "+sql), 0)
	}
}
