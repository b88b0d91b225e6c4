package core_test

import (
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/core/settings"
)

func TestLooseTextSelectsEscapedBodiesInQueuesAndHistories(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		const other = `{"name": "J\u00fcrgen M\u00fcller"}`
		escaped := []string{
			`{"name": "J\u00f6rg M\u00fcller"}`,
			`{"Message":"{\"name\": \"J\\u00f6rg M\\u00fcller\"}"}`,
			historyBody() + `"J\u00f6rg M\u00fcller"`, // a shared body
		}
		filter := inspect.Filter{LooseText: "Jörg Müller"}
		n.send(other)
		n.send(escaped...)
		if found, _ := searchAll(n.t, n.node, "q", core.SearchOptions{Filter: filter}); len(found) != len(escaped) {
			t.Errorf("found %.60q in the queue, want %.60q", found, escaped)
		}
		n.consume("q")

		n.declare("copies", settings.QueueConfig{})
		n.startTask(core.MoveOptions{Filter: filter, Destination: "copies"})
		n.awaitTask()
		if got := bodiesOf(n.consume("copies")); !slices.Equal(got, escaped) {
			t.Errorf("replayed %.60q, want %.60q", got, escaped)
		}

		n.startTask(core.MoveOptions{Filter: filter, Delete: true})
		n.awaitTask()
		n.wantEntries(other + " acknowledged 1")
	})
}

func TestHistorySearchFindsAnEntryByEachOfItsIDs(t *testing.T) {
	withHistory(t, settings.QueueConfig{}, nil, func(n historyNode) {
		n.send("a", "b", "c")
		id := n.consume("q")[1].ID
		jms := string(id.AppendJMS(nil))
		for text, want := range map[string]int{
			id.String(): 1, jms: 1, jms + "1": 0, "ID:other": 0, message.NewID().String(): 0,
		} {
			for _, reverse := range []bool{false, true} {
				found, examined := n.search(core.SearchOptions{Filter: inspect.Filter{IDs: []string{text}}, Reverse: reverse})
				if len(found) != want || examined != 3 || want == 1 && found[0].ID != id {
					t.Errorf("the ID %s matches %d of %d entries, want %d of 3", text, len(found), examined, want)
				}
			}
		}
	})
}

// repeatedRecords is a store in which each walk of a lane returns its first record until the caller stops it.
type repeatedRecords struct {
	core.Store
	armed *atomic.Bool
}

func (s repeatedRecords) Messages(q core.QID, p core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	return s.Store.Messages(q, p, from, to, func(seq core.Seq, rec []byte) bool {
		more := visit(seq, rec)
		for more && s.armed.Load() {
			more = visit(seq, rec)
		}
		return more
	})
}

func TestSearchForAnIDEndsItsStep(t *testing.T) {
	var armed atomic.Bool
	onNode(t, &node{tune: func(o *core.Options) { o.Store = repeatedRecords{o.Store, &armed} }}, func(t *testing.T, n *node) {
		publish(t, n, text(strings.Repeat("x", 1000)))
		armed.Store(true)
		filter := inspect.Filter{IDs: []string{message.NewID().String()}}
		page, err := n.client.Search(t.Context(), "q", core.SearchOptions{Filter: filter, Limit: 1})
		armed.Store(false)
		must(t, err)
		if !page.More || page.Examined > 1_000_000 {
			t.Errorf("the step examined %d messages, and more follow: %t", page.Examined, page.More)
		}
	})
}
