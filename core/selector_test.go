package core_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/selector"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/internal/testing/tier"
	"github.com/leasemq/broker/storage"
)

func parse(t testing.TB, text string) *selector.Selector {
	t.Helper()
	s, err := selector.Parse(text)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// countingStore is a Store that counts reads.
type countingStore struct {
	core.Store
	walked, read, records atomic.Int64
}

func (s *countingStore) Records(prefix, after string, visit func(name string, value []byte) bool) error {
	return s.Store.Records(prefix, after, func(name string, value []byte) bool {
		s.records.Add(1)
		return visit(name, value)
	})
}

func (s *countingStore) SeekRecords(prefix, from string, visit func(name string, value []byte) (string, bool)) error {
	return s.Store.SeekRecords(prefix, from, func(name string, value []byte) (string, bool) {
		s.records.Add(1)
		return visit(name, value)
	})
}

func (s *countingStore) Messages(q core.QID, lane core.Place, from, to core.Seq, visit func(core.Seq, []byte) bool) error {
	return s.Store.Messages(q, lane, from, to, func(seq core.Seq, rec []byte) bool {
		s.walked.Add(1)
		return visit(seq, rec)
	})
}

func (s *countingStore) Message(r core.Ref) ([]byte, error) {
	s.read.Add(1)
	return s.Store.Message(r)
}

// colored returns n messages with the given color attribute.
func colored(n int, color string) []core.Message {
	msgs := make([]core.Message, n)
	for i := range msgs {
		msgs[i] = core.Message{
			Body:       fmt.Appendf(nil, "%s%d", color, i),
			Attributes: []core.Attribute{{Name: "color", Value: []byte(color)}},
		}
	}
	return msgs
}

func sendAll(t testing.TB, c *core.Client, queue string, msgs ...core.Message) {
	t.Helper()
	for batch := range slices.Chunk(msgs, 500) {
		if _, err := c.Publish(t.Context(), queue, batch, nil); err != nil {
			t.Fatal(err)
		}
	}
}

// openCounted opens a node with a countingStore and a queue named "q".
func openCounted(t *testing.T) (*node, *countingStore) {
	t.Helper()
	s := new(countingStore)
	n := &node{t: t, fs: vfs.NewMem(), tune: func(o *core.Options) { s.Store, o.Store = o.Store, s }}
	n.open()
	t.Cleanup(n.close)
	if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	return n, s
}

func receiveOne(t testing.TB, c *core.Client, o core.ReceiveOptions) string {
	t.Helper()
	o.Max, o.Visibility = 1, time.Hour
	got, err := c.Receive(t.Context(), "q", o, nil)
	if err != nil {
		t.Fatal(err)
	}
	if len(got) == 0 {
		return ""
	}
	return string(got[0].Body)
}

// A queue has a large backlog of messages that do not match a selector. Repeated receives with that selector must scan
// the backlog only once in total.
func TestSelectorScansBacklogOnce(t *testing.T) {
	const backlog = 20_000
	n, s := openCounted(t)
	sendAll(t, n.client, "q", colored(backlog, "red")...)
	sendAll(t, n.client, "q", colored(10, "blue")...)
	blue := core.ReceiveOptions{Selector: parse(t, "color = 'blue'")}
	for i := range 10 {
		if got, want := receiveOne(t, n.client, blue), fmt.Sprint("blue", i); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	sendAll(t, n.client, "q", colored(5, "red")...)
	sendAll(t, n.client, "q", colored(1, "blue")...)
	if got := receiveOne(t, n.client, blue); got != "blue0" {
		t.Fatalf("received %q, want the newly sent message", got)
	}
	if got := receiveOne(t, n.client, blue); got != "" {
		t.Fatalf("got %q, want none", got)
	}
	// Receives without a selector still start at the head of the queue.
	for i := range 100 {
		if got, want := receiveOne(t, n.client, core.ReceiveOptions{}), fmt.Sprint("red", i); got != want {
			t.Fatalf("got %q, want %q", got, want)
		}
	}
	// The selector must have scanned the backlog only once. Allow 5000 more reads, because the receives without a
	// selector also load messages from storage in advance.
	if walked := s.walked.Load(); walked > backlog+5000 {
		t.Errorf("scanned %d messages in a backlog of %d, want at most %d", walked, backlog, backlog+5000)
	}
	if read := s.read.Load(); read > 20 {
		t.Errorf("%d messages were read one by one, want at most 20", read)
	}
}

// A waiting receive with a selector must be woken only by a matching message. The test counts wake-ups with the
// ReceiveOptions.Alive callback, which runs each time the receive is woken.
func TestSelectorWakesOnlyForMatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem()}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		woken := 0
		got := make(chan string, 1)
		go func() {
			got <- receiveOne(t, n.client, core.ReceiveOptions{
				Selector: parse(t, "color = 'blue'"), Wait: time.Hour,
				Alive: func() bool { woken++; return true },
			})
		}()
		synctest.Wait()
		sendAll(t, n.client, "q", colored(1000, "red")...)
		d, err := n.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 10, Visibility: time.Second}, nil)
		if err != nil || len(d) != 10 {
			t.Fatalf("received %d messages (error %v), want 10", len(d), err)
		}
		time.Sleep(time.Minute) // the leases expire
		if woken != 0 || len(got) != 0 {
			t.Errorf("got %d wake-ups and %d deliveries without a matching message, want none", woken, len(got))
		}
		sendAll(t, n.client, "q", colored(1, "blue")...)
		if body := <-got; body != "blue0" || woken != 1 {
			t.Errorf("got %q after %d wake-ups, want blue0 after 1", body, woken)
		}
	})
}

