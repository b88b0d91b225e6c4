package core_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/discard"
	"github.com/leasemq/broker/core/event"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
)

// selectorSource draws selectors and messages from so few names and values that they often match.
type selectorSource struct{ *rand.Rand }

func (r selectorSource) oneOf(choices ...string) string { return choices[r.IntN(len(choices))] }

func (r selectorSource) property() string {
	return r.oneOf("a", "a", "a", "b", "b", "c", "type", "priority", "correlation-id", "content-type")
}

// number includes two integers that are equal as floats.
func (r selectorSource) number() string {
	return r.oneOf("0", "-0.0", "1", "-1", "7", "7.0", "7e0", "2.5", "9007199254740992", "9007199254740993")
}

func (r selectorSource) text() string {
	return r.oneOf("", "x", "xy", "y", "ä", "true", "TRUE", "PERSISTENT", strings.Repeat("x", 300), r.number())
}

func (r selectorSource) literal() string { return r.oneOf("'"+r.text()+"'", r.number()) }

func (r selectorSource) name() string {
	header := r.oneOf("JMSPriority", "JMSType", "JMSCorrelationID", "JMSDeliveryMode", "JMSXGroupID", "JMSXGroupSeq",
		"JMSDestination", "JMSRedelivered", "JMSReplyTo", "missing")
	return `"` + r.oneOf(header, r.property(), r.property(), r.property()) + `"`
}

func (r selectorSource) condition(depth int) string {
	if depth > 0 && r.IntN(2) == 0 {
		operator := r.oneOf("AND", "AND", "AND", "OR", "AND NOT")
		return fmt.Sprintf("(%s %s %s)", r.condition(depth-1), operator, r.condition(depth-1))
	}
	not := r.oneOf("", "", "", "NOT")
	operand := r.oneOf(r.number(), r.number(), r.name(), "-"+r.name(), "1 + 6")
	return r.oneOf(
		fmt.Sprintf("%s %s %s", r.name(), r.oneOf("=", "=", "<>"), r.oneOf(r.literal(), r.literal(), operand, "TRUE")),
		fmt.Sprintf("%s = %s", r.literal(), r.name()),
		fmt.Sprintf("%s %s %s", r.name(), r.oneOf("<", "<=", ">", ">="), operand),
		fmt.Sprintf("%s %s BETWEEN %s AND %s", r.name(), not, r.number(), operand),
		fmt.Sprintf("%s %s IN (%s, %s)", r.name(), not, r.literal(), r.literal()),
		fmt.Sprintf("%s %s LIKE '%s' ESCAPE '!'", r.name(), not, r.oneOf("x%", "x_", "%y", "7%", "x", "ä%", "!x%", "%x_x%y")),
		fmt.Sprintf("%s IS %s NULL", r.name(), not),
		r.name(),
	)
}

func (r selectorSource) selector(t *testing.T) *selector.Selector {
	compile := selector.Parse
	if r.IntN(2) == 0 {
		compile = selector.ParseStrict
	}
	sel, err := compile(r.oneOf("", "", "convert_string_expressions:") + r.condition(3))
	requireOK(t, err)
	return sel
}

func (r selectorSource) message() core.Message {
	origins := []core.Origin{core.OriginOpenWire, core.OriginAMQP, core.OriginSTOMP, core.OriginMQTT, core.OriginSQS}
	m := core.Message{Origin: origins[r.IntN(len(origins))], Priority: message.Priority(r.IntN(10)), Topic: "t/u"}
	for range r.IntN(8) {
		a := core.Attribute{Name: r.property(), Type: r.oneOf("", "String", "Number", "Binary", message.TypeBoolean)}
		a.Value = []byte(r.oneOf(r.text(), r.number()))
		m.Attributes = append(m.Attributes, a)
	}
	return m
}

// selects evaluates one selector for one message.
func selects(t *testing.T, sel *selector.Selector, m *core.Message) bool {
	stored, err := core.DecodeRecord(message.AppendRecord(nil, m, core.MessageID{}, m.CountedBytes(), 0, 0))
	requireOK(t, err)
	ok, err := stored.Selected(sel, 0)
	requireOK(t, err)
	return ok
}

