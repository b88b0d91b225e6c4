package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
)

// searchAll follows a search to its end, and returns the sorted bodies of the matches and the number examined.
func searchAll(t *testing.T, n *node, queue string, o core.SearchOptions) (bodies []string, examined int) {
	t.Helper()
	for page := (core.SearchPage{More: true}); page.More; o.After = page.Next {
		var err error
		if page, err = n.client.Search(t.Context(), queue, o); err != nil {
			t.Fatal(err)
		}
		examined += page.Examined
		for _, p := range page.Messages {
			bodies = append(bodies, strings.TrimRight(string(p.Body), "."))
		}
	}
	slices.Sort(bodies)
	return bodies, examined
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestSearchFiltersEveryKindOfQueue(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindPriority, settings.KindMemory} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			onNode(t, new(node), func(t *testing.T, n *node) { searchEveryCondition(t, n, kind) })
		})
	}
}

func searchEveryCondition(t *testing.T, n *node, kind settings.QueueKind) {
	var err error
	if kind == settings.KindMemory {
		owner := n.client.NewOwner()
		defer func() { must(t, owner.Release(allFailed(false))) }()
		_, err = n.client.DeclareMemory("k", settings.QueueConfig{Kind: kind, VisibilityTimeout: time.Hour}, owner, func() {})
	} else {
		_, _, err = n.client.Declare(t.Context(), "k", settings.DefaultQueueConfig(kind))
	}
	must(t, err)
	dead := func(source string, reason core.DeadLetterReason) *message.ImportedDeadLetter {
		return &message.ImportedDeadLetter{DeadLetter: core.DeadLetter{Source: source, Reason: reason}}
	}
	attribute := func(name, value string) []core.Attribute { return []core.Attribute{{Name: name, Value: []byte(value)}} }
	id := core.NewMessageID()
	for i, m := range []core.Message{
		{Body: []byte("a old"), Attributes: attribute(message.HeaderFailureCause, "no stock"), Imported: dead("orders", core.DeadLetterRejected)},
		{Body: []byte("b"), Attributes: attribute(message.HeaderFailureCause, "no stock left"), Imported: dead("bills", core.DeadLetterRejected)},
		{Body: []byte("c"), ID: id, Priority: 9, Imported: dead("orders", core.DeadLetterMaxReceives)},
		{Body: []byte("d held"), Attributes: append(attribute("region", "eu"), attribute(message.HeaderFailureCause, "no stock")...)}, // as if redriven
		{Body: []byte("e \xed\xa0\xbe\xed\xb6\x8a")}, // U+1F98A in a JMS map message
	} {
		m.Group, m.DedupID = string(m.Body[:1]), fmt.Sprint(i)
		_, err := n.client.Publish(t.Context(), "k", []core.Message{m}, nil)
		must(t, err)
		if i == 0 {
			time.Sleep(time.Hour)
		}
	}
	// The leased message is later than some that wait, so a cursor must not assume that leased messages come first.
	eu, _ := selector.Parse("region = 'eu'")
	if got, err := n.client.Receive(t.Context(), "k", core.ReceiveOptions{Selector: eu, Wait: time.Second}, nil); len(got) != 1 {
		t.Fatalf("received %d messages, error %v", len(got), err)
	}
	for _, c := range []struct {
		filter inspect.Filter
		want   string
	}{
		{inspect.Filter{}, "abcde"},
		{inspect.Filter{IDs: []string{core.NewMessageID().String(), strings.ToUpper(id.String())}}, "c"},
		{inspect.Filter{IDs: []string{string(id.AppendJMS(nil))}}, "c"},
		{inspect.Filter{Text: "ld"}, "ad"},
		{inspect.Filter{Text: "LD"}, ""},
		{inspect.Filter{Text: "\U0001F98A"}, "e"},
		{inspect.Filter{Selector: "region = 'eu' OR JMSPriority > 4"}, "cd"},
		{inspect.Filter{States: []inspect.State{inspect.InFlight}}, "d"},
		{inspect.Filter{States: []inspect.State{inspect.Ready}, Text: "ld"}, "a"},
		{inspect.Filter{Group: "b"}, "b"},
		{inspect.Filter{MinAge: time.Minute}, "a"},
		{inspect.Filter{MaxAge: time.Minute}, "bcde"},
		{inspect.Filter{Source: "orders"}, "ac"},
		{inspect.Filter{Cause: "rejected"}, "ab"},
		{inspect.Filter{Cause: "stock"}, "ab"},
		{inspect.Filter{Cause: "rejected: no stock"}, "a"},
		{inspect.Filter{Cause: "rejected:"}, ""},
		{inspect.Filter{Cause: inspect.NoCause}, "de"},
	} {
		for _, limit := range []int{1, 100} {
			bodies, examined := searchAll(t, n, "k", core.SearchOptions{Filter: c.filter, Limit: limit})
			got := ""
			for _, b := range bodies {
				got += b[:1]
			}
			if got != c.want || examined != 5 {
				t.Errorf("%+v with limit %d found %q in %d messages, want %q in 5", c.filter, limit, got, examined, c.want)
			}
		}
		if page, err := n.client.Search(t.Context(), "k", core.SearchOptions{Filter: c.filter, Count: true}); page.Matched != len(c.want) {
			t.Errorf("%+v counted %d messages (error %v), want %d", c.filter, page.Matched, err, len(c.want))
		}
	}
}