// A queue limits the number of distinct selectors that have waiting receives.
func TestSelectorsInUseAreBounded(t *testing.T) {
	tier.Integration(t)
	tier.NoRace(t)
	synctest.Test(t, func(t *testing.T) {
		n := &node{t: t, fs: vfs.NewMem()}
		n.open()
		defer n.close()
		if _, _, err := n.client.Declare(t.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		receive := func(i int, wait time.Duration) error {
			o := core.ReceiveOptions{Max: 1, Wait: wait, Visibility: time.Hour, Selector: parse(t, fmt.Sprint("n = ", i))}
			got, err := n.client.Receive(ctx, "q", o, nil)
			if err == nil && len(got) == 1 && string(got[0].Body) != fmt.Sprint(i) {
				t.Errorf("selector %d received non-matching message %s", i, got[0].Body)
			}
			return err
		}
		// A queue tracks only a limited number of selectors. At that limit, it makes room by evicting selectors that no
		// waiting receive is using.
		for i := range 3000 {
			if err := receive(i, 0); err != nil {
				t.Fatal(err)
			}
		}
		ended := make(chan error, 1024)
		for i := range cap(ended) {
			go func() { ended <- receive(i, time.Hour) }()
		}
		synctest.Wait()
		if err := receive(5000, 0); !errors.Is(err, core.ErrOverLimit) {
			t.Errorf("selector over the limit: %v, want ErrOverLimit", err)
		}
		if err := receive(7, 0); err != nil {
			t.Errorf("receive with a selector that is already in use failed: %v", err)
		}
		for i := range 100 {
			sendAll(t, n.client, "q", core.Message{Body: fmt.Append(nil, i), Attributes: []core.Attribute{{Name: "n", Type: "Number", Value: fmt.Append(nil, i)}}})
		}
		for range 100 {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}
		cancel()
		synctest.Wait()
		if err := core.Audit(n.engine); err != nil {
			t.Error(err)
		}
		// The queue must free the state of a selector that has not been used for a while.
		time.Sleep(10 * time.Minute)
		if got := core.SelectorCursors(n.engine); got != 0 {
			t.Errorf("%d idle selectors remain in memory, want 0", got)
		}
	})
}

func TestSelectorsSeeHeaders(t *testing.T) {
	n, _ := openCounted(t)
	attribute := func(name, typ, value string) core.Attribute {
		return core.Attribute{Name: name, Type: typ, Value: []byte(value)}
	}
	id := core.NewMessageID()
	sendAll(t, n.client, "q", core.Message{
		ID: id, Body: []byte("m"), Priority: 7, Group: "g1", ContentType: "text/plain",
		Attributes: []core.Attribute{
			attribute("n", "Number.int", "12"), attribute("s", "String", "12"), attribute("b", "Binary", "12"),
			attribute("type", "", "order"), attribute("correlation-id", "", "c1"), attribute("persistent", "", "false"),
			attribute("twice", "", "first"), attribute("twice", "", "second"),
			{Kind: core.AttributeSystem, Name: "hidden", Value: []byte("x")},
			{Kind: core.AttributeProperty, Name: "shown", Value: []byte("x")},
		},
	})
	for text, want := range map[string]bool{
		"JMSPriority = 7 AND priority = 7":                       true,
		"JMSTimestamp > 1000000000000":                           true,
		"JMSMessageID = '" + id.String() + "'":                   true,
		"JMSXGroupID = 'g1'":                                     true,
		"JMSType = 'order' AND JMSCorrelationID = 'c1'":          true,
		"JMSDeliveryMode = 'NON_PERSISTENT'":                     true,
		"\"content-type\" LIKE 'text/%'":                         true,
		"hyphenated_props:correlation-id = 'c1'":                 true,
		"n = 12 AND s = 12 AND s = '12' AND n BETWEEN 11 AND 13": true,
		"s LIKE '1_'":         true,
		"n LIKE '1_'":         false, // LIKE does not match numbers
		"b IS NULL":           true,
		"hidden IS NOT NULL":  false,
		"shown = 'x'":         true,
		"twice = 'first'":     true,
		"missing IS NOT NULL": false,
	} {
		got, err := n.client.Receive(t.Context(), "q", core.ReceiveOptions{Max: 1, Visibility: core.Immediately, Selector: parse(t, text)}, nil)
		if err != nil || (len(got) == 1) != want {
			t.Errorf("selector %s matched the wrong number of messages: %d (error %v)", text, len(got), err)
		}
	}
}

// Several receives are waiting, each with a different selector. A new message must wake the receive whose selector
// matches it. The test covers both equality ("color = 'red'") and other conditions, such as LIKE.
func TestMessageWakesMatchingSelector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := openCounted(t)
		ctx, cancel := context.WithCancel(t.Context())
		got := make(chan string, 10)
		for _, text := range []string{
			"color = 'red'", "color = 'blue' AND JMSPriority > 5", "color = 'blue' AND JMSPriority < 5", "shape = 'round'",
			"color LIKE 'gr%'", "'7' = color",
		} {
			sel := parse(t, text)
			go func() {
				d, err := n.client.Receive(ctx, "q", core.ReceiveOptions{Max: 10, Wait: time.Hour, Selector: sel}, nil)
				for i := range d {
					got <- fmt.Sprintf("%s by %s", d[i].Body, text)
				}
				if err != nil && !errors.Is(err, context.Canceled) {
					t.Error(err)
				}
			}()
		}
		synctest.Wait()
		for _, c := range []struct{ color, kind, want string }{
			{"blue", "", "blue0 by color = 'blue' AND JMSPriority < 5"},
			{"green", "", "green0 by color LIKE 'gr%'"},
			{"7.0", "Number", "7.00 by '7' = color"},
			{"black", "", ""},
			{"red", "", "red0 by color = 'red'"},
		} {
			m := colored(1, c.color)
			m[0].Attributes[0].Type = c.kind
			sendAll(t, n.client, "q", m...)
			synctest.Wait()
			select {
			case g := <-got:
				if g != c.want {
					t.Errorf("after sending a message with color %s: got delivery %q, want %q", c.color, g, c.want)
				}
			default:
				if c.want != "" {
					t.Errorf("color %s: nothing was delivered, want %q", c.color, c.want)
				}
			}
		}
		cancel()
		synctest.Wait()
	})
}

