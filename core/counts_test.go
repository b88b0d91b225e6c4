package core_test

import (
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// scannedStore is a Store that lets tests observe and interrupt walks of messages.
type scannedStore struct {
	core.Store
	delayed atomic.Int64                   // delayed messages read
	after   atomic.Pointer[func(core.QID)] // called at the end of each walk
}

func (s *scannedStore) node() *node {
	return &node{tune: func(o *core.Options) { s.Store, o.Store = o.Store, s }}
}

func (s *scannedStore) walked(q core.QID) {
	if f := s.after.Load(); f != nil {
		(*f)(q)
	}
}

// Messages implements core.Store.
func (s *scannedStore) Messages(q core.QID, lane core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	defer s.walked(q)
	return s.Store.Messages(q, lane, from, to, visit)
}

// Delayed implements core.Store.
func (s *scannedStore) Delayed(q core.QID, due uint64, seq core.Seq, end uint64, visit func(uint64, core.Seq, []byte) bool) error {
	defer s.walked(q)
	return s.Store.Delayed(q, due, seq, end, func(due uint64, seq core.Seq, rec []byte) bool {
		s.delayed.Add(1)
		return visit(due, seq, rec)
	})
}

// sendCopies sends count copies of m, in the given number of FIFO groups unless that is 0.
func sendCopies(t *testing.T, n *node, queue string, m core.Message, count, groups int) {
	t.Helper()
	all := slices.Repeat([]core.Message{m}, count)
	for i := 0; groups > 0 && i < count; i++ {
		all[i].Group, all[i].DedupID = strconv.Itoa(i%groups), core.NewMessageID().String()
	}
	for batch := range slices.Chunk(all, 500) {
		if _, err := n.client.Publish(t.Context(), queue, batch, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// deleteNext receives and deletes count messages of queue "q".
func deleteNext(t *testing.T, n *node, count int) {
	t.Helper()
	for count > 0 {
		var all []core.Settlement
		for _, d := range take(t, n, core.ReceiveOptions{Max: min(count, 100), Visibility: time.Minute}) {
			all = append(all, core.Settlement{Receipt: d.Receipt})
		}
		if _, err := n.client.Settle(t.Context(), "q", all, nil); err != nil || len(all) == 0 {
			t.Fatalf("deleted %d messages: %v", len(all), err)
		}
		count -= len(all)
	}
}

func wantDelayedCount(t *testing.T, n *node, queue string, want int) {
	t.Helper()
	if st, err := n.client.Stats(t.Context(), queue); err != nil || st.Delayed != int64(want) {
		t.Fatalf("Stats = %+v, %v; want %d delayed", st, err, want)
	}
}

func declareDelayedFIFO(t *testing.T, n *node, name string, delay time.Duration) {
	t.Helper()
	cfg := settings.DefaultQueueConfig(settings.KindFIFO)
	cfg.Delay = delay
	if _, _, err := n.client.Declare(t.Context(), name, cfg); err != nil {
		t.Fatal(err)
	}
}

func TestDelayedCountReadsTheSmallerPartOnce(t *testing.T) {
	for _, c := range []struct{ due, later int }{{5000, 600}, {1100, 5000}} {
		store := new(scannedStore)
		onNode(t, store.node(), func(t *testing.T, n *node) {
			sendCopies(t, n, "q", core.Message{Delay: time.Second}, c.due, 0)
			sendCopies(t, n, "q", core.Message{Delay: 10 * time.Second}, c.later, 0)
			time.Sleep(2 * time.Second)
			// Change the queue during each read. This would deadlock if the count held the queue's lock.
			var interfere func(core.QID)
			interfere = func(core.QID) {
				store.after.Store(nil)
				deleteNext(t, n, 3)
				take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Hour})
				publish(t, n, core.Message{Delay: 5 * time.Second}, core.Message{Delay: 9 * time.Second})
				c.later += 2
				store.after.Store(&interfere)
			}
			store.after.Store(&interfere)
			st, err := n.client.Stats(t.Context(), "q")
			store.after.Store(nil)
			if read := store.delayed.Swap(0); err != nil || st.Delayed != int64(c.later) || read > 3000 {
				t.Errorf("Stats = %+v, %v after %d reads; want %d delayed after at most 3000", st, err, read, c.later)
			}
			deleteNext(t, n, 10)
			wantDelayedCount(t, n, "q", c.later)
			if read := store.delayed.Load(); read != 0 {
				t.Errorf("the second count read %d messages, want 0", read)
			}
			publish(t, n, core.Message{Delay: time.Minute})
			time.Sleep(10 * time.Second)
			wantDelayedCount(t, n, "q", 1)
		})
	}
}

func TestDelayedCountsAfterRestart(t *testing.T) { checkDelayedCounts(t, 1200) }

func TestDelayedCountsOfLargeBacklogs(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	checkDelayedCounts(t, 101_000)
}

func checkDelayedCounts(t *testing.T, count int) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		groups := map[string]int{"q": 0, "few": 2, "many": 1100}
		declareDelayedFIFO(t, n, "few", 10*time.Second)
		declareDelayedFIFO(t, n, "many", 10*time.Second)
		reconfigure(t, n, "q", func(c *settings.QueueConfig) { c.Delay = 10 * time.Second })
		for _, size := range []int{200, count, 7} {
			time.Sleep(6 * time.Second)
			for name, groups := range groups {
				sendCopies(t, n, name, text("x"), size, groups)
			}
		}
		n.close()
		n.open()
		for _, want := range []int{count + 7, 7, 0} {
			for name := range groups {
				wantDelayedCount(t, n, name, want)
			}
			time.Sleep(6 * time.Second)
		}
	})
}

