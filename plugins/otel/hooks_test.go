package otel

import (
	"errors"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/internal/testing/tier"
)

// probe is a tracer that calls a function when a publish ends, and panics on every delivery.
type probe func(error)

func (p probe) TracePublish(core.Principal, core.Target, *core.Message) func(error) { return p }

func (probe) TraceDelivery(core.Principal, string, *core.Delivery) { panic("faulty tracer") }

func TestPanickingTracerDoesNotAffectClients(t *testing.T) {
	client := openEngine(t, probe(func(error) { panic("faulty tracer") }))
	if got := roundTrip(t, client, messages(sampled, 2)); len(got) != 2 {
		t.Errorf("received %d messages, want 2", len(got))
	}
}

func TestAsynchronousPublishEndsAfterItsCommit(t *testing.T) {
	ended := make(chan error, 1)
	client := openEngine(t, probe(func(err error) { ended <- err }))
	must(t, client.PublishAsync("orders", messages(sampled, 1), nil))
	must(t, <-ended)
	// Only committed messages can be received, and this receive does not wait.
	if got, err := client.Receive(t.Context(), "orders", core.ReceiveOptions{Max: 1}, nil); len(got) != 1 {
		t.Errorf("received %d messages (error %v), want 1", len(got), err)
	}
}

// Publishing to a missing queue passes through the tracing code, but returns before the publish itself allocates.
//
// Under the race detector, sync.Pool drops items at random, so allocation counts vary.
func TestPublishDoesNotAllocateForTracingWhenDisabled(t *testing.T) {
	tier.NoRace(t)
	allocations := func(client *core.Client) float64 {
		lookup := testing.AllocsPerRun(100, func() { _, _ = client.Queue(t.Context(), "missing") })
		msgs := messages(sampled, 10)
		return testing.AllocsPerRun(100, func() {
			_, err := client.Publish(t.Context(), "missing", msgs, nil)
			if async := client.PublishAsync("missing", msgs, nil); !errors.Is(err, core.ErrNoQueue) || !errors.Is(async, core.ErrNoQueue) {
				t.Fatal(err, async)
			}
		}) - 2*lookup
	}
	if disabled, enabled := allocations(openEngine(t)), allocations(openEngine(t, probe(func(error) {}))); disabled > 0 || enabled <= 0 {
		t.Errorf("got %v allocations without a tracer and %v with one, want none and some", disabled, enabled)
	}
}