func TestScreenRejectsNoMessageThatMatches(t *testing.T) {
	for seed := range runBudgetOf(t, 4000).seeds() {
		r := selectorSource{rand.New(rand.NewPCG(seed, 0))}
		selectors := make([]*selector.Selector, 30)
		for i := range selectors {
			selectors[i] = r.selector(t)
		}
		for range 30 {
			m := r.message()
			env := message.NewSelectorEnv()
			requireOK(t, env.Load(message.AppendRecord(nil, &m, core.MessageID{}, m.CountedBytes(), 0, 0)))
			screen := env.Screen()
			for _, sel := range selectors {
				if screen.Rejects(sel) && selects(t, sel, &m) {
					t.Fatalf("seed %d: the screen rejects %s, which matches %+v", seed, sel.Text(), m)
				}
			}
		}
	}
}

func TestTopicCopiesWhatEachSelectorMatches(t *testing.T) {
	for seed := range runBudgetOf(t, 200).seeds() {
		onNode(t, &node{}, func(t *testing.T, n *node) { compareWithEachSelector(t, n, seed) })
	}
}

// compareWithEachSelector publishes random messages while bindings come and go, and checks what each queue has received.
func compareWithEachSelector(t *testing.T, n *node, seed uint64) {
	r := selectorSource{rand.New(rand.NewPCG(seed, 0))}
	type subscriber struct {
		name      string
		selectors map[string]*selector.Selector // by filter
		want      []string
	}
	subscribers := make([]subscriber, 5+r.IntN(20))
	for i := range subscribers {
		s := &subscribers[i]
		s.name = fmt.Sprint("s", i)
		s.selectors = make(map[string]*selector.Selector)
		var err error
		if r.IntN(2) == 0 {
			_, _, err = n.client.Declare(t.Context(), s.name, settings.QueueConfig{})
		} else {
			_, err = n.client.DeclareMemory(s.name, settings.QueueConfig{Kind: settings.KindMemory}, n.client.NewOwner(), nil)
		}
		requireOK(t, err)
	}

	for round := range 60 {
		s := &subscribers[r.IntN(len(subscribers))]
		filter := r.oneOf("t/u", "t/u", "t/u", "t/#")
		if s.selectors[filter] != nil && r.IntN(2) == 0 {
			requireOK(t, n.client.Unbind(t.Context(), filter, s.name))
			delete(s.selectors, filter)
		} else {
			s.selectors[filter] = r.selector(t)
			options := core.BindingOptions{Selector: s.selectors[filter].Text()}
			requireOK(t, n.client.Bind(t.Context(), core.Binding{Filter: filter, Queue: s.name, Options: options}))
		}

		p := core.TopicPublish{Topic: "t/u"}
		for i := range []int{1, 1, 1, 2, 5, 17}[r.IntN(6)] {
			m := r.message()
			m.Body = fmt.Appendf(nil, "%d.%d", round, i)
			p.Messages = append(p.Messages, m)
			for j := range subscribers {
				s := &subscribers[j]
				for _, sel := range s.selectors {
					if selects(t, sel, &m) {
						s.want = append(s.want, string(m.Body))
						break
					}
				}
			}
		}
		_, err := n.client.PublishTopic(t.Context(), p, nil)
		requireOK(t, err)
	}

	for _, s := range subscribers {
		var got []string
		for more := true; more; {
			some, err := n.client.Receive(t.Context(), s.name, core.ReceiveOptions{Max: 100, Visibility: time.Hour}, nil)
			requireOK(t, err)
			for _, d := range some {
				got = append(got, string(d.Body))
			}
			more = len(some) > 0
		}
		slices.Sort(got)
		slices.Sort(s.want)
		if !slices.Equal(got, s.want) {
			t.Fatalf("seed %d: queue %s got %v, want %v", seed, s.name, got, s.want)
		}
	}
}

// bindColors declares eight queues, named c0 to c7. Each selects the messages of topic "t" whose color is its name.
func bindColors(t *testing.T, c *core.Client) {
	for i := range 8 {
		name := fmt.Sprint("c", i)
		b := core.Binding{Filter: "t", Options: core.BindingOptions{Selector: "color = '" + name + "'"}}
		_, _, err := c.Declare(t.Context(), name, settings.QueueConfig{}, b)
		requireOK(t, err)
	}
}

func publishColor(t *testing.T, c *core.Client, color string) error {
	_, err := c.PublishTopic(t.Context(), core.TopicPublish{Topic: "t", Messages: colored(1, color)}, nil)
	return err
}

