package core_test

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// orderModel runs subscribers as a frontend does, and checks each delivery against the rules of order and precedence.
type orderModel struct {
	t    *testing.T
	n    *node
	rng  *rand.Rand
	kind settings.QueueKind
	now  time.Duration

	messages    []*orderMessage // in send order, until they are deleted
	sent        int
	subscribers []*orderSubscriber // oldest first
	holders     map[string]*orderSubscriber
}

type orderMessage struct {
	number, priority int
	group, color     string
	due              time.Duration // 0 without a delay
	with             *orderSubscriber
	receipt          core.Receipt
}

type orderSubscriber struct {
	core.AttachOptions
	color    string // selects all colors if empty
	prefetch int
	plain    bool // like an SQS or MQTT consumer, it ignores groups and other subscribers, and is promised no order
	options  core.ReceiveOptions
	held     []*orderMessage
	woken    chan struct{}
	paused   bool
}

// Subscribers with random selectors, priorities and exclusivity receive random messages. No delivery may break the send
// order, a group's assignment or a subscriber's precedence, and no subscriber may keep waiting for a message.
func TestOrderAndPrecedenceInEveryCombination(t *testing.T) {
	tier.Integration(t)
	tier.SlowRace(t)
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindPriority, settings.KindFIFO, settings.KindMemory} {
		for seed := range uint64(30) {
			t.Run(fmt.Sprint(kind, "/seed=", seed), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := &node{t: t, fs: vfs.NewMem()}
					if seed%3 == 0 {
						n.tune = func(o *core.Options) { o.WindowBytes = 1 } // every message is read from storage
					}
					if seed >= 20 {
						n.opened = func(e *core.Engine) { core.SetMaxLanes(e, 1) }
					}
					n.open()
					defer func() { n.close() }()
					if seed%7 == 1 {
						core.SetMaxReturned(n.engine, 1)
					}
					m := &orderModel{t: t, n: n, rng: rand.New(rand.NewPCG(seed, 1)), kind: kind, holders: map[string]*orderSubscriber{}}
					m.run(seed)
				})
			})
		}
	}
}

func (m *orderModel) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *orderModel) run(seed uint64) {
	c, err := m.n.client, error(nil)
	if m.kind == settings.KindMemory {
		_, err = c.DeclareMemory("q", settings.QueueConfig{Kind: m.kind}, c.NewOwner(), nil)
	} else {
		_, _, err = c.Declare(m.t.Context(), "q", settings.DefaultQueueConfig(m.kind))
	}
	m.must(err)
	for range 150 {
		var s *orderSubscriber
		if len(m.subscribers) > 0 {
			s = m.subscribers[m.rng.IntN(len(m.subscribers))]
		}
		switch n := m.rng.IntN(100); {
		case n < 30:
			m.send(seed%2 == 0)
		case n < 38 && len(m.subscribers) < 5, s == nil:
			m.attach(seed)
		case n < 42:
			m.detach(s)
		case n < 48:
			m.now += time.Second
			time.Sleep(time.Second)
		case n == 48 && m.kind != settings.KindMemory:
			for len(m.subscribers) > 0 {
				m.detach(m.subscribers[0])
			}
			m.n.close()
			m.n.open()
		case len(s.held) > 0:
			m.settle(s, n < 60)
		}
		m.settleDown()
	}
	m.now += time.Minute
	time.Sleep(time.Minute) // the audit expects the postponed delivery records to be written
	m.settleDown()
	m.must(core.Audit(m.n.engine))
}

func (m *orderModel) pick(choices ...string) string { return choices[m.rng.IntN(len(choices))] }

func (m *orderModel) send(delays bool) {
	var batch []core.Message
	for range 1 + m.rng.IntN(4) {
		m.sent++
		o := &orderMessage{number: m.sent, group: m.pick("", "", "a", "b", "c", "d"), color: m.pick("red", "blue")}
		msg := core.Message{Body: fmt.Append(nil, o.number), Attributes: []core.Attribute{{Name: "color", Type: "String", Value: []byte(o.color)}}}
		switch m.kind {
		case settings.KindFIFO:
			o.group, msg.DedupID = cmp.Or(o.group, "e"), fmt.Sprint(o.number)
		case settings.KindPriority:
			o.priority = m.rng.IntN(3)
			msg.Priority = message.PriorityOf(uint8(o.priority))
		}
		if delays && m.rng.IntN(4) == 0 && (m.kind == settings.KindStandard || m.kind == settings.KindPriority) {
			msg.Delay, o.due = time.Second/2, m.now+time.Second/2
		}
		msg.Group = o.group
		batch, m.messages = append(batch, msg), append(m.messages, o)
	}
	_, err := m.n.client.Publish(m.t.Context(), "q", batch, nil)
	m.must(err)
}

