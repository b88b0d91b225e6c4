package lanes

import (
	"slices"
	"sync"
	"testing"

	"github.com/leasemq/broker/core/change"
	"github.com/leasemq/broker/core/clock"
	"github.com/leasemq/broker/core/internal/record"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

type noTimer struct{}

func (noTimer) PageOutLocked()           {}
func (noTimer) ArmLocked()               {}
func (noTimer) ScheduleExpiryNowLocked() {}

// newTestDispatcher returns an empty dispatcher without a queue, an engine or storage.
func newTestDispatcher(kind settings.QueueKind) *Dispatcher {
	lanes := &Set{Config: &settings.QueueConfig{Kind: kind}, Leases: new(LeaseTable), Budget: new(Budget), Timer: noTimer{}}
	lanes.Budget.Init(nil, 1<<20, 0, 0)
	dp := new(Dispatcher)
	dp.Init(lanes, clock.New(clock.Options{}))
	dp.Reset(&record.QueueState{})
	lanes.Tail.AtTail = true
	return dp
}

// addMessage adds a message to a group without making it durable.
func addMessage(dp *Dispatcher, s change.Seq, group string) *Lane {
	var place change.Place
	if group != "" {
		place = change.Place{Kind: change.PlaceGroup, N: settings.GroupHash(group)}
	}
	return dp.Add(place, s, message.AppendRecord(nil, &message.Message{Group: group}, message.ID{}, 0, 0, 0))
}

// addDurable adds one durable message per group, with consecutive sequence numbers.
func addDurable(dp *Dispatcher, groups ...string) {
	for _, group := range groups {
		old := dp.lanes.DurableTail
		l := addMessage(dp, old+1, group)
		dp.lanes.DurableTail++
		dp.Selectors.OnDurable([]*Lane{l}, old, CommitSteps)
		dp.Schedule(l)
	}
}

// wantTaken takes every message available to the consumer, which may be nil, and compares the sequence numbers with want.
func wantTaken(t *testing.T, dp *Dispatcher, to *GroupHolder, want ...change.Seq) {
	t.Helper()
	var got []change.Seq
	s := &Search{Holder: to, Ordered: to != nil}
	dp.Begin(s, nil, 100)
	for c, result := dp.Next(s); result == FoundOne && dp.Admit(s, &c) == FoundOne; c, result = dp.Next(s) {
		got = append(got, dp.lanes.Leases.seqOf(&c))
		dp.Take(&c)
		dp.Taken(s, &c, true)
	}
	if !slices.Equal(got, want) {
		t.Fatalf("took %v, want %v", got, want)
	}
}

func TestDispatcherGroupOrder(t *testing.T) {
	for kind, want := range map[settings.QueueKind][]change.Seq{settings.KindStandard: {1, 4, 2, 3}, settings.KindFIFO: {1, 2, 3, 4}} {
		dp := newTestDispatcher(kind)
		addDurable(dp, "a", "a", "a", "b")
		wantTaken(t, dp, nil, want...)
	}
}

func TestDispatcherHidesUncommittedMessages(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	addDurable(dp, "")
	addMessage(dp, 2, "")
	wantTaken(t, dp, nil, 1)
	dp.lanes.DurableTail = 2
	wantTaken(t, dp, nil, 2)
}

func TestFIFOGroupUnblocksAfterDurableDelete(t *testing.T) {
	dp := newTestDispatcher(settings.KindFIFO)
	addDurable(dp, "a")
	place := dp.lanes.Ring[0].Place
	wantTaken(t, dp, nil, 1)
	dp.Restore(change.Ref{Place: place, Seq: 1}, change.MessageState{VisibleAt: 1000}, 0)
	_, le := dp.lanes.Leases.Find(1)
	le.Status = LeaseDeleting
	addDurable(dp, "a", "b")
	wantTaken(t, dp, nil, 3)
	dp.Forget(1)
	wantTaken(t, dp, nil, 2)
}

func TestStickyGroupMovesOnlyWhenItsConsumerLeaves(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	first, second := new(GroupHolder), new(GroupHolder)
	dp.JoinGroups(first, nil)
	dp.JoinGroups(second, nil)
	addDurable(dp, "a", "b")
	wantTaken(t, dp, first, 1)
	addDurable(dp, "a")
	wantTaken(t, dp, second, 2)
	dp.LeaveGroups(first)
	wantTaken(t, dp, second, 3)
}

// laneStore is a fake Store that holds empty messages with sequence numbers from 1 to laneStore.Last.
type laneStore struct {
	change.Store
	last       change.Seq
	duringRead func()
}

func (s laneStore) Messages(_ change.QID, _ change.Place, from, to change.Seq, visit func(change.Seq, []byte) bool) error {
	if s.duringRead != nil {
		s.duringRead()
	}
	rec := message.AppendRecord(nil, &message.Message{}, message.ID{}, 0, 0, 0)
	for seq := max(from, 1); seq < to && seq <= s.last && visit(seq, rec); seq++ {
	}
	return nil
}

func newTestPager(dp *Dispatcher, store change.Store) *Pager {
	mu := new(sync.Mutex)
	mu.Lock()
	return &Pager{Store: store, State: new(record.QueueState), Lanes: dp.lanes, Dispatch: dp, Paged: sync.Cond{L: mu}}
}

func TestPagerSkipsDeletedAndUncommittedMessages(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	dp.lanes.DurableTail = 3
	dp.Reset(&record.QueueState{})
	_, le := dp.lanes.Leases.restore(change.Ref{Seq: 2}, dp.lanes.Tail, change.MessageState{})
	le.Status = LeaseDeleting
	pg := newTestPager(dp, laneStore{last: 4, duringRead: func() { dp.Forget(2) }})
	if err := pg.fetch(dp.lanes.Tail); err != nil {
		t.Fatal(err)
	}
	wantTaken(t, dp, nil, 1, 3)
	if n := int(dp.lanes.Budget.Cache.Used()) - cap(dp.lanes.Tail.Window.Buf)*entryBytes; n != 0 {
		t.Errorf("%d bytes remain cached, want 0", n)
	}
}

func TestSelectorCursorLeavesOtherMessagesReady(t *testing.T) {
	dp := newTestDispatcher(settings.KindStandard)
	sel, err := selector.Parse("JMSXGroupID = 'b'")
	if err != nil {
		t.Fatal(err)
	}
	cursor, err := dp.Selectors.CursorFor(sel, "")
	if err != nil {
		t.Fatal(err)
	}
	// The test queue has no stored messages, so mark the cursor's initial scan of storage as finished.
	cursor.Due.Behind, cursor.Lanes[dp.lanes.Tail].Behind = false, false
	w := parkWaiter(&dp.Waiters, &cursor.Waiters, 1)
	addDurable(dp, "a")
	if w.Woken {
		t.Fatal("the waiting receive was woken by a message that does not match its selector")
	}
	addDurable(dp, "b", "a")
	c, result := dp.Next(&Search{cursor: cursor})
	if !w.Woken || result != FoundOne || c.Entry.Seq != 2 {
		t.Fatalf("woken = %v, result = %v, message = %d; want a wakeup for message 2", w.Woken, result, c.Entry.Seq)
	}
	dp.Take(&c)
	wantTaken(t, dp, nil, 1, 3)
}

func parkWaiter(wq *waitQueue, list *waiterList, want int) *Waiter {
	w := &Waiter{Ready: func() {}, Want: want}
	wq.Park(list, w)
	return w
}

func TestWaitQueueSharesMessagesOldestFirst(t *testing.T) {
	for n, want := range map[int][3]int{2: {1, 1, 0}, 8: {1, 4, 3}, 99: {1, 10, 10}} {
		wq := new(waitQueue)
		a, b, c := parkWaiter(wq, &wq.Plain, 1), parkWaiter(wq, &wq.Sticky, 10), parkWaiter(wq, &wq.Plain, 10)
		wq.signal(n, &wq.Plain, &wq.Sticky)
		if got := [3]int{a.reserved, b.reserved, c.reserved}; got != want {
			t.Errorf("with %d messages available, the three waiters reserved %v, want %v", n, got, want)
		}
	}
}

func TestLeaseTableExpiresInDeadlineOrder(t *testing.T) {
	table := NewLeaseTable()
	for s, deadline := range []int64{300, 100, 200, 50, 60} {
		i, _ := table.Add(change.Seq(s))
		table.Schedule(i, deadline)
	}
	table.Schedule(3, 1000)
	table.Remove(4)
	for _, want := range []int32{1, 2, 0, -1} {
		if got := table.Expire(999); got != want {
			t.Fatalf("expire returned lease index %d, want %d", got, want)
		}
	}
}

func TestDelayedLaneReadsStopAtUncommittedMessage(t *testing.T) {
	var d delayedLane
	d.add(1, 50)
	d.add(2, 70)
	for batch, want := range []uint64{50, 70, 101} {
		d.Durable(uint64(batch))
		if d.End(100) != want {
			t.Errorf("after batch %d was committed, the due-time limit for reading delayed messages is %d, want %d", batch, d.End(100), want)
		}
	}
}

func TestMemoryBufferStaysClosedAfterOverflow(t *testing.T) {
	notified := 0
	m := MemoryBuffer{onOverflow: func() { notified++ }}
	cfg := &settings.QueueConfig{MaxMessages: 2, Overflow: settings.OverflowClose}
	for i, n := range []int{2, 3, 1} {
		if got := m.Rejects(cfg, &record.QueueState{}, n, 0); got != (i > 0) || notified != min(i, 1) {
			t.Errorf("publish %d: rejected = %v with %d onOverflow calls, want %v with %d", i, got, notified, i > 0, min(i, 1))
		}
	}
}
