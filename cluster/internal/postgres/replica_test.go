package postgres

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/postgrestest"
	"github.com/leasemq/broker/internal/wait"
)

// TestSynchronousReplica checks that no caller learns of a record that the synchronous replica lacks. The brokers' role
// has no privileges except on its own schema, and by default it receives no warnings.
func TestSynchronousReplica(t *testing.T) {
	t.Setenv("PGCONNECT_TIMEOUT", "60") // the machine may be overloaded
	primary := postgrestest.Start(t, "shared_buffers=8MB", "wal_retrieve_retry_interval=20ms", "wal_keep_size=64MB")
	primary.Exec("CREATE USER app PASSWORD 'app'; CREATE SCHEMA AUTHORIZATION app; ALTER USER app SET client_min_messages = error")
	replica, link := primary.StartReplica()
	url := "postgres://app:app@" + primary.Addr + "," + replica.Addr + "/postgres?sslmode=disable"
	run := func(name string, test func(*fixture)) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			o := Options{URL: url, Name: name, AckTimeout: 2 * time.Minute, Logger: slog.New(slog.DiscardHandler)}
			test(&fixture{T: t, ctx: ctx, server: primary, o: o})
		})
	}
	run("conformance", conforms)
	run("an append confirms the records before it", func(f *fixture) {
		l := f.open()
		f.want(<-send(l, 0, "first"), nil)
		f.want(<-send(l, 1, "second"), nil)
		link.Cut()
		defer link.Heal()
		f.want(l.Read(f.ctx, 1, 1, func(cluster.Entry) error { return nil }), nil)
	})
	cancelQuery := func(sessions string) { primary.Exec("SELECT pg_cancel_backend(pid)" + sessions) }
	for name, interrupt := range map[string]func(string){
		"canceled query":     cancelQuery,
		"terminated session": func(sessions string) { primary.Exec("SELECT pg_terminate_backend(pid)" + sessions) },
		"restart":            func(string) { primary.Crash(); primary.Start() },
	} {
		run(name, func(f *fixture) {
			defer link.Heal()
			wantRead := f.exposeRecord(link, interrupt)
			link.Heal()
			wantRead("exposed")
		})
	}
	run("failover", func(f *fixture) {
		wantRead := f.exposeRecord(link, cancelQuery)
		primary.Crash()
		replica.Promote()
		f.want(<-send(f.open(), 1, "replacement"), nil)
		wantRead("replacement")
	})
}

// exposeRecord isolates the database from its replica and appends record 2. It checks that the append, and then a Tail
// and a Read, keep waiting for the replica after their waits are interrupted. The returned function checks what the two
// readers eventually get.
func (f *fixture) exposeRecord(link *postgrestest.Proxy, interrupt func(sessions string)) (wantRead func(string)) {
	const waiting = " FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
	keepWaiting := func(n int, finished func() bool) {
		f.Helper()
		since := int64(0)
		for round := range 2 {
			for f.server.Int(fmt.Sprint("SELECT count(*)", waiting, " AND extract(epoch FROM query_start) * 1e6 > ", since)) < int64(n) {
				if finished() || !wait.For(f.ctx.Done(), retryInterval) {
					f.Fatalf("a call did not wait for the replica (interruptions: %d)", round)
				}
			}
			if round == 0 {
				since = f.server.Int("SELECT (extract(epoch FROM now()) * 1e6)::bigint")
				interrupt(waiting)
			}
		}
	}
	writer, reader := f.open(), f.open()
	f.want(<-send(writer, 0, "replicated"), nil)
	link.Cut()
	appended := send(writer, 1, "exposed")
	keepWaiting(1, func() bool { return len(appended) > 0 })
	f.want(writer.Close(), nil)
	f.want(<-appended, cluster.ErrUnknown)
	f.server.Await("count(pg_terminate_backend(pid)) = 0" + waiting)
	f.server.Await(f.sql("count(*) = 2 FROM app.PREFIX_log_0"))

	ctx, cancel := context.WithCancel(f.ctx)
	var readers sync.WaitGroup
	f.Cleanup(func() { cancel(); readers.Wait() })
	seen := make(chan string, 2)
	visit := func(e cluster.Entry) error {
		seen <- string(e.Data)
		return io.EOF
	}
	for _, read := range []func() error{
		func() error { return reader.Tail(ctx, 2, visit) },
		func() error { return reader.Read(ctx, 2, 2, visit) },
	} {
		readers.Go(func() {
			for !errors.Is(read(), io.EOF) && wait.For(ctx.Done(), retryInterval) {
			}
		})
	}
	keepWaiting(2, func() bool { return len(seen) > 0 })
	return func(want string) {
		readers.Wait()
		if len(seen) != 2 || <-seen != want || <-seen != want {
			f.Fatalf("Tail and Read did not both return the record %q", want)
		}
	}
}
