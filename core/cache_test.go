package core_test

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// takeReads returns the number of messages that have been read since the previous call.
func (s *countingStore) takeReads() int64 { return s.walked.Swap(0) + s.read.Swap(0) }

const testCacheBytes = 1 << 20

// withSmallCache runs a test on a node with a cache of testCacheBytes, and audits the engine afterward.
func withSmallCache(t *testing.T, test func(*testing.T, *aclNode, *countingStore)) {
	store := new(countingStore)
	tune := func(o *core.Options) { store.Store, o.Store, o.WindowBytes = o.Store, store, testCacheBytes }
	withUsers(t, tune, func(t *testing.T, n *aclNode) {
		test(t, n, store)
		n.audit()
	})
}

func (n *aclNode) audit() {
	n.t.Helper()
	time.Sleep(time.Second)
	synctest.Wait()
	n.ok(core.Audit(n.engine))
}

// sendGroups sends a copy of m to each of the given number of groups.
func (n *aclNode) sendGroups(queue string, groups int, m core.Message) {
	n.t.Helper()
	var batch []core.Message
	for i := range groups {
		m.Group, m.DedupID = fmt.Sprint(i), core.NewMessageID().String()
		if batch = append(batch, m); len(batch) == 100 || i == groups-1 {
			n.ok(n.send("ann", queue, batch...))
			batch = nil
		}
	}
}

// LEASEMQ_SCAN_GROUPS raises the number of groups. A tenth as many queues are scanned.
func TestExpiryScanStaysWithinTheCache(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	for _, size := range []int{1 << 10, 32 << 10, 256 << 10} {
		groups, _ := strconv.Atoi(os.Getenv("LEASEMQ_SCAN_GROUPS"))
		groups = max(groups, 2*testCacheBytes/size, 50)
		for _, shape := range []struct{ queues, groups int }{{1, groups}, {groups / 10, 1}} {
			t.Run(fmt.Sprintf("%d queues with %d groups of %d bytes", shape.queues, shape.groups, size), func(t *testing.T) {
				withSmallCache(t, func(t *testing.T, n *aclNode, store *countingStore) {
					cfg := settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}}
					for i := range shape.queues {
						n.ok(n.declare("ann", fmt.Sprint("a-", i), cfg))
						n.sendGroups(fmt.Sprint("a-", i), shape.groups, core.Message{Body: make([]byte, size), TTL: 5 * time.Minute})
					}
					n.restart()
					time.Sleep(time.Minute)
					n.audit()
					total := int64(shape.queues * shape.groups)
					if got := store.takeReads(); got != total {
						t.Errorf("the first scan read %d messages, want %d", got, total)
					}
					time.Sleep(2 * time.Minute)
					if got := store.takeReads(); got != 0 {
						t.Errorf("later scans read %d messages, want none", got)
					}
					time.Sleep(4 * time.Minute)
					n.holds("a-dead", total)
				})
			})
		}
	}
}

func TestCacheChargesTheMemoryThatItHolds(t *testing.T) {
	tier.SlowRace(t)
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	withUsers(t, nil, func(t *testing.T, n *aclNode) {
		const groups = 4000
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{ExpiredToDLQ: true, Redelivery: settings.Redelivery{DeadLetterQueue: "a-dead", MaxReceives: 5}}))
		for range 2 {
			n.sendGroups("a-q", groups, core.Message{Body: make([]byte, 200)})
		}
		n.restart()
		time.Sleep(time.Minute) // a scan reads one page per group
		reconfigure(t, &node{client: n.as("ann")}, "a-q", func(c *settings.QueueConfig) { c.ExpiredToDLQ = false })
		n.audit()
		charged, before := n.engine.CachedBytes(), heap()
		core.DropCache(n.engine, "a-q")
		if held := before - heap(); held > charged || held < charged/2 {
			t.Errorf("the cache was charged %d bytes, but held %d", charged, held)
		}
	})
}

