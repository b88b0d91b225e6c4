package stomp

import (
	"fmt"
	"io"
	"net"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
	"github.com/leasemq/broker/frontends/stomp/frame"
	"github.com/leasemq/broker/internal/testing/tier"
)

// eventually polls ok for up to a minute and reports whether it returned true.
func eventually(ok func() bool) bool {
	for deadline := time.Now().Add(time.Minute); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// goroutineStacks returns the stack of each goroutine. It omits the idle workers that package push keeps for reuse,
// because their number depends on scheduling.
func goroutineStacks() []string {
	idleWorker := regexp.MustCompile(`\(\*Cond\)\.Wait.*\n.*\n.*\(\*workerPool\)\.work`)
	b := make([]byte, 4<<20)
	return slices.DeleteFunc(strings.Split(string(b[:runtime.Stack(b, true)]), "\n\n"), idleWorker.MatchString)
}

// Repeated SUBSCRIBE and UNSUBSCRIBE must not leak goroutines or leave receivers waiting on the queue.
func TestUnsubscribeLeavesNoWaiters(t *testing.T) {
	address, client := listenAndServe(t)
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	before := len(goroutineStacks())
	for i := range 500 {
		id := strconv.Itoa(i)
		if err := p.do(&frame.Frame{Command: frame.Subscribe, Headers: headers("id", id, "destination", "/queue/idle")}); err != nil {
			t.Fatal(err)
		}
		if err := p.do(&frame.Frame{Command: frame.Unsubscribe, Headers: headers("id", id)}); err != nil {
			t.Fatal(err)
		}
	}
	if !eventually(func() bool {
		st, err := client.Stats(t.Context(), "idle")
		return err == nil && st.Waiters == 0 && len(goroutineStacks()) < before+20
	}) {
		st, err := client.Stats(t.Context(), "idle")
		stacks := goroutineStacks()
		t.Errorf("leak after unsubscribing: %d queue waiters (error %v) and %d goroutines, compared with %d at the start:\n%s",
			st.Waiters, err, len(stacks), before, strings.Join(stacks, "\n\n"))
	}
}

// Hundreds of subscriptions consume one queue, each with a different selector. Every subscription must receive its
// matching message once. Exceeding the limit on distinct selectors per queue must produce an ERROR.
func TestHundredsOfSelectors(t *testing.T) {
	tier.NoRace(t)
	address, _ := listenAndServe(t)
	const each = 400
	p, err := dialPeer(address)
	if err != nil {
		t.Fatal(err)
	}
	defer p.HangUp()
	for i := range each {
		subscribe := headers("id", strconv.Itoa(i), "destination", "/queue/q", "selector", fmt.Sprintf("n = %d OR m > %d", i, i+1000))
		if err := p.write(&frame.Frame{Command: frame.Subscribe, Headers: subscribe}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range each {
		if err := p.write(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/queue/q", "n", strconv.Itoa(i)), Body: []byte(strconv.Itoa(i))}); err != nil {
			t.Fatal(err)
		}
	}
	seen := make(map[string]bool)
	for range each {
		m, err := p.read()
		if err != nil {
			t.Fatal(err)
		}
		if body := string(m.Body); body != m.Get("subscription") || seen[body] {
			t.Errorf("message %s went to subscription %s (duplicate: %v), want one delivery to the subscription with the same number",
				body, m.Get("subscription"), seen[body])
		}
		seen[string(m.Body)] = true
	}
	for i := 0; ; i++ {
		more, err := dialPeer(address)
		if err != nil {
			t.Fatal(err)
		}
		defer more.HangUp()
		for n := range each {
			subscribe := headers("id", strconv.Itoa(n), "destination", "/queue/q", "selector", fmt.Sprintf("x = %d", each*i+n), "receipt", "r")
			if err = more.write(&frame.Frame{Command: frame.Subscribe, Headers: subscribe}); err == nil {
				_, err = more.read()
			}
			if err != nil {
				break
			}
		}
		if err == nil && i < 5 {
			// The ERROR for too many selectors can arrive after the subscription's RECEIPT, because the broker checks
			// the limit only when delivery starts. Keep subscribing until the ERROR arrives.
			continue
		}
		if err == nil || !strings.Contains(err.Error(), "Too many selectors") {
			t.Errorf("subscribing with over 1,024 selectors returned %v, want a 'Too many selectors' error", err)
		}
		return
	}
}

// Consumers reject every message, using individual or cumulative NACKs. Each message must be dead-lettered exactly
// once.
func TestRejectionStorm(t *testing.T) {
	address, client := listenAndServe(t)
	cfg := settings.DefaultQueueConfig(settings.KindStandard)
	if _, _, err := client.Declare(t.Context(), "dead", cfg); err != nil {
		t.Fatal(err)
	}
	cfg.Redelivery = settings.Redelivery{DeadLetterQueue: "dead", MaxReceives: 3}
	if _, _, err := client.Declare(t.Context(), "q", cfg); err != nil {
		t.Fatal(err)
	}
	const count = 500
	var msgs []core.Message
	for i := range count {
		msgs = append(msgs, core.Message{Body: []byte(strconv.Itoa(i)), Group: []string{"", "a", "b"}[i%3]})
	}
	for i := 0; i < count; i += 100 {
		if _, err := client.Publish(t.Context(), "q", msgs[i:i+100], nil); err != nil {
			t.Fatal(err)
		}
	}
	var all sync.WaitGroup
	var peers []*peer
	for i, mode := range []string{"client", "client-individual", "client", "client-individual"} {
		p, err := subscribeTo(address, "id", "s", "destination", "/queue/q", "ack", mode, "prefetch-count", strconv.Itoa(1+10*i))
		if err != nil {
			t.Fatal(err)
		}
		peers = append(peers, p)
		all.Go(func() {
			for n := 0; ; n++ {
				m, err := p.read()
				if err != nil {
					return
				}
				if err := p.write(&frame.Frame{Command: frame.Nack, Headers: headers("id", m.Get("ack"))}); err != nil {
					return
				}
			}
		})
	}
	if !eventually(func() bool {
		st, err := client.Stats(t.Context(), "dead")
		return err == nil && st.Messages == count
	}) {
		st, err := client.Stats(t.Context(), "dead")
		t.Errorf("the dead-letter queue has %d messages (error: %v), want %d", st.Messages, err, count)
	}
	for _, p := range peers {
		p.HangUp()
	}
	all.Wait()
	if st, err := client.Stats(t.Context(), "q"); err != nil || st.Messages != 0 {
		t.Errorf("source queue stats = %+v, error %v; want an empty queue", st, err)
	}
}

// Open transactions share one memory budget across connections, and free their share when they end.
func TestTransactionMemoryIsBounded(t *testing.T) {
	const limit = 1 << 20
	address, client := listenAndServe(t, func(p *Plugin) { p.config.maxTxMemory = limit })
	body := make([]byte, 100<<10)
	send := func(p *peer) error {
		return p.do(&frame.Frame{Command: frame.Send, Headers: headers("destination", "/queue/q", "transaction", "t"), Body: body})
	}
	begin := func() *peer {
		p, err := dialPeer(address)
		if err == nil {
			err = p.do(&frame.Frame{Command: frame.Begin, Headers: headers("transaction", "t")})
		}
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	fill := func() (peers []*peer) {
		for {
			p := begin()
			peers = append(peers, p)
			if err := send(p); err != nil {
				if !strings.Contains(err.Error(), "Too many transactions") {
					t.Fatal(err)
				}
				return peers
			}
		}
	}
	peers := fill()
	// One user may use 3/4 of the memory limit. That is enough for 7 messages, so the 8th connection's SEND must fail.
	if len(peers) != 8 {
		t.Errorf("the memory limit was reached on connection number %d, want number 8", len(peers))
	}
	// Ending a transaction by COMMIT, ABORT or disconnecting frees enough memory for a new transaction.
	for i, command := range []string{frame.Commit, frame.Abort} {
		if err := peers[i].do(&frame.Frame{Command: command, Headers: headers("transaction", "t")}); err != nil {
			t.Fatal(err)
		}
		// Poll, because the broker may send the RECEIPT for COMMIT or ABORT before it frees the transaction's memory.
		if !eventually(func() bool {
			p := begin()
			err := send(p)
			if err != nil {
				p.HangUp()
			}
			return err == nil
		}) {
			t.Errorf("%s did not free the transaction's memory", command)
		}
	}
	peers[2].HangUp()
	if !eventually(func() bool {
		p := begin()
		defer p.HangUp()
		return send(p) == nil
	}) {
		t.Error("disconnecting did not free the transaction's memory")
	}
	if st, err := client.Stats(t.Context(), "q"); err != nil || st.Messages != 1 {
		t.Errorf("queue stats = %+v, error %v; want only the committed message", st, err)
	}
	for _, p := range peers {
		p.HangUp()
	}
}

// A SEND that lists several destinations makes one copy of the message per destination. The size limit applies to all
// copies together.
func TestCompositeSendSizeIsBounded(t *testing.T) {
	address, client := listenAndServe(t)
	var many []string
	for i := range 64 {
		many = append(many, fmt.Sprintf("/queue/q%d", i))
	}
	for size, want := range map[int]string{1000: "", 3 << 20: "Message is too large"} {
		p, err := dialPeer(address)
		if err != nil {
			t.Fatal(err)
		}
		defer p.HangUp()
		err = p.do(&frame.Frame{Command: frame.Send, Headers: headers("destination", strings.Join(many, ",")), Body: make([]byte, size)})
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("sending %d bytes to 64 queues: got error %v, want %q", size, err, want)
		}
	}
	if st, err := client.Stats(t.Context(), "q63"); err != nil || st.Messages != 1 {
		t.Errorf("queue stats = %+v, error %v; want one message", st, err)
	}
}

// A client that stops reading does not block other consumers. They receive every message that is not already
// leased to the slow client.
func TestSlowReaderDoesNotBlockOthers(t *testing.T) {
	address, client := listenAndServe(t)
	slow, err := subscribeTo(address, "id", "s", "destination", "/queue/q", "ack", "auto")
	if err != nil {
		t.Fatal(err)
	}
	defer slow.HangUp()
	if err := slow.conn.(*net.TCPConn).SetReadBuffer(4 << 10); err != nil {
		t.Fatal(err)
	}
	fast, err := subscribeTo(address, "id", "f", "destination", "/queue/q", "ack", "auto")
	if err != nil {
		t.Fatal(err)
	}
	defer fast.HangUp()
	const count, size = 2000, 10_000
	go func() { _, _ = io.Copy(io.Discard, fast.conn) }()
	for i := 0; i < count; i += 50 {
		msgs := make([]core.Message, 50)
		for j := range msgs {
			msgs[j] = core.Message{Body: make([]byte, size), Group: strconv.Itoa(i + j)}
		}
		if _, err := client.Publish(t.Context(), "q", msgs, nil); err != nil {
			t.Fatal(err)
		}
	}
	// The slow client uses ack:auto, so its messages are deleted as soon as they are written to its socket, whether or
	// not it reads them. The only messages left in the queue should be those leased to the slow client but not yet
	// written.
	if !eventually(func() bool {
		st, err := client.Stats(t.Context(), "q")
		return err == nil && st.Messages < count/2 && st.Messages == int64(st.InFlight)
	}) {
		st, err := client.Stats(t.Context(), "q")
		t.Errorf("queue stats = %+v, error %v; want only messages in flight to the slow client", st, err)
	}
}
