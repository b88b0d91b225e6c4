package postgres

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/postgrestest"
)

// TestLog shares one database among all cases, because starting a PostgreSQL server is expensive. Each case acts as a
// separate cluster.
func TestLog(t *testing.T) {
	t.Setenv("PGCONNECT_TIMEOUT", "60") // the machine may be overloaded
	server := postgrestest.Start(t, "shared_buffers=8MB")
	for _, c := range []struct {
		name string
		run  func(*fixture)
	}{
		{"conformance", conforms},
		{"brokers create the tables concurrently", concurrentOpen},
		{"a new generation fences the old one", generations},
		{"a full log refuses records until it is trimmed", capacity},
		{"tables stay small despite an old snapshot", boundedOnDisk},
		{"a table lock only postpones reclaiming space", trimDuringDump},
		{"notifications and polling each wake a tail", tailWakes},
		{"tables of another format are refused and kept", otherFormat},
		{"unsafe settings are refused", unsafeSettings},
		{"only CREATE on a schema is needed", privileges},
		{"read-only and unresponsive hosts are skipped", hostSelection},
		{"a resend recognizes its own record", lostResponse},
		{"a resend does not claim another writer's record", lostRace},
		{"an unanswered append has an unknown outcome", unanswered},
		{"a resend waits for synchronous replicas", synchronousReplica},
		{"a frozen broker holds no locks", frozenBroker},
		{"pipelined appends survive restarts and cut connections", restarts},
		{"lost commits are reported", lostCommits},
	} {
		t.Run(c.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
			defer cancel()
			o := Options{URL: server.URL(), Name: c.name, AckTimeout: 2 * time.Minute, Logger: slog.New(slog.DiscardHandler)}
			c.run(&fixture{T: t, ctx: ctx, server: server, o: o})
		})
	}
}

type fixture struct {
	*testing.T
	ctx    context.Context
	server *postgrestest.Server
	o      Options // used by the next call to open
}

func (f *fixture) want(got, want error) {
	f.Helper()
	if !errors.Is(got, want) {
		f.Fatalf("got error %v, want %v", got, want)
	}
}

func (f *fixture) wantLast(err error, last uint64) {
	f.Helper()
	if wrong, ok := errors.AsType[*cluster.WrongLastError](err); !ok || wrong.Last != last {
		f.Fatalf("got error %v, want a WrongLastError with sequence %d", err, last)
	}
}

func (f *fixture) wantRecords(l *Log, from uint64, want ...string) {
	f.Helper()
	info, err := l.Info(f.ctx)
	f.want(err, nil)
	var got []string
	f.want(l.Read(f.ctx, from, info.Last, func(e cluster.Entry) error {
		got = append(got, string(e.Data))
		return nil
	}), nil)
	if !slices.Equal(got, want) {
		f.Fatalf("got records %.20q, want %.20q", got, want)
	}
}

func (f *fixture) open() *Log {
	f.Helper()
	l, err := Open(f.ctx, f.o)
	f.want(err, nil)
	f.Cleanup(func() { _ = l.Close() })
	return l
}

func (f *fixture) tryOpen() error {
	l, err := Open(f.ctx, f.o)
	if err != nil {
		return err
	}
	return l.Close()
}

// sql replaces "PREFIX" in a statement with the prefix of this cluster's table and procedure names.
func (f *fixture) sql(s string) string {
	return strings.ReplaceAll(s, "PREFIX", objectPrefix(f.o.Name))
}

// session runs SQL on a connection that stays open until the test ends.
func (f *fixture) session(sql string) *pgx.Conn {
	f.Helper()
	conn, err := pgx.Connect(f.ctx, f.server.URL())
	f.want(err, nil)
	f.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	_, err = conn.Exec(f.ctx, f.sql(sql))
	f.want(err, nil)
	return conn
}

func (f *fixture) diskBytes() int64 {
	return f.server.Int(f.sql("SELECT pg_total_relation_size('PREFIX_log_0') + pg_total_relation_size('PREFIX_log_1')"))
}

func send(l *Log, prev uint64, data string) <-chan error {
	result := make(chan error, 1)
	l.Append(prev, []byte(data), func(seq uint64, err error) {
		if err == nil && seq != prev+1 {
			err = fmt.Errorf("stored at %d, want %d", seq, prev+1)
		}
		result <- err
	})
	return result
}

func megabyte(fill uint64) string { return string(bytes.Repeat([]byte{byte(fill)}, 1<<20)) }

func conforms(f *fixture) { clustertest.Conform(f.T, func() cluster.Log { return f.open() }) }

