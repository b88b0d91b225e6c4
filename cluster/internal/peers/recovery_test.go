package peers

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/cluster"
	"github.com/leasemq/broker/cluster/internal/raftlog"
	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/internal/wait"
	"github.com/leasemq/broker/storage"
)

const lifeLease = 1500 * time.Millisecond

// broker is a node with a store, a log and a member, but no frontends.
type broker struct {
	t      *testing.T
	w      *testCluster
	i      int
	dir    string // store directory
	client *raftlog.Client

	db          *storage.DB
	log         *raftlog.Log
	member      *cluster.Member
	peers       *Server
	unsubscribe func() error
	stop        context.CancelFunc
	ended       chan error
	running     sync.WaitGroup
}

// startLog runs the log's replicas on n0, n1 and n2, and returns the client of each node.
func startLog(t *testing.T) (clients []*raftlog.Client) {
	var running sync.WaitGroup
	members := []string{"n0", "n1", "n2"}
	replicas := map[string]*raftlog.Replica{}
	for _, name := range members {
		o := raftlog.Options{Node: name, Members: members, Lease: time.Second, Logger: discardLogger()}
		o.Dial = func(_ context.Context, member, protocol string) (net.Conn, error) {
			near, far := net.Pipe()
			if protocol == raftlog.ReplicaProtocol {
				running.Go(func() { replicas[member].ServeReplica(name, far) })
			} else {
				running.Go(func() { replicas[member].ServeClient(far) })
			}
			return near, nil
		}
		replicas[name] = raftlog.NewReplica(o, raftlog.Disk{Dir: t.TempDir(), HasRoom: func(bool) bool { return true }})
		clients = append(clients, raftlog.NewClient(o, replicas[name]))
	}
	for i, name := range members {
		running.Go(func() { replicas[name].Run(t.Context()) })
		running.Go(func() { clients[i].Run(t.Context()) })
	}
	t.Cleanup(running.Wait)
	return clients
}

func (b *broker) name() string { return fmt.Sprint("n", b.i) }

