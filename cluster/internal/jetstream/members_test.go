package jetstream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/clustertest"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/internal/wait"
)

const testLease = 1500 * time.Millisecond

// broker is a cluster.Member with an in-memory store. It submits changes continuously while it is the primary.
type broker struct {
	node   string
	store  *clustertest.Store
	member *cluster.Member
	stop   context.CancelFunc
	exited chan error
}

// history records the writes that any primary acknowledged.
type history struct {
	mu     sync.Mutex
	next   int
	acked  map[string]uint32 // the epoch in which each key's write was acknowledged
	epochs []uint32
	events chan string // receives the name of each new primary

	membersMu sync.Mutex
	members   map[string]*cluster.Member // members that receive progress reports, by node name
}

// broadcast delivers one member's progress report to the others. The primary needs these reports to avoid trimming
// records that the reporting member has not stored yet.
func (l *history) broadcast(r cluster.Report) {
	l.membersMu.Lock()
	defer l.membersMu.Unlock()
	for node, m := range l.members {
		if node != r.Node {
			go m.HandleReport(r)
		}
	}
}

func (l *history) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.acked)
}

// lead returns an Options.Lead callback. While the node is the primary, the callback submits numbered writes without
// waiting for earlier ones to commit.
func (l *history) lead(node string) func(context.Context, *cluster.Lease) error {
	return func(ctx context.Context, lease *cluster.Lease) error {
		l.mu.Lock()
		l.epochs = append(l.epochs, lease.Epoch())
		l.mu.Unlock()
		l.events <- node
		var pending sync.WaitGroup
		defer pending.Wait()
		for ctx.Err() == nil {
			l.mu.Lock()
			l.next++
			key := fmt.Sprint("k", l.next)
			l.mu.Unlock()
			c := &change.Change{Time: 1, Edits: []change.Edit{{Kind: change.EditPutRecord, Key: []byte(key), Value: make([]byte, 2000)}}}
			pending.Add(1)
			lease.Submit(c, func(_ change.Pos, err error) {
				defer pending.Done()
				if err == nil {
					l.mu.Lock()
					l.acked[key] = lease.Epoch()
					l.mu.Unlock()
				}
			})
			_ = wait.Sleep(ctx, 2*time.Millisecond)
		}
		return nil
	}
}

// run starts a cluster member. Pass nil for before to start with an empty store. To simulate a restart after a crash,
// pass the broker that an earlier call returned. The new member then gets only the part of that broker's data that
// would survive the crash.
func (l *history) run(t *testing.T, rank int, log cluster.Log, before *broker) *broker {
	t.Helper()
	b := &broker{node: fmt.Sprint("s", rank), exited: make(chan error, 1)}
	gate := &clustertest.Gate{}
	b.store = clustertest.NewStore(gate, func(change.LogPosition, uint64) {})
	if before != nil {
		b.store = before.store.Crash(gate, func(n int) int { return n / 2 })
	}
	var err error
	b.member, err = cluster.New(cluster.Options{
		Node: b.node, Rank: rank, Log: log, Store: b.store, Lead: l.lead(b.node), Lease: testLease, Logger: discardLogger(),
		Broadcast: l.broadcast,
	})
	if err != nil {
		t.Fatal(err)
	}
	l.membersMu.Lock()
	l.members[b.node] = b.member
	l.membersMu.Unlock()
	ctx, stop := context.WithCancel(context.Background())
	b.stop = stop
	go func() { b.exited <- b.member.Run(ctx) }()
	return b
}

// shutdown stops a member and reports its error.
func (b *broker) shutdown(t *testing.T) {
	t.Helper()
	b.stop()
	if err := <-b.exited; err != nil {
		t.Errorf("member %s stopped with an error: %v", b.node, err)
	}
}

