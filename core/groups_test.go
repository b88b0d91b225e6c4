package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// groupStore counts the reads of groups, and lets other goroutines run in the middle of them.
type groupStore struct {
	core.Store
	reads *atomic.Int64
}

func (s groupStore) Lane(q core.QID, p core.Place) ([]byte, error) {
	s.reads.Add(1)
	defer runtime.Gosched()
	return s.Store.Lane(q, p)
}

func (s groupStore) Messages(q core.QID, p core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	s.reads.Add(1)
	defer runtime.Gosched()
	return s.Store.Messages(q, p, from, to, visit)
}

func (s groupStore) LaneEntries(q core.QID, from, to []byte, visit func(key, value []byte) bool) error {
	return s.Store.LaneEntries(q, from, to, func(key, value []byte) bool {
		s.reads.Add(1)
		return visit(key, value)
	})
}

// groupNode is a node with the queue "q". The body of each message is its number in the order of sending.
type groupNode struct {
	node
	*testing.T
	reads atomic.Int64
	sent  int
}

// testLanes is the number of groups above which a groupNode pages them out.
const testLanes = 20

func withPagedGroups(t *testing.T, cfg settings.QueueConfig, test func(n *groupNode)) {
	synctest.Test(t, func(t *testing.T) {
		n := &groupNode{node: node{t: t, fs: vfs.NewCrashableMem()}, T: t}
		n.tune = func(o *core.Options) { o.Store = groupStore{o.Store, &n.reads} }
		n.opened = func(e *core.Engine) { core.SetMaxLanes(e, testLanes) }
		n.open()
		defer func() { n.close() }()
		cfg.VisibilityTimeout = time.Hour
		_, _, err := n.client.Declare(t.Context(), "q", cfg)
		n.ok(err)
		test(n)
		time.Sleep(time.Second)
		synctest.Wait()
		n.ok(core.Audit(n.engine))
	})
}

func (n *groupNode) ok(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

// numbered returns the next message of a group. Its attribute "n" holds its number, and "third" that number modulo 3.
func (n *groupNode) numbered(m core.Message, group int) core.Message {
	m.Group, m.DedupID, m.Body = fmt.Sprint(group), fmt.Sprint(n.sent), fmt.Append(nil, n.sent)
	m.Attributes = []core.Attribute{{Name: "n", Type: "Number", Value: m.Body}, {Name: "third", Type: "Number", Value: fmt.Append(nil, n.sent%3)}}
	n.sent++
	return m
}

// send sends one message like m to each group in [from, to).
func (n *groupNode) send(m core.Message, from, to int) {
	n.Helper()
	for from < to {
		var batch []core.Message
		for ; from < to && len(batch) < 50; from++ {
			batch = append(batch, n.numbered(m, from))
		}
		_, err := n.client.Publish(n.Context(), "q", batch, nil)
		n.ok(err)
	}
	synctest.Wait()
}

// consume receives and deletes the given number of messages, and returns their numbers.
func (n *groupNode) consume(queue string, o core.ReceiveOptions, total int) (numbers []int) {
	n.Helper()
	for len(numbers) < total {
		o.Max = min(10, total-len(numbers))
		got, err := n.client.Receive(n.Context(), queue, o, nil)
		if err != nil || len(got) == 0 {
			n.Fatalf("Receive after %d of %d messages returned nothing: %v", len(numbers), total, err)
		}
		var done []core.Settlement
		for _, d := range got {
			number, _ := strconv.Atoi(string(d.Body))
			numbers, done = append(numbers, number), append(done, core.Settlement{Receipt: d.Receipt})
		}
		_, err = n.client.Settle(n.Context(), queue, done, nil)
		n.ok(err)
	}
	return numbers
}

func (n *groupNode) holds(queue string, want int64) {
	n.Helper()
	if st, err := n.client.Stats(n.Context(), queue); err != nil || st.Messages != want {
		n.Fatalf("%s holds %d messages, want %d: %v", queue, st.Messages, want, err)
	}
}

func (n *groupNode) wantFewLanes(queue string) {
	n.Helper()
	synctest.Wait()
	if got := core.LanesInMemory(n.engine, queue); got > 4*testLanes {
		n.Fatalf("%s has %d groups in memory, want at most %d", queue, got, 4*testLanes)
	}
}

func (n *groupNode) wantSequence(numbers []int, first, step int) {
	n.Helper()
	for i, got := range numbers {
		if want := first + i*step; got != want {
			n.Fatalf("delivery %d is message %d, want %d", i, got, want)
		}
	}
}

func TestBacklogOfGroupsStaysOnDiskAndIsDeliveredOldestFirst(t *testing.T) {
	tier.SlowRace(t)
	withPagedGroups(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(n *groupNode) {
		n.send(core.Message{}, 0, 2000)
		n.wantFewLanes("q")
		n.crash()
		n.reads.Store(0)
		n.wantSequence(n.consume("q", core.ReceiveOptions{}, 10), 0, 1)
		if got := n.reads.Load(); got > 100 {
			n.Errorf("the first receive after a restart made %d reads", got)
		}
		n.send(core.Message{}, 2000, 2500)
		n.wantSequence(n.consume("q", core.ReceiveOptions{}, 2490), 10, 1)
		n.wantFewLanes("q")
		n.holds("q", 0)
	})
}

func TestPagedGroupsKeepTheSendOrder(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{}, func(n *groupNode) {
		for range 3 {
			n.send(core.Message{}, 0, 400)
		}
		n.wantSequence(n.consume("q", core.ReceiveOptions{Selector: parse(t, "n >= 1100")}, 100), 1100, 1)
		n.wantSequence(n.consume("q", core.ReceiveOptions{Selector: parse(t, "n >= 0")}, 500), 0, 1)
		n.wantFewLanes("q")
		n.crash()
		n.wantSequence(n.consume("q", core.ReceiveOptions{Owner: n.client.NewOwner(), Consumer: n.client.NewStickyConsumer()}, 600), 500, 1)
	})
}

