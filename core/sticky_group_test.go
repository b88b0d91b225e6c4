package core_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// groupFixture is a node with one standard queue, for testing sticky groups: message groups that stay assigned to one
// consumer.
type groupFixture struct {
	t *testing.T
	n *node
}

// member pairs a consumer of sticky message groups with the Owner that holds the consumer's leases.
type member struct {
	*core.StickyConsumer
	owner *core.Owner
}

func withGroups(t *testing.T, do func(g *groupFixture)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem()}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		g := &groupFixture{t: t, n: n}
		do(g)
		synctest.Wait()
		if err := core.Audit(n.engine); err != nil {
			t.Error(err)
		}
	})
}

func (g *groupFixture) member() *member {
	return &member{StickyConsumer: g.n.client.NewStickyConsumer(), owner: g.n.client.NewOwner()}
}

// send publishes one message per body. A body such as "a 1" is sent in message group "a".
func (g *groupFixture) send(bodies ...string) {
	g.t.Helper()
	var batch []core.Message
	for _, b := range bodies {
		m := core.Message{Body: []byte(b)}
		if group, _, ok := strings.Cut(b, " "); ok {
			m.Group = group
		}
		batch = append(batch, m)
	}
	if _, err := g.n.client.Publish(g.t.Context(), "q", batch, nil); err != nil {
		g.t.Fatal(err)
	}
}

// take receives messages as consumer m, to which the queue may assign message groups. If m is nil, the receive has no
// consumer and ignores those assignments.
func (g *groupFixture) take(m *member, limit int) []core.Delivery {
	g.t.Helper()
	o := core.ReceiveOptions{Max: limit, Visibility: time.Hour}
	if m != nil {
		o.Owner, o.Consumer = m.owner, m.StickyConsumer
	}
	got, err := g.n.client.Receive(g.t.Context(), "q", o, nil)
	if err != nil {
		g.t.Fatal(err)
	}
	return got
}

func (g *groupFixture) settle(got []core.Delivery, action core.SettleAction) {
	g.t.Helper()
	batch := make([]core.Settlement, len(got))
	for i := range got {
		batch[i] = core.Settlement{Receipt: got[i].Receipt, Action: action}
	}
	errs, err := g.n.client.Settle(g.t.Context(), "q", batch, nil)
	if err != nil || slices.ContainsFunc(errs, func(err error) bool { return err != nil }) {
		g.t.Fatal(err, errs)
	}
}

func bodyList(got []core.Delivery) string {
	var all []string
	for i := range got {
		all = append(all, string(got[i].Body))
	}
	return strings.Join(all, ", ")
}

func (g *groupFixture) expect(got []core.Delivery, want string) []core.Delivery {
	g.t.Helper()
	if bodyList(got) != want {
		g.t.Errorf("got %q, want %q", bodyList(got), want)
	}
	return got
}

// A message group is assigned to the consumer that receives its first message. The assignment lasts until the consumer
// closes, even if the group runs out of messages in the meantime.
func TestAGroupStaysWithItsConsumer(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		one, two := g.member(), g.member()
		g.expect(g.take(one, 10), "")
		g.expect(g.take(two, 10), "")
		g.send("a 1", "a 2", "b 1", "b 2")
		first := g.expect(g.take(one, 10), "a 1, a 2")
		if !first[0].FirstOfGroup || first[1].FirstOfGroup {
			t.Errorf("FirstOfGroup = %v, %v; want true, false", first[0].FirstOfGroup, first[1].FirstOfGroup)
		}
		second := g.expect(g.take(two, 10), "b 1, b 2")
		g.settle(first, core.SettleDelete)
		g.send("a 3", "b 3", "c 1")
		g.expect(g.take(two, 1), "b 3")
		g.expect(g.take(two, 1), "c 1")
		g.expect(g.take(two, 10), "")
		g.settle(second, core.SettleRelease)
		g.expect(g.take(one, 10), "a 3")
		if err := two.owner.Release(nil); err != nil {
			t.Fatal(err)
		}
		g.expect(g.take(one, 10), "")
		two.Close()
		var rest []string
		for range 2 {
			for _, d := range g.take(one, 10) {
				if first := string(d.Body) == "b 1" || string(d.Body) == "c 1"; d.FirstOfGroup != first {
					t.Errorf("message %q: FirstOfGroup = %v, want %v", d.Body, d.FirstOfGroup, first)
				}
				rest = append(rest, string(d.Body))
			}
		}
		slices.Sort(rest)
		if want := []string{"b 1", "b 2", "b 3", "c 1"}; !slices.Equal(rest, want) {
			t.Errorf("after the other consumer closed, the remaining consumer got %v, want %v", rest, want)
		}
	})
}