// awaitCommits waits for 20 more commits.
func (l *history) awaitCommits(t *testing.T) {
	t.Helper()
	late := time.Now().Add(time.Minute)
	for n := l.count(); l.count() < n+20; {
		if time.Now().After(late) {
			t.Fatal("timed out waiting for commits")
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// awaitPrimary waits until a node other than the given one is the primary and has committed changes.
func (l *history) awaitPrimary(t *testing.T, not string) string {
	t.Helper()
	late := time.After(time.Minute)
	for {
		select {
		case node := <-l.events:
			if node != not {
				l.awaitCommits(t)
				return node
			}
		case <-late:
			t.Fatal("timed out waiting for a primary")
		}
	}
}

// check verifies that epochs increase and that every store has every acknowledged write.
func (l *history) check(t *testing.T, brokers []*broker) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, e := range l.epochs {
		if i > 0 && e <= l.epochs[i-1] {
			t.Errorf("epochs %v are not increasing", l.epochs)
		}
	}
	for _, b := range brokers {
		missing := 0
		for key := range l.acked {
			if _, ok, _ := b.store.Read(key); !ok {
				missing++
			}
		}
		if missing > 0 {
			t.Errorf("%s lacks %d of %d acknowledged writes", b.node, missing, len(l.acked))
		}
	}
}

func newHistory() *history {
	return &history{acked: map[string]uint32{}, events: make(chan string, 100), members: map[string]*cluster.Member{}}
}

// awaitConvergence waits until all stores are at the same position.
func awaitConvergence(t *testing.T, brokers []*broker) {
	t.Helper()
	for range 400 {
		if at := brokers[0].store.Applied(); at == brokers[1].store.Applied() && at == brokers[2].store.Applied() {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Error("stores did not converge")
}

// No acknowledged write may be lost when the log is disrupted. While the primary writes continuously, the test:
//  1. Restarts the NATS server that is the log leader.
//  2. Restarts the primary's own NATS server.
//  3. Moves the log leader several times.
func TestMembersSurviveServerRestarts(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	s := startServers(t)
	led := newHistory()
	var brokers []*broker
	var logs []*Log
	for i := range replicas {
		logs = append(logs, s.open(i))
		brokers = append(brokers, led.run(t, i, logs[i], nil))
	}
	restart := func(i int) {
		s.stop(i)
		led.awaitCommits(t)
		brokers[i].stop()
		<-brokers[i].exited // an error is expected, because its server has stopped
		s.start(i)
		logs[i] = s.open(i)
		brokers[i] = led.run(t, i, logs[i], brokers[i])
	}
	led.awaitCommits(t)
	primary, leader := led.awaitStable(t, brokers, logs)
	t.Logf("%s is the primary, s%d is the log leader", brokers[primary].node, leader)
	if len(led.epochs) != 1 {
		t.Errorf("moving the log leader caused a failover: epochs %v", led.epochs)
	}
	restart(leader)
	primary, _ = led.awaitStable(t, brokers, logs)
	restart(primary)
	for range 3 {
		_, leader = led.awaitStable(t, brokers, logs)
		ctx, cancel := context.WithTimeout(testContext(t), 2*time.Second)
		// Ignore the error. The test only needs to disrupt the log, so the move need not succeed or last.
		_ = moveLeader(ctx, logs[leader], s.options[leader].Name)
		cancel()
		led.awaitCommits(t)
	}
	t.Logf("%d acknowledged in epochs %v", led.count(), led.epochs)
	for _, b := range brokers {
		if b.member.LeaseValid() {
			// Hand over to a node that does not exist. The cluster is then briefly without a primary, so writes pause
			// and all stores can catch up.
			_ = b.member.Handover(testContext(t), "nobody")
		}
	}
	awaitConvergence(t, brokers)
	for _, b := range brokers {
		b.shutdown(t)
	}
	led.check(t, brokers)
}

// awaitStable waits until the primary and the log leader are on different nodes.
//
// That can take 30 seconds. To the primary, a move by the test looks like a lost election, so after two moves it avoids
// both other nodes for 20 seconds. It then retries at intervals of up to 10 seconds.
func (l *history) awaitStable(t *testing.T, brokers []*broker, logs []*Log) (primary, leader int) {
	t.Helper()
	for late := time.Now().Add(time.Minute); time.Now().Before(late); {
		for primary = range brokers {
			name := leaderOf(testContext(t), logs[primary])
			if !brokers[primary].member.LeaseValid() || name == "" {
				continue
			}
			if leader = int(name[1] - '0'); leader != primary {
				return primary, leader
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	t.Fatal("timed out waiting for a primary and a log leader on different nodes")
	return 0, 0
}

// leaderOf returns the stream's leader, or "" if none is known.
func leaderOf(ctx context.Context, l *Log) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	info, err := l.stream.Info(ctx)
	if err != nil || info.Cluster == nil {
		return ""
	}
	return info.Cluster.Leader
}

// The members connect to NATS over TCP, as they would to external servers. When the primary's connection closes,
// another member must take over without losing acknowledged writes.
func TestMembersOnExternalServers(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	connect := startExternalServers(t, -1)
	led := newHistory()
	var brokers []*broker
	var logs []*Log
	for i := range replicas {
		l, err := Open(testContext(t), Options{Conn: connect(i, "log"), Name: "test", MaxBytes: 64 << 20, Logger: discardLogger()})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = l.Close() }) // the connection may already be closed
		if l.Durability() != Unverified {
			t.Errorf("durability = %v, want Unverified because the log has no connection to the NATS system account", l.Durability())
		}
		logs = append(logs, l)
		brokers = append(brokers, led.run(t, i, l, nil))
	}
	first := led.awaitPrimary(t, "")
	at := int(first[1] - '0')
	logs[at].nc.Close()
	second := led.awaitPrimary(t, first)
	if brokers[at].member.LeaseValid() {
		t.Errorf("%s has a valid lease although it is disconnected from the log", first)
	}
	brokers[at].stop()
	<-brokers[at].exited
	for i, b := range brokers {
		if i == at {
			continue
		}
		b.shutdown(t)
		if b.node == second { // check only the new primary; the standby may have missed the last write
			defer led.check(t, []*broker{b})
		}
	}
}

func TestUnsafeServerSettingsAreRejected(t *testing.T) {
	tier.Integration(t)
	skipIfShort(t)
	t.Parallel()
	connect := startExternalServers(t, 1)
	nc, system := connect(0, "log"), connect(0, "system")
	good := Options{Conn: nc, System: system, Name: "test", MaxBytes: 64 << 20, Logger: discardLogger()}
	if _, err := Open(testContext(t), good); !errors.Is(err, ErrUnsynced) {
		t.Errorf("Open with a server that does not fsync returned %v, want ErrUnsynced", err)
	}
	allowed := good
	allowed.AllowUnsynced = true
	l, err := Open(testContext(t), allowed)
	if err != nil || l.Durability() != Unsynced {
		t.Fatalf("Open with AllowUnsynced returned error %v, want a log that reports Unsynced", err)
	}
	defer func() { _ = l.Close() }()
	// Create streams that each have one wrong setting.
	for i, mutate := range []func(c *jetstream.StreamConfig){
		func(c *jetstream.StreamConfig) { c.Metadata = nil },
		func(c *jetstream.StreamConfig) { c.Discard = jetstream.DiscardOld },
		func(c *jetstream.StreamConfig) { c.MaxAge = time.Hour },
		func(c *jetstream.StreamConfig) { c.AllowDirect = false },
		func(c *jetstream.StreamConfig) { c.AllowAtomicPublish = false },
		func(c *jetstream.StreamConfig) { c.Replicas = 1 },
		func(c *jetstream.StreamConfig) { c.RePublish = nil },
		func(c *jetstream.StreamConfig) { c.MaxMsgsPerSubject = 5 },
	} {
		o, err := allowed.check()
		if err != nil {
			t.Fatal(err)
		}
		o.Generation, o.MaxBytes = uint32(100+i), minLogBytes
		other := &Log{o: o, name: fmt.Sprint("LEASE_test_g", o.Generation), subject: fmt.Sprint("lease.log.test.g", o.Generation), tail: fmt.Sprint("lease.rep.test.g", o.Generation)}
		config := other.config()
		mutate(&config)
		if _, err := l.js.CreateStream(testContext(t), config); err != nil {
			t.Fatal(err)
		}
		want := ErrSettings
		if config.Metadata == nil {
			want = cluster.ErrFormat
		}
		if _, err := Open(testContext(t), o); !errors.Is(err, want) {
			t.Errorf("case %d: Open with a wrong stream setting returned %v, want %v", i, err, want)
		}
	}
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	if _, err := l.AppendAtomic(testContext(t), 0, [][]byte{{1}}); !errors.Is(err, cluster.ErrRefused) {
		t.Errorf("append to a closed log returned %v, want ErrRefused", err)
	}
}

func TestStandaloneServerIsRejected(t *testing.T) {
	alone, err := server.NewServer(&server.Options{DontListen: true, NoSigs: true, NoLog: true, JetStream: true, StoreDir: t.TempDir()})
	if err != nil {
		t.Fatal(err)
	}
	go alone.Start()
	defer alone.WaitForShutdown()
	defer alone.Shutdown()
	if !alone.ReadyForConnections(time.Minute) {
		t.Fatal("server did not start")
	}
	nc, err := Connect("", nats.InProcessServer(alone))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	if _, err := Open(testContext(t), Options{Conn: nc, Name: "test"}); !errors.Is(err, ErrStandalone) {
		t.Errorf("Open on a server without a cluster returned %v, want ErrStandalone", err)
	}
}

func TestVersionsAreChecked(t *testing.T) {
	for version, ok := range map[string]bool{
		"2.15.0": true, "2.15.3": true, "v2.16.0-RC.1": true, "3.0.0": true,
		"2.14.9": false, "1.99.0": false, "": false, "x.y": false,
	} {
		if err := checkVersion(version); (err == nil) != ok || err != nil && !errors.Is(err, ErrOldServer) {
			t.Errorf("checkVersion(%q) returned the wrong result: %v", version, err)
		}
	}
}

func TestOptionsAreChecked(t *testing.T) {
	for name, o := range map[string]Options{
		"no connection": {Name: "test"},
	} {
		if _, err := Open(t.Context(), o); err == nil {
			t.Errorf("%s: invalid options were accepted", name)
		}
	}
}