func TestLargeTransactionJoinsPagedGroups(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(n *groupNode) {
		n.send(core.Message{}, 0, 300)
		tx := n.client.Begin()
		for group := range 600 {
			n.ok(tx.Publish("q", n.numbered(core.Message{}, group)))
		}
		_, err := tx.Commit(n.Context())
		n.ok(err)
		n.wantFewLanes("q")
		n.consume("q", core.ReceiveOptions{}, 900)
	})
}

// No group's first message matches, so the oldest match could be in any of them.
func TestSelectorHoldsALimitedNumberOfPagedGroups(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	withPagedGroups(t, settings.QueueConfig{}, func(n *groupNode) {
		const groups = 12_000
		n.send(core.Message{}, 0, groups)
		n.send(core.Message{}, 0, groups)
		o := core.ReceiveOptions{Selector: parse(t, fmt.Sprint("n >= ", groups))}
		n.reads.Store(0)
		n.consume("q", o, 1)
		if got := core.LanesInMemory(n.engine, "q"); got > 9000 {
			n.Errorf("the selector keeps %d groups in memory", got)
		}
		n.consume("q", o, groups-1)
		n.holds("q", groups)
		if got := n.reads.Load(); got > 8*groups {
			n.Errorf("%d deliveries made %d reads", groups, got)
		}
	})
}

func TestQuietGroupGetsItsTurnAmongPagedGroups(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{}, func(n *groupNode) {
		const groups, depth = 200, 40
		for range depth {
			n.send(core.Message{}, 0, groups)
		}
		n.send(core.Message{}, groups, groups+1)
		for turns := 0; n.consume("q", core.ReceiveOptions{}, 1)[0] != groups*depth; turns++ {
			synctest.Wait()
			if turns > 4*groups {
				n.Fatalf("the quiet group has waited for %d deliveries from %d others", turns, groups)
			}
		}
	})
}

func TestRequeuedGroupsDoNotStarvePagedOnes(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{}, func(n *groupNode) {
		const groups = 1000
		n.send(core.Message{}, 0, groups)
		seen := map[core.Seq]bool{}
		for deliveries := 0; len(seen) < groups; deliveries++ {
			got, err := n.client.Receive(n.Context(), "q", core.ReceiveOptions{Visibility: core.Immediately}, nil)
			if err != nil || len(got) == 0 || deliveries > 4*groups {
				n.Fatalf("%d deliveries have reached %d groups: %v", deliveries, len(seen), err)
			}
			seen[got[0].Seq] = true
		}
	})
}

func TestDropOldestSparesNewGroupsInMemory(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{MaxMessages: 500, Overflow: settings.OverflowDropOldest}, func(n *groupNode) {
		n.send(core.Message{}, 0, 500)
		got, err := n.client.Receive(n.Context(), "q", core.ReceiveOptions{Selector: parse(t, "n = 499"), Visibility: core.Immediately}, nil)
		if err != nil || len(got) != 1 {
			n.Fatalf("received %d messages: %v", len(got), err)
		}
		n.send(core.Message{}, 500, 700)
		n.wantSequence(n.consume("q", core.ReceiveOptions{Selector: parse(t, "n >= 0")}, 500), 200, 1)
	})
}

