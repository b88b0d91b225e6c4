package limits

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasemq/broker/e2e/harness"
)

// BenchmarkSearch searches a million messages of 1 KiB for text in the last one, through the REST API. Its targets are:
//   - at least 200,000 messages per CPU second of the broker
//   - less than 32 MiB of added resident memory
//   - a p99 latency of sends to another queue that is at most twice that without a search
//
// It needs 1.5 GB of disk space. Use an idle machine:
//
//	go test -run '^$' -bench Search -benchtime 1x ./e2e/limits
func BenchmarkSearch(b *testing.B) {
	const messages = 1_000_000
	n, call := startWithBacklog(b, messages)
	cpu := func() time.Duration {
		d, err := harness.ProcessCPU(n.PID())
		must(b, err)
		return d
	}
	for before := time.Duration(0); cpu()-before > 20*time.Millisecond; time.Sleep(2 * time.Second) {
		before = cpu() // wait for compactions to end
	}
	rss := func() int64 {
		usage, err := harness.ProcessMemory(n.PID())
		must(b, err)
		return usage.RSS
	}
	before, peak := rss(), int64(0)
	search := func() {
		var page struct {
			Messages []struct{}
			Examined int
			Next     string
		}
		found, examined := 0, 0
		for after := ""; examined == 0 || after != ""; after, page.Next = page.Next, "" {
			page.Examined = 0
			must(b, call("GET", "queues/big/messages?text=order-0999999&after="+after, nil, &page))
			found, examined, peak = found+len(page.Messages), examined+page.Examined, max(peak, rss())
		}
		if found != 1 || examined != messages {
			b.Fatalf("found %d of %d messages", found, examined)
		}
	}
	// sendsDuring returns the latencies of sends to the other queue while f runs.
	sendsDuring := func(f func()) (latencies []time.Duration) {
		ctx, stop := context.WithCancel(b.Context())
		defer stop()
		done := make(chan error, 1)
		go func() {
			var err error
			for ; ctx.Err() == nil && err == nil; time.Sleep(time.Millisecond) {
				began := time.Now()
				err = call("POST", "queues/other/messages", []byte(`{"messages":[{"body":"x"}]}`), new(any))
				latencies = append(latencies, time.Since(began))
			}
			done <- err
		}()
		f()
		stop()
		must(b, <-done)
		return latencies
	}
	began := cpu()
	search()
	perCPU, added := messages/(cpu()-began).Seconds(), float64(peak-before)/(1<<20)
	var quiet, busy []time.Duration
	for b.Loop() {
		for range 3 {
			quiet = append(quiet, sendsDuring(func() { time.Sleep(2 * time.Second) })...)
			busy = append(busy, sendsDuring(search)...)
		}
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(perCPU, "messages/cpu-s")
	b.ReportMetric(added, "added-MiB")
	b.ReportMetric(p99(quiet), "quiet-p99-ms")
	b.ReportMetric(p99(busy), "search-p99-ms")
	b.ReportMetric(p99(busy)/p99(quiet), "ratio")
}

// startWithBacklog starts a broker with an empty queue "other", and a queue "big" whose messages have 1 KiB each. It also
// returns a function that calls the broker's REST API.
func startWithBacklog(b *testing.B, messages int) (n *harness.Node, call func(method, path string, body []byte, out any) error) {
	const perRequest = 1000
	ports := filepath.Join(b.TempDir(), "ports.json")
	n = harness.SpawnCommand(b, []string{
		os.Getenv(harness.BrokerVariable), "--data", b.TempDir(), "--frontends", "sqs", "--sqs-listen", "127.0.0.1:0",
		"--admin-listen", "127.0.0.1:0", "--log-level", "warn", "--ports-file", ports,
	})
	b.Cleanup(n.Kill)
	n.AwaitListeners(ports)
	call = func(method, path string, body []byte, out any) error {
		req, _ := http.NewRequestWithContext(b.Context(), method, "http://"+n.Admin+"/api/v1/"+path, bytes.NewReader(body))
		req.Header.Set("Content-Type", "application/json")
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			return err
		}
		defer res.Body.Close()
		text, err := io.ReadAll(res.Body)
		if err != nil || res.StatusCode >= 300 {
			return fmt.Errorf("%s: %s %s (%w)", path, res.Status, text, err)
		}
		return json.Unmarshal(text, out)
	}
	must(b, call("POST", "queues", []byte(`{"name":"big"}`), new(any)))
	must(b, call("POST", "queues", []byte(`{"name":"other"}`), new(any)))
	r := rand.New(rand.NewPCG(1, 2))
	text := strings.NewReplacer(`"`, "q", `\`, "b").Replace(harness.RandomText(r, 16<<20))
	for first := 0; first < messages; first += perRequest {
		var lines []byte
		for i := first; i < first+perRequest; i++ {
			lines = fmt.Appendf(lines, `{"body":"%s order-%07d"}`+"\n", text[r.IntN(len(text)-1010):][:1010], i)
		}
		must(b, call("POST", "queues/big/import", lines, new(any)))
	}
	return n, call
}
