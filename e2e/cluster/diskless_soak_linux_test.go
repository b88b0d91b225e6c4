package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasemq/broker/cluster/clustertest/mysqltest"
	"github.com/leasemq/broker/cluster/clustertest/postgrestest"
	"github.com/leasemq/broker/e2e/harness"
	"github.com/leasemq/broker/internal/testing/dbtest"
)

const (
	defaultWipeFaults   = 16
	faultsPerTruncation = 20      // a primary truncates a table only after a minute without a fault
	soakBacklogBytes    = 8 << 20 // makes checkpoints and restores long enough to interrupt
	soakDiskBytes       = 8 << 30
)

// replicatedDatabase is a database server with a synchronous replica, each on a disk that the test can fill.
type replicatedDatabase struct {
	url     string // lists both servers
	primary func() *dbtest.Server
	// promote makes the replica the primary, and the crashed primary the replica. It does not start the latter.
	promote func()
	// rebuildReplica replaces the data of the replica, and starts it.
	rebuildReplica func()
}

// moveToDisk restarts a server on a disk of its own.
func moveToDisk(t *testing.T, s *dbtest.Server) {
	moved := filepath.Join(mountDisk(t, soakDiskBytes), "server")
	s.Stop()
	must(t, runProgram(t.Context(), "mv", s.Dir, moved))
	must(t, os.Symlink(moved, s.Dir))
	s.Start()
}

func TestPostgresSurvivesWipesUnderLoad(t *testing.T) {
	requireSoak(t)
	primary := postgrestest.Start(t, "max_wal_size=128MB", "wal_keep_size=256MB")
	replica, _ := primary.StartReplica()
	moveToDisk(t, &primary.Server)
	moveToDisk(t, &replica.Server)
	testWipesUnderLoad(t, replicatedDatabase{
		url:            strings.Replace(primary.URL(), primary.Addr, primary.Addr+","+replica.Addr, 1),
		primary:        func() *dbtest.Server { return &primary.Server },
		promote:        func() { replica.Promote(); primary, replica = replica, primary },
		rebuildReplica: func() { replica.Crash(); replica.Follow(primary) },
	})
}

func TestMySQLSurvivesWipesUnderLoad(t *testing.T) {
	requireSoak(t)
	primary := mysqltest.Start(t)
	replica, _ := primary.StartReplica()
	moveToDisk(t, &primary.Server)
	moveToDisk(t, &replica.Server)
	testWipesUnderLoad(t, replicatedDatabase{
		url:            strings.Replace(primary.URL(), primary.Addr, primary.Addr+","+replica.Addr, 1),
		primary:        func() *dbtest.Server { return &primary.Server },
		promote:        func() { replica.Promote(); primary, replica = replica, primary },
		rebuildReplica: func() { replica.Crash(); replica.Follow(primary) },
	})
}

// wipeSoak injects faults into two brokers and their database.
type wipeSoak struct {
	*databasePair
	t        *testing.T
	r        *rand.Rand
	database replicatedDatabase
}

// testWipesUnderLoad runs SQS clients beside a backlog and enough other traffic for frequent checkpoints. It injects the
// number of faults in LEASEMQ_KILLS, and then checks the clients' operations and the backlog.
func testWipesUnderLoad(t *testing.T, db replicatedDatabase) {
	r := harness.NewRand(t)
	s := &wipeSoak{t: t, r: r, database: db}
	s.databasePair = &databasePair{damageCluster: startDamageCluster(t, r, databaseFlag, db.url)}
	s.watch()
	backlog := s.sendBacklog()
	l := startLoad(t, s.recorder, s.a.sqs, s.b.sqs)

	faults := map[string]func(){
		"wipe":                        s.wipe,
		"wipe during a checkpoint":    func() { s.awaitUpload(); s.wipe() },
		"crash during a checkpoint":   func() { s.restartAfterKill(s.awaitUpload()) },
		"crash during a restore":      func() { s.wipeAndAwaitRestore(); s.each(s.restartAfterKill) },
		"database crash in a restore": func() { s.wipeAndAwaitRestore(); db.primary().Crash(); db.primary().Start() },
		"database failover":           s.failOver,
		"full database":               s.fillDatabase,
		"broker fault":                func() { s.injectFault(oneOf(r, s.members()), r) },
	}
	names := slices.Sorted(maps.Keys(faults))
	for i := range faultCount(t, defaultWipeFaults) {
		if i%len(names) == 0 {
			r.Shuffle(len(names), func(a, b int) { names[a], names[b] = names[b], names[a] })
		}
		name := names[i%len(names)]
		s.logEvent(fmt.Sprint("fault ", i+1, ": ", name))
		faults[name]()
		l.awaitProgress(loadStep)
		s.awaitStandby()
		if i%faultsPerTruncation == faultsPerTruncation/2 {
			time.Sleep(70 * time.Second)
		}
	}
	s.wipe()
	l.awaitProgress(loadStep)
	l.finish()
	s.verifyReplicas(s.a)
	s.ledger.requireNoLoss()
	s.requireBacklog(backlog)
}