func TestPublishLoadsOnlyTheQueuesThatSelectTheMessage(t *testing.T) {
	onNode(t, &node{}, func(t *testing.T, n *node) {
		bindColors(t, n.client)
		for i := range 4 { // no screen can reject these
			b := core.Binding{Filter: "t", Options: core.BindingOptions{Selector: fmt.Sprintf("color LIKE '%%%d'", i)}}
			_, _, err := n.client.Declare(t.Context(), fmt.Sprint("d", i), settings.QueueConfig{}, b)
			requireOK(t, err)
		}
		n.crash()
		requireOK(t, publishColor(t, n.client, "c1"))
		for name, want := range map[string]bool{"c0": false, "c1": true, "d0": false, "d1": true} {
			if got := core.IsLoaded(n.engine, name); got != want {
				t.Errorf("queue %s is loaded: %t, want %t", name, got, want)
			}
		}
	})
}

func TestSubscribersThatSelectNothingAreStillConsumers(t *testing.T) {
	var reports atomic.Int64
	observe := noConsumerObserver{func(e event.Event) {
		if e.Topic == "t" {
			reports.Add(1)
		}
	}}
	onNode(t, &node{tune: func(o *core.Options) { o.Observers = []event.Observer{observe} }}, func(t *testing.T, n *node) {
		requireOK(t, publishColor(t, n.client, "red"))
		bindColors(t, n.client)
		requireOK(t, publishColor(t, n.client, "red"))
		synctest.Wait()
		if got := reports.Load(); got != 1 {
			t.Errorf("%d messages were reported to have no consumer, want only the first", got)
		}
	})
}

func TestDeniedCopiesDoNotRevealWhatSelectorsMatch(t *testing.T) {
	n := newACLNode(t, "user ann; topic read t; queue all *")
	bindColors(t, n.as("ann"))
	n.reload("user ann; queue all *")
	n.ok(publishColor(t, n.as("operator"), "c1"))
	n.discarded(discard.Denied, 8)
}

func TestBindingThatRejectsAMessageStillLetsItsQueueRefuseIt(t *testing.T) {
	n := newACLNode(t, "user ann; topic read #; queue all *")
	operator := n.as("operator")
	bindColors(t, operator)
	blue := core.Binding{Filter: "t", Options: core.BindingOptions{Selector: "color = 'blue'"}}
	_, _, err := operator.Declare(t.Context(), "small", settings.QueueConfig{MaxMessages: 1}, blue)
	n.ok(err)
	n.bindAs("ann", "#", "small") // a reader's binding alone would let the publish skip the full queue
	n.ok(publishColor(t, operator, "red"))
	if err := publishColor(t, operator, "red"); !errors.Is(err, core.ErrQueueFull) {
		t.Errorf("the publish to a full queue returned %v, want %v", err, core.ErrQueueFull)
	}
}

// Each lookup of JMSReplyTo encodes a binary correlation ID as text, so the allocations count the lookups.
func TestCostlyLookupIsNotRepeatedForEverySelector(t *testing.T) {
	tier.NoRace(t)
	const selectors, idBytes = 1000, 128 << 10
	const bytesPerLookup = 9 * idBytes // the text has twice the size, and its buffer grows in steps
	n := newACLNode(t, "user ann; topic read t; queue all *")
	for i := range selectors {
		b := core.Binding{Filter: "t", Options: core.BindingOptions{Selector: "JMSReplyTo IS NOT NULL"}}
		_, _, err := n.as("ann").Declare(t.Context(), fmt.Sprint("q", i), settings.QueueConfig{}, b)
		n.ok(err)
	}
	id := core.Attribute{Kind: message.AttributeProperty, Name: message.PropertyCorrelationID}
	id.Value = bytes.Repeat([]byte{0xff}, idBytes)
	p := core.TopicPublish{Topic: "t", Messages: []core.Message{{Origin: core.OriginMQTT, Attributes: []core.Attribute{id}}}}
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	_, err := n.as("operator").PublishTopic(t.Context(), p, nil)
	runtime.ReadMemStats(&after)
	n.ok(err)
	lookups := (after.TotalAlloc - before.TotalAlloc) / bytesPerLookup
	t.Logf("about %d lookups", lookups)
	if lookups > selectors*2/3 {
		t.Errorf("the publish made about %d lookups, want far fewer than one for each of %d selectors", lookups, selectors)
	}
}