func concurrentOpen(f *fixture) {
	var group errgroup.Group
	for range 4 {
		group.Go(f.tryOpen)
	}
	f.want(group.Wait(), nil)
}

func generations(f *fixture) {
	wantGenerations := func(want ...uint32) {
		if got, err := Generations(f.ctx, f.o); err != nil || !slices.Equal(got, want) {
			f.Fatalf("Generations = %v, %v, want %v", got, err, want)
		}
	}
	wantGenerations()
	old := f.open()
	f.want(<-send(old, 0, "old"), nil)
	if f.o.Generation = 3; f.tryOpen() == nil {
		f.Fatal("a log with records was replaced without ReplaceEarlier")
	}
	f.o.ReplaceEarlier = true
	f.want(<-send(f.open(), 0, "new"), nil)
	f.want(<-send(old, 1, "stale"), ErrSuperseded)
	f.want(old.Trim(f.ctx, 1), ErrSuperseded)
	f.want(old.Tail(f.ctx, 1, nil), ErrSuperseded)
	f.wantRecords(f.open(), 1, "new")
	wantGenerations(3)
	f.o.Generation = 2
	f.want(f.tryOpen(), ErrSuperseded)
}

func capacity(f *fixture) {
	f.o.MaxBytes = 1500
	l, record := f.open(), strings.Repeat("x", 1000)
	f.want(<-send(l, 0, record), nil)
	f.want(<-send(l, 1, record), cluster.ErrRefused)
	f.want(l.Trim(f.ctx, 1), nil)
	if info, err := l.Info(f.ctx); err != nil || info != (cluster.LogInfo{First: 2, Last: 1, MaxBytes: 1500}) {
		f.Fatalf("Info = %+v, %v, want an empty log", info, err)
	}
	f.want(<-send(l, 1, record), nil)
	f.want(l.Close(), nil)
	f.want(<-send(l, 2, ""), cluster.ErrRefused)
}

func boundedOnDisk(f *fixture) {
	l := f.open()
	f.session("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1") // keeps VACUUM from removing any row
	f.want(<-send(l, 0, megabyte(1)), nil)
	for seq := uint64(2); seq <= 10; seq++ {
		f.want(<-send(l, seq-1, megabyte(seq)), nil)
		f.want(l.Trim(f.ctx, seq-2), nil)
		f.wantRecords(l, seq-1, megabyte(seq-1), megabyte(seq))
	}
	if size := f.diskBytes(); size > 5<<20 {
		f.Fatalf("the tables use %d bytes although only 2 MiB of records are untrimmed, want at most 5 MiB", size)
	}
}

func trimDuringDump(f *fixture) {
	l := f.open()
	dump := f.session("BEGIN; LOCK PREFIX_head, PREFIX_log_0, PREFIX_log_1 IN ACCESS SHARE MODE")
	for seq := range uint64(2) {
		f.want(<-send(l, seq, megabyte(seq)), nil)
		f.want(l.Trim(f.ctx, seq+1), nil)
	}
	_, err := dump.Exec(f.ctx, "COMMIT")
	f.want(errors.Join(err, l.Trim(f.ctx, 2), l.Trim(f.ctx, 2)), nil)
	if size := f.diskBytes(); size > 100<<10 {
		f.Fatalf("the tables of an empty log use %d bytes", size)
	}
	f.want(<-send(l, 2, "next"), nil)
}

func tailWakes(f *fixture) {
	f.o.AckTimeout = time.Hour // makes polling so slow that only a notification can wake Tail
	notified := f.open()
	f.o.AckTimeout = 40 * time.Millisecond
	polling := f.open()
	f.want(<-send(notified, 0, "first"), nil)
	done := errors.New("done")
	f.want(notified.Tail(f.ctx, 1, func(e cluster.Entry) error {
		if e.Seq == 20 {
			return done
		}
		send(notified, e.Seq, "next")
		return nil
	}), done)
	f.want(polling.Tail(f.ctx, 20, func(e cluster.Entry) error {
		if e.Seq == 21 {
			return done
		}
		f.session("INSERT INTO PREFIX_log_0 VALUES (21, 10000, 'without a notification')")
		return nil
	}), done)
}