func (m *orderModel) attach(seed uint64) {
	s := &orderSubscriber{color: m.pick("", "", "red", "blue"), prefetch: 1 + m.rng.IntN(6), woken: make(chan struct{}, 1)}
	s.AttachOptions = core.AttachOptions{Ranked: true, InOrder: true, Exclusive: seed%5 == 0 && m.rng.IntN(3) == 0}
	if seed%4 < 2 {
		s.Priority = m.rng.IntN(3)
	}
	c := m.n.client
	s.options = core.ReceiveOptions{Owner: c.NewOwner(), Consumer: c.NewStickyConsumer(), Attachment: m.n.attach("q", s.AttachOptions)}
	s.options.Watch = core.NewWatch(s.wake)
	if s.color != "" {
		s.options.Selector, _ = selector.Parse("color = '" + s.color + "'")
	}
	if s.plain = seed%3 == 1 && seed%5 != 0 && s.color == "" && m.rng.IntN(2) == 0; s.plain {
		s.options.Attachment.Close()
		s.options.Attachment, s.options.Consumer = nil, nil
	}
	m.subscribers = append(m.subscribers, s)
	s.wake()
}

func (s *orderSubscriber) String() string {
	return fmt.Sprintf("subscriber %v selecting %q", s.AttachOptions, s.color)
}

func (s *orderSubscriber) wake() {
	select {
	case s.woken <- struct{}{}:
	default:
	}
}

func (m *orderModel) detach(s *orderSubscriber) {
	s.options.Watch.Cancel()
	m.must(s.options.Owner.Release(nil))
	if !s.plain {
		s.options.Consumer.Close()
	}
	s.options.Attachment.Close()
	for _, o := range s.held {
		o.with = nil
	}
	for group, holder := range m.holders {
		if holder == s {
			delete(m.holders, group)
		}
	}
	m.subscribers = slices.DeleteFunc(m.subscribers, func(o *orderSubscriber) bool { return o == s })
}

// settle deletes or requeues the subscriber's oldest message.
func (m *orderModel) settle(s *orderSubscriber, requeue bool) {
	o, action := s.held[0], core.SettleRelease
	s.held, o.with = s.held[1:], nil
	if !requeue {
		action, m.messages = core.SettleDelete, slices.DeleteFunc(m.messages, func(other *orderMessage) bool { return other == o })
	}
	errs, err := m.n.client.Settle(m.t.Context(), "q", []core.Settlement{{Receipt: o.receipt, Action: action}}, nil)
	m.must(cmp.Or(append(errs, err)...))
	if s.paused {
		s.wake()
	}
}

// settleDown runs the woken subscribers in random order until all are waiting.
func (m *orderModel) settleDown() {
	for group, holder := range m.holders {
		inFlight := slices.ContainsFunc(m.messages, func(o *orderMessage) bool { return o.group == group && o.with != nil && !o.with.plain })
		if leader := m.exclusive(); leader != nil && leader != holder && !inFlight {
			delete(m.holders, group)
		}
	}
	for receives := 0; ; receives++ {
		synctest.Wait()
		woken := slices.DeleteFunc(slices.Clone(m.subscribers), func(s *orderSubscriber) bool { return len(s.woken) == 0 })
		if len(woken) == 0 {
			break
		} else if receives > 500 {
			m.t.Fatal("the subscribers keep waking each other")
		}
		m.receive(woken[m.rng.IntN(len(woken))])
	}
	for _, s := range m.subscribers {
		if next := m.eligible(s, nil); !s.paused && len(next) > 0 {
			m.t.Fatalf("%+v keeps waiting although %+v is ready", s, next[0])
		}
	}
}