func TestOldestAtIncludesAllDelayedMessages(t *testing.T) {
	store := new(scannedStore)
	onNode(t, store.node(), func(t *testing.T, n *node) {
		const each = 300
		var sent []int64
		for _, delay := range []time.Duration{20, 40, 5, 25} { // delivered in the order 2, 0, 3, 1
			sent = append(sent, n.engine.Now())
			sendCopies(t, n, "q", core.Message{Delay: delay * time.Second}, each, 0)
			time.Sleep(time.Second)
		}
		for i, want := range []int64{sent[0], sent[0], sent[1], sent[1], n.engine.Now()} {
			store.delayed.Store(0)
			if got := n.engine.OldestAt("q"); got != want || i > 0 && store.delayed.Load() > each+1 {
				t.Errorf("round %d: OldestAt = %d after %d reads, want %d", i, got, store.delayed.Load(), want)
			}
			if i == 0 {
				sendCopies(t, n, "q", core.Message{Delay: 45 * time.Second}, each, 0)
				time.Sleep(50 * time.Second)
			}
			deleteNext(t, n, each)
		}
	})
}

func TestOldestAtOfUnloadedQueueIsReadOnce(t *testing.T) {
	store := new(scannedStore)
	onNode(t, store.node(), func(t *testing.T, n *node) {
		first := n.engine.Now()
		publish(t, n, text("first"))
		time.Sleep(time.Second)
		publish(t, n, text("second"))
		for _, want := range []int64{first, first + 1000} {
			awaitEviction(t, n)
			for range 2 {
				if got := n.engine.OldestAt("q"); got != want {
					t.Errorf("OldestAt = %d, want %d", got, want)
				}
				store.after.Store(new(func(core.QID) { t.Error("the queue was read again") }))
			}
			store.after.Store(nil)
			deleteNext(t, n, 1)
		}
	})
}

func TestInFlightOfUnloadedQueue(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, numbered(0, 5)...)
		take(t, n, core.ReceiveOptions{Max: 2, Visibility: time.Hour})
		take(t, n, core.ReceiveOptions{Max: 1, Visibility: time.Second})
		time.Sleep(2 * time.Second)
		n.close()
		n.open()
		survey(t, n)
		if got, loaded := n.engine.InFlight("q"), core.IsLoaded(n.engine, "q"); got != 2 || loaded {
			t.Errorf("InFlight = %d, loaded = %t; want 2, false", got, loaded)
		}
	})
}

func TestStatsLoadOnlyQueuesWithDelayedMessages(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, numbered(0, 5)...)
		take(t, n, core.ReceiveOptions{Max: 2, Visibility: time.Hour})
		for _, delayed := range []bool{false, true} {
			if delayed {
				publish(t, n, core.Message{Delay: time.Minute})
			}
			want, _ := n.client.Stats(t.Context(), "q")
			n.close()
			n.open()
			got, err := n.engine.Stats("q")
			if loaded := core.IsLoaded(n.engine, "q"); err != nil || got != want || loaded != delayed {
				t.Errorf("Stats = %+v, %v, loaded = %t; want %+v, %t", got, err, loaded, want, delayed)
			}
		}
	})
}

func TestReportsCoverAllLeases(t *testing.T) {
	tier.NoRace(t)
	onNode(t, new(node), func(t *testing.T, n *node) {
		const groups, leases = 4200, 4 * 4200
		declareDelayedFIFO(t, n, "f", 0)
		sendCopies(t, n, "f", text("x"), leases, groups)
		for left := leases; left > 0; {
			got, err := n.client.Receive(t.Context(), "f", core.ReceiveOptions{Max: 8, Visibility: time.Hour}, nil)
			if err != nil || len(got) == 0 {
				t.Fatalf("%d messages were not received: %v", left, err)
			}
			left -= len(got)
		}
		sendCopies(t, n, "f", text("x"), groups, groups)
		if r, err := n.engine.Catalog().Report(t.Context(), "f"); err != nil || r.Blocked != groups {
			t.Errorf("Blocked = %d, %v; want %d", r.Blocked, err, groups)
		}
		if f, err := n.engine.Explain("f"); err != nil || len(f.Groups)+f.MoreGroups != groups || f.Holders[0].Messages != leases {
			t.Errorf("Explain = %+v, %v; want %d groups and %d held messages", f, err, groups, leases)
		}
	})
}