func TestSearchRejectsInvalidFilters(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		for want, f := range map[string]inspect.Filter{
			`"4711"`: {IDs: []string{"4711"}}, "invalid selector": {Selector: "a ="}, `"lost"`: {States: []inspect.State{"lost"}},
			"negative": {MinAge: -1}, "both older": {MinAge: time.Hour, MaxAge: time.Minute}, "limited": {Text: strings.Repeat("x", 4096)},
		} {
			_, err := n.client.Search(t.Context(), "q", core.SearchOptions{Filter: f, Limit: 1})
			if !errors.Is(err, core.ErrInvalidArgument) || !strings.Contains(err.Error(), want) {
				t.Errorf("got error %v, want an invalid argument that mentions %s", err, want)
			}
		}
	})
}

// Each step reads a bounded amount, even if the bodies are shared and therefore not part of the records.
func TestSearchReadsSharedBodiesInSteps(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "other")
		for _, q := range []string{"q", "other"} {
			must(t, n.client.Bind(t.Context(), core.Binding{Filter: "t", Queue: q}))
		}
		for i := range 20 {
			publishTo(t, n, core.TopicPublish{Topic: "t", Messages: []core.Message{text(fmt.Sprint("body ", i, strings.Repeat(".", 1<<20)))}})
		}
		o := core.SearchOptions{Filter: inspect.Filter{Text: "body 19"}, Limit: 10}
		if page, err := n.client.Search(t.Context(), "q", o); len(segmentCounts(t, n)) == 0 || !page.More || page.Matched > 0 || err != nil {
			t.Errorf("the first step examined %d shared bodies (error %v), want it to stop before the last", page.Examined, err)
		}
		if got, examined := searchAll(t, n, "q", o); !slices.Equal(got, []string{"body 19"}) || examined != 20 {
			t.Errorf("found %.20q in %d messages", got, examined)
		}
	})
}

func TestSearchSeesDelayedMessagesOnceAsTheyBecomeDue(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		publish(t, n, text("a"), core.Message{Body: []byte("b"), Delay: time.Minute}, core.Message{Body: []byte("c"), Delay: time.Hour},
			core.Message{Body: []byte("d"), Delay: 2 * time.Hour, TTL: time.Second})
		first, err := n.client.Search(t.Context(), "q", core.SearchOptions{Limit: 2})
		must(t, err)
		time.Sleep(90 * time.Minute)
		if rest, _ := searchAll(t, n, "q", core.SearchOptions{After: first.Next, Limit: 1}); first.Matched != 2 || !slices.Equal(rest, []string{"c"}) {
			t.Errorf("found %d messages and then %q, want 2 and then c", first.Matched, rest)
		}
	})
}

// slowReads is a store whose next walk of a lane waits, after it has seen the messages, until resume is closed.
type slowReads struct {
	core.Store
	armed  chan struct{}
	resume chan struct{}
}

func (s *slowReads) Messages(q core.QID, p core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	err := s.Store.Messages(q, p, from, to, visit)
	select {
	case <-s.armed:
		<-s.resume
	default:
	}
	return err
}