// A receive that does not set ReceiveOptions.Consumer takes messages from all message groups in turn, including groups
// that are assigned to a consumer.
func TestReceivesWithoutAConsumerTakeFromAllGroups(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		one := g.member()
		g.send("a 1", "b 1", "a 2", "b 2", "plain", "a 3")
		g.expect(g.take(one, 2), "a 1, b 1")
		g.expect(g.take(nil, 10), "a 2, b 2, plain, a 3")
		g.send("a 4", "b 3")
		g.expect(g.take(one, 10), "a 4, b 3")
	})
}

// When several message groups have no consumer yet, one receive must not claim them all. It takes only a fair share and
// leaves the rest to the other consumers.
func TestGroupsAreShared(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		members := []*member{g.member(), g.member(), g.member()}
		for _, m := range members {
			g.take(m, 1)
		}
		for i := range 9 {
			g.send(fmt.Sprintf("%d 1", i))
		}
		for i, want := range []int{3, 2, 2} {
			if got := g.take(members[i], 100); len(got) != want {
				t.Errorf("consumer %d got %q, want messages from %d message groups", i, bodyList(got), want)
			}
		}
	})
}

// CloseGroup releases a single group to other consumers.
func TestCloseGroupReleasesGroup(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		one, two := g.member(), g.member()
		g.take(two, 1)
		g.send("a 1", "b 1")
		a := g.take(one, 1)
		b := g.take(one, 1)
		g.settle(a, core.SettleDelete)
		one.CloseGroup(a[0].Receipt, "a")
		g.send("b 2", "a 2")
		g.expect(g.take(two, 10), "a 2")
		one.CloseGroup(b[0].Receipt, "b")
		g.expect(g.take(two, 10), "b 2")
		one.CloseGroup(b[0].Receipt, "b") // no effect: the group now belongs to the other consumer
		g.send("b 3")
		g.expect(g.take(one, 10), "")
		g.expect(g.take(two, 10), "b 3")
	})
}

// A waiting consumer must wake up when a message arrives for a message group that is assigned to it, or for a group
// that is not assigned to any consumer.
func TestWaitingConsumersAreWoken(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		t := g.t
		waits := func(m *member) func() string {
			var got []core.Delivery
			done := make(chan struct{})
			go func() {
				defer close(done)
				o := core.ReceiveOptions{Max: 10, Wait: time.Minute, Visibility: time.Hour}
				if m != nil {
					o.Owner, o.Consumer = m.owner, m.StickyConsumer
				}
				var err error
				if got, err = g.n.client.Receive(t.Context(), "q", o, nil); err != nil && !errors.Is(err, context.Canceled) {
					t.Error(err)
				}
			}()
			synctest.Wait()
			return func() string { <-done; return bodyList(got) }
		}
		one, two := g.member(), g.member()
		g.send("a 1")
		g.take(one, 1)
		// Consumer "two" starts waiting first. But group "a" belongs to consumer "one", which must therefore get the
		// message.
		second, first := waits(two), waits(one)
		began := time.Now()
		g.send("a 2")
		if got := first(); got != "a 2" {
			t.Errorf("the consumer that holds group a got %q, want \"a 2\"", got)
		}
		first = waits(one)
		g.send("b 1")
		if got := second(); got != "b 1" {
			t.Errorf("the second consumer got %q, want \"b 1\"", got)
		}
		second = waits(two)
		if err := one.owner.Release(nil); err != nil {
			t.Fatal(err)
		}
		one.Close()
		if got := second(); got != "a 1, a 2" {
			t.Errorf("after the group's consumer closed, the other consumer got %q, want \"a 1, a 2\"", got)
		}
		if took := time.Since(began); took != 0 {
			t.Errorf("a waiting receive was not woken for its message and timed out after %v", took)
		}
		// The waiting receive of consumer "one" must return nothing, because that consumer's session has ended.
		if got := first(); got != "" {
			t.Errorf("the closed consumer got %q, want nothing", got)
		}
	})
}