// open opens the store. Like a real node at startup, it first finishes any interrupted replacement of the store.
func (b *broker) open() {
	b.t.Helper()
	err := FinishReplace(b.dir)
	if err == nil {
		b.db, _, err = storage.Open(storageOptions(b.dir))
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

// start runs a member on the given log generation. It returns any error from cluster.New.
func (b *broker) start(generation uint32) error {
	b.t.Helper()
	b.open()
	var err error
	b.log, err = b.client.Open(testContext(b.t), generation, b.db.Applied().Generation == generation, 64<<20)
	if err != nil {
		b.t.Fatal(err)
	}
	reports := b.w.client(b.i, ClientOptions{})
	b.member, err = cluster.New(cluster.Options{
		Node: b.name(), Rank: b.i, Log: b.log, Store: b.db, Lead: b.lead, Lease: lifeLease, Logger: discardLogger(),
		TrimAfter: 2 * time.Second, Broadcast: reports.Broadcast, Pinned: func() *uint64 { return b.peers.Pinned() },
	})
	if err != nil {
		return errors.Join(err, b.db.Close())
	}
	if b.unsubscribe, err = reports.SubscribeReports(b.member.HandleReport); err != nil {
		b.t.Fatal(err)
	}
	member, db := b.member, b.db
	b.peers = b.w.serve(b.i, Options{
		Dir: b.dir + ".checkpoints", Checkpoint: db.Checkpoint, Digest: db.DigestAt, Handover: member.Handover,
		Status: func() Status {
			s := Status{Role: RoleStandby}
			s.SetApplied(db.Applied())
			s.Durable = min(db.Durable().Seq, s.Applied)
			if member.LeaseValid() {
				s.Role = RolePrimary
			}
			return s
		},
	})
	ctx, stop := context.WithCancel(context.Background())
	b.stop, b.ended = stop, make(chan error, 1)
	b.running.Go(func() { b.ended <- member.Run(ctx) })
	return nil
}

// lead commits messages for as long as the node is the primary.
func (b *broker) lead(ctx context.Context, l *cluster.Lease) error {
	rng := rand.New(rand.NewPCG(uint64(l.Epoch()), 1))
	for n := uint64(0); ctx.Err() == nil; n++ {
		body := make([]byte, 2000)
		for i := range body {
			body[i] = byte(rng.Uint32())
		}
		done := make(chan error, 1)
		seq := change.Seq(uint64(l.Epoch())<<40 | n)
		l.Submit(&change.Change{Time: 1, Edits: []change.Edit{{Kind: change.EditPutMessage, Ref: change.Ref{QID: 1, Seq: seq}, Value: body}}},
			func(_ change.Pos, err error) { done <- err })
		if err := <-done; err != nil {
			return nil
		}
		_ = wait.Sleep(ctx, 2*time.Millisecond)
	}
	return nil
}

// shutdown stops the node and returns the member's error.
func (b *broker) shutdown() error {
	b.t.Helper()
	b.stop()
	b.running.Wait()
	if err := errors.Join(b.unsubscribe(), b.peers.Close(), b.db.Close()); err != nil {
		b.t.Error(err)
	}
	return <-b.ended
}

// restart replaces the node's store with a snapshot fetched from the named node, and starts a member on the given log
// generation. It returns the snapshot's log position.
func (b *broker) restart(from string, generation uint32) change.LogPosition {
	b.t.Helper()
	fetched := b.dir + ".fetched"
	p := b.w.client(b.i, ClientOptions{})
	at, err := p.Fetch(testContext(b.t), from, fetched, nil)
	if err == nil {
		err = Replace(b.dir, fetched)
	}
	if err == nil {
		err = b.start(generation)
	}
	if err != nil {
		b.t.Fatal(err)
	}
	return at
}

// first returns the sequence number of the oldest record in the log, or 0 if the log cannot be queried.
func (b *broker) first() uint64 {
	info, err := b.log.Info(testContext(b.t))
	if err != nil {
		return 0
	}
	return info.First
}

// verify fails the test unless brokers n0 and n1 have identical stores. The what argument describes the test step in
// the failure message.
func (b *broker) verify(what string) {
	b.t.Helper()
	digests, err := b.w.peers.Verify(testContext(b.t), []string{"n0", "n1"})
	if err != nil {
		b.t.Fatalf("Verify %s: digests %+v, error %v", what, digests, err)
	}
}

// A standby must recover by restoring a snapshot in two situations:
//   - It was offline until records that it needs were trimmed from the log.
//   - The log was lost, and a new one was started from the other node's data (a reseed).
func TestStandbyRecoversFromTrimAndReseed(t *testing.T) {
	tier.Integration(t)
	if testing.Short() {
		t.Skip("waits for leases in real time")
	}
	w := newTestCluster(t)
	var brokers []*broker
	for i, client := range startLog(t)[:2] {
		brokers = append(brokers, &broker{t: t, w: w, i: i, client: client, dir: filepath.Join(t.TempDir(), "store")})
	}
	a, b := brokers[0], brokers[1]
	start := func(n *broker, generation uint32) {
		t.Helper()
		if err := n.start(generation); err != nil {
			t.Fatal(err)
		}
	}
	start(a, 1)
	late := within(t, time.Minute)
	for !a.member.LeaseValid() && late.Err() == nil {
		time.Sleep(10 * time.Millisecond)
	}
	start(b, 1)
	eventually(t, "the log is trimmed", func() bool { return a.first() > 100 })
	a.verify("while the log is written")
	away := b.db.Applied().Seq
	if err := b.shutdown(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the log is trimmed beyond the standby", func() bool { return a.first() > away+100 })
	start(b, 1)
	select {
	case err := <-b.ended:
		if !errors.Is(err, cluster.ErrTrimmed) {
			t.Fatalf("a standby that needs trimmed log records stopped with %v, want ErrTrimmed", err)
		}
		b.ended <- err
	case <-late.Done():
		t.Fatal("a standby that needs trimmed log records is still running")
	}
	_ = b.shutdown()
	at := b.restart("n0", 1)
	eventually(t, "the restored standby follows the log", func() bool { return b.db.Applied().Seq > at.Seq+50 })
	a.verify("after restoring a snapshot")

	for _, n := range []*broker{b, a} { // stop node b first, so that node a has the newer state
		if err := n.shutdown(); err != nil {
			t.Fatal(err)
		}
	}
	a.open()
	b.open()
	newest, err := cluster.Newest([]cluster.NodePosition{{Node: "n0", At: a.db.Applied()}, {Node: "n1", At: b.db.Applied()}})
	if err != nil || newest.Node != "n0" {
		t.Fatalf("Newest = %+v, %v, want node n0", newest, err)
	}
	if _, err := cluster.Reseed(a.db, 2); err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(a.db.Close(), b.db.Close()); err != nil {
		t.Fatal(err)
	}
	start(a, 2)
	if err := b.start(2); !errors.Is(err, cluster.ErrGeneration) {
		t.Fatalf("starting with state from the previous generation returned %v, want ErrGeneration", err)
	}
	eventually(t, "the new generation is written", func() bool { return a.db.Applied().Seq > 100 })
	b.restart("n0", 2)
	eventually(t, "the restored standby follows the log", func() bool { return b.db.Applied().Seq > a.first()+50 })
	a.verify("in the new generation")
	for _, n := range brokers {
		if err := n.shutdown(); err != nil {
			t.Error(err)
		}
	}
}
