package message

import "slices"

// Names of the user attributes that carry W3C Trace Context on every protocol.
const (
	AttributeTraceParent = "traceparent"
	AttributeTraceState  = "tracestate"
)

// TraceContext returns the message's traceparent and tracestate without validating them. A missing value is nil. If
// an attribute is repeated, the first value counts.
func (m *Message) TraceContext() (parent, state []byte) {
	return traceContext(slices.Values(m.Attributes))
}

// TraceContext returns the message's traceparent and tracestate, as [Message.TraceContext] does.
func (s *Stored) TraceContext() (parent, state []byte) {
	return traceContext(s.Attributes)
}

func traceContext(attributes func(func(Attribute) bool)) (parent, state []byte) {
	for a := range attributes {
		switch {
		case a.Kind != AttributeUser:
		case a.Name == AttributeTraceParent && parent == nil:
			parent = a.Value
		case a.Name == AttributeTraceState && state == nil:
			state = a.Value
		}
	}
	return parent, state
}