// When a consumer gives up a message group, by any means, the other waiting consumers are woken.
func TestReleasedGroupWakesConsumers(t *testing.T) {
	for name, leave := range map[string]func(n *node, one *member, r core.Receipt){
		"closed": func(_ *node, one *member, r core.Receipt) { one.CloseGroup(r, "a") },
		"gone":   func(_ *node, one *member, _ core.Receipt) { one.Close() },
		"exclusive": func(n *node, _ *member, r core.Receipt) {
			n.attach("q", core.AttachOptions{Ranked: true, Exclusive: true})
			_, _ = n.client.Settle(context.Background(), "q", []core.Settlement{{Receipt: r, Action: core.SettleDelete}}, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withGroups(t, func(g *groupFixture) {
				one, two := g.member(), g.member()
				g.send("a 1", "a 2")
				got := g.take(one, 1)
				done := make(chan string)
				go func() {
					o := core.ReceiveOptions{Max: 10, Wait: time.Minute, Owner: two.owner, Consumer: two.StickyConsumer}
					got, err := g.n.client.Receive(g.t.Context(), "q", o, nil)
					done <- fmt.Sprint(bodyList(got), err)
				}()
				synctest.Wait()
				leave(g.n, one, got[0].Receipt)
				synctest.Wait()
				select {
				case got := <-done:
					if got != "a 2<nil>" {
						g.t.Errorf("the waiting consumer got %s, want \"a 2\" and no error", got)
					}
				default:
					g.t.Errorf("the waiting consumer was not woken")
					<-done
				}
			})
		})
	}
}

// A repeatedly redelivered message blocks its own group. Other messages can overtake it, unless the subscriber has asked for
// strict order.
func TestPoisonMessageIsOvertakenOnlyWhereNoOrderIsPromised(t *testing.T) {
	for _, text := range []string{"", "TRUE"} {
		for _, test := range []struct {
			options core.AttachOptions
			sent    []string
			want    string
		}{
			{core.AttachOptions{}, []string{"a 1", "a 2", "b 1", "2"}, "b 1, 2, a 2"},
			{core.AttachOptions{}, []string{"1", "a 1", "2"}, "a 1, 2"},
			{core.AttachOptions{InOrder: true}, []string{"1", "a 1", "2"}, "a 1, 2"},
			{core.AttachOptions{Exclusive: true}, []string{"a 1", "a 2", "b 1", "2"}, "a 2, b 1, 2"},
		} {
			withGroups(t, func(g *groupFixture) {
				sel, _ := selector.Parse(text)
				m, strict := g.member(), test.options != core.AttachOptions{}
				test.options.Ranked = true
				o := core.ReceiveOptions{Owner: m.owner, Consumer: m.StickyConsumer, Selector: sel, Attachment: g.n.attach("q", test.options)}
				g.send(test.sent...)
				var others []core.Delivery
				for failures := 0; failures < 10 || len(others) < len(test.sent)-1; {
					got, err := g.n.client.Receive(g.t.Context(), "q", o, nil)
					if err != nil || len(got) != 1 {
						g.t.Fatal(got, err)
					}
					action := core.SettleDelete
					if body := bodyList(got); body != test.sent[0] {
						others = append(others, got[0])
						if (failures < 10) == (strict || body == "a 2") {
							g.t.Errorf("%+v, selector %q: got %s after %d failures", test, text, body, failures)
						}
					} else {
						failures++
						if failures < 10 {
							action = core.SettleRelease
						}
					}
					g.settle(got, action)
				}
				g.expect(others, test.want)
			})
		}
	}
}

