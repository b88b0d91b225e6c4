package core

import (
	"log/slog"
	"slices"
	"sync"
	"testing"

	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

type noTimer struct{}

func (noTimer) armLocked()               {}
func (noTimer) scheduleExpiryNowLocked() {}

// newTestDispatcher returns an empty dispatcher without a queue, an engine or storage.
func newTestDispatcher(kind settings.QueueKind) *dispatcher {
	lanes := &laneSet{cfg: &settings.QueueConfig{Kind: kind}, leases: new(leaseTable), budget: new(memoryBudget), timer: noTimer{}}
	dp := new(dispatcher)
	dp.init(lanes, clock.New(0, slog.New(slog.DiscardHandler)))
	dp.reset(&record.QueueState{})
	lanes.tail.atTail = true
	return dp
}

// addMessage adds a message to a group without making it durable.
func addMessage(dp *dispatcher, s Seq, group string) *lane {
	var place Place
	if group != "" {
		place = Place{Kind: PlaceGroup, N: settings.GroupHash(group)}
	}
	return dp.add(place, s, message.AppendRecord(nil, &Message{Group: group}, MessageID{}, 0, 0, 0), true)
}

// addDurable adds one durable message per group, with consecutive sequence numbers.
func addDurable(dp *dispatcher, groups ...string) {
	for _, group := range groups {
		old := dp.lanes.durableTail
		l := addMessage(dp, old+1, group)
		dp.lanes.durableTail++
		dp.selectors.onDurable([]*lane{l}, old)
		dp.schedule(l)
	}
}

// wantTaken takes every message available to the consumer and compares the sequence numbers with want. The groups
// argument limits how many unassigned message groups the consumer may claim.
func wantTaken(t *testing.T, dp *dispatcher, to *groupHolder, groups int, want ...Seq) {
	t.Helper()
	var got []Seq
	for {
		c, result := dp.next(0, to, fairShare{groups: groups, rest: 1})
		if result != foundOne {
			break
		}
		got = append(got, dp.lanes.leases.seqOf(&c))
		dp.take(&c)
		if dp.rotate(&c, to, true) {
			groups--
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("took %v, want %v", got, want)
	}
}

func TestDispatcherGroupOrder(t *testing.T) {
	for kind, want := range map[settings.QueueKind][]Seq{settings.KindStandard: {1, 4, 2, 3}, settings.KindFIFO: {1, 2, 3, 4}} {
		dp := newTestDispatcher(kind)
		addDurable(dp, "a", "a", "a", "b")
		wantTaken(t, dp, nil, 0, want...)
	}
}

func TestDispatcherHidesUncommittedMessages(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	addDurable(dp, "")
	addMessage(dp, 2, "")
	wantTaken(t, dp, nil, 0, 1)
	dp.lanes.durableTail = 2
	wantTaken(t, dp, nil, 0, 2)
}

func TestFIFOGroupUnblocksAfterDurableDelete(t *testing.T) {
	dp := newTestDispatcher(settings.KindFIFO)
	addDurable(dp, "a")
	place := dp.lanes.ring[0].place
	wantTaken(t, dp, nil, 0, 1)
	dp.restore(Ref{Place: place, Seq: 1}, MessageState{VisibleAt: 1000}, 0)
	_, le := dp.lanes.leases.find(1)
	le.status = leaseDeleting
	addDurable(dp, "a", "b")
	wantTaken(t, dp, nil, 0, 3)
	dp.forget(1)
	wantTaken(t, dp, nil, 0, 2)
}

func TestStickyGroupMovesOnlyWhenItsConsumerLeaves(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	first, second := new(groupHolder), new(groupHolder)
	dp.joinGroups(first)
	dp.joinGroups(second)
	addDurable(dp, "a", "b")
	wantTaken(t, dp, first, dp.sticky.share(), 1)
	addDurable(dp, "a")
	wantTaken(t, dp, second, 10, 2)
	dp.leaveGroups(first)
	wantTaken(t, dp, second, 10, 3)
}

// laneStore is a fake Store that holds empty messages with sequence numbers from 1 to laneStore.last.
type laneStore struct {
	Store
	last       Seq
	duringRead func()
}

func (s laneStore) Messages(_ QID, _ Place, from, to Seq, visit func(Seq, []byte) bool) error {
	if s.duringRead != nil {
		s.duringRead()
	}
	rec := message.AppendRecord(nil, &Message{}, MessageID{}, 0, 0, 0)
	for seq := max(from, 1); seq < to && seq <= s.last && visit(seq, rec); seq++ {
	}
	return nil
}

func newTestPager(dp *dispatcher, store Store) *pager {
	mu := new(sync.Mutex)
	mu.Lock()
	return &pager{store: store, lanes: dp.lanes, dispatch: dp, paged: sync.Cond{L: mu}}
}

func TestPagerSkipsDeletedAndUncommittedMessages(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	dp.lanes.durableTail = 3
	dp.reset(&record.QueueState{})
	_, le := dp.lanes.leases.restore(Ref{Seq: 2}, dp.lanes.tail, MessageState{})
	le.status = leaseDeleting
	pg := newTestPager(dp, laneStore{last: 4, duringRead: func() { dp.forget(2) }})
	if err := pg.fetch(dp.lanes.tail); err != nil {
		t.Fatal(err)
	}
	wantTaken(t, dp, nil, 0, 1, 3)
	if n := dp.lanes.budget.windowBytes.Load(); n != 0 {
		t.Errorf("%d bytes remain cached, want 0", n)
	}
}

func TestSelectorCursorLeavesOtherMessagesReady(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	sel, err := selector.Parse("JMSXGroupID = 'b'")
	if err != nil {
		t.Fatal(err)
	}
	cursor, err := dp.selectors.cursorFor(sel)
	if err != nil {
		t.Fatal(err)
	}
	// The test queue has no stored messages, so mark the cursor's initial scan of storage as finished.
	cursor.due.behind, cursor.lanes[dp.lanes.tail].behind = false, false
	w := parkWaiter(&dp.waiters, &cursor.waiters, 1)
	if addDurable(dp, "a"); w.woken {
		t.Fatal("the waiting receive was woken by a message that does not match its selector")
	}
	addDurable(dp, "b", "a")
	c, result := dp.selectors.next(cursor, 0)
	if !w.woken || result != foundOne || c.e.seq != 2 {
		t.Fatalf("woken = %v, result = %v, message = %d; want a wakeup for message 2", w.woken, result, c.e.seq)
	}
	dp.take(&c)
	wantTaken(t, dp, nil, 0, 1, 3)
}

func parkWaiter(wq *waitQueue, list *waiterList, want int) *waiter {
	w := &waiter{ready: func() {}, want: want}
	wq.park(list, w)
	return w
}

func TestWaitQueueSharesMessagesOldestFirst(t *testing.T) {
	for n, want := range map[int][3]int{2: {1, 1, 0}, 8: {1, 4, 3}, 99: {1, 10, 10}} {
		wq := new(waitQueue)
		a, b, c := parkWaiter(wq, &wq.plain, 1), parkWaiter(wq, &wq.sticky, 10), parkWaiter(wq, &wq.plain, 10)
		wq.signal(n, &wq.plain, &wq.sticky)
		if got := [3]int{a.reserved, b.reserved, c.reserved}; got != want {
			t.Errorf("with %d messages available, the three waiters reserved %v, want %v", n, got, want)
		}
	}
}

func TestLeaseTableExpiresInDeadlineOrder(t *testing.T) {
	table := newLeaseTable()
	for s, deadline := range []int64{300, 100, 200, 50, 60} {
		i, _ := table.add(Seq(s))
		table.schedule(i, deadline)
	}
	table.schedule(3, 1000)
	table.remove(4)
	for _, want := range []int32{1, 2, 0, -1} {
		if got := table.expire(999); got != want {
			t.Fatalf("expire returned lease index %d, want %d", got, want)
		}
	}
}

func TestDelayedLaneReadsStopAtUncommittedMessage(t *testing.T) {
	var d delayedLane
	d.add(1, 50)
	d.add(2, 70)
	for batch, want := range []uint64{50, 70, 101} {
		if d.durable(uint64(batch)); d.end(100) != want {
			t.Errorf("after batch %d was committed, the due-time limit for reading delayed messages is %d, want %d", batch, d.end(100), want)
		}
	}
}

func TestMemoryBufferStaysClosedAfterOverflow(t *testing.T) {
	notified := 0
	m := memoryBuffer{onOverflow: func() { notified++ }}
	cfg := &settings.QueueConfig{MaxMessages: 2, Overflow: settings.OverflowClose}
	for i, n := range []int{2, 3, 1} {
		if got := m.rejects(cfg, &record.QueueState{}, n, 0); got != (i > 0) || notified != min(i, 1) {
			t.Errorf("publish %d: rejected = %v with %d onOverflow calls, want %v with %d", i, got, notified, i > 0, min(i, 1))
		}
	}
}