// BenchmarkManySelectors publishes to a queue with 500 waiting receives whose selectors never match.
func BenchmarkManySelectors(b *testing.B) {
	c := openBench(b, storage.Options{Memory: true})
	if _, _, err := c.Declare(b.Context(), "q", settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		b.Fatal(err)
	}
	ctx, cancel := context.WithCancel(b.Context())
	var waiting sync.WaitGroup
	for i := range 500 {
		sel := parse(b, fmt.Sprintf("color = 'c%d'", i))
		waiting.Go(func() {
			if _, err := c.Receive(ctx, "q", core.ReceiveOptions{Max: 1, Wait: time.Hour, Selector: sel}, nil); !errors.Is(err, context.Canceled) {
				b.Error(err)
			}
		})
	}
	for {
		if st, err := c.Stats(b.Context(), "q"); err != nil || st.Waiters == 500 {
			break
		}
		time.Sleep(time.Millisecond)
	}
	msgs := colored(100, "red")
	b.ResetTimer()
	for range b.N {
		if _, err := c.Publish(b.Context(), "q", msgs, nil); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.N)*100/b.Elapsed().Seconds(), "msgs/s")
	cancel()
	waiting.Wait()
}

// BenchmarkSelectiveReceive compares receives with and without a selector. The selector has to skip 100,000 messages
// that do not match.
func BenchmarkSelectiveReceive(b *testing.B) {
	for name, text := range map[string]string{"selective": "color = 'blue'", "plain": ""} {
		b.Run(name, func(b *testing.B) {
			c := openBench(b, storage.Options{Memory: true})
			cfg := settings.DefaultQueueConfig(settings.KindStandard)
			if _, _, err := c.Declare(b.Context(), "q", cfg); err != nil {
				b.Fatal(err)
			}
			sendAll(b, c, "q", colored(100_000, "red")...)
			o := core.ReceiveOptions{Max: 1, Visibility: time.Hour, Selector: parse(b, text)}
			blue := colored(1, "blue")
			b.ReportAllocs()
			b.ResetTimer()
			for range b.N {
				if _, err := c.Publish(b.Context(), "q", blue, nil); err != nil {
					b.Fatal(err)
				}
				got, err := c.Receive(b.Context(), "q", o, nil)
				if err != nil || len(got) != 1 {
					b.Fatalf("received %d messages (error %v), want 1", len(got), err)
				}
				if _, err := c.Settle(b.Context(), "q", []core.Settlement{{Receipt: got[0].Receipt}}, nil); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

// BenchmarkSendDuringSelectorScan reports the maximum send latency while a new selector scans a queue. The scan tests
// the first message of each of 100,000 groups, and none of them match.
func BenchmarkSendDuringSelectorScan(b *testing.B) {
	c := openBench(b, storage.Options{Memory: true})
	if _, _, err := c.Declare(b.Context(), "q", settings.DefaultQueueConfig(settings.KindFIFO)); err != nil {
		b.Fatal(err)
	}
	msgs := colored(100_000, "red")
	for i := range msgs {
		msgs[i].Group, msgs[i].DedupID = fmt.Sprint(i), fmt.Sprint(i)
	}
	sendAll(b, c, "q", msgs...)
	longest := time.Duration(0)
	b.ResetTimer()
	for i := range b.N {
		o := core.ReceiveOptions{Max: 1, Visibility: core.Immediately, Selector: parse(b, fmt.Sprintf("color = 'blue%d'", i))}
		ended := make(chan error)
		go func() {
			got, err := c.Receive(b.Context(), "q", o, nil)
			if len(got) > 0 {
				err = fmt.Errorf("received %q", got[0].Body)
			}
			ended <- err
		}()
		for n := 0; ; n++ {
			began := time.Now()
			m := core.Message{Body: []byte("more"), Group: "0", DedupID: fmt.Sprint("more", i, n)}
			if _, err := c.Publish(b.Context(), "q", []core.Message{m}, nil); err != nil {
				b.Fatal(err)
			}
			longest = max(longest, time.Since(began))
			select {
			case err := <-ended:
				if err != nil {
					b.Fatal(err)
				}
			default:
				continue
			}
			break
		}
	}
	b.ReportMetric(float64(longest.Microseconds()), "longest-us")
}