// After the delivery of a poison message, a delayed message without a group may overtake those with one. There is no
// reason for that if the receive has removed the poison message instead.
func TestRemovedPoisonMessageDoesNotReorderOthers(t *testing.T) {
	withGroups(t, func(g *groupFixture) {
		batch := []core.Message{
			{Body: []byte("poison"), Delay: time.Second, TTL: 3 * time.Second},
			{Body: []byte("a 1"), Delay: 2 * time.Second, Group: "a"},
			{Body: []byte("2"), Delay: 2 * time.Second},
		}
		if _, err := g.n.client.Publish(g.t.Context(), "q", batch, nil); err != nil {
			g.t.Fatal(err)
		}
		time.Sleep(1500 * time.Millisecond)
		for range 4 {
			g.settle(g.expect(g.take(nil, 1), "poison"), core.SettleRelease)
		}
		time.Sleep(3 * time.Second)

		all, _ := selector.Parse("JMSTimestamp > 0")
		got, err := g.n.client.Receive(g.t.Context(), "q", core.ReceiveOptions{Max: 2, Selector: all}, nil)
		if err != nil {
			g.t.Fatal(err)
		}
		g.expect(got, "a 1, 2")
	})
}

// An empty message group stays assigned to its consumer. To bound memory, the queue keeps only the most recent of these
// assignments.
func TestGroupsInMemoryAreBounded(t *testing.T) {
	tier.NoRace(t)
	withGroups(t, func(g *groupFixture) {
		one := g.member()
		g.take(one, 1)
		for i := range 100 {
			var batch []string
			for j := range 100 {
				batch = append(batch, fmt.Sprintf("%d 1", 100*i+j))
			}
			g.send(batch...)
			for range 10 {
				got := g.take(one, 10)
				g.settle(got, core.SettleDelete)
			}
		}
		if n := core.Groups(g.n.engine); n < 4096 || n > 4096+200 {
			t.Errorf("%d message groups are in memory, want between 4096 and 4296", n)
		}
		one.Close()
		if n := core.Groups(g.n.engine); n != 0 {
			t.Errorf("%d message groups remain in memory after the consumer left, want 0", n)
		}
	})
}

// consumerPool runs many short-lived consumers on a queue with message groups.
type consumerPool struct {
	*groupFixture
	plain bool // some workers receive without a core.StickyConsumer
	want  int
	ctx   context.Context
	done  context.CancelFunc

	mu      sync.Mutex
	deleted map[string]bool
	held    map[string]map[int]*member // consumer that holds each in-flight message, by group and message number
}

// Consumers randomly receive, settle, release, disconnect and give up their groups. The test checks that:
//   - Each group is delivered in order, to one consumer at a time.
//   - Each message is deleted once.
//   - No consumer keeps waiting while a message is available to it.
func TestConsumerChurn(t *testing.T) {
	for name, plain := range map[string]bool{"sticky only": false, "with plain receivers": true} {
		t.Run(name, func(t *testing.T) {
			withGroups(t, func(g *groupFixture) {
				t := g.t
				c := &consumerPool{groupFixture: g, plain: plain, want: 12 * 100, deleted: make(map[string]bool), held: make(map[string]map[int]*member)}
				c.ctx, c.done = context.WithCancel(t.Context())
				began := time.Now()
				var wg sync.WaitGroup
				for i := range 12 {
					wg.Go(func() { c.runProducer(fmt.Sprint("g", i), rand.New(rand.NewPCG(uint64(i), 5))) })
				}
				for i := range 8 {
					wg.Go(func() {
						rng := rand.New(rand.NewPCG(uint64(i), 4))
						for c.ctx.Err() == nil {
							c.runConsumer(rng, plain && i < 3)
						}
					})
				}
				wg.Wait()
				if took := time.Since(began); took > 10*time.Minute {
					t.Errorf("the run took %v, which suggests that a waiting consumer was not woken for a message", took)
				}
				if n := core.Groups(g.n.engine); n != 0 {
					t.Errorf("%d message groups remain in memory, want 0", n)
				}
			})
		})
	}
}