// The queue keeps working while a search waits for storage, and the search omits what was removed in the meantime.
func TestSearchDoesNotBlockTheQueue(t *testing.T) {
	for _, purge := range []bool{false, true} {
		var store *slowReads
		n := &node{tune: func(o *core.Options) {
			store = &slowReads{o.Store, make(chan struct{}, 1), make(chan struct{})}
			o.Store = store
		}}
		onNode(t, n, func(t *testing.T, n *node) {
			publish(t, n, text("a"), text("b"))
			store.armed <- struct{}{}
			o, found := core.SearchOptions{Filter: inspect.Filter{MaxAge: time.Hour}, Limit: 10}, make(chan core.SearchPage)
			go func() {
				page, _ := n.client.Search(t.Context(), "q", o)
				found <- page
			}()
			synctest.Wait()
			waiting, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if _, err := n.client.Search(waiting, "q", o); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("a second search returned %v, want it to wait for its turn", err)
			}
			takeBody(t, n, "q", []byte("a"), core.SettleDelete)
			want := 1
			if purge {
				want = 0
				must(t, n.client.Purge(t.Context(), "q"))
			}
			close(store.resume)
			if page := <-found; page.Examined != 2 || page.Matched != want || want == 1 && string(page.Messages[0].Body) != "b" {
				t.Errorf("purge=%t: found %d of %d messages, want %d of 2", purge, page.Matched, page.Examined, want)
			}
		})
	}
}

func TestSearchStepEndsAmongLaterArrivals(t *testing.T) {
	var store *slowReads
	n := &node{tune: func(o *core.Options) {
		store = &slowReads{o.Store, make(chan struct{}, 1), make(chan struct{})}
		o.Store = store
	}}
	onNode(t, n, func(t *testing.T, n *node) {
		publish(t, n, text("a"))
		store.armed <- struct{}{}
		found := make(chan core.SearchPage)
		go func() {
			page, _ := n.client.Search(t.Context(), "q", core.SearchOptions{Filter: inspect.Filter{Text: "b"}, Limit: 10})
			found <- page
		}()
		synctest.Wait()
		for range 18 {
			publish(t, n, core.Message{Body: make([]byte, 1<<20), Delay: time.Hour})
		}
		close(store.resume)
		if page := <-found; !page.More || page.Next.Place.Kind != core.PlaceDelayed {
			t.Errorf("got %+v, want the step to end among the delayed messages", page)
		}
	})
}

func TestDeadLetterLosesTheExplanationOfAnEarlierFailure(t *testing.T) {
	onNode(t, new(node), func(t *testing.T, n *node) {
		declareAll(t, n, "dead")
		cfg := settings.DefaultQueueConfig(settings.KindStandard)
		cfg.Redelivery.DeadLetterQueue, cfg.Redelivery.MaxReceives = "dead", 1
		_, _, err := n.client.Declare(t.Context(), "orders", cfg)
		must(t, err)
		redriven := core.Message{Body: []byte("a"), Attributes: []core.Attribute{{Name: message.HeaderFailureCause, Value: []byte("no stock")}}}
		_, err = n.client.Publish(t.Context(), "orders", []core.Message{redriven}, nil)
		must(t, err)
		takeBody(t, n, "orders", []byte("a"), core.SettleReject)
		synctest.Wait()
		if got, examined := searchAll(t, n, "dead", core.SearchOptions{Filter: inspect.Filter{Cause: "stock"}}); len(got) != 0 || examined != 1 {
			t.Errorf("found %q in %d dead letters, want none in 1", got, examined)
		}
	})
}

// damagedRecords is a store whose walks return a truncated record for each message with the body "damaged".
type damagedRecords struct{ core.Store }

func (s damagedRecords) Messages(q core.QID, p core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	return s.Store.Messages(q, p, from, to, func(seq core.Seq, rec []byte) bool {
		if strings.HasSuffix(string(rec), "damaged") {
			rec = rec[:3]
		}
		return visit(seq, rec)
	})
}

func TestSearchSkipsAndCountsDamagedRecords(t *testing.T) {
	onNode(t, &node{tune: func(o *core.Options) { o.Store = damagedRecords{o.Store} }}, func(t *testing.T, n *node) {
		publish(t, n, text("damaged"), text("a"), text("b"), text("damaged"), text("c"), text("damaged"))
		for _, o := range []core.SearchOptions{{Limit: 1}, {Limit: 2}, {Limit: 10}, {Count: true}} {
			matched, damaged := 0, 0
			for page := (core.SearchPage{More: true}); page.More; o.After = page.Next {
				var err error
				page, err = n.client.Search(t.Context(), "q", o)
				must(t, err)
				matched, damaged = matched+page.Matched, damaged+page.Damaged
			}
			if matched != 3 || damaged != 3 {
				t.Errorf("%+v found %d messages and %d damaged ones, want 3 and 3", o, matched, damaged)
			}
		}
	})
}
