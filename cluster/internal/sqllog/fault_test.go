package sqllog_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/cluster/internal/sqllog"
)

// openProxied opens the log through a proxy. It appends the record "first", so that the SQL statement for appends is
// already prepared when the test begins.
func (f *fixture) openProxied() (*sqllog.Log, *clustertest.Proxy) {
	proxy := f.server.Proxy()
	f.o.URL = strings.Replace(f.url, f.addr, proxy.Addr, 1)
	l := f.open()
	f.o.URL = f.url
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
	for _, sql := range []string{"TRUNCATE PREFIX_head", "DROP TABLE PREFIX_head", "DROP PROCEDURE PREFIX_write"} {
		f.session(sql)
		f.wantLast(<-send(l, 1, "after "+sql), 0)
	}
}

// tappedDriver calls a function before each append, which fails if the function does.
type tappedDriver struct {
	sqllog.Driver
	before func(context.Context) error
}

type tappedPool struct {
	sqllog.Pool
	before func(context.Context) error
}

type tappedConn struct {
	sqllog.Conn
	before func(context.Context) error
}

func (d tappedDriver) NewPool(o sqllog.Options, size int32) (sqllog.Pool, error) {
	p, err := d.Driver.NewPool(o, size)
	return tappedPool{p, d.before}, err
}

func (p tappedPool) Try(ctx context.Context, op sqllog.Operation) error {
	return p.Pool.Try(ctx, func(ctx context.Context, conn sqllog.Conn) error { return op(ctx, tappedConn{conn, p.before}) })
}

func (c tappedConn) Append(ctx context.Context, prev uint64, records [][]byte, known uint64) (uint64, error) {
	if err := c.before(ctx); err != nil {
		return 0, err
	}
	return c.Conn.Append(ctx, prev, records, known)
}

func slowAppend(f *fixture) {
	var attempts atomic.Int32
	f.o.AckTimeout = 3 * time.Second
	f.o.Driver = tappedDriver{f.driver, func(context.Context) error {
		attempts.Add(1)
		return nil
	}}
	l := f.open()
	holder := f.session("BEGIN; UPDATE PREFIX_head SET active = active")
	result := send(l, 0, "slow")
	time.Sleep(f.o.AckTimeout + time.Second/2)
	_, err := holder.ExecContext(f.ctx, "COMMIT")
	f.want(err, nil)
	f.want(<-result, nil)
	if n := attempts.Load(); n != 1 {
		f.Errorf("the record was sent %d times", n)
	}
}

func silentConnection(f *fixture) {
	var lost atomic.Bool
	f.o.AckTimeout = 2 * time.Second
	f.o.Driver = tappedDriver{f.driver, func(ctx context.Context) error {
		if !lost.Swap(true) {
			<-ctx.Done()
		}
		return ctx.Err()
	}}
	l := f.open()
	f.want(<-send(l, 0, "resent"), nil)
	f.wantRecords(l, 1, "resent")
}
