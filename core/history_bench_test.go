//go:build unix

package core_test

import (
	"crypto/rand"
	"flag"
	"fmt"
	"runtime"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/cputime"
	"github.com/leasemq/broker/storage"
)

var historyEntries = flag.Int("history.entries", 168_000, "entries of BenchmarkHistorySearch")

// escapedOrder is an order of 200 bytes as Python's json.dumps writes it. It takes a number and 26 characters.
const escapedOrder = `{"order": %07d, "token": "%s", "name": "J\u00fcrgen M\u00f6ller", ` +
	`"address": "Hauptstra\u00dfe 5\nK\u00f6ln", "note": "\"Fragile\" \ud83d\udce6", "paid": true}`

// BenchmarkHistorySearch searches a history of 200-byte messages for the newest ID, for a text that none of them contains,
// and for a 168th of them, like an hour of a week.
func BenchmarkHistorySearch(b *testing.B) {
	b.Run("binary", func(b *testing.B) {
		benchmarkHistorySearch(b, func(int) []byte {
			body := make([]byte, 200)
			rand.Read(body)
			return body
		})
	})
	b.Run("json", func(b *testing.B) {
		benchmarkHistorySearch(b, func(n int) []byte { return fmt.Appendf(nil, escapedOrder, n, rand.Text()) })
	})
	b.Run("sns", func(b *testing.B) {
		benchmarkHistorySearch(b, func(n int) []byte {
			return fmt.Appendf(nil, `{"Type":"Notification","Message":%q}`, fmt.Sprintf(escapedOrder, n, rand.Text()))
		})
	})
}

func benchmarkHistorySearch(b *testing.B, body func(n int) []byte) {
	ctx := b.Context()
	engine := core.EngineOf(openBench(b, storage.Options{}))
	c := engine.Client(core.Principal{Broker: true, Operator: true})
	check := func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	}
	_, _, err := c.Declare(ctx, "q", settings.QueueConfig{History: week})
	check(err)
	msgs := make([]core.Message, 1000)
	for i := range msgs {
		msgs[i].Body = body(i)
	}
	var hour inspect.Filter
	var got []core.Delivery
	for done := 0; done < *historyEntries; done += len(got) {
		if hour.From == 0 && done >= *historyEntries/2 {
			hour.From = engine.Now()
		}
		if hour.Until == 0 && done >= *historyEntries/2+*historyEntries/168 {
			hour.Until = engine.Now() + 1
		}
		_, err = c.Publish(ctx, "q", msgs, nil)
		check(err)
		got, err = c.Receive(ctx, "q", core.ReceiveOptions{Max: len(msgs)}, got[:0])
		check(err)
		settlements := make([]core.Settlement, len(got))
		for i := range got {
			settlements[i].Receipt = got[i].Receipt
		}
		_, err = c.Settle(ctx, "q", settlements, nil)
		check(err)
	}

	for name, filter := range map[string]inspect.Filter{
		"id":    {IDs: []string{got[len(got)-1].ID.String()}},
		"jms":   {IDs: []string{string(got[len(got)-1].ID.AppendJMS(nil))}},
		"hour":  hour,
		"text":  {Text: "order-4711"},
		"loose": {LooseText: "Jörg Müller"},
	} {
		b.Run(name, func(b *testing.B) {
			var matched, examined int
			var peak uint64
			var memory runtime.MemStats
			defer cputime.Measure(b)()
			for b.Loop() {
				o := core.SearchOptions{Filter: filter, History: true, Limit: 1000}
				for more := true; more; {
					page, err := c.Search(ctx, "q", o)
					if err != nil {
						b.Fatal(err)
					}
					matched += page.Matched
					examined += page.Examined
					o.After = page.Next
					more = page.More
					runtime.ReadMemStats(&memory)
					peak = max(peak, memory.HeapAlloc)
				}
			}
			b.ReportMetric(float64(matched)/float64(b.N), "matched/op")
			b.ReportMetric(float64(examined)/float64(b.N), "examined/op")
			b.ReportMetric(float64(peak>>20), "peak-heap-MiB")
		})
	}
}
