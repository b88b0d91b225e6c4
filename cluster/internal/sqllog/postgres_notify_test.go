package sqllog_test

import (
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/internal/testing/tier"
)

const awaitingReplica = " FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

// TestPostgresNotifications uses an absent synchronous replica to hold commits for as long as it needs.
func TestPostgresNotifications(t *testing.T) {
	tier.Integration(t)
	postgresDatabase(t, postgrestest.Start(t, "shared_buffers=8MB")).run(t, []testCase{
		{"a slow commit does not delay other clusters", independentCommits},
		{"a resend makes up for a failed notification", failedNotification},
	}...)
}

// exemptFromReplicas lets the commits that store records in the current log skip the wait for synchronous replicas.
func exemptFromReplicas(f *fixture) {
	f.server.Exec(f.sql("ALTER TABLE PREFIX_log_0 ADD level text DEFAULT set_config('synchronous_commit', 'local', true)"))
}

// holdCommits makes commits wait until release is called; see exemptFromReplicas for the exception.
func holdCommits(f *fixture) (release func()) {
	f.server.Set("synchronous_standby_names", "absent")
	f.server.Exec("CHECKPOINT; CHECKPOINT") // the checkpointer process activates the setting
	return func() { f.server.Set("synchronous_standby_names", "") }
}

func independentCommits(f *fixture) {
	slow := f.open()
	f.o.Name = "other"
	other := f.open()
	exemptFromReplicas(f)
	defer holdCommits(f)()
	held := send(slow, 0, "held")
	f.server.Await("true" + awaitingReplica)
	select {
	case err := <-send(other, 0, "independent"):
		f.want(err, nil)
	case <-time.After(30 * time.Second):
		f.Fatal("the append waits for the commit of another cluster")
	}
	if len(held) > 0 {
		f.Fatal("an append completed without the replica")
	}
}

// failedNotification ends the writer's session between its two transactions.
func failedNotification(f *fixture) {
	f.o.AckTimeout = 10 * time.Hour // makes polling so slow that only a notification can wake Tail
	l := f.open()
	exemptFromReplicas(f)
	f.want(<-send(l, 0, "first"), nil)
	application := f.session("CREATE TABLE application (n int)")
	var sessions sync.WaitGroup
	defer sessions.Wait()
	defer l.Close()
	seen := make(chan uint64, 2)
	sessions.Go(func() {
		defer close(seen)
		_ = l.Tail(f.ctx, 1, func(e cluster.Entry) error { seen <- e.Seq; return nil })
	})
	<-seen

	release := holdCommits(f)
	defer release()
	sessions.Go(func() {
		_, _ = application.ExecContext(f.ctx, "INSERT INTO application VALUES (1); NOTIFY application")
	})
	f.server.Await("true" + awaitingReplica)
	appended := send(l, 1, "second")
	f.server.Await(f.sql("count(*) = 2 FROM PREFIX_log_0"))
	f.server.Await("pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE wait_event = 'object'")
	release()
	f.want(<-appended, nil)
	if <-seen != 2 {
		f.Fatal("the tail missed the record")
	}
	f.wantRecords(l, 1, "first", "second")
}