func TestDelayedGroupsStayOnDisk(t *testing.T) {
	tier.SlowRace(t)
	for _, text := range []string{"", "n >= 0"} {
		withPagedGroups(t, settings.QueueConfig{Kind: settings.KindFIFO, Delay: time.Minute}, func(n *groupNode) {
			o, began := core.ReceiveOptions{Wait: time.Hour}, time.Now()
			if text != "" {
				o.Selector = parse(t, text)
			}
			first := make(chan time.Duration)
			go func() {
				_, _ = n.client.Receive(n.Context(), "q", o, nil)
				first <- time.Since(began)
			}()
			n.send(core.Message{}, 0, 500)
			time.Sleep(10 * time.Second)
			n.send(core.Message{}, 500, 1000)
			n.wantFewLanes("q")
			if got := <-first; got != time.Minute {
				n.Errorf("the first message arrived after %v", got)
			}
			n.consume("q", o, 499)
			n.wantFewLanes("q")
			n.consume("q", o, 500)
			if got := time.Since(began); got != 70*time.Second {
				n.Errorf("the last message arrived after %v", got)
			}
		})
	}
}

func TestExpiryReadsOnlyTheExpiredGroups(t *testing.T) {
	tier.SlowRace(t)
	for _, deadLetters := range []bool{false, true} {
		cfg := settings.QueueConfig{Retention: time.Hour, ExpiredToDLQ: deadLetters, Redelivery: settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 5}}
		withPagedGroups(t, cfg, func(n *groupNode) {
			n.send(core.Message{}, 0, 1000)
			n.send(core.Message{TTL: 30 * time.Second}, 1000, 1003)
			n.send(core.Message{TTL: 10 * time.Minute}, 1003, 2000)
			n.crash()
			n.reads.Store(0)
			time.Sleep(90 * time.Second)
			if got := n.reads.Load(); got > 200 {
				n.Errorf("expiring 3 messages made %d reads", got)
			}
			n.holds("q", 1997)
			time.Sleep(11 * time.Minute)
			n.holds("q", 1000)
			n.send(core.Message{}, 0, 500)
			time.Sleep(50 * time.Minute)
			n.holds("q", 500)
			n.wantFewLanes("q")
			if deadLetters {
				n.holds("dead", 2000)
				n.wantFewLanes("dead")
			}
		})
	}
}

func TestSweepFindsOneExpiredGroupAmongManyInMemory(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{}, func(n *groupNode) {
		core.SetMaxLanes(n.engine, 2000)
		n.send(core.Message{}, 0, 1000)
		n.send(core.Message{TTL: time.Second}, 1000, 1001)
		time.Sleep(61 * time.Second)
		n.holds("q", 1000)
	})
}

func TestOldestAgeIsExactAmongManyGroups(t *testing.T) {
	for _, lanes := range []int{testLanes, 1000} {
		withPagedGroups(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(n *groupNode) {
			n.opened = func(e *core.Engine) { core.SetMaxLanes(e, lanes) }
			n.crash()
			var sent []int64
			for i := range 300 {
				sent = append(sent, n.engine.Now())
				n.send(core.Message{}, i%150, i%150+1)
				time.Sleep(time.Millisecond)
			}
			for i := 0; i < 300; i += 25 {
				if i%100 == 50 {
					n.crash()
				}
				if got := n.engine.OldestAt("q"); got != sent[i] {
					n.Fatalf("after %d deletions, the oldest message is off by %d ms", i, got-sent[i])
				}
				n.consume("q", core.ReceiveOptions{Selector: parse(t, fmt.Sprint("n < ", i+25))}, 25)
			}
		})
	}
}

func TestPagedGroupsCanBeMovedAndPurged(t *testing.T) {
	withPagedGroups(t, settings.QueueConfig{Kind: settings.KindFIFO}, func(n *groupNode) {
		to, _, err := n.client.Declare(n.Context(), "to", settings.DefaultQueueConfig(settings.KindFIFO))
		n.ok(err)
		n.send(core.Message{TTL: time.Hour}, 0, 300)
		n.send(core.Message{}, 0, 300)
		mustStartMove(n.T, &n.node, core.MoveOptions{Source: "q", Destination: "to"})
		time.Sleep(time.Second)
		n.holds("q", 0)
		n.holds("to", 600)
		n.wantFewLanes("to")
		n.ok(n.client.Purge(n.Context(), "to"))
		time.Sleep(time.Second)
		n.ok(n.db.LaneEntries(to.QID, nil, []byte{0xff}, func(key, _ []byte) bool {
			n.Errorf("the purge left the index entry %x", key)
			return false
		}))
	})
}

