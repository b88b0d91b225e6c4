package core_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
)

func TestReverseSearchIsNewestFirst(t *testing.T) {
	for _, kind := range []settings.QueueKind{settings.KindStandard, settings.KindFIFO, settings.KindPriority, settings.KindMemory} {
		t.Run(fmt.Sprint(kind), func(t *testing.T) {
			onNode(t, new(node), func(t *testing.T, n *node) { searchInReverse(t, n, kind) })
		})
	}
}

func searchInReverse(t *testing.T, n *node, kind settings.QueueKind) {
	owner := n.client.NewOwner()
	defer func() { must(t, owner.Release(allFailed(false))) }()
	var err error
	if kind == settings.KindMemory {
		_, err = n.client.DeclareMemory("k", settings.QueueConfig{Kind: kind, VisibilityTimeout: time.Hour}, owner, nil)
	} else {
		_, _, err = n.client.Declare(t.Context(), "k", settings.DefaultQueueConfig(kind))
	}
	must(t, err)
	var sent []string
	for i := range 600 {
		m := core.Message{Body: fmt.Append(nil, i), DedupID: fmt.Sprint(i), Priority: 1}
		if i%3 == 0 || kind == settings.KindFIFO {
			m.Group, m.Priority = fmt.Sprint(i*i%41), 7
		} else if i%5 == 0 && kind == settings.KindStandard {
			m.Delay = time.Duration(1+i%13) * time.Minute
		}
		_, err := n.client.Publish(t.Context(), "k", []core.Message{m}, nil)
		must(t, err)
		sent = slices.Insert(sent, 0, string(m.Body))
	}
	_, err = n.client.Receive(t.Context(), "k", core.ReceiveOptions{Max: 5, Owner: owner}, nil)
	must(t, err)
	for _, text := range []string{"", "7", "123", "none"} {
		want := slices.DeleteFunc(slices.Clone(sent), func(s string) bool { return !strings.Contains(s, text) })
		for _, limit := range []int{1, 7, 1000} {
			var got []string
			o := core.SearchOptions{Reverse: true, Limit: limit, Filter: inspect.Filter{Text: text}}
			for page := (core.SearchPage{More: true}); page.More; o.Before = page.Before {
				page, err = n.client.Search(t.Context(), "k", o)
				must(t, err)
				for _, m := range page.Messages {
					got = append(got, string(m.Body))
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("text %q, limit %d: got %v, want %v", text, limit, got, want)
			}
		}
	}
}