func unsafeSettings(f *fixture) {
	l, last := f.open(), uint64(0)
	for _, setting := range []string{"fsync", "synchronous_commit"} {
		f.server.Set(setting, "off")
		openErr, appendErr, problem := f.tryOpen(), <-send(l, last, "unsafe"), l.Problem()
		f.server.Set(setting, "on")
		f.want(openErr, ErrUnsynced)
		f.want(appendErr, ErrUnsynced)
		f.want(<-send(l, last, "safe"), nil)
		if last++; !strings.Contains(problem, setting+"=off") || l.Problem() != "" {
			f.Fatalf("Problem() = %q while %s was off, and %q after it was turned on; want the setting's name, and then no problem", problem, setting, l.Problem())
		}
	}
	f.o.URL += "&synchronous_commit=off"
	f.want(f.tryOpen(), ErrUnsynced)
}

func otherFormat(f *fixture) {
	l := f.open()
	f.want(<-send(l, 0, "kept"), nil)
	f.o.Generation, f.o.ReplaceEarlier = 2, true // as in a reseed, which would empty the tables
	for format, want := range map[int]string{2: "an earlier version", 4: "a newer version"} {
		f.session(fmt.Sprint("UPDATE PREFIX_head SET format = ", format))
		if err := f.tryOpen(); err == nil || !strings.Contains(err.Error(), want) {
			f.Errorf("opening tables of format %d returned %v, want an error about %s", format, err, want)
		}
		f.wantRecords(l, 1, "kept")
	}
}

func privileges(f *fixture) {
	f.session("CREATE USER app PASSWORD 'right'; CREATE SCHEMA queues; GRANT USAGE ON SCHEMA queues TO app")
	for _, c := range []struct{ password, code string }{{"wrong", "28P01"}, {"right", "42501"}} {
		f.o.URL = "postgres://app:" + c.password + "@" + f.server.Addr + "/postgres?search_path=queues"
		if err := f.tryOpen(); sqlState(err) != c.code || f.ctx.Err() != nil {
			f.Fatalf("got error %v, want SQLSTATE %s without retries", err, c.code)
		}
	}
	f.session("GRANT CREATE ON SCHEMA queues TO app")
	f.want(<-send(f.open(), 0, "record"), nil)
}

func hostSelection(f *fixture) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	f.want(err, nil)
	defer silent.Close()
	first := f.server.Proxy()
	hosts := first.Addr + "," + silent.Addr().String() + "," + f.server.Addr
	f.o.URL = strings.Replace(f.o.URL, f.server.Addr, hosts, 1) + "&connect_timeout=1"
	l := f.open()
	first.Cut()
	f.want(<-send(l, 0, "record"), nil)

	// Later connections stop waiting for the silent host. Each slow one moves on by one host.
	p, err := newPool(f.o.URL, 1)
	f.want(err, nil)
	defer p.Close()
	for firstPort := uint16(0); firstPort != netip.MustParseAddrPort(f.server.Addr).Port(); {
		p.Reset()
		f.want(await(f.ctx, p, f.o.Logger, func(_ context.Context, conn *pgx.Conn) error {
			firstPort = conn.Config().Port
			return nil
		}), nil)
	}

	p, err = newPool(f.server.URL()+"&default_transaction_read_only=on", 1)
	f.want(err, nil)
	defer p.Close()
	if err := p.Ping(f.ctx); err == nil || permanent(err) || !strings.Contains(err.Error(), "read only") {
		f.Fatalf("connecting to a read-only server returned %v, want a retryable read-only error", err)
	}
}

func TestAddressOmitsThePassword(t *testing.T) {
	for url, want := range map[string]string{
		"postgres://u:secret@a:1,b:2/db":            "a:1,b:2/db",
		"host=::1 port=1 dbname=db password=secret": "[::1]:1/db",
		"postgres://u:1/secret@a/db":                "",
		"postgres://u@a/db&password=secret":         "",
		"postgres://a/db?user=u?password=secret":    "",
		"postgres://u:secret%zz@a/db":               "",
		"postgres://a/db?password=secret&sslmode=x": "",
	} {
		got, err := Address(url)
		if got != want || (err != nil) != (want == "") || strings.Contains(fmt.Sprint(err), "secret") {
			t.Errorf("Address(%q) = %q, %v, want %q", url, got, err, want)
		}
	}
}

func TestSimilarClusterNamesGetDistinctTables(t *testing.T) {
	seen, long := map[string]bool{}, strings.Repeat("a", 63)
	for _, name := range []string{"ab", "AB", "a-b", "a_b", long + "1", long + "2"} {
		table := objectPrefix(name) + "_log_0"
		if seen[table] || len(table) > 63 {
			t.Errorf("table name %q of cluster %q is also used by another cluster, or exceeds PostgreSQL's limit of 63 bytes", table, name)
		}
		seen[table] = true
	}
}