func (s *wipeSoak) restartAfterKill(m *member) {
	m.kill()
	m.start()
}

func (s *wipeSoak) sendBacklog() (bodies []string) {
	c := harness.DialSTOMP(s.t, s.a.process.STOMP)
	for range soakBacklogBytes >> 18 {
		bodies = append(bodies, harness.RandomText(s.r, 1<<18))
		c.Must(s.t, "SEND", bodies[len(bodies)-1], "destination", "/queue/backlog")
	}
	return bodies
}

func (s *wipeSoak) requireBacklog(bodies []string) {
	c := harness.DialSTOMP(s.t, s.a.process.STOMP)
	c.Subscribe(s.t, "backlog", "auto")
	for i, body := range bodies {
		if c.Next(s.t).Body != body {
			s.t.Fatalf("message %d of the backlog has changed", i)
		}
	}
}

// awaitPath reports whether a file appears within the timeout, and then waits for a random moment more.
func (s *wipeSoak) awaitPath(path string, timeout time.Duration) bool {
	err := harness.Eventually(timeout, func() (bool, error) {
		_, err := os.Stat(path)
		return !errors.Is(err, fs.ErrNotExist), nil
	})
	time.Sleep(time.Duration(s.r.Int64N(int64(200 * time.Millisecond))))
	return err == nil
}

// awaitUpload makes the log grow until the primary begins a checkpoint, and returns the primary.
func (s *wipeSoak) awaitUpload() *member {
	for range 10 {
		primary, _ := s.awaitPrimary("")
		running := *primary // the caller will replace its process
		done := make(chan struct{})
		var churning sync.WaitGroup
		churning.Go(func() {
			for {
				select {
				case <-done:
					return
				case <-time.After(pollInterval):
					_ = churn(&running) // the broker may still be recovering from the last fault
				}
			}
		})
		began := s.awaitPath(filepath.Join(primary.dataDir(), "checkpoints", "database"), 5*time.Second)
		close(done)
		s.t.Cleanup(churning.Wait) // the caller must not wait, or the checkpoint would be over
		if began {
			return primary
		}
		s.restartAfterKill(primary) // it is waiting to truncate a table, which its successor does not know at first
	}
	s.t.Fatal("the primary began no checkpoint")
	return nil
}

func (s *wipeSoak) wipeAndAwaitRestore() {
	s.wipe()
	s.awaitPath(filepath.Join(s.a.dataDir(), "store.new"), time.Second) // a complete log needs no checkpoint
}

// reserveAll allocates all free space of a file system to a file.
func reserveAll(t *testing.T, path string) {
	var usage unix.Statfs_t
	must(t, unix.Statfs(filepath.Dir(path), &usage))
	const margin = 16 << 20 // for the file's own metadata
	must(t, runProgram(t.Context(), "fallocate", "--length", fmt.Sprint(usage.Bavail*uint64(usage.Bsize)-margin), path))
	fillDisk(t, path)
}

// failOver crashes the database server during a checkpoint. Empty brokers must then find all data on its replica.
func (s *wipeSoak) failOver() {
	s.awaitUpload()
	s.database.primary().Crash()
	s.each((*member).erase)
	s.database.promote()
	s.database.rebuildReplica()
	s.wipe()
}

// fillDatabase leaves the database without space until it refuses writes, and then wipes the brokers.
func (s *wipeSoak) fillDatabase() {
	server := s.database.primary()
	filler := filepath.Join(server.Dir, "filler")
	reserveAll(s.t, filler)
	for i := 0; churn(s.a) == nil; i++ {
		if i == 500 {
			s.t.Fatal("the database still accepts writes")
		}
	}
	s.wipe()
	time.Sleep(clusterLease)
	s.each((*member).freeze)

	must(s.t, os.Remove(filler))
	server.Crash() // it may have stopped by itself
	server.Start()
	s.database.rebuildReplica() // MariaDB's replica stops at an event that the full disk has cut short
	s.each((*member).thaw)
}
