package sqllog_test

import (
	"context"
	"errors"
	"io"
	"sync"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest"
	"github.com/leasemq/broker/internal/wait"
)

// replication describes the synchronous replica of a database.
type replication struct {
	replica server
	link    *clustertest.Proxy // carries the replication traffic
	// waiting reports whether n calls are waiting for the replica. It ignores the waits that have been interrupted.
	waiting func(n int64) bool
	// interrupts holds the ways in which the wait for the replica can end early.
	interrupts map[string]func()
	// disconnect ends the sessions that wait for the replica.
	disconnect func()
	table      string // the first record table
}

// cases returns cases that check that no caller learns of a record that the replica lacks. The last one promotes the
// replica.
func (r replication) cases() []testCase {
	cases := []testCase{{"conformance", conforms}, {"an append confirms the records before it", func(f *fixture) {
		l := f.open()
		f.want(<-send(l, 0, "first"), nil)
		f.want(<-send(l, 1, "second"), nil)
		r.link.Cut()
		defer r.link.Heal()
		f.want(l.Read(f.ctx, 1, 1, func(cluster.Entry) error { return nil }), nil)
	}}}
	for name, interrupt := range r.interrupts {
		cases = append(cases, testCase{name, func(f *fixture) {
			defer r.link.Heal()
			wantRead := r.exposeRecord(f, interrupt)
			r.link.Heal()
			wantRead("exposed")
		}})
	}
	return append(cases, testCase{"failover", func(f *fixture) {
		wantRead := r.exposeRecord(f, r.disconnect)
		f.server.Crash()
		r.replica.Promote()
		l := f.open()
		f.want(<-send(l, 1, "replacement"), nil)
		wantRead("replacement")
		f.wantRecords(l, 1, "replicated", "replacement")
	}})
}

// exposeRecord isolates the database from its replica and appends record 2. It checks that the append, and then a Tail
// and a Read, keep waiting for the replica after their waits are interrupted. The returned function checks what the two
// readers eventually get.
func (r replication) exposeRecord(f *fixture, interrupt func()) (wantRead func(string)) {
	keepWaiting := func(n int64, finished func() bool) {
		f.Helper()
		for round := range 2 {
			for !r.waiting(n) {
				if finished() || !wait.For(f.ctx.Done(), pollInterval) {
					f.Fatalf("a call did not wait for the replica (interruptions: %d)", round)
				}
			}
			if round == 0 {
				interrupt()
			}
		}
	}
	writer, reader := f.open(), f.open()
	f.want(<-send(writer, 0, "replicated"), nil)
	r.link.Cut()
	appended := send(writer, 1, "exposed")
	keepWaiting(1, func() bool { return len(appended) > 0 })
	f.want(writer.Close(), nil)
	f.want(<-appended, cluster.ErrUnknown)
	r.disconnect()
	f.server.Await(f.sql("count(*) = 2 FROM " + r.table))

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
			for !errors.Is(read(), io.EOF) && wait.For(ctx.Done(), pollInterval) {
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