// Consumers compete while groups are paged in and out. They only ever wait, so a missed message or wakeup stalls the test.
func TestPagedGroupsUnderConcurrentUse(t *testing.T) {
	seeds := max(runBudgetOf(t, 12).runs, tier.Size(t, 4, 12))
	if raceEnabled && testing.Short() {
		seeds = 3
	}
	for seed := range uint64(seeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			cfg := settings.QueueConfig{Kind: []settings.QueueKind{settings.KindStandard, settings.KindFIFO}[seed%2]}
			if seed%4 == 3 {
				cfg.Delay = time.Second
			}
			withPagedGroups(t, cfg, func(n *groupNode) {
				r := &groupRace{groupNode: n, fifo: seed%2 == 1, waiting: map[string][]string{}}
				rng := rand.New(rand.NewPCG(seed, 0))
				for range 3 {
					r.produce(rng, 300)
					if rng.IntN(2) == 0 {
						n.crash()
					}
					r.run(rng, seed%3)
				}
			})
		})
	}
}

type groupRace struct {
	*groupNode
	fifo    bool
	mu      sync.Mutex
	waiting map[string][]string // bodies by group, oldest first
}

func (r *groupRace) produce(rng *rand.Rand, total int) {
	for end := r.sent + total; r.sent < end; {
		var batch []core.Message
		r.mu.Lock()
		for range 1 + rng.IntN(8) {
			m := r.numbered(core.Message{TTL: time.Duration(rng.IntN(2)) * oneDay}, rng.IntN(1+rng.IntN(300)))
			batch, r.waiting[m.Group] = append(batch, m), append(r.waiting[m.Group], string(m.Body))
		}
		r.mu.Unlock()
		_, err := r.client.Publish(r.Context(), "q", batch, nil)
		r.ok(err)
		if rng.IntN(20) == 0 {
			time.Sleep(300 * time.Millisecond)
		}
	}
}

func (r *groupRace) run(rng *rand.Rand, style uint64) {
	ctx, cancel := context.WithCancel(r.Context())
	var consumers sync.WaitGroup
	defer consumers.Wait()
	defer cancel()
	for i := range 4 {
		o := core.ReceiveOptions{Max: 1 + 3*i, Wait: time.Hour}
		switch {
		case style == 1:
			o.Selector = parse(r.T, fmt.Sprint("third = ", i%3))
		case style == 2 && (i > 0 || rng.IntN(2) == 0):
			o.Owner, o.Consumer = r.client.NewOwner(), r.client.NewStickyConsumer()
			defer o.Consumer.Close()
		}
		own := rand.New(rand.NewPCG(rng.Uint64(), 0))
		consumers.Go(func() {
			for ctx.Err() == nil {
				got, _ := r.client.Receive(ctx, "q", o, nil)
				r.settle(got, own.IntN(5) == 0)
			}
		})
	}
	r.produce(rng, 400)
	time.Sleep(5 * time.Second)
	r.holds("q", 0)
}

func (r *groupRace) settle(got []core.Delivery, release bool) {
	var settlements []core.Settlement
	r.mu.Lock()
	for _, d := range got {
		if release {
			settlements = append(settlements, core.Settlement{Receipt: d.Receipt, Action: core.SettleRelease})
			continue
		}
		waiting := r.waiting[string(d.Group)]
		i := slices.Index(waiting, string(d.Body))
		if i < 0 || i > 0 && r.fifo {
			r.Errorf("group %s delivered %s, but holds %v", d.Group, d.Body, waiting)
			continue
		}
		r.waiting[string(d.Group)] = slices.Delete(waiting, i, i+1)
		settlements = append(settlements, core.Settlement{Receipt: d.Receipt})
	}
	r.mu.Unlock()
	errs, err := r.client.Settle(r.Context(), "q", settlements, nil)
	if err = errors.Join(append(errs, err)...); err != nil {
		r.Error(err)
	}
}

func TestResetClockCorrectsTheLaneIndex(t *testing.T) {
	withClock(t, func(t *testing.T, n *clockNode) {
		n.startAhead(5 * oneDay)
		core.SetMaxLanes(n.engine, testLanes)
		n.ok(n.declare("ann", "a-q", settings.QueueConfig{}))
		n.sendGroups("a-q", 100, core.Message{TTL: time.Minute})
		synctest.Wait()
		n.resetClock()
		n.holds("a-q", 100)
		synctest.Wait()
		n.ok(core.Audit(n.engine))
		time.Sleep(3 * time.Minute)
		n.holds("a-q", 0)
	})
}
