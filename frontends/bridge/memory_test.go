package bridge_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/leasemq/broker/core/budget"
	"github.com/leasemq/broker/frontends/bridge"
)

// After an outage, the flows of all queues fill their windows at once. Even one message of each would not fit.
func TestBacklogsOfManyQueuesCrossWithinTheMemoryLimit(t *testing.T) {
	const queues, messages, size, capacity = 60, 3, 100 << 10, 4 << 20
	source := newSite(t, "source")
	target := newSite(t, "target")
	pool := budget.NewPool(capacity, slog.New(slog.DiscardHandler))
	source.host.Memory = pool
	backlog := slices.Repeat([]string{strings.Repeat("x", size)}, messages)
	for i := range queues {
		name := fmt.Sprint("q", i)
		source.declare(name)
		target.declare(name)
		source.send(name, texts(backlog...)...)
	}
	target.accepting.Store(new(func() {
		if used := pool.Stats().Used; used > capacity && !t.Failed() {
			t.Errorf("the bridge holds %d bytes, want at most %d", used, capacity)
		}
	}))

	source.connect(target.remote("amqp", bridge.Link{Direction: "out", Queue: "*"}))
	source.awaitCounts(bridge.Counts{Forwarded: queues * messages})
	for i := range queues {
		target.holds(fmt.Sprint("q", i), messages)
	}
	lastError := source.links()[0].LastError
	onlySlow := strings.HasSuffix(lastError, "has not confirmed a message for at least 10s") // depends on the machine
	if lastError != "" && !onlySlow {
		t.Errorf("the link had an error: %s", lastError)
	}
}
