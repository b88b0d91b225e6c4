package natsserver

import (
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/leasemq/broker/internal/testing/tier"
)

// overlapOf returns the log of a Raft node, or nil if it is not wrapped.
func overlapOf(node server.RaftNode) *overlappedWAL {
	mu := node.(sync.Locker)
	mu.Lock()
	defer mu.Unlock()
	w, _ := (*field[server.WAL](node, "wal")).(*overlappedWAL)
	return w
}

// writeOutcome says how a held write ends.
type writeOutcome struct {
	stored bool
	err    error
}

// heldWAL is a real log whose writes wait until the test decides their outcome.
type heldWAL struct {
	server.WAL
	released chan struct{}
	outcome  writeOutcome // valid once released is closed
}

func (w *heldWAL) StoreMsg(subject string, header, entry []byte, ttl int64) (index uint64, timestamp int64, err error) {
	<-w.released
	if w.outcome.stored {
		index, timestamp, err = w.WAL.StoreMsg(subject, header, entry, ttl)
	}
	if w.outcome.err != nil {
		return 0, 0, w.outcome.err
	}
	return index, timestamp, err
}

// overlapCluster is a cluster with five records, in which a test can hold the leader's next write.
type overlapCluster struct {
	*damageCluster
	leader, follower, spare int
	name                    string          // of the Raft group
	node                    server.RaftNode // the leader's

	// A supervisor waits here before each poll. A poll would otherwise wait for the held write with the node's lock, and so
	// keep the leader from committing even without admitCommit.
	polls  [replicas]sync.Mutex
	paused [replicas]atomic.Bool // the supervisor is waiting for polls
}

func startOverlapCluster(t *testing.T) *overlapCluster {
	skipIfShort(t)
	t.Parallel()
	c := new(overlapCluster)
	c.damageCluster = &damageCluster{servers: startServers(t, func(i int, o *Options) {
		o.HasRoom = func(bool) bool {
			if !c.polls[i].TryLock() {
				c.paused[i].Store(true)
				c.polls[i].Lock()
			}
			c.polls[i].Unlock()
			return true
		}
	})}
	c.append(5)
	c.name = c.group(0)
	c.await("a leader whose writes overlap", func() bool {
		c.leader = slices.IndexFunc(c.running[:], func(s *Server) bool { return s.raftNode(c.name).Leader() })
		return c.leader >= 0 && overlapOf(c.running[c.leader].raftNode(c.name)) != nil
	})
	c.node = c.running[c.leader].raftNode(c.name)
	for name, want := range map[string]reflect.Type{"commit": reflect.TypeFor[uint64](), "wal": reflect.TypeFor[server.WAL]()} {
		if got := reflect.ValueOf(c.node).Elem().FieldByName(name).Type(); got != want {
			t.Fatalf("the field %s of a Raft node has the type %v, want %v", name, got, want)
		}
	}
	c.follower = (c.leader + 1) % replicas
	c.spare = (c.leader + 2) % replicas
	return c
}

// pauseSupervisor keeps the leader's supervisor from polling until resume is called.
func (c *overlapCluster) pauseSupervisor() (resume func()) {
	c.polls[c.leader].Lock()
	resume = sync.OnceFunc(c.polls[c.leader].Unlock)
	c.t.Cleanup(resume)
	c.await("the supervisor to pause", c.paused[c.leader].Load)
	return resume
}

// holdWrites makes the leader's writes wait until release is called. It returns the index of the next entry.
func (c *overlapCluster) holdWrites() (index uint64, release func(writeOutcome)) {
	w := overlapOf(c.node)
	mu := c.node.(sync.Locker)
	mu.Lock()
	defer mu.Unlock()
	noError(c.t, w.wait())
	held := &heldWAL{WAL: w.log, released: make(chan struct{})}
	w.log = held
	var once sync.Once
	release = func(outcome writeOutcome) {
		once.Do(func() {
			held.outcome = outcome
			close(held.released)
		})
	}
	c.t.Cleanup(func() { release(writeOutcome{stored: true}) })
	return held.State().LastSeq + 1, release
}

