//go:build unix

package core_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/cputime"
	"github.com/leasemq/broker/storage"
)

// BenchmarkRetainedSearch searches 100,000 retained messages, in branches of different sizes.
func BenchmarkRetainedSearch(b *testing.B) {
	for _, leaves := range []int{1, 4, 10, 1000} {
		b.Run(fmt.Sprint("leaves=", leaves), func(b *testing.B) {
			o := storage.Options{Dir: b.TempDir()}
			c, stop := openNode(b, o)
			for i := range 100_000 {
				topic := fmt.Sprintf("site/%d/m%d", i/leaves, i%leaves)
				p := core.TopicPublish{Topic: topic, Retain: true, Messages: []core.Message{{Body: make([]byte, 32)}}}
				benchOK(b, c.PublishTopicAsync(p, nil))
			}
			b.Run("memtable", func(b *testing.B) { searchRetained(b, c) })
			stop()
			c, stop = openNode(b, o)
			defer stop()
			b.Run("tables", func(b *testing.B) { searchRetained(b, c) })
		})
	}
}

func searchRetained(b *testing.B, c *core.Client) {
	for _, search := range [][2]string{{"none", "site/+/m5x"}, {"one", "site/+/m3"}, {"all", "site/+/+"}} {
		b.Run(search[0], func(b *testing.B) {
			defer cputime.Measure(b)()
			for b.Loop() {
				benchOK(b, c.Retained().Visit(b.Context(), search[1], "", func(string, *core.Stored) bool { return true }))
			}
		})
	}
}

// BenchmarkTopicSelectors publishes a message with six properties to memory queues with JMS selectors. One selects it,
// except in the form "all".
func BenchmarkTopicSelectors(b *testing.B) {
	for _, form := range [][2]string{
		{"equal", "region = 'r#' AND amount > 10"},
		{"in", "status = 'new' AND region IN ('r#', 's#', 't#')"},
		{"range", "amount >= #.0e2 AND amount < #.99e2"},
		{"prefix", "region LIKE 'r#%'"},
		{"or", "region = 'r#' OR customer LIKE '%-#'"},
		{"all", "amount > 10 AND region <> 'x#'"},
	} {
		for _, selectors := range []int{1, 5, 50, 5000} {
			b.Run(fmt.Sprint(form[0], "/selectors=", selectors), func(b *testing.B) {
				publishToSelectors(b, form[1], selectors)
			})
		}
	}
}

// publishToSelectors measures selectors of the given form, in which # stands for the number of the subscriber.
func publishToSelectors(b *testing.B, form string, selectors int) {
	c := openBench(b, storage.Options{Memory: true})
	for i := range selectors {
		sel, err := selector.ParseStrict(strings.ReplaceAll(form, "#", fmt.Sprint(i)))
		benchOK(b, err)
		queue := fmt.Sprint("q", i)
		cfg := settings.QueueConfig{Kind: settings.KindMemory, Overflow: settings.OverflowDropOldest}
		_, err = c.DeclareMemory(queue, cfg, c.NewOwner(), nil)
		benchOK(b, err)
		options := core.BindingOptions{Selector: sel.Text()}
		benchOK(b, c.Bind(b.Context(), core.Binding{Filter: "orders", Queue: queue, Options: options}))
	}
	m := core.Message{Body: make([]byte, 200), Origin: core.OriginOpenWire}
	for _, a := range [][3]string{
		{"customer", "String", "c17"},
		{"channel", "String", "web"},
		{"currency", "String", "EUR"},
		{"amount", "Number", "25"},
		{"region", "String", "r0"},
		{"status", "String", "new"},
	} {
		m.Attributes = append(m.Attributes, core.Attribute{Name: a[0], Type: a[1], Value: []byte(a[2])})
	}
	p := core.TopicPublish{Topic: "orders", Messages: []core.Message{m}}
	b.ReportAllocs()
	defer cputime.Measure(b)()
	for b.Loop() {
		benchOK(b, c.PublishTopicAsync(p, nil))
	}
}

func benchOK(b *testing.B, err error) {
	if err != nil {
		b.Helper()
		b.Fatal(err)
	}
}