func (c *consumerPool) runProducer(group string, rng *rand.Rand) {
	for i := 0; i < 100; {
		var batch []string
		for range min(1+rng.IntN(5), 100-i) {
			batch = append(batch, fmt.Sprintf("%s %d", group, i))
			i++
		}
		c.send(batch...)
		time.Sleep(time.Duration(rng.IntN(20)) * time.Millisecond)
	}
}

// runConsumer runs one consumer from creation to close.
func (c *consumerPool) runConsumer(rng *rand.Rand, plain bool) {
	m := c.member()
	o := core.ReceiveOptions{Owner: m.owner, Consumer: m.StickyConsumer}
	if plain {
		o.Consumer = nil
	}
	var open []core.Delivery
	for range 1 + rng.IntN(40) {
		o.Max, o.Wait = 1+rng.IntN(10), time.Duration(rng.IntN(2))*time.Hour
		timeout := time.Duration(1+rng.IntN(200)) * time.Millisecond
		if len(open) == 0 && rng.IntN(8) > 0 {
			// This consumer holds no messages, so a long wait cannot keep other consumers from making progress.
			timeout = time.Hour
		}
		ctx, cancel := context.WithTimeout(c.ctx, timeout)
		if c.plain && rng.IntN(4) == 0 {
			length := time.Duration(rng.IntN(20)) * time.Millisecond
			time.AfterFunc(time.Duration(rng.IntN(20))*time.Millisecond, func() {
				a, _ := c.n.client.Attach("q", core.AttachOptions{Ranked: true, Exclusive: true}) // fails after the test has ended
				time.AfterFunc(length, func() { a.Close() })
			})
		}
		got, err := c.n.client.Receive(ctx, "q", o, nil)
		cancel()
		if err != nil && ctx.Err() == nil {
			c.t.Error(err)
			return
		}
		for i := range got {
			c.checkDelivery(m, &got[i])
		}
		open = append(open, got...)
		for len(open) > 0 && rng.IntN(4) > 0 {
			c.settleRandomly(rng, &open[0])
			open = open[1:]
		}
	}
	c.mu.Lock()
	for i := range open {
		group, n := c.number(&open[i])
		if c.held[group][n] == m {
			delete(c.held[group], n)
		}
	}
	err := m.owner.Release(allFailed(rng.IntN(2) == 0))
	c.mu.Unlock()
	if err != nil {
		c.t.Error(err)
	}
	time.Sleep(time.Duration(rng.IntN(2)) * time.Millisecond)
	m.Close()
}

func (c *consumerPool) number(d *core.Delivery) (group string, n int) {
	if _, err := fmt.Sscanf(string(d.Body), "%s %d", &group, &n); err != nil {
		c.t.Error(err)
	}
	return group, n
}

// checkDelivery checks that the delivered message was not already in flight or deleted.
//
// If all workers use sticky groups (c.Plain is false), it also checks that each message group is delivered in order, to
// one consumer at a time.
func (c *consumerPool) checkDelivery(m *member, d *core.Delivery) {
	group, n := c.number(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.deleted[string(d.Body)] {
		c.t.Errorf("%q was deleted and is delivered again", d.Body)
	}
	if c.held[group] == nil {
		c.held[group] = make(map[int]*member)
	}
	if other := c.held[group][n]; other != nil {
		c.t.Errorf("%q is delivered twice", d.Body)
	}
	c.held[group][n] = m
	if c.plain {
		return
	}
	for k, other := range c.held[group] {
		if other != m {
			c.t.Errorf("%q was delivered while another consumer holds message %d of its group", d.Body, k)
		}
	}
	for k := range n {
		if c.held[group][k] == nil && !c.deleted[fmt.Sprintf("%s %d", group, k)] {
			c.t.Errorf("%q was delivered before message %d of its group", d.Body, k)
		}
	}
}

func (c *consumerPool) settleRandomly(rng *rand.Rand, d *core.Delivery) {
	group, n := c.number(d)
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.held[group], n)
	if rng.IntN(10) == 0 {
		c.settle([]core.Delivery{*d}, core.SettleRelease)
		return
	}
	c.settle([]core.Delivery{*d}, core.SettleDelete)
	c.deleted[string(d.Body)] = true
	if len(c.deleted) == c.want {
		c.done()
	}
}
