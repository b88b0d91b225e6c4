package core_test

import (
	"crypto/rand"
	"flag"
	"runtime"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/inspect"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/storage"
)

var historyEntries = flag.Int("history.entries", 168_000, "entries of BenchmarkHistorySearch")

// BenchmarkHistorySearch finds the newest ID in a history of 200-byte messages, and a 168th of it, like an hour of a week.
func BenchmarkHistorySearch(b *testing.B) {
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
		msgs[i].Body = make([]byte, 200)
		rand.Read(msgs[i].Body)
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

	id := inspect.Filter{IDs: []string{got[len(got)-1].ID.String()}}
	for name, filter := range map[string]inspect.Filter{"id": id, "hour": hour} {
		b.Run(name, func(b *testing.B) {
			var matched, examined int
			var peak uint64
			var memory runtime.MemStats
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