func (m *orderModel) receive(s *orderSubscriber) {
	<-s.woken
	if s.options.Max = s.prefetch - len(s.held); s.options.Max == 0 {
		s.paused = true
		s.options.Watch.Cancel()
		s.options.Attachment.Pause()
		return
	}
	s.paused = false
	got, err := m.n.client.Receive(m.t.Context(), "q", s.options, nil)
	m.must(err)
	var batch []*orderMessage
	for _, d := range got {
		next := m.eligible(s, batch)
		i := slices.IndexFunc(next, func(o *orderMessage) bool { return fmt.Sprint(o.number) == string(d.Body) })
		// With several subscribers, a batch from a FIFO queue finishes one group before it starts the next.
		if i < 0 || i > 0 && !s.plain && !(m.kind == settings.KindFIFO && len(m.subscribers) > 1 && len(batch) > 0 && batch[len(batch)-1].group == next[i].group) {
			m.t.Fatalf("%v got message %s, want %+v", s, d.Body, append(next, nil)[0])
		}
		o := next[i]
		for _, other := range m.subscribers {
			if !s.plain && !other.plain && other.Priority > s.Priority && !other.paused && slices.Contains(m.eligible(other, nil), o) {
				m.t.Fatalf("%+v got %+v, which %+v was ready to take", s, o, other)
			}
		}
		if o.group != "" && m.kind != settings.KindFIFO && !s.plain {
			if d.FirstOfGroup != (m.holders[o.group] == nil) {
				m.t.Fatalf("FirstOfGroup is %v for %+v", d.FirstOfGroup, o)
			}
			m.holders[o.group] = s
		}
		o.with, o.receipt, s.held, batch = s, d.Receipt, append(s.held, o), append(batch, o)
		s.wake()
	}
}

// exclusive returns the subscriber that has exclusive access, or nil.
func (m *orderModel) exclusive() (leader *orderSubscriber) {
	for _, s := range m.subscribers {
		if s.Exclusive && (leader == nil || s.Priority > leader.Priority) {
			leader = s
		}
	}
	return leader
}

// eligible returns the messages that s may add to a batch, in the order in which it must take them.
func (m *orderModel) eligible(s *orderSubscriber, batch []*orderMessage) (all []*orderMessage) {
	blocked := map[string]bool{} // FIFO groups
	for _, o := range m.messages {
		mine := cmp.Or(m.exclusive(), s) == s && cmp.Or(m.holders[o.group], s) == s
		if o.with == nil && o.due <= m.now && (mine || s.plain) && cmp.Or(s.color, o.color) == o.color && !blocked[o.group] {
			all = append(all, o)
		}
		blocked[o.group] = blocked[o.group] || m.kind == settings.KindFIFO && !slices.Contains(batch, o)
	}
	slices.SortStableFunc(all, func(a, b *orderMessage) int { return b.priority - a.priority })
	return all
}

func TestNewGroupGoesToSubscriberWithFewestGroups(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		m := &orderModel{t: g.t, n: g.n, rng: rand.New(rand.NewPCG(1, 1)), holders: map[string]*orderSubscriber{}}
		for i := range 9 {
			if i == 0 || i == 2 || i == 3 {
				m.attach(2)
				s := m.subscribers[len(m.subscribers)-1]
				s.color, s.options.Selector, s.prefetch = "", nil, 100
				m.settleDown()
			}
			m.messages = append(m.messages, &orderMessage{number: i, group: fmt.Sprint(i)})
			_, err := g.n.client.Publish(g.t.Context(), "q", []core.Message{{Body: fmt.Append(nil, i), Group: fmt.Sprint(i)}}, nil)
			m.must(err)
			m.settleDown()
			if i == 3 && len(m.subscribers[2].held) != 1 {
				g.t.Error("the first group after the third subscriber joined went to another subscriber")
			}
		}
		for i, s := range m.subscribers {
			if len(s.held) != 3 {
				g.t.Errorf("subscriber %d has %d of the 9 groups, want 3", i, len(s.held))
			}
		}
	})
}

