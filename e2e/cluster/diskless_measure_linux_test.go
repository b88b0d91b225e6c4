package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
)

const idleBodyBytes = 64 << 10

// idleBodies returns a function that yields the same incompressible bodies for each caller.
func idleBodies() func() string {
	source := rand.NewChaCha8([32]byte{})
	return func() string {
		body := make([]byte, idleBodyBytes)
		_, _ = source.Read(body) // never fails
		return string(body)
	}
}

// sendIdleBacklog fills the queue "idle".
func sendIdleBacklog(t *testing.T, m *member, bytes int) {
	c := harness.DialSTOMP(t, m.process.STOMP)
	next := idleBodies()
	for i := range bytes / idleBodyBytes {
		if i%16 == 15 {
			c.Must(t, "SEND", next(), "destination", "/queue/idle")
		} else {
			must(t, c.Write(harness.EncodeSTOMP("SEND", next(), "destination", "/queue/idle")))
		}
	}
}

// watchPeakSize samples the size of a database until the returned function is called, which returns the peak in MiB.
func watchPeakSize(db *postgrestest.Server) (stop func() int64) {
	var peak int64
	done := make(chan struct{})
	var sampling sync.WaitGroup
	sampling.Go(func() {
		for {
			peak = max(peak, db.Int("SELECT pg_database_size(current_database())"))
			select {
			case <-done:
				return
			case <-time.After(time.Second):
			}
		}
	})
	return sync.OnceValue(func() int64 {
		close(done)
		sampling.Wait()
		return peak >> 20
	})
}

// TestPostgresRestoresAStoreLargerThanMemory saves 2 GiB in a checkpoint and restores it, with a memory limit of 512 MiB.
// It then drains the queue, after which the database must shrink.
func TestPostgresRestoresAStoreLargerThanMemory(t *testing.T) {
	requireSoak(t)
	const backlogBytes, memoryMiB = 2 << 30, 512
	db := postgrestest.Start(t)
	args := []string{"--set", fmt.Sprint("node.memory_limit=", memoryMiB, "MiB")}
	await := func(what string, done func() bool) {
		t.Helper()
		began := time.Now()
		must(t, harness.Eventually(20*time.Minute, func() (bool, error) { time.Sleep(pollInterval); return done(), nil }))
		t.Logf("%s took %.0f s", what, time.Since(began).Seconds())
	}
	checkMemory := func(m *member) {
		t.Helper()
		usage, err := harness.ProcessMemory(m.process.PID())
		t.Logf("the peak memory of the broker is %d MiB", usage.Peak>>20)
		if err != nil || usage.Peak>>20 > memoryMiB {
			t.Errorf("the broker exceeded its memory limit (error %v)", err)
		}
	}
	peak := watchPeakSize(db)
	defer peak()

	m := startReplacement(t, db.URL(), args...)
	m.awaitAdminText("/readyz", "200 OK")
	sendIdleBacklog(t, m, backlogBytes)
	await("passing other messages until a checkpoint was written", func() bool {
		s, err := m.status()
		must(t, errors.Join(err, churn(m)))
		return s.Log.First > 1
	})
	_, written, _ := strings.Cut(m.process.Log.String(), "checkpoint written")
	t.Log("checkpoint written", strings.SplitN(written, "\n", 2)[0])
	checkMemory(m)
	m.erase()

	m = startReplacement(t, db.URL(), args...)
	m.awaitAdminText("/api/v1/cluster", "restoring from PostgreSQL")
	await("the restore", func() bool { return m.adminRequest("GET", "/readyz", statusTimeout, nil) == nil })
	c := harness.DialSTOMP(t, m.process.STOMP)
	c.Subscribe(t, "idle", "auto")
	next := idleBodies()
	for i := range backlogBytes / idleBodyBytes {
		if c.Next(t).Body != next() {
			t.Fatalf("message %d has changed", i)
		}
	}
	checkMemory(m)
	t.Logf("the peak size of the database is %d MiB", peak())
	await("shrinking the database", func() bool {
		time.Sleep(time.Second)
		return db.Int("SELECT pg_database_size(current_database())") < 200<<20
	})
}