// publish sends a record through the follower, and returns a function that reports whether it has been acknowledged.
func (c *overlapCluster) publish() (acknowledged func() bool) {
	nc, _ := c.connect(c.follower)
	var responded atomic.Bool
	inbox := nc.NewInbox()
	_, err := nc.Subscribe(inbox, func(*nats.Msg) { responded.Store(true) })
	noError(c.t, err)
	noError(c.t, nc.PublishRequest("lease.log.test.g1", inbox, []byte("held")))
	return responded.Load
}

func (c *overlapCluster) awaitEntry(i int, index uint64) {
	c.t.Helper()
	c.await("a follower to store the entry", func() bool { return c.running[i].groups()[c.name].PIndex >= index })
}

// waitsToCommit reports whether the leader is in admitCommit, which holds the lock of the queue.
func (c *overlapCluster) waitsToCommit() bool {
	mu := raftQueue(c.node, "apply").mu
	if !mu.TryLock() {
		return true
	}
	mu.Unlock()
	return false
}

// records returns the number of records in the stream of server i.
func (c *overlapCluster) records(i int) uint64 {
	return streamStore(accountStreams(c.running[i].nats().GlobalAccount())[0]).State().Msgs
}

// With one follower stopped, the majority needs the leader's own write.
func TestNothingTakesEffectBeforeTheLeaderHasWrittenIt(t *testing.T) {
	tier.Integration(t)
	for name, outcome := range map[string]writeOutcome{
		"the write succeeds": {stored: true},
		"the fsync fails":    {stored: true, err: syscall.EIO},
		"the write is lost":  {err: syscall.EIO}, // leaves the files as a power cut would
	} {
		t.Run(name, func(t *testing.T) {
			c := startOverlapCluster(t)
			c.stop(c.spare)
			resume := c.pauseSupervisor()
			index, release := c.holdWrites()
			acknowledged := c.publish()
			c.awaitEntry(c.follower, index)
			c.await("the leader to count the follower's response", func() bool { return c.waitsToCommit() || acknowledged() })
			requireNoEffect := func() {
				t.Helper()
				if acknowledged() {
					t.Fatal("the record was acknowledged although only one node has it on disk")
				}
				if c.records(c.leader) != c.last || c.records(c.follower) != c.last {
					t.Fatal("the record was applied although only one node has it on disk")
				}
				if c.running[c.follower].groups()[c.name].Committed >= index {
					t.Fatal("the follower was told that the entry is committed")
				}
			}
			requireNoEffect()

			release(outcome)
			if outcome.err != nil {
				c.await("the leader to stop", func() bool { return c.node.State() == server.Closed })
				c.node.WaitForStop()
				if _, commit, _ := c.node.Progress(); commit >= index || raftQueue(c.node, "apply").queuedBytes() > 0 {
					t.Fatalf("the stopped leader has committed entry %d", commit)
				}
				requireNoEffect()
			}
			if !outcome.stored {
				c.stop(c.follower) // the other two must do without the only copy
			}
			resume()
			c.start(c.spare)
			c.appendRecord(c.open(c.spare), 1) // takes the place of the held record, or finds it there
			if !outcome.stored {
				c.start(c.follower)
			}
			c.append(3)
		})
	}
}

func TestFollowersStoreAnEntryWhileTheLeaderWritesIt(t *testing.T) {
	tier.Integration(t)
	c := startOverlapCluster(t)
	resume := c.pauseSupervisor()
	index, release := c.holdWrites()
	c.publish()
	c.awaitEntry(c.follower, index)
	c.awaitEntry(c.spare, index)
	c.await("the leader to count a response", c.waitsToCommit)
	resume()

	// The two followers are a majority, so they can commit the entry under a new leader.
	c.last++
	c.await("a new leader to commit the entry", func() bool { return c.records(c.follower) == c.last })
	if c.records(c.leader) == c.last {
		t.Error("the former leader has applied an entry that it has not written")
	}
	if p, _ := readProgress(c.options[c.leader].Dir); p.Groups[c.name].PIndex >= index {
		t.Error("the former leader's progress file lists an entry that is not written")
	}
	for _, i := range []int{c.follower, c.spare} {
		_, system := c.connect(i)
		_, err := system.RequestWithContext(testContext(t), "$SYS.REQ.SERVER."+c.running[c.leader].nats().ID()+".IDZ", nil)
		if err != nil {
			t.Errorf("server %d cannot reach the former leader: %v", i, err)
		}
	}
	release(writeOutcome{stored: true})
	c.append(3)
}
