package otel

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/zeebo/xxh3"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/propagation"
	semconv "go.opentelemetry.io/otel/semconv/v1.45.0"
	"go.opentelemetry.io/otel/trace"

	"github.com/leasemq/broker/core"
	"github.com/leasemq/broker/core/match"
	"github.com/leasemq/broker/core/message"
	"github.com/leasemq/broker/internal/printable"
)

// Limits on the client-supplied text that a queued span holds.
const (
	maxTextBytes       = 512
	maxTraceStateBytes = 1024 // W3C Trace Context requires support for at least 512
)

// TracePublish implements [core.Tracer].
func (p *Plugin) TracePublish(by core.Principal, to core.Target, m *core.Message) func(error) {
	parent, state := m.TraceContext()
	span := p.start("send", trace.SpanKindProducer, m.ID, parent, state)
	if !span.IsRecording() {
		return nil
	}
	describe(span, "send", cmp.Or(to.Queue, match.HideToken(to.Topic)), &by, m.ID, len(m.Body))
	user := by.Name
	return func(err error) {
		if err != nil {
			span.SetAttributes(semconv.ErrorTypeKey.String(errorType(err)))
			span.SetStatus(codes.Error, text(err.Error()))
		}
		p.spans.end(span, user)
	}
}

// TraceDelivery implements [core.Tracer].
func (p *Plugin) TraceDelivery(to core.Principal, queue string, d *core.Delivery) {
	parent, state := d.TraceContext()
	span := p.start("receive", trace.SpanKindConsumer, d.ID, parent, state)
	if !span.IsRecording() {
		return
	}
	describe(span, "receive", cmp.Or(queue, match.HideToken(string(d.Topic))), &to, d.ID, len(d.Body))
	deliveries := int64(d.PriorReceives) + int64(d.State.Receives)
	span.SetAttributes(attribute.Int64("messaging.leasemq.delivery.count", deliveries))
	p.spans.end(span, to.Name)
}

// start starts a span in the producer's trace, or in the message's own trace if the traceparent is missing or invalid.
func (p *Plugin) start(operation string, kind trace.SpanKind, id core.MessageID, parent, state []byte) trace.Span {
	ctx := context.Background()
	if len(state) > maxTraceStateBytes {
		state = nil
	}
	if len(parent) > 0 && len(parent) <= maxTextBytes {
		ctx = propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{
			message.AttributeTraceParent: string(parent), message.AttributeTraceState: string(state),
		})
	}
	producer := trace.SpanContextFromContext(ctx)
	if !producer.IsValid() {
		ctx = context.WithValue(ctx, messageIDKey{}, id)
	}
	_, span := p.tracer.Start(ctx, operation, trace.WithSpanKind(kind))
	if producer.IsValid() && span.IsRecording() {
		// The messaging conventions require a link to the message's creation context, even if it is also the parent.
		span.AddLink(trace.Link{SpanContext: producer})
	}
	return span
}

// describe sets the name and attributes of a span. The destination is empty for a temporary queue.
func describe(
	span trace.Span, operation, destination string, client *core.Principal, id core.MessageID, bodyBytes int,
) {
	attributes := append(make([]attribute.KeyValue, 0, 10),
		semconv.MessagingSystemNameKey.String(system),
		semconv.MessagingOperationName(operation), semconv.MessagingOperationTypeKey.String(operation),
		semconv.MessagingMessageID(id.String()), semconv.MessagingMessageBodySize(bodyBytes),
	)
	if destination = text(destination); destination == "" {
		attributes = append(attributes, semconv.MessagingDestinationTemporary(true))
	} else {
		attributes = append(attributes, semconv.MessagingDestinationName(destination))
		span.SetName(operation + " " + destination)
	}
	if client.Protocol != "" && !client.Operator { // the admin API is not a messaging protocol
		attributes = append(attributes, semconv.NetworkProtocolName(client.Protocol))
	}
	if client.ClientID != "" {
		attributes = append(attributes, semconv.MessagingClientID(text(client.ClientID)))
	}
	span.SetAttributes(attributes...)
}

// text returns a bounded copy of client-supplied text. The copy is valid UTF-8, because one invalid string would make
// protobuf refuse to encode the whole batch.
func text(s string) string {
	return strings.Clone(printable.Truncate(s, maxTextBytes, "\uFFFD"))
}

// errorType returns the value of the error.type attribute for a failed publish.
func errorType(err error) string {
	for _, known := range [...]struct {
		err  error
		name string
	}{
		{core.ErrForbidden, "forbidden"},
		{core.ErrNoQueue, "no_queue"},
		{core.ErrQueueFull, "queue_full"},
		{core.ErrStoreFull, "store_full"},
		{core.ErrTooLarge, "too_large"},
		{core.ErrRejected, "rejected"},
		{core.ErrOverLimit, "over_limit"},
		{core.ErrStopped, "stopped"},
	} {
		if errors.Is(err, known.err) {
			return known.name
		}
	}
	return "_OTHER"
}

// messageIDKey is the context key for the ID of the message that a root span describes.
type messageIDKey struct{}

// idGenerator derives the trace ID of a root span from the message ID. The publish and the deliveries of a message
// without trace context therefore share one trace and one sampling decision, although nothing is added to the message.
type idGenerator struct{}

// NewIDs returns the IDs of a root span. It hashes the message ID, because the fixed bits of a UUID would bias sampling.
func (g idGenerator) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	id, _ := ctx.Value(messageIDKey{}).(core.MessageID)
	traceID := trace.TraceID(xxh3.Hash128(id[:]).Bytes())
	return traceID, g.NewSpanID(ctx, traceID)
}

// NewSpanID returns a random span ID that is not zero.
func (idGenerator) NewSpanID(context.Context, trace.TraceID) (id trace.SpanID) {
	binary.BigEndian.PutUint64(id[:], max(rand.Uint64(), 1))
	return id
}