func withPriorityQueue(t *testing.T, do func(g *groupFixture)) {
	withGroups(t, func(g *groupFixture) {
		err := g.n.client.Delete(g.t.Context(), "q")
		if err == nil {
			_, _, err = g.n.client.Declare(g.t.Context(), "q", settings.DefaultQueueConfig(settings.KindPriority))
		}
		if err != nil {
			g.t.Fatal(err)
		}
		do(g)
		time.Sleep(time.Minute) // see orderModel.run
	})
}

// receive takes messages for m without waiting, or fails the test.
func (g *groupFixture) receive(m *member, text string, o core.ReceiveOptions) []core.Delivery {
	g.t.Helper()
	o.Owner, o.Consumer = m.owner, m.StickyConsumer
	o.Selector, _ = selector.Parse(text)
	got, err := g.n.client.Receive(g.t.Context(), "q", o, nil)
	if err != nil {
		g.t.Fatal(err)
	}
	return got
}

func TestConsumerIsWokenWhenItsMessageComesWithinTheLookahead(t *testing.T) {
	withPriorityQueue(t, func(g *groupFixture) {
		const onlyA = "JMSXGroupID = 'a'"
		holder, other, woken := g.member(), g.member(), false
		g.send(append(slices.Repeat([]string{"a 1"}, 1100), "last")...)
		g.expect(g.receive(holder, onlyA, core.ReceiveOptions{}), "a 1")
		watch := core.NewWatch(func() { woken = true })
		defer watch.Cancel()
		g.expect(g.receive(other, "", core.ReceiveOptions{Watch: watch}), "")
		g.receive(holder, onlyA, core.ReceiveOptions{Max: 200})
		if !woken {
			g.t.Fatal("the other consumer was not woken")
		}
	})
}

func TestMatchesThatOthersHaveTakenDoNotFillTheLookahead(t *testing.T) {
	withPriorityQueue(t, func(g *groupFixture) {
		slow, fast, selective := g.member(), g.member(), g.member()
		g.send("a 1", "a 2", "b 1")
		g.expect(g.take(slow, 1), "a 1")
		g.expect(g.take(fast, 1), "b 1")
		g.expect(g.receive(selective, "TRUE", core.ReceiveOptions{}), "")
		for range 30 {
			g.send(slices.Repeat([]string{"b 2"}, 50)...)
			g.settle(g.take(fast, 50), core.SettleDelete)
		}
		g.send("last")
		g.expect(g.receive(selective, "TRUE", core.ReceiveOptions{}), "last")
	})
}

func TestReceiveThatIgnoresGroupsIsWokenForAnAssignedGroup(t *testing.T) {
	withPriorityQueue(t, func(g *groupFixture) {
		holder, other, plain := g.member(), g.member(), g.subscriber(core.AttachOptions{})
		g.send("a 1")
		g.expect(g.take(holder, 1), "a 1")
		o := core.ReceiveOptions{Watch: core.NewWatch(func() {})}
		defer o.Watch.Cancel()
		g.expect(g.receive(other, "", o), "")
		plain.expect(false, "")
		g.send("a 2")
		g.expect(g.receive(other, "", o), "")
		plain.expect(true, "a 2")
	})
}

func TestReceiveThatCannotWaitDoesNotYield(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		g.subscriber(core.AttachOptions{Priority: 1})
		g.send("1")
		g.expect(g.receive(g.member(), "", core.ReceiveOptions{Attachment: g.subscriber(core.AttachOptions{}).Attachment}), "1")
	})
}

// In a priority queue, all groups share the lane of their priority.
func TestWaitingMessageDoesNotStallOtherGroupsOfItsPriority(t *testing.T) {
	withPriorityQueue(t, func(g *groupFixture) {
		slow, fast := g.member(), g.member()
		g.send("a 1", "a 2")
		g.expect(g.take(slow, 1), "a 1")
		const n = 6000 // more than the lane caches
		g.send(slices.Repeat([]string{"b 1"}, n)...)
		for left := n; left > 0; {
			got := g.take(fast, 100)
			left -= len(got)
			if len(got) == 0 || string(got[0].Group) != "b" {
				g.t.Fatalf("got %q with %d messages of group b left", bodyList(got), left)
			}
			g.settle(got, core.SettleDelete)
		}
		g.expect(g.take(slow, 10), "a 2")
	})
}
