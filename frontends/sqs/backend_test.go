package sqs

import (
	"context"
	"testing"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/settings"
)

// stubMessages replaces the core's publish, receive and settle operations with fixed results. Tests use it to inject
// failures, and benchmarks use it to measure the frontend alone.
type stubMessages struct {
	publish    func() // called by Publish
	err        error  // returned by every method
	deliveries []core.Delivery
}

// install creates the named queue, connects the stub to s, and returns s. For unsigned requests, the server then calls
// the stub instead of the core to publish, receive and settle messages.
func (m *stubMessages) install(t testing.TB, s *server, queue string) *server {
	t.Helper()
	if _, _, err := s.anonymous.Declare(t.Context(), queue, settings.DefaultQueueConfig(settings.KindStandard)); err != nil {
		t.Fatal(err)
	}
	s.anonymous.messages = m
	return s
}

func (m *stubMessages) Publish(_ context.Context, _ string, msgs []core.Message, out []core.Published) ([]core.Published, error) {
	if m.publish != nil {
		m.publish()
	}
	for range msgs {
		out = append(out, core.Published{ID: core.MessageID{1, 2, 3, 4}, Seq: 1 << 40})
	}
	return out, m.err
}

func (m *stubMessages) PublishEach(ctx context.Context, name string, msgs []core.Message, out []core.Published, errs []error) ([]core.Published, []error, error) {
	out, err := m.Publish(ctx, name, msgs, out)
	return out, append(errs, make([]error, len(msgs))...), err
}

func (m *stubMessages) Receive(_ context.Context, _ string, o core.ReceiveOptions, out []core.Delivery) ([]core.Delivery, error) {
	return append(out, m.deliveries[:min(o.Max, len(m.deliveries))]...), m.err
}

func (m *stubMessages) Settle(_ context.Context, _ string, s []core.Settlement, errs []error) ([]error, error) {
	for range s {
		errs = append(errs, nil)
	}
	return errs, m.err
}
