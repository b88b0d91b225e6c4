package bridge

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// This file has the parts that the tests of the migration guides share.

const (
	loadInterval = 5 * time.Millisecond // between the messages of one producer
	stepMessages = 50                   // how many messages must flow in each step of a migration
)

// guideConfig returns the first YAML block under a heading of a page in docs. The replacements are pairs of an old and a
// new text, such as a host or the path of a password file. Each old text must occur.
func guideConfig(t *testing.T, page, heading string, replacements ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("..", "..", "docs", page))
	must(t, err)
	_, section, _ := strings.Cut(string(text), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, block, _ := strings.Cut(section, "```yaml\n")
	block, _, found := strings.Cut(block, "```")
	if !found {
		t.Fatalf("%s has no YAML block under the heading %q", page, heading)
	}
	for i := 0; i < len(replacements); i += 2 {
		if !strings.Contains(block, replacements[i]) {
			t.Fatalf("the YAML block of %s does not contain %q", page, replacements[i])
		}
	}
	return strings.NewReplacer(replacements...).Replace(block)
}

// passwordFile writes a password to a file and returns its path.
func passwordFile(t *testing.T, password string) string {
	path := filepath.Join(t.TempDir(), "password")
	must(t, os.WriteFile(path, []byte(password+"\n"), 0o600))
	return path
}

// keepRunning calls step in a goroutine, again and again, until stop is called or the test ends. The step's context ends
// then, and stop waits for the step. An error fails the test, unless it is that of the context.
func keepRunning(t *testing.T, name string, step func(ctx context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() {
		var err error
		for err == nil && ctx.Err() == nil {
			err = step(ctx)
		}
		if err != nil && !errors.Is(err, context.Canceled) {
			t.Errorf("%s: %v", name, err)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

// ledger numbers the messages of one queue or subscription, and records what becomes of them. It is safe for concurrent use.
type ledger struct {
	t *testing.T

	mu        sync.Mutex
	issued    int
	confirmed []int
	arrivals  []int            // in the order of arrival, including repeats
	sentBy    map[string]int   // confirmed messages by producer
	takenBy   map[string]int   // arrivals by consumer
	numbers   map[string][]int // of the arrivals, by consumer
	damaged   []string
}

func newLedger(t *testing.T) *ledger {
	return &ledger{t: t, sentBy: map[string]int{}, takenBy: map[string]int{}, numbers: map[string][]int{}}
}

// produce sends numbered messages continuously, until stop is called. The function send returns once a broker has
// confirmed message n.
func (l *ledger) produce(producer string, send func(n int) error) (stop func()) {
	return keepRunning(l.t, producer, func(context.Context) error {
		l.mu.Lock()
		n := l.issued
		l.issued++
		l.mu.Unlock()
		if err := send(n); err != nil {
			return fmt.Errorf("message %d: %w", n, err)
		}
		l.mu.Lock()
		l.confirmed = append(l.confirmed, n)
		l.sentBy[producer]++
		l.mu.Unlock()
		time.Sleep(loadInterval)
		return nil
	})
}

// record notes that a consumer has received message n. The texts got and want describe the message's content.
func (l *ledger) record(consumer string, n int, got, want string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.arrivals = append(l.arrivals, n)
	l.takenBy[consumer]++
	l.numbers[consumer] = append(l.numbers[consumer], n)
	if got != want {
		l.damaged = append(l.damaged, fmt.Sprintf("message %d at %s:\n got %s\nwant %s", n, consumer, got, want))
	}
}

// awaitTraffic waits until each of the named producers and consumers has handled another stepMessages messages.
func (l *ledger) awaitTraffic(clients ...string) {
	l.t.Helper()
	count := func(client string) int {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.sentBy[client] + l.takenBy[client]
	}
	goals := map[string]int{}
	for _, client := range clients {
		goals[client] = count(client) + stepMessages
	}
	await(l.t, "traffic", func() error {
		if l.t.Failed() { // a client may have ended
			l.t.FailNow()
		}
		for client, goal := range goals {
			if n := count(client); n < goal {
				return fmt.Errorf("%s has handled %d messages, want %d", client, n, goal)
			}
		}
		return nil
	})
}

// issuedSoFar returns the number that the next message will have.
func (l *ledger) issuedSoFar() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.issued
}

// awaitArrival waits until a consumer has received a message whose number is at least n.
func (l *ledger) awaitArrival(consumer string, n int) {
	l.t.Helper()
	await(l.t, fmt.Sprintf("message %d or a later one at %s", n, consumer), func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		if got := l.numbers[consumer]; len(got) == 0 || slices.Max(got) < n {
			return fmt.Errorf("it has received %v", got)
		}
		return nil
	})
}

// overlap returns how many messages both consumers have received.
func (l *ledger) overlap(a, b string) (both int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := range l.issued {
		if slices.Contains(l.numbers[a], n) && slices.Contains(l.numbers[b], n) {
			both++
		}
	}
	return both
}

// verify waits until every confirmed message has arrived. It fails the test if a message has changed, or if there are
// more than maxRepeats repeats. It returns the numbers in the order of their arrival. Stop the producers first.
func (l *ledger) verify(maxRepeats int) (arrivals []int) {
	l.t.Helper()
	const maxReports = 20
	arrived := map[int]bool{}
	await(l.t, "all messages", func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		arrivals = l.arrivals
		for _, n := range arrivals {
			arrived[n] = true
		}
		for _, n := range l.confirmed {
			if !arrived[n] {
				return fmt.Errorf("message %d is missing; %d of %d have arrived", n, len(arrived), len(l.confirmed))
			}
		}
		return nil
	})
	l.mu.Lock()
	defer l.mu.Unlock()
	repeats := len(arrivals) - len(arrived)
	l.t.Logf("sent %v, received %v, %d repeats", l.sentBy, l.takenBy, repeats)
	if repeats > maxRepeats {
		l.t.Errorf("got %d repeats, want at most %d", repeats, maxRepeats)
	}
	if n := len(l.damaged); n > 0 {
		l.t.Errorf("%d messages have changed, including:", n)
		for part := range slices.Chunk(l.damaged, n/maxReports+1) { // from every step of the migration
			l.t.Log(part[0])
		}
	}
	return arrivals
}