// Queues that have been filled, or whose consumers have left, must not keep a busy queue from using the cache.
func TestUnreadQueuesYieldTheCache(t *testing.T) {
	tier.SlowRace(t)
	for _, consumedOnce := range []bool{false, true} {
		withSmallCache(t, func(t *testing.T, n *aclNode, store *countingStore) {
			for i := range 40 {
				name := fmt.Sprint("a-", i)
				n.ok(n.declare("ann", name, settings.QueueConfig{}))
				if consumedOnce {
					_, err := n.receive("ann", name, nil)
					n.ok(err)
				}
				n.sendGroups(name, 50, core.Message{Body: make([]byte, 1000)})
			}
			time.Sleep(20 * time.Second)
			n.ok(n.declare("bob", "b-q", settings.QueueConfig{}))
			m := withHeader("shop", "s1")
			m.Body = make([]byte, 24<<10)
			for round := range 10 {
				store.takeReads()
				n.ok(n.send("bob", "b-q", slices.Repeat([]core.Message{m}, 10)...))
				for got := 0; got < 10; {
					batch, err := n.receive("bob", "b-q", parse(t, "shop = 's1'"))
					n.ok(err)
					got += len(batch)
					for _, d := range batch {
						_, err := n.as("bob").Settle(t.Context(), "b-q", []core.Settlement{{Receipt: d.Receipt}}, nil)
						n.ok(err)
					}
				}
				if reads := store.takeReads(); round > 2 && reads > 0 {
					t.Fatalf("round %d: a consumer that keeps up read %d messages from storage", round, reads)
				}
				time.Sleep(100 * time.Millisecond)
			}
		})
	}
}

// Bodies that do not fit in the cache must arrive whole and in order, and a receive must ask for their memory first. That
// includes redeliveries after a restart, whose size the queue does not know.
func TestReceiveIsChargedForUncachedBodies(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	const size, total = testCacheBytes + 1, 4
	forEachLane(t, func(t *testing.T, cfg settings.QueueConfig, m core.Message) {
		withSmallCache(t, func(t *testing.T, n *aclNode, _ *countingStore) {
			n.ok(n.declare("ann", "a-q", cfg))
			n.sendNumbered("a-q", m, total, size)
			for _, selector := range []string{"", "", "JMSTimestamp > 0"} {
				o := core.ReceiveOptions{Max: 100, Owner: n.client.NewOwner(), Selector: parse(t, selector)}
				for i := range byte(total) {
					var granted int64
					o.Grant = func(bytes int64) bool {
						granted += bytes
						return granted <= size
					}
					got, err := n.as("ann").Receive(t.Context(), "a-q", o, nil)
					if err != nil || len(got) != 1 || !bytes.Equal(got[0].Body, bytes.Repeat([]byte{i}, size)) || granted < size {
						t.Fatalf("message %d: got %d messages for %d granted bytes (error %v), or the wrong body", i, len(got), granted, err)
					}
					if cfg.Kind == settings.KindFIFO {
						break // the group is blocked
					}
				}
				n.audit()
				n.restart()
			}
		})
	})
}

// forEachLane runs a test with a queue and a message for each kind of lane.
func forEachLane(t *testing.T, test func(*testing.T, settings.QueueConfig, core.Message)) {
	for name, c := range map[string]struct {
		kind settings.QueueKind
		m    core.Message
	}{
		"tail":     {},
		"group":    {m: core.Message{Group: "g"}},
		"delayed":  {m: core.Message{Delay: time.Second}},
		"priority": {kind: settings.KindPriority},
		"fifo":     {settings.KindFIFO, core.Message{Group: "g"}},
	} {
		t.Run(name, func(t *testing.T) {
			test(t, settings.QueueConfig{Kind: c.kind, ContentDedup: c.kind == settings.KindFIFO}, c.m)
		})
	}
}

// sendNumbered sends copies of m whose bodies repeat their number, and waits for the end of their delay.
func (n *aclNode) sendNumbered(queue string, m core.Message, total byte, size int) {
	n.t.Helper()
	for i := range total {
		m.Body = bytes.Repeat([]byte{i}, size)
		n.ok(n.send("ann", queue, m))
	}
	time.Sleep(2 * m.Delay)
}

// Reading an evicted message again must not offer it again to the selectors that have already refused it.
func TestWaitingSelectorsDoNotRereadFIFOGroupsForever(t *testing.T) {
	withSmallCache(t, func(t *testing.T, n *aclNode, store *countingStore) {
		const groups, selectors, maxReads = 200, 3, 2000
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{Kind: settings.KindFIFO}))
		n.sendGroups("a-q", groups, withHeader("a", strings.Repeat("b", 8<<10)))
		var polls sync.WaitGroup
		for i := range selectors {
			o := core.ReceiveOptions{Wait: time.Second, Selector: parse(t, likes(1+i))}
			o.Alive = func() bool { return store.walked.Load() < maxReads }
			polls.Go(func() {
				if got, err := n.as("ann").Receive(t.Context(), "a-q", o, nil); len(got) > 0 || err != nil {
					t.Errorf("got %d messages and error %v after %d reads", len(got), err, store.walked.Load())
				}
			})
			synctest.Wait()
		}
		polls.Wait()
	})
}