func TestStalledScanDelaysNoOtherQueue(t *testing.T) {
	store := new(scannedStore)
	onNode(t, store.node(), func(t *testing.T, n *node) {
		declareAll(t, n, "a")
		sendCopies(t, n, "a", text("x"), 1, 0)
		slow, _ := n.db.QueueID("a")
		resume := make(chan struct{})
		defer close(resume)
		store.after.Store(new(func(q core.QID) {
			if q == slow {
				<-resume
			}
		}))
		for i := range uint64(2) {
			publish(t, n, core.Message{TTL: time.Second})
			awaitEviction(t, n)
			if got := n.engine.Counters("q").Expired; got != i+1 {
				t.Errorf("%d messages have expired, want %d", got, i+1)
			}
		}
	})
}

func TestLargePurgeDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := new(scannedStore)
		n := store.node()
		n.t = t
		openFanOut(t, n, "large", "small", "c", "d")
		defer n.close()
		sendCopies(t, n, "large", text("x"), 50, 50)
		sendCopies(t, n, "large", text("x"), 3000, 0)
		for _, m := range []core.Message{{}, {Group: "7"}} {
			m.Body = largeBody("shared")
			publishTo(t, n, core.TopicPublish{Topic: "a/b", Messages: []core.Message{m}})
		}
		large, _ := n.db.QueueID("large")
		store.after.Store(new(func(q core.QID) {
			if q == large {
				time.Sleep(time.Second)
			}
		}))
		for _, name := range []string{"large", "small"} {
			if err := n.client.Purge(t.Context(), name); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(4 * time.Second)
		var left []core.QID
		err := n.db.Reaps(func(q core.QID) bool {
			left = append(left, q)
			return true
		})
		if err != nil || !slices.Equal(left, []core.QID{large}) {
			t.Errorf("queues %v await removal (error %v), want only %v", left, err, large)
		}
		time.Sleep(2 * time.Minute)
		if got := segmentCounts(t, n); !slices.Equal(got, []uint64{4}) {
			t.Errorf("reference counts = %v, want [4]", got)
		}
	})
}

func TestCopyOfDefinitionReadsWithoutLocks(t *testing.T) {
	store := new(scannedStore)
	onNode(t, store.node(), func(t *testing.T, n *node) {
		reconfigure(t, n, "q", func(c *settings.QueueConfig) { c.Retention = time.Hour })
		def, _, err := n.engine.Catalog().Get("q")
		if err != nil {
			t.Fatal(err)
		}
		reconfigure(t, n, "q", func(c *settings.QueueConfig) { c.Retention = 0 })
		publish(t, n, text("old"))
		time.Sleep(time.Hour + time.Second)
		store.after.Store(new(func(core.QID) {
			store.after.Store(nil)
			declareAll(t, n, "other")
			publish(t, n, text("new"))
		}))
		err = n.engine.Catalog().Copy(def, func(_, discardsMore bool) bool { return discardsMore })
		if read := store.after.Swap(nil) == nil; err != nil || !read {
			t.Errorf("Copy = %v, read = %t; want nil, true", err, read)
		}
	})
}

func TestOldestAtOfMemoryQueue(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		cfg := settings.QueueConfig{Kind: settings.KindMemory, MaxMessages: 2, Overflow: settings.OverflowDropOldest}
		owner, first := n.client.NewOwner(), n.engine.Now()
		if _, err := n.client.DeclareMemory("m", cfg, owner, nil); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			sendCopies(t, n, "m", text("x"), 1, 0)
			time.Sleep(time.Second)
		}
		for leased := range 2 {
			if got := n.engine.OldestAt("m"); got != first+1000 {
				t.Errorf("OldestAt = %d with %d messages in flight, want %d", got, leased, first+1000)
			}
			if _, err := n.client.Receive(t.Context(), "m", core.ReceiveOptions{Max: 1, Owner: owner}, nil); err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestSweepSkipsOfflineSessionsUntilTheyGetARetention(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{InOrder: true}, func(n *groupNode) {
		var reads atomic.Int64
		n.tune = func(o *core.Options) { o.Store = scanHook{o.Store, func(core.QID) { reads.Add(1) }} }
		n.send(core.Message{}, 0, 1)
		n.crash()
		time.Sleep(90 * time.Second)
		reads.Store(0)
		time.Sleep(10 * time.Minute)
		if got := reads.Load(); got != 0 {
			t.Errorf("the sweeps read the queue %d times", got)
		}
		_, err := n.client.Configure(n.Context(), "q", func(c *settings.QueueConfig) error {
			c.Retention = time.Hour
			return nil
		})
		n.ok(err)
		time.Sleep(time.Hour)
		n.holds("q", 0)
	})
}
